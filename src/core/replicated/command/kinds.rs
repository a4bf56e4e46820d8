//! Properties of each kind of change: its feature level, whether it starts work on servers, and its name.

use super::{Change, OPERATIONS_LEVEL, TAKE_BACK_LEVEL};
use crate::replicated::state::{
    DESIRED_STATE_LEVEL, FIRST_FEATURE_LEVEL, FLEET_LEVEL, OBSERVE_LEVEL, READINESS_LEVEL, RESEED_LEVEL,
    RESUME_LEVEL, RETURN_LEVEL, SINKS_LEVEL, SITES_LEVEL, TAGS_LEVEL,
};
use crate::replicated::{audit::EventSubject, reseed::ReseedUpdate};
use quorate_model::policy::Policy;

pub(crate) fn supported_level<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let level = serde::Deserialize::deserialize(deserializer)?;
    match level <= crate::replicated::state::FEATURE_LEVEL {
        true => Ok(level),
        false => Err(serde::de::Error::custom(format!("unknown feature level {level}"))),
    }
}

impl Change {
    /// Returns the change that raises the feature level to `level`.
    pub fn raise_level_to(level: u32) -> Self {
        match level {
            READINESS_LEVEL.. => Self::RequireLevel { level },
            DESIRED_STATE_LEVEL.. => Self::FinishUpgrade { level },
            _ => Self::RaiseFeatureLevel { level },
        }
    }

    /// Adds the subject to a `Note`, if the group's feature level can store it.
    #[must_use]
    pub fn about(self, subject: EventSubject, feature_level: u32) -> Self {
        match self {
            Self::Note { kind, cluster, server, text } if feature_level >= READINESS_LEVEL => {
                Self::NoteAbout { kind, subject, cluster, server, text }
            }
            other => other,
        }
    }

