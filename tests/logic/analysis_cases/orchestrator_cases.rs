//! Compares Quorate with orchestrator. Each case holds the state of some servers and orchestrator's analysis
//! of it. An adapter converts the state and runs Quorate's normal analysis on it. Intended differences are
//! listed here by problem name, not by case.
//!
//! `cargo chaos case FILE...` runs other case files (it sets `QUORATE_CASES` to their paths, separated by
//! `:`).

use std::{collections::BTreeMap, fs, path::PathBuf};

use quorate_core::{
    analysis::{Severity, observation::ProbeResult},
    plan::{
        choose::DecisionInputs,
        preview::{self, PreviewRequest},
        second_step,
    },
    replicated::{RecoveryKind, State},
};
use quorate_model::{
    address::Address,
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};
use serde_json::Value;

use crate::analysis_cases::fixture::{Fixture, ago};

/// The result of comparing Quorate with orchestrator on one case.
#[derive(Debug, PartialEq)]
enum Comparison {
    Pass,
    IntendedDifference(Vec<&'static str>),
    Differs(String),
    /// The case tests a command that has no equivalent in Quorate's analysis or planning.
    Unsupported(String),
}

impl Comparison {
    fn text(&self) -> String {
        match self {
            Self::Pass => "pass".into(),
            Self::IntendedDifference(why) => format!("differs on purpose: {}", why.join("; ")),
            Self::Differs(details) => format!("DIFFERS: {details}"),
            Self::Unsupported(command) => format!("not judged: {command}"),
        }
    }
}

/// Quorate's probe is a single round trip, so it has no equivalent of orchestrator's partially successful
/// check.
const PARTIAL_CHECK_REASON: &str = "a partially successful check counts as no response";

/// Problems that Quorate and orchestrator intentionally report differently, each with the reason.
const INTENDED_DIFFERENCES: [(&str, &str); 2] = [
    (
        "ErrantGTIDStructureWarning",
        "Quorate reports errant transactions on the replica that has them, not on its source",
    ),
    (
        "FirstTierReplicaFailingToConnectToMaster",
        "if the primary is unreachable, Quorate reports that once and not again for each replica",
    ),
];

#[test]
fn every_case_matches_orchestrator_or_differs_intentionally() {
    let folder = format!("{}/tests/cases", env!("CARGO_MANIFEST_DIR"));
    let folders = ["analysis", "command"].map(|kind| format!("{folder}/{kind}"));
    let files = folders.iter().flat_map(|folder| fs::read_dir(folder).expect("the folder of cases"));
    let files: Vec<PathBuf> = files.map(|entry| entry.expect("an entry").path()).collect();
    let judged = files.iter().map(|file| (file, compare_case(file)));
    let wrong: Vec<String> = judged
        .filter(|(_, judged)| !matches!(judged, Comparison::Pass | Comparison::IntendedDifference(_)))
        .map(|(file, judged)| format!("{}: {}", file.display(), judged.text()))
        .collect();
    assert!(
        files.len() > 25 && wrong.is_empty(),
        "{} of {}:\n{}",
        wrong.len(),
        files.len(),
        wrong.join("\n")
    );
}

/// Runs the case files named in `QUORATE_CASES`, if it is set.
#[test]
fn named_cases() {
    let Ok(files) = std::env::var("QUORATE_CASES") else { return };
    let judged: Vec<Comparison> = files
        .split(':')
        .map(|file| {
            let judged = compare_case(&PathBuf::from(file));
            println!("{file}: {}", judged.text());
            judged
        })
        .collect();
    let differ = judged.iter().filter(|judged| matches!(judged, Comparison::Differs(_))).count();
    assert!(differ == 0, "{differ} of {} cases differ", judged.len());
}

fn compare_case(file: &PathBuf) -> Comparison {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) => return Comparison::Differs(format!("cannot read the file: {error}")),
    };
    let case: Value = match serde_json::from_str(&text) {
        Ok(case) => case,
        Err(error) => return Comparison::Differs(format!("the file is not valid JSON: {error}")),
    };
    match (case["kind"].as_str(), case["command"]["name"].as_str()) {
        (Some("analysis"), _) => compare_analysis(&case),
        (_, Some("get-candidate-replica")) => compare_output(&case, candidate(&case)),
        (_, Some("internal-suggest-promoted-replacement")) => compare_output(&case, replacement(&case)),
        (_, command) => Comparison::Unsupported(command.unwrap_or("the case names no command").to_owned()),
    }
}

