//! Builds the notifications for sinks and hooks: which event goes where, with which details, and when it is
//! retried. The top-level `publish` module does the delivery.

pub mod orchestrator;
pub mod pre_hooks;
pub mod retry;
mod validation;

use serde::Serialize;

pub use self::validation::{check, required};
use crate::{
    replicated::{AuditEntry, Ending, Phase, Recovery, RecoveryKind, State},
    structure::Cluster,
};
use quorate_model::{
    server::ClusterId,
    sinks::{ChangeOutcome, Destination, EventId, OnFailure, Primary, Sink},
};

/// An event as sinks receive it: the keys of `quorate events --json`, and the recovery that the event belongs
/// to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The event's id. It stays the same when a delivery is repeated.
    pub key: String,
    pub kind: String,
    /// The wall time in Unix milliseconds.
    pub time_ms: u64,
    /// The cluster's id.
    pub cluster: Option<String>,
    /// The cluster's current alias.
    pub alias: Option<String>,
    /// The address of the affected server.
    pub server: Option<String>,
    /// The operator who caused the event, or `quorate` if it was automatic.
    pub by: String,
    /// A description that starts with the cluster's name, if the event belongs to a cluster.
    pub text: String,
    pub recovery: Option<RecoverySummary>,
}

/// The current state of the failover or switchover that an event belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecoverySummary {
    pub id: u64,
    /// `failover`, `forced` or `switchover`.
    pub kind: RecoveryKind,
    /// `running`, `succeeded`, `failed` or `cancelled`.
    pub state: &'static str,
    /// The code of the problem that caused the failover.
    pub code: Option<String>,
    /// The primary epoch that the recovery starts if it succeeds.
    pub epoch: u64,
    pub old_primary: String,
    /// The new primary, once it accepts writes.
    pub new_primary: Option<String>,
    /// Transactions known to be lost.
    pub lost: String,
    /// The replicas that were not pointed at the new primary.
    pub left_behind: Vec<String>,
    /// A description of the result.
    pub reason: String,
}

impl Event {
    /// Builds the event for an audit entry.
    pub fn from_entry(state: &State, entry: &AuditEntry) -> Self {
        let cluster = entry.cluster.as_ref();
        let recovery = entry.recovery.and_then(|id| state.recoveries.get(&id));
        Self {
            key: entry.id().to_string(),
            kind: entry.kind.name(),
            time_ms: entry.wall_ms,
            cluster: cluster.map(|id| id.0.clone()),
            alias: cluster.and_then(|id| state.clusters.get(id)?.alias.clone()),
            server: entry.server.clone(),
            by: entry.by.clone(),
            text: with_cluster_name(cluster.and_then(|id| state.clusters.get(id)), &entry.text),
            recovery: recovery.map(|recovery| RecoverySummary::from_recovery(state, recovery)),
        }
    }
}

/// Prefixes a text with its cluster, because a chat message shows nothing else of the event.
fn with_cluster_name(cluster: Option<&Cluster>, text: &str) -> String {
    cluster.map_or_else(|| text.to_owned(), |cluster| format!("cluster {}: {text}", cluster.name()))
}

impl RecoverySummary {
    fn from_recovery(state: &State, recovery: &Recovery) -> Self {
        let members = state.clusters.get(&recovery.cluster).map(|cluster| &cluster.members);
        let address = |server| members.and_then(|all| all.get(server)).map(|m| m.address.to_string());
        let decision = recovery.decision.as_ref();
        Self {
            id: recovery.id,
            kind: recovery.kind,
            state: recovery.state_name(),
            code: recovery.code.map(|code| code.to_string()),
            epoch: recovery.epoch + 1,
            old_primary: recovery.old_primary.address.to_string(),
            new_primary: decision.filter(|_| has_promoted(recovery)).map(|d| d.candidate.address.to_string()),
            lost: decision.map(|d| d.lost.to_string()).unwrap_or_default(),
            left_behind: recovery.left_behind.iter().filter_map(|(server, _)| address(server)).collect(),
            reason: recovery.reason.clone(),
        }
    }
}

/// Returns whether the recovery's candidate has become the primary.
fn has_promoted(recovery: &Recovery) -> bool {
    recovery.phase == Phase::Published || recovery.ending == Some(Ending::Succeeded)
}

/// An event with everything that is needed to deliver it.
#[derive(Debug, Clone, PartialEq)]
pub struct Notification {
    pub id: EventId,
    /// `None` for an event about the whole group.
    pub cluster: Option<ClusterId>,
    /// The cluster's current primary.
    pub primary: Option<Primary>,
    /// The JSON payload.
    pub event: Event,
    /// The placeholders and environment variables of orchestrator's hooks.
    pub names: orchestrator::HookVariables,
}

