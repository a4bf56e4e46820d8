//! Property tests of the replicated state. The random logs adopt clusters, report verdicts, drive recoveries
//! through every phase, take them over, and block and acknowledge them, with many invalid commands in
//! between.
//!
//! The seed is fixed. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` override the seed and the number of cases.

mod fixture_levels;
mod invariants;

use std::collections::BTreeMap;

use proptest::{
    prelude::*,
    test_runner::{Config, RngSeed},
};
use quorate_core::{
    analysis::Class,
    plan::outage::reported_lost,
    replicated::{Change, Changed, Outcome, State, state::FEATURE_LEVEL},
    samples,
};
use quorate_model::server::ClusterId;
use quorate_raft::SnapshotImage;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use test_support::commands::{Draw, Entry, VARIANTS, log, variant};

/// Returns a configuration with a fixed seed and `cases` cases, unless the environment overrides them.
fn fixed_seed_config(cases: u32) -> Config {
    let is_set = |name| std::env::var_os(name).is_some();
    let default = Config::default();
    Config {
        cases: if is_set("PROPTEST_CASES") { default.cases } else { cases },
        rng_seed: if is_set("PROPTEST_RNG_SEED") { default.rng_seed } else { RngSeed::Fixed(12) },
        failure_persistence: None,
        max_shrink_iters: 2_000,
        ..default
    }
}

fn draws(max_len: usize) -> impl Strategy<Value = Vec<Draw>> {
    prop::collection::vec(any::<Draw>(), 1..max_len)
}

/// Applies a log from the beginning.
fn replay(log: &[Entry]) -> State {
    let mut state = State::default();
    for (at, entry) in log.iter().enumerate() {
        entry.apply(&mut state, at as u64 + 1);
    }
    state
}

fn snapshot(state: &State) -> State {
    let bytes =
        SnapshotImage::from_state(state.clone(), BTreeMap::new()).encode().expect("the state serialises");
    SnapshotImage::decode(&bytes).expect("the snapshot decodes").state
}

/// Returns whether everything that belongs to a cluster is the same in both states.
fn is_unchanged(before: &State, after: &State, id: &ClusterId) -> bool {
    let mut members = before.clusters.get(id).into_iter().flat_map(|cluster| cluster.members.keys());
    before.clusters.get(id) == after.clusters.get(id)
        && before.policy_of(id) == after.policy_of(id)
        && before.verdicts.get(id) == after.verdicts.get(id)
        && before.maintenance.get(id) == after.maintenance.get(id)
        && before.recoveries_of(id).eq(after.recoveries_of(id))
        && before.operations_of(id).eq(after.operations_of(id))
        && before.rejoin_tasks_of(id).eq(after.rejoin_tasks_of(id))
        && before.cooldowns_of(id).eq(after.cooldowns_of(id))
        && members.all(|server| {
            before.downtimes.get(server) == after.downtimes.get(server)
                && before.rules.get(server) == after.rules.get(server)
        })
}

