//! Scenario tables: text files that give observed facts and the expected problems. Each problem code has a
//! file, `tests/scenarios/analysis/CODE.txt`, with scenarios that produce the code and near misses that do
//! not. `UPDATE=1 cargo test --test logic analysis_cases` rewrites the expected results; review the diff
//! afterwards.
//!
//! ```text
//! ## a sentence that says what happened
//! cluster: urgent=50 recovery policy.silence_ms=2000
//! primary: answered=400 refused=100
//! r1: answered=80 stopped error=2003
//! => DeadPrimary, class primary, critical, replace_primary, hard
//!    the problem's sentence
//! => says failure DeadPrimary
//! => suspected
//! ```
//! Times are in milliseconds before now. The keywords are:
//!
//! - Probe history: `answered never watched waiting pause`.
//! - Result of the last probe: `refused shutting_down too_many silent greeted closed login_failed wrong
//!   failed`.
//! - Primary: `connections read_only super_read_only offline committing awaiting_ack`.
//! - Replica: `running connecting stopped error heard noticed lost idle missing heartbeat heartbeat_age
//!   applier_stopped`
//!   `applier_error lag delay from elsewhere second_channel`.
//! - A primary that has lost transactions, which `r1` holds: `with_lost_history=INTERVAL accepted`.
//! - GTID sets: `executed received`, by originating server (`r1:1-5`; join several with `+`).
//! - Any member: `writable downtime quarantined replaced unseen galera`, `marked=CLUSTER` (an ownership
//!   marker) and
//!   `order=CAUSE` (a rejoin task).
//! - The modules `access`, `desired` and `settings` define further keywords.

use std::fs;

use quorate_core::analysis::node;
use quorate_core::{
    analysis::{Code, Finding, observation::ProbeResult, receiver::ReceiverIdle},
    refusal::Refusal,
    structure::{MemberState, history_losses::HistoryLoss},
};
use quorate_model::{
    address::Address,
    commits::{CommitQueue, CommittingSession},
    facts::Receiver,
    gtid::GtidSet,
    ownership::OwnershipMarker,
    policy::{Ackers, OnWritableReplica},
    server::{ClusterId, Flavor, ReplicationGroup, ReplicationGroupKind, ServerId},
    sinks::{DeliveryFailure, EventId},
};

use crate::analysis_cases::{
    access,
    fixture::{Fixture, ago, uuid_of},
    settings,
};

#[test]
fn every_scenario_table_matches() {
    // A node's own problems do not come from the analysis of a cluster, and neither does readiness.
    let of_node: Vec<Code> = node::CODES.iter().chain(&node::LISTED).map(|info| info.code).collect();
    for code in Code::ALL.iter().filter(|code| !of_node.contains(code) && **code != Code::CannotFailOver) {
        check(*code);
    }
}

/// Runs every scenario in a code's table and compares the results with those in the file.
fn check(code: Code) {
    let path = format!("{}/tests/scenarios/analysis/{code}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{code} has no table at {path}: {e}"));
    let (head, scenarios) = split(&text);
    let judged: Vec<(String, Vec<Code>)> = scenarios.iter().map(|s| run_scenario(s)).collect();
    let fresh = format!("{head}{}", judged.iter().map(|(text, _)| text.as_str()).collect::<String>());
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &fresh).expect("the table can be written");
    } else {
        assert_eq!(text, fresh, "{path} (UPDATE=1 rewrites it)");
    }
    let named = judged.iter().filter(|(_, codes)| codes.contains(&code)).count();
    assert!(named > 0, "no scenario in the table of {code} produces that code");
    assert!(named < judged.len(), "the table of {code} has no near miss that does not produce that code");
}

/// Splits a table into its preamble and its scenarios, each including its title line.
fn split(text: &str) -> (String, Vec<String>) {
    let mut head = String::new();
    let mut scenarios: Vec<String> = Vec::new();
    for line in text.lines() {
        if line.starts_with("## ") {
            scenarios.push(String::new());
        }
        let part = scenarios.last_mut().unwrap_or(&mut head);
        part.push_str(line);
        part.push('\n');
    }
    (head, scenarios)
}

