//! The reconciler's decisions: compares the desired state and the group's records with what the leader
//! observes, and returns what should be done about each difference.
//!
//! The rules are listed in [`rules`]. [`Memory`] decides when a rule that applies may act: its condition must
//! have persisted, no task for the same subject may be running, and the backoff after the last attempt must
//! be over. `daemon::reconciler` carries out the intents and reports every outcome back. Failovers do not go
//! through the reconciler.

mod ackers_record;
mod aliases;
mod attention;
mod connection_limit;
mod context;
mod datacenters;
mod dead_connections;
mod divergence;
mod duplicates;
mod exposure;
mod group;
mod history_losses;
mod housekeeping;
mod intent;
mod lazy_redo;
mod members;
mod memory;
mod prepared_xa;
mod primary;
pub mod problem_history;
mod repairs;
mod replacements;
mod replica_records;
mod retirement;
mod returned_primary;
pub mod rules;
mod semi_sync;
mod stand_ins;
mod starts;
mod stopped;
mod stopping_primary;
mod stuck_appliers;
mod synced_binlogs;
#[cfg(test)]
mod tests;

pub use self::attention::probe_affects_rules;
pub use self::{
    attention::affects_rules,
    context::{ClusterView, GroupView},
    intent::{AfterStep, Intent, Key, Outcome, Response, Task},
    memory::{Failure, Memory},
};
use self::{
    context::{Context, GroupContext},
    memory::ClusterMemory,
    rules::Rule,
};
use crate::replicated::State;

/// Returns what should be done now about one cluster.
pub fn reconcile(state: &State, view: &ClusterView<'_>, memory: &mut Memory) -> Vec<Intent> {
    let known = memory.observe(state, view);
    known.attempts.next_ms = None;
    run_rules(rules::CLUSTER_RULES, state, view, known)
}

/// Returns the probe write that is due in a cluster, if any. This is much cheaper than [`reconcile`], and the
/// only work that a quiet cluster needs every second.
pub fn reconcile_write_probe(state: &State, view: &ClusterView<'_>, memory: &mut Memory) -> Vec<Intent> {
    run_rules(&[rules::WRITE_PROBE], state, view, memory.of_cluster(&view.cluster.id))
}

fn run_rules(
    rules: &[Rule],
    state: &State,
    view: &ClusterView<'_>,
    known: &mut ClusterMemory,
) -> Vec<Intent> {
    let ClusterMemory { history, attempts } = known;
    let context = Context::new(state, view, history);
    let recovery = view.cluster.active_recovery.and_then(|id| state.recoveries.get(&id));
    let is_rolling_back = recovery.is_some_and(|recovery| recovery.is_rolling_back());
    let mut intents = Vec::new();
    for rule in rules {
        // No rule acts on a cluster while a recovery runs there.
        let is_free = view.cluster.active_recovery.is_none() || is_rolling_back && rule.runs_in_rollback;
        let is_allowed = is_free && state.is_operational() && rule.gate.is_open(&context);
        let findings = if is_allowed { (rule.find)(&context) } else { Vec::new() };
        let resume = |subject: &str, responses: &[Response]| rule.resume(&context, subject, responses);
        let tasks = attempts.due(&rule.pacing, findings, resume, view.now_ms);
        check_level(state, rule.pacing.name, &tasks);
        intents.extend(tasks.into_iter().map(|(subject, task)| Intent {
            key: Key { cluster: Some(view.cluster.id.clone()), rule: rule.pacing.name, subject },
            task,
        }));
    }
    intents
}

/// Checks that a rule proposes only changes that the group's feature level allows. Any other would be refused, and
/// retried for as long as an upgrade is held.
fn check_level(state: &State, rule: &str, tasks: &[(String, Task)]) {
    for (_, task) in tasks {
        invariant!(
            !matches!(task, Task::Propose(change) if change.level() > state.feature_level),
            "the rule `{rule}` wants {task:?} at feature level {}",
            state.feature_level
        );
    }
}

/// Returns what should be done now about the group as a whole.
pub fn reconcile_group(state: &State, view: &GroupView<'_>, memory: &mut Memory) -> Vec<Intent> {
    let (datacenters, attempts) = memory.of_group();
    let context = GroupContext { state, view, datacenters };
    let mut intents = Vec::new();
    // The first rule raises the feature level.
    let rules = if state.is_operational() { rules::GROUP_RULES } else { &rules::GROUP_RULES[..1] };
    for rule in rules {
        let resume = |subject: &str, responses: &[Response]| {
            rule.resume?(&context, subject, responses.last()?.clone())
        };
        let tasks = attempts.due(&rule.pacing, (rule.find)(&context), resume, view.now_ms);
        check_level(state, rule.pacing.name, &tasks);
        intents.extend(tasks.into_iter().map(|(subject, task)| Intent {
            key: Key { cluster: None, rule: rule.pacing.name, subject },
            task,
        }));
    }
    intents
}

/// Returns when a cluster should be reconciled again if no log entry and no probe concerns it before. Call it
/// after [`reconcile`].
pub fn next_pass_ms(state: &State, view: &ClusterView<'_>, memory: &Memory) -> u64 {
    let idle_ms = view.now_ms + attention::idle_interval_ms(state, view);
    let soon_ms = view.now_ms + interval_ms(view);
    memory.next_attempt_ms(&view.cluster.id).map_or(idle_ms, |at_ms| at_ms.max(soon_ms).min(idle_ms))
}

/// Returns the interval between the passes over a cluster in which something is happening.
pub fn interval_ms(view: &ClusterView<'_>) -> u64 {
    let cluster = view.cluster;
    let is_below_primary = |source| cluster.primary.as_ref() != Some(source);
    let has_intermediates =
        cluster.members.values().any(|member| member.source.as_ref().is_some_and(is_below_primary));
    // Rules about semi-sync and intermediate sources repair outages, so such clusters are checked more often.
    match has_intermediates
        || cluster.desired.semi_sync.acks().is_some()
        || !cluster.durability.ackers().is_empty()
    {
        true => 200,
        false => 500,
    }
}
