//! Replicas that are in a state which Quorate did not put them in and must not end: an operator has stopped their
//! replication on purpose, or they have taken writes of their own since they were discovered. A recovery or a repair neither
//! promotes nor repoints such a replica, and fetches nothing from it.

use std::{collections::BTreeSet, fmt};

use crate::mutant::{Mutant, is_injected};
use crate::{
    replicated::{Decision, Recovery, RecoveryKind, State},
    structure::{Cluster, desired::StoppedThreads},
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// The reason why a replica is left alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManualState {
    /// An operator has stopped a replication thread.
    Stopped,
    /// The server may be the primary of another application.
    FoundWritable,
    /// The replica is delayed and in downtime, so an operator may be rescuing older rows from it.
    Delayed,
}

impl fmt::Display for ManualState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "an operator has stopped its replication (`quorate replica start` ends that)",
            Self::Delayed => "it is delayed and in downtime, so its relay log is not applied",
            Self::FoundWritable => "it takes writes of its own (`quorate read-only on` ends that)",
        })
    }
}

/// Returns the manual state of a member as far as the log shows it.
pub fn recorded(cluster: &Cluster, server: &ServerId) -> Option<ManualState> {
    if cluster.primary.as_ref() == Some(server) {
        None
    } else if cluster.desired.stopped.contains_key(server) && !is_injected(Mutant::StoppedReplicaStarted) {
        Some(ManualState::Stopped)
    } else {
        let start = cluster.starts.servers.get(server);
        start.is_some_and(|start| start.has_own_writes).then_some(ManualState::FoundWritable)
    }
}

/// Returns the manual state of a member. `facts` show an applier that was stopped too recently to be on record.
/// They say nothing about the receiver, which a recovery stops itself.
pub fn of(
    state: &State,
    cluster: &Cluster,
    server: &ServerId,
    facts: Option<&ServerFacts>,
) -> Option<ManualState> {
    let is_stopped_in_downtime = || {
        state.downtimes.contains_key(server)
            && cluster.primary.as_ref() != Some(server)
            && facts.is_some_and(|facts| {
                StoppedThreads::observed(facts).applier
                    && !(state.starts_after_restart(server, facts) && state.is_returning(server))
            })
    };
    recorded(cluster, server).or_else(|| is_stopped_in_downtime().then_some(ManualState::Stopped))
}

/// Returns the replicas on which a recovery's steps must keep what an operator may have set.
pub(crate) fn spared_by(state: &State, recovery: &Recovery) -> BTreeSet<ServerId> {
    let cluster = state.clusters.get(&recovery.cluster);
    let Some(cluster) = cluster else { return BTreeSet::new() };
    let is_spared = |server: &&ServerId| {
        recovery.to.as_ref() != Some(server)
            && recovery.old_primary.server != **server
            && (state.downtimes.contains_key(*server) || recorded(cluster, server).is_some())
    };
    cluster.members.keys().filter(is_spared).cloned().collect()
}

/// Returns what the promotion does about the states that operators have set.
pub fn warnings(cluster: &Cluster, kind: RecoveryKind, decision: &Decision) -> Vec<String> {
    let candidate = &decision.candidate.address;
    let left_alone = decision.special.left_alone.iter().filter_map(|(server, why)| {
        Some(format!("{} keeps its present source: {why}", cluster.members.get(server)?.address))
    });
    let manual = recorded(cluster, &decision.candidate.server);
    let overridden = [
        manual
            .map(|manual| format!("{candidate} will apply its relay log and be promoted, although {manual}")),
        (kind == RecoveryKind::Switchover && manual == Some(ManualState::Stopped)).then(|| {
            format!(
                "{candidate} must catch up while writes pause. If that takes longer than switchover_pause_ms, the \
                 switchover is rolled back"
            )
        }),
        decision
            .special
            .candidate_in_downtime
            .then(|| format!("the promotion ends the downtime of {candidate}")),
        cluster.is_read_only_by_request().then(|| {
            format!("an operator has made the primary read-only, so {candidate} stays read-only too")
        }),
    ];
    left_alone.chain(overridden.into_iter().flatten()).collect()
}
