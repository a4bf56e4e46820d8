//! Tests of how the leader dates and logs verdicts.

use tokio::time::{Duration, sleep};

use super::test_leader::TestLeader;
use quorate_core::{
    analysis::{Finding, PrimaryEvidence, Verdict},
    replicated::Change,
    samples,
};
use quorate_model::policy::Policy;

/// Reports the primary dead from `node`, and lets half a second pass.
async fn report_and_wait(leader: &TestLeader, node: u64, sequence: u64) {
    leader.report_dead(node, sequence).await;
    sleep(Duration::from_millis(500)).await;
}

/// Regression test for simulation seed 9219343. The monotonic clock stops while a machine is suspended, so a
/// nine-second-old verdict of a node that had died meanwhile was counted as 1.3 s old.
#[tokio::test(start_paused = true)]
async fn verdicts_age_while_the_leaders_machine_is_suspended() {
    let leader = TestLeader::new();
    report_and_wait(&leader, 2, 1).await;
    leader.fakes.suspend_machine(9_000);
    report_and_wait(&leader, 3, 1).await;
    assert_eq!(leader.fakes.active_recovery(), None, "one of the two verdicts is nine seconds old");
    report_and_wait(&leader, 2, 2).await;
    assert!(leader.fakes.active_recovery().is_some(), "both verdicts are less than a second old");
}

#[tokio::test(start_paused = true)]
async fn a_start_whose_commit_spans_a_suspension_is_late() {
    let leader = TestLeader::new();
    leader.fakes.hold("start_recovery");
    report_and_wait(&leader, 2, 1).await;
    report_and_wait(&leader, 3, 1).await;
    assert_eq!(leader.fakes.active_recovery(), None, "the start is not committed yet");
    leader.fakes.suspend_machine(9_000);
    leader.fakes.release();
    report_and_wait(&leader, 2, 2).await;
    assert!(leader.fakes.active_recovery().is_some());
    assert_eq!(leader.fakes.started_work(), (vec![], vec![]), "one of the two verdicts is nine seconds old");
    report_and_wait(&leader, 3, 2).await;
    assert!(!leader.fakes.started_work().0.is_empty(), "both verdicts are less than a second old");
}

/// A recovery reads the logged verdicts to learn that the old primary is back (P6).
#[tokio::test(start_paused = true)]
async fn a_failure_that_is_retracted_during_the_commit_of_a_start_does_not_stay_in_the_log() {
    let leader = TestLeader::new();
    let healthy = |sequence| Verdict { sequence, finding: Finding::Healthy, ..samples::dead(2).verdict };
    leader.fakes.commit(Change::ReportVerdict { verdict: healthy(1) });
    // The reconciler first gives the group an id, which would outdate a start that is being committed.
    sleep(Duration::from_millis(1)).await;
    leader.fakes.hold("start_recovery");
    leader.report_dead(2, 2).await;
    report_and_wait(&leader, 3, 2).await;
    leader.report(healthy(3)).await;
    sleep(Duration::from_millis(1)).await;
    leader.fakes.release();
    sleep(Duration::from_millis(20)).await;
    let cluster = healthy(3).cluster;
    let (recoveries, logged) =
        leader.fakes.ports().log.read(|state| (state.recoveries.len(), state.verdicts[&cluster][&2].clone()));
    assert_eq!((recoveries, logged), (1, healthy(3)));
}

#[tokio::test(start_paused = true)]
async fn a_voter_without_a_verdict_gets_one_round_to_contradict_soft_evidence() {
    let leader = TestLeader::new();
    leader.fakes.set_voters(5);
    for (sequence, is_started) in [(1, false), (2, true)] {
        for node in 2..=4 {
            leader.report(silent(node, sequence, 1_500)).await;
        }
        sleep(Duration::from_millis(200)).await;
        assert_eq!(leader.fakes.active_recovery().is_some(), is_started);
        sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_gets_the_time_to_fence_the_primary() {
    let leader = TestLeader::new();
    let policy = Box::new(Policy {
        demote_isolated_ms: 1_000,
        silence_ms: 1_600,
        failover_without_semi_sync: true,
        ..Policy::default()
    });
    leader.fakes.commit(Change::SetPolicy { version: 1, policy });
    for (sequence, for_ms) in (1..).zip([1_600, 2_000, 2_400, 2_800, 3_200]) {
        assert!(for_ms > 2_800 || leader.fakes.active_recovery().is_none());
        for node in 2..=3 {
            leader.report(silent(node, sequence, for_ms)).await;
        }
        sleep(Duration::from_millis(400)).await;
    }
    assert!(leader.fakes.active_recovery().is_some());
}

fn silent(node: u64, sequence: u64, for_ms: u64) -> Verdict {
    let mut verdict = Verdict { sequence, ..samples::dead(node).verdict };
    let Finding::Failure { evidence, .. } = &mut verdict.finding else { unreachable!() };
    evidence.primary = PrimaryEvidence::Silent { for_ms };
    (evidence.hard, evidence.urgent_round_done) = (false, true);
    verdict
}