fn compare_analysis(case: &Value) -> Comparison {
    let fleet = fleet(case);
    let as_reported = |problem: &quorate_core::analysis::problem::Problem| {
        // A server in downtime only gets informational problems, which are left out of the comparison.
        let is_reported =
            problem.severity != Severity::Info || !fleet.downtimes.contains_key(&problem.subject);
        Some((problem.orchestrator.filter(|_| is_reported)?.to_owned(), problem.address.to_string()))
    };
    let mut ours: Vec<(String, String)> = fleet.problems().iter().filter_map(as_reported).collect();
    let expected = case["expect"].as_array().expect("a list");
    let string = |value: &Value| value.as_str().expect("a string").to_owned();
    let mut theirs: Vec<(String, String)> =
        expected.iter().map(|e| (string(&e["analysis"]), string(&e["server"]))).collect();
    theirs.retain(|entry| match ours.iter().position(|other| other == entry) {
        Some(at) => {
            ours.remove(at);
            false
        }
        None => true,
    });
    let is_partial = |address: &str| {
        let servers = case["servers"].as_array().into_iter().flatten();
        let is_partial = |server: &&Value| server["last_check_partial_success"] == true;
        servers.filter(is_partial).any(|server| name(server) == address)
    };
    let reason = |(name, address): &(String, String)| {
        let by_name = INTENDED_DIFFERENCES.iter().find(|(of, _)| of == name).map(|(_, why)| *why);
        by_name.or_else(|| is_partial(address).then_some(PARTIAL_CHECK_REASON))
    };
    let mut reasons: Vec<&'static str> = ours.iter().chain(&theirs).filter_map(reason).collect();
    reasons.dedup();
    let unexplained: Vec<&(String, String)> =
        ours.iter().chain(&theirs).filter(|entry| reason(entry).is_none()).collect();
    match (unexplained.is_empty(), reasons.is_empty()) {
        (true, true) => Comparison::Pass,
        (true, false) => Comparison::IntendedDifference(reasons),
        _ => Comparison::Differs(format!(
            "only Quorate reports {ours:?}; only orchestrator reports {theirs:?}"
        )),
    }
}

fn compare_output(case: &Value, ours: Option<String>) -> Comparison {
    let lines = case["expect_output"].as_array();
    let theirs = lines.and_then(|lines| lines.first()?.as_str()).map(str::to_owned);
    match ours == theirs {
        true => Comparison::Pass,
        false => Comparison::Differs(format!("Quorate returns {ours:?}; orchestrator returns {theirs:?}")),
    }
}

/// Returns the address of the replica that would be promoted if the primary failed now.
fn candidate(case: &Value) -> Option<String> {
    let (fleet, state) = state(case);
    let mut inputs = DecisionInputs::default();
    for (server, observation) in &fleet.observations {
        let facts = ServerFacts::clone(observation.facts.as_deref()?);
        inputs.facts.insert(server.clone(), facts);
    }
    let request = PreviewRequest {
        kind: RecoveryKind::Failover,
        to: None,
        waived: vec![],
        shown: None,
        kill_writers: false,
        revoked: vec![],
        semi_sync: None,
    };
    let cluster = &state.clusters[&fleet.cluster.id];
    let decision = preview::decide(&state, cluster, &request, &inputs);
    decision.ok().map(|decision| decision.candidate.address.to_string())
}

/// Returns the server that would take over from the promoted one in a follow-up switchover, or the promoted
/// server itself if no other is preferred.
fn replacement(case: &Value) -> Option<String> {
    let (fleet, mut state) = state(case);
    let (old, promoted) = (case["command"]["instance"].as_str()?, case["command"]["destination"].as_str()?);
    let cluster = state.clusters.get_mut(&fleet.cluster.id)?;
    cluster.primary = Some(ServerId(promoted.into()));
    let cluster = cluster.clone();
    let facts: BTreeMap<ServerId, ServerFacts> = fleet
        .observations
        .iter()
        .filter_map(|(server, o)| Some((server.clone(), ServerFacts::clone(o.facts.as_deref()?))))
        .collect();
    let old_primary: Address = old.parse().ok()?;
    let candidates = cluster.members.keys().collect();
    let better = second_step::preferred_replica(&state, &cluster, &old_primary, &candidates, &facts);
    Some(better.map_or_else(|| promoted.to_owned(), |member| member.address.to_string()))
}

/// Converts a case to a fixture and the matching replicated state.
fn state(case: &Value) -> (Fixture, State) {
    let fleet = fleet(case);
    let mut state = quorate_core::samples::state();
    state.clusters.insert(fleet.cluster.id.clone(), fleet.cluster.clone());
    for server in case["servers"].as_array().into_iter().flatten() {
        let name = name(server);
        let datacenter = server["data_center"].as_str().unwrap_or_default().to_owned();
        state.policy.datacenters.insert(name.clone(), datacenter);
        let rule = serde_json::json!({"rule": server["promotion_rule"], "by": "a person", "until_ms": null});
        state.rules.insert(ServerId(name), serde_json::from_value(rule).expect("a rule"));
    }
    (fleet, state)
}

