//! Tests that a refused failover is reported once, even if the first commit of the event fails, and tests of
//! pre-hooks.

use tokio::time::{Duration, sleep};

use super::test_leader::TestLeader;
use crate::base::ports::HookResult;
use quorate_core::{
    analysis::{Finding, Verdict},
    replicated::{Change, Ending, Outcome},
    samples,
};
use quorate_model::{policy::Policy, server::Flavor};

/// A leader to which nodes 2 and 3 repeatedly report a dead primary.
struct Fixture {
    leader: TestLeader,
    sequence: u64,
}

impl Fixture {
    fn new() -> Self {
        Self { leader: TestLeader::new(), sequence: 1 }
    }

    fn set_recoveries(&self, enabled: bool) {
        let cluster = Some(samples::cluster(Flavor::MySql, 4).id);
        let done = self.leader.fakes.commit(Change::SetRecoveries { cluster, enabled, why: "a test".into() });
        assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
    }

    /// Has both nodes report the primary dead for one second of virtual time.
    async fn report_dead_repeatedly(&mut self) {
        for _ in 0..10 {
            self.sequence += 1;
            for node in [2, 3] {
                self.leader.report_dead(node, self.sequence).await;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Has both nodes report `finding` once.
    async fn report_once(&mut self, finding: Finding) {
        self.sequence += 1;
        for node in [2, 3] {
            let (sequence, finding) = (self.sequence, finding.clone());
            self.leader.report(Verdict { sequence, finding, ..samples::dead(node).verdict }).await;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_refusal_event_is_retried_until_it_is_committed_once() {
    let mut fixture = Fixture::new();
    fixture.set_recoveries(false);
    fixture.leader.fakes.lose("note_about");
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals(), Vec::<String>::new());
    fixture.leader.fakes.release();
    fixture.report_dead_repeatedly().await;
    let refusals = fixture.leader.fakes.refusals();
    assert!(matches!(&refusals[..], [one] if one.starts_with("RECOVERIES_DISABLED")), "{refusals:?}");
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals(), refusals);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_is_not_repeated_after_a_period_without_probe_results() {
    let mut fixture = Fixture::new();
    fixture.set_recoveries(false);
    fixture.report_dead_repeatedly().await;
    fixture.report_once(Finding::Blind { why: "no replica answers".into() }).await;
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals().len(), 1);
    fixture.report_once(Finding::Healthy).await;
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_same_refusal_is_reported_again_after_a_recovery() {
    let mut fixture = Fixture::new();
    fixture.set_recoveries(false);
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals().len(), 1);

    // Keep the failover before its point of no return.
    fixture.leader.fakes.hold("record_intent");
    fixture.set_recoveries(true);
    fixture.report_dead_repeatedly().await;
    let recovery = fixture.leader.fakes.active_recovery().expect("a recovery runs");
    let why = "its primary answers again".to_owned();
    fixture.leader.fakes.commit(Change::BeginUndo { recovery, why: why.clone(), fence_unknown: false });
    fixture.set_recoveries(false);
    let done = fixture.leader.fakes.commit(Change::FinishRecovery {
        recovery,
        ending: Ending::Cancelled,
        reason: why,
        left_behind: vec![],
        repointed: vec![],
        candidate_open: false,
    });
    assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.leader.fakes.refusals().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn the_ask_first_hook_can_veto_and_a_timeout_follows_the_policy() {
    let no = HookResult::No("exit status: 1: a backup runs".into());
    for (hook_result, unanswered, begins) in [
        (Some(HookResult::Yes), "refuse", true),
        (Some(no), "go_on", false),
        (None, "go_on", true),
        (None, "refuse", false),
    ] {
        let mut fixture = Fixture::new();
        let first = serde_json::json!({"command": "may-i", "timeout_ms": 500, "unanswered": unanswered});
        let ask_first = Some(serde_json::from_value(first).unwrap());
        let policy = Box::new(Policy { ask_first, failover_without_semi_sync: true, ..Policy::default() });
        let version = 1;
        let done = fixture.leader.fakes.commit(Change::SetPolicy { version, policy });
        assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
        *fixture.leader.fakes.hook_result.lock().unwrap() = hook_result.clone();
        fixture.report_dead_repeatedly().await;
        assert_eq!(fixture.leader.fakes.active_recovery().is_some(), begins, "{hook_result:?} {unanswered}");
        let refusals = fixture.leader.fakes.refusals();
        let vetoed = refusals.iter().filter(|text| text.starts_with("FAILOVER_VETOED")).count();
        assert_eq!(vetoed, usize::from(!begins), "{refusals:?}");
    }
}

impl Fixture {
    fn with_pre_hooks(hook_result: Option<HookResult>) -> Self {
        let fixture = Self::new();
        let hooks = serde_json::json!([
            {"command": "first"},
            {"command": "planned", "kinds": ["switchover"]},
            {"command": "fence"},
            {"command": "detected", "kinds": ["detection"], "timeout_ms": 50},
        ]);
        let policy = Box::new(Policy {
            pre_hooks: serde_json::from_value(hooks).unwrap(),
            failover_without_semi_sync: true,
            ..Policy::default()
        });
        fixture.leader.fakes.commit(Change::SetPolicy { version: 1, policy });
        *fixture.leader.fakes.hook_result.lock().unwrap() = hook_result;
        fixture
    }

    fn hooks_run(&self) -> Vec<String> {
        self.leader.fakes.hooks_run.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn pre_hooks_run_in_order_and_a_veto_or_a_running_hook_holds_the_failover() {
    for (hook_result, run, begins) in [
        (Some(HookResult::Yes), &["detected", "first", "fence"][..], true),
        (Some(HookResult::No("exit status: 1".into())), &["detected", "first"], false),
        (None, &["detected", "first"], false),
    ] {
        let mut fixture = Fixture::with_pre_hooks(hook_result);
        fixture.report_dead_repeatedly().await;
        assert_eq!(fixture.hooks_run(), run);
        assert_eq!(fixture.leader.fakes.active_recovery().is_some(), begins);
    }
}

#[tokio::test(start_paused = true)]
async fn detection_hooks_run_once_per_failure_even_with_recoveries_off() {
    let mut fixture = Fixture::with_pre_hooks(Some(HookResult::Yes));
    fixture.set_recoveries(false);
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.hooks_run(), ["detected"]);
    fixture.report_once(Finding::Healthy).await;
    fixture.report_dead_repeatedly().await;
    assert_eq!(fixture.hooks_run(), ["detected", "detected"]);
}
