//! Everything that happened in one run, as lines of text in time order.

use super::html::ms;
use serde_json::Value;

/// A longer gap in a server's acknowledgements starts a new period.
const ACK_GAP_MS: f64 = 300.0;

/// One line of the event table.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// Milliseconds from the fault.
    pub at: f64,
    /// Category: `rig` (an action of the harness), `verdict`, `log`, `step`, `sql`, `server` or `client`.
    pub category: &'static str,
    /// The node, server or log entry that the line is about.
    pub subject: String,
    pub text: String,
}

/// Returns all lines of a run's trace in time order.
pub fn lines(trace: &Value) -> Vec<Line> {
    let mut lines = Vec::new();
    lines.extend(each(trace, "rig").map(|rig| Line {
        at: at(rig, "at"),
        category: "rig",
        subject: "harness".into(),
        text: text(rig, "text"),
    }));
    lines.extend(each(trace, "events").map(event));
    lines.extend(steps(trace).into_iter().map(|step| Line {
        at: step.from,
        category: "step",
        subject: format!("node {}", step.node),
        text: format!("{} on {} took {}: {}", step.name, step.server, ms(step.to - step.from), step.outcome),
    }));
    lines.extend(each(trace, "statements").map(statement));
    lines.extend(each(trace, "changes").map(|change| Line {
        at: at(change, "at"),
        category: "server",
        subject: format!("server {}", change["server"]),
        text: format!("is {}", text(change, "seen")),
    }));
    lines.extend(acknowledgements(trace));
    lines.sort_by(|a, b| a.at.total_cmp(&b.at));
    lines
}

/// Iterates over the array at `key`.
pub fn each<'a>(trace: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    trace[key].as_array().into_iter().flatten()
}

/// Returns the time at `key`, or 0 if it is missing.
pub fn at(value: &Value, key: &str) -> f64 {
    value[key].as_f64().unwrap_or(0.0)
}

/// Returns the string at `key`, or an empty one if it is missing.
pub fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap_or_default().to_owned()
}

/// Splits a verdict event such as `node 2 reports DeadPrimary: refused` into the node and its verdict.
pub fn parse_verdict(message: &str) -> Option<(u64, &str)> {
    let (node, rest) = message.strip_prefix("node ")?.split_once(' ')?;
    let verdict = rest.strip_prefix("reports ")?;
    Some((node.parse().ok()?, verdict))
}

fn event(event: &Value) -> Line {
    let kind = text(event, "kind");
    let is_verdict = kind == "verdict";
    let who = if is_verdict { String::new() } else { format!("log {}", event["index"]) };
    let message = text(event, "text");
    let (who, message) = match parse_verdict(&message).filter(|_| is_verdict) {
        Some((node, verdict)) => (format!("node {node}"), format!("reports {verdict}")),
        None => (who, format!("{kind}: {message}")),
    };
    Line {
        at: at(event, "at"),
        category: if is_verdict { "verdict" } else { "log" },
        subject: who,
        text: message,
    }
}

fn statement(statement: &Value) -> Line {
    let node = statement["node"].as_u64().map_or("an unknown node".to_owned(), |node| format!("node {node}"));
    Line {
        at: at(statement, "from"),
        category: "sql",
        subject: format!("server {}", statement["server"]),
        text: format!("from {node}: {}", text(statement, "sql")),
    }
}

/// A step of a recovery as it was recorded.
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// Milliseconds from the fault.
    pub from: f64,
    /// End, in milliseconds from the fault.
    pub to: f64,
    /// The executing node.
    pub node: u64,
    pub name: String,
    pub server: String,
    pub outcome: String,
}

/// Returns the steps of all recoveries. A step's recorded time is relative to when its node started or took
/// over the recovery.
pub fn steps(trace: &Value) -> Vec<Step> {
    let of_recovery = |recovery: &Value| -> Vec<Step> {
        let takeovers: Vec<(u64, f64)> = each(trace, "events")
            .filter(|e| e["kind"] == "taken_over" && e["recovery"] == recovery["id"])
            .filter_map(|e| {
                Some((text(e, "text").strip_prefix("node ")?.split(' ').next()?.parse().ok()?, at(e, "at")))
            })
            .collect();
        let to_step = |step: &Value| {
            let node = step["node"].as_u64().unwrap_or_default();
            let taken = takeovers.iter().rev().find(|(by, _)| *by == node).map(|(_, at)| *at);
            let from = taken.unwrap_or_else(|| at(recovery, "started_ms")) + at(step, "at_ms");
            Step {
                from,
                to: from + at(step, "ms"),
                node,
                name: text(step, "step"),
                server: text(step, "server"),
                outcome: text(step, "outcome"),
            }
        };
        each(recovery, "steps").map(to_step).collect()
    };
    each(trace, "recoveries").flat_map(of_recovery).collect()
}