/// Runs a scenario. Returns its text with the actual results, and the problem codes found.
fn run_scenario(scenario: &str) -> (String, Vec<Code>) {
    let input: Vec<&str> =
        scenario.lines().filter(|l| !l.starts_with("=>") && !l.starts_with("   ") && !l.is_empty()).collect();
    let fleet = build(&input[1..]);
    let problems = fleet.problems();
    let mut out: String = input.iter().map(|line| format!("{line}\n")).collect();
    for p in &problems {
        let word = |value: &dyn erased::Named| value.named();
        let hard = p.evidence.as_ref().is_some_and(|e| e.hard);
        let flags = [(hard, ", hard"), (p.needs_canary, ", needs a witness")];
        let flags: String = flags.iter().filter(|(on, _)| *on).map(|(_, word)| *word).collect();
        out += &format!(
            "=> {}, class {}, {}, {}{flags}\n   {}\n",
            p.code,
            word(&p.class),
            word(&p.severity),
            word(&p.repair),
            p.text
        );
    }
    out += &format!("=> says {}\n", finding(&fleet.finding()));
    if fleet.suspected() {
        out += "=> suspected\n";
    }
    (out + "\n", problems.iter().map(|p| p.code).collect())
}

mod erased {
    //! Converts enum values to their stable JSON names.

    pub trait Named {
        fn named(&self) -> String;
    }

    impl<T: serde::Serialize> Named for T {
        fn named(&self) -> String {
            let value = serde_json::to_value(self).expect("a plain value");
            value.as_str().expect("a name").to_owned()
        }
    }
}

fn finding(finding: &Finding) -> String {
    match finding {
        Finding::Healthy => "healthy".into(),
        Finding::Blind { why } => format!("blind: {why}"),
        Finding::Failure { code, evidence, .. } => {
            let urgent = if evidence.urgent_round_done { ", urgent round done" } else { "" };
            format!("failure {code}{urgent}")
        }
    }
}

fn build(lines: &[&str]) -> Fixture {
    let mut fleet = Fixture::new("primary");
    fleet.add("primary", Address::new("db1", 3306), None);
    for line in lines {
        let (name, words) = line.split_once(':').unwrap_or_else(|| panic!("no `:` in `{line}`"));
        let words: Vec<(&str, &str)> =
            words.split_whitespace().map(|w| w.split_once('=').unwrap_or((w, ""))).collect();
        match name {
            "cluster" => {
                words.iter().for_each(|(word, value)| apply_cluster_keyword(&mut fleet, word, value))
            }
            _ => {
                if name != "primary" {
                    let source = words.iter().find(|(word, _)| *word == "from").map_or("primary", |(_, v)| v);
                    let number = fleet.cluster.members.len() + 1;
                    fleet.add(name, Address::new(format!("db{number}"), 3306), Some(source));
                }
                words.iter().for_each(|(word, value)| apply_server_keyword(&mut fleet, name, word, value));
            }
        }
    }
    fleet
}

fn number(word: &str, value: &str) -> u64 {
    value.parse().unwrap_or_else(|_| panic!("`{word}` needs a number, not `{value}`"))
}

fn apply_cluster_keyword(fleet: &mut Fixture, word: &str, value: &str) {
    match word {
        "urgent" => fleet.urgent_round_done_ms = Some(ago(number(word, value))),
        "recovery" => fleet.recoveries_running = true,
        "nobody" => fleet.promotion_refusal = Some(Refusal::NoSafeCandidate { considered: vec![] }),
        "no_primary" => fleet.cluster.primary = None,
        "untold" => {
            let (event, why) = (EventId { index: 7, part: 0 }, "exit status 1".to_owned());
            fleet.cluster.delivery_failures.insert(value.into(), DeliveryFailure { event, why });
        }
        "policy.failover_stalled_commits_ms" => {
            fleet.policy.failover_stalled_commits_ms = number(word, value)
        }
        "policy.silence_ms" => fleet.policy.silence_ms = number(word, value),
        "policy.soft_confirm_for_ms" => fleet.policy.soft_confirm_for_ms = number(word, value),
        "policy.hard_confirm_for_ms" => fleet.policy.hard_confirm_for_ms = number(word, value),
        "policy.on_writable_replica" => fleet.policy.on_writable_replica = OnWritableReplica::Tell,
        "policy.semi_sync_ackers" => fleet.policy.semi_sync_ackers = Ackers::Exact,
        "policy.member_lost_after_ms" => fleet.policy.member_lost_after_ms = number(word, value),
        _ => panic!("unknown cluster keyword `{word}`"),
    }
}

