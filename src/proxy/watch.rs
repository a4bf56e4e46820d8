//! Watches all nodes at once, each by a stream of events and readings of its own: whoever hears of a new primary first tells
//! it, and one that is cut off, or gone, costs nothing.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::{Code, Status, Streaming};

use super::{
    Nodes,
    board::{Board, Seen},
    facts::{Reading, Told},
    hold,
    node::Node,
    reading,
};
use crate::proto::v1 as pb;

/// A lost node is tried again after this.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// After this another node is asked about the replicas.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// A node sends a bookmark every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(25);
/// How often replicas are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// And the rest, which events tell of, in so many looks.
const ALL_EVERY: u32 = 10;

/// Events after which a cluster may lead its clients elsewhere.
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
/// A successor is chosen, and the old primary fenced: in a switchover always, in a failover where it can be reached.
const DECIDED: &str = "decided";
const PUBLISHED: &str = "published";
const UNDOING: &str = "undoing";
const ENDED: &str = "recovery_ended";

struct Watcher {
    node: Node,
    board: Arc<Board>,
}

/// Watches until it is dropped.
pub fn start(board: &Arc<Board>, nodes: Nodes) -> JoinSet<()> {
    let Nodes { ways, login, timeout } = nodes;
    board.watch(ways.iter().map(|(name, _)| name.clone()));
    let nodes = ways.into_iter().map(|(name, channel)| Node { name, channel, login: login.clone(), timeout });
    nodes.map(|node| Watcher { node, board: board.clone() }.watch()).collect()
}

impl Watcher {
    async fn watch(self) {
        let mut told = false;
        loop {
            let Err(status) = self.follow().await;
            // Once a loss, not once an attempt.
            if self.board.see(&self.node.name, Seen::Lost) || !told {
                tracing::warn!(node = self.node.name, "not heard: {}; what is known holds", status.message());
            }
            told = true;
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Until the node is lost.
    async fn follow(&self) -> Result<Infallible, Status> {
        let events = self.node.watch_events(KINDS.map(str::to_owned).to_vec()).await?;
        // After the stream has begun: what changes from now on is in it. Side by side: no word waits for an answer.
        let (ask, asked) = mpsc::unbounded_channel();
        let holds = async {
            hold::serve(&self.node, &self.board).await;
            Ok(())
        };
        let (never, ..) = tokio::try_join!(self.listen(events, ask), self.look(asked), holds)?;
        match never {}
    }

    /// Tells at once what events say, and has the clusters read that they are about.
    async fn listen(
        &self,
        mut events: Streaming<pb::EventBatch>,
        ask: mpsc::UnboundedSender<String>,
    ) -> Result<Infallible, Status> {
        loop {
            let late = |_| Err(Status::unavailable("it says nothing"));
            let batch = timeout(SILENCE_MAX, events.message()).await.unwrap_or_else(late)?;
            for event in batch.ok_or_else(|| Status::unavailable("it ended the stream"))?.events {
                if let Some(told) = told(&event) {
                    self.board.hear(&event.cluster, event.index, &told);
                }
                let about = match event.cluster.is_empty() {
                    true => self.board.names(false),
                    false => self.board.names_of(&event.cluster),
                };
                about.into_iter().for_each(|name| drop(ask.send(name)));
            }
        }
    }

    /// Reads all clusters now and then, those that events are about at once, and those with replicas often: no event tells
    /// how far these are behind.
    async fn look(&self, mut asked: mpsc::UnboundedReceiver<String>) -> Result<Infallible, Status> {
        let mut names = self.board.names(false);
        let mut looks = interval(LOOK_EVERY);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut count = 0u32;
        loop {
            let mut seen = Seen::Well;
            for name in &names {
                let mut read = pin!(self.read(name));
                seen = seen.max(match timeout(SLOW_AFTER, &mut read).await {
                    Ok(read) => read?,
                    Err(_) => {
                        self.board.demote(&self.node.name);
                        read.await?
                    }
                });
            }
            if !names.is_empty() && self.board.see(&self.node.name, seen) {
                tracing::info!(node = self.node.name, "heard");
            }
            names.clear();
            tokio::select! {
                biased;
                _ = asked.recv_many(&mut names, usize::MAX) => {
                    names.sort();
                    names.dedup();
                }
                _ = looks.tick() => {
                    count = count.wrapping_add(1);
                    names = match count.is_multiple_of(ALL_EVERY) {
                        true => self.board.names(false),
                        // One node is enough.
                        false if self.board.is_best(&self.node.name) => self.board.names(true),
                        false => Vec::new(),
                    };
                }
            }
        }
    }

    /// Reads what the node itself knows; where that is behind what others said, what the majority does.
    async fn read(&self, name: &str) -> Result<Seen, Status> {
        let Some(mut reading) = self.ask(name, true).await? else { return Ok(Seen::Well) };
        let seen = match reading.replicas.iter().all(|replica| replica.answers || !replica.in_service) {
            _ if !reading.hears_primary => Seen::Dimly,
            true => Seen::Well,
            false => Seen::Partly,
        };
        // A node that is cut off from the replicas must not take them away from the readers.
        if !self.board.is_best(&self.node.name) {
            self.board.fill_gaps(name, &mut reading);
        }
        if self.board.read(name, &reading, None) {
            return Ok(seen);
        }
        let (newest, _) = self.board.newest(name);
        if let Ok(Some(reading)) = self.ask(name, false).await {
            self.board.read(name, &reading, Some(newest));
        }
        Ok(Seen::Dimly)
    }

    /// A server by whose name a cluster is known may have been forgotten since: then by its id.
    async fn ask(&self, name: &str, stale: bool) -> Result<Option<Reading>, Status> {
        for cluster in [name.to_owned(), self.board.newest(name).1] {
            if cluster.is_empty() {
                continue;
            }
            match self.node.get_cluster(cluster, stale).await {
                Ok(cluster) => return Ok(Some(reading::of(&cluster))),
                Err(status) if status.code() == Code::NotFound => {
                    tracing::debug!(node = self.node.name, "{}", status.message());
                }
                Err(status) => return Err(status),
            }
        }
        Ok(None)
    }
}

/// What an event says of its cluster's primary.
fn told(event: &pb::Event) -> Option<Told> {
    match event.kind.as_str() {
        DECIDED => Some(Told::Promoting(event.server.parse().ok())),
        UNDOING => Some(Told::Undoing),
        ENDED => Some(Told::Settled),
        PUBLISHED => event.server.parse().ok().map(Told::Promoted),
        _ => None,
    }
}