/// Returns the next notification for the sink `name`: the first selected event after both its recorded cursor
/// and `seen`, the last event that the caller has handled.
pub fn next(state: &State, name: &str, seen: EventId) -> Option<Notification> {
    let (sink, cursor) = (state.policy.sinks.get(name)?, state.cursors.get(name)?);
    Some(Notification::from_entry(state, state.next_event(sink, seen.max(*cursor))?))
}

impl Notification {
    /// Returns the notification about an event.
    pub fn from_entry(state: &State, entry: &AuditEntry) -> Self {
        Self {
            id: entry.id(),
            cluster: entry.cluster.clone(),
            primary: entry.cluster.as_ref().and_then(|id| primary(state.clusters.get(id)?)),
            event: Event::from_entry(state, entry),
            names: orchestrator::HookVariables::from_entry(state, entry),
        }
    }
}

/// One command or webhook that an event is delivered to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recipient {
    /// The sink, narrowed to this command or webhook and to the events that it selects.
    pub sink: Sink,
    /// The action after a failure.
    pub on_failure: OnFailure,
}

/// Returns the recipients of an event in order: the selected hooks of a list, or else the sink itself.
pub fn recipients(state: &State, sink: &Sink, entry: &AuditEntry) -> Vec<Recipient> {
    if sink.hooks().is_empty() {
        return vec![Recipient { sink: sink.clone(), on_failure: OnFailure::Retry }];
    }
    let selected = sink.hooks().iter().filter(|hook| state.runs_hook(hook, entry));
    selected
        .map(|hook| {
            let to = Destination::Command(hook.command.clone());
            let events = if hook.events.is_empty() { &sink.events } else { &hook.events };
            let kinds = if hook.kinds.is_empty() { &sink.kinds } else { &hook.kinds };
            let narrowed = Sink {
                to,
                events: events.clone(),
                kinds: kinds.clone(),
                outcome: hook.outcome.or(sink.outcome),
                ..sink.clone()
            };
            Recipient { sink: narrowed, on_failure: hook.on_failure }
        })
        .collect()
}

/// Returns whether a newer primary makes it wrong to deliver an event.
///
/// After a failed attempt, that holds for every event of an earlier recovery. Before the first attempt, it
/// holds only for an event that announces a primary, and only if the recipient will be notified of a newer one. A
/// hook that is not retried is never superseded: it may have to undo something on each former primary.
pub fn is_superseded(state: &State, recipient: &Recipient, event: EventId, has_failed: bool) -> bool {
    let Some(entry) = state.event(event) else { return false };
    let Some(recovery) = entry.recovery.and_then(|id| state.recoveries.get(&id)) else { return false };
    // A running recovery is about to raise the epoch itself.
    let own_epoch = recovery.epoch + u64::from(has_promoted(recovery) || recovery.ending.is_none());
    let is_outdated = state.clusters.get(&recovery.cluster).is_some_and(|cluster| cluster.epoch > own_epoch);
    let announces_primary = |entry: &AuditEntry| {
        entry.recovery.is_some() && state.change_outcome(entry) == Some(ChangeOutcome::Succeeded)
    };
    let has_successor = || {
        let later = state.audit.iter().rev().take_while(|other| other.id() > event);
        let mut of_later_recoveries =
            later.filter(|other| other.cluster == entry.cluster && other.recovery != entry.recovery);
        of_later_recoveries
            .any(|other| announces_primary(other) && state.sink_selects(&recipient.sink, other))
    };
    recipient.on_failure == OnFailure::Retry
        && is_outdated
        && (has_failed || announces_primary(entry) && has_successor())
}

/// Returns the primaries of all clusters that a sink subscribes to.
pub fn primaries(state: &State, sink: &Sink) -> Vec<Primary> {
    let selected =
        state.clusters.values().filter(|cluster| state.sink_covers_cluster(sink, Some(&cluster.id)));
    selected.filter_map(primary).collect()
}

/// Returns the primary of a cluster as a store holds it.
pub fn primary(cluster: &Cluster) -> Option<Primary> {
    let address = cluster.primary_member()?.address.clone();
    let (cluster, id, epoch) = (cluster.name().to_owned(), cluster.id.0.clone(), cluster.epoch);
    Some(Primary { cluster, id, epoch, address })
}

#[cfg(test)]
mod tests;
