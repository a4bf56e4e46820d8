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
            let more_ms = self
                .environment_policy_of(&cluster.id)
                .unprotected_silence_ms
                .saturating_sub(policy.silence_ms);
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