proptest! {
    #![proptest_config(fixed_seed_config(300))]

    #[test]
    fn every_law_holds_after_every_command(draws in draws(150)) {
        let mut state = State::default();
        for (at, draw) in draws.iter().enumerate() {
            let index = at as u64 + 1;
            let entry = draw.entry(&state, index);
            let before = state.clone();
            let outcome = entry.apply(&mut state, index);
            if let Err(broken) = invariants::check(&before, &entry, index, &outcome, &state) {
                prop_assert!(false, "entry {index} {entry:?}\n-> {outcome:?}\nviolates an invariant: {broken}");
            }
        }
    }

    #[test]
    fn indexes_change_no_result_and_the_feed_names_every_changed_cluster(draws in draws(100)) {
        let mut plain = State::default();
        let mut indexed = plain.clone();
        indexed.enable_indexes(0);
        for (index, draw) in (1..).zip(&draws) {
            let (entry, before) = (draw.entry(&plain, index), plain.clone());
            prop_assert_eq!(entry.apply(&mut indexed, index), entry.apply(&mut plain, index));
            if !matches!(entry, Entry::Command(_)) {
                indexed.enable_indexes(index);
            }
            prop_assert_eq!(&indexed, &plain);
            prop_assert_eq!(indexed.next_expiry(), plain.next_expiry());
            prop_assert!(indexed.has_current_indexes(), "{entry:?}");
            let Changed::Clusters(changed) = indexed.changed_since(index - 1) else { continue };
            for id in before.clusters.keys().chain(plain.clusters.keys()).filter(|id| !changed.contains(id)) {
                prop_assert!(is_unchanged(&before, &plain, id), "{id} after {entry:?}");
            }
        }
    }

    #[test]
    fn the_same_log_gives_the_same_state(draws in draws(150)) {
        let log = log(&draws);
        let (one, other) = (replay(&log), replay(&log));
        prop_assert_eq!(one.hash(), other.hash());
        prop_assert_eq!(one, other);
    }

    #[test]
    fn a_snapshot_and_the_rest_of_the_log_are_the_whole_log(draws in draws(150), at in any::<prop::sample::Index>()) {
        let log = log(&draws);
        let taken = at.index(log.len());
        let mut state = State::default();
        for (at, entry) in log.iter().enumerate() {
            if at == taken {
                let read = snapshot(&state);
                prop_assert_eq!(&read, &state);
                state = read;
            }
            entry.apply(&mut state, at as u64 + 1);
        }
        prop_assert_eq!(state.hash(), replay(&log).hash());
        prop_assert_eq!(snapshot(&state).hash(), state.hash());
    }

    #[test]
    fn rewording_every_message_changes_no_outcome(draws in draws(100)) {
        let start = samples::state();
        let (mut state, mut reworded) = (start.clone(), start);
        for (index, draw) in (1..).zip(&draws) {
            let entry = draw.entry(&state, index);
            let other = match &entry {
                Entry::Command(command) => Entry::Command(with_sentences(command, &|text| text.to_uppercase())),
                voters => voters.clone(),
            };
            let stable = |outcome| match outcome {
                Outcome::Refused(refusal) => Err(refusal.reason()),
                done => Ok(done),
            };
            prop_assert_eq!(stable(entry.apply(&mut state, index)), stable(other.apply(&mut reworded, index)));
            reworded.audit.iter_mut().for_each(|entry| entry.text = entry.text.to_uppercase());
        }
        prop_assert_eq!(reported_lost(&state), reported_lost(&reworded));
        for (one, other) in state.audit.iter().zip(&reworded.audit) {
            prop_assert_eq!((&one.subject, state.change_outcome(one)), (&other.subject, reworded.change_outcome(other)));
        }
        let bare = |state: &State| serde_json::to_string(&State { requests: [].into(), ..state.clone() }).unwrap().to_uppercase();
        prop_assert_eq!(bare(&state), bare(&reworded));
    }

    #[test]
    fn every_command_survives_serialization(draws in draws(60)) {
        for entry in log(&draws) {
            let Entry::Command(command) = entry else { continue };
            let bytes = rmp_serde::to_vec_named(&command).expect("a command serialises");
            let read: quorate_core::replicated::Command = rmp_serde::from_slice(&bytes).expect("the command deserializes");
            prop_assert_eq!(read, command);
        }
    }
}

/// Returns a copy in which every field that holds a sentence has been rewritten.
fn with_sentences<T: Serialize + DeserializeOwned>(value: &T, rewrite: &dyn Fn(&str) -> String) -> T {
    fn visit(key: &str, value: &mut Value, rewrite: &dyn Fn(&str) -> String) {
        let sentences = [
            "why",
            "text",
            "reason",
            "outcome",
            "said",
            "what",
            "wish",
            "comment",
            "how",
            "failure",
            "incomplete",
            "description",
            "message",
        ];
        match value {
            Value::String(text) if sentences.contains(&key) => *text = rewrite(text),
            Value::Array(items) => items.iter_mut().for_each(|item| visit("", item, rewrite)),
            Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| visit(key, field, rewrite)),
            _ => {}
        }
    }
    let mut json = serde_json::to_value(value).unwrap();
    visit("", &mut json, rewrite);
    serde_json::from_value(json).unwrap()
}

