//! Errors of the `raft` module's public interface.

use std::io;
use std::path::PathBuf;

/// Failure to open a data directory. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting is invalid.
    #[error("{what}")]
    BadOption {
        /// The setting and the rule it breaks.
        what: String,
    },
    /// A file system operation failed.
    #[error(
        "data directory {path}: cannot {attempt}; give this user write permission there, or choose \
         another data_dir"
    )]
    Unwritable {
        path: PathBuf,
        /// The operation that failed, such as "create the directory".
        attempt: &'static str,
        #[source]
        source: io::Error,
    },
    /// Another process holds the directory's lock.
    #[error(
        "data directory {path} is in use by another process (pid {holder}); each node needs its own \
         directory"
    )]
    Locked {
        path: PathBuf,
        /// The process id in the lock file, or `?`.
        holder: String,
    },
    /// The directory contains files that do not belong to Quorate.
    #[error(
        "data directory {path} is not a Quorate directory: it contains {found}; set data_dir to an \
         empty directory or to this node's directory"
    )]
    Foreign {
        path: PathBuf,
        /// The name of the first unexpected file.
        found: String,
    },
    /// The directory belongs to another node.
    #[error(
        "data directory {path} belongs to node {found}, but node_id is {configured}; correct one of them, and never copy a directory between nodes"
    )]
    OtherNode {
        path: PathBuf,
        /// The node id stored in the directory.
        found: u64,
        configured: u64,
    },
    /// The directory belongs to another group.
    #[error(
        "data directory {path} belongs to group {found:?}, but group is {configured:?}; correct one of them"
    )]
    OtherGroup {
        path: PathBuf,
        /// The group name stored in the directory.
        found: String,
        configured: String,
    },
    /// A newer Quorate version wrote the directory in a format that this version cannot read.
    #[error(
        "data directory {path} has format {found}, written by quorate {version}; this version reads \
         formats up to {supported}: run quorate {version} or newer"
    )]
    NewerFormat {
        path: PathBuf,
        /// The format of the directory.
        found: u32,
        /// The newest format that this version reads.
        supported: u32,
        /// The Quorate version that wrote the directory.
        version: String,
    },
    /// The stored data failed an integrity check.
    #[error(
        "data directory {path} is damaged: {what}. Nothing was repaired. This node must not vote \
         with damaged data: keep a copy, then replace this node under a new id (quorate nodes \
         replace)"
    )]
    Corrupt {
        /// The damaged directory or file.
        path: PathBuf,
        /// The check that failed.
        what: String,
    },
    /// The disk has too little free space.
    #[error("data directory {path}: {free} bytes free, at least {needed} are needed; free some space")]
    DiskFull {
        path: PathBuf,
        /// Free space, in bytes.
        free: u64,
        /// Required free space, in bytes.
        needed: u64,
    },
    /// The node port's certificates cannot be used.
    #[error("node certificate: {what}")]
    Tls {
        /// The file and the reason.
        what: String,
    },
    /// openraft failed to start.
    #[error("raft did not start: {what}")]
    Start { what: String },
}

/// Failure of a proposal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not proposed: this node is not the leader, or not in the expected term.
    #[error("this node is not the leader{}", leader_suffix(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// Not proposed: this leader has had no recent response from a majority.
    #[error("no quorum: a majority of the nodes is not responding")]
    NoQuorum,
    /// Not proposed: the command is too large for one log entry.
    #[error("the command has {bytes} bytes; the limit is {limit}")]
    TooLarge {
        /// The encoded size.
        bytes: usize,
        limit: usize,
    },
    /// Not proposed: the command cannot be encoded.
    #[error("the command cannot be encoded: {what}")]
    Encode { what: String },
    /// The command was proposed, but whether it is or will be committed is unknown.
    #[error("the command may or may not have been committed: {what}")]
    Unknown {
        /// The reason why no result arrived.
        what: String,
    },
}

impl ProposeError {
    /// Returns whether the command is certainly not in the log.
    pub fn is_definite(&self) -> bool {
        !matches!(self, ProposeError::Unknown { .. })
    }
}

/// Failure of a read barrier.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node knows of no leader.
    #[error("no leader is known")]
    NoLeader,
    /// The leader is unreachable or has lost leadership.
    #[error("leader {leader} did not respond: {what}")]
    LeaderUnreachable {
        leader: u64,
        /// The error from the leader or from the transport.
        what: String,
    },
    /// This leader could not confirm its leadership in time.
    #[error("no quorum: a majority of the nodes is not responding")]
    NoQuorum,
    /// This node did not apply the log up to the read index in time.
    #[error("this node has not applied log index {index} yet (it is at {applied})")]
    Behind {
        /// The read index.
        index: u64,
        /// The last applied index.
        applied: u64,
    },
    /// Raft has stopped on this node.
    #[error("raft has stopped: {what}")]
    Stopped { what: String },
}

/// Failure to initialise a group.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// A group already exists, and a second `init` would create another.
    #[error(
        "node {node} already belongs to an initialised group; nothing was changed. To add nodes to \
         that group, use `quorate nodes add`"
    )]
    AlreadyInitialised {
        /// The node that belongs to a group.
        node: u64,
    },
    /// The member list omits this node or gives the wrong incarnation for it.
    #[error("the member list must include this node: id {node}, incarnation {incarnation}")]
    NotThisNode { node: u64, incarnation: String },
    /// A listed node does not respond.
    #[error("node {node} at {address} is not responding: {what}; start it, or correct its address")]
    Unreachable {
        node: u64,
        address: String,
        /// The transport error.
        what: String,
    },
    /// A different node listens at the listed address.
    #[error("expected node {node} at {address}, but found {found}")]
    OtherNode {
        /// The expected node.
        node: u64,
        address: String,
        /// A description of the node that responded.
        found: String,
    },
    /// Any other failure, such as an openraft or disk error.
    #[error("the group could not be created: {what}")]
    Failed { what: String },
}

/// Failure of a membership change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader can change the membership.
    #[error("this node is not the leader{}", leader_suffix(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// This leader has had no recent response from a majority.
    #[error("no quorum: a majority of the nodes is not responding")]
    NoQuorum,
    /// The change was refused, and the membership is unchanged.
    #[error("{what}")]
    Refused {
        /// The reason.
        what: String,
    },
    /// Another change is in progress.
    #[error("another membership change is in progress; try again when it has finished")]
    Busy,
    /// The change is partly done. Repeating the request continues it.
    #[error("{what}")]
    Unfinished {
        /// The part that remains.
        what: String,
    },
    /// Whether the change is or will be committed is unknown. The caller should read the membership.
    #[error(
        "the membership change may or may not have been committed: {what}; check the membership \
         before trying again"
    )]
    Unknown {
        /// The reason why no result arrived.
        what: String,
    },
}

/// Failure to get a channel to a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node is not in the membership.
    #[error("node {node} is not a member of this group")]
    Unknown { node: u64 },
    /// The node's entry in the membership cannot be used to connect.
    #[error("node {node}: cannot connect to address {address:?}: {what}")]
    Address { node: u64, address: String, what: String },
}

fn leader_suffix(leader: &Option<u64>) -> String {
    leader.map_or_else(|| "; no leader is known".to_owned(), |id| format!("; the leader is node {id}"))
}
