//! Initialisation of a new group, and the call that identifies the node at an address.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::errors::{InitializeError, RaftError};
use tokio::time::Instant;
use tonic::Request;

use super::Raft;
use crate::error::InitError;
use crate::gate::Wiped;
use crate::network;
use crate::peers::Peers;
use crate::types::NodeInfo;
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{IdentifyRequest, IdentifyResponse};

/// Generation of a group that has had no disaster recovery.
const FIRST_GENERATION: u64 = 1;

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentifiedNode {
    pub node_id: u64,
    /// The membership entry for the node, with the addresses that it advertises.
    pub info: NodeInfo,
    /// Whether the node already belongs to an initialised group.
    pub initialised: bool,
    /// Set if an existing group knows this node id with a different data directory.
    pub wiped: Option<Wiped>,
    /// The node's Quorate version.
    pub version: String,
    /// The node's [`Options::peers`](crate::Options::peers).
    pub peers: Vec<String>,
}

/// How long a node must have been listening before it initialises a group, as a multiple of the maximum
/// election timeout. A peer that has lost its leader requests votes within two timeouts.
const LISTEN_ELECTION_TIMEOUTS: u32 = 3;
const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum length of a name, address or version that a node reports. These values are stored in the
/// membership.
const FIELD_BYTES_MAX: usize = 255;
/// Maximum number of peers that a node reports.
const PEERS_MAX: usize = 16;

/// Fails if the node is configured to form a group with other nodes than `members`. Its own founder could create
/// that group at the same time.
fn check_peers(found: &IdentifiedNode, members: &BTreeMap<u64, NodeInfo>) -> Result<(), InitError> {
    let listed = members.iter().map(|(id, info)| format!("{id}={}", info.node_addr));
    if found.peers.is_empty() || listed.eq(found.peers.iter().map(String::as_str)) {
        return Ok(());
    }
    let what = format!(
        "node {} is configured with the `peers` {}; list exactly these nodes, or remove that key",
        found.node_id,
        found.peers.join(", ")
    );
    Err(InitError::Failed { what })
}

/// Fails if an existing group knows the node. A second group would run failovers on the same servers as the
/// first.
fn check_not_wiped(wiped: Option<&Wiped>) -> Result<(), InitError> {
    let Some(wiped) = wiped else { return Ok(()) };
    let hint = "If that group is permanently gone, restart this node and try again";
    Err(InitError::Failed { what: format!("{wiped}. {hint}") })
}

/// Returns the first field of the response that is invalid.
fn invalid_field(response: &IdentifyResponse) -> Option<&'static str> {
    let is_token =
        |text: &str| text.len() <= FIELD_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_name = |text: &str| text.len() <= FIELD_BYTES_MAX && !text.chars().any(char::is_control);
    let fields = [
        ("its incarnation", is_token(&response.incarnation) && !response.incarnation.is_empty()),
        ("its node address", is_token(&response.node_address)),
        ("its client address", is_token(&response.client_address)),
        ("its datacenter", is_name(&response.datacenter)),
        ("its version", is_token(&response.version)),
        ("its peers", response.peers.len() <= PEERS_MAX && response.peers.iter().all(|peer| is_name(peer))),
    ];
    fields.into_iter().find(|(_, valid)| !valid).map(|(field, _)| field)
}

