//! One cluster as one node knows it: the replicated state together with that node's probes.

use super::readiness::Probes;
use crate::{
    analysis::{
        observation::{Observation, ProbeResult},
        receiver,
    },
    replicated::State,
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    policy::Policy,
};

/// A cluster as the log and the probes show it now.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub probes: &'a Probes,
}

impl<'a> ClusterView<'a> {
    pub fn policy(self) -> &'a Policy {
        self.state.policy_of(&self.cluster.id)
    }

    /// Returns a server's facts if it responds. One late response does not make it unreachable.
    pub fn facts(self, member: &Member) -> Option<&'a ServerFacts> {
        let is_primary = self.cluster.primary.as_ref() == Some(&member.server);
        current_facts(
            self.probes.observations.get(&member.server)?,
            is_primary,
            self.policy(),
            self.probes.now_ms,
        )
    }

    /// Returns a server's facts if it has answered its very last probe, since the last change of the topology.
    pub fn confirmed_facts(self, member: &Member) -> Option<&'a ServerFacts> {
        let seen = self.probes.observations.get(&member.server).filter(|_| !self.probes.is_settling)?;
        seen.facts.as_deref().filter(|_| matches!(seen.last_attempt, Some((_, ProbeResult::Answered))))
    }

    /// Returns the facts that a server has last reported, however old they are.
    pub fn last_facts(self, member: &Member) -> Option<&'a ServerFacts> {
        self.probes.observations.get(&member.server)?.facts.as_deref()
    }

    /// Returns whether the primary's transactions reach a replica without a stop or a delay on the way.
    pub(super) fn receives_everything(self, replica: &Member) -> bool {
        let mut member = replica;
        // The limit ends the walk in a replication loop.
        for depth in 0..self.cluster.members.len() {
            let Some(channel) = self.facts(member).and_then(|facts| self.cluster.channel_of(member, facts))
            else {
                return false;
            };
            let is_connected = channel.receiver == Receiver::Running
                && receiver::silent_for_ms(&self.probes.observations[&member.server], channel).is_none();
            let passes_on = depth == 0 || channel.applier_running && channel.delay_s == 0;
            match self.cluster.source_of(channel).filter(|_| is_connected && passes_on) {
                Some(source) if self.cluster.primary.as_ref() == Some(&source.server) => return true,
                Some(source) => member = source,
                None => return false,
            }
        }
        false
    }
}

/// Like [`ClusterView::facts`], for one observation.
pub(super) fn current_facts<'a>(
    seen: &'a Observation,
    is_primary: bool,
    policy: &Policy,
    now_ms: u64,
) -> Option<&'a ServerFacts> {
    let interval_ms =
        if is_primary { policy.primary_probe_interval_ms } else { policy.replica_probe_interval_ms };
    let age_ms = |at_ms: u64| now_ms.saturating_sub(at_ms);
    let is_overdue = age_ms(seen.answered_ms?) >= interval_ms.saturating_add(policy.silence_ms);
    let hangs = seen.waiting_since_ms.is_some_and(|since| age_ms(since) >= policy.silence_ms);
    let responds = match seen.last_attempt.as_ref().map(|(_, result)| result) {
        None | Some(ProbeResult::Answered) => !(is_overdue && hangs),
        Some(ProbeResult::Silent { .. } | ProbeResult::Closed) => !is_overdue,
        Some(_) => false,
    };
    seen.facts.as_deref().filter(|_| responds)
}