/// Returns a line for the start and for the end of each period in which a server acknowledged writes.
fn acknowledgements(trace: &Value) -> Vec<Line> {
    let mut lines = Vec::new();
    for (server, from, to, count) in ack_periods(trace) {
        let line = |at, text| Line { at, category: "client", subject: format!("server {server}"), text };
        lines.push(line(from, "starts acknowledging writes".to_owned()));
        lines.push(line(to, format!("stops acknowledging writes after {count} in {}", ms(to - from))));
    }
    lines
}

/// Returns the periods of acknowledged writes as (server, first, last, count).
pub fn ack_periods(trace: &Value) -> Vec<(u64, f64, f64, u64)> {
    let mut periods: Vec<(u64, f64, f64, u64)> = Vec::new();
    for span in each(trace, "acks") {
        let (server, count) = (span["server"].as_u64().unwrap_or(0), span["count"].as_u64().unwrap_or(0));
        let (from, to) = (at(span, "from"), at(span, "to"));
        match periods.last_mut().filter(|(of, _, last, _)| *of == server && from - *last <= ACK_GAP_MS) {
            Some((_, _, last, sum)) => (*last, *sum) = (to, *sum + count),
            None => periods.push((server, from, to, count)),
        }
    }
    periods
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use serde_json::json;

    /// Returns the trace of a small failover.
    pub fn sample_trace() -> Value {
        json!({
            "record": {"scenario": "kill-primary", "flavor": "mysql", "run": 1, "outcome": "recovered", "violations": []},
            "servers": ["a:1", "b:2"], "nodes": [{"id": 1}, {"id": 2}],
            "rig": [{"at": 0.0, "text": "the fault"}],
            "changes": [{"at": -900.0, "server": 1, "seen": "writable"}, {"at": 2.0, "server": 1, "seen": "silent"},
                        {"at": 90.0, "server": 2, "seen": "writable"}],
            "acks": [{"server": 1, "from": -100.0, "to": -60.0, "count": 9}, {"server": 1, "from": -50.0, "to": -1.0, "count": 9},
                     {"server": 2, "from": 95.0, "to": 140.0, "count": 8}],
            "events": [
                {"at": 5.0, "index": 9, "kind": "verdict", "text": "node 2 reports DeadPrimary: refused"},
                {"at": 10.0, "index": 10, "kind": "recovery_started", "recovery": 10, "text": "failover 10 started"},
                {"at": 60.0, "index": 12, "kind": "taken_over", "recovery": 10, "text": "node 2 took over recovery 10"}],
            "recoveries": [{"id": 10, "started_ms": 10.0, "steps": [
                {"node": 1, "step": "fence", "server": "a:1", "at_ms": 1, "ms": 5, "outcome": "refused"},
                {"node": 2, "step": "drain", "server": "b:2", "at_ms": 3, "ms": 4, "outcome": "done"}]}],
            "statements": [{"from": 70.0, "to": null, "server": 2, "node": 2, "sql": "STOP REPLICA"}],
        })
    }

    #[test]
    fn verdicts_are_parsed() {
        assert_eq!(parse_verdict("node 12 reports DeadPrimary: refused"), Some((12, "DeadPrimary: refused")));
        assert_eq!(parse_verdict("node 2 took over recovery 10"), None);
    }

    #[test]
    fn lines_are_in_time_order() {
        let rendered: Vec<String> = lines(&sample_trace())
            .iter()
            .map(|l| format!("{} {} {}: {}", l.at, l.category, l.subject, l.text))
            .collect();
        assert_eq!(
            rendered,
            [
                "-900 server server 1: is writable",
                "-100 client server 1: starts acknowledging writes",
                "-1 client server 1: stops acknowledging writes after 18 in 99.0 ms",
                "0 rig harness: the fault",
                "2 server server 1: is silent",
                "5 verdict node 2: reports DeadPrimary: refused",
                "10 log log 10: recovery_started: failover 10 started",
                "11 step node 1: fence on a:1 took 5.0 ms: refused",
                "60 log log 12: taken_over: node 2 took over recovery 10",
                "63 step node 2: drain on b:2 took 4.0 ms: done",
                "70 sql server 2: from node 2: STOP REPLICA",
                "90 server server 2: is writable",
                "95 client server 2: starts acknowledging writes",
                "140 client server 2: stops acknowledging writes after 8 in 45.0 ms",
            ]
        );
    }
}
