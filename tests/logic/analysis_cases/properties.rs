//! Property tests: guarantees of the failure analysis that must hold for any observations.

use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use quorate_core::analysis::{
    Class, Finding, PrimaryEvidence, ReplicaEvidence,
    observation::ProbeResult,
    problem::{self, View},
};
use quorate_model::{address::Address, facts::Receiver, server::ServerId};

use crate::analysis_cases::fixture::{Fixture, NOW_MS, ago};

fn fixed_seed_config(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(5), failure_persistence: None, ..Config::default() }
}

/// Generates an age in milliseconds, biased towards the analysis's thresholds.
fn age_ms() -> impl Strategy<Value = u64> {
    prop_oneof![0..400_u64, 400..1_400_u64, 1_100..1_300_u64, 1_000..5_000_u64, 0..NOW_MS]
}

fn attempt_end() -> impl Strategy<Value = ProbeResult> {
    prop_oneof![
        3 => Just(ProbeResult::Answered),
        4 => Just(ProbeResult::Refused),
        1 => Just(ProbeResult::ShuttingDown),
        1 => Just(ProbeResult::TooManyConnections),
        4 => any::<bool>().prop_map(|greeted| ProbeResult::Silent { greeted }),
        1 => Just(ProbeResult::Closed),
        1 => Just(ProbeResult::LoginFailed { why: "denied".into() }),
        1 => Just(ProbeResult::WrongIdentity { seen: "another".into() }),
        1 => Just(ProbeResult::Failed { why: "no route".into() }),
    ]
}

/// The generated inputs for one node's observation of one server. Times are ages in milliseconds.
#[derive(Debug, Clone)]
struct ObservationInput {
    answered: Option<u64>,
    attempt: Option<(u64, ProbeResult)>,
    waiting: Option<u64>,
    watched: Option<u64>,
    heard: Option<u64>,
    noticed: Option<u64>,
    lost: Option<u64>,
    receiver: u8,
    error: Option<u32>,
    heartbeat: Option<u64>,
    heartbeat_age: Option<u64>,
    set_aside: u8,
}

fn observation_input() -> impl Strategy<Value = ObservationInput> {
    let some = || prop::option::weighted(0.7, age_ms());
    let first = (some(), prop::option::weighted(0.8, (age_ms(), attempt_end())), some(), some());
    let second = (some(), some(), some(), 0..4_u8);
    let errors = prop::sample::select(vec![2003, 2013, 1045, 1040, 1236]);
    let third = (
        prop::option::of(errors),
        prop::option::of(prop::sample::select(vec![0, 250, 500, 1_000, 30_000])),
        some(),
        0..12_u8,
    );
    (first, second, third).prop_map(
        |((answered, attempt, waiting, watched), (heard, noticed, lost, receiver), rest)| {
            let (error, heartbeat, heartbeat_age, set_aside) = rest;
            ObservationInput {
                answered,
                attempt,
                waiting,
                watched,
                heard,
                noticed,
                lost,
                receiver,
                error,
                heartbeat,
                heartbeat_age,
                set_aside,
            }
        },
    )
}

fn apply_observation(fleet: &mut Fixture, name: &str, input: &ObservationInput) {
    let observation = fleet.observation(name);
    observation.watched_since_ms = input.watched.map(ago);
    observation.answered_ms = input.answered.map(ago);
    observation.last_attempt = input.attempt.clone().map(|(at, end)| (ago(at), end));
    observation.waiting_since_ms = input.waiting.map(ago);
    observation.source_heard_ms = input.heard.map(ago);
    observation.source_noticed_ms = input.noticed.map(ago);
    observation.source_lost_ms = input.lost.map(ago);
    if name == "primary" {
        return;
    }
    let channel = fleet.channel(name);
    channel.receiver = match input.receiver {
        0 => Receiver::Stopped,
        1 => Receiver::Connecting,
        _ => Receiver::Running,
    };
    channel.receiver_error = input.error.map(|number| (number, "text".to_owned()));
    channel.heartbeat_period_ms = input.heartbeat;
    channel.heartbeat_age_ms = input.heartbeat_age;
    match input.set_aside {
        0 => fleet.downtime(name),
        1 => drop(fleet.observations.remove(&ServerId(name.into()))),
        _ => {}
    }
}

fn fleet() -> impl Strategy<Value = Fixture> {
    (observation_input(), prop::collection::vec(observation_input(), 0..4), prop::option::of(age_ms()))
        .prop_map(|(primary, replicas, urgent)| {
            let mut fleet = Fixture::new("primary");
            fleet.add("primary", Address::new("db1", 3306), None);
            apply_observation(&mut fleet, "primary", &primary);
            for (n, replica) in replicas.iter().enumerate() {
                let name = format!("r{n}");
                fleet.add(&name, Address::new(format!("db{}", n + 2), 3306), Some("primary"));
                apply_observation(&mut fleet, &name, replica);
            }
            fleet.urgent_round_done_ms = urgent.map(ago);
            fleet
        })
}

