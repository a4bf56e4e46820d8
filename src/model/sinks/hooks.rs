//! Hooks: commands that run in order, either before a change (`pre_hooks`) or as a sink after an event.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{AskFirst, ENTRIES_MAX, NAME_MAX, Unanswered, default_timeout_ms};

/// The allowed timeouts of a pre-hook, in milliseconds.
const TIMEOUT_MS: RangeInclusive<u64> = 50..=3_600_000;

/// The kind of change that a hook or a sink is selected by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// An automatic failover.
    Failover,
    /// A failover that an operator started.
    Forced,
    /// A planned change of the primary.
    Switchover,
    /// The automatic repair of a dead intermediate source.
    IntermediateSource,
    /// The detection of a failure, whether or not a recovery follows.
    Detection,
}

/// The result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeOutcome {
    /// The new primary accepts writes, or the operation did all that it planned.
    Succeeded,
    /// Any other end, including a cancellation.
    Failed,
}

/// The action after a hook of a list has failed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    /// Run the failed hook again, while the later hooks wait.
    #[default]
    Retry,
    /// Run the later hooks.
    Continue,
    /// Skip the later hooks.
    Stop,
}

/// One command in the list of a sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hook {
    /// A name from `[commands]`.
    pub command: String,
    /// The events that it runs for. An empty list selects all events of the sink.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
    /// The kinds of change that it runs for. An empty list selects every event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<ChangeKind>,
    /// The outcome that it runs for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<ChangeOutcome>,
    /// The action after a failure.
    #[serde(default)]
    pub on_failure: OnFailure,
}

/// A command that the leader runs and waits for before it starts a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreHook {
    /// A name from `[commands]`. A non-zero exit status vetoes the change.
    pub command: String,
    /// The kinds of change that it runs before.
    #[serde(default = "automatic_failover")]
    pub kinds: Vec<ChangeKind>,
    /// Aliases or ids of the clusters that it runs for. An empty list selects all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<String>,
    /// The time after which the command is killed.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
    /// The action if the command times out, is killed or cannot be started.
    #[serde(default = "refuse")]
    pub unanswered: Unanswered,
}

fn automatic_failover() -> Vec<ChangeKind> {
    vec![ChangeKind::Failover]
}

fn refuse() -> Unanswered {
    Unanswered::Refuse
}

impl From<AskFirst> for PreHook {
    fn from(AskFirst { command, clusters, timeout_ms, unanswered }: AskFirst) -> Self {
        Self { command, kinds: automatic_failover(), clusters, timeout_ms, unanswered }
    }
}

/// Validates the policy key `pre_hooks`.
pub fn check_pre_hooks(hooks: &[PreHook]) -> Result<(), String> {
    if hooks.len() > ENTRIES_MAX {
        return Err(format!(
            "policy key `pre_hooks` has {} entries; the limit is {ENTRIES_MAX}",
            hooks.len()
        ));
    }
    for PreHook { command, kinds, clusters, timeout_ms, .. } in hooks {
        let mut names = clusters.iter().chain([command]);
        let fault = if names.any(|name| name.is_empty() || name.len() > NAME_MAX) {
            format!("names must have 1 to {NAME_MAX} characters")
        } else if kinds.is_empty() || kinds.len() > ENTRIES_MAX || clusters.len() > ENTRIES_MAX {
            format!("`kinds` needs 1 to {ENTRIES_MAX} entries, and `clusters` may have {ENTRIES_MAX}")
        } else if !TIMEOUT_MS.contains(timeout_ms) {
            format!("`timeout_ms` must be {} to {}", TIMEOUT_MS.start(), TIMEOUT_MS.end())
        } else {
            continue;
        };
        return Err(format!("policy key `pre_hooks`, command `{command}`: {fault}"));
    }
    Ok(())
}
