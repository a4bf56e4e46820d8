//! Probes every server, keeps an observation of each, and forms this node's verdict on each cluster's
//! primary.
//!
//! A single task on the fleet thread changes this state. It works in turns. A turn handles everything that is
//! waiting when it begins: changes of the replicated state, probe results, requests, and the clusters whose
//! primary is overdue. So no kind of input can starve another, and no verdict ignores a queued response.
//!
//! Each cluster has its own lock, so that other threads can read it without waiting for the task. The
//! replicated state is never read under that lock.

pub(crate) mod catch_up;
mod cluster_watch;
mod early_probe;
mod follow;
mod handle;
pub(crate) mod inherited;
mod judge;
mod probes;
pub(crate) mod problem_cache;
pub(crate) mod reach;
pub(crate) mod readiness;
mod record;
mod stall;
mod suspicion;
#[cfg(test)]
mod tests;
pub mod watch;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures::future::{BoxFuture, Fuse, FusedFuture as _, FutureExt as _};
use tokio::{
    sync::{
        mpsc::{self, error::TrySendError},
        watch as watch_channel,
    },
    time::Instant,
};

pub use self::handle::{
    Input, ObserverEvent, ObserverHandle, ProbeSnapshot, PublishedSnapshot, SETTLED_MS, Snapshots,
};
use self::{
    cluster_watch::{ClusterWatch, SharedWatch},
    stall::StallHistory,
};
use crate::base::{context::NodeContext, lookup::LookupTable};
use quorate_core::analysis::repairable;
use quorate_model::{
    policy::Policy,
    server::{ClusterId, ServerId},
};
use quorate_probe::ProbeEvent;

/// The amount that a restarted node adds to its highest logged sequence number, to exceed every number it may
/// have used before.
pub const RESTART_GAP: u64 = 1_000_000;
/// Capacity of the probe result channel. Probers wait when it is full.
const PROBE_CAPACITY: usize = 4_096;
/// Capacity of the request channel.
const INPUT_CAPACITY: usize = 1_024;

struct Observer {
    context: NodeContext,
    probes: mpsc::Sender<ProbeEvent>,
    inputs: mpsc::Sender<Input>,
    reporter: mpsc::Sender<ObserverEvent>,
    /// The events for which the reporter's channel had no room. They are sent at the end of the turn.
    unsent: VecDeque<ObserverEvent>,
    watches: BTreeMap<ClusterId, SharedWatch>,
    /// The cluster of each watched server.
    watch_by_server: LookupTable<ServerId, SharedWatch>,
    /// The number of clusters that were ever watched.
    watch_count: u64,
    /// The clusters by the time of their next evaluation and their serial number.
    due: BTreeMap<(u64, u64), SharedWatch>,
    views: Snapshots,
    /// The log index up to which the replicated state has been followed.
    followed_index: Option<u64>,
    /// The policies that were copied last. Clusters with equal policies share the copies.
    last_policies: [Arc<Policy>; 2],
    /// The sequence numbers of this process's verdicts begin here.
    first_sequence: u64,
    sequence: u64,
    /// When the healthy verdicts are next renewed.
    renew_at_ms: u64,
    /// The serial numbers of the clusters whose healthy verdict is outdated, but was not withdrawn.
    withheld: BTreeSet<u64>,
    /// The start of the current turn, on the monotonic clock.
    now_ms: u64,
    /// The start of the current turn, on the clock of probe events.
    instant: Instant,
    /// The start of the current turn, on CLOCK_BOOTTIME. Verdicts are dated with it.
    boottime_ms: u64,
    /// The machine's total suspended time as of this turn.
    suspended_ms: u64,
    /// The total time for which the fleet thread has stalled.
    total_stall_ms: watch_channel::Receiver<u64>,
    /// The part of that total which has been handled.
    handled_stall_ms: u64,
    /// The control thread's total, as of the last stall that was handled.
    control_stall_ms: u64,
    stalls: StallHistory,
    /// When observations were last discarded after a stall.
    discarded_ms: Option<u64>,
}

/// Starts the observer task.
pub fn observe(context: NodeContext, out: mpsc::Sender<ObserverEvent>) -> ObserverHandle {
    let (inputs, inbox) = mpsc::channel(INPUT_CAPACITY);
    let (probes, probe_results) = mpsc::channel(PROBE_CAPACITY);
    let views = Snapshots::default();
    let first_sequence = first_sequence(&context);
    let observer = Observer {
        context: context.clone(),
        probes,
        inputs: inputs.clone(),
        reporter: out,
        unsent: VecDeque::new(),
        watches: BTreeMap::new(),
        watch_by_server: LookupTable::new(),
        watch_count: 0,
        due: BTreeMap::new(),
        views: views.clone(),
        followed_index: None,
        last_policies: Default::default(),
        first_sequence,
        sequence: first_sequence,
        renew_at_ms: 0,
        withheld: BTreeSet::new(),
        now_ms: 0,
        instant: Instant::now(),
        boottime_ms: 0,
        suspended_ms: context.suspended_ms(),
        total_stall_ms: context.ports.host.pauses(),
        handled_stall_ms: 0,
        control_stall_ms: 0,
        stalls: StallHistory::default(),
        discarded_ms: None,
    };
    context.start_on_fleet_thread(observer.run(inbox, probe_results));
    ObserverHandle { inputs, views }
}

