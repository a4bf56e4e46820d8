//! Persistent connections to the other nodes. Each is opened on first use and reopened by the next call after it
//! breaks.
//!
//! Each kind of traffic has its own connection, so that a snapshot cannot delay heartbeats, for example.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::Instant;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use super::catch_up::CatchUp;
use super::error::PeerError;
use super::gate::{IdentityInterceptor, LocalIdentity};
use super::pace::Pace;
use super::ports::{Net, PeerConnection};
use super::types::{LogId, NodeInfo};

/// A connection to one peer that adds the identities of caller and receiver to each call.
pub type PeerChannel = InterceptedService<PeerConnection, IdentityInterceptor>;

/// The kind of traffic that a connection carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TrafficClass {
    /// Log entries and votes.
    Log,
    Heartbeat,
    Snapshot,
    /// Read-index requests and the other services on the node port.
    Other,
}

/// The results of recent calls to a peer.
#[derive(Debug, Clone, Default)]
pub struct Contact {
    /// The time of the last response.
    pub answered: Option<Instant>,
    /// The error of the last call, if that call failed.
    pub error: Option<String>,
    /// Whether the peer has ever responded to an append.
    pub has_answered_append: bool,
    /// This node's term as leader, and an entry that the peer acknowledged in that term and no longer has.
    pub lost: Option<(u64, LogId)>,
    /// Whether the peer has said that its directory is an older copy.
    pub is_restored: bool,
    /// The peer's progress, while it responds to this node as the leader.
    pub catch_up: CatchUp,
    /// The term and the time of the last heartbeat, if the peer accepted it.
    pub accepted: Option<(u64, Instant)>,
}

/// A member that was found at another address than the membership has.
#[derive(Debug, Clone)]
pub struct Moved {
    pub from: String,
    pub to: NodeInfo,
}

/// All connections of this node.
pub struct Peers {
    me: Arc<LocalIdentity>,
    net: Arc<dyn Net>,
    pub pace: Arc<Pace>,
    moved: Mutex<BTreeMap<u64, Moved>>,
    connections: Mutex<HashMap<(u64, TrafficClass), (String, PeerConnection)>>,
    contacts: Mutex<HashMap<u64, Contact>>,
    /// For each peer, this node's term as leader and the last entry that the peer acknowledged in that term.
    acknowledged: Mutex<HashMap<u64, (u64, LogId)>>,
    /// For each peer, the last term in which it voted for this node, and the entry up to which their logs were equal.
    shared_logs: Mutex<HashMap<u64, (u64, LogId)>>,
    /// The nodes of the latest membership. openraft's clients only know the addresses from when they were
    /// created.
    members: Mutex<HashMap<u64, NodeInfo>>,
}

impl Peers {
    pub fn new(me: Arc<LocalIdentity>, net: Arc<dyn Net>, pace: Arc<Pace>) -> Arc<Self> {
        Arc::new(Peers {
            me,
            net,
            pace,
            moved: Mutex::default(),
            connections: Mutex::default(),
            contacts: Mutex::default(),
            members: Mutex::default(),
            acknowledged: Mutex::default(),
            shared_logs: Mutex::default(),
        })
    }

    pub fn me(&self) -> &Arc<LocalIdentity> {
        &self.me
    }

