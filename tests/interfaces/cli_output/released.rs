//! Checks that the data of earlier releases opens without loss, and that the subcommands still print the same
//! JSON for it. `tests/released` has a folder for each release, with the data directories of three nodes, a
//! backup, and the output of the read-only subcommands at the time.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
};

use quorate_core::{
    migrate::OLDEST_LEVEL,
    replicated::{State, state::FEATURE_LEVEL},
};
use quorate_model::policy::Policy;
use quorate_raft::{Options, rebuild_unsafe, restore_into};
use serde_json::Value;
use test_support::node::{CommandOutput, Group, quorate, until};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    cli_output::run,
};

/// The subcommands whose output was saved: the name of the file, and the arguments.
const SAVED_COMMANDS: [(&str, &[&str]); 9] = [
    ("clusters", &["clusters"]),
    ("recoveries", &["recoveries"]),
    ("settings", &["settings"]),
    ("policy", &["policy", "get"]),
    ("policy-billing", &["policy", "get", "--cluster", "billing"]),
    ("drills", &["drills"]),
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

/// Keys of cooldowns, downtimes and rules, which a running node lets expire as the saved data ages.
const TIMED_KEYS: [&str; 7] =
    ["blocks", "blocked", "downtimes", "downtime", "maintenance", "rules", "promotion_rule"];

fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let all: Vec<PathBuf> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(all.len() >= 6, "{all:?}");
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

/// Returns the differences between the saved output of `release` and the output of a node.
async fn missing(release: &Path, node: SocketAddr) -> Vec<String> {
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

fn unpack(release: &Path, node: u64, into: &Path) {
    let mut tar = Command::new("tar");
    tar.arg("xzf").arg(release.join("nodes.tar.gz")).arg("-C").arg(into).arg(format!("node{node}"));
    assert!(tar.status().unwrap().success(), "{release:?}");
}

/// Starts the first nodes of a release on their own files, which fix their ports.
fn start(release: &Path, nodes: usize, holds_upgrade: bool) -> Group {
    Group::prepared(nodes, None, |node| {
        unpack(release, node.id as u64, node.folder.parent().unwrap());
        node.client_port = 7500 + node.id as u16;
        node.environment.push(("QUORATE_HOLD_UPGRADE".into(), holds_upgrade.to_string()));
    })
}

fn has_level(group: &Group, level: u32) -> bool {
    let output = group.at(1, &["nodes", "status", "--json"]);
    serde_json::from_str::<Value>(&output.out).is_ok_and(|status| status["feature_level"] == level)
}

/// The cases are one test, because they need the same ports.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_start_on_the_data_of_every_release_without_loss() {
    for release in releases() {
        let group = start(&release, 3, false);
        // Each release has the asynchronous cluster `orders`.
        until("the upgrade waits", || group.at(1, &["problems"]).out.contains("UpgradeAwaitsChoice"));
        let finish = |choice: &[&str]| group.at(1, &[&["nodes", "finish-upgrade"], choice].concat());
        until("the choice is asked for", || finish(&[]).err.contains("orders"));
        assert!(has_level(&group, OLDEST_LEVEL));
        assert_eq!(finish(&["--failover-without-semi-sync=false"]).code, 0);
        until("the group has the current level", || has_level(&group, FEATURE_LEVEL));
        for node in &group.nodes {
            let mut found = missing(&release, ([127, 0, 0, 1], node.client_port).into()).await;
            // The test of the logs compares these.
            found.retain(|it| {
                !it.split(' ').next().unwrap().split(['.', '[']).any(|key| TIMED_KEYS.contains(&key))
            });
            assert!(found.is_empty(), "{release:?}, node {}:\n{}", node.id, found.join("\n"));
        }
        let (policy, defaults) = (group.json(1, &["policy", "get"]), Policy::default().keys());
        for key in ["failover_stalled_commits_ms", "unprotected_silence_ms", "end_sessions_after_ms"] {
            assert_eq!(policy["settings"][key], defaults[key], "{release:?}: {key}");
        }
    }
    let release = |name: &str| releases().into_iter().find(|path| path.ends_with(name)).unwrap();
    a_held_group_of_0_5_0_keeps_its_level(&release("77710057"));
    an_older_group_that_is_held_is_told_what_to_do(&release("72005cbd"));
    an_older_group_waits_for_a_voter_that_is_down(&release("72005cbd"));
}

fn a_held_group_of_0_5_0_keeps_its_level(release: &Path) {
    let group = start(release, 3, true);
    until("the group is held", || group.at(1, &["nodes", "status"]).out.contains("held at feature level 13"));
    assert_eq!(check(&group).code, 0);
    group.json(1, &["policy", "set", "lag_s=3"]);
    assert!(has_level(&group, 13));
    let finish = ["nodes", "finish-upgrade", "--failover-without-semi-sync=true"];
    until("the upgrade is finished", || group.at(1, &finish).code == 0);
    until("the group has the current level", || has_level(&group, FEATURE_LEVEL));
    for (cluster, is_set) in [("orders", true), ("billing", false)] {
        let policy = group.json(1, &["policy", "get", "--cluster", cluster]);
        assert_eq!(policy["settings"]["failover_without_semi_sync"], is_set, "{cluster}");
    }
}

fn an_older_group_that_is_held_is_told_what_to_do(release: &Path) {
    let advice = "finish the upgrade to 0.5.0 first";
    let mut group = start(release, 3, true);
    let checked = check(&group);
    assert!(checked.code != 0 && checked.err.contains(advice), "{}", checked.err);
    until("a node exits", || group.nodes.iter_mut().any(|node| node.exit_code() == Some(1)));
    assert!(group.nodes.iter().any(|node| node.log().contains(advice)));
    group.nodes.iter_mut().for_each(|node| node.kill());
    assert!(check(&group).err.contains("feature level 12"), "the level has not risen");
}

fn an_older_group_waits_for_a_voter_that_is_down(release: &Path) {
    let group = start(release, 2, false);
    until("a node reports it", || group.nodes.iter().any(|node| node.log().contains("waits for node 3")));
    assert!(has_level(&group, 12));
    until("the voter is removed", || group.at(1, &["nodes", "remove", "3"]).code == 0);
    until("the level has risen", || has_level(&group, OLDEST_LEVEL));
}

/// Runs `serve --check` for the first node, with `hold_upgrade`.
fn check(group: &Group) -> CommandOutput {
    let config = group.nodes[0].folder.join("held.toml");
    let text = fs::read_to_string(group.nodes[0].config()).unwrap();
    fs::write(&config, format!("hold_upgrade = true\n{text}")).unwrap();
    quorate(&["serve", "--check", "--config", config.to_str().unwrap()])
}

/// Returns the differences between the saved output of `release` and that of a node whose time stands still.
async fn missing_in(release: &Path, state: State, index: u64) -> Vec<String> {
    let node = Fake::new(1, Some(1), Arc::new(Mutex::new(Log { state, index })));
    missing(release, node.serve().await).await
}

fn options(id: u64, data: PathBuf) -> Options {
    let mut options = Options::new(id, "released", data);
    options.free_bytes_min = 0;
    options
}

#[tokio::test(flavor = "multi_thread")]
async fn the_logs_of_earlier_releases_replay_without_loss() {
    for release in releases() {
        let folder = tempfile::tempdir().unwrap();
        for id in 1..=3 {
            unpack(&release, id, folder.path());
            let options = options(id, folder.path().join(format!("node{id}/data")));
            let mut seen = None;
            let opened = rebuild_unsafe(&options, |state| seen = Some(state.clone())).await.unwrap();
            let found = missing_in(&release, seen.unwrap(), opened.index).await;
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
        let found = missing_in(&release, seen.unwrap(), made.index).await;
        assert!(found.is_empty(), "{release:?}:\n{}", found.join("\n"));
    }
}