/// Identifies the node whose node port is at `address`. Fails unless it is `node_id` of this group.
pub async fn identify(peers: &Peers, node_id: u64, address: &str) -> Result<IdentifiedNode, InitError> {
    let unreachable =
        |what: String| InitError::Unreachable { node: node_id, address: address.to_owned(), what };
    let connection = peers.dial_lazily(node_id, address).map_err(unreachable)?;
    let mut request = Request::new(IdentifyRequest { group: peers.me().group.clone() });
    request.set_timeout(peers.pace.profile().response_timeout());
    let result = RaftClient::new(connection).identify(request).await;
    let response = result.map_err(|status| unreachable(network::format_status(&status)))?.into_inner();
    if response.node_id != node_id || response.group != peers.me().group {
        let found = format!("node {} of group {}", response.node_id, response.group);
        return Err(InitError::OtherNode { node: node_id, address: address.to_owned(), found });
    }
    if let Some(what) = invalid_field(&response) {
        return Err(unreachable(format!("the node reported an invalid value for {what}")));
    }
    let info = NodeInfo {
        node_addr: response.node_address,
        client_addr: response.client_address,
        incarnation: response.incarnation,
        datacenter: Some(response.datacenter).filter(|name| !name.is_empty()),
    };
    let wiped = Some(Wiped { node: node_id, by: response.wiped_says }).filter(|wiped| wiped.by != 0);
    Ok(IdentifiedNode {
        node_id,
        info,
        initialised: response.initialised,
        wiped,
        version: response.version,
        peers: response.peers,
    })
}

impl Raft {
    /// Identifies the node whose node port is at `address` (`HOST:PORT`). Fails unless it is `node_id` of
    /// this group.
    pub async fn identify(&self, node_id: u64, address: &str) -> Result<IdentifiedNode, InitError> {
        identify(&self.inner.peers, node_id, address).await
    }

    /// Returns the membership entry for this node.
    pub fn own_info(&self) -> NodeInfo {
        let options = &self.inner.options;
        NodeInfo {
            node_addr: options.node_addr.clone(),
            client_addr: options.client_addr.clone(),
            incarnation: self.incarnation().to_owned(),
            datacenter: options.datacenter.clone(),
        }
    }

    /// Creates a group in which all `members`, including this node, are voters. Each must respond at its
    /// address, have the listed identity, and belong to no group. A second call therefore fails.
    pub async fn init(&self, members: BTreeMap<u64, NodeInfo>) -> Result<(), InitError> {
        let failed = |what: String| InitError::Failed { what };
        let node = self.node_id();
        if crate::service::is_initialized(self.openraft()).await.map_err(failed)? {
            return Err(InitError::AlreadyInitialised { node });
        }
        if members.get(&node).is_none_or(|info| info.incarnation != self.incarnation()) {
            return Err(InitError::NotThisNode { node, incarnation: self.incarnation().to_owned() });
        }
        self.wait_for_peer_calls().await;
        check_not_wiped(self.wiped())?;
        // This includes this node's own address, because the other nodes will connect to it there.
        for (id, info) in &members {
            let found = self.identify(*id, &info.node_addr).await?;
            check_not_wiped(found.wiped.as_ref())?;
            if found.initialised {
                return Err(InitError::AlreadyInitialised { node: *id });
            }
            check_peers(&found, &members)?;
            if found.info.incarnation != info.incarnation {
                let found = format!(
                    "that node with incarnation {} instead of {}",
                    found.info.incarnation, info.incarnation
                );
                return Err(InitError::OtherNode { node: *id, address: info.node_addr.clone(), found });
            }
        }
        self.set_generation(FIRST_GENERATION).await?;
        self.openraft().initialize(members).await.map_err(|error| match error {
            RaftError::APIError(InitializeError::NotAllowed(_)) => InitError::AlreadyInitialised { node },
            other => failed(other.to_string()),
        })
    }

    /// Waits long enough for a call from any existing group that knows this node. Members call each other
    /// constantly, but a node that has just started may not have received a call yet.
    async fn wait_for_peer_calls(&self) {
        let until = self.inner.started_at
            + self.inner.options.profile.election_timeout_max() * LISTEN_ELECTION_TIMEOUTS;
        while self.wiped().is_none() && Instant::now() < until {
            tokio::time::sleep(LISTEN_POLL_INTERVAL).await;
        }
    }

    async fn set_generation(&self, generation: u64) -> Result<(), InitError> {
        let store = self.inner.shared.store.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let store =
            store.ok_or_else(|| InitError::Failed { what: "this node is shutting down".to_owned() })?;
        let saved = store.save_generation(generation).await;
        saved.map_err(|error| InitError::Failed { what: error.to_string() })?;
        self.inner.me.generation.store(generation, Ordering::Relaxed);
        Ok(())
    }
}
