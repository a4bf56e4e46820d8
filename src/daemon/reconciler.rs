//! Runs `core::reconcile` while this node is the leader. It schedules the passes (one evaluation of all rules
//! for a cluster or the group), runs the tasks that they request, and feeds every outcome back. It makes no
//! decision itself.

mod tasks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet};

use self::tasks::Worker;
use super::{context::NodeContext, group::SYSTEM_USER, leader::LeaderHandle, observer::ObserverHandle};
use crate::{
    core::{
        reconcile::{self, ClusterView, Failure, GroupView, Intent, Key, Memory, Outcome, rules::Report},
        replicated::{Change, EventKind},
    },
    model::server::ClusterId,
};

/// The interval between two passes over the group's rules.
const GROUP_INTERVAL_MS: u64 = 500;
/// The interval until the feature level is raised. It is shorter because a new group waits for that.
const STARTUP_INTERVAL_MS: u64 = 100;
/// How long a pass is postponed while the observer is behind the log.
const OBSERVER_INTERVAL_MS: u64 = 10;

/// A cluster, or `None` for the group.
type Scope = Option<ClusterId>;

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
    /// The log index of the last event that was used for scheduling.
    seen_index: u64,
    outcomes: mpsc::UnboundedSender<(Key, Outcome)>,
    running: JoinSet<()>,
}

/// Reconciles until the task is aborted, which the leader does when its term ends. Running intents are
/// aborted with it.
pub(super) async fn run(context: NodeContext, observer: ObserverHandle, leader: LeaderHandle, term: u64) {
    let mut applied = context.ports.log.applied();
    let (outcomes, mut ended) = mpsc::unbounded_channel();
    let mut this = Reconciler {
        worker: Worker::new(context.clone(), observer, leader, term),
        memory: Memory::default(),
        schedule: Schedule::default(),
        seen_index: context.ports.log.applied_now(),
        outcomes,
        running: JoinSet::new(),
    };
    this.schedule.add(None, 0);
    loop {
        while let Some(scope) = this.schedule.take_due(context.now_ms()) {
            match scope {
                Some(id) => this.cluster_pass(id).await,
                None => this.group_pass(),
            }
        }
        while this.running.try_join_next().is_some() {}
        let wait_ms =
            this.schedule.next_ms().map_or(GROUP_INTERVAL_MS, |at_ms| at_ms.saturating_sub(context.now_ms()));
        tokio::select! {
            biased;
            Some((key, outcome)) = ended.recv() => this.finish(key, outcome),
            Ok(()) = applied.changed() => this.schedule_changed(),
            () = context.sleep(Duration::from_millis(wait_ms)) => {}
        }
    }
}

impl Reconciler {
    /// Schedules the clusters that new log entries changed. A cluster in a recovery is left alone until that
    /// ends.
    fn schedule_changed(&mut self) {
        let (context, seen_index) = (&self.worker.context, self.seen_index);
        let (changed, newest): (BTreeSet<ClusterId>, u64) = context.read(|state| {
            let events = state.audit.iter().rev().take_while(|entry| entry.index > seen_index);
            let clusters = events.filter_map(|entry| state.clusters.get(entry.cluster.as_ref()?));
            let idle = clusters.filter(|cluster| cluster.slot.is_none()).map(|cluster| cluster.id.clone());
            (idle.collect(), state.audit.back().map_or(0, |entry| entry.index))
        });
        self.seen_index = newest.max(seen_index);
        let now_ms = context.now_ms();
        changed.into_iter().for_each(|id| self.schedule.add(Some(id), now_ms));
    }

    async fn cluster_pass(&mut self, id: ClusterId) {
        let context = self.worker.context.clone();
        let snapshot = self.worker.observer.snapshot(id.clone()).await.unwrap_or_default();
        let (node, now_ms) = (context.node_id(), context.now_ms());
        let pass = context.read(|state| {
            let cluster = state.clusters.get(&id)?;
            if snapshot.is_behind(state, cluster) {
                return Some((Vec::new(), OBSERVER_INTERVAL_MS));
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
            Some((reconcile::reconcile(state, &view, &mut self.memory), reconcile::interval_ms(&view)))
        });
        let Some((intents, interval_ms)) = pass else { return };
        self.schedule.add(Some(id), now_ms + interval_ms);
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
        let offered_level = context.offered_level();
        let (intents, is_starting) = context.read(|state| {
            // Schedule the clusters that existed before this term, and any whose events were trimmed before
            // they were seen.
            let unscheduled = state.clusters.keys().map(|id| Some(id.clone()));
            let unscheduled: Vec<Scope> =
                unscheduled.filter(|scope| !self.schedule.due_ms.contains_key(scope)).collect();
            unscheduled.into_iter().for_each(|scope| self.schedule.add(scope, now_ms));
            let is_starting = state.feature_level < offered_level;
            (reconcile::reconcile_group(state, &view, &mut self.memory), is_starting)
        });
        self.schedule.add(None, now_ms + if is_starting { STARTUP_INTERVAL_MS } else { GROUP_INTERVAL_MS });
        intents.into_iter().for_each(|intent| self.start(intent));
    }

    fn start(&mut self, Intent { key, task }: Intent) {
        let (worker, outcomes) = (self.worker.clone(), self.outcomes.clone());
        self.running.spawn(self.worker.context.task(async move {
            let outcome = worker.perform(key.cluster.as_ref(), task).await;
            let _ = outcomes.send((key, outcome));
        }));
    }

    fn finish(&mut self, key: Key, outcome: Outcome) {
        let now_ms = self.worker.context.now_ms();
        // A rule continues with its response at once. Any other change is seen with its log entry or at the
        // next pass.
        if matches!(outcome, Outcome::Answered(_)) {
            self.schedule.add(key.cluster.clone(), now_ms);
        }
        if let Some(failure) = self.memory.finish(&key, outcome, now_ms) {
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
            let worker = self.worker.clone();
            self.running.spawn(self.worker.context.task(async move { drop(worker.propose(note).await) }));
        }
    }
}
