//! Runs `core::reconcile` while this node is the leader. It schedules the passes (one evaluation of all rules
//! for a cluster or the group) on the fleet thread, hands the tasks that they request to [`runner`], and feeds
//! every outcome back. It makes no decision itself.

mod runner;
mod tasks;

use futures::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet};

use self::{runner::Work, tasks::Worker};
use crate::{
    base::{
        context::{AbortOnDrop, NodeContext},
        group::SYSTEM_USER,
    },
    observe::observer::{ObserverHandle, ProbeSnapshot},
};
use quorate_core::{
    operation::failure_streaks::Activity,
    reconcile::{self, ClusterView, Failure, GroupView, Intent, Key, Memory, Outcome, Task, rules::Report},
    replicated::state::FEATURE_LEVEL,
    replicated::{Change, Changed, EventKind, command::StartRecovery},
};
use quorate_model::server::ClusterId;

/// The interval between two passes over the group's rules.
const GROUP_INTERVAL_MS: u64 = 500;
/// The interval until the feature level is raised. It is shorter because a new group waits for that.
const STARTUP_INTERVAL_MS: u64 = 100;
/// How long a pass is postponed while the observer is behind the log.
const OBSERVER_INTERVAL_MS: u64 = 10;
/// How long a pass waits after a probe has seen a change, so that one pass covers several probes.
const PROBE_DELAY_MS: u64 = 50;
/// The delay of the pass after a task, whose result the probes have to show first.
const TASK_DELAY_MS: u64 = 200;
/// Timed passes are due at multiples of this, so that one wake-up serves many clusters.
const GRID_MS: u64 = 25;
/// The number of clusters that are scheduled for each millisecond when all have to be reconciled.
const CLUSTERS_PER_MS: u64 = 2;

/// The number of full passes that run together before the probes get their turn.
const PASSES_PER_TURN: usize = 64;

/// What a pass evaluates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Group,
    Cluster(ClusterId),
    /// Only the rule for a cluster's probe write.
    WriteProbe(ClusterId),
}

/// When each scope is reconciled next.
#[derive(Default)]
struct Schedule {
    queue: BTreeSet<(u64, Scope)>,
    due_ms: BTreeMap<Scope, u64>,
}

impl Schedule {
    /// Schedules a pass, unless an earlier one is scheduled.
    fn add(&mut self, scope: Scope, at_ms: u64) {
        if let Some(before_ms) = self.due_ms.get(&scope).copied() {
            if before_ms <= at_ms {
                return;
            }
            self.queue.remove(&(before_ms, scope.clone()));
        }
        self.due_ms.insert(scope.clone(), at_ms);
        self.queue.insert((at_ms, scope));
    }

    /// Schedules a pass for the first point of the grid that is not before `at_ms`.
    fn add_timed(&mut self, scope: Scope, at_ms: u64) {
        self.add(scope, at_ms.next_multiple_of(GRID_MS));
    }

    fn cancel(&mut self, scope: Scope) {
        if let Some(at_ms) = self.due_ms.remove(&scope) {
            self.queue.remove(&(at_ms, scope));
        }
    }

    fn next_ms(&self) -> Option<u64> {
        self.queue.first().map(|(at_ms, _)| *at_ms)
    }

    fn take_due(&mut self, now_ms: u64) -> Option<Scope> {
        self.next_ms().filter(|at_ms| *at_ms <= now_ms)?;
        let (_, scope) = self.queue.pop_first()?;
        self.due_ms.remove(&scope);
        Some(scope)
    }
}

struct Reconciler {
    worker: Worker,
    memory: Memory,
    schedule: Schedule,
    /// The log index up to which changed clusters have been scheduled; `None` at the start of the term.
    seen_index: Option<u64>,
    runner: mpsc::UnboundedSender<Work>,
    outcomes: mpsc::UnboundedSender<(Key, Outcome)>,
    /// The tasks that only read servers. They run on the fleet thread, because each logs in.
    reads: JoinSet<()>,
}

/// Asks the leader to start a switchover.
pub(crate) type StartSwitchover =
    Arc<dyn Fn(Box<StartRecovery>) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// Reconciles until the task is aborted, which the leader does when its term ends. Running intents are
/// aborted with it.
pub(crate) async fn run(
    context: NodeContext,
    observer: ObserverHandle,
    switch_over: StartSwitchover,
    term: u64,
) {
    // Until the earlier terms' entries are applied, the fence of a recovery would pass for an operator's change.
    while context.ports.log.read_barrier().await.is_err() {
        context.sleep(Duration::from_millis(STARTUP_INTERVAL_MS)).await;
    }
    let worker = Worker::new(context.clone(), observer, switch_over, term);
    let (outcomes, ended) = mpsc::unbounded_channel();
    let (runner, work) = mpsc::unbounded_channel();
    let reconciler = Reconciler {
        worker: worker.clone(),
        memory: Memory::default(),
        schedule: Schedule::default(),
        seen_index: None,
        runner,
        outcomes: outcomes.clone(),
        reads: JoinSet::new(),
    };
    let _passes = AbortOnDrop(context.start_on_fleet_thread(reconciler.run(ended)).abort_handle());
    runner::run(worker, work, outcomes).await;
}