    /// Returns the feature level that introduced the change. It may be proposed only once every voter
    /// supports that level, because a node stops when it meets an unknown command.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn level(&self) -> u32 {
        match self {
            Self::SetPolicy { policy, .. } => policy.level(),
            Self::TakeBack { .. } => TAKE_BACK_LEVEL,
            Self::RecordRefusal { .. } | Self::LiftBackoff { .. } => READINESS_LEVEL,
            Self::CreateRejoinTask { .. } => 2,
            Self::RecordTold { .. } => SINKS_LEVEL,
            Self::StartOperation(start) => start.level(),
            Self::RecordSites { .. } => SITES_LEVEL,
            Self::SetClusterPolicy { overrides, .. } => {
                overrides.keys().map(|key| Policy::level_of_key(key)).fold(DESIRED_STATE_LEVEL, u32::max)
            }
            Self::SetDesired { .. }
            | Self::RecordStarts { .. }
            | Self::LockServer { .. }
            | Self::UnlockServer { .. }
            | Self::RecordPrimaryRun { .. } => DESIRED_STATE_LEVEL,
            Self::RecordOutage { .. } => FLEET_LEVEL,
            Self::UpdateReseed { update, .. } if matches!(**update, ReseedUpdate::CopyRefused { .. }) => {
                READINESS_LEVEL
            }
            Self::RecordDrill { .. } | Self::StartReseed(_) | Self::UpdateReseed { .. } => RESEED_LEVEL,
            Self::RetireAcker { .. }
            | Self::EndRetirement { .. }
            | Self::RecordDuplicate { .. }
            | Self::RecordRewind { .. }
            | Self::RecordLateWrites { .. }
            | Self::RecordJunction { .. }
            | Self::SetCredentials { .. }
            | Self::AdoptWithCredentials { .. }
            | Self::ReplacePrimary { .. }
            | Self::NoteAbout { .. }
            | Self::StartDrain(_)
            | Self::UpdateDrain { .. }
            | Self::RecordUnconfirmed(_)
            | Self::StartAutomaticReseed(_)
            | Self::RecordUnprotectedWrites { .. } => READINESS_LEVEL,
            Self::SetWholePolicy { policy, .. } => policy.level(),
            Self::DeclarePrimary { .. }
            | Self::SettleSessions { .. }
            | Self::RecordProblems { .. }
            | Self::RecordFence { .. }
            | Self::RecordComparison { .. }
            | Self::RecordChannels { .. }
            | Self::RecordGap { .. }
            | Self::RecordOutside { .. } => RESUME_LEVEL,
            Self::RecordReplicas { .. }
            | Self::RecordRaisedLimit { .. }
            | Self::RecordReturnedPrimary { .. }
            | Self::RecordRunEnd { .. } => RETURN_LEVEL,
            Self::SetTag { .. } => TAGS_LEVEL,
            Self::ObserveRecoveries { .. } | Self::RecordObservation(_) | Self::EndObservation { .. } => {
                OBSERVE_LEVEL
            }
            Self::AdvanceOperation { .. } | Self::UndoOperation { .. } | Self::FinishOperation { .. } => {
                OPERATIONS_LEVEL
            }
            // The proposer has asked every voter whether it supports the new level.
            Self::FinishUpgrade { .. } | Self::RequireLevel { .. } => FIRST_FEATURE_LEVEL,
            // These are the commands of the first release.
            Self::AdoptCluster { .. }
            | Self::UpdateMembers { .. }
            | Self::SetPrimary { .. }
            | Self::FollowPrimary { .. }
            | Self::ForgetServer { .. }
            | Self::ForgetCluster { .. }
            | Self::SetAlias { .. }
            | Self::SetDurability { .. }
            | Self::ReportVerdict { .. }
            | Self::StartRecovery(_)
            | Self::StartCanary(_)
            | Self::SettleCanary { .. }
            | Self::TakeOver { .. }
            | Self::DecidePromotion { .. }
            | Self::NextCandidate { .. }
            | Self::BeginUndo { .. }
            | Self::RecordIntent { .. }
            | Self::Publish { .. }
            | Self::RecordSteps { .. }
            | Self::FinishRecovery { .. }
            | Self::AdvanceRejoinTask { .. }
            | Self::Acknowledge { .. }
            | Self::SetRecoveries { .. }
            | Self::SetDowntime { .. }
            | Self::SetMaintenance { .. }
            | Self::SetPromotionRule { .. }
            | Self::ConfirmMember { .. }
            | Self::Note { .. }
            | Self::Tick
            | Self::RaiseFeatureLevel { .. } => FIRST_FEATURE_LEVEL,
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
        match self {
            Self::AdoptCluster { .. } => "adopt_cluster",
            Self::UpdateMembers { .. } => "update_members",
            Self::SetPrimary { .. } => "set_primary",
            Self::FollowPrimary { .. } => "follow_primary",
            Self::ForgetServer { .. } => "forget_server",
            Self::ForgetCluster { .. } => "forget_cluster",
            Self::SetAlias { .. } => "set_alias",
            Self::SetDurability { .. } => "set_durability",
            Self::ReportVerdict { .. } => "report_verdict",
            Self::StartRecovery(_) => "start_recovery",
            Self::StartCanary(_) => "call_witness",
            Self::SettleCanary { .. } => "settle_witness",
            Self::TakeOver { .. } => "take_over",
            Self::DecidePromotion { .. } => "decide_promotion",
            Self::NextCandidate { .. } => "next_candidate",
            Self::BeginUndo { .. } => "begin_undo",
            Self::RecordRefusal { .. } => "record_refusal",
            Self::LiftBackoff { .. } => "lift_backoff",
            Self::RecordIntent { .. } => "record_intent",
            Self::TakeBack { .. } => "take_back",
            Self::Publish { .. } => "publish",
            Self::RecordSteps { .. } => "record_steps",
            Self::FinishRecovery { .. } => "finish_recovery",
            Self::StartOperation(_) => "start_operation",
            Self::AdvanceOperation { .. } => "advance_operation",
            Self::UndoOperation { .. } => "undo_operation",
            Self::FinishOperation { .. } => "finish_operation",
            Self::CreateRejoinTask { .. } => "issue_order",
            Self::AdvanceRejoinTask { .. } => "advance_order",
            Self::Acknowledge { .. } => "acknowledge",
            Self::SetRecoveries { .. } => "set_recoveries",
            Self::ObserveRecoveries { .. } => "observe_recoveries",
            Self::RecordObservation(_) => "record_observation",
            Self::EndObservation { .. } => "end_observation",
            Self::SetDowntime { .. } => "set_downtime",
            Self::SetMaintenance { .. } => "set_maintenance",
            Self::SetPromotionRule { .. } => "set_promotion_rule",
            Self::SetTag { .. } => "set_tag",
            Self::SetPolicy { .. } | Self::SetWholePolicy { .. } => "set_policy",
            Self::ConfirmMember { .. } => "confirm_member",
            Self::RecordSites { .. } => "record_sites",
            Self::Note { .. } => "note",
            Self::RecordTold { .. } => "record_told",
            Self::SetClusterPolicy { .. } => "set_cluster_policy",
            Self::SetDesired { .. } => "set_desired",
            Self::RecordStarts { .. } => "record_starts",
            Self::RecordPrimaryRun { .. } => "record_primary_run",
            Self::LockServer { .. } => "lock_server",
            Self::UnlockServer { .. } => "unlock_server",
            Self::RecordOutage { .. } => "record_outage",
            Self::RecordDrill { .. } => "record_drill",
            Self::StartReseed(_) => "start_reseed",
            Self::UpdateReseed { .. } => "update_reseed",
            Self::RetireAcker { .. } => "retire_acker",
            Self::EndRetirement { .. } => "end_retirement",
            Self::RecordDuplicate { .. } => "record_duplicate",
            Self::RecordUnprotectedWrites { .. } => "record_unprotected_writes",
            Self::RecordUnconfirmed(_) => "record_unconfirmed",
            Self::StartAutomaticReseed(_) => "start_automatic_reseed",
            Self::RecordRewind { .. } => "record_rewind",
            Self::RecordLateWrites { .. } => "record_late_writes",
            Self::RecordJunction { .. } => "record_junction",
            Self::SetCredentials { .. } => "set_credentials",
            Self::AdoptWithCredentials { .. } => "adopt_with_credentials",
            Self::ReplacePrimary { .. } => "replace_primary",
            Self::NoteAbout { .. } => "note_about",
            Self::StartDrain(_) => "start_drain",
            Self::UpdateDrain { .. } => "update_drain",
            Self::DeclarePrimary { .. } => "declare_primary",
            Self::SettleSessions { .. } => "settle_sessions",
            Self::RecordProblems { .. } => "record_problems",
            Self::RecordFence { .. } => "record_fence",
            Self::RecordComparison { .. } => "record_comparison",
            Self::RecordChannels { .. } => "record_channels",
            Self::RecordGap { .. } => "record_gap",
            Self::RecordOutside { .. } => "record_outside",
            Self::RecordReplicas { .. } => "record_replicas",
            Self::RecordRaisedLimit { .. } => "record_raised_limit",
            Self::RecordReturnedPrimary { .. } => "record_returned_primary",
            Self::RecordRunEnd { .. } => "record_run_end",
            Self::Tick => "tick",
            Self::RaiseFeatureLevel { .. } => "raise_feature_level",
            Self::FinishUpgrade { .. } | Self::RequireLevel { .. } => "finish_upgrade",
        }
    }
}
