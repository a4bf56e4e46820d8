//! Sinks: who is told of what happened, as policy names them (docs/publishing.md), and how far each has come.

mod hooks;

use std::{collections::BTreeMap, fmt, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

pub use self::hooks::{ChangeKind, ChangeOutcome, Hook, OnFailure, PreHook, check_pre_hooks};
use super::address::Address;

/// Most sinks, and most kinds of events or clusters that one of them names.
const MOST: usize = 100;
/// Longest name of a sink, of what it names in the nodes' files, of a kind or a cluster.
const NAME_MAX: usize = 200;
/// What one attempt may take, milliseconds.
const ATTEMPT_MS: RangeInclusive<u64> = 100..=3_600_000;
/// How long a failover may wait for whoever is asked first, milliseconds.
const ASKED_MS: RangeInclusive<u64> = 50..=60_000;
/// For how long one event is tried, milliseconds: up to 30 days.
const TRIED_MS: RangeInclusive<u64> = 1_000..=2_592_000_000;

/// One sink.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sink {
    /// What it is.
    pub to: Destination,
    /// Kinds of events that it is told, as `quorate events` names them.
    #[serde(default = "new_primary")]
    pub events: Vec<String>,
    /// Clusters whose events it is told, by alias or id; none: all, and what belongs to no cluster.
    #[serde(default)]
    pub clusters: Vec<String>,
    /// How long one attempt may take.
    #[serde(default = "half_a_minute")]
    pub timeout_ms: u64,
    /// For how long an event is tried that is not taken; the next ones wait meanwhile.
    #[serde(default = "an_hour")]
    pub give_up_after_ms: u64,
    /// The kinds of change whose events it receives. An empty list selects every event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kinds: Vec<ChangeKind>,
    /// The outcome whose events it receives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<ChangeOutcome>,
}

impl Sink {
    /// Returns its hook list, which is empty for other destinations.
    pub fn hooks(&self) -> &[Hook] {
        match &self.to {
            Destination::Hooks(hooks) => hooks,
            _ => &[],
        }
    }

    /// Returns whether it has a hook list or selects by kind or outcome. Both need feature level 8.
    pub fn uses_hook_selection(&self) -> bool {
        matches!(self.to, Destination::Hooks(_)) || !self.kinds.is_empty() || self.outcome.is_some()
    }
}

/// What is told. Programs and addresses stand in the nodes' own files, and policy names them: nobody runs or calls what he
/// likes through the API, and no secret of an address is in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Destination {
    /// A program of `[commands]`.
    Command(String),
    /// An address of `[webhooks]`.
    Webhook(String),
    /// A key-value store of `[stores]`: it shows the present primaries, and is told of events by that alone.
    Store(String),
    /// Programs of `[commands]` that run in order.
    Hooks(Vec<Hook>),
}

impl Destination {
    /// Returns its name in the nodes' files. For a hook list, that is the first command.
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

/// Who is asked before an automatic failover begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AskFirst {
    /// A program of `[commands]`; exit status 0 is a yes.
    pub command: String,
    /// Clusters that it is asked about, by alias or id; none: all.
    #[serde(default)]
    pub clusters: Vec<String>,
    /// How long it may take.
    #[serde(default = "two_seconds")]
    pub timeout_ms: u64,
    /// What holds where it gives no answer.
    #[serde(default)]
    pub unanswered: Unanswered,
}

/// What silence means.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unanswered {
    /// The failover begins.
    #[default]
    GoOn,
    /// It does not.
    Refuse,
}

impl AskFirst {
    /// Checks it; the message names the key.
    pub fn check(&self) -> Result<(), String> {
        let long = self.clusters.len() > MOST;
        match ASKED_MS.contains(&self.timeout_ms) && !self.command.is_empty() && !long {
            true => Ok(()),
            false => {
                let (least, most) = (ASKED_MS.start(), ASKED_MS.end());
                Err(format!(
                    "policy key `ask_first` needs a `command`, a `timeout_ms` of {least} to {most}, and at most {MOST} clusters"
                ))
            }
        }
    }
}

fn two_seconds() -> u64 {
    2_000
}

/// The primary of a cluster, as stores show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Primary {
    /// The cluster's alias, or its id.
    pub cluster: String,
    /// Its id.
    pub id: String,
    /// Counts the changes of its primary.
    pub epoch: u64,
    /// Where the primary is.
    pub address: Address,
}

fn new_primary() -> Vec<String> {
    vec!["published".to_owned()]
}

fn half_a_minute() -> u64 {
    30_000
}

fn an_hour() -> u64 {
    3_600_000
}

/// An event's name: where it stands in the log. The same event has the same one, however often it is told.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// Log index.
    pub index: u64,
    /// Counts the events of one index.
    pub part: u32,
}

impl EventId {
    /// Behind all events of that index.
    pub fn after(index: u64) -> Self {
        Self { index, part: u32::MAX }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.part)
    }
}

/// What a sink does not take.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Untold {
    /// The event.
    pub event: EventId,
    /// Why not, in a sentence.
    pub why: String,
}

/// The delivery state of a sink that its cursor alone cannot express.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkProgress {
    /// The last handled event of each cluster that is ahead of the cursor, by cluster id. The empty id stands for events of
    /// the whole group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ahead: BTreeMap<String, EventId>,
    /// The event of the whole group whose failed delivery is shown as a problem of every cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_group_event: Option<EventId>,
}

/// Checks the sinks of a policy; the message names the key.
pub fn check(sinks: &BTreeMap<String, Sink>) -> Result<(), String> {
    let wrong = |what: String| Err(format!("policy key `sinks` {what}"));
    if sinks.len() > MOST {
        return wrong(format!("has {} entries; {MOST} are the most", sinks.len()));
    }
    for (name, sink) in sinks {
        let hooks = sink.hooks();
        if hooks.is_empty() && matches!(sink.to, Destination::Hooks(_)) {
            return wrong(format!("has an empty hook list for `{name}`"));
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
        if lengths.any(|length| length > MOST) || names.any(|n| n.is_empty() || n.len() > NAME_MAX) {
            return wrong(format!(
                "has an entry `{name}` with a list of more than {MOST}, or a name that is not of 1 to {NAME_MAX} characters"
            ));
        }
        let times = [
            ("timeout_ms", sink.timeout_ms, ATTEMPT_MS),
            ("give_up_after_ms", sink.give_up_after_ms, TRIED_MS),
        ];
        for (key, value, allowed) in times {
            if !allowed.contains(&value) {
                let (least, most) = (allowed.start(), allowed.end());
                return wrong(format!("says `{key}` {value} for `{name}`; it must be {least} to {most}"));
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
        let hasty = Sink { timeout_ms: 1, ..sink.clone() };
        let said = check(&BTreeMap::from([("pager".to_owned(), hasty)])).unwrap_err();
        assert_eq!(said, "policy key `sinks` says `timeout_ms` 1 for `pager`; it must be 100 to 3600000");
        assert!(check(&BTreeMap::from([(String::new(), sink)])).is_err());
    }
}
