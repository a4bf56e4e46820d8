//! `quorate drill` and `quorate drills`.

use quorate_core::replicated::{
    Change, Outcome,
    drill::{DrillChange, DrillPhase, DrillStart, DrillVerdict, PhaseResult},
};
use serde_json::Value;

use crate::{
    api_grpc::{
        fake::Fake,
        world::{Log, cluster_id, server},
    },
    cli_output::run,
};

fn record(log: &mut Log, change: DrillChange, request_id: Option<&str>) -> u64 {
    let change = Change::RecordDrill { cluster: cluster_id(), change: Box::new(change) };
    let (_, Outcome::Done { id, .. }) = log.submit(change, "anna", request_id, 1) else { panic!("refused") };
    id
}

/// Records the start of a drill, and its phases with these durations.
fn start(log: &mut Log, request_id: &str, phases: &[(DrillPhase, u64)]) -> u64 {
    let temporary_primary = server(4);
    let start = DrillStart { epoch: 1, temporary_primary, wait_ms: 60_000, check_ms: 80, delays: [].into() };
    let drill = record(log, DrillChange::Start(start), Some(request_id));
    for &(phase, took_ms) in phases {
        let is_switchover = matches!(phase, DrillPhase::SwitchOver | DrillPhase::SwitchBack);
        let write_pause_ms = is_switchover.then_some(took_ms / 4);
        let result = PhaseResult { write_pause_ms, ..PhaseResult::new(phase, took_ms, None) };
        record(log, DrillChange::EndPhase { drill, result }, None);
    }
    drill
}

/// Returns a log with drill 13, which passed, and drill 19, which ended with db4 as the primary.
fn log() -> Log {
    use DrillPhase::{SwitchBack, SwitchOver, Verify, VerifyAgain};
    let mut log = Log::with_orders();
    log.apply(Change::Tick);
    let drill =
        start(&mut log, "good", &[(SwitchOver, 200), (Verify, 30), (SwitchBack, 240), (VerifyAgain, 20)]);
    record(&mut log, DrillChange::Finish { drill, verdict: DrillVerdict::default() }, None);
    let drill = start(&mut log, "bad", &[(SwitchOver, 1_600), (Verify, 35)]);
    let failure = Some(
        "the switch back was refused: no server can be promoted: db1:3306: its promotion rule is must_not"
            .to_owned(),
    );
    record(
        &mut log,
        DrillChange::EndPhase { drill, result: PhaseResult::new(SwitchBack, 9, failure.clone()) },
        None,
    );
    log.state.clusters.get_mut(&cluster_id()).unwrap().primary = Some(server(4));
    let restore_commands = vec!["quorate switchover orders --to db1:3306".to_owned()];
    record(
        &mut log,
        DrillChange::Finish { drill, verdict: DrillVerdict { failure, restore_commands } },
        None,
    );
    log
}

const FAILED: &str = "\
drill 19 of orders: failed after 100 ms
  the switch back was refused: no server can be promoted: db1:3306: its
      promotion rule is must_not
  the primary is now db4:3306, not db1:3306
  to restore the topology once these servers are healthy, run:
    quorate switchover orders --to db1:3306

DRILL          19          13
date (UTC)     2026-11-22  2026-11-22
result         failed      passed
check          80 ms       80 ms
switch over    1.6 s       200 ms
  write pause  400 ms      50 ms
verify         35 ms       30 ms
switch back    failed      240 ms
  write pause  -           60 ms
verify again   -           20 ms
";

/// A repeated request id returns the drill that it started, which lets these tests see the result of a drill.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_drill_says_where_the_primary_is_and_a_quiet_good_one_says_nothing() {
    let node = Fake::leading(log()).serve().await;
    let output = run(node, &["drill", "orders", "--yes", "--quiet", "--request-id", "bad"]).await;
    assert_eq!(
        (output.code, output.out.as_str(), output.err.as_str()),
        (1, FAILED, "failed: drill 19 of orders\n")
    );
    assert_eq!(run(node, &["drills", "orders", "--id", "19"]).await.out, FAILED);

    let output = run(node, &["drill", "orders", "--yes", "--quiet", "--request-id", "good"]).await;
    assert_eq!((output.code, output.out.as_str(), output.err.as_str()), (0, "", ""));
    let output = run(node, &["drill", "orders", "--yes", "--request-id", "good"]).await;
    let expected =
        "drill 13 of orders: passed after 105 ms\n  switched over from db1:3306 to db4:3306 and back\n";
    assert!(output.out.starts_with(expected), "{}", output.out);

    let output = run(node, &["drill", "orders", "--yes", "--json", "--request-id", "bad"]).await;
    let json: Value = serde_json::from_str(&output.out).unwrap();
    assert_eq!((json["state"].as_str(), json["final_primary"].as_str()), (Some("failed"), Some("db4:3306")));
    assert_eq!(json["previous"][0]["phases"][1]["write_pause_ms"], 50);
}

#[tokio::test(flavor = "multi_thread")]
async fn drills_are_listed_without_running_one() {
    let node = Fake::leading(log()).serve().await;
    let expected = "\
ID  STARTED (UTC)     CLUSTER  RESULT  TOOK    WRITE PAUSES
19  2026-11-22 00:00  orders   failed  100 ms  400 ms, -
13  2026-11-22 00:00  orders   passed  105 ms  50 ms, 60 ms
";
    assert_eq!(run(node, &["drills"]).await.out, expected);
    let output = run(node, &["drills", "orders", "--id", "7"]).await;
    assert!(output.code == 1 && output.err.contains("orders has no drill 7"), "{}", output.err);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_a_problem_or_in_maintenance_is_refused() {
    let fake = Fake::leading(log());
    let node = fake.serve().await;
    for flag in ["--yes", "--dry-run"] {
        let output = run(node, &["drill", "orders", flag]).await;
        let expected =
            "orders is not ready for a drill; nothing was changed\n  DeadPrimary: db1:3306 refuses";
        assert!(output.code == 5 && output.err.contains(expected), "{}", output.err);
        assert!(output.err.lines().all(|line| line.len() <= 80), "{}", output.err);
    }
    fake.apply(Change::SetMaintenance {
        cluster: cluster_id(),
        for_ms: Some(60_000),
        why: "migration".into(),
    });
    let output = run(node, &["drill", "orders", "--yes"]).await;
    assert!(output.code == 1 && output.err.contains("in maintenance"), "{}", output.err);
    assert!(fake.submitted.lock().unwrap().is_empty());
}
