//! Sinks: the hooks, webhooks and key-value stores that the policy notifies of events
//! (docs/reference/sinks.md), and their delivery progress.

mod hooks;

use std::{collections::BTreeMap, fmt, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

pub use self::hooks::{ChangeKind, ChangeOutcome, Hook, OnFailure, PreHook, check_pre_hooks};
use super::address::Address;

/// The maximum number of sinks, and of entries in any list of a sink or hook.
const ENTRIES_MAX: usize = 100;
/// The longest name of a sink, destination, event kind or cluster.
const NAME_MAX: usize = 200;
/// The allowed timeouts of one delivery attempt.
const ATTEMPT_TIMEOUT_MS: RangeInclusive<u64> = 100..=3_600_000;
/// The allowed timeouts of the `ask_first` hook.
const ASK_FIRST_TIMEOUT_MS: RangeInclusive<u64> = 50..=60_000;
/// The allowed values of `give_up_after_ms`: up to 30 days.
const GIVE_UP_AFTER_MS: RangeInclusive<u64> = 1_000..=2_592_000_000;

/// A destination and the events that are delivered to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sink {
    pub to: Destination,
    /// The kinds of event that the sink receives, as `quorate events` names them.
    #[serde(default = "default_events")]
    pub events: Vec<String>,
    /// Aliases or ids of the clusters whose events it receives. An empty list selects all clusters and the
    /// group's own events.
    #[serde(default)]
    pub clusters: Vec<String>,
    /// The timeout of one delivery attempt.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
    /// How long a failing delivery is retried. Later events wait meanwhile.
    #[serde(default = "default_give_up_after_ms")]
    pub give_up_after_ms: u64,
    /// The kinds of change whose events the sink receives. An empty list selects every event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<ChangeKind>,
    /// The outcome whose events the sink receives. `None` selects every outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<ChangeOutcome>,
}

impl Sink {
    /// Returns the sink's hook list, which is empty for other destinations.
    pub fn hooks(&self) -> &[Hook] {
        match &self.to {
            Destination::Hooks(hooks) => hooks,
            _ => &[],
        }
    }

    /// Returns whether the sink has a hook list or selects by kind or outcome.
    pub fn uses_hook_selection(&self) -> bool {
        matches!(self.to, Destination::Hooks(_)) || !self.kinds.is_empty() || self.outcome.is_some()
    }
}

/// Where events are delivered. The policy holds only names; the programs and URLs are defined in each node's
/// configuration file. An API user therefore cannot run arbitrary commands or call arbitrary URLs, and no
/// secret in a URL reaches the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// A program from `[commands]`.
    Command(String),
    /// A URL from `[webhooks]`.
    Webhook(String),
    /// A key-value store from `[stores]`. It holds the current primaries; events only trigger updates of
    /// those.
    Store(String),
    /// Programs from `[commands]` that run in order.
    Hooks(Vec<Hook>),
}

impl Destination {
    /// Returns the destination's name in the nodes' configuration files. For a hook list, that is the first
    /// command.
    pub fn name(&self) -> &str {
        match self {
            Self::Command(name) | Self::Webhook(name) | Self::Store(name) => name,
            Self::Hooks(hooks) => hooks.first().map_or("", |hook| &hook.command),
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Command(name) => write!(f, "command `{name}`"),
            Self::Webhook(name) => write!(f, "webhook `{name}`"),
            Self::Store(name) => write!(f, "store `{name}`"),
            Self::Hooks(_) => write!(f, "the hook list that starts with `{}`", self.name()),
        }
    }
}

/// A pre-failover hook that can veto an automatic failover (policy `ask_first`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AskFirst {
    /// A program from `[commands]`. Exit status 0 allows the failover.
    pub command: String,
    /// Aliases or ids of the clusters that it runs for. An empty list selects all.
    #[serde(default)]
    pub clusters: Vec<String>,
    #[serde(default = "default_ask_first_timeout_ms")]
    pub timeout_ms: u64,
    /// The action if the program gives no result.
    #[serde(default)]
    pub unanswered: Unanswered,
}

/// The action if a hook times out, is killed or cannot be started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unanswered {
    /// Start the change anyway.
    #[default]
    GoOn,
    /// Refuse the change.
    Refuse,
}

