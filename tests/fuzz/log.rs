//! Fuzzes log entries and snapshots. Corrupt bytes either fail to decode or give an ordinary value, and no
//! decodable command or state makes `apply` panic.

use proptest::prelude::*;
use quorate_core::{
    analysis::Class,
    replicated::{Command, RecoveryKind, State},
};
use quorate_raft::SnapshotImage;

use crate::{
    corrupt::{cases, corruptions},
    generate::{Draw, Entry, log},
    mutate::{leaf_mutations, mutated},
};

fn draws() -> impl Strategy<Value = Vec<Draw>> {
    prop::collection::vec(any::<Draw>(), 1..60)
}

/// Picks one command of a log. Returns the state before it, its index, the command and the entries after it.
fn split_at_command(log: &[Entry], which: usize) -> (State, u64, Command, &[Entry]) {
    let commands: Vec<usize> = (0..log.len()).filter(|at| matches!(log[*at], Entry::Command(_))).collect();
    let at = commands.get(which % commands.len().max(1)).copied();
    let mut state = State::default();
    for (before, entry) in log.iter().enumerate().take(at.unwrap_or(log.len())) {
        entry.apply(&mut state, before as u64 + 1);
    }
    match at.map(|at| (&log[at], at)) {
        Some((Entry::Command(command), at)) => (state, at as u64 + 1, command.clone(), &log[at + 1..]),
        _ => {
            let command = Command {
                at_ms: 1,
                wall_ms: 1,
                node: 1,
                term: 1,
                by: "b".into(),
                request_id: None,
                change: quorate_core::replicated::Change::Tick,
            };
            (state, log.len() as u64 + 1, command, &[])
        }
    }
}

/// Runs the state's queries and a serialization round trip, none of which may panic.
fn exercise_queries(state: &State) {
    for cluster in state.clusters.values() {
        state.suspension_refusal(cluster);
        state.blocked(&cluster.id);
        for kind in [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover] {
            state.recovery_lock_refusal(cluster, kind);
            state.rate_refusal(cluster, kind, Class::Primary, &[]);
        }
    }
    let _ = (state.find_cluster("nosuch"), state.find_server("nosuch"), state.next_expiry());
    let bytes =
        SnapshotImage::from_state(state.clone(), Default::default()).encode().expect("the state serializes");
    let decoded = SnapshotImage::decode(&bytes).expect("the state deserializes").state;
    assert_eq!(decoded.hash(), state.hash());
}

/// Returns whether each cluster's primary and recovery lock exist. `apply` stops the node on purpose otherwise.
fn has_valid_references(state: &State) -> bool {
    state.clusters.iter().all(|(id, cluster)| {
        let is_running =
            |lock| state.recoveries.get(&lock).is_some_and(|it| it.running() && it.cluster == *id);
        cluster.primary.iter().all(|primary| cluster.members.contains_key(primary))
            && cluster.active_recovery.is_none_or(is_running)
    })
}

fn apply_remaining(mut state: State, index: u64, later: &[Entry]) {
    for (at, entry) in later.iter().enumerate() {
        entry.apply(&mut state, index + at as u64);
    }
    exercise_queries(&state);
}

proptest! {
    #![proptest_config(cases(150))]

    #[test]
    fn a_corrupt_command_is_rejected_or_applies_without_panic(draws in draws(), which in any::<usize>(), corruptions in corruptions()) {
        let log = log(&draws);
        let (mut state, index, command, later) = split_at_command(&log, which);
        let mut bytes = rmp_serde::to_vec_named(&command).unwrap();
        corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
        if let Ok(command) = rmp_serde::from_slice::<Command>(&bytes) {
            state.apply_entry(index, &command);
            apply_remaining(state, index + 1, later);
        }
    }

    #[test]
    fn extreme_values_in_a_command_cause_no_panic(draws in draws(), which in any::<usize>(), mutations in leaf_mutations()) {
        let log = log(&draws);
        let (mut state, index, command, later) = split_at_command(&log, which);
        if let Some(command) = mutated(&command, &mutations) {
            state.apply_entry(index, &command);
            apply_remaining(state, index + 1, later);
        }
    }

    #[test]
    fn a_corrupt_state_is_rejected_or_works_without_panic(draws in draws(), which in any::<usize>(), corruptions in corruptions()) {
        let log = log(&draws);
        let (state, index, _, later) = split_at_command(&log, which);
        let mut bytes = rmp_serde::to_vec_named(&state).unwrap();
        corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
        if let Some(state) = rmp_serde::from_slice(&bytes).ok().filter(has_valid_references) {
            apply_remaining(state, index, later);
        }
    }

    #[test]
    fn extreme_values_in_a_state_cause_no_panic(draws in draws(), which in any::<usize>(), mutations in leaf_mutations()) {
        let log = log(&draws);
        let (state, index, _, later) = split_at_command(&log, which);
        if let Some(state) = mutated(&state, &mutations).filter(has_valid_references) {
            apply_remaining(state, index, later);
        }
    }
}

/// Decodes MessagePack that is nested very deeply or declares a length larger than memory.
#[test]
fn nesting_depth_and_declared_lengths_are_limited() {
    for byte in [0x81_u8, 0x91, 0xc7, 0xdf, 0xdd, 0xdb, 0xc6] {
        let mut bytes = vec![byte; 100_000];
        bytes.extend_from_slice(&[0xff; 8]);
        assert!(rmp_serde::from_slice::<Command>(&bytes).is_err(), "{byte:x}");
        assert!(rmp_serde::from_slice::<State>(&bytes).is_err(), "{byte:x}");
        let mut bytes = rmp_serde::to_vec_named(&State::default()).unwrap();
        // Skipping an unknown field must not overflow the stack, however deeply the field is nested.
        bytes[0] += 1;
        bytes.extend_from_slice(&[0xa1, b'x']);
        bytes.extend(std::iter::repeat_n(byte, 100_000));
        let _ = rmp_serde::from_slice::<State>(&bytes);
    }
}
