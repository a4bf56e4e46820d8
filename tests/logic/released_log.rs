//! Replays generated logs of earlier releases, which have every command of their feature level. A log must give the
//! hash that its release computed, or nodes of two releases would diverge during an upgrade.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read as _,
    path::Path,
};

use quorate_core::{
    migrate,
    replicated::{Change, Command, State},
};
use quorate_raft::SnapshotImage;
use test_support::commands::variant;

/// Applies a log, in which a line is a command or a set of voters. Adds the kinds of its commands to `seen`.
fn replay(log: &str, seen: &mut BTreeSet<&'static str>) -> State {
    let mut state = State::default();
    for (line, index) in log.lines().zip(1..) {
        if let Ok(voters) = serde_json::from_str(line) {
            state.set_voters(voters);
            continue;
        }
        let stored: Command = serde_json::from_str(line).unwrap();
        // Three stored commands raise the level, and only the last is still written.
        if !matches!(stored.change, Change::RaiseLevel { .. }) {
            assert_eq!(serde_json::to_string(&stored).unwrap(), line);
        }
        let command = Command { change: migrate::decode(stored.change).unwrap(), ..stored };
        seen.insert(variant(&command.change));
        state.apply_entry(index, &command);
    }
    state
}

#[test]
fn a_replayed_log_and_its_snapshot_give_the_hash_of_their_release() {
    for (release, kinds) in [("72005cbd", 79), ("77710057", 83)] {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(release);
        let (mut logs, mut seen) = (String::new(), BTreeSet::new());
        let file = fs::File::open(folder.join("logs.jsonl.gz")).unwrap();
        flate2::read::GzDecoder::new(file).read_to_string(&mut logs).unwrap();
        let hashes = fs::read_to_string(folder.join("hashes.txt")).unwrap();
        let logs: Vec<&str> = logs.split_terminator("\n\n").collect();
        assert_eq!(logs.len(), hashes.lines().count());
        for (number, (log, hash)) in logs.into_iter().zip(hashes.lines()).enumerate() {
            let state = replay(log, &mut seen);
            assert_eq!(state.hash(), hash, "log {number} of {release}");
            let stored = SnapshotImage::from_state(state, BTreeMap::new()).encode().unwrap();
            let image = SnapshotImage::decode(&stored).unwrap();
            assert_eq!((image.format, &*image.state.hash()), (5, hash), "snapshot {number} of {release}");
        }
        assert_eq!(seen.len(), kinds, "{release}");
    }
}
