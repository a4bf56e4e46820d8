//! Runs the reconciler's tasks that use the log or the executor. It lives on the control thread, so the end of
//! a term stops these tasks at once, however busy the fleet thread is.

use std::{collections::VecDeque, time::Duration};

use tokio::{sync::mpsc, task::JoinSet};

use super::tasks::Worker;
use quorate_core::{
    plan::admission::needs_place,
    reconcile::{Intent, Key, Outcome, Task},
    replicated::Change,
    step::Action,
};

/// The number of routine steps that may start together.
const ROUTINE_BURST: u64 = 32;
/// The interval between further routine steps.
const ROUTINE_INTERVAL_MS: u64 = 10;
/// How long routine steps wait while failovers are running.
const FAILOVER_PAUSE_MS: u64 = 200;

/// Work for the control thread.
pub(super) enum Work {
    Intent(Intent),
    /// An alert about a failure, whose outcome is not needed.
    Alert(Change),
}

/// Returns whether a task logs in to a server for something that can wait. A new term or a large discovery has
/// such a task for every server or cluster.
fn is_routine(task: &Task) -> bool {
    matches!(task, Task::Run { step, .. } if matches!(step.action, Action::KillPredecessors | Action::Mark { .. }))
}

/// Runs the work that arrives, and sends back the outcomes of the intents.
pub(super) async fn run(
    worker: Worker,
    mut work: mpsc::UnboundedReceiver<Work>,
    outcomes: mpsc::UnboundedSender<(Key, Outcome)>,
) {
    let context = worker.context.clone();
    let (mut running, mut routine) = (JoinSet::new(), VecDeque::new());
    // The time until which routine steps have used up their rate, and the time at which the next may start.
    let (mut used_until_ms, mut next_ms) = (0, 0_u64);
    loop {
        let wait = Duration::from_millis(next_ms.saturating_sub(context.now_ms()));
        let intent = tokio::select! {
            biased;
            received = work.recv() => match received {
                Some(Work::Intent(intent)) if is_routine(&intent.task) => {
                    routine.push_back(intent);
                    None
                }
                Some(Work::Intent(intent)) => Some(intent),
                Some(Work::Alert(note)) => {
                    let worker = worker.clone();
                    running.spawn(context.task(async move { drop(worker.propose(note).await) }));
                    None
                }
                None => return,
            },
            () = async { context.sleep(wait).await }, if !routine.is_empty() => None,
        };
        while running.try_join_next().is_some() {}
        let now_ms = context.now_ms();
        let due = if now_ms >= next_ms { routine.pop_front() } else { None };
        if due.is_some() {
            used_until_ms = now_ms.max(used_until_ms) + ROUTINE_INTERVAL_MS;
            next_ms = match context.read(|state| state.running_recoveries().any(needs_place)) {
                true => now_ms + FAILOVER_PAUSE_MS,
                false => used_until_ms.saturating_sub(ROUTINE_BURST * ROUTINE_INTERVAL_MS),
            };
            if routine.is_empty() {
                routine.shrink_to_fit();
            }
        }
        for intent in intent.into_iter().chain(due) {
            running.spawn(context.task(worker.clone().carry_out(intent, outcomes.clone())));
        }
    }
}
