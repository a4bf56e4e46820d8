//! Probes every server, keeps an observation of each, and forms this node's verdict on each cluster's
//! primary.
//!
//! A single task owns this state. It receives probe results, changes of the replicated state, the leader's
//! urgent probe rounds and notices of this node's own stalls. It sends new and repeated verdicts to the
//! reporter.

pub(crate) mod catch_up;
mod cluster_watch;
mod follow;
mod handle;
mod probes;
mod stall;
pub mod watch;

use std::{collections::BTreeMap, time::Duration};

use tokio::sync::{mpsc, oneshot, watch as watch_channel};

use self::cluster_watch::{ClusterWatch, VerdictKey};
pub use self::handle::{
    Input, ObserverEvent, ObserverHandle, ProbeSnapshot, PublishedSnapshot, SETTLED_MS, Snapshots,
};
use crate::{
    core::{
        analysis::{
            Code, Finding, Verdict,
            observation::ProbeResult,
            problem::{self, View},
            repairable,
        },
        replicated::{State, state::DESIRED_STATE_LEVEL},
        structure::Cluster,
    },
    daemon::{context::NodeContext, leader::verdicts::RESTART_GAP},
    model::{
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
    probe::{Outcome, ProbeEvent},
};

/// Capacity of the probe result channel. Probers wait when it is full.
const PROBE_CAPACITY: usize = 4_096;
/// Capacity of the request channel.
const INPUT_CAPACITY: usize = 256;
/// Probe interval for the replicas of a primary that refuses or closes connections.
const FAST_PROBE_INTERVAL_MS: u64 = 15;
/// Probe interval for the replicas of a silent primary.
const MEDIUM_PROBE_INTERVAL_MS: u64 = 150;
/// Tick interval while a primary is suspected. At other times a tick is needed only when a primary's response
/// becomes overdue.
const TICK_MS: u64 = 50;
/// Minimum interval between two published snapshots of a cluster.
const PUBLISH_INTERVAL_MS: u64 = 200;
/// How long the fast probe interval is used.
const FAST_PROBE_DURATION_MS: u64 = 3_000;
/// Interval at which an unchanged failure verdict is repeated, so that it stays fresh at the leader.
const FAILURE_REPEAT_INTERVAL_MS: u64 = 200;
/// Interval at which any other unchanged verdict is repeated.
const REPEAT_INTERVAL_MS: u64 = 2_000;

struct Observer {
    context: NodeContext,
    probes: mpsc::Sender<ProbeEvent>,
    inputs: mpsc::Sender<Input>,
    reporter: mpsc::Sender<ObserverEvent>,
    watches: BTreeMap<ClusterId, ClusterWatch>,
    /// The cluster of each watched server.
    cluster_by_server: BTreeMap<ServerId, ClusterId>,
    sequence: u64,
    views: Snapshots,
    ticked_ms: u64,
    /// The machine's total suspended time as of the last event.
    suspended_ms: u64,
    /// The total time for which this process has stalled, in milliseconds.
    stalls: watch_channel::Receiver<u64>,
    /// The part of that total which has been handled.
    handled_stall_ms: u64,
    /// When observations were last discarded after a stall.
    discarded_ms: Option<u64>,
    /// When handling of the current event began, in milliseconds of CLOCK_BOOTTIME. Verdicts are dated with
    /// it, because they use no later information.
    event_began_ms: u64,
}

/// Starts the observer task.
pub fn observe(context: NodeContext, out: mpsc::Sender<ObserverEvent>) -> ObserverHandle {
    let (inputs, inbox) = mpsc::channel(INPUT_CAPACITY);
    let (probes, probe_results) = mpsc::channel(PROBE_CAPACITY);
    let views = Snapshots::default();
    let spawner = context.clone();
    let observer = Observer {
        context,
        probes,
        inputs: inputs.clone(),
        reporter: out,
        watches: BTreeMap::new(),
        cluster_by_server: BTreeMap::new(),
        sequence: 0,
        views: views.clone(),
        ticked_ms: 0,
        suspended_ms: 0,
        stalls: spawner.ports.host.pauses(),
        handled_stall_ms: 0,
        discarded_ms: None,
        event_began_ms: 0,
    };
    spawner.start_on_fleet_thread(observer.run(inbox, probe_results));
    ObserverHandle { inputs, views }
}

impl Observer {
    async fn run(mut self, mut inbox: mpsc::Receiver<Input>, mut probe_results: mpsc::Receiver<ProbeEvent>) {
        let mut applied = self.context.ports.log.applied();
        let mut stalls = self.stalls.clone();
        self.sequence = self.first_sequence();
        (self.event_began_ms, self.suspended_ms) = (self.context.boottime_ms(), self.context.suspended_ms());
        self.follow_state();
        // The earliest time at which a tick can be due. It is cached because a probe affects only its own
        // cluster, so the others need not be scanned after each probe.
        let mut due_ms = None;
        loop {
            let wake = async {
                due_ms = due_ms.or_else(|| self.next_tick());
                match due_ms {
                    Some(at_ms) => {
                        self.context
                            .sleep(Duration::from_millis(at_ms.saturating_sub(self.context.now_ms())))
                            .await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Some(event) = probe_results.recv() => {
                    self.check_for_stall();
                    let cluster = event.server.as_ref().and_then(|server| self.cluster_by_server.get(server)).cloned();
                    self.on_probe_result(event);
                    let own_ms = cluster.and_then(|id| self.next_tick_of(self.watches.get(&id)?));
                    due_ms = due_ms.map(|at_ms| at_ms.min(own_ms.unwrap_or(at_ms)));
                    continue;
                }
                Some(input) = inbox.recv() => {
                    self.check_for_stall();
                    self.on_input(input)
                }
                Ok(()) = applied.changed() => {
                    self.check_for_stall();
                    self.follow_state()
                }
                Ok(()) = stalls.changed() => self.check_for_stall(),
                () = wake => {
                    self.check_for_stall();
                    if self.next_tick().is_some_and(|at_ms| at_ms <= self.context.now_ms()) {
                        self.tick()
                    }
                }
            }
            due_ms = None;
        }
    }

    /// Returns a sequence number above any that this node may have used before it restarted, including in
    /// reports still in flight.
    fn first_sequence(&self) -> u64 {
        let me = self.context.node_id();
        let newest = |state: &State| {
            state
                .verdicts
                .values()
                .filter_map(|by_node| by_node.get(&me))
                .map(|v| v.sequence)
                .max()
                .unwrap_or(0)
        };
        self.context.read(newest).saturating_add(RESTART_GAP)
    }

    // ---- Verdicts.

    fn with_view<T>(&self, id: &ClusterId, now_ms: u64, reader: impl FnOnce(&View<'_>) -> T) -> Option<T> {
        let cluster_watch = self.watches.get(id)?;
        self.context.read(|state| Some(reader(&cluster_watch.view(state.clusters.get(id)?, state, now_ms))))
    }

    /// Returns this node's finding on a cluster's primary, with the epoch and the primary's id.
    fn finding(&self, id: &ClusterId) -> Option<(u64, ServerId, Finding)> {
        let level = self.context.read(|state| state.feature_level);
        self.with_view(id, self.context.now_ms(), |view| {
            let subject = view.cluster.primary.clone()?;
            let finding = match problem::finding(view) {
                // Nodes of the previous release cannot decode this verdict. The problem is still shown to
                // users.
                Finding::Failure { code: Code::PrimaryCannotCommit, .. } if level < DESIRED_STATE_LEVEL => {
                    Finding::Healthy
                }
                finding => finding,
            };
            Some((view.cluster.epoch, subject, finding))
        })?
    }

    fn verdict(&mut self, id: &ClusterId, (epoch, subject, finding): (u64, ServerId, Finding)) -> Verdict {
        self.sequence += 1;
        Verdict {
            node: self.context.node_id(),
            incarnation: self.context.ports.log.incarnation().to_owned(),
            sequence: self.sequence,
            cluster: id.clone(),
            epoch,
            subject,
            finding,
        }
    }

    /// Sends a changed verdict at once, and repeats an unchanged one periodically.
    fn report_verdict(&mut self, id: &ClusterId) {
        let Some(found) = self.finding(id) else { return };
        let (now, key) = (self.context.now_ms(), VerdictKey::new(found.0, &found.2));
        let repeat_ms = match found.2 {
            Finding::Failure { .. } => FAILURE_REPEAT_INTERVAL_MS,
            _ => REPEAT_INTERVAL_MS,
        };
        let was_healthy = Some(VerdictKey::new(found.0, &Finding::Healthy));
        let is_refreshing = self.is_refreshing_after_stall(&found.2, now);
        let Some(cluster_watch) = self.watches.get_mut(id) else { return };
        if is_refreshing && cluster_watch.last_report.map(|(last_key, _)| last_key) == was_healthy {
            return;
        }
        if cluster_watch
            .last_report
            .is_some_and(|(last_key, at)| last_key == key && now.saturating_sub(at) < repeat_ms)
        {
            return;
        }
        cluster_watch.last_report = Some((key, now));
        let verdict = self.verdict(id, found);
        if self.reporter.try_send(ObserverEvent::Verdict { verdict, judged_ms: self.event_began_ms }).is_err()
        {
            tracing::warn!(cluster = %id, "dropped a verdict because the reporter's queue is full");
        }
    }

    // ---- Requests.

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Urgent { cluster, bound_ms, reply } => self.start_urgent(cluster, bound_ms, reply),
            Input::UrgentEnded { cluster, of, began_ms, silent } => {
                self.urgent_ended(&cluster, &of, began_ms, silent)
            }
            Input::Look { cluster, reply } => {
                let now_ms = self.context.now_ms();
                let _ = reply
                    .send(self.watches.get(&cluster).map(|cluster_watch| cluster_watch.snapshot(now_ms)));
            }
            Input::Ailing { cluster, reply } => {
                let _ = reply.send(self.with_view(&cluster, self.context.now_ms(), repairable::find));
            }
            Input::Reprobe(cluster) => self.watches.get(&cluster).into_iter().for_each(ClusterWatch::reprobe),
            Input::Answers { cluster, since_ms, reply } => {
                let _ = reply.send(
                    self.watches
                        .get(&cluster)
                        .map(|cluster_watch| cluster_watch.responses_since(since_ms))
                        .unwrap_or_default(),
                );
            }
            Input::Inventory(servers) => servers.iter().for_each(|server| self.inventory(server)),
        }
    }

    fn inventory(&self, server: &ServerId) {
        let cluster_watch =
            self.cluster_by_server.get(server).and_then(|cluster_id| self.watches.get(cluster_id));
        if let Some(watched) = cluster_watch.and_then(|cluster_watch| cluster_watch.servers.get(server)) {
            watched.probe.inventory_now();
        }
    }

    fn start_urgent(&mut self, id: ClusterId, timeout_ms: u64, reply: oneshot::Sender<Option<Verdict>>) {
        let Some(cluster_watch) = self.watches.get_mut(&id) else {
            let _ = reply.send(None);
            return;
        };
        let Some(primary) = cluster_watch.primary.clone().filter(|_| cluster_watch.primary_probe().is_some())
        else {
            let _ = reply.send(None);
            return;
        };
        cluster_watch.round.waiting.push(reply);
        if std::mem::replace(&mut cluster_watch.round.running, true) {
            return;
        }
        let began_ms = self.context.now_ms();
        let Some(attempt) =
            cluster_watch.primary_probe().map(|probe| probe.urgent(Duration::from_millis(timeout_ms)))
        else {
            return;
        };
        cluster_watch.reprobe_replicas();
        let inputs = self.inputs.clone();
        self.context.start(async move {
            // A refused, unreachable or closed connection also counts as silent: the server sent nothing
            // before the timeout.
            let silent = attempt.await.is_ok_and(|event| !event.outcome.server_responded());
            let _ = inputs.send(Input::UrgentEnded { cluster: id, of: primary, began_ms, silent }).await;
        });
    }

    /// Handles the end of an urgent probe. The result is ignored if the probed server is no longer the
    /// primary, or if the observations were discarded after the probe began.
    fn urgent_ended(&mut self, id: &ClusterId, primary: &ServerId, began_ms: u64, silent: bool) {
        let now_ms = self.context.now_ms();
        let cluster_watch =
            self.watches.get_mut(id).filter(|cluster_watch| cluster_watch.primary.as_ref() == Some(primary));
        let Some(cluster_watch) = cluster_watch else { return };
        let since_ms =
            cluster_watch.primary_observation().and_then(|observation| observation.watched_since_ms);
        if since_ms.is_some_and(|since| began_ms < since) {
            return;
        }
        let answered_ms = cluster_watch.primary_observation().and_then(|observation| observation.answered_ms);
        let answered_since = answered_ms.is_some_and(|at| at >= began_ms);
        cluster_watch.round.running = false;
        cluster_watch.round.silent_ms = (silent && !answered_since).then_some(now_ms);
        let waiting = std::mem::take(&mut cluster_watch.round.waiting);
        let verdict = self.finding(id).map(|found| self.verdict(id, found));
        for reply in waiting {
            let _ = reply.send(verdict.clone());
        }
        self.report_verdict(id);
    }

    fn clusters(&self) -> Vec<ClusterId> {
        self.watches.keys().cloned().collect()
    }

    /// Returns the earliest time at which a verdict can change without a new event.
    fn next_tick(&self) -> Option<u64> {
        self.watches.values().filter_map(|cluster_watch| self.next_tick_of(cluster_watch)).min()
    }

    fn next_tick_of(&self, cluster_watch: &ClusterWatch) -> Option<u64> {
        let primary = cluster_watch.primary_observation()?;
        match cluster_watch.round.suspected_since_ms.is_some() {
            true => Some(self.ticked_ms + TICK_MS),
            false => problem::suspected_from_ms(primary, &cluster_watch.policy),
        }
    }

    fn tick(&mut self) {
        self.ticked_ms = self.context.now_ms();
        for id in self.clusters() {
            self.reprobe_replicas_if_suspected(&id);
            self.report_verdict(&id);
            self.publish(&id);
        }
    }

    /// Publishes a snapshot of a cluster for readers that must not wait for the observer task.
    fn publish(&mut self, id: &ClusterId) {
        let now_ms = self.context.now_ms();
        let due = |cluster_watch: &ClusterWatch| {
            cluster_watch.published_ms.is_none_or(|at| now_ms.saturating_sub(at) >= PUBLISH_INTERVAL_MS)
        };
        if !self.views.has_readers() || !self.watches.get(id).is_some_and(due) {
            return;
        }
        let Some(problems) = self.with_view(id, now_ms, problem::primary_problems) else { return };
        let Some(cluster_watch) = self.watches.get_mut(id) else { return };
        cluster_watch.published_ms = Some(now_ms);
        self.views.publish(id.clone(), PublishedSnapshot { seen: cluster_watch.snapshot(now_ms), problems });
    }
}

/// Returns the index of the channel through which a member replicates within its cluster.
fn cluster_channel_index(cluster: &Cluster, server: &ServerId, facts: &ServerFacts) -> Option<usize> {
    let channel = cluster.channel_of(cluster.members.get(server)?, facts)?;
    facts.channels.iter().position(|other| other.name == channel.name)
}

/// Converts a probe's outcome for the analysis. Only a new connection can distinguish a server that still
/// sends its handshake from a frozen one; on an existing connection both are silent.
fn outcome(outcome: Outcome, fresh: bool) -> (ProbeResult, Option<Box<ServerFacts>>) {
    let end = match outcome {
        Outcome::Answered { facts, .. } => return (ProbeResult::Answered, Some(facts)),
        // These are not probe attempts, and the caller has already handled them.
        Outcome::Inspected(_) | Outcome::Beats(_) | Outcome::Exhausted(_) => ProbeResult::Answered,
        Outcome::Refused => ProbeResult::Refused,
        Outcome::Silent(silence) => ProbeResult::Silent { greeted: fresh && silence.greeted },
        Outcome::Closed(_) => ProbeResult::Closed,
        Outcome::TooManyConnections(_) => ProbeResult::TooManyConnections,
        Outcome::ShuttingDown(_) => ProbeResult::ShuttingDown,
        Outcome::AccessDenied(why) | Outcome::OfflineMode(why) => ProbeResult::LoginFailed { why },
        Outcome::MissingGrant(missing) => ProbeResult::LoginFailed { why: missing.to_string() },
        Outcome::Unreachable(why) | Outcome::NotMySql(why) | Outcome::Tls(why) | Outcome::Failed(why) => {
            ProbeResult::Failed { why }
        }
    };
    (end, None)
}

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{
    ObserverEvent as Sighting, ProbeSnapshot as Seen, PublishedSnapshot as Shown, Snapshots as Views,
};
