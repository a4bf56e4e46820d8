//! Converts the records of failovers and switchovers to protobuf messages.

use super::{Addresses, alias_of, explain::node_verdict};
use crate::backend::ProblemView;
use quorate_core::{
    analysis::Severity,
    refusal::Considered,
    replicated::{
        Ending, Phase, Recovery, RecoveryKind, State,
        observation::Observation,
        problems::RecordedProblem,
        recovery::{StepRecord, StepResult, Waiver},
    },
    report::recovery::{DataLoss, Task, data_loss, tasks},
};
use quorate_model::text::sanitize_text;
use quorate_proto::v1 as pb;

/// Returns what was wrong before a recovery and what is wrong now. `shown` holds the current problems of its cluster.
pub(crate) fn context(
    state: &State,
    recovery: &Recovery,
    shown: &[ProblemView],
    now_ms: u64,
) -> pb::RecoveryContext {
    let addresses = Addresses::from_cluster(state.clusters.get(&recovery.cluster));
    let before = |problem: &RecordedProblem| pb::RecordedProblem {
        code: problem.code.to_string(),
        server: problem.address.to_string(),
        text: problem.text.clone(),
        began_unix_ms: problem.began_wall_ms,
    };
    let now = |problem: &ProblemView| {
        let server = problem.server.as_ref().filter(|_| problem.severity != Severity::Info)?;
        let mut open = state.open_problems(&recovery.cluster).iter();
        let recorded = open.find(|open| (&open.server, open.code) == (server, problem.code));
        Some(pb::RecordedProblem {
            code: problem.code.to_string(),
            server: addresses.name(server),
            text: sanitize_text(&problem.text, usize::MAX),
            began_unix_ms: recorded.map_or(0, |recorded| recorded.began_wall_ms),
        })
    };
    let mut problems_now: Vec<pb::RecordedProblem> = shown.iter().filter_map(now).collect();
    problems_now.sort_by_key(|problem| (problem.began_unix_ms == 0, problem.began_unix_ms));
    pb::RecoveryContext {
        outage_began_unix_ms: state.outage_began_wall_ms(recovery).unwrap_or_default(),
        problems_before: state.problems_before(recovery).iter().map(before).collect(),
        problems_now,
        outage_start_known: state.is_outage_start_known(recovery),
        tasks: tasks(state, recovery, now_ms).into_iter().map(task).collect(),
    }
}

fn task(Task { level, text, server, acknowledge }: Task) -> pb::Task {
    let server = server.map(|address| address.to_string()).unwrap_or_default();
    pb::Task { level: level.name().to_owned(), text, server, acknowledge: acknowledge.unwrap_or(0) }
}

pub fn record(state: &State, recovery: &Recovery, now_ms: u64) -> pb::RecoveryRecord {
    let cluster = state.clusters.get(&recovery.cluster);
    let addresses = Addresses::from_cluster(cluster);
    let decision = recovery.decision.as_ref();
    let lost = state.lost_by(recovery).map(|lost| lost.to_string());
    let DataLoss { verdict, text, transactions } = data_loss(state, recovery);
    pb::RecoveryRecord {
        data_loss: Some(pb::DataLoss { verdict: verdict.to_owned(), text, transactions }),
        id: recovery.id,
        cluster: recovery.cluster.0.clone(),
        alias: alias_of(state, &recovery.cluster),
        kind: kind(recovery.kind).into(),
        class: recovery.class.name().to_owned(),
        code: recovery.code.map(|c| c.to_string()).unwrap_or_default(),
        state: ending(recovery.ending).into(),
        phase: phase(recovery.phase).into(),
        epoch: recovery.epoch,
        old_primary: recovery.old_primary.address.to_string(),
        new_primary: decision.map(|d| d.candidate.address.to_string()).unwrap_or_default(),
        started_unix_ms: recovery.started_wall_ms,
        ended_unix_ms: recovery.ended_wall_ms.unwrap_or_default(),
        took_ms: recovery.ended_ms.unwrap_or(now_ms).saturating_sub(recovery.started_ms),
        reason: recovery.reason.clone(),
        requested_by: recovery.requested_by.clone().unwrap_or_default(),
        waived: recovery.waived.iter().map(|w| waiver(*w).into()).collect(),
        evidence: recovery
            .evidence
            .iter()
            .map(|t| pb::Witness {
                age_ms: Some(t.age_ms),
                ..node_verdict(&t.verdict, recovery.voters.contains(&t.verdict.node), &addresses)
            })
            .collect(),
        considered: decision.into_iter().flat_map(|d| &d.considered).map(considered).collect(),
        lost: lost.unwrap_or_default(),
        steps: recovery
            .steps
            .iter()
            .filter(|step| !quorate_core::plan::events::found_none(step))
            .chain(&recovery.pending_comparison())
            .map(step)
            .collect(),
        left_behind: recovery
            .left_behind
            .iter()
            .map(|(server, why)| pb::LeftBehind {
                server: server.0.clone(),
                address: addresses.name(server),
                why: why.clone(),
            })
            .collect(),
        acknowledged: recovery.acknowledged.as_ref().map(|a| pb::Acknowledgement {
            by: a.by.clone(),
            comment: a.comment.clone(),
            log_ms: a.at_ms,
        }),
        owner_node: recovery.owner.0,
        semi_sync_acks: recovery.semi_sync.as_ref().map(|(acks, _)| *acks).unwrap_or_default(),
        loss_doubt: recovery.loss_doubt().unwrap_or_default().to_owned(),
        unread_retired: (recovery.decision.iter())
            .flat_map(|decision| decision.special.unread_retired.iter().map(ToString::to_string))
            .collect(),
        given_up: recovery.undo.as_ref().map(|undo| undo.why.clone()).unwrap_or_default(),
        fence_unknown: recovery.fence_unknown(),
        supersedes: recovery.supersedes.unwrap_or_default(),
        unprotected: decision.and_then(|d| d.unprotected.clone()).unwrap_or_default(),
    }
}

