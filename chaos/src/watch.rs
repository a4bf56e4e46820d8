//! Polls every server every 5 ms over its Unix socket, to record which servers accept writes and when.

use crate::{
    evidence_level::EvidenceLevel, gather::general_log::stamped, server::Server, topology::Topology, wall,
};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The observed state of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// Ordinary accounts can write.
    Writable,
    /// Ordinary accounts cannot write.
    ReadOnly,
    /// The server does not respond.
    Silent,
}

/// A change of a server's observed state.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    /// Server number.
    pub server: usize,
    /// The new state.
    pub state: ServerState,
    /// When the state was first observed.
    pub at: Instant,
}

/// The running pollers. Dropping this stops them.
pub struct Watch {
    changes: Arc<Mutex<Vec<Change>>>,
    _tasks: JoinSet<()>,
}

impl Watch {
    /// Starts polling.
    pub fn start(topology: &Topology, evidence_level: EvidenceLevel) -> Watch {
        let changes = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for server in &topology.servers {
            tasks.spawn(poll_server(
                server.clone(),
                changes.clone(),
                evidence_level,
                topology.scale_interval(POLL_INTERVAL),
            ));
        }
        Watch { changes, _tasks: tasks }
    }

    /// Returns all changes so far, including each server's initial state.
    pub fn changes(&self) -> Vec<Change> {
        self.changes.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the first change after `since` that made a server other than `excluded` writable.
    pub fn first_writable_elsewhere(&self, excluded: usize, since: Instant) -> Option<Change> {
        self.changes()
            .into_iter()
            .find(|c| c.server != excluded && c.state == ServerState::Writable && c.at >= since)
    }

    /// Returns the first time at or after `since` at which the server responded.
    pub fn responding_since(&self, server: usize, since: Instant) -> Option<Instant> {
        let changes: Vec<Change> = self.changes().into_iter().filter(|c| c.server == server).collect();
        let before = changes.iter().rev().find(|c| c.at < since);
        if before.is_some_and(|c| c.state != ServerState::Silent) {
            return Some(since);
        }
        changes.iter().find(|c| c.at >= since && c.state != ServerState::Silent).map(|c| c.at)
    }

    /// Returns when the server first changed to this state after `since`.
    pub fn first(&self, server: usize, state: ServerState, since: Instant) -> Option<Instant> {
        self.changes()
            .into_iter()
            .find(|c| c.server == server && c.state == state && c.at >= since)
            .map(|c| c.at)
    }
}

async fn poll_server(
    server: Arc<Server>,
    changes: Arc<Mutex<Vec<Change>>>,
    evidence_level: EvidenceLevel,
    period: Duration,
) {
    let query = server.flavor().read_only_query();
    let mut db = server.root(Duration::from_millis(250));
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut last = None;
    loop {
        ticks.tick().await;
        // Each poll carries its send time, from which the times of neighboring statements in the general log
        // are derived.
        let sql = match evidence_level {
            EvidenceLevel::Full => stamped(query, wall::now()),
            EvidenceLevel::Light => query.to_owned(),
        };
        let state = match db.value(&sql).await {
            Ok(Some(value)) if value == "0" => ServerState::Writable,
            Ok(_) => ServerState::ReadOnly,
            Err(_) => ServerState::Silent,
        };
        if last != Some(state) {
            last = Some(state);
            let change = Change { server: server.number, state, at: Instant::now() };
            changes.lock().unwrap_or_else(PoisonError::into_inner).push(change);
        }
    }
}
