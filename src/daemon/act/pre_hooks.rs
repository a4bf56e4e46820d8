//! Runs the hooks that the policy requires before a change. The leader task schedules those of an automatic
//! failover itself (`leader::hooks`), so that its loop never waits for one.

use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _};

use crate::base::{context::NodeContext, group::SYSTEM_USER, ports::HookResult};
use quorate_core::{
    publish::pre_hooks::{self, HookTrigger},
    refusal::Refusal,
    replicated::{Change, Command, EventKind, Outcome, State},
    structure::Cluster,
};
use quorate_model::{
    server::ClusterId,
    sinks::{ChangeKind, PreHook, Unanswered},
};

/// Runs the pre-hooks of a change that is about to be proposed, in order, and returns the first veto.
///
/// No hook runs for a change that the state would refuse: a hook that fences must not stop a primary which
/// then is not replaced.
pub async fn run_all(context: &NodeContext, term: u64, change: &Change) -> Result<(), Refusal> {
    let Some((id, trigger)) = HookTrigger::of_change(change) else { return Ok(()) };
    let Some(cluster) = context.read(|state| state.clusters.get(id).cloned()) else { return Ok(()) };
    if context.ports.servers.only_observed() {
        return Ok(());
    }
    let source_detection = (trigger.kind == ChangeKind::IntermediateSource).then(|| trigger.detection());
    if let Some(note) =
        source_detection.as_ref().and_then(|detection| detection_event(context, &cluster, detection))
    {
        commit(context, term, note).await;
    }
    let mut hooks = Vec::new();
    for trigger in source_detection.iter().chain([&trigger]) {
        let selected = context.read(|state| pre_hooks::selected(state, id, trigger.kind));
        hooks.extend(selected.into_iter().map(|hook| (hook, trigger)));
    }
    if !hooks.is_empty() {
        context.read(|state| dry_run(state, change, context.node_id(), term))?;
    }
    for (hook, trigger) in hooks {
        let result = run(context, &hook, &cluster, trigger).await;
        if let Some(alert) = evaluate(&hook, trigger.kind, id, result)? {
            commit(context, term, alert).await;
        }
    }
    Ok(())
}

/// Applies the change to a copy of the state, and returns the refusal if there is one.
fn dry_run(state: &State, change: &Change, node: u64, term: u64) -> Result<(), Refusal> {
    let (at_ms, by, change) = (state.log_time_ms, SYSTEM_USER.to_owned(), change.clone());
    let command = Command { at_ms, wall_ms: 0, node, term, by, request_id: None, change };
    match state.clone().apply_entry(u64::MAX, &command) {
        Outcome::Refused(refusal) => Err(refusal),
        _ => Ok(()),
    }
}

async fn commit(context: &NodeContext, term: u64, note: Change) {
    if let Err(error) = context.group.propose(term, note, SYSTEM_USER, None).await {
        tracing::info!(%error, "could not commit the event about a pre-hook");
    }
}

/// Returns the `failure_detected` event, if a sink selects it. Otherwise it would only lengthen the failover.
pub(crate) fn detection_event(
    context: &NodeContext,
    cluster: &Cluster,
    detection: &HookTrigger,
) -> Option<Change> {
    let kind = EventKind::FailureDetected;
    let is_selected =
        context.read(|state| state.policy.sinks.values().any(|sink| sink.events.contains(&kind.name())));
    is_selected.then(|| Change::Note {
        kind,
        cluster: Some(cluster.id.clone()),
        server: detection.address(cluster),
        text: detection.text(cluster),
    })
}

/// Runs one hook within its timeout.
pub fn run(
    context: &NodeContext,
    hook: &PreHook,
    cluster: &Cluster,
    trigger: &HookTrigger,
) -> BoxFuture<'static, HookResult> {
    let host = &context.ports.host;
    let input = context.read(|state| trigger.input(state, cluster, host.wall_ms()));
    tracing::info!(cluster = %cluster.id, command = hook.command, event = input.event.kind, "running a pre-hook");
    let (context, running, timeout_ms) = (context.clone(), host.ask(&hook.command, input), hook.timeout_ms);
    async move {
        let result = context.within(Duration::from_millis(timeout_ms), running).await;
        result.unwrap_or_else(|| HookResult::Nothing(format!("timed out after {timeout_ms} ms")))
    }
    .boxed()
}

/// Returns the veto of a hook, or else the alert to record if the change continues although the hook failed.
pub fn evaluate(
    hook: &PreHook,
    kind: ChangeKind,
    cluster: &ClusterId,
    result: HookResult,
) -> Result<Option<Change>, Refusal> {
    let command = &hook.command;
    let veto = |why| Err(Refusal::Vetoed { by: command.clone(), why });
    let text = match result {
        HookResult::Yes => return Ok(None),
        HookResult::No(why) | HookResult::Nothing(why) if kind == ChangeKind::Detection => {
            format!("detection hook `{command}` failed: {why}")
        }
        HookResult::No(why) => return veto(why),
        HookResult::Nothing(why) if hook.unanswered == Unanswered::Refuse => {
            return veto(format!("{why}, and the policy refuses the change when a hook gives no result"));
        }
        HookResult::Nothing(why) => {
            format!("pre-hook `{command}` gave no result: {why}; the policy allows the change to continue")
        }
    };
    tracing::warn!(%cluster, "{text}");
    Ok(Some(Change::Note { kind: EventKind::Alert, cluster: Some(cluster.clone()), server: None, text }))
}