/// Returns the last time that this node's own probes showed the primary's process to be alive.
fn last_alive_ms(fleet: &Fixture) -> Option<u64> {
    let observation = &fleet.observations[&ServerId("primary".into())];
    let responded = |end: &ProbeResult| {
        matches!(
            end,
            ProbeResult::Answered
                | ProbeResult::TooManyConnections
                | ProbeResult::LoginFailed { .. }
                | ProbeResult::WrongIdentity { .. }
        )
    };
    observation
        .answered_ms
        .max(observation.last_attempt.as_ref().filter(|(_, end)| responded(end)).map(|(at, _)| *at))
}

impl std::fmt::Debug for Fixture {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:#?}, urgent {:?}", self.observations, self.urgent_round_done_ms)
    }
}

proptest! {
    #![proptest_config(fixed_seed_config(6_000))]

    #[test]
    fn an_actionable_failure_has_sufficient_evidence(fleet in fleet()) {
        fleet.suspected();
        let problems = fleet.problems();
        prop_assert!(problems.iter().all(|p| p.text.contains(&p.address.to_string())), "{problems:?}");
        let Finding::Failure { class: Class::Primary, evidence, .. } = fleet.finding() else { return Ok(()) };
        let count = |sign| evidence.replicas.iter().filter(|(_, s)| *s == sign).count();
        let (lost, unreachable) = (count(ReplicaEvidence::Lost), count(ReplicaEvidence::Unreachable));
        let silent = last_alive_ms(&fleet).map(|at| NOW_MS - at);
        // No replica is connected to the primary, and at least one replica is reachable.
        prop_assert_eq!(count(ReplicaEvidence::Connected), 0);
        prop_assert!(unreachable < evidence.replicas.len(), "a node that reaches no server must not report a primary failure");
        // A primary that responded recently counts as alive (P12), unless there is hard evidence that it has
        // exited.
        if !evidence.hard {
            prop_assert!(silent.is_none_or(|ms| ms >= fleet.policy.silence_ms), "silent for {silent:?}");
        }
        let gone = matches!(evidence.primary, PrimaryEvidence::Gone { .. });
        prop_assert!(!evidence.hard || (gone && lost > 0 && lost + unreachable == evidence.replicas.len()));
        // A replica that reports a connection without proof blocks the verdict, unless another replica has
        // lost the primary.
        prop_assert!(lost > 0 || count(ReplicaEvidence::Unproven) == 0);
        // An urgent probe round only counts if it finished after the primary was last seen alive.
        if evidence.urgent_round_done {
            prop_assert!(silent.is_none_or(|ms| fleet.urgent_round_done_ms.is_some_and(|at| NOW_MS - at < ms)));
        }
        // No failure is reported while a member has no observation.
        prop_assert_eq!(fleet.observations.len(), fleet.cluster.members.len());
    }

    #[test]
    fn a_recent_response_means_healthy(fleet in fleet(), at in 0..500_u64) {
        let mut fleet = fleet;
        let o = fleet.observation("primary");
        o.answered_ms = Some(ago(at));
        o.last_attempt = Some((ago(at), ProbeResult::Answered));
        o.waiting_since_ms = None;
        prop_assert_eq!(fleet.finding(), Finding::Healthy);
    }

    /// The observer relies on this: it sets no timer to repeat the analysis before the primary becomes
    /// suspect.
    #[test]
    fn time_alone_does_not_change_the_verdict_before_the_primary_is_suspected(fleet in fleet(), later in 0..600_u64) {
        let o = &fleet.observations[&ServerId("primary".into())];
        let from_ms = problem::suspected_from_ms(o, &fleet.policy);
        let view = fleet.view();
        let then = View { now_ms: NOW_MS + later, ..view };
        if !problem::suspected(&view) && from_ms.is_none_or(|from| then.now_ms < from) {
            prop_assert!(!problem::suspected(&then));
            let word = |finding: Finding| match finding {
                Finding::Failure { code, .. } => code.to_string(),
                Finding::Healthy => "healthy".into(),
                Finding::Blind { .. } => "blind".into(),
            };
            prop_assert_eq!(word(problem::finding(&view)), word(problem::finding(&then)));
        }
    }

    #[test]
    fn a_silence_of_one_second_is_never_a_failure(fleet in fleet(), at in 0..1_000_u64, fresh in age_ms()) {
        let mut fleet = fleet;
        let o = fleet.observation("primary");
        o.answered_ms = Some(ago(at));
        o.last_attempt = Some((ago(fresh.min(at)), ProbeResult::Silent { greeted: false }));
        let acted_on = matches!(fleet.finding(), Finding::Failure { class: Class::Primary, .. });
        prop_assert!(!acted_on);
    }
}

/// Checks that the generator produces failures. Otherwise the properties above would hold vacuously.
#[test]
fn the_generator_produces_hard_and_soft_failures() {
    use proptest::{strategy::ValueTree, test_runner::TestRunner};

    let mut runner = TestRunner::new(fixed_seed_config(1));
    let (mut hard, mut soft) = (0, 0);
    for _ in 0..6_000 {
        let fleet = fleet().new_tree(&mut runner).expect("a value").current();
        if let Finding::Failure { class: Class::Primary, evidence, .. } = fleet.finding() {
            *(if evidence.hard { &mut hard } else { &mut soft }) += 1;
        }
    }
    assert!(hard > 20 && soft > 20, "{hard} hard, {soft} soft");
}