/// Sets an entry's times and durations to about `u64::MAX`, where additions overflow.
fn extreme(entry: Entry, at: usize, from: usize) -> Entry {
    let Entry::Command(mut command) = entry else { return entry };
    if at >= from {
        command.at_ms = u64::MAX - (command.at_ms % 3);
    }
    match &mut command.change {
        Change::SetDowntime { for_ms, .. } | Change::SetMaintenance { for_ms, .. }
            if at.is_multiple_of(2) =>
        {
            *for_ms = for_ms.map(|_| u64::MAX);
        }
        Change::SetPromotionRule { for_ms, .. } => *for_ms = for_ms.map(|_| u64::MAX),
        Change::SetPolicy { policy, .. } if at.is_multiple_of(2) => {
            policy.block_for_ms = u64::MAX;
            policy.retry_backoff_ms = u64::MAX;
            policy.retry_backoff_max_ms = u64::MAX;
            policy.breaker_window_ms = u64::MAX;
            policy.verdict_fresh_for_ms = u64::MAX;
        }
        Change::StartRecovery(start) if at.is_multiple_of(3) => {
            start.evidence.iter_mut().for_each(|t| t.age_ms = u64::MAX)
        }
        _ => {}
    }
    Entry::Command(command)
}

proptest! {
    #![proptest_config(fixed_seed_config(200))]

    #[test]
    fn extreme_numbers_do_not_overflow(draws in draws(120), from in 0..120_usize) {
        let mut state = State::default();
        for (at, draw) in draws.iter().enumerate() {
            let entry = extreme(draw.entry(&state, at as u64 + 1), at, from);
            entry.apply(&mut state, at as u64 + 1);
            state.next_expiry();
            for cluster in state.clusters.values() {
                state.suspension_refusal(cluster);
                state.automatic_rate_refusal(cluster, Class::Primary);
                state.blocked(&cluster.id);
            }
        }
    }
}

/// Checks that the generated logs reach deep states. Otherwise the invariants would hold vacuously.
#[test]
fn the_logs_reach_every_phase_and_most_refusals() {
    use std::collections::BTreeSet;

    use proptest::{strategy::ValueTree, test_runner::TestRunner};

    let mut runner = TestRunner::new(fixed_seed_config(1));
    let mut seen: BTreeSet<String> = BTreeSet::new();
    let (mut entries, mut at_current_level) = (0, 0);
    for _ in 0..600 {
        let draws = draws(150).new_tree(&mut runner).expect("a value").current();
        let mut state = State::default();
        for (at, draw) in draws.iter().enumerate() {
            let entry = draw.entry(&state, at as u64 + 1);
            let outcome = entry.apply(&mut state, at as u64 + 1);
            entries += 1;
            at_current_level += usize::from(state.feature_level == FEATURE_LEVEL);
            if state.recoveries.values().any(|r| r.supersedes.is_some()) {
                seen.insert("superseded".into());
            }
            if let Entry::Command(command) = &entry {
                seen.insert(variant(&command.change).to_owned());
            }
            match (outcome, &entry) {
                (Outcome::Refused(refusal), _) => seen.insert(refusal.reason().to_owned()),
                (_, Entry::Command(command)) => seen.insert(command.change.name().to_owned()),
                _ => seen.insert("voters".into()),
            };
        }
        seen.extend(state.audit.iter().map(|entry| entry.kind.name()));
    }
    let wanted = [
        "recovery_started",
        "taken_over",
        "decided",
        "intent",
        "undoing",
        "published",
        "recovery_ended",
        "blocked",
        "unblocked",
        "acknowledged",
        "fenced",
        "rejoined",
        "quarantined",
        "switched",
        "maintenance",
        "durability",
        "forgotten",
        "NO_MAJORITY_VERDICT",
        "PRIMARY_STILL_ANSWERS",
        "SLOT_HELD",
        "CLUSTER_BLOCKED",
        "BACK_OFF",
        "FLEET_BREAKER",
        "RECOVERIES_DISABLED",
        "DOWNTIME",
        "MAINTENANCE",
        "OUTDATED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "WRONG_PHASE",
        "INVALID_ARGUMENT",
        "voters",
        "superseded",
        "next_candidate",
        "call_witness",
        "settle_witness",
        "NO_WITNESS",
        "record_steps",
        "finish_upgrade",
        "set_primary",
        "follow_primary",
        "confirm_member",
    ];
    let missing: Vec<&str> =
        wanted.iter().chain(VARIANTS).copied().filter(|name| !seen.contains(*name)).collect();
    assert!(missing.is_empty(), "the logs never reach {missing:?}");
    assert!(
        (70..90).contains(&(100 * at_current_level / entries)),
        "{at_current_level} of {entries} entries are applied at the current feature level"
    );
}