impl AskFirst {
    /// Validates the hook. The error message names the policy key.
    pub fn check(&self) -> Result<(), String> {
        let too_many_clusters = self.clusters.len() > ENTRIES_MAX;
        match ASK_FIRST_TIMEOUT_MS.contains(&self.timeout_ms)
            && !self.command.is_empty()
            && !too_many_clusters
        {
            true => Ok(()),
            false => {
                let (min, max) = (ASK_FIRST_TIMEOUT_MS.start(), ASK_FIRST_TIMEOUT_MS.end());
                Err(format!(
                    "policy key `ask_first` needs a `command`, a `timeout_ms` of {min} to {max}, and at most {ENTRIES_MAX} clusters"
                ))
            }
        }
    }
}

fn default_ask_first_timeout_ms() -> u64 {
    2_000
}

/// A cluster's primary, as it is published to key-value stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// The cluster's alias, or its id.
    pub cluster: String,
    /// The cluster's id.
    pub id: String,
    /// The number of times that the cluster's primary has changed.
    pub epoch: u64,
    pub address: Address,
}

fn default_events() -> Vec<String> {
    vec!["published".to_owned()]
}

fn default_timeout_ms() -> u64 {
    30_000
}

fn default_give_up_after_ms() -> u64 {
    3_600_000
}

/// An event's position in the Raft log. It stays the same when the event is delivered again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// The index of the log entry that produced the event.
    pub index: u64,
    /// The event's number among those of that entry.
    pub part: u32,
}

impl EventId {
    /// Returns an id that sorts after all events of the entry at `index`.
    pub fn after(index: u64) -> Self {
        Self { index, part: u32::MAX }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.part)
    }
}

/// An event that could not be delivered to a sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    pub event: EventId,
    /// The human-readable cause.
    pub why: String,
}

/// The delivery state of a sink beyond its cursor, which is the position up to which all events are handled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkProgress {
    /// The last handled event of each cluster that is ahead of the cursor, by cluster id. The empty id stands
    /// for events of the whole group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ahead: BTreeMap<String, EventId>,
    /// The event of the whole group whose failed delivery is shown as a problem of every cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_group_event: Option<EventId>,
}

/// Validates the policy key `sinks`. The error message names the key.
pub fn check(sinks: &BTreeMap<String, Sink>) -> Result<(), String> {
    let invalid = |what: String| Err(format!("policy key `sinks` {what}"));
    if sinks.len() > ENTRIES_MAX {
        return invalid(format!("has {} entries; the limit is {ENTRIES_MAX}", sinks.len()));
    }
    for (name, sink) in sinks {
        let hooks = sink.hooks();
        if hooks.is_empty() && matches!(sink.to, Destination::Hooks(_)) {
            return invalid(format!("has an empty hook list for `{name}`"));
        }
        let lists = [&sink.events, &sink.clusters].into_iter().chain(hooks.iter().map(|hook| &hook.events));
        let commands = hooks.iter().map(|hook| &hook.command);
        let mut names = lists
            .clone()
            .flatten()
            .chain(commands)
            .map(String::as_str)
            .chain([name.as_str(), sink.to.name()]);
        let kinds = hooks.iter().map(|hook| hook.kinds.len()).chain([sink.kinds.len()]);
        let mut lengths = lists.map(Vec::len).chain(kinds).chain([hooks.len()]);
        if lengths.any(|length| length > ENTRIES_MAX) || names.any(|n| n.is_empty() || n.len() > NAME_MAX) {
            return invalid(format!(
                "has an invalid entry `{name}`: lists may have at most {ENTRIES_MAX} items, and names need \
                 1 to {NAME_MAX} characters"
            ));
        }
        let times = [
            ("timeout_ms", sink.timeout_ms, ATTEMPT_TIMEOUT_MS),
            ("give_up_after_ms", sink.give_up_after_ms, GIVE_UP_AFTER_MS),
        ];
        for (key, value, allowed) in times {
            if !allowed.contains(&value) {
                let (min, max) = (allowed.start(), allowed.end());
                return invalid(format!("sets `{key}` to {value} for `{name}`; it must be {min} to {max}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_needs_no_more_than_its_destination() {
        let sink: Sink = serde_json::from_str(r#"{"to": {"command": "page"}}"#).unwrap();
        assert_eq!(sink.events, ["published"]);
        assert_eq!(check(&BTreeMap::from([("pager".to_owned(), sink.clone())])), Ok(()));
        let too_short = Sink { timeout_ms: 1, ..sink.clone() };
        let error = check(&BTreeMap::from([("pager".to_owned(), too_short)])).unwrap_err();
        assert_eq!(error, "policy key `sinks` sets `timeout_ms` to 1 for `pager`; it must be 100 to 3600000");
        assert!(check(&BTreeMap::from([(String::new(), sink)])).is_err());
    }
}
