//! How long a primary may be silent before it is replaced.

use super::guard::{self, Chosen, Use};
use crate::{
    mutant::{Mutant, is_injected},
    replicated::State,
    structure::{Cluster, Durability, Member},
};
use quorate_model::policy::Policy;
use std::borrow::Cow;

impl State {
    /// Returns the policy by which a cluster's failures are detected. The primary's silence must last longer if a
    /// wrong guess is expensive: without semi-sync it can lose confirmed writes, and with too few replicas it leaves a
    /// new primary without semi-sync until the old one is rebuilt.
    pub fn detection_policy_of(&self, cluster: &Cluster) -> Cow<'_, Policy> {
        let mut policy = Cow::Borrowed(self.policy_of(&cluster.id));
        // A failover by position cannot prove that it loses nothing, so such a cluster is shown as unprotected.
        let is_protected = self.stays_protected_in_failover(cluster) && !policy.failover_by_position;
        if !is_protected && !is_injected(Mutant::PauseTakenForDeath) {
            let more_ms =
                self.policy_of(&cluster.id).unprotected_silence_ms.saturating_sub(policy.silence_ms);
            if more_ms > policy.soft_confirm_for_ms {
                policy.to_mut().soft_confirm_for_ms = more_ms;
            }
        }
        policy
    }

    /// Returns whether a cluster has semi-sync, and enough replicas for a new primary and its ackers.
    fn stays_protected_in_failover(&self, cluster: &Cluster) -> bool {
        let (Durability::SemiSync { acks, .. }, Some(primary)) = (&cluster.durability, &cluster.primary)
        else {
            return false;
        };
        let is_available = |member: &&Member| {
            guard::may(self, cluster, (member, None), Use::Acknowledge, Chosen::Automatically).is_ok()
                && !cluster.retired.contains_key(&member.server)
        };
        cluster.replicas_of(primary).filter(is_available).count() > *acks as usize
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        replicated::State,
        samples,
        structure::{Cluster, Durability},
    };
    use quorate_model::{policy::Policy, server::Flavor};

    fn silence_ms(state: &State, cluster: &Cluster) -> u64 {
        let policy = state.detection_policy_of(cluster);
        policy.silence_ms + policy.soft_confirm_for_ms
    }

    #[test]
    fn a_pause_is_ridden_out_unless_a_failover_keeps_semi_sync() {
        let mut state = State { policy: Policy::default(), ..samples::state() };
        let mut cluster = samples::cluster(Flavor::MySql, 2);
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        assert_eq!(silence_ms(&state, &cluster), 5_000);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![samples::id(2)] };
        assert_eq!(silence_ms(&state, &cluster), 5_000, "a failover would leave no acker");
        cluster.members.insert(samples::id(3), samples::member(Flavor::MySql, 3));
        assert_eq!(silence_ms(&state, &cluster), 1_200);
        state.policy.failover_by_position = true;
        assert_eq!(silence_ms(&state, &cluster), 5_000);
        state.policy.unprotected_silence_ms = 0;
        assert_eq!(silence_ms(&state, &cluster), 1_200);
    }
}
