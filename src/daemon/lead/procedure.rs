//! Runs the procedures: drains, returns, drills, reseeds, outside channels, and the end of the sessions on a former primary.
//!
//! A procedure is a record in the log, and a pure function in `core` that derives the next action from that record
//! and from fresh readings. The leader runs one task for each, so the next leader continues where the last one
//! stopped, without the client.

mod announcer;
mod drain;
mod drill;
mod moves;
pub(super) mod outside;
pub mod reseed;
mod rewinder;
mod sessions;

use std::{collections::BTreeMap, time::Duration};

use super::role_changes::RoleChanges;
use crate::base::context::{AbortOnDrop, NodeContext};
use quorate_api::backend::Failure;
use quorate_core::mutant::{Mutant, is_injected};
use quorate_core::{
    plan::sessions::{Duty, duty},
    replicated::{Change, Outcome, State},
};
use quorate_model::server::{ClusterId, ServerId};

/// The first interval between two turns that make no progress. It doubles up to [`Procedure::MAX_INTERVAL`].
const MIN_INTERVAL: Duration = Duration::from_millis(25);

/// One running procedure, as the leader of one term carries it out.
trait Procedure: Send + Sync + 'static {
    const MAX_INTERVAL: Duration = Duration::from_millis(400);

    /// Decides on the next action and performs it. `interval` is how long the loop will wait if that makes no progress.
    fn turn(&mut self, interval: Duration) -> impl Future<Output = Turn> + Send;

    /// Returns whether the log has changed so that a waiting procedure can continue.
    fn is_due(&self) -> bool;
}

/// The result of a turn.
enum Turn {
    Progressed,
    /// The procedure waits for the log or for a server.
    Waiting,
    /// The action is to be tried again. Its outcome may be unknown.
    Retry,
    Ended,
}

/// A task that this node has to run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    Drain(u64),
    Drill(ClusterId, u64),
    Reseed(u64),
    /// The server of this rejoin task may be fit for an automatic reseed.
    AnnounceReseed(u64),
    /// The server of this rejoin task is due for an automatic rewind.
    StartRewind(u64),
    /// Every node saves the errant transactions of a reseed's recipient.
    SaveErrant(u64),
    /// This server was demoted at this log time.
    EndSessions(ServerId, u64),
    OutsideChannel(ClusterId),
}

/// The means of a procedure to change the cluster, as the leader of `term`.
#[derive(Clone)]
struct Leading {
    node: NodeContext,
    changes: RoleChanges,
    term: u64,
}

/// Starts the task that starts and stops this node's work on procedures.
pub(crate) fn start(changes: RoleChanges) {
    changes.node.clone().start(supervise(changes));
}

async fn supervise(changes: RoleChanges) {
    let node = changes.node.clone();
    let (mut leadership, mut applied) = (node.ports.log.leadership(), node.ports.log.applied());
    // The key has the term of the tasks that only a leader runs.
    let mut tasks: BTreeMap<(Task, Option<u64>), AbortOnDrop> = BTreeMap::new();
    loop {
        let now = *leadership.borrow_and_update();
        let due = node.read(|state| {
            due_tasks(state, now.is_leader.then_some(now.term), node.ports.servers.only_observed())
        });
        tasks.retain(|key, _| due.contains(key));
        for key in due {
            if !tasks.contains_key(&key)
                && let Some(task) =
                    spawn(Leading { node: node.clone(), changes: changes.clone(), term: now.term }, &key.0)
            {
                tasks.insert(key, task);
            }
        }
        tokio::select! {
            biased;
            Ok(()) = leadership.changed() => {}
            Ok(()) = applied.changed() => {}
            else => return,
        }
    }
}