/// Returns a sequence number above any that this node may have used before it restarted. The log may be behind,
/// so the wall clock's microseconds are a second lower bound.
fn first_sequence(context: &NodeContext) -> u64 {
    let me = context.node_id();
    let logged = context.read(|state| {
        state.verdicts.values().filter_map(|by_node| Some(by_node.get(&me)?.sequence)).max().unwrap_or(0)
    });
    logged.saturating_add(RESTART_GAP).max(context.ports.host.wall_ms().saturating_mul(1_000))
}

impl Observer {
    async fn run(mut self, mut inbox: mpsc::Receiver<Input>, mut results: mpsc::Receiver<ProbeEvent>) {
        let mut applied = self.context.ports.log.applied();
        let (mut timer, mut timer_ms): (Fuse<BoxFuture<'static, ()>>, _) = (Fuse::terminated(), 0);
        let (mut is_state_changed, mut first_input, mut first_result) = (true, None, None);
        loop {
            self.begin_turn();
            if std::mem::take(&mut is_state_changed) || applied.has_changed().unwrap_or(false) {
                applied.mark_unchanged();
                self.follow_state();
            }
            first_result.take().into_iter().for_each(|event| self.on_probe_result(event));
            for _ in 0..results.len() {
                results.try_recv().into_iter().for_each(|event| self.on_probe_result(event));
            }
            first_input.take().into_iter().for_each(|input| self.on_input(input));
            for _ in 0..inbox.len() {
                inbox.try_recv().into_iter().for_each(|input| self.on_input(input));
            }
            self.evaluate_due_clusters();
            self.renew_healthy_verdicts();
            self.views.set_time(self.now_ms);
            while let Some(event) = self.unsent.pop_front() {
                let _ = self.reporter.send(event).await;
            }
            let next_due_ms = self.due.first_key_value().map_or(u64::MAX, |((due_ms, _), _)| *due_ms);
            let wake_ms = next_due_ms.min(self.renew_at_ms);
            if timer.is_terminated() || wake_ms < timer_ms {
                let delay = Duration::from_millis(wake_ms.saturating_sub(self.context.now_ms()));
                (timer, timer_ms) = (self.context.sleep(delay).fuse(), wake_ms);
            }
            tokio::select! {
                biased;
                Ok(()) = applied.changed() => is_state_changed = true,
                Some(event) = results.recv() => first_result = Some(event),
                Some(input) = inbox.recv() => first_input = Some(input),
                Ok(()) = self.total_stall_ms.changed() => {}
                () = &mut timer => {}
            }
        }
    }

    /// Calls `change` with a cluster's watch, and then makes sure that the cluster is evaluated in time. A time
    /// that has become too early stays in the queue, which is cheaper than moving it after every probe.
    fn update<T>(
        &mut self,
        shared: &SharedWatch,
        change: impl FnOnce(&mut Self, &mut ClusterWatch) -> T,
    ) -> T {
        let mut watch = shared.lock();
        let result = change(self, &mut watch);
        if let Some(due_ms) = watch.next_tick_ms(self.now_ms)
            && watch.due_ms.is_none_or(|queued_ms| due_ms < queued_ms)
        {
            if let Some(queued_ms) = watch.due_ms.replace(due_ms) {
                self.due.remove(&(queued_ms, watch.serial));
            }
            self.due.insert((due_ms, watch.serial), shared.clone());
        }
        result
    }

    fn evaluate_due_clusters(&mut self) {
        while let Some(entry) = self.due.first_entry()
            && entry.key().0 <= self.now_ms
        {
            let shared = entry.remove();
            self.update(&shared, |this, watch| {
                watch.due_ms = None;
                this.evaluate(watch);
            });
        }
    }

    /// Sends an event to the reporter. No event is dropped, and their order is kept.
    fn send(&mut self, event: ObserverEvent) {
        if !self.unsent.is_empty() {
            self.unsent.push_back(event);
        } else if let Err(TrySendError::Full(event)) = self.reporter.try_send(event) {
            self.unsent.push_back(event);
        }
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Urgent { cluster, bound_ms, reply } => match self.watches.get(&cluster).cloned() {
                Some(shared) => self.update(&shared, |this, watch| this.start_urgent(watch, bound_ms, reply)),
                None => drop(reply.send(None)),
            },
            Input::UrgentEnded { cluster, of, began_ms, silent } => {
                if let Some(shared) = self.watches.get(&cluster).cloned() {
                    self.update(&shared, |this, watch| this.urgent_ended(watch, &of, began_ms, silent));
                }
            }
            Input::Look { cluster, reply } => {
                let _ = reply.send(self.read(&cluster, |watch| watch.snapshot(self.context.now_ms())));
            }
            Input::Ailing { cluster, reply } => {
                let _ = reply.send(self.read(&cluster, |watch| repairable::find(&watch.view(self.now_ms))));
            }
            Input::Reprobe(cluster) => self.read(&cluster, ClusterWatch::reprobe).unwrap_or_default(),
            Input::Answers { cluster, since_ms, reply } => {
                let _ = reply
                    .send(self.read(&cluster, |watch| watch.responses_since(since_ms)).unwrap_or_default());
            }
            Input::Inventory(servers) => servers.iter().for_each(|server| self.inventory(server)),
        }
    }

    fn read<T>(&self, cluster: &ClusterId, reader: impl FnOnce(&ClusterWatch) -> T) -> Option<T> {
        self.watches.get(cluster).map(|shared| reader(&shared.lock()))
    }

    fn inventory(&self, server: &ServerId) {
        if let Some(shared) = self.watch_by_server.get(server) {
            shared.lock().servers.get(server).into_iter().for_each(|watched| watched.probe.inventory_now());
        }
    }
}