impl Reconciler {
    async fn run(mut self, mut ended: mpsc::UnboundedReceiver<(Key, Outcome)>) {
        let context = self.worker.context.clone();
        let mut applied = context.ports.log.applied();
        let mut probed = self.worker.observer.subscribe_to_changes();
        self.schedule.add(Scope::Group, 0);
        self.schedule_changed();
        loop {
            // Passes that become due meanwhile wait for the next turn, so that outcomes are not starved.
            let began_ms = context.now_ms();
            let mut full_passes = 0;
            while let Some(scope) = self.schedule.take_due(began_ms) {
                match scope {
                    Scope::Group => self.group_pass(),
                    Scope::Cluster(id) => {
                        // Waiting for the observer's turn lets the probes run. On a busy thread that takes
                        // long, so waiting before every pass would starve the reconciler.
                        let snapshot = match full_passes % PASSES_PER_TURN {
                            0 => self.worker.observer.snapshot(id.clone()).await,
                            _ => self.worker.observer.latest(&id),
                        };
                        full_passes += 1;
                        self.cluster_pass(id, snapshot, true);
                    }
                    Scope::WriteProbe(id) => self.write_probe_pass(id),
                }
            }
            while self.reads.try_join_next().is_some() {}
            let next_ms = self.schedule.next_ms();
            let wait_ms = next_ms.map_or(GROUP_INTERVAL_MS, |at_ms| at_ms.saturating_sub(context.now_ms()));
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => self.schedule_changed(),
                Some((key, outcome)) = ended.recv() => self.finish(key, outcome),
                Some(id) = probed.recv() => self.schedule_probed(id),
                () = async { context.sleep(Duration::from_millis(wait_ms)).await } => {}
            }
            while let Ok((key, outcome)) = ended.try_recv() {
                self.finish(key, outcome);
            }
            while let Ok(id) = probed.try_recv() {
                self.schedule_probed(id);
            }
        }
    }

    /// Schedules the clusters that new log entries changed. A cluster in a recovery is left alone until that
    /// ends.
    fn schedule_changed(&mut self) {
        let context = &self.worker.context;
        let now_ms = context.now_ms();
        context.read(|state| {
            match self.seen_index.map_or(Changed::All, |index| state.changed_since(index)) {
                Changed::All => {
                    for (position, id) in (0..).zip(state.clusters.keys()) {
                        self.schedule.add(Scope::Cluster(id.clone()), now_ms + position / CLUSTERS_PER_MS);
                    }
                }
                Changed::Clusters(changed) => {
                    let is_idle =
                        |id: &ClusterId| state.clusters.get(id).is_none_or(|c| c.active_recovery.is_none());
                    for id in changed.into_iter().filter(is_idle) {
                        self.schedule.add(Scope::Cluster(id), now_ms);
                    }
                }
            }
            self.seen_index = Some(state.last_change_index());
        });
    }

    fn schedule_probed(&mut self, id: ClusterId) {
        self.schedule.add(Scope::Cluster(id), self.worker.context.now_ms() + PROBE_DELAY_MS);
    }

    /// Evaluates a cluster's probe write, unless its primary is too busy to need one.
    fn write_probe_pass(&mut self, id: ClusterId) {
        let (observer, now_ms) = (&self.worker.observer, self.worker.context.now_ms());
        match observer.views().write_interval_if_busy(&id, now_ms) {
            Some(interval_ms) => self.schedule.add_timed(Scope::WriteProbe(id), now_ms + interval_ms),
            None => {
                let snapshot = observer.latest(&id);
                self.cluster_pass(id, snapshot, false);
            }
        }
    }

    /// Evaluates all of a cluster's rules if `is_full`, and otherwise only its probe write.
    fn cluster_pass(&mut self, id: ClusterId, snapshot: Option<ProbeSnapshot>, is_full: bool) {
        let snapshot = snapshot.unwrap_or_default();
        if is_full {
            self.memory.note_hung_up(&id, self.worker.observer.views().hung_up(&id));
        }
        let context = &self.worker.context;
        let (node, now_ms) = (context.node_id(), context.now_ms());
        let intents = context.read(|state| {
            let Some(cluster) = state.clusters.get(&id) else {
                self.memory.forget(&id);
                return Vec::new();
            };
            if snapshot.is_behind(state, cluster) {
                self.schedule.add(Scope::Cluster(id), now_ms + OBSERVER_INTERVAL_MS);
                return Vec::new();
            }
            let view = ClusterView {
                cluster,
                observations: &snapshot.observations,
                watermarks: &snapshot.sets.marks,
                moving: &snapshot.moving,
                changed_ms: snapshot.shape_since_ms,
                is_settling: snapshot.settles,
                now_ms,
                node,
                term: self.worker.term,
                own_name: SYSTEM_USER,
            };
            let write_interval_ms = state.policy_of(&id).write_probe_interval_ms;
            if write_interval_ms > 0 {
                self.schedule.add_timed(Scope::WriteProbe(id.clone()), now_ms + write_interval_ms);
            }
            if !is_full {
                return reconcile::reconcile_write_probe(state, &view, &mut self.memory);
            }
            let intents = reconcile::reconcile(state, &view, &mut self.memory);
            self.schedule.add_timed(Scope::Cluster(id), reconcile::next_pass_ms(state, &view, &self.memory));
            intents
        });
        intents.into_iter().for_each(|intent| self.start(intent));
    }

    fn group_pass(&mut self) {
        let context = self.worker.context.clone();
        let (membership, now_ms) = (context.ports.log.membership(), context.now_ms());
        let placed =
            membership.nodes.iter().filter_map(|(node, info)| Some((*node, info.datacenter.clone()?)));
        let view = GroupView {
            node: context.node_id(),
            voters: &membership.voters,
            datacenters: &placed.collect(),
            log_now_ms: context.group.log_now_ms(self.worker.term),
            now_ms,
        };
        let holds = context.ports.host.holds_upgrade();
        let (intents, is_starting) = context.read(|state| {
            let is_starting = !state.is_operational() || !holds && state.feature_level < FEATURE_LEVEL;
            (reconcile::reconcile_group(state, &view, &mut self.memory), is_starting)
        });
        self.schedule
            .add(Scope::Group, now_ms + if is_starting { STARTUP_INTERVAL_MS } else { GROUP_INTERVAL_MS });
        intents.into_iter().for_each(|intent| self.start(intent));
    }

    fn start(&mut self, intent: Intent) {
        if matches!(
            intent.task,
            Task::Read(_) | Task::Query { .. } | Task::ListBinlogs(_) | Task::Examine(..) | Task::Refresh(_)
        ) {
            self.reads.spawn(
                self.worker.context.task(self.worker.clone().carry_out(intent, self.outcomes.clone())),
            );
        } else {
            let _ = self.runner.send(Work::Intent(intent));
        }
    }

    fn finish(&mut self, key: Key, outcome: Outcome) {
        let now_ms = self.worker.context.now_ms();
        // A rule continues with its response at once.
        let is_response = matches!(outcome, Outcome::Answered(_));
        match key.cluster.clone() {
            Some(id) if key.is_write_probe() => {
                let interval_ms =
                    self.worker.context.read(|state| state.policy_of(&id).write_probe_interval_ms);
                self.schedule.cancel(Scope::WriteProbe(id.clone()));
                self.schedule.add_timed(Scope::WriteProbe(id), now_ms + interval_ms);
            }
            Some(id) if is_response => self.schedule.add(Scope::Cluster(id), now_ms),
            Some(id) => self.schedule.add_timed(Scope::Cluster(id), now_ms + TASK_DELAY_MS),
            None if is_response => self.schedule.add(Scope::Group, now_ms),
            None => {}
        }
        match &outcome {
            Outcome::Done => self.worker.context.record_attempt(activity(&key), now_ms, None),
            Outcome::Failed(why) => self.worker.context.record_attempt(activity(&key), now_ms, Some(why)),
            Outcome::Answered(_) | Outcome::Postponed => {}
        }
        if let Some(failure) = self.memory.record_outcome(&key, outcome, now_ms) {
            if failure.report == Report::Alert {
                self.worker.context.set_failure_reported(&activity(&key));
            }
            self.report(key, failure);
        }
    }

    fn report(&mut self, Key { cluster, subject, .. }: Key, Failure { report, text }: Failure) {
        let name = cluster.as_ref().map_or("", |id| id.0.as_str());
        match report {
            Report::Info => tracing::info!(cluster = name, subject, "{text}"),
            Report::Warning | Report::Alert => tracing::warn!(cluster = name, subject, "{text}"),
        }
        if report == Report::Alert {
            let server = Some(subject).filter(|subject| !subject.is_empty());
            let note = Change::Note { kind: EventKind::Alert, cluster, server, text };
            let _ = self.runner.send(Work::Alert(note));
        }
    }
}

/// Returns the activity under which the attempts of a rule are counted.
fn activity(Key { cluster, rule, subject }: &Key) -> Activity {
    let server = Some(subject.clone()).filter(|subject| !subject.is_empty());
    Activity { cluster: cluster.clone(), server, goal: (*rule).to_owned() }
}