/// Converts a failure that was recorded in observe mode.
pub fn observation(state: &State, known: &Observation) -> pb::Observation {
    let outcome = known.outcome.as_ref();
    pb::Observation {
        id: known.id,
        cluster: known.seen.cluster.0.clone(),
        alias: alias_of(state, &known.seen.cluster),
        code: known.seen.code.to_string(),
        old_primary: known.seen.old_primary.clone(),
        seen_unix_ms: known.wall_ms,
        would_promote: known.seen.candidate.clone().unwrap_or_default(),
        why: known.seen.why.clone(),
        lost: known.seen.lost.clone(),
        considered: known.seen.considered.iter().map(considered).collect(),
        ended: outcome.is_some(),
        new_primary: outcome.and_then(|outcome| outcome.primary.clone()).unwrap_or_default(),
        what: outcome.map(|outcome| outcome.what.clone()).unwrap_or_default(),
        after_ms: outcome.map_or(0, |outcome| outcome.at_ms.saturating_sub(known.at_ms)),
    }
}

pub fn kind(kind: RecoveryKind) -> pb::Kind {
    match kind {
        RecoveryKind::Failover => pb::Kind::Failover,
        RecoveryKind::Forced => pb::Kind::Forced,
        RecoveryKind::Switchover => pb::Kind::Switchover,
    }
}

fn ending(ending: Option<Ending>) -> pb::RecoveryState {
    match ending {
        None => pb::RecoveryState::Running,
        Some(Ending::Succeeded) => pb::RecoveryState::Succeeded,
        Some(Ending::Failed) => pb::RecoveryState::Failed,
        Some(Ending::Cancelled) => pb::RecoveryState::Cancelled,
    }
}

fn phase(phase: Phase) -> pb::Phase {
    match phase {
        Phase::Started => pb::Phase::Started,
        Phase::Decided => pb::Phase::Decided,
        Phase::Intent => pb::Phase::Intent,
        Phase::Published => pb::Phase::Published,
        Phase::Ended => pb::Phase::Ended,
    }
}

fn waiver(waiver: Waiver) -> pb::Waiver {
    match waiver {
        Waiver::Block => pb::Waiver::Block,
        Waiver::Disabled => pb::Waiver::Disabled,
        Waiver::Verdict => pb::Waiver::Verdict,
        Waiver::Loss => pb::Waiver::Loss,
        Waiver::PreparedXa => pb::Waiver::PreparedXa,
        Waiver::OlderReplicas => pb::Waiver::OlderReplicas,
    }
}

/// Converts a waiver from a request. Returns `None` if it is unspecified or unknown.
pub(crate) fn waiver_from(number: i32) -> Option<Waiver> {
    match pb::Waiver::try_from(number).ok()? {
        pb::Waiver::Unspecified => None,
        pb::Waiver::Block => Some(Waiver::Block),
        pb::Waiver::Disabled => Some(Waiver::Disabled),
        pb::Waiver::Verdict => Some(Waiver::Verdict),
        pb::Waiver::Loss => Some(Waiver::Loss),
        pb::Waiver::PreparedXa => Some(Waiver::PreparedXa),
        pb::Waiver::OlderReplicas => Some(Waiver::OlderReplicas),
    }
}

/// Converts a candidate, with the reason why it was or was not chosen.
pub fn considered(considered: &Considered) -> pb::Considered {
    pb::Considered {
        server: considered.server.0.clone(),
        address: considered.address.clone(),
        chosen: considered.chosen,
        why: considered.why.clone(),
    }
}

fn step(step: &StepRecord) -> pb::StepRecord {
    pb::StepRecord {
        step: step.step.clone(),
        server: step.server.clone(),
        node: step.node,
        outcome: step.outcome.clone(),
        result: match step.result() {
            StepResult::Done => "done",
            StepResult::Failed => "failed",
            StepResult::Unknown => "unknown",
        }
        .to_owned(),
        at_ms: step.at_ms,
        took_ms: step.took_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{
        agreement::DatedVerdict,
        analysis::{Finding, Verdict},
        samples,
    };
    use quorate_model::server::Flavor;
    use std::collections::BTreeMap;

    #[test]
    fn evidence_shows_the_voters_at_the_time_of_the_recovery() {
        let recovery = samples::recovery(Flavor::MySql);
        let verdict_of = |node| DatedVerdict {
            verdict: Verdict {
                node,
                incarnation: "i".into(),
                sequence: 1,
                cluster: recovery.cluster.clone(),
                epoch: 1,
                subject: recovery.old_primary.server.clone(),
                finding: Finding::Healthy,
            },
            age_ms: 20,
        };
        let evidence = vec![verdict_of(1), verdict_of(2), verdict_of(4)];
        let recovery = Recovery { voters: vec![1, 2, 3], evidence, ..recovery.clone() };
        let mut state = samples::state();
        // Node 2 has since been removed, and node 4, then a learner, has become a voter.
        state.set_voters(BTreeMap::from([1, 3, 4].map(|node| (node, "i".into()))));
        let was_voter: Vec<bool> =
            record(&state, &recovery, 0).evidence.iter().map(|verdict| verdict.voter).collect();
        assert_eq!(was_voter, [true, true, false]);
    }
}
