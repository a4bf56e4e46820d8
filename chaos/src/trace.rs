//! The trace of a run: one JSON file from which `report` draws its timeline. Times are milliseconds since the
//! fault.

use crate::{
    check::evidence::{Evidence, Statement, Write},
    judge::Judgement,
    record::Record,
    test_env::TestEnv,
    wall,
    watch::ServerState,
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// File name of a run's trace.
pub const FILE: &str = "story.json";

/// Acknowledgements are counted in intervals of this length.
const SPAN_MS: f64 = 50.0;
/// Maximum number of statements in a trace.
const STATEMENTS_MAX: usize = 2_000;

/// Returns the directory for the artefacts of the records in `file`.
pub fn artefact_dir(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_os_string();
    name.push(".d");
    file.with_file_name(name)
}

/// Writes the trace. [`copy_with_record`] adds the record once that is complete.
pub fn write(file: &Path, env: &TestEnv<'_>, judgement: &Judgement) -> Result<()> {
    let Judgement { evidence, findings } = judgement;
    let origin = env.fault_at.map_or_else(wall::now, wall::unix_ms);
    let since = |at: f64| rounded(at - origin);
    let trace = json!({
        "record": null,
        "origin_unix_ms": rounded(origin),
        "servers": evidence.servers,
        "nodes": env.group.nodes.iter().map(|node| json!({"id": node.id, "endpoint": node.endpoint()})).collect::<Vec<_>>(),
        "rig": env.actions.iter().map(|(at, text)| json!({"at": since(*at), "text": text})).collect::<Vec<_>>(),
        "changes": env.watch().changes().iter().map(|change| json!({
            "at": since(wall::unix_ms(change.at)), "server": change.server, "seen": state_name(change.state),
        })).collect::<Vec<_>>(),
        "acks": summarize_acks(&evidence.acks, origin),
        "events": evidence.events.iter().flatten().map(|event| json!({
            "at": since(event.time_ms), "index": event.index, "kind": event.kind, "server": event.server,
            "recovery": event.recovery, "text": event.text,
        })).collect::<Vec<_>>(),
        "recoveries": evidence.recoveries.iter().flatten().map(|recovery| with_relative_times(recovery, origin)).collect::<Vec<_>>(),
        "statements": statements(evidence, origin),
        "states": evidence.states,
        "usage": evidence.usage.iter().map(|(node, usage)| json!({"node": node, "usage": usage})).collect::<Vec<_>>(),
        "findings": findings,
    });
    std::fs::write(file, serde_json::to_string(&trace)?).with_context(|| file.display().to_string())
}

/// Copies a trace and inserts the completed record.
pub fn copy_with_record(from: &Path, to: &Path, record: &Record) -> Result<()> {
    let mut trace: Value = serde_json::from_str(&std::fs::read_to_string(from)?)?;
    trace["record"] = serde_json::to_value(record)?;
    std::fs::write(to, serde_json::to_string(&trace)?).with_context(|| to.display().to_string())
}

fn rounded(ms: f64) -> f64 {
    (ms * 100.0).round() / 100.0
}

fn state_name(state: ServerState) -> &'static str {
    match state {
        ServerState::Writable => "writable",
        ServerState::ReadOnly => "read-only",
        ServerState::Silent => "silent",
    }
}

/// Summarizes acknowledgements per server and interval: first time, last time and count.
fn summarize_acks(acks: &[Write], origin: f64) -> Vec<Value> {
    let mut spans: BTreeMap<(usize, i64), Vec<f64>> = BTreeMap::new();
    for ack in acks {
        let at = ack.at_ms - origin;
        spans.entry((ack.server, (at / SPAN_MS).floor() as i64)).or_default().push(at);
    }
    let to_json = |((server, _), mut times): ((usize, i64), Vec<f64>)| {
        times.sort_by(f64::total_cmp);
        let (first, last) = (times[0], times[times.len() - 1]);
        json!({"server": server, "from": rounded(first), "to": rounded(last), "count": times.len()})
    };
    spans.into_iter().map(to_json).collect()
}

fn with_relative_times(recovery: &Value, origin: f64) -> Value {
    let mut relative = recovery.clone();
    for key in ["started_ms", "ended_ms"] {
        if let Some(at) = recovery[key].as_f64() {
            relative[key] = json!(rounded(at - origin));
        }
    }
    relative
}

fn statements(evidence: &Evidence, origin: f64) -> Vec<Value> {
    let to_json = |statement: &Statement| {
        // A statement that no later poll bounds has no end time.
        let to = statement.to_ms.is_finite().then(|| rounded(statement.to_ms - origin));
        json!({
            "from": rounded(statement.from_ms - origin), "to": to, "server": statement.server,
            "node": statement.node, "sql": statement.sql,
        })
    };
    evidence.statements.iter().flatten().take(STATEMENTS_MAX).map(to_json).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::samples::write;

    #[test]
    fn acknowledgements_are_counted_by_span_and_server() {
        let acks = [write(1, 1, 1000.0), write(2, 1, 1010.0), write(3, 2, 1011.0), write(4, 1, 1060.0)];
        let summary = summarize_acks(&acks, 1000.0);
        assert_eq!(summary[0], json!({"server": 1, "from": 2.0, "to": 12.0, "count": 2}));
        assert_eq!(summary[1]["from"], json!(62.0));
        assert_eq!(summary[2], json!({"server": 2, "from": 13.0, "to": 13.0, "count": 1}));
    }

    #[test]
    fn artefacts_are_stored_next_to_the_records() {
        assert_eq!(artefact_dir(Path::new("a/runs.json")), Path::new("a/runs.json.d"));
    }
}
