//! Checks that what Quorate predicts then happens.

use super::{
    Violation,
    liveness::{RESTART_DOUBT_MS, complete_candidate, waits_for_locked_replica},
    proof::had_waiting_commits,
};
use crate::shops::snapshot::{Ledger, Outage, Prediction, Snapshot};
use serde_json::Value;

/// Compares readiness just before the primary's failure with the outcome.
pub fn readiness(now: &Snapshot, ledger: &Ledger) -> Vec<Violation> {
    let mut violations = Vec::new();
    let is_ready = now.status.as_ref().is_some_and(|status| status.readiness.ready);
    if is_ready && !now.has_quorum {
        let text = "`status` says ready, although no majority of the nodes could confirm a failure";
        violations.push(Violation::new("predictions/ready-without-quorum", text));
    }
    let Some(Prediction { primary, readiness }) = &ledger.prediction else { return violations };
    let primary = now.server(*primary);
    let is_replaced = now.primary().is_some_and(|it| it.number != primary.number);
    // An obstacle that is only information may be temporary.
    let mut faults =
        readiness.obstacles.iter().filter(|obstacle| obstacle.severity.as_deref() == Some("warning"));
    let has_just_restarted = |it: &Outage| {
        !it.is_pause && it.to_ms.is_finite() && it.to_ms + RESTART_DOUBT_MS > ledger.step_began_ms
    };
    // A reseed restarts its server too.
    let mut rejoins = now.servers.iter().flat_map(|server| now.events_about(server, "rejoined"));
    let just_before = ledger.step_began_ms - RESTART_DOUBT_MS..ledger.step_began_ms;
    let is_doubt_ending =
        ledger.outages.iter().any(has_just_restarted) || rejoins.any(|it| just_before.contains(&it.time_ms));
    let mut earlier = ledger.before_step.status.iter().flat_map(|status| &status.problems);
    let is_rejoining = earlier.any(|it| it.code == "LeftBehindReplica");
    // Whether such a primary is replaced depends on how long they waited, and on how it fails.
    let had_waiting = had_waiting_commits(ledger, primary);
    let fault = faults.find(|obstacle| match obstacle.reason.as_str() {
        "POSSIBLE_DATA_LOSS" => !is_doubt_ending && !had_waiting,
        "NO_REPLICA" | "NO_SAFE_CANDIDATE" => !is_rejoining,
        _ => true,
    });
    let may_lack_writes =
        had_waiting || ledger.forbids_known_loss && complete_candidate(now, ledger).is_none();
    if readiness.ready && !is_replaced && !may_lack_writes && !waits_for_locked_replica(now, ledger) {
        let text = "was not replaced, although the cluster was ready just before it failed";
        violations.push(Violation::of(primary, "predictions/ready-but-not-replaced", text));
    }
    if let Some(fault) = fault.filter(|_| is_replaced) {
        let text = format!("was replaced, although readiness had ruled that out with {}", fault.reason);
        violations.push(Violation::of(primary, "predictions/replaced-but-not-ready", text));
    }
    violations
}

/// The result of a command or of its dry run.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The reason and text of its refusal or failure.
    pub refusal: Option<(String, String)>,
    pub output: Value,
}

/// Compares a dry run with the run that followed it at once.
pub fn dry_run(now: &Snapshot, command: &str, plan: &Answer, run: &Answer) -> Option<Violation> {
    let verb = command.split(' ').next().unwrap_or_default();
    let (kind, text) = match (&plan.refusal, &run.refusal) {
        (None, Some((reason, text))) => ("fails", format!("accepted it, but it ended in {reason}: {text}")),
        (Some((reason, text)), None) => ("succeeds", format!("ended in {reason}, but it succeeded: {text}")),
        (Some(_), Some(_)) => return None,
        (None, None) => {
            let [planned, done] = [plan, run].map(|answer| effects(now, &answer.output));
            ("differs", (planned != done).then(|| format!("planned {planned:?}, but it did {done:?}"))?)
        }
    };
    Some(Violation::new(format!("predictions/{verb}-{kind}"), format!("the dry run of `{command}` {text}")))
}

/// Returns the new sources in a plan or result, and the new primary. Candidates that the operator has not ranked
/// count as the same, because the choice among them goes by their lag at that moment.
fn effects(now: &Snapshot, output: &Value) -> Vec<String> {
    let output = if output["operation"].is_object() { &output["operation"] } else { output };
    let moves = output["jobs"].as_array().into_iter().flatten().filter(|job| job["to"].is_string());
    let mut effects: Vec<String> =
        moves.map(|job| format!("{} below {}", job["server"], job["to"])).collect();
    let candidate = output["new_primary"].as_str().filter(|_| output["kind"] == "switchover");
    // The plan of a drill is that of its first switchover.
    let candidate = candidate.or(output["temporary_primary"].as_str());
    if let Some(server) = candidate.and_then(|address| now.at(address)) {
        effects.push(format!("promote a server with the rule {:?}", now.requests.rules.get(&server.number)));
    }
    effects.sort();
    effects
}
