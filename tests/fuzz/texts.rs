//! Fuzzes the text parsers: GTID sets and positions, the node's configuration file, policy documents,
//! addresses, versions, command-line durations, and recorded server responses.

use std::path::Path;

use clap::Parser;
use proptest::prelude::*;
use quorate_cli::Cli;
use quorate_config::Config;
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    gtid::GtidSet,
    policy::Policy,
    server::{Flavor, Version},
    suggest::similar_names,
    text::{is_printable, sanitize_text},
};
use quorate_session::parse_recorded;

use crate::{
    corrupt::{Corruption, cases, corruptions, edge_case_text},
    mutate::{leaf_mutations, mutated},
};

const UUIDS: [&str; 2] = ["3e11fa47-71ca-11e1-9e33-c80aa9429562", "A0B1C2D3-0000-1111-2222-333344445555"];

fn flavor() -> impl Strategy<Value = Flavor> {
    prop::sample::select(vec![Flavor::MySql, Flavor::MariaDb])
}

fn corrupt_text(text: &str, corruptions: &[Corruption]) -> String {
    let mut bytes = text.as_bytes().to_vec();
    corruptions.iter().for_each(|corruption| corruption.apply(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Formats a GTID set as a server prints it, with one interval or position for each pair of numbers.
fn gtids(flavor: Flavor, numbers: &[(u64, u64)]) -> String {
    let item = |(n, (a, more)): (usize, &(u64, u64))| match flavor {
        Flavor::MySql => format!("{}:{a}-{}", UUIDS[n % 2], a.saturating_add(*more)),
        Flavor::MariaDb => format!("{}-{}-{a}", n % 3, more % (1 << 33)),
    };
    numbers.iter().enumerate().map(item).collect::<Vec<_>>().join(",")
}

const FILE: &str = r#"
node_id  = 1
group    = "demo"
data_dir = "data"
profile  = "wan"

[listen]
node   = "127.0.0.1:7101"
client = "127.0.0.1:7201"
advertise_node = "db1.example:7101"

[tls]
plaintext = true

[servers]
user = "quorate"
password_file = "servers.password"
tls = "required"
tls_ca = "ca.pem"

[replication]
user = "repl"
password_env = "REPL"

[limits]
client_connections = 100
"#;

/// Returns the flavor, version and text of each recording in `tests/answers`, sorted by file name.
pub fn recorded() -> Vec<(Flavor, String, String)> {
    let folder = format!("{}/tests/answers", env!("CARGO_MANIFEST_DIR"));
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.retain(|file| file.extension().is_some_and(|ending| ending == "txt"));
    let read = |file: &std::path::PathBuf| {
        let name = file.file_stem().unwrap().to_string_lossy().into_owned();
        let flavor = if name.starts_with("mysql") { Flavor::MySql } else { Flavor::MariaDb };
        (flavor, name.split('-').nth(1).unwrap().to_owned(), std::fs::read_to_string(file).unwrap())
    };
    files.iter().map(read).collect()
}

/// A change to one line of a recording.
#[derive(Debug, Clone)]
enum LineMutation {
    Value(usize, String),
    Null(usize),
    Gone(usize),
    Twice(usize),
    Name(usize, String),
}

fn line_mutation() -> impl Strategy<Value = LineMutation> {
    let text = || edge_case_text().prop_map(|text| text.replace(['\n', '\r'], " "));
    prop_oneof![
        5 => (any::<usize>(), text()).prop_map(|(at, text)| LineMutation::Value(at, text)),
        1 => any::<usize>().prop_map(LineMutation::Null),
        1 => any::<usize>().prop_map(LineMutation::Gone),
        1 => any::<usize>().prop_map(LineMutation::Twice),
        1 => (any::<usize>(), text()).prop_map(|(at, text)| LineMutation::Name(at, text)),
    ]
}

fn mutate_lines(text: &str, mutations: &[LineMutation]) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for change in mutations {
        let valued: Vec<usize> = (0..lines.len()).filter(|at| lines[*at].contains(": ")).collect();
        let Some(at) = (!valued.is_empty()).then_some(|n: &usize| valued[n % valued.len()]) else { continue };
        let parts = |line: &str| line.split_once(": ").map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap();
        match change {
            LineMutation::Value(n, value) => lines[at(n)] = format!("{}: {value}", parts(&lines[at(n)]).0),
            LineMutation::Null(n) => lines[at(n)] = format!("{}: NULL", parts(&lines[at(n)]).0),
            LineMutation::Gone(n) => drop(lines.remove(at(n))),
            LineMutation::Twice(n) => lines.insert(at(n), lines[at(n)].clone()),
            LineMutation::Name(n, name) => lines[at(n)] = format!("{name}: {}", parts(&lines[at(n)]).1),
        }
    }
    lines.join("\n") + "\n"
}

/// Asserts that the facts survive serialization and are safe to print.
fn assert_facts_are_usable(facts: &ServerFacts) {
    let bytes = rmp_serde::to_vec_named(facts).unwrap();
    assert_eq!(&rmp_serde::from_slice::<ServerFacts>(&bytes).expect("the facts deserialize"), facts);
    let _ = (facts.writable(), facts.executed_or_received());
    let mut shown = vec![facts.identity.to_string(), facts.version.to_string()];
    shown.extend(facts.reports_as.iter().map(ToString::to_string));
    for channel in &facts.channels {
        shown.extend([channel.name.clone(), channel.source.to_string()]);
        shown.extend(
            [&channel.receiver_error, &channel.applier_error]
                .into_iter()
                .flatten()
                .map(|(_, text)| text.clone()),
        );
    }
    for replica in facts.replicas.iter().flatten() {
        shown.extend(replica.address.iter().map(ToString::to_string));
    }
    shown.extend(
        facts.dump_clients.iter().flatten().flat_map(|client| [client.user.clone(), client.host.clone()]),
    );
    for text in shown {
        assert!(text.chars().all(is_printable) && text.len() < 12_000, "{text:?}");
    }
}

proptest! {
    #![proptest_config(cases(200))]

    #[test]
    fn gtid_sets(flavor in flavor(), numbers in prop::collection::vec(any::<(u64, u64)>(), 0..20), corruptions in corruptions(), odd in edge_case_text()) {
        for text in [gtids(flavor, &numbers), corrupt_text(&gtids(flavor, &numbers), &corruptions), odd] {
            match GtidSet::parse(flavor, &text) {
                Ok(set) => {
                    let again = GtidSet::parse(flavor, &set.to_string());
                    prop_assert_eq!(again.as_ref(), Ok(&set));
                    prop_assert!(set.contains(&set) && set.subtract(&set).is_empty());
                    let _ = (GtidSet::empty(flavor).count_missing(&set), set.position());
                }
                Err(error) => prop_assert!(error.to_string().chars().all(is_printable) && error.to_string().len() < 2_000),
            }
        }
    }

    #[test]
    fn configuration_files(corruptions in corruptions(), odd in edge_case_text(), line in any::<usize>()) {
        let file = Path::new("quorate.toml");
        let lines: Vec<&str> = FILE.lines().filter(|line| line.contains('=')).collect();
        let (key, value) = lines[line % lines.len()].split_once('=').unwrap();
        let quoted = serde_json::to_string(&odd).unwrap();
        for text in [
            corrupt_text(FILE, &corruptions),
            odd.clone(),
            FILE.replace(value, &format!(" {odd}")),
            FILE.replace(value, &format!(" {quoted}")),
            FILE.replace(&format!("{key}="), &format!("{odd} =")),
        ] {
            if let Err(error) = Config::parse(file, &text) {
                prop_assert!(error.to_string().contains("quorate.toml"), "{}", error);
            }
        }
    }

    #[test]
    fn policy_documents(corruptions in corruptions(), mutations in leaf_mutations()) {
        let document = serde_json::to_string(&Policy::default()).unwrap();
        let corrupted = serde_json::from_str::<Policy>(&corrupt_text(&document, &corruptions)).ok();
        for policy in [corrupted, mutated(&Policy::default(), &mutations)].into_iter().flatten() {
            match policy.check() {
                // An accepted policy must not overflow when its intervals are doubled and added.
                Ok(()) => prop_assert!(policy.silence_ms.checked_add(2 * policy.primary_probe_interval_ms).is_some()),
                Err(why) => prop_assert!(why.contains("policy key `"), "{}", why),
            }
        }
    }

    #[test]
    fn addresses_versions_and_names(text in edge_case_text(), other in edge_case_text()) {
        if let Ok(address) = text.parse::<Address>() {
            prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address));
        }
        if let Ok(address) = Address::parse_with_port(&text, 3306) {
            prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address));
        }
        if let Some(address) = Address::from_reported(&text, 3306) {
            prop_assert_eq!(address.to_string().parse::<Address>(), Ok(address));
        }
        let _ = text.parse::<Version>();
        similar_names(&text, [other.clone(), text.clone()].into_iter());
        let sanitized = sanitize_text(&text, 50);
        prop_assert!(sanitized.chars().all(is_printable) && sanitized.chars().count() <= 50 * 10 + 4);
    }

    #[test]
    fn command_line_durations(number in any::<u64>(), unit in "[a-z]{0,3}", odd in edge_case_text()) {
        for text in [format!("{number}{unit}"), odd] {
            let _ = Cli::try_parse_from(["quorate", "--timeout", &text, "clusters"]);
            let _ = Cli::try_parse_from(["quorate", "downtime", "db1:3306", "--for", &text, "--why", "w"]);
            let _ = Cli::try_parse_from(["quorate", "policy", "set", &text]);
        }
    }

    #[test]
    fn recorded_responses_with_mutated_lines(which in any::<usize>(), odd in prop::collection::vec(line_mutation(), 1..6)) {
        let all = recorded();
        let (flavor, version, text) = &all[which % all.len()];
        if let Ok(facts) = parse_recorded(*flavor, version, &mutate_lines(text, &odd)) {
            assert_facts_are_usable(&facts);
        }
    }
}

/// Set operations on two interleaved sets of a million intervals must not take quadratic time or memory.
#[test]
fn a_million_intervals_are_compared_in_one_pass() {
    let text = |offset: u64| {
        let mut text = UUIDS[0].to_owned();
        for n in 0..1_000_000_u64 {
            text.push_str(&format!(":{}", n * 4 + offset));
        }
        text
    };
    let (odd, even) = (text(1), text(3));
    let set = |text: &str| GtidSet::parse(Flavor::MySql, text).unwrap();
    let (odd, even) = (set(&odd), set(&even));
    assert!(!odd.contains(&even) && odd.contains(&odd));
    assert_eq!(even.count_missing(&odd), 1_000_000);
    let mut both = odd.clone();
    both.merge(&even);
    assert_eq!(GtidSet::empty(Flavor::MySql).count_missing(&both), 2_000_000);
    assert_eq!(both.subtract(&even), odd);
    let positions =
        (0..1_000_000_u32).map(|n| format!("{n}-{n}-{}", u64::MAX - u64::from(n))).collect::<Vec<_>>();
    let positions = GtidSet::parse(Flavor::MariaDb, &positions.join(",")).unwrap();
    assert_eq!(positions.position(), positions);
}
