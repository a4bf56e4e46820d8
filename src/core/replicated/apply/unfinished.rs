//! Keeps the record of unfinished promotions (`replicated::unfinished`) as recoveries start and end.

use super::Context;
use crate::{
    migrate::ApplyRule,
    replicated::{Ending, State},
    structure::{
        Member, MemberState,
        rejoin_tasks::{RejoinCause, RejoinTask, RejoinTaskStage},
        starts::WriteMode,
    },
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Makes a recovery that has just started read the servers of unfinished promotions too.
    pub(super) fn read_unfinished(&mut self, id: u64) {
        let Some(recovery) = self.recoveries.get(&id) else { return };
        let Some(cluster) = self.clusters.get(&recovery.cluster) else { return };
        let mut revoked = recovery.revoked.clone();
        self.leave_below_relays(cluster, &mut revoked);
        self.add_unfinished(cluster, &mut revoked);
        self.recoveries.entry(id).and_modify(|recovery| recovery.revoked = revoked);
    }

    /// Notes that the primary of a cluster is writable, so that it may have later writes than any failed candidate.
    pub(super) fn record_reopening(&mut self, id: &ClusterId) {
        let Some(cluster) =
            self.clusters.get(id).filter(|_| ApplyRule::UnfinishedPromotions.holds_at(self.feature_level))
        else {
            return;
        };
        let failed: Vec<u64> = self.failed_promotions(cluster).map(|(recovery, _)| recovery.id).collect();
        let reopened = &mut self.reopened_failures;
        reopened.retain(|id| self.recoveries.contains_key(id));
        reopened.extend(failed);
        self.returned_primaries.remove(id);
    }

    /// Notes that a failed recovery has pointed all of its ackers back, which it does only if they have acknowledged
    /// nothing.
    pub(crate) fn record_returned_ackers(&mut self, id: u64, repointed: &[ServerId]) {
        let failed = self.recoveries.get(&id).filter(|recovery| recovery.ending == Some(Ending::Failed));
        let ackers =
            failed.and_then(|failed| failed.decision.as_ref()).map_or(&[][..], |decision| &decision.ackers);
        let are_back =
            !ackers.is_empty() && ackers.iter().all(|acker| repointed.contains(&acker.target.server));
        if are_back && ApplyRule::UnfinishedPromotions.holds_at(self.feature_level) {
            let unconfirmed = &mut self.unconfirmed_failures;
            unconfirmed.retain(|id| self.recoveries.contains_key(id));
            unconfirmed.insert(id);
        }
    }

    /// Creates a rejoin task for the candidate of a failed recovery that may have made it writable. The first
    /// node that reaches the candidate fences it, because the next recovery may promote another server. The
    /// recorded primary is still the old one.
    pub(super) fn fence_candidate(&mut self, context: &Context<'_>, id: u64) {
        let Some(ended) = self.recoveries.get(&id).filter(|r| r.ending == Some(Ending::Failed)) else {
            return;
        };
        let Some(candidate) = ended.decision.as_ref().map(|decision| decision.candidate.clone()) else {
            return;
        };
        let task = RejoinTask {
            id: context.index,
            cluster: ended.cluster.clone(),
            target: candidate.clone(),
            epoch: ended.epoch,
            recovery: id,
            semi_sync: ended.semi_sync.is_some(),
            stage: RejoinTaskStage::Waiting,
            since_ms: self.log_time_ms,
            cause: RejoinCause::Replaced,
        };
        let Some(cluster) = self.clusters.get_mut(&ended.cluster) else { return };
        if cluster.primary.as_ref() == Some(&candidate.server) {
            return;
        }
        // From now on the primary is read-only because of this recovery, as after a restart, and not by an
        // operator's decision.
        if let Some(run) = cluster
            .starts
            .primary
            .as_mut()
            .filter(|_| ApplyRule::UnfinishedPromotions.holds_at(self.feature_level))
            && run.mode == WriteMode::Writable
        {
            run.mode = WriteMode::LeftReadOnly;
        }
        if let Some(member) = cluster.members.get_mut(&candidate.server) {
            member.state = MemberState::Replaced;
            cluster.generation += 1;
            self.add_rejoin_task(task);
        }
    }

    /// Gives the candidate of an unfinished promotion its rejoin task back, if the recovery `id` had chosen it
    /// again and has now given it up.
    pub(super) fn fence_unfinished_again(&mut self, context: &Context<'_>, id: u64) {
        let Some(cluster) = self.recoveries.get(&id).and_then(|r| self.clusters.get(&r.cluster)) else {
            return;
        };
        let running = cluster.active_recovery.and_then(|id| self.recoveries.get(&id));
        let chosen = running.and_then(|r| r.decision.as_ref()).map(|decision| &decision.candidate.server);
        let needs_task = |member: &&Member| {
            self.unfinished_promotion(cluster, member).is_some()
                && chosen != Some(&member.server)
                && self.rejoin_task_of(&member.server).is_none()
        };
        let Some(member) = cluster.members.values().find(needs_task) else { return };
        let failed = self.failed_promotions(cluster).rfind(|(_, d)| d.candidate.server == member.server);
        let Some((failed, _)) = failed.filter(|_| !self.rejoin_tasks.contains_key(&context.index)) else {
            return;
        };
        self.add_rejoin_task(RejoinTask {
            id: context.index,
            cluster: cluster.id.clone(),
            target: member.target(),
            epoch: failed.epoch,
            recovery: failed.id,
            semi_sync: failed.semi_sync.is_some(),
            stage: RejoinTaskStage::Waiting,
            since_ms: self.log_time_ms,
            cause: RejoinCause::Replaced,
        });
    }
}
