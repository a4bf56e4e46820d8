//! Translates orchestrator's hook lists into commands for the nodes' files and into the policy keys that run
//! them.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use quorate_model::shell;

/// The longest timeout that the policy allows. orchestrator has none.
const TIMEOUT_MS: u64 = 3_600_000;
/// The name of the sink that runs all hooks after a change.
const SINK: &str = "orchestrator";

const PRIMARY_CHANGES: &[&str] = &["failover", "forced", "switchover"];
const ALL_CHANGES: &[&str] = &["failover", "forced", "switchover", "intermediate_source"];
const ENDED: &[&str] = &["recovery_ended", "operation_ended"];

/// When the hooks of a list run.
enum Timing {
    Before,
    /// After one of these events, if the change had this outcome.
    After(&'static [&'static str], Option<&'static str>),
}

/// The lists, in the order in which orchestrator runs them, with the kinds of change that each is for.
/// orchestrator treats a graceful takeover as a failover, so the failover lists run for it too.
const LISTS: [(&str, Timing, &[&str]); 8] = [
    ("PreGracefulTakeoverProcesses", Timing::Before, &["switchover"]),
    ("OnFailureDetectionProcesses", Timing::Before, &["detection", "switchover"]),
    ("PreFailoverProcesses", Timing::Before, ALL_CHANGES),
    ("PostMasterFailoverProcesses", Timing::After(&["published"], None), PRIMARY_CHANGES),
    (
        "PostIntermediateMasterFailoverProcesses",
        Timing::After(&["operation_ended"], Some("succeeded")),
        &["intermediate_source"],
    ),
    ("PostFailoverProcesses", Timing::After(ENDED, Some("succeeded")), ALL_CHANGES),
    ("PostUnsuccessfulFailoverProcesses", Timing::After(ENDED, Some("failed")), ALL_CHANGES),
    ("PostGracefulTakeoverProcesses", Timing::After(&["recovery_ended"], Some("succeeded")), &["switchover"]),
];

/// The scripts of each list, by the list's name.
pub type Scripts = BTreeMap<&'static str, Vec<String>>;

/// The translated hooks.
#[derive(Debug, Default)]
pub struct Translated {
    /// The key `commands` of each node's file.
    pub commands: BTreeMap<String, Vec<String>>,
    /// The policy key `pre_hooks`.
    pub pre_hooks: Vec<Value>,
    /// The policy key `sinks`.
    pub sinks: Map<String, Value>,
}

/// Returns the name of the hook list that a key means. orchestrator ignores the case of keys.
pub(crate) fn list_named(key: &str) -> Option<&'static str> {
    LISTS.iter().map(|(name, ..)| *name).find(|name| name.eq_ignore_ascii_case(key))
}

/// Returns the name of a list's command; the first has the number 1.
pub(crate) fn command_name(list: &str, number: usize) -> String {
    format!("{}-{number}", list.trim_end_matches("Processes").to_ascii_lowercase())
}

/// Returns the report's note about a list.
pub fn note(list: &str, scripts: &[String]) -> String {
    let policy_note = match list {
        "OnFailureDetectionProcesses" => {
            "policy pre_hooks; a failure raises an alert and does not stop a failover"
        }
        _ if list.starts_with("Pre") => "policy pre_hooks",
        _ => "policy sinks",
    };
    let sanitized = match scripts.iter().any(|script| shell::evaluates_again(script)) {
        true => "; in a hook that calls another shell, special characters of values become `_`",
        false => "",
    };
    format!("uses `commands` in each node's configuration file, and {policy_note}{sanitized}")
}

/// Translates all lists. `shell` is the value of `ProcessesShellCommand`.
pub fn translate(scripts: &Scripts, shell: &str) -> Translated {
    let (mut translated, mut after) = (Translated::default(), Vec::new());
    for (list, moment, kinds) in &LISTS {
        for (index, script) in scripts.get(list).into_iter().flatten().enumerate() {
            let name = command_name(list, index + 1);
            match moment {
                Timing::Before => translated
                    .pre_hooks
                    .push(json!({"command": name, "kinds": kinds, "timeout_ms": TIMEOUT_MS})),
                Timing::After(events, outcome) => {
                    let mut hook =
                        json!({"command": name, "events": events, "kinds": kinds, "on_failure": "continue"});
                    if let Some(outcome) = outcome {
                        hook["outcome"] = json!(outcome);
                    }
                    after.push(hook);
                }
            }
            translated.commands.insert(name, command_line(shell, script));
        }
    }
    if !after.is_empty() {
        let events = ["published", "recovery_ended", "operation_ended"];
        let sink = json!({"events": events, "timeout_ms": TIMEOUT_MS, "to": {"hooks": after}});
        translated.sinks.insert(SINK.to_owned(), sink);
    }
    translated
}

/// Returns the command that runs a script. The placeholders stay: the node binds them ([`shell::bind`]).
fn command_line(shell: &str, script: &str) -> Vec<String> {
    let script = script.trim();
    // In orchestrator a trailing `&` puts the whole script in the background; in a shell, only the last
    // command.
    let script = match script.ends_with('&') {
        true => format!("(\n{}\n) </dev/null >/dev/null 2>&1 &", script.trim_end_matches('&')),
        false => script.to_owned(),
    };
    // A node runs programs only by their full path.
    let program = match shell {
        "bash" | "sh" => vec![format!("/bin/{shell}")],
        _ if shell.starts_with('/') => vec![shell.to_owned()],
        _ => vec!["/usr/bin/env".to_owned(), shell.to_owned()],
    };
    [program, vec!["-c".to_owned(), script]].concat()
}
