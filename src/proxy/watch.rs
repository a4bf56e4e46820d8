//! Watches all nodes in parallel, each through its own event stream and polls. The first node to report a new
//! primary updates the routes, so a partitioned or dead node causes no delay.

use std::{
    convert::Infallible,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::{join_all, select_ok};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::{Code, Status, Streaming};

use super::{
    Nodes, dial,
    facts::{ClusterSnapshot, Duty, PrimaryEvent},
    hold,
    node::Node,
    snapshot,
    state::{NodeHealth, ProxyState},
};
use quorate_proto::v1 as pb;
use quorate_wire::resolver::Resolver;

/// The delay before reconnecting to a node.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// If a node takes longer than this to respond, another node is polled for the replicas.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The timeout of the event stream. A node sends a bookmark every 10 s.
const STREAM_TIMEOUT: Duration = Duration::from_secs(25);
/// How often clusters with a listener for replicas are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// All clusters are polled once in this many intervals. In between, events report their changes.
const FULL_POLL_EVERY: u32 = 10;

/// How long a start or a reload waits to learn whether a cluster needs verification.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between two requests for the leader's confirmation.
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(20);

/// The kinds of events that may change a cluster's routes.
const KINDS: [&str; 15] = [
    DECIDED,
    PUBLISHED,
    UNDOING,
    ENDED,
    "discovered",
    "forgotten",
    "policy",
    "alert",
    "maintenance",
    "quarantined",
    "rejoined",
    "ordered",
    "durability",
    "operation_started",
    "operation_ended",
];
/// A new primary is chosen. The old one is fenced: always in a switchover, and in a failover if it is
/// reachable.
const DECIDED: &str = "decided";
const PUBLISHED: &str = "published";
const UNDOING: &str = "undoing";
const ENDED: &str = "recovery_ended";

struct Watcher {
    node: Node,
    state: Arc<ProxyState>,
}

/// Starts one watcher per node. Dropping the returned set stops them.
pub fn start(state: &Arc<ProxyState>, nodes: Nodes) -> JoinSet<()> {
    state.set_nodes(nodes.ways.iter().map(|(name, _)| name.clone()));
    clients(nodes).into_iter().map(|node| Watcher { node, state: state.clone() }.watch()).collect()
}

fn clients(Nodes { ways, login, timeout }: Nodes) -> Vec<Node> {
    ways.into_iter().map(|(name, channel)| Node { name, channel, login: login.clone(), timeout }).collect()
}

/// Returns one of these clusters whose commits must be verified, according to the first node that responds.
pub async fn find_verified(nodes: Nodes, clusters: Vec<&str>) -> Option<&str> {
    let nodes = clients(nodes);
    let is_verified = async |name: &str| {
        let asked = nodes.iter().map(|node| Box::pin(node.get_cluster(name.to_owned(), true)));
        let answer =
            if nodes.is_empty() { None } else { timeout(FIRST_ANSWER_TIMEOUT, select_ok(asked)).await.ok() };
        matches!(answer, Some(Ok((cluster, _))) if snapshot::from_cluster(&cluster).duty != Duty::NotNeeded)
    };
    let answers = join_all(clusters.iter().map(|name| is_verified(name))).await;
    clusters.into_iter().zip(answers).find_map(|(name, is_verified)| is_verified.then_some(name))
}

impl Watcher {
    async fn watch(self) {
        let mut logged = false;
        loop {
            let Err(status) = self.watch_until_error().await;
            // Log once per outage, not once per attempt.
            if self.state.set_node_health(&self.node.name, NodeHealth::Unreachable) || !logged {
                tracing::warn!(
                    node = self.node.name,
                    "cannot reach the node: {}; routing continues with the last known state",
                    status.message()
                );
            }
            logged = true;
            sleep(RECONNECT_INTERVAL).await;
        }
    }

    /// Streams events and polls clusters until the connection to the node fails.
    async fn watch_until_error(&self) -> Result<Infallible, Status> {
        let events = self.node.watch_events(KINDS.map(str::to_owned).to_vec()).await?;
        // Polling starts after the stream is open, so no change is missed. The tasks run concurrently, so a
        // slow poll never delays an event.
        let (poll_sender, poll_requests) = mpsc::unbounded_channel();
        let holds = async {
            tokio::join!(hold::serve(&self.node, &self.state), self.confirm_exemptions());
            Ok(())
        };
        let (never, ..) =
            tokio::try_join!(self.receive_events(events, poll_sender), self.poll_loop(poll_requests), holds)?;
        match never {}
    }

    /// Asks the leader whether it knows that a primary's semi-sync has been switched off. Never returns.
    async fn confirm_exemptions(&self) {
        let mut wanted = self.state.verifier.confirmations.subscribe();
        while wanted.changed().await.is_ok() {
            for (name, gates) in self.state.gates() {
                if !gates.needs_confirmation() {
                    continue;
                }
                let (asked, (newest, _)) = (Instant::now(), self.state.index_and_id(&name));
                if let Ok(Some(mut snapshot)) = self.fetch(&name, false).await {
                    if !self.state.is_best(&self.node.name) {
                        self.state.fill_gaps(&name, &mut snapshot);
                    }
                    self.state.apply_snapshot(&name, &snapshot, Some(newest));
                    gates.confirm(&snapshot, asked);
                }
            }
            sleep(CONFIRMATION_INTERVAL).await;
        }
    }

    /// Applies each event immediately, and requests a poll of the cluster that it concerns.
    async fn receive_events(
        &self,
        mut events: Streaming<pb::EventBatch>,
        poll_sender: mpsc::UnboundedSender<String>,
    ) -> Result<Infallible, Status> {
        loop {
            let timed_out = |_| Err(Status::unavailable("the event stream timed out"));
            let batch = timeout(STREAM_TIMEOUT, events.message()).await.unwrap_or_else(timed_out)?;
            for event in batch.ok_or_else(|| Status::unavailable("the node closed the event stream"))?.events
            {
                if let Some(change) = primary_event(&event) {
                    self.state.apply_event(&event.cluster, event.index, &change);
                }
                let affected = match event.cluster.is_empty() {
                    true => self.state.cluster_names(false),
                    false => self.state.names_of(&event.cluster),
                };
                affected.into_iter().for_each(|name| drop(poll_sender.send(name)));
            }
        }
    }

    /// Polls all clusters periodically, and a cluster immediately after an event. Clusters with a listener
    /// for replicas are polled more often, because no event reports lag.
    async fn poll_loop(
        &self,
        mut poll_requests: mpsc::UnboundedReceiver<String>,
    ) -> Result<Infallible, Status> {
        let mut names = self.state.cluster_names(false);
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut count = 0u32;
        loop {
            let mut health = NodeHealth::Healthy;
            for name in &names {
                let mut read = pin!(self.poll_cluster(name));
                health = health.max(match timeout(SLOW_AFTER, &mut read).await {
                    Ok(read) => read?,
                    Err(_) => {
                        self.state.mark_slow(&self.node.name);
                        read.await?
                    }
                });
            }
            if !names.is_empty() && self.state.set_node_health(&self.node.name, health) {
                tracing::info!(node = self.node.name, "connected to the node");
            }
            names.clear();
            tokio::select! {
                biased;
                _ = poll_requests.recv_many(&mut names, usize::MAX) => {
                    names.sort();
                    names.dedup();
                }
                _ = ticks.tick() => {
                    count = count.wrapping_add(1);
                    names = match count.is_multiple_of(FULL_POLL_EVERY) {
                        true => self.state.cluster_names(false),
                        // Only the healthiest node is polled for replica lag.
                        false if self.state.is_best(&self.node.name) => self.state.cluster_names(true),
                        false => Vec::new(),
                    };
                }
            }
        }
    }

    /// Polls a cluster with a stale read. If the result is older than what other nodes reported, repeats it
    /// as a linearizable read.
    async fn poll_cluster(&self, name: &str) -> Result<NodeHealth, Status> {
        let Some(mut snapshot) = self.fetch(name, true).await? else { return Ok(NodeHealth::Healthy) };
        dial::prefetch_members(Resolver::system(), &snapshot);
        let health = match snapshot.replicas.iter().all(|replica| replica.is_reachable || !replica.in_service)
        {
            _ if !snapshot.reaches_primary => NodeHealth::Degraded,
            true => NodeHealth::Healthy,
            false => NodeHealth::MissingReplicas,
        };
        // A node that is partitioned from the replicas must not remove them from the routes.
        if !self.state.is_best(&self.node.name) {
            self.state.fill_gaps(name, &mut snapshot);
        }
        if self.state.apply_snapshot(name, &snapshot, None) {
            return Ok(health);
        }
        let (newest, _) = self.state.index_and_id(name);
        if let Ok(Some(snapshot)) = self.fetch(name, false).await {
            self.state.apply_snapshot(name, &snapshot, Some(newest));
        }
        Ok(NodeHealth::Degraded)
    }

    /// Fetches a cluster by its configured name, or else by its id, because the name may be the address of a
    /// forgotten server.
    async fn fetch(&self, name: &str, stale: bool) -> Result<Option<ClusterSnapshot>, Status> {
        for cluster in [name.to_owned(), self.state.index_and_id(name).1] {
            if cluster.is_empty() {
                continue;
            }
            match self.node.get_cluster(cluster, stale).await {
                Ok(cluster) => return Ok(Some(snapshot::from_cluster(&cluster))),
                Err(status) if status.code() == Code::NotFound => {
                    tracing::debug!(node = self.node.name, "{}", status.message());
                }
                Err(status) => return Err(status),
            }
        }
        Ok(None)
    }
}

/// Converts an event that affects the primary. Returns `None` for other events.
fn primary_event(event: &pb::Event) -> Option<PrimaryEvent> {
    match event.kind.as_str() {
        DECIDED => Some(PrimaryEvent::Promoting(event.server.parse().ok())),
        UNDOING => Some(PrimaryEvent::Undoing),
        ENDED => Some(PrimaryEvent::Settled),
        PUBLISHED => event.server.parse().ok().map(PrimaryEvent::Promoted),
        _ => None,
    }
}
