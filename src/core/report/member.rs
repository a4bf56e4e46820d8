//! The health of one member.

use super::Level::{self, Bad, Busy, Good, Note, Warn};
use crate::{
    replicated::{RecoveryKind, State},
    structure::{Cluster, Member, MemberState, rejoin_tasks::RejoinTaskStage},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    server::ServerId,
};

/// What a node has found out about a member.
#[derive(Debug, Clone, Copy)]
pub enum Reading<'a> {
    Never,
    Outdated,
    Fresh {
        facts: &'a ServerFacts,
        /// Whether its problems show that nothing reaches it, whatever its IO thread reports.
        receives_nothing: bool,
        is_errant: bool,
    },
}

/// Returns the level of a member, and a text that names each of its conditions, the most severe first.
pub fn health(state: &State, cluster: &Cluster, member: &Member, reading: Reading<'_>) -> (Level, String) {
    // A server restarts while it is reseeded.
    if state.is_rewinding(&member.server) && matches!(member.state, MemberState::Quarantined { .. }) {
        return (Busy, "rewinding".into());
    } else if state.reseed_holding(&member.server).is_some_and(|reseed| reseed.is_running()) {
        return (Busy, "reseeding".into());
    }
    let (is_primary, standing) =
        (cluster.primary.as_ref() == Some(&member.server), standing(state, cluster, member));
    let mut notes = Vec::from_iter(standing);
    match reading {
        Reading::Never => notes.insert(0, (Bad, "never reached")),
        Reading::Outdated => notes.insert(0, (Bad, "unreachable")),
        Reading::Fresh { facts, receives_nothing, is_errant } => {
            let of_replication = match cluster.channel_of(member, facts) {
                _ if is_primary => (!facts.writable()).then_some((Bad, "read-only")),
                Some(it) if it.applier_error.is_some() && !it.applier_running => {
                    Some((Bad, "not replicating"))
                }
                Some(it) if receives_nothing || it.receiver != Receiver::Running || !it.applier_running => {
                    Some((Warn, "not replicating"))
                }
                Some(it) => {
                    let late_s = it.lag_s.unwrap_or(0).saturating_sub(it.delay_s);
                    (late_s > state.policy_of(&cluster.id).lag_s).then_some((Warn, "lagging"))
                }
                None => Some((Warn, "no source")),
            };
            notes.extend(of_replication.filter(|_| standing.is_none()));
            notes.extend((is_errant && member.is_in_service()).then_some((Warn, "errant transactions")));
            let is_promoted = standing == Some(PROMOTED);
            notes.extend((facts.writable() && !is_primary && !is_promoted).then_some((Warn, "writable")));
        }
    }
    notes.extend(matches!(member.state, MemberState::Changed { .. }).then_some((Warn, "identity changed")));
    notes.extend(match state.downtimes.contains_key(&member.server) {
        _ if state.is_drained(&member.server) => Some((Note, "drained")),
        has_downtime => has_downtime.then_some((Note, "in downtime")),
    });
    notes.sort_by_key(|(level, _)| *level);
    let texts: Vec<&str> = notes.iter().map(|(_, text)| *text).collect();
    notes.first().map_or((Good, "healthy".into()), |(level, _)| (*level, texts.join(", ")))
}

const PROMOTED: (Level, &str) = (Busy, "being promoted");

/// Returns what keeps a member from its ordinary work, according to the log.
fn standing(state: &State, cluster: &Cluster, member: &Member) -> Option<(Level, &'static str)> {
    let recovery = cluster.active_recovery.and_then(|id| state.recoveries.get(&id));
    // An automatic failover without a candidate may be about to be refused.
    let replacing = recovery
        .filter(|it| !it.is_rolling_back() && (it.decision.is_some() || it.kind != RecoveryKind::Failover));
    let is_candidate = |server: &ServerId| {
        replacing.and_then(|it| it.decision.as_ref()).is_some_and(|it| it.candidate.server == *server)
    };
    Some(match (&member.state, state.rejoin_task_of(&member.server).map(|task| &task.stage)) {
        _ if state.reseed_holding(&member.server).is_some() => (Bad, "half-copied"),
        (MemberState::Quarantined { .. }, _) | (_, Some(RejoinTaskStage::Quarantined { .. })) => {
            (Bad, "quarantined")
        }
        _ if recovery.is_some_and(|it| it.fence_unknown() && it.old_primary.server == member.server) => {
            (Bad, "fence unconfirmed")
        }
        (_, Some(RejoinTaskStage::Waiting)) => (Bad, "fence pending"),
        (_, Some(RejoinTaskStage::Fenced)) => (Warn, "fenced"),
        (_, Some(RejoinTaskStage::Rejoining)) => (Busy, "rejoining"),
        (MemberState::Replaced, _) => (Warn, "replaced"),
        _ if replacing.is_some_and(|it| it.old_primary.server == member.server) => (Busy, "being replaced"),
        _ if is_candidate(&member.server) => PROMOTED,
        _ => return None,
    })
}
