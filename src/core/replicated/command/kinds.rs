//! Properties of each kind of change: its name, its feature level, and whether it starts work on servers.

use super::Change;
use crate::{migrate::OLDEST_LEVEL, replicated::audit::EventSubject};
use quorate_model::policy::Policy;

pub(crate) fn supported_level<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let level = serde::Deserialize::deserialize(deserializer)?;
    match level <= crate::replicated::state::FEATURE_LEVEL {
        true => Ok(level),
        false => Err(serde::de::Error::custom(format!("unknown feature level {level}"))),
    }
}

/// Returns the feature level that setting these policy keys needs.
fn level_of_keys(keys: impl IntoIterator<Item = impl AsRef<str>>) -> u32 {
    keys.into_iter().filter_map(|name| Policy::key(name.as_ref())?.level).fold(OLDEST_LEVEL, u32::max)
}

impl Change {
    /// Adds the subject to a `Note`.
    #[must_use]
    pub fn about(self, subject: EventSubject) -> Self {
        match self {
            Self::Note { kind, cluster, server, text } => {
                Self::NoteAbout { kind, subject, cluster, server, text }
            }
            other => other,
        }
    }

    /// Returns whether the change starts work on servers. A node that runs with `--observe-only` never
    /// proposes such a change.
    pub fn starts_server_changes(&self) -> bool {
        matches!(
            self,
            Self::StartRecovery(_)
                | Self::StartCanary(_)
                | Self::StartOperation(_)
                | Self::StartReseed(_)
                | Self::StartAutomaticReseed(_)
                | Self::CreateRejoinTask { .. }
                | Self::ReplacePrimary { .. }
                | Self::DeclarePrimary { .. }
        )
    }

