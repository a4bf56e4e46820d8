//! Watches all nodes in parallel, each through its own event stream and polls. The first node to report a new
//! primary updates the routes, so a partitioned or dead node causes no delay.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::{Code, Status, Streaming};

use super::{
    Nodes,
    facts::{Reading, Told},
    hold,
    node::Node,
    snapshot,
    state::{Board, Seen},
};
use crate::proto::v1 as pb;

/// The delay before reconnecting to a node.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// If a node takes longer than this to respond, another node is polled for the replicas.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The timeout of the event stream. A node sends a bookmark every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// How often clusters with a listener for replicas are polled.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// All clusters are polled once in this many intervals. In between, events report their changes.
const ALL_EVERY: u32 = 10;

/// The kinds of events that may change a cluster's routes.
const KINDS: [&str; 12] = [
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
];
/// A new primary is chosen. The old one is fenced: always in a switchover, and in a failover if it is
/// reachable.
const DECIDED: &str = "decided";
const PUBLISHED: &str = "published";
const UNDOING: &str = "undoing";
const ENDED: &str = "recovery_ended";

struct Watcher {
    node: Node,
    board: Arc<Board>,
}

/// Starts one watcher per node. Dropping the returned set stops them.
pub fn start(board: &Arc<Board>, nodes: Nodes) -> JoinSet<()> {
    let Nodes { ways, login, timeout } = nodes;
    board.watch(ways.iter().map(|(name, _)| name.clone()));
    let nodes = ways.into_iter().map(|(name, channel)| Node { name, channel, login: login.clone(), timeout });
    nodes.map(|node| Watcher { node, board: board.clone() }.watch()).collect()
}

impl Watcher {
    async fn watch(self) {
        let mut logged = false;
        loop {
            let Err(status) = self.follow().await;
            // Log once per outage, not once per attempt.
            if self.board.see(&self.node.name, Seen::Lost) || !logged {
                tracing::warn!(
                    node = self.node.name,
                    "cannot reach the node: {}; routing continues with the last known state",
                    status.message()
                );
            }
            logged = true;
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Streams events and polls clusters until the connection to the node fails.
    async fn follow(&self) -> Result<Infallible, Status> {
        let events = self.node.watch_events(KINDS.map(str::to_owned).to_vec()).await?;
        // Polling starts after the stream is open, so no change is missed. The tasks run concurrently, so a
        // slow poll never delays an event.
        let (poll_sender, poll_requests) = mpsc::unbounded_channel();
        let holds = async {
            hold::serve(&self.node, &self.board).await;
            Ok(())
        };
        let (never, ..) =
            tokio::try_join!(self.listen(events, poll_sender), self.look(poll_requests), holds)?;
        match never {}
    }

    /// Applies each event immediately, and requests a poll of the cluster that it concerns.
    async fn listen(
        &self,
        mut events: Streaming<pb::EventBatch>,
        poll_sender: mpsc::UnboundedSender<String>,
    ) -> Result<Infallible, Status> {
        loop {
            let timed_out = |_| Err(Status::unavailable("the event stream timed out"));
            let batch = timeout(SILENCE_MAX, events.message()).await.unwrap_or_else(timed_out)?;
            for event in batch.ok_or_else(|| Status::unavailable("the node closed the event stream"))?.events
            {
                if let Some(change) = told(&event) {
                    self.board.hear(&event.cluster, event.index, &change);
                }
                let affected = match event.cluster.is_empty() {
                    true => self.board.names(false),
                    false => self.board.names_of(&event.cluster),
                };
                affected.into_iter().for_each(|name| drop(poll_sender.send(name)));
            }
        }
    }

    /// Polls all clusters periodically, and a cluster immediately after an event. Clusters with a listener
    /// for replicas are polled more often, because no event reports lag.
    async fn look(&self, mut poll_requests: mpsc::UnboundedReceiver<String>) -> Result<Infallible, Status> {
        let mut names = self.board.names(false);
        let mut ticks = interval(LOOK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut count = 0u32;
        loop {
            let mut health = Seen::Well;
            for name in &names {
                let mut read = pin!(self.read(name));
                health = health.max(match timeout(SLOW_AFTER, &mut read).await {
                    Ok(read) => read?,
                    Err(_) => {
                        self.board.demote(&self.node.name);
                        read.await?
                    }
                });
            }
            if !names.is_empty() && self.board.see(&self.node.name, health) {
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
                    names = match count.is_multiple_of(ALL_EVERY) {
                        true => self.board.names(false),
                        // Only the healthiest node is polled for replica lag.
                        false if self.board.is_best(&self.node.name) => self.board.names(true),
                        false => Vec::new(),
                    };
                }
            }
        }
    }

    /// Polls a cluster with a stale read. If the result is older than what other nodes reported, repeats it
    /// as a linearizable read.
    async fn read(&self, name: &str) -> Result<Seen, Status> {
        let Some(mut snapshot) = self.ask(name, true).await? else { return Ok(Seen::Well) };
        let health = match snapshot.replicas.iter().all(|replica| replica.answers || !replica.in_service) {
            _ if !snapshot.hears_primary => Seen::Dimly,
            true => Seen::Well,
            false => Seen::Partly,
        };
        // A node that is partitioned from the replicas must not remove them from the routes.
        if !self.board.is_best(&self.node.name) {
            self.board.fill_gaps(name, &mut snapshot);
        }
        if self.board.read(name, &snapshot, None) {
            return Ok(health);
        }
        let (newest, _) = self.board.newest(name);
        if let Ok(Some(snapshot)) = self.ask(name, false).await {
            self.board.read(name, &snapshot, Some(newest));
        }
        Ok(Seen::Dimly)
    }

    /// Fetches a cluster by its configured name, or else by its id, because the name may be the address of a
    /// forgotten server.
    async fn ask(&self, name: &str, stale: bool) -> Result<Option<Reading>, Status> {
        for cluster in [name.to_owned(), self.board.newest(name).1] {
            if cluster.is_empty() {
                continue;
            }
            match self.node.get_cluster(cluster, stale).await {
                Ok(cluster) => return Ok(Some(snapshot::of(&cluster))),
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
fn told(event: &pb::Event) -> Option<Told> {
    match event.kind.as_str() {
        DECIDED => Some(Told::Promoting(event.server.parse().ok())),
        UNDOING => Some(Told::Undoing),
        ENDED => Some(Told::Settled),
        PUBLISHED => event.server.parse().ok().map(Told::Promoted),
        _ => None,
    }
}