/// Converts a case to a cluster and one node's observations of it.
fn fleet(case: &Value) -> Fixture {
    let servers = case["servers"].as_array().expect("a list of servers");
    let by_name: BTreeMap<String, &Value> = servers.iter().map(|s| (name(s), s)).collect();
    let primary = servers.iter().find(|s| s["source"].is_null()).expect("one server has no source");
    let mut fleet = Fixture::new(&name(primary));
    // Add the primary first, so that its replicas' channels can look up its address.
    for server in servers.iter().filter(|s| s["source"].is_null()) {
        add(&mut fleet, server, &by_name);
    }
    for server in servers.iter().filter(|s| !s["source"].is_null()) {
        add(&mut fleet, server, &by_name);
    }
    fleet
}

fn name(server: &Value) -> String {
    format!("{}:{}", server["host"].as_str().expect("a host"), server["port"])
}

fn add(fleet: &mut Fixture, server: &Value, all: &BTreeMap<String, &Value>) {
    let server_name = name(server);
    let source = (!server["source"].is_null()).then(|| name(&server["source"]));
    assert!(
        source.as_ref().is_none_or(|s| all.contains_key(s)),
        "the source of {server_name} is not among the case's servers"
    );
    let address: Address = server_name.parse().expect("HOST:PORT");
    fleet.add(&server_name, address, source.as_deref());
    let facts = fleet.facts(&server_name);
    // orchestrator's base rows leave every replica writable without meaning to test that, so treat replicas
    // as read-only.
    facts.read_only = server["read_only"] == true || source.is_some();
    facts.super_read_only = None;
    facts.log_bin = server["log_bin"] == true;
    facts.log_replica_updates = server["log_replica_updates"] == true;
    facts.binlog_format = server["binlog_format"].as_str().map(str::to_owned);
    if let Some(version) = server["version"].as_str().and_then(|text| text.parse().ok()) {
        facts.version = version;
    }
    let errant = server["gtid"]["errant"].as_str().unwrap_or_default();
    facts.executed = GtidSet::parse(Flavor::MySql, errant).expect("a set");
    if source.is_some() {
        set_channel(fleet, &server_name, server);
    } else {
        semi_sync(fleet, &server_name, server);
    }
    let valid = if source.is_some() { "seen_since_last_check" } else { "last_check_valid" };
    if server[valid] != true {
        // A partially successful check counts as no response, because Quorate's probe is a single round trip.
        let since = ago(server["seconds_since_last_seen"].as_u64().unwrap_or(60) * 1_000);
        let observation = fleet.observation(&server_name);
        observation.answered_ms = Some(since);
        observation.last_attempt = Some((ago(200), ProbeResult::Silent { greeted: false }));
        observation.waiting_since_ms = Some(ago(150));
    }
    if server["downtimed"] == true {
        fleet.downtime(&server_name);
    }
    assert!(fleet.cluster.members.contains_key(&ServerId(server_name)));
}

fn set_channel(fleet: &mut Fixture, server_name: &str, server: &Value) {
    let running = server["io_running"] == true;
    let error = server["last_io_error"].as_str().expect("a string");
    // orchestrator trusts an IO thread that reports itself as running, so record recent traffic for it.
    fleet.observation(server_name).source_heard_ms = running.then(|| ago(100));
    let number = server["exec_coordinates"]["pos"].as_u64().unwrap_or(4);
    let channel = fleet.channel(server_name);
    channel.receiver = if running { Receiver::Running } else { Receiver::Stopped };
    channel.receiver_error = error.contains("connecting").then(|| (2003, error.to_owned()));
    channel.applier_running = server["sql_running"] == true;
    channel.lag_s = server["lag_seconds"].as_u64();
    channel.delay_s = server["sql_delay"].as_u64().unwrap_or(0);
    // GTID and Pseudo-GTID both allow a position to be found on another server.
    let gtid = &server["gtid"];
    channel.by_gtid =
        [&gtid["auto_position"], &gtid["mariadb"], &server["pseudo_gtid"]].iter().any(|on| **on == true);
    // The cases only have binlog positions. Count one transaction per byte, which preserves the order of the
    // replicas.
    let source = channel.source_uuid.clone().expect("the channel has a source UUID");
    channel.received = GtidSet::parse(Flavor::MySql, &format!("{source}:1-{number}")).expect("a set");
}

/// Sets the primary's semi-sync status. orchestrator does not count waiting commits, so they are inferred
/// from a binlog position that has not moved for 10 s.
fn semi_sync(fleet: &mut Fixture, server_name: &str, server: &Value) {
    let status = &server["semi_sync"];
    let unchanged_s = server["binlog_unchanged_seconds"].as_u64().unwrap_or(0);
    let semi = &mut fleet.facts(server_name).semi_sync;
    semi.source_enabled = status["source_enabled"].as_bool();
    semi.source_status = status["source_status"].as_bool();
    semi.source_wait_for = status["wait_for_replica_count"].as_u64().map(|count| count as u32);
    semi.source_clients = status["clients"].as_u64().map(|count| count as u32);
    semi.source_waiting = Some(u32::from(unchanged_s >= 10));
}
