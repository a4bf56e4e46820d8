//! The group of nodes, as this node sees it now.

use std::{collections::BTreeMap, time::Duration};

use super::NodeBackend;
use quorate_api::backend::{GroupView, NodeRole, NodeView, Program, StateHash};
use quorate_model::upgrade::Release;
use quorate_proto::node::v1::{HelloRequest, HelloResponse, peer_client::PeerClient};
use quorate_raft::PeerStatus;

/// Timeout for asking another node for its version.
const HELLO_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for asking a node that has just responded for its state hash.
const STATE_HASH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time within which a leader with a quorum can confirm its leadership, even just after an election.
const CONFIRM_LEADER_TIMEOUT: Duration = Duration::from_millis(700);
/// Interval between two attempts to confirm the leader.
const CONFIRM_LEADER_INTERVAL: Duration = Duration::from_millis(50);

impl NodeBackend {
    /// Returns the leader if a quorum confirms it now. Without that check, a partitioned node would report
    /// its last leader forever.
    pub(super) async fn confirmed_leader(&self) -> Option<u64> {
        let raft = &self.raft;
        if raft.membership().nodes.is_empty() {
            return None;
        }
        let confirmed = async {
            while raft.read_barrier().await.is_err() {
                tokio::time::sleep(CONFIRM_LEADER_INTERVAL).await;
            }
        };
        match tokio::time::timeout(CONFIRM_LEADER_TIMEOUT, confirmed).await {
            Ok(()) => raft.leadership().borrow().leader,
            // This node may hear a leader that it cannot call.
            Err(_) => raft.heard_leader(),
        }
    }

    /// Returns this node's view of the group.
    pub(super) async fn group_view(&self, with_hashes: bool) -> GroupView {
        let raft = &self.raft;
        let me = raft.node_id();
        let members = raft.membership().nodes;
        let (versions, leader) =
            tokio::join!(self.node_versions(members.keys().copied(), with_hashes), self.confirmed_leader());
        let status = raft.status();
        let nodes = status
            .membership
            .nodes
            .iter()
            .map(|(id, info)| {
                let mut peer = status.peers.get(id).cloned().unwrap_or_default();
                if *id == me && raft.is_behind() {
                    peer.lacks_log = raft.doubt_about_log().map(str::to_owned);
                }
                let voter = status.membership.voters.contains(id);
                let applied = if *id == me { status.applied } else { peer.matched };
                NodeView {
                    id: *id,
                    address: info.node_addr.clone(),
                    client_address: info.client_addr.clone(),
                    role: role(*id, voter, &peer, leader, me),
                    voter,
                    applied,
                    incarnation: info.incarnation.clone(),
                    program: versions.get(id).cloned(),
                    datacenter: info.datacenter.clone().unwrap_or_default(),
                    heard_ms: peer.answered.map(|age| age.as_millis() as u64),
                }
            })
            .collect::<Vec<_>>();
        GroupView {
            group: raft.group().to_owned(),
            node: me,
            leader,
            term: status.leadership.term,
            log_index: status.last_log.unwrap_or(0),
            initialised: !nodes.is_empty(),
            wiped: raft.wiped().map(ToString::to_string),
            nodes,
        }
    }

    /// Returns the version and feature level of each of `nodes` that responds in time, and optionally its state
    /// hash.
    pub(super) async fn node_versions(
        &self,
        nodes: impl Iterator<Item = u64>,
        with_hashes: bool,
    ) -> BTreeMap<u64, Program> {
        let raft = &self.raft;
        let program = |Release { version, level, holds }, state| Program {
            version,
            feature_level: level,
            holds_upgrade: holds,
            state,
        };
        let query = async |node: u64| {
            if node == raft.node_id() {
                let hash = if with_hashes { raft.state_hash().await } else { None };
                let state = hash.map(|(index, hash)| StateHash { index, hash });
                return Some((node, program(self.context.own_release(), state)));
            }
            let peer = PeerClient::new(raft.peer_channel(node).ok()?);
            let greet = |with_state, timeout| {
                let (mut peer, request) =
                    (peer.clone(), HelloRequest { with_state, ..HelloRequest::default() });
                async move {
                    Some(tokio::time::timeout(timeout, peer.hello(request)).await.ok()?.ok()?.into_inner())
                }
            };
            // Hashing a large state takes longer than a caller should wait for a node that is down.
            let mut hello = greet(false, HELLO_TIMEOUT).await?;
            if with_hashes && let Some(with_hash) = greet(true, STATE_HASH_TIMEOUT).await {
                hello = with_hash;
            }
            let release = crate::base::ports::peers::release_of(&hello);
            let HelloResponse { state_hash: hash, state_index: index, .. } = hello;
            let state = (!hash.is_empty()).then_some(StateHash { index, hash });
            Some((node, program(release, state)))
        };
        futures::future::join_all(nodes.map(query)).await.into_iter().flatten().collect()
    }
}

fn role(id: u64, voter: bool, peer: &PeerStatus, leader: Option<u64>, me: u64) -> NodeRole {
    if leader == Some(id) {
        return NodeRole::Leader;
    }
    if peer.is_failing() {
        return NodeRole::Unreachable;
    }
    match (id == me || peer.answered.is_some(), voter) {
        (false, _) => NodeRole::Unknown,
        (true, true) => NodeRole::Follower,
        (true, false) => NodeRole::Learner,
    }
}
