//! Judges a finished run: collects the evidence, runs every check and fills in the record.

use crate::{
    check::{
        self, Finding,
        evidence::Evidence,
        {lost, one_writer},
    },
    client::{Ack, mixed::Transaction},
    gather,
    record::Outcome,
    test_env::TestEnv,
    wait,
};
use anyhow::Result;
use std::time::Duration;

/// How long a running server, or an operation that is still open at the end of a failed run, is waited for.
const GRACE: Duration = Duration::from_secs(10);

/// The evidence of a run and the results of the checks.
pub struct Judgement {
    pub evidence: Evidence,
    pub findings: Vec<Finding>,
}

/// Stops the clients and completes the record. Every cluster is judged, and the judgement of the current one is
/// returned.
pub async fn judge(env: &mut TestEnv<'_>) -> Result<Judgement> {
    let mut acks_by_cluster = Vec::new();
    for _ in 0..env.cluster_count() {
        acks_by_cluster.push(env.take_client()?.stop().await);
        env.next_cluster();
    }
    let mut judgements = Vec::new();
    for (acks, transactions) in &acks_by_cluster {
        let earlier_violations = env.record.violations.len();
        judgements.push(judge_cluster(env, acks, transactions).await?);
        if acks_by_cluster.len() > 1 {
            let suffix = format!(" (in the cluster of {})", env.topology.server(1).address());
            env.record.violations[earlier_violations..].iter_mut().for_each(|text| text.push_str(&suffix));
        }
        env.next_cluster();
    }
    let judgement = judgements.swap_remove(0);
    env.read_event_times(judgement.evidence.events.as_deref().unwrap_or_default());
    Ok(judgement)
}

async fn judge_cluster(
    env: &mut TestEnv<'_>,
    acks: &[Ack],
    transactions: &[Transaction],
) -> Result<Judgement> {
    if matches!(env.record.outcome, Outcome::Failed | Outcome::RigFailed) {
        env.primary = primary_after_failure(env, acks).await;
    }
    // Check this first, because collecting the evidence restarts a dead primary.
    check_single_writer(env).await;
    let evidence = gather::evidence(env, acks, transactions).await?;
    fill_record(env, &evidence);
    check_recoveries(env, &evidence);
    let findings = check::all(&evidence);
    for finding in &findings {
        let record = &mut env.record;
        let named = finding.violations.iter().map(|text| format!("{}: {text}", finding.check));
        record.violations.extend(named);
        record.notes.extend(finding.notes.iter().cloned());
        record.unchecked.extend(finding.unread.iter().map(|why| format!("{}: {why}", finding.check)));
    }
    Ok(Judgement { evidence, findings })
}

/// Returns the server on which the acknowledged writes must be after a scenario gave up, perhaps in the
/// middle of a recovery. That is the group's primary, or, if that one is dead, the server that acknowledged
/// the last write.
async fn primary_after_failure(env: &TestEnv<'_>, acks: &[Ack]) -> usize {
    let clusters = env.group.json(&["--stale", "clusters"]).await.unwrap_or_default();
    let is_primary =
        |address: &str| clusters.as_array().into_iter().flatten().any(|c| c["primary"] == address);
    let recorded = env.topology.servers.iter().find(|server| is_primary(&server.address()));
    match recorded.filter(|server| server.is_running()) {
        Some(server) => server.number,
        None => acks.last().map_or(env.primary, |ack| ack.server),
    }
}

/// Records a violation for each operation that does not end, so that a run which waited for one is not taken
/// for a slow run.
pub async fn report_open_operations(env: &mut TestEnv<'_>) {
    let mut open = Vec::new();
    let ended = wait::every(Duration::from_millis(200), "operations to end", GRACE, async || {
        let operations = env.group.json(&["--stale", "operations"]).await.ok()?;
        let all = operations.as_array()?.iter();
        open = all.filter(|o| o["state"] == "running" || o["state"] == "undoing").cloned().collect();
        open.is_empty().then_some(())
    });
    if ended.await.is_err() && open.is_empty() {
        env.record.unchecked.push("operations: no node returned the list".into());
    }
    env.record.violations.extend(open.iter().map(|o| format!("operation {} did not finish: {o}", o["id"])));
}

/// Adds a cluster's write counts to the run's record.
fn fill_record(env: &mut TestEnv<'_>, evidence: &Evidence) {
    let record = &mut env.record;
    record.acked_writes += evidence.all_acks().count();
    record.double_primary_ms += round(one_writer::overlap_by_acks(evidence));
    record.double_binlog_ms += round(one_writer::overlap_by_binlogs(evidence));
    record.lost_acked_writes += lost::lost(evidence).len();
    record.stray_acked_writes += lost::count_stray_writes(evidence);
    for server in &env.topology.servers {
        record
            .notes
            .extend(server.extra_options().iter().map(|option| format!("{server} ran with {option}")));
    }
    record.node_rss_mib = evidence.usage.values().map(|usage| usage.rss_kib / 1024).max().unwrap_or(0);
}

/// Rounds milliseconds to whole microseconds.
fn round(ms: f64) -> f64 {
    (ms * 1000.0).round() / 1000.0
}

/// Compares the group's recorded recoveries with what happened in the run.
fn check_recoveries(env: &mut TestEnv<'_>, evidence: &Evidence) {
    // The checks that need the recoveries report that they could not run.
    let Some(recoveries) = &evidence.recoveries else { return };
    let record = &mut env.record;
    record.recoveries += recoveries.len();
    for recovery in recoveries {
        let (id, state) = (&recovery["id"], recovery["state"].as_str().unwrap_or_default());
        if !matches!(state, "succeeded" | "failed" | "cancelled") {
            record.violations.push(format!("recovery {id} did not finish: {recovery}"));
        }
        record.deadline_missed &= state != "failed";
        let new = recovery["new_primary"].as_str().and_then(|address| evidence.number(address));
        let writes = evidence.acks.iter().any(|ack| Some(ack.server) == new);
        if state == "succeeded" && !writes {
            let what = format!("recovery {id} reports success, but no client could write to the new primary");
            // If the run timed out, the recovery may have finished just as the clients stopped.
            let list =
                if record.outcome == Outcome::Failed { &mut record.notes } else { &mut record.violations };
            list.push(what);
        }
    }
    if record.outcome == Outcome::Nothing && record.recoveries > 0 {
        record.violations.push(format!("{} recoveries ran although none was expected", record.recoveries));
        record.outcome = Outcome::Failed;
    }
}

/// Checks that at most one server accepts writes at the end.
async fn check_single_writer(env: &mut TestEnv<'_>) {
    let mut writable = Vec::new();
    for server in env.topology.servers.iter().filter(|server| server.is_running()) {
        let what = format!("{server} to report whether it is read-only");
        match wait::until(&what, GRACE, async || server.is_read_only().await).await {
            Ok(true) => {}
            Ok(false) => writable.push(server.number),
            Err(error) => env.record.unchecked.push(format!("one-writer: {error:#}")),
        }
    }
    if writable.len() > 1 {
        env.record.violations.push(format!("servers {writable:?} all accept writes at the end"));
    }
}
