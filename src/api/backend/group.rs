//! A node's view of the Raft group, and the changes that can be made to the group.

use quorate_model::address::Address;

/// The role of a node in the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    Leader,
    /// A voter that is not the leader.
    Follower,
    /// A node that receives the log but does not vote.
    Learner,
    /// A node that has not responded recently.
    Unreachable,
    /// The responding node does not know the role.
    Unknown,
}

/// One node of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    pub id: u64,
    /// The address of the node port.
    pub address: String,
    /// The address of the client port.
    pub client_address: String,
    pub role: NodeRole,
    pub voter: bool,
    /// The latest log index that the node has applied.
    pub applied: Option<u64>,
    /// The unique id of the node's data directory.
    pub incarnation: String,
    /// The node's version, or `None` if the node did not respond in time.
    pub program: Option<Program>,
    pub datacenter: String,
    /// The time since the last message from the node.
    pub heard_ms: Option<u64>,
}

/// The version and state that a node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    pub version: String,
    /// The highest feature level that the node supports.
    pub feature_level: u32,
    /// Whether the node keeps the feature level from rising automatically.
    pub holds_upgrade: bool,
    /// The hash of the applied state.
    pub state: Option<StateHash>,
}

/// A hash of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateHash {
    /// The log index at which the hash was taken.
    pub index: u64,
    /// Equal on all nodes that applied the same entries.
    pub hash: String,
}

/// One node's view of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    /// The name of the group.
    pub group: String,
    /// The responding node.
    pub node: u64,
    pub leader: Option<u64>,
    pub term: u64,
    /// The latest index in the responding node's log.
    pub log_index: u64,
    /// Whether the group has a membership.
    pub initialised: bool,
    /// Set if an existing group knows this node by a data directory that no longer exists. The text says
    /// which node reported that and how to rejoin.
    pub wiped: Option<String>,
    pub nodes: Vec<NodeView>,
}

/// A change of the group's membership, leader or feature level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// Adds a learner.
    Add {
        id: u64,
        /// The address of the node port.
        address: Address,
    },
    /// Promotes a learner to a voter.
    MakeVoter { id: u64 },
    /// Removes a node permanently.
    Remove { id: u64 },
    /// Replaces a node with a new one.
    Replace {
        /// The node to remove.
        old: u64,
        /// The id of the new node.
        id: u64,
        /// The address of the new node's node port.
        address: Address,
    },
    /// Transfers the leadership.
    TransferLeader {
        /// The new leader, or `None` for the best candidate.
        to: Option<u64>,
    },
    /// Raises the feature level to that of the nodes' release.
    FinishUpgrade {
        /// Whether the clusters without semi-sync keep their failovers; `None` if the operator has not chosen.
        failover_without_semi_sync: Option<bool>,
    },
}

/// What a node knows about the replication of the log.
#[derive(Debug, Clone, Default)]
pub struct LogHealth {
    /// The leader, if it is heard and has a quorum.
    pub leader: Option<u64>,
    /// Whether this node hears no such leader. A backend that cannot tell sets neither field.
    pub is_leader_silent: bool,
    /// Why this node is not known to hold the log.
    pub doubt: Option<&'static str>,
    /// On the leader, the followers that do not hold the log, each with the evidence.
    pub followers_without_log: std::collections::BTreeMap<u64, String>,
}
