//! Converts failover and switchover plans to protobuf messages.

use super::{
    Addresses,
    recovery::{considered, kind},
};
use crate::{backend::PlanView, status::as_message};
use quorate_core::{
    refusal::Refusal,
    replicated::RecoveryKind,
    step::{Action, Step},
    structure::Cluster,
};
use quorate_model::text::count;
use quorate_proto::v1 as pb;

pub fn plan(cluster: &Cluster, change_kind: RecoveryKind, view: &PlanView, log_index: u64) -> pb::Plan {
    let addresses = Addresses::from_cluster(Some(cluster));
    let lost = view.lost.as_ref().filter(|lost| !lost.is_empty());
    let unproven = view.refused_by.iter().find_map(|refusal| match refusal {
        Refusal::PossibleDataLoss { why } => Some(why.clone()),
        _ => None,
    });
    pb::Plan {
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        kind: kind(change_kind).into(),
        old_primary: addresses.name(&view.old_primary),
        new_primary: view.candidate.as_ref().map(|c| addresses.name(c)).unwrap_or_default(),
        considered: view.considered.iter().map(considered).collect(),
        lost: lost.map(ToString::to_string).unwrap_or_default(),
        steps: steps(&view.stages),
        blocked_by: view.refused_by.iter().map(as_message).collect(),
        warnings: view.warnings.clone(),
        generation: cluster.generation,
        primary_epoch: cluster.epoch,
        log_index,
        loss_doubt: cluster.history_loss_warning().or(unproven).unwrap_or_default(),
        lost_transactions: view.lost_count,
    }
}

fn steps(stages: &[(String, Vec<Step>)]) -> Vec<pb::PlannedStep> {
    let numbered = stages.iter().zip(1..);
    numbered
        .flat_map(|((name, steps), stage)| {
            steps.iter().map(move |step| pb::PlannedStep {
                stage,
                stage_name: name.clone(),
                step: step.action.name().to_owned(),
                server: step.target.address.to_string(),
                text: action_text(&step.action),
            })
        })
        .collect()
}

/// Describes a step and its parameters for the user.
fn action_text(action: &Action) -> String {
    let channel_text = |channel: &str| match channel {
        "" => String::new(),
        name => format!(" of channel `{name}`"),
    };
    match action {
        Action::StopReceiver { channel } => format!("stop the IO thread{}", channel_text(channel)),
        Action::StartReceiver { channel } => format!("start the IO thread{}", channel_text(channel)),
        Action::RestartReceiver { channel } => {
            format!(
                "restart the IO thread{} to test whether the primary accepts replicas",
                channel_text(channel)
            )
        }
        Action::ReadFacts => "read its GTID sets and settings".into(),
        Action::Fence => "fence it so that it refuses client writes".into(),
        Action::Unfence { .. } => "accept client writes again".into(),
        Action::Drain { until, .. } if until.is_empty() => "apply its relay log".into(),
        Action::Drain { until, .. } => format!("apply its relay log, at least up to {until}"),
        Action::ApplyRelayLog { until, .. } => format!("apply {until} without delay"),
        Action::RestoreDelay { seconds, .. } => format!("restore its replication delay of {seconds} s"),
        Action::SkipPurged { source, errant, .. } => {
            format!(
                "skip those errant transactions of {source} ({errant}) that it has purged or that could stop replication"
            )
        }
        Action::Detach { until, .. } if until.is_empty() => "remove its replication source".into(),
        Action::Detach { until, .. } => format!("remove its replication source once {until} is applied"),
        Action::ReadPosition => "read where its binlogs end".into(),
        Action::DrainByPosition { .. } => {
            "apply all complete transactions, and read its binlog coordinates".into()
        }
        Action::PointByPosition(follow) => format!("replicate from {}", follow.options.source),
        Action::Point { options, .. } => format!("replicate from {}", options.source),
        Action::EnableSemiSyncSource { acks } => {
            format!("enable semi-sync as source, waiting for {}", count(acks, "acknowledgement"))
        }
        Action::DisableSemiSyncSource => "disable semi-sync as source".into(),
        Action::RestoreSemiSyncSource { .. } => "restore its previous semi-sync source settings".into(),
        Action::MakeWritable { .. } => "set read_only=OFF".into(),
        Action::MakeReadOnly { lock_wait_s } => {
            format!("set read_only=ON, waiting at most {lock_wait_s} s for running statements")
        }
        Action::VerifyWrite { .. } => "verify with a test write".into(),
        Action::RefetchTrimmed { .. } => "fetch the transactions that a crash has trimmed".into(),
        Action::FenceStopping { .. } => "fence the server, which is shutting down".into(),
        Action::RemoveOutside => "remove the outside channel".into(),
        Action::StartOutside => "start the outside channel".into(),
        Action::FindShutdown { .. } | Action::FindCrash { .. } => {
            "find out how the last run has ended".into()
        }
        Action::FindLead { candidate, .. } => format!("compare with {}", candidate.address),
        Action::Reconnect { .. } | Action::RetryNow { .. } => "restart the IO thread".into(),
        Action::StartReplication { .. } => "start replication".into(),
        Action::SetConnectionLimit { to, .. } => format!("set max_connections to {to}"),
        Action::SetOfflineMode { on } => format!("set offline_mode={}", if *on { "ON" } else { "OFF" }),
        Action::Mark { claim: Some(claim), .. } => {
            format!("write the ownership marker of cluster {}", claim.cluster)
        }
        Action::Mark { claim: None, .. } => "remove this group's ownership markers".into(),
        Action::EnableEvents { events } => format!("enable {} scheduled events", events.len()),
        Action::Tend(command) => command.to_string(),
        Action::ListBlockers { older_than_ms } => {
            format!("look for statements and transactions older than {older_than_ms} ms")
        }
        Action::KillWriters => {
            "kill client sessions with open transactions, running statements or table locks".into()
        }
        Action::Promote { .. } => "remove its replication source and set read_only=OFF".into(),
        Action::KillPredecessors => "kill stale sessions of other Quorate nodes".into(),
    }
}