    /// Records the latest membership.
    pub(crate) fn set_members(&self, nodes: HashMap<u64, NodeInfo>) {
        let is_pending =
            |id: &u64, moved: &mut Moved| nodes.get(id).is_some_and(|node| node.node_addr == moved.from);
        self.moved.lock().unwrap_or_else(PoisonError::into_inner).retain(is_pending);
        self.connections
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|(id, _), _| nodes.contains_key(id));
        *self.members.lock().unwrap_or_else(PoisonError::into_inner) = nodes;
    }

    /// Calls a member at its new address, until the membership has another than the old one.
    pub(crate) fn record_move(&self, node_id: u64, moved: Moved) {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner).insert(node_id, moved);
    }

    /// Returns the moves that are not in the membership yet.
    pub fn moves(&self) -> BTreeMap<u64, Moved> {
        self.moved.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the latest membership entry of `node_id` if it has the same incarnation as `node`, and
    /// otherwise `node`. A node's address can change, but its incarnation cannot.
    pub fn current(&self, node_id: u64, node: &NodeInfo) -> NodeInfo {
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let newer = members.get(&node_id).filter(|newer| newer.incarnation == node.incarnation);
        newer.unwrap_or(node).clone()
    }

    /// Returns the channel to a node. It connects on first use.
    pub fn channel(
        &self,
        node_id: u64,
        node: &NodeInfo,
        lane: TrafficClass,
    ) -> Result<PeerChannel, PeerError> {
        let (connection, stamp) = self.connection(node_id, node, lane)?;
        Ok(InterceptedService::new(connection, stamp))
    }

    /// Returns the connection and the interceptor of [`Peers::channel`] separately, so that the caller can
    /// insert a layer between them. Works only over TCP.
    pub fn parts(
        &self,
        node_id: u64,
        node: &NodeInfo,
        lane: TrafficClass,
    ) -> Result<(Channel, IdentityInterceptor), PeerError> {
        match self.connection(node_id, node, lane)? {
            (PeerConnection::Tcp(channel), stamp) => Ok((channel, stamp)),
            (PeerConnection::Other(_), _) => {
                Err(address_error(node_id, node, "the connection does not use TCP".to_owned()))
            }
        }
    }

    fn connection(
        &self,
        node_id: u64,
        node: &NodeInfo,
        lane: TrafficClass,
    ) -> Result<(PeerConnection, IdentityInterceptor), PeerError> {
        let bad = |what: String| address_error(node_id, node, what);
        let stamp = IdentityInterceptor::new(self.me.clone(), node_id, &node.incarnation)
            .ok_or_else(|| bad("the node's incarnation is not printable ASCII".to_owned()))?;
        let moved = self.moves().remove(&node_id).filter(|moved| moved.from == node.node_addr);
        let wanted = moved.as_ref().map_or(&node.node_addr, |moved| &moved.to.node_addr);
        let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((address, connection)) = connections.get(&(node_id, lane))
            && address == wanted
        {
            return Ok((connection.clone(), stamp));
        }
        let connection = self.dial_lazily(node_id, wanted).map_err(bad)?;
        connections.insert((node_id, lane), (wanted.clone(), connection.clone()));
        Ok((connection, stamp))
    }

    /// Drops all connections, so that the next call to each peer reconnects with the current certificates.
    pub(crate) fn reset_connections(&self) {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Returns a new connection to `address`. With TLS, the server must prove that it is `node_id`.
    pub fn dial_lazily(&self, node_id: u64, address: &str) -> Result<PeerConnection, String> {
        self.net.dial_lazily(node_id, address)
    }

    /// Returns the results of recent calls to a node.
    pub(crate) fn contact(&self, node_id: u64) -> Contact {
        let contacts = self.contacts.lock().unwrap_or_else(PoisonError::into_inner);
        contacts.get(&node_id).cloned().unwrap_or_default()
    }

    pub(super) fn update_contact<T>(&self, node_id: u64, update: impl FnOnce(&mut Contact) -> T) -> T {
        update(self.contacts.lock().unwrap_or_else(PoisonError::into_inner).entry(node_id).or_default())
    }

    /// Records that `node_id` has acknowledged the log up to `upto` to this node as the leader of `term`.
    pub(super) fn record_acknowledged(&self, node_id: u64, term: u64, upto: LogId) {
        self.update_contact(node_id, |contact| contact.lost.take_if(|(_, lost)| upto >= *lost));
        let mut acknowledged = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = acknowledged.entry(node_id).or_insert((term, upto));
        if newest.0 != term || newest.1 < upto {
            *newest = (term, upto);
        }
    }

    /// Returns whether `node_id` has acknowledged `entry` to this node as the leader of `term`.
    pub(super) fn has_acknowledged(&self, node_id: u64, term: u64, entry: &LogId) -> bool {
        let acknowledged = self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner);
        acknowledged
            .get(&node_id)
            .is_some_and(|(acknowledged_term, upto)| *acknowledged_term == term && upto >= entry)
    }

    /// Records that the log of `node_id` equalled this node's up to `upto` when it voted for this node in `term`.
    pub(super) fn record_shared_log(&self, node_id: u64, term: u64, upto: LogId) {
        self.shared_logs.lock().unwrap_or_else(PoisonError::into_inner).insert(node_id, (term, upto));
    }

    /// Returns the entry that [`Peers::record_shared_log`] recorded for `term`.
    pub(super) fn shared_log(&self, node_id: u64, term: u64) -> Option<LogId> {
        let shared_logs = self.shared_logs.lock().unwrap_or_else(PoisonError::into_inner);
        shared_logs.get(&node_id).filter(|(voted_in, _)| *voted_in == term).map(|(_, upto)| *upto)
    }

    pub(super) fn record_response(&self, node_id: u64) {
        let mut contacts = self.contacts.lock().unwrap_or_else(PoisonError::into_inner);
        let contact = contacts.entry(node_id).or_default();
        contact.answered = Some(Instant::now());
        if contact.error.take().is_some() {
            tracing::info!(node = node_id, "peer is responding again");
        }
    }

    pub(super) fn record_failure(&self, node_id: u64, error: String) {
        let mut contacts = self.contacts.lock().unwrap_or_else(PoisonError::into_inner);
        let contact = contacts.entry(node_id).or_default();
        // Log only when the error changes, because many calls fail every second.
        if contact.error.as_ref() != Some(&error) {
            tracing::warn!(node = node_id, "call to peer failed: {error}");
        }
        contact.error = Some(error);
    }
}

fn address_error(node: u64, info: &NodeInfo, what: String) -> PeerError {
    PeerError::Address { node, address: info.node_addr.clone(), what }
}
