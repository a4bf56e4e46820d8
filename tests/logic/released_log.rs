//! The stored form of every command of feature level 12, as release 72005cbd reads and writes it.

use std::{collections::BTreeSet, io::Read as _};

use proptest::{
    collection::vec,
    prelude::any,
    strategy::{Strategy as _, ValueTree as _},
    test_runner::TestRunner,
};
use quorate_core::replicated::{Change, Command, State, codec, state::RESUME_LEVEL};
use test_support::commands::{Draw, Entry, VARIANTS, variant};

fn stored(command: &Command) -> String {
    let change = codec::encode(&command.change, RESUME_LEVEL).unwrap().into_owned();
    serde_json::to_string(&Command { change, ..command.clone() }).unwrap()
}

#[test]
fn every_command_of_level_12_is_written_as_it_was_read() {
    let (mut logs, mut seen) = (String::new(), BTreeSet::new());
    let file = &include_bytes!("../released/72005cbd/logs.jsonl.gz")[..];
    flate2::read::GzDecoder::new(file).read_to_string(&mut logs).unwrap();
    for line in logs.lines().filter(|line| line.starts_with(r#"{"at_ms""#)) {
        let read: Command = serde_json::from_str(line).unwrap();
        let command = Command { change: codec::decode(read.change.clone()).unwrap(), ..read };
        assert_eq!(stored(&command), line);
        seen.insert(variant(&command.change));
    }
    assert!(seen.len() == 81 && seen.iter().all(|name| VARIANTS.contains(name)), "{} {seen:?}", seen.len());
}

#[test]
fn a_replayed_log_gives_the_hash_of_its_release() {
    let mut logs = String::new();
    let file = &include_bytes!("../released/72005cbd/logs.jsonl.gz")[..];
    flate2::read::GzDecoder::new(file).read_to_string(&mut logs).unwrap();
    let replay = |log: &str| {
        let mut state = State::default();
        for (line, index) in log.lines().zip(1..) {
            if let Ok(voters) = serde_json::from_str(line) {
                state.set_voters(voters);
                continue;
            }
            let read: Command = serde_json::from_str(line).unwrap();
            state.apply_entry(index, &Command { change: codec::decode(read.change).unwrap(), ..read });
        }
        state.hash()
    };
    let expected = include_str!("../released/72005cbd/hashes.txt").lines();
    let expected: Vec<&str> = expected.filter_map(|line| line.rsplit(' ').next()).collect();
    assert_eq!(logs.split_terminator("\n\n").map(replay).collect::<Vec<_>>(), expected);
}

/// Writes logs, to compare this code with a release on more of them.
#[test]
#[ignore = "writes the file that QUORATE_LOGS names"]
fn write_logs() {
    let (mut runner, mut text) = (TestRunner::deterministic(), String::new());
    for _ in 0..1_000 {
        let (mut state, mut index) = (State::default(), 1);
        for draw in vec(any::<Draw>(), 200).new_tree(&mut runner).unwrap().current() {
            let mut entry = draw.entry(&state, index);
            match &mut entry {
                Entry::Voters(voters) => text += &serde_json::to_string(voters).unwrap(),
                Entry::Command(command) if command.change.level() > RESUME_LEVEL => continue,
                Entry::Command(command) => {
                    if let Change::RaiseFeatureLevel { level }
                    | Change::FinishUpgrade { level }
                    | Change::RequireLevel { level } = &mut command.change
                    {
                        *level = RESUME_LEVEL.min(*level);
                    }
                    text += &stored(command);
                }
            }
            text.push('\n');
            entry.apply(&mut state, index);
            index += 1;
        }
        text.push('\n');
    }
    std::fs::write(std::env::var("QUORATE_LOGS").unwrap(), text).unwrap();
}