fn apply_server_keyword(fleet: &mut Fixture, name: &str, word: &str, value: &str) {
    if let Some(end) = attempt_end(word) {
        fleet.observation(name).last_attempt = Some((ago(number(word, value)), end));
        return;
    }
    let state = |fleet: &mut Fixture, state| {
        let member = fleet.cluster.members.get_mut(&ServerId(name.into())).expect("added");
        member.state = state;
    };
    match word {
        "answered" => {
            let at = ago(number(word, value));
            let o = fleet.observation(name);
            o.answered_ms = Some(at);
            o.last_attempt = Some((at, ProbeResult::Answered));
        }
        "never" => {
            let o = fleet.observation(name);
            (o.answered_ms, o.facts, o.last_attempt) = (None, None, None);
        }
        "unseen" => {
            fleet.observations.remove(&ServerId(name.into()));
        }
        "watched" => fleet.observation(name).watched_since_ms = Some(ago(number(word, value))),
        "waiting" => fleet.observation(name).waiting_since_ms = Some(ago(number(word, value))),
        "pause" => fleet.observation(name).recent_pause_ms = Some(number(word, value)),
        "heard" => fleet.observation(name).source_heard_ms = Some(ago(number(word, value))),
        "noticed" => fleet.observation(name).source_noticed_ms = Some(ago(number(word, value))),
        "lost" => fleet.observation(name).source_lost_ms = Some(ago(number(word, value))),
        "idle" => {
            let idle = ReceiverIdle { since_ms: ago(number(word, value)), missing_since_ms: None };
            fleet.observation(name).receiver_idle = Some(idle);
            fleet.channel(name).heartbeats = Some(1);
        }
        "missing" => {
            let idle = fleet.observation(name).receiver_idle.as_mut().expect("`idle` comes first");
            idle.missing_since_ms = Some(ago(number(word, value)));
        }
        "committing" | "awaiting_ack" => {
            let for_ms = number(word, value);
            let session = CommittingSession {
                id: 7,
                statement_s: for_ms / 1_000,
                waits_for_space: false,
                transaction: None,
            };
            let queue = CommitQueue {
                has_sizes: false,
                binlog_bytes: None,
                sessions: vec![session],
                is_held_back: word == "awaiting_ack",
            };
            for at_ms in [ago(for_ms), ago(0)] {
                fleet.observation(name).pending_commits.record(Some(&queue), false, at_ms);
            }
        }
        "downtime" => fleet.downtime(name),
        "quarantined" => {
            state(fleet, MemberState::Quarantined { errant: "x:1".into(), why: "returned".into() });
        }
        "replaced" => state(fleet, MemberState::Replaced),
        "lost-history" => {
            let loss = HistoryLoss {
                lost: gtid_set(&format!("{name}:{value}")),
                kept: GtidSet::empty(Flavor::MySql),
                holders: [ServerId("r1".into())].into(),
                is_accepted: false,
            };
            fleet.cluster.history_losses.insert(ServerId(name.into()), loss);
        }
        "accepted" => fleet.cluster.history_losses.values_mut().for_each(|loss| loss.is_accepted = true),
        "order" => fleet.add_rejoin_task(name, value),
        "from" => {}
        _ if access::apply_keyword(fleet, name, word, value)
            || settings::apply_keyword(fleet, name, word, value)
            || crate::analysis_cases::desired::apply_keyword(fleet, name, word, value) => {}
        _ => apply_facts_keyword(fleet, name, word, value),
    }
}