fn due_tasks(state: &State, led_term: Option<u64>, only_observes: bool) -> Vec<(Task, Option<u64>)> {
    let saving = state.running_reseeds().filter(|reseed| reseed::needs_saving(reseed));
    let mut due: Vec<_> = saving.map(|reseed| (Task::SaveErrant(reseed.id), None)).collect();
    if led_term.is_some() {
        let drains = state
            .drains
            .values()
            .filter(|drain| {
                drain.is_running() && (Some(drain.term) == led_term || !is_injected(Mutant::DrainAbandoned))
            })
            .map(|drain| Task::Drain(drain.id));
        let drills =
            state.drills.running.iter().map(|(cluster, drill)| Task::Drill(cluster.clone(), drill.record.id));
        let reseeds =
            state.running_reseeds().filter(|_| !only_observes).map(|reseed| Task::Reseed(reseed.id));
        let quarantined = state
            .rejoin_tasks
            .values()
            .filter(|task| !only_observes && state.check_automatic_start(task).is_ok());
        let announcements = quarantined.map(|task| Task::AnnounceReseed(task.id));
        let rewinds = state
            .rejoin_tasks
            .values()
            .filter(|task| !only_observes && state.rewind_to_start(task).is_some());
        let rewinds = rewinds.map(|task| Task::StartRewind(task.id));
        let demoted = state
            .demoted
            .iter()
            .filter(|(server, at_ms)| !only_observes && duty(state, server, **at_ms) != Duty::Later);
        let sessions = demoted.map(|(server, at_ms)| Task::EndSessions(server.clone(), *at_ms));
        due.extend(
            drains
                .chain(drills)
                .chain(reseeds)
                .chain(announcements)
                .chain(rewinds)
                .chain(sessions)
                .chain(state.fed_clusters().cloned().map(Task::OutsideChannel))
                .map(|task| (task, led_term)),
        );
    }
    due
}

fn spawn(leading: Leading, task: &Task) -> Option<AbortOnDrop> {
    let node = leading.node.clone();
    let handle = match task {
        Task::Drain(id) => node.start(run(node.clone(), drain::Runner::new(leading, *id))),
        Task::Drill(cluster, id) => {
            node.start(run(node.clone(), drill::Runner::new(leading, cluster.clone(), *id)))
        }
        Task::Reseed(id) => {
            let worker = reseed::Worker::new(reseed::ReseedContext::new(&node, *id)?, leading.term);
            node.start(run(node.clone(), worker))
        }
        Task::AnnounceReseed(id) => node.start(run(node.clone(), announcer::Announcer::new(leading, *id)?)),
        Task::StartRewind(id) => node.start(run(node.clone(), rewinder::Rewinder::new(leading, *id)?)),
        Task::EndSessions(server, at_ms) => {
            node.start(run(node.clone(), sessions::Runner::new(leading, server.clone(), *at_ms)))
        }
        Task::OutsideChannel(cluster) => {
            node.start(run(node.clone(), outside::Runner::new(leading, cluster.clone())))
        }
        Task::SaveErrant(id) => node.start(reseed::save::run(reseed::ReseedContext::new(&node, *id)?)),
    };
    Some(AbortOnDrop(handle.abort_handle()))
}

/// Runs a procedure until it has ended. The supervisor aborts the task at the end of the term.
async fn run<P: Procedure>(node: NodeContext, mut procedure: P) {
    let (mut applied, mut interval) = (node.ports.log.applied(), MIN_INTERVAL);
    // Nothing is decided before the entries of earlier terms, and of earlier attempts, are applied.
    let mut needs_barrier = true;
    loop {
        needs_barrier = needs_barrier && node.ports.log.read_barrier().await.is_err();
        let turn = if needs_barrier { Turn::Retry } else { procedure.turn(interval).await };
        match turn {
            Turn::Ended => return,
            Turn::Progressed => {
                interval = MIN_INTERVAL;
                continue;
            }
            Turn::Waiting => {
                node.within(interval, async {
                    while !procedure.is_due() && applied.changed().await.is_ok() {}
                })
                .await;
            }
            Turn::Retry => {
                needs_barrier = true;
                node.sleep(interval).await;
            }
        }
        interval = (interval * 2).min(P::MAX_INTERVAL);
    }
}

impl Leading {
    /// Returns the log time as this leader would stamp it.
    fn log_now_ms(&self, state: &State) -> u64 {
        self.node.group.log_now_ms(self.term).unwrap_or(0).max(state.log_time_ms)
    }

    /// Commits a change on behalf of the operator `by`.
    async fn commit(&self, change: Change, by: &str, request_id: Option<String>) -> Result<(), Failure> {
        match self
            .node
            .group
            .propose(self.term, change, by, request_id)
            .await
            .map(|committed| committed.outcome)
        {
            Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::Unknown(error.to_string())),
        }
    }
}

impl From<Result<(), Failure>> for Turn {
    fn from(result: Result<(), Failure>) -> Self {
        match result {
            Ok(()) => Self::Progressed,
            Err(error) => {
                tracing::debug!(%error, "a step of a procedure will be retried");
                Self::Retry
            }
        }
    }
}