    /// Returns a short name for log lines.
    pub fn name(&self) -> &'static str {
        self.name_and_level().0
    }

    /// Returns the feature level that the group needs for the change, because a node stops at an unknown command.
    pub fn level(&self) -> u32 {
        self.name_and_level().1
    }

    fn name_and_level(&self) -> (&'static str, u32) {
        match self {
            Self::AdoptCluster { .. } => ("adopt_cluster", OLDEST_LEVEL),
            Self::UpdateMembers { .. } => ("update_members", OLDEST_LEVEL),
            Self::SetPrimary { .. } => ("set_primary", OLDEST_LEVEL),
            Self::FollowPrimary { .. } => ("follow_primary", OLDEST_LEVEL),
            Self::ForgetServer { .. } => ("forget_server", OLDEST_LEVEL),
            Self::ForgetCluster { .. } => ("forget_cluster", OLDEST_LEVEL),
            Self::SetAlias { .. } => ("set_alias", OLDEST_LEVEL),
            Self::SetDurability { .. } => ("set_durability", OLDEST_LEVEL),
            Self::ReportVerdict { .. } => ("report_verdict", OLDEST_LEVEL),
            Self::StartRecovery(_) => ("start_recovery", OLDEST_LEVEL),
            Self::StartCanary(_) => ("call_witness", OLDEST_LEVEL),
            Self::SettleCanary { .. } => ("settle_witness", OLDEST_LEVEL),
            Self::TakeOver { .. } => ("take_over", OLDEST_LEVEL),
            Self::DecidePromotion { .. } => ("decide_promotion", OLDEST_LEVEL),
            Self::NextCandidate { .. } => ("next_candidate", OLDEST_LEVEL),
            Self::BeginUndo { .. } => ("begin_undo", OLDEST_LEVEL),
            Self::RecordRefusal { .. } => ("record_refusal", OLDEST_LEVEL),
            Self::LiftBackoff { .. } => ("lift_backoff", OLDEST_LEVEL),
            Self::RecordIntent { .. } => ("record_intent", OLDEST_LEVEL),
            Self::TakeBack { .. } => ("take_back", OLDEST_LEVEL),
            Self::Publish { .. } => ("publish", OLDEST_LEVEL),
            Self::RecordSteps { .. } => ("record_steps", OLDEST_LEVEL),
            Self::FinishRecovery { .. } => ("finish_recovery", OLDEST_LEVEL),
            Self::StartOperation(_) => ("start_operation", OLDEST_LEVEL),
            Self::AdvanceOperation { .. } => ("advance_operation", OLDEST_LEVEL),
            Self::UndoOperation { .. } => ("undo_operation", OLDEST_LEVEL),
            Self::FinishOperation { .. } => ("finish_operation", OLDEST_LEVEL),
            Self::CreateRejoinTask { .. } => ("issue_order", OLDEST_LEVEL),
            Self::AdvanceRejoinTask { .. } => ("advance_order", OLDEST_LEVEL),
            Self::Acknowledge { .. } => ("acknowledge", OLDEST_LEVEL),
            Self::SetRecoveries { .. } => ("set_recoveries", OLDEST_LEVEL),
            Self::ObserveRecoveries { .. } => ("observe_recoveries", OLDEST_LEVEL),
            Self::RecordObservation(_) => ("record_observation", OLDEST_LEVEL),
            Self::EndObservation { .. } => ("end_observation", OLDEST_LEVEL),
            Self::SetDowntime { .. } => ("set_downtime", OLDEST_LEVEL),
            Self::SetMaintenance { .. } => ("set_maintenance", OLDEST_LEVEL),
            Self::SetPromotionRule { .. } => ("set_promotion_rule", OLDEST_LEVEL),
            Self::SetTag { .. } => ("set_tag", OLDEST_LEVEL),
            Self::SetPolicy { policy, .. } => {
                ("set_policy", level_of_keys(policy.differences(&Policy::default())))
            }
            Self::SetPartOfPolicy { .. } => ("set_policy", OLDEST_LEVEL),
            Self::ConfirmMember { .. } => ("confirm_member", OLDEST_LEVEL),
            Self::RecordSites { .. } => ("record_sites", OLDEST_LEVEL),
            Self::Note { .. } => ("note", OLDEST_LEVEL),
            Self::RecordTold { .. } => ("record_told", OLDEST_LEVEL),
            Self::SetClusterPolicy { overrides, .. } => {
                ("set_cluster_policy", level_of_keys(overrides.keys()))
            }
            Self::SetDesired { .. } => ("set_desired", OLDEST_LEVEL),
            Self::RecordStarts { .. } => ("record_starts", OLDEST_LEVEL),
            Self::RecordPrimaryRun { .. } => ("record_primary_run", OLDEST_LEVEL),
            Self::LockServer { .. } => ("lock_server", OLDEST_LEVEL),
            Self::UnlockServer { .. } => ("unlock_server", OLDEST_LEVEL),
            Self::RecordOutage { .. } => ("record_outage", OLDEST_LEVEL),
            Self::RecordDrill { .. } => ("record_drill", OLDEST_LEVEL),
            Self::StartReseed(start) if start.rewind.is_some() => {
                ("start_rewind", crate::replicated::reseed::rewind::LEVEL)
            }
            Self::RecordDueRewind(_) => ("record_due_rewind", crate::replicated::reseed::rewind::LEVEL),
            Self::DeclineRewind { .. } => ("decline_rewind", crate::replicated::reseed::rewind::LEVEL),
            Self::StartReseed(_) => ("start_reseed", OLDEST_LEVEL),
            Self::UpdateReseed { .. } => ("update_reseed", OLDEST_LEVEL),
            Self::RetireAcker { .. } => ("retire_acker", OLDEST_LEVEL),
            Self::EndRetirement { .. } => ("end_retirement", OLDEST_LEVEL),
            Self::RecordDuplicate { .. } => ("record_duplicate", OLDEST_LEVEL),
            Self::RecordUnprotectedWrites { .. } => ("record_unprotected_writes", OLDEST_LEVEL),
            Self::RecordUnconfirmed(_) => ("record_unconfirmed", OLDEST_LEVEL),
            Self::StartAutomaticReseed(_) => ("start_automatic_reseed", OLDEST_LEVEL),
            Self::RecordHistoryLoss { .. } => ("record_rewind", OLDEST_LEVEL),
            Self::RecordLateWrites { .. } => ("record_late_writes", OLDEST_LEVEL),
            Self::RecordJunction { .. } => ("record_junction", OLDEST_LEVEL),
            Self::SetCredentials { .. } => ("set_credentials", OLDEST_LEVEL),
            Self::AdoptWithCredentials { .. } => ("adopt_with_credentials", OLDEST_LEVEL),
            Self::ReplacePrimary { .. } => ("replace_primary", OLDEST_LEVEL),
            Self::NoteAbout { .. } => ("note_about", OLDEST_LEVEL),
            Self::StartDrain(start) if !start.successors.is_empty() => ("start_confirmed_drain", 14),
            Self::UpdateDrain { update, .. } if **update == crate::replicated::drain::DrainUpdate::Cancel => {
                ("cancel_drain", 14)
            }
            Self::RecordWatch { .. } => ("record_watch", 14),
            Self::StartDrain(_) => ("start_drain", OLDEST_LEVEL),
            Self::UpdateDrain { .. } => ("update_drain", OLDEST_LEVEL),
            Self::DeclarePrimary { .. } => ("declare_primary", OLDEST_LEVEL),
            Self::SettleSessions { .. } => ("settle_sessions", OLDEST_LEVEL),
            Self::RecordProblems { .. } => ("record_problems", OLDEST_LEVEL),
            Self::RecordFence { .. } => ("record_fence", OLDEST_LEVEL),
            Self::RecordComparison { .. } => ("record_comparison", OLDEST_LEVEL),
            Self::RecordBaselines { .. } => ("record_baselines", 14),
            Self::QuarantineReplaced { .. } => ("quarantine_replaced", 14),
            Self::RecordXaCheck { .. } => ("record_xa_check", 14),
            Self::RecordChannels { .. } => ("record_channels", OLDEST_LEVEL),
            Self::RecordGap { .. } => ("record_gap", OLDEST_LEVEL),
            Self::RecordOutside { .. } => ("record_outside", OLDEST_LEVEL),
            Self::RecordDivergence { .. } => ("record_divergence", crate::replicated::divergence::LEVEL),
            Self::RecordReplicas { .. } => ("record_replicas", OLDEST_LEVEL),
            Self::RecordRaisedLimit { .. } => ("record_raised_limit", OLDEST_LEVEL),
            Self::RecordReturnedPrimary { .. } => ("record_returned_primary", OLDEST_LEVEL),
            Self::RecordExposure { .. } => ("record_exposure", 14),
            Self::RecordRunEnd { .. } => ("record_run_end", OLDEST_LEVEL),
            Self::Tick => ("tick", OLDEST_LEVEL),
            // The proposer has asked the voters whether they support the new level.
            Self::RaiseLevel { .. } => ("finish_upgrade", 0),
        }
    }
}