fn attempt_end(word: &str) -> Option<ProbeResult> {
    Some(match word {
        "refused" => ProbeResult::Refused,
        "shutting_down" => ProbeResult::ShuttingDown,
        "too_many" => ProbeResult::TooManyConnections,
        "silent" => ProbeResult::Silent { greeted: false },
        "greeted" => ProbeResult::Silent { greeted: true },
        "closed" => ProbeResult::Closed,
        "login_failed" => ProbeResult::LoginFailed { why: "access denied for user 'quorate'".into() },
        "wrong" => ProbeResult::WrongIdentity { seen: "mysql server_id 77".into() },
        "failed" => ProbeResult::Failed { why: "no route to host".into() },
        _ => return None,
    })
}

/// Parses a GTID set written as `WRITER:INTERVAL` parts joined by `+`.
fn gtid_set(text: &str) -> GtidSet {
    let parts = text.split('+').map(|part| {
        let (writer, interval) = part.split_once(':').expect("WRITER:INTERVAL");
        format!("{}:{interval}", uuid_of(writer))
    });
    let text = parts.collect::<Vec<_>>().join(",");
    GtidSet::parse(Flavor::MySql, &text).unwrap_or_else(|error| panic!("{error}"))
}

fn apply_facts_keyword(fleet: &mut Fixture, name: &str, word: &str, value: &str) {
    match word {
        "read_only" => fleet.facts(name).read_only = true,
        "writable" => {
            (fleet.facts(name).read_only, fleet.facts(name).super_read_only) = (false, Some(false));
        }
        "super_read_only" => fleet.facts(name).super_read_only = Some(true),
        "offline" => fleet.facts(name).offline_mode = Some(true),
        "connections" => {
            let (used, max) = value.split_once('/').expect("connections=USED/MAX");
            fleet.facts(name).connections = Some((number(word, used) as u32, number(word, max) as u32));
        }
        "running" => fleet.channel(name).receiver = Receiver::Running,
        "connecting" => fleet.channel(name).receiver = Receiver::Connecting,
        "stopped" => fleet.channel(name).receiver = Receiver::Stopped,
        "error" => {
            let error = (number(word, value) as u32, "the receiver's words".to_owned());
            fleet.channel(name).receiver_error = Some(error);
        }
        "applier_error" => {
            let error = (number(word, value) as u32, "the applier's words".to_owned());
            fleet.channel(name).applier_error = Some(error);
            fleet.channel(name).applier_running = false;
        }
        "heartbeat" => fleet.channel(name).heartbeat_period_ms = Some(number(word, value)),
        "heartbeat_age" => fleet.channel(name).heartbeat_age_ms = Some(number(word, value)),
        "applier_stopped" => fleet.channel(name).applier_running = false,
        "lag" => fleet.channel(name).lag_s = Some(number(word, value)),
        "delay" => fleet.channel(name).delay_s = number(word, value),
        "executed" => fleet.facts(name).executed = gtid_set(value),
        "purged" => fleet.facts(name).purged = Some(gtid_set(value)),
        "received" => fleet.channel(name).received = gtid_set(value),
        "elsewhere" => {
            let channel = fleet.channel(name);
            channel.source = Address::new("elsewhere", 3306);
            channel.source_uuid = Some("uuid-of-another".into());
        }
        "second_channel" => {
            let mut other = fleet.channel(name).clone();
            other.name = "other".into();
            other.source_uuid = Some("uuid-of-another".into());
            other.receiver = Receiver::Running;
            fleet.facts(name).channels.insert(0, other);
        }
        "marked" => {
            let cluster = ClusterId(value.into());
            fleet.facts(name).claims =
                Some(vec![OwnershipMarker { group: "0f".into(), cluster, says: "group b".into() }]);
        }
        "galera" => {
            let (kind, state) = (ReplicationGroupKind::Galera, "Synced".into());
            fleet.facts(name).replication_group =
                Some(ReplicationGroup { kind, name: value.into(), state, members: vec![] });
        }
        _ => panic!("unknown server keyword `{word}`"),
    }
}
