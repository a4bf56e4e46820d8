//! Tells the indexes which cluster a command is about. A command that changes other clusters as well records
//! an event for each of them, or names them where it changes them.

use crate::replicated::{Change, State};
use quorate_model::server::ClusterId;

impl State {
    /// Marks what a change is about as changed, before the change is applied. Returns the cluster, if the
    /// change is about exactly one.
    pub(super) fn touch_subject(&mut self, change: &Change) -> Option<ClusterId> {
        let cluster = match change {
            Change::AdoptCluster { cluster, .. }
            | Change::UpdateMembers { cluster, .. }
            | Change::SetPrimary { cluster, .. }
            | Change::FollowPrimary { cluster, .. }
            | Change::ForgetServer { cluster, .. }
            | Change::ForgetCluster { cluster }
            | Change::SetAlias { cluster, .. }
            | Change::SetCredentials { cluster, .. }
            | Change::AdoptWithCredentials { cluster, .. }
            | Change::SetDurability { cluster, .. }
            | Change::SettleCanary { cluster, .. }
            | Change::CreateRejoinTask { cluster, .. }
            | Change::SetRecoveries { cluster: Some(cluster), .. }
            | Change::ObserveRecoveries { cluster: Some(cluster), .. }
            | Change::SetMaintenance { cluster, .. }
            | Change::ConfirmMember { cluster, .. }
            | Change::SetClusterPolicy { cluster, .. }
            | Change::SetDesired { cluster, .. }
            | Change::RecordStarts { cluster, .. }
            | Change::RecordDrill { cluster, .. }
            | Change::RetireAcker { cluster, .. }
            | Change::EndRetirement { cluster, .. }
            | Change::RecordDuplicate { cluster, .. }
            | Change::RecordHistoryLoss { cluster, .. }
            | Change::ReplacePrimary { cluster, .. }
            | Change::DeclarePrimary { cluster, .. }
            | Change::RecordBaselines { cluster, .. }
            | Change::QuarantineReplaced { cluster, .. }
            | Change::RecordXaCheck { cluster, .. }
            | Change::RecordChannels { cluster, .. }
            | Change::RecordGap { cluster, .. }
            | Change::RecordOutside { cluster, .. }
            | Change::RecordDivergence { cluster, .. }
            | Change::RecordReplicas { cluster, .. }
            | Change::RecordRaisedLimit { cluster, .. }
            | Change::RecordReturnedPrimary { cluster, .. }
            | Change::RecordExposure { cluster, .. }
            | Change::RecordRunEnd { cluster, .. }
            | Change::RecordPrimaryRun { cluster, .. } => Some(cluster),
            Change::RecordTold { cluster, .. } => cluster.as_ref(),
            Change::ReportVerdict { verdict } => Some(&verdict.cluster),
            Change::StartRecovery(start) => Some(&start.cluster),
            Change::StartCanary(start) => Some(&start.cluster),
            Change::StartOperation(start) => Some(&start.cluster),
            Change::StartReseed(start) | Change::StartAutomaticReseed(start) => Some(&start.cluster),
            Change::RecordDueRewind(due) => self.rejoin_tasks.get(&due.task).map(|task| &task.cluster),
            Change::DeclineRewind { task, .. } => self.rejoin_tasks.get(task).map(|task| &task.cluster),
            Change::RecordUnconfirmed(evidence) => {
                self.rejoin_tasks.get(&evidence.task).map(|task| &task.cluster)
            }
            Change::RecordObservation(failure) => Some(&failure.cluster),
            Change::TakeOver { recovery, .. }
            | Change::DecidePromotion { recovery, .. }
            | Change::NextCandidate { recovery, .. }
            | Change::BeginUndo { recovery, .. }
            | Change::RecordRefusal { recovery }
            | Change::LiftBackoff { recovery }
            | Change::RecordIntent { recovery }
            | Change::TakeBack { recovery, .. }
            | Change::Publish { recovery }
            | Change::RecordSteps { recovery, .. }
            | Change::RecordLateWrites { recovery, .. }
            | Change::RecordJunction { recovery, .. }
            | Change::RecordFence { recovery, .. }
            | Change::RecordWatch { recovery, .. }
            | Change::RecordComparison { recovery, .. }
            | Change::FinishRecovery { recovery, .. } => self.recoveries.get(recovery).map(|r| &r.cluster),
            Change::AdvanceOperation { operation, .. }
            | Change::UndoOperation { operation, .. }
            | Change::FinishOperation { operation, .. } => self.operations.get(operation).map(|o| &o.cluster),
            Change::AdvanceRejoinTask { task, .. } | Change::RecordUnprotectedWrites { task } => {
                self.rejoin_tasks.get(task).map(|task| &task.cluster)
            }
            Change::SetRecoveries { cluster: None, .. }
            | Change::ObserveRecoveries { cluster: None, .. }
            | Change::SetPolicy { .. }
            | Change::SetPartOfPolicy { .. }
            | Change::RaiseLevel { .. } => {
                self.indexes.touch_all();
                None
            }
            Change::Acknowledge { .. }
            | Change::EndObservation { .. }
            | Change::SetDowntime { .. }
            | Change::SetPromotionRule { .. }
            | Change::SetTag { .. }
            | Change::RecordSites { .. }
            | Change::Note { .. }
            | Change::NoteAbout { .. }
            | Change::StartDrain(_)
            | Change::UpdateDrain { .. }
            | Change::LockServer { .. }
            | Change::UnlockServer { .. }
            | Change::RecordOutage { .. }
            | Change::UpdateReseed { .. }
            | Change::SettleSessions { .. }
            | Change::RecordProblems { .. }
            | Change::Tick => None,
        };
        cluster.cloned().inspect(|cluster| self.indexes.touch(cluster))
    }
}
