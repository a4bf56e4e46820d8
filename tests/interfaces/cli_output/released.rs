//! Checks that the data of earlier releases opens without loss, and that the subcommands still print the same
//! JSON for it. `tests/released` has a folder for each release, with the data directories of three nodes, a
//! backup, and the output of the read-only subcommands at the time.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
};

use quorate_core::replicated::State;
use quorate_raft::{Options, rebuild_unsafe, restore_into};
use serde_json::Value;

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::run,
};

/// The subcommands whose output was saved: the name of the file, and the arguments.
const SAVED_COMMANDS: [(&str, &[&str]); 7] = [
    ("clusters", &["clusters"]),
    ("recoveries", &["recoveries"]),
    ("settings", &["settings"]),
    ("policy", &["policy", "get"]),
    ("operations", &["operations"]),
    ("topology-orders", &["topology", "orders"]),
    ("topology-billing", &["topology", "billing"]),
];

/// Keys whose values depend on the time, on live servers or on the fake node, and are therefore not compared.
const VOLATILE_KEYS: [&str; 18] = [
    "live",
    "lag_s",
    "age_ms",
    "last_attempt",
    "last_attempt_age_ms",
    "log_index",
    "left_ms",
    "left_s",
    "state_text",
    "status",
    "problems",
    "plan",
    "plan_refusal",
    "paused",
    "against",
    "problem_list",
    "readiness",
    "datacenter_readiness",
];

fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let all: Vec<PathBuf> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(all.len() >= 2, "{all:?}");
    all
}

/// Adds to `found` each key or value of the saved output that is missing or different in the current output.
fn compare(saved: &Value, current: &Value, at: &str, found: &mut Vec<String>) {
    match (saved, current) {
        (Value::Object(saved), Value::Object(current)) => {
            // A job's description is worded by the running release, so only its presence is compared.
            let is_sentence = |key: &str| at.contains(".jobs[") && ["text", "undone_by"].contains(&key);
            let is_stable = |key: &str| at.starts_with("policy") || !VOLATILE_KEYS.contains(&key);
            for (key, saved) in saved.iter().filter(|(key, _)| is_stable(key)) {
                let at = format!("{at}.{key}");
                match current.get(key) {
                    Some(Value::String(_)) if is_sentence(key) && saved.is_string() => {}
                    Some(current) => compare(saved, current, &at, found),
                    None => found.push(format!("{at} is gone")),
                }
            }
        }
        (Value::Array(saved), Value::Array(current)) if saved.len() == current.len() => {
            for (n, (saved, current)) in saved.iter().zip(current).enumerate() {
                compare(saved, current, &format!("{at}[{n}]"), found);
            }
        }
        _ if saved == current => {}
        _ => found.push(format!("{at} was {saved}, is {current}")),
    }
}

/// Returns the differences between the saved output of `release` and the output of a node with this state.
async fn missing(release: &Path, state: State, index: u64) -> Vec<String> {
    let log = Log { state, index };
    let node = Fake::new(1, Some(1), Arc::new(Mutex::new(log))).serve().await;
    let mut found = Vec::new();
    for (name, args) in SAVED_COMMANDS {
        // The oldest releases had fewer subcommands.
        let Ok(saved) = fs::read(release.join(format!("read/{name}.json"))) else { continue };
        let output = run(node, &[args, &["--json"]].concat()).await;
        assert_eq!((output.code, output.err.as_str()), (0, ""), "{args:?}: {}", output.out);
        compare(
            &serde_json::from_slice(&saved).unwrap(),
            &serde_json::from_str(&output.out).unwrap(),
            name,
            &mut found,
        );
    }
    // The wording of an event may change between releases, so events are compared by position and kind.
    let event_ids = |lines: &str| -> Vec<String> {
        let events = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        events.map(|event| format!("{}.{} {}", event["index"], event["part"], event["kind"])).collect()
    };
    let saved = event_ids(&fs::read_to_string(release.join("read/events.json")).unwrap());
    let current = event_ids(&run(node, &["events", "-n", "1000", "--json"]).await.out);
    assert!(!saved.is_empty(), "{release:?} has no events");
    found.extend(
        saved.into_iter().filter(|text| !current.contains(text)).map(|text| format!("event lost: {text}")),
    );
    found
}

fn options(id: u64, data: PathBuf) -> Options {
    let mut options = Options::new(id, "released", data);
    options.free_bytes_min = 0;
    options
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directories_of_earlier_releases_open_without_loss() {
    for release in releases() {
        let folder = tempfile::tempdir().unwrap();
        let archive = release.join("nodes.tar.gz");
        let unpacked = Command::new("tar").arg("xzf").arg(&archive).arg("-C").arg(folder.path()).status();
        assert!(unpacked.unwrap().success(), "{archive:?}");
        for id in 1..=3 {
            let options = options(id, folder.path().join(format!("node{id}/data")));
            let mut seen = None;
            let opened = rebuild_unsafe(&options, |state| seen = Some(state.clone())).await.unwrap();
            let found = missing(&release, seen.unwrap(), opened.index).await;
            assert!(found.is_empty(), "{release:?}, node {id}:\n{}", found.join("\n"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_earlier_releases_are_restored_without_loss() {
    for release in releases() {
        let folder = tempfile::tempdir().unwrap();
        let backup = fs::read(release.join("state.backup")).unwrap();
        let mut seen = None;
        let options = options(4, folder.path().join("data"));
        let made = restore_into(&options, &backup, |state| seen = Some(state.clone())).await.unwrap();
        let found = missing(&release, seen.unwrap(), made.index).await;
        assert!(found.is_empty(), "{release:?}:\n{}", found.join("\n"));
    }
}
