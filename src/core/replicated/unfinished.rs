//! Unfinished promotions. A recovery that fails past its point of no return leaves the old primary on record, and a
//! candidate that may have taken writes. That candidate is out of service until it has been compared with the primary,
//! or until another recovery promotes it after all.

use super::{Decision, Ending, Recovery, RecoveryKind, State, recovery::Revoked};
use crate::migrate::ApplyRule;
use crate::structure::{Cluster, Member, MemberState, rejoin_tasks::RejoinTaskStage};
use quorate_model::{facts::ServerFacts, server::ServerId};

impl State {
    /// Returns the recoveries that have failed under the current primary, each with its decision, oldest first.
    pub(crate) fn failed_promotions<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl DoubleEndedIterator<Item = (&'a Recovery, &'a Decision)> {
        self.recoveries_of(&cluster.id)
            .filter(|recovery| recovery.epoch == cluster.epoch && recovery.ending == Some(Ending::Failed))
            .filter_map(|recovery| Some((recovery, recovery.decision.as_ref()?)))
    }

    /// Returns the decision that chose `member`, if that promotion can still be resumed.
    pub(crate) fn unfinished_promotion<'a>(
        &'a self,
        cluster: &'a Cluster,
        member: &Member,
    ) -> Option<&'a Decision> {
        if !ApplyRule::UnfinishedPromotions.holds_at(self.feature_level)
            || member.state != MemberState::Replaced
        {
            return None;
        }
        let mut decisions = self.failed_promotions(cluster).map(|(_, decision)| decision);
        decisions.rfind(|decision| decision.candidate.server == member.server)
    }

    /// Returns whether the primary has been seen writable since the promotion of `member` first failed.
    pub(crate) fn has_reopened_after(&self, cluster: &Cluster, member: &Member) -> bool {
        let mut failed = self.failed_promotions(cluster);
        failed.any(|(it, decision)| decision.candidate.server == member.server && self.has_reopened_since(it))
    }

    /// Returns whether what only the old primary has may be left behind when the promotion of `member` is resumed. That
    /// needs a failover, which had given those transactions up, and a primary that has not been seen writable since.
    pub(crate) fn has_given_up_primary(&self, cluster: &Cluster, member: &Member) -> bool {
        let first =
            self.failed_promotions(cluster).find(|(_, decision)| decision.candidate.server == member.server);
        first.is_some_and(|(recovery, _)| {
            recovery.kind != RecoveryKind::Switchover && !self.has_reopened_since(recovery)
        })
    }

    /// Returns whether the primary has been seen writable since a recovery failed.
    pub(crate) fn has_reopened_since(&self, failed: &Recovery) -> bool {
        self.reopened_failures.contains(&failed.id)
    }

    /// Returns whether a recovery has proved, as it failed, that no acker had a write of its candidate.
    pub(crate) fn has_confirmed_nothing(&self, failed: &Recovery) -> bool {
        self.unconfirmed_failures.contains(&failed.id)
    }

    /// Returns whether `server` may have acknowledged a write of the candidate of an unfinished promotion. It must
    /// then stay on record as an acker, so that no failover goes ahead without reading it (P6).
    pub(crate) fn is_acker_of_unfinished_promotion(&self, cluster: &Cluster, server: &ServerId) -> bool {
        let mut unfinished =
            cluster.members.values().filter_map(|member| self.unfinished_promotion(cluster, member));
        unfinished.any(|decision| decision.ackers.iter().any(|acker| acker.target.server == *server))
    }

    /// Returns the failover that has stopped a replica's receiver and then failed, if the replica has received nothing
    /// since. Only switchovers may have followed it: one that is rolled back leaves the receivers as they are.
    pub(crate) fn stopped_by_failed_failover<'a>(
        &'a self,
        cluster: &'a Cluster,
        (server, facts): (&ServerId, &ServerFacts),
    ) -> Option<&'a Recovery> {
        let (failed, decision) = self.failed_promotions(cluster).next_back()?;
        let held = facts.executed_or_received().written_by(&failed.old_primary.identity);
        let is_stopped = failed.kind != RecoveryKind::Switchover
            && self.recoveries_of(&cluster.id).rfind(|it| it.kind != RecoveryKind::Switchover)?.id
                == failed.id
            && failed.revoked.iter().any(|revoked| revoked.target.server == *server)
            && held.subtract(&decision.must_hold).subtract(&decision.lost).is_empty();
        is_stopped.then_some(failed)
    }

    /// Returns whether no fence of `member` is due. A recovery that chooses the member removes its rejoin task.
    pub(crate) fn is_fence_settled(&self, member: &Member) -> bool {
        self.rejoin_task_of(&member.server).is_none_or(|task| task.stage == RejoinTaskStage::Fenced)
    }

    /// Returns whether a recovery is about to decide on this fenced candidate. It has killed the other nodes' sessions
    /// at its start, so a fence that began now could arrive after the promotion.
    pub(crate) fn may_be_chosen_again(&self, task: &crate::structure::rejoin_tasks::RejoinTask) -> bool {
        let (server, Some(cluster)) = (&task.target.server, self.clusters.get(&task.cluster)) else {
            return false;
        };
        task.stage == RejoinTaskStage::Fenced
            && cluster
                .members
                .get(server)
                .is_some_and(|member| self.unfinished_promotion(cluster, member).is_some())
            && self.recoveries_of(&cluster.id).next_back().is_some_and(|last| {
                last.running()
                    && last.decision.is_none()
                    && last.undo.is_none()
                    && last.revoked.iter().any(|read| read.target.server == *server)
            })
    }

    /// Adds to the replicas that a recovery reads the candidates of unfinished promotions, and the ackers that
    /// still replicate from them.
    pub(crate) fn add_unfinished(&self, cluster: &Cluster, revoked: &mut Vec<Revoked>) {
        let is_unfinished = |member: &&Member| self.unfinished_promotion(cluster, member).is_some();
        for candidate in cluster.members.values().filter(is_unfinished) {
            let ackers = cluster
                .replicas_of(&candidate.server)
                .filter(|replica| self.was_acker_of_failed_promotion(cluster, replica));
            for member in ackers.chain([candidate]) {
                if revoked.iter().all(|listed| listed.target.server != member.server) {
                    revoked.push(Revoked { target: member.target(), channel: member.channel.clone() });
                }
            }
        }
    }

    /// Returns whether a failed recovery has put a replica in service below its present source.
    pub(crate) fn was_acker_of_failed_promotion(&self, cluster: &Cluster, replica: &Member) -> bool {
        replica.is_in_service()
            && replica.channels == 1
            && self.failed_promotions(cluster).any(|(failed, decision)| {
                replica.source.as_ref() == Some(&decision.candidate.server)
                    && self.may_have_moved_early(failed, &replica.server)
            })
    }

    /// Returns whether a recovery may have given `server` another source before it published a primary. Only its last
    /// decision is on record, and an earlier one may have had other ackers.
    pub(crate) fn may_have_moved_early(&self, recovery: &Recovery, server: &ServerId) -> bool {
        recovery.decision.as_ref().is_some_and(|decision| {
            let is_sibling = decision.siblings.iter().any(|sibling| sibling.target.server == *server);
            decision.moves_early(server)
                || ApplyRule::AckersChosenAgain.holds_at(self.feature_level)
                    && recovery.semi_sync.is_some()
                    && is_sibling
        })
    }
}
