//! Checks that sinks select events that exist, and lists what policy expects of the nodes' files.

use std::collections::BTreeMap;

use crate::replicated::{EventKind, State};
use quorate_model::{
    sinks::{ChangeKind, ChangeOutcome, Destination, Sink},
    suggest::similar_names,
};

/// Validates the selections of the sinks. It runs before a policy is proposed, because a later release may
/// know more events.
pub fn check(sinks: &BTreeMap<String, Sink>) -> Result<(), String> {
    for (name, sink) in sinks {
        let kinds = sink.events.iter().map(|event| event_kind(name, event));
        let events: Vec<EventKind> = kinds.collect::<Result<_, _>>()?;
        let error_text = |why: String| format!("policy key `sinks`, entry `{name}`: {why}");
        if matches!(sink.to, Destination::Store(_)) && sink.uses_hook_selection() {
            return Err(error_text(
                "a store always holds the current primary, so it takes no `kinds` or `outcome`".into(),
            ));
        }
        check_selection(&events, &sink.kinds, sink.outcome).map_err(error_text)?;
        for hook in sink.hooks() {
            let error_text = |why: String| error_text(format!("hook `{}`: {why}", hook.command));
            if let Some(event) = hook.events.iter().find(|event| !sink.events.contains(event)) {
                return Err(error_text(format!("event `{event}` is not among the sink's `events`")));
            }
            let is_selected =
                |event: &EventKind| hook.events.is_empty() || hook.events.contains(&event.name());
            let events: Vec<EventKind> = events.iter().copied().filter(is_selected).collect();
            check_selection(&events, &hook.kinds, hook.outcome).map_err(error_text)?;
        }
    }
    Ok(())
}

fn event_kind(sink: &str, event: &str) -> Result<EventKind, String> {
    EventKind::ALL.into_iter().find(|kind| kind.name() == event).ok_or_else(|| {
        let suggestions = similar_names(event, EventKind::ALL.into_iter().map(EventKind::name));
        let hint = if suggestions.is_empty() {
            String::new()
        } else {
            format!("; did you mean {}?", suggestions.join(", "))
        };
        format!("policy key `sinks`: unknown event kind `{event}` for sink `{sink}`{hint}")
    })
}

/// Refuses a kind or an outcome that none of the selected events can have.
fn check_selection(
    events: &[EventKind],
    kinds: &[ChangeKind],
    outcome: Option<ChangeOutcome>,
) -> Result<(), String> {
    use EventKind::*;
    let needs = |what: &str, any_of: &[EventKind]| match events.iter().any(|event| any_of.contains(event)) {
        true => Ok(()),
        false => {
            let names: Vec<String> = any_of.iter().map(|event| event.name()).collect();
            Err(format!("{what} never matches unless `events` has one of: {}", names.join(", ")))
        }
    };
    for kind in kinds {
        match kind {
            ChangeKind::Detection => needs("kind `detection`", &[FailureDetected]),
            ChangeKind::IntermediateSource => {
                needs("kind `intermediate_source`", &[OperationStarted, OperationUndoing, OperationEnded])
            }
            _ => needs(
                "a kind of failover or switchover",
                &[RecoveryStarted, TakenOver, Decided, Intent, Published, Undoing, RecoveryEnded, Blocked],
            ),
        }?;
    }
    match outcome {
        Some(ChangeOutcome::Succeeded) => needs("`outcome`", &[Published, RecoveryEnded, OperationEnded]),
        Some(ChangeOutcome::Failed) => needs("outcome `failed`", &[RecoveryEnded, OperationEnded]),
        None => Ok(()),
    }
}

/// Returns each command, webhook and store that policy names, with a description of the entry that names it.
pub fn required(state: &State) -> Vec<(Destination, String)> {
    let mut all = Vec::new();
    for (name, sink) in &state.policy.sinks {
        let commands = sink.hooks().iter().map(|hook| Destination::Command(hook.command.clone()));
        let single = sink.hooks().is_empty().then(|| sink.to.clone());
        all.extend(commands.chain(single).map(|to| (to, format!("sink `{name}`"))));
    }
    let of_clusters = state.cluster_policies.values().map(|own| &own.effective);
    for policy in [&state.policy].into_iter().chain(of_clusters) {
        let first = policy.ask_first.iter().map(|hook| (&hook.command, "ask_first"));
        for (command, key) in first.chain(policy.pre_hooks.iter().map(|hook| (&hook.command, "pre_hooks"))) {
            let entry = (Destination::Command(command.clone()), format!("policy key `{key}`"));
            if !all.contains(&entry) {
                all.push(entry);
            }
        }
    }
    all
}
