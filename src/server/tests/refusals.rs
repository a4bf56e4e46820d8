//! What the leader refuses is told to people once, and is not lost where the log has no majority at that moment.

use tokio::time::{Duration, sleep};

use super::night::Night;
use crate::{
    core::{
        analysis::{Finding, Verdict},
        replicated::{Change, Ending, Outcome},
        samples,
    },
    model::{policy::Policy, server::Flavor},
    server::ports::Said,
};

/// A leader whose cluster's primary nodes 2 and 3 call dead, again and again.
struct Told {
    night: Night,
    sequence: u64,
}

impl Told {
    fn new() -> Self {
        Self { night: Night::new(), sequence: 1 }
    }

    fn automatic(&self, enabled: bool) {
        let cluster = Some(samples::cluster(Flavor::MySql, 4).id);
        let done = self.night.world.commit(Change::SetRecoveries { cluster, enabled, why: "a test".into() });
        assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
    }

    /// Both say it again, for a second; time is virtual.
    async fn said_again(&mut self) {
        for _ in 0..10 {
            self.sequence += 1;
            for node in [2, 3] {
                self.night.calls_it_dead(node, self.sequence).await;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Both say something else, once.
    async fn both_say(&mut self, finding: Finding) {
        self.sequence += 1;
        for node in [2, 3] {
            let (sequence, finding) = (self.sequence, finding.clone());
            self.night.says(Verdict { sequence, finding, ..samples::dead(node).verdict }).await;
        }
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_whose_note_was_lost_is_told_again_and_then_no_more() {
    let mut told = Told::new();
    told.automatic(false);
    told.night.world.lose("note");
    told.said_again().await;
    assert_eq!(told.night.world.refusals(), Vec::<String>::new());
    told.night.world.let_go();
    told.said_again().await;
    let refusals = told.night.world.refusals();
    assert!(matches!(&refusals[..], [one] if one.starts_with("RECOVERIES_DISABLED")), "{refusals:?}");
    told.said_again().await;
    assert_eq!(told.night.world.refusals(), refusals);
}

#[tokio::test(start_paused = true)]
async fn one_failure_is_refused_once_though_nodes_cannot_judge_it_for_a_while() {
    let mut told = Told::new();
    told.automatic(false);
    told.said_again().await;
    told.both_say(Finding::Blind { why: "no replica answers".into() }).await;
    told.said_again().await;
    assert_eq!(told.night.world.refusals().len(), 1);
    told.both_say(Finding::Healthy).await;
    told.said_again().await;
    assert_eq!(told.night.world.refusals().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn after_a_recovery_the_same_refusal_is_news() {
    let mut told = Told::new();
    told.automatic(false);
    told.said_again().await;
    assert_eq!(told.night.world.refusals().len(), 1);

    told.automatic(true);
    told.said_again().await;
    let recovery = told.night.world.running().expect("a recovery runs");
    let why = "its primary answers again".to_owned();
    told.night.world.commit(Change::BeginUndo { recovery, why: why.clone(), fence_unknown: false });
    told.automatic(false);
    let done = told.night.world.commit(Change::FinishRecovery {
        recovery,
        ending: Ending::Cancelled,
        reason: why,
        left_behind: vec![],
        repointed: vec![],
        candidate_open: false,
    });
    assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
    told.said_again().await;
    assert_eq!(told.night.world.refusals().len(), 2);
}

/// Whoever is asked first says this; what comes of it, and how soon.
#[tokio::test(start_paused = true)]
async fn whoever_is_asked_first_may_veto_and_silence_has_its_answer() {
    let no = Said::No("exit status: 1: a backup runs".into());
    for (said, unanswered, begins) in [
        (Some(Said::Yes), "refuse", true),
        (Some(no), "go_on", false),
        (None, "go_on", true),
        (None, "refuse", false),
    ] {
        let mut told = Told::new();
        let first = serde_json::json!({"command": "may-i", "timeout_ms": 500, "unanswered": unanswered});
        let ask_first = Some(serde_json::from_value(first).unwrap());
        let policy = Box::new(Policy { ask_first, ..Policy::default() });
        let version = 1;
        let done = told.night.world.commit(Change::SetPolicy { version, policy });
        assert!(matches!(done, Outcome::Done { .. }), "{done:?}");
        *told.night.world.says.lock().unwrap() = said.clone();
        told.said_again().await;
        assert_eq!(told.night.world.running().is_some(), begins, "{said:?} {unanswered}");
        let refusals = told.night.world.refusals();
        let vetoed = refusals.iter().filter(|text| text.starts_with("FAILOVER_VETOED")).count();
        assert_eq!(vetoed, usize::from(!begins), "{refusals:?}");
    }
}

impl Told {
    fn with_pre_hooks(said: Option<Said>) -> Self {
        let told = Self::new();
        let hooks = serde_json::json!([
            {"command": "first"},
            {"command": "planned", "kinds": ["switchover"]},
            {"command": "fence"},
            {"command": "detected", "kinds": ["detection"], "timeout_ms": 50},
        ]);
        let policy =
            Box::new(Policy { pre_hooks: serde_json::from_value(hooks).unwrap(), ..Policy::default() });
        told.night.world.commit(Change::SetPolicy { version: 1, policy });
        *told.night.world.says.lock().unwrap() = said;
        told
    }

    fn hooks_run(&self) -> Vec<String> {
        self.night.world.hooks_run.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn pre_hooks_run_in_order_and_a_veto_or_a_running_hook_holds_the_failover() {
    for (said, run, begins) in [
        (Some(Said::Yes), &["detected", "first", "fence"][..], true),
        (Some(Said::No("exit status: 1".into())), &["detected", "first"], false),
        (None, &["detected", "first"], false),
    ] {
        let mut told = Told::with_pre_hooks(said);
        told.said_again().await;
        assert_eq!(told.hooks_run(), run);
        assert_eq!(told.night.world.running().is_some(), begins);
    }
}

#[tokio::test(start_paused = true)]
async fn detection_hooks_run_once_per_failure_even_with_recoveries_off() {
    let mut told = Told::with_pre_hooks(Some(Said::Yes));
    told.automatic(false);
    told.said_again().await;
    assert_eq!(told.hooks_run(), ["detected"]);
    told.both_say(Finding::Healthy).await;
    told.said_again().await;
    assert_eq!(told.hooks_run(), ["detected", "detected"]);
}
