//! The type parameters of openraft, and the encoding of commands in the log.
//!
//! A command is stored as encoded bytes together with the Quorate version that proposed it. A node can
//! therefore store and forward an entry that it cannot decode, and stops only when it would have to apply
//! one.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_core::replicated::{Command, Outcome};

mod declared {
    use super::{NodeInfo, Proposal, Reply};
    use crate::runtime::Runtime;

    openraft::declare_raft_types!(
        /// Standard Raft with one leader per term (`leader_id_std`), so a term identifies its leader.
        pub Types:
            D = Proposal,
            R = Reply,
            Node = NodeInfo,
            LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
            AsyncRuntime = Runtime,
    );
}

pub use declared::Types;

pub type LogId = openraft::alias::LogIdOf<Types>;
pub type Vote = openraft::alias::VoteOf<Types>;
pub type Entry = openraft::alias::EntryOf<Types>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
pub type Snapshot = openraft::alias::SnapshotOf<Types, Bytes>;

/// Largest encoded command, in bytes: enough to adopt about 3,000 servers at once. An entry that does not fit
/// into one sled value is stored in parts (`store::parts`). One message to a follower has room for several
/// such commands.
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024;

/// A node's entry in the membership. It is stored in the log, so changing it is a membership change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// The `HOST:PORT` or `[IPV6]:PORT` to which other nodes connect.
    pub node_addr: String,
    /// The `HOST:PORT` to which clients connect.
    pub client_addr: String,
    /// The random id of the node's data directory. A different incarnation with the same node id is rejected
    /// (P9).
    pub incarnation: String,
    /// The node's datacenter, if configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
}

/// A command as it is stored in the log.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The Quorate version that proposed the command, and can therefore decode it.
    #[serde(rename = "v")]
    version: String,
    /// The command as MessagePack with named fields.
    #[serde(rename = "c")]
    command: Bytes,
}

impl Proposal {
    /// Encodes `command`. Fails if it is larger than [`COMMAND_BYTES_MAX`].
    pub fn encode(command: &Command) -> Result<Self, EncodeError> {
        let bytes =
            rmp_serde::to_vec_named(command).map_err(|error| EncodeError::Failed(error.to_string()))?;
        if bytes.len() > COMMAND_BYTES_MAX {
            return Err(EncodeError::TooLarge(bytes.len()));
        }
        Ok(Proposal { version: env!("CARGO_PKG_VERSION").to_owned(), command: Bytes::from(bytes) })
    }

    /// Decodes the command. The error names the version that is needed.
    pub fn decode(&self) -> Result<Command, String> {
        let read = || -> Result<Command, Box<dyn std::error::Error>> {
            let stored: Command = rmp_serde::from_slice(&self.command)?;
            Ok(Command { change: quorate_core::migrate::decode(stored.change)?, ..stored })
        };
        read().map_err(|error| {
            let proposer = sanitize_version(&self.version);
            format!(
                "quorate {} cannot decode a command proposed by quorate {proposer} ({error}); run {proposer} or \
                 newer on this node",
                env!("CARGO_PKG_VERSION"),
            )
        })
    }

    /// Returns whether this same Quorate version proposed the command, in which case it must be decodable.
    pub(crate) fn is_of_this_version(&self) -> bool {
        self.version == env!("CARGO_PKG_VERSION")
    }

    /// Returns the size of the encoded command in bytes.
    pub fn len(&self) -> usize {
        self.command.len()
    }

    /// Creates a proposal from arbitrary bytes, to test what a newer version might write.
    #[cfg(test)]
    pub fn raw(version: &str, command: &[u8]) -> Self {
        Proposal { version: version.to_owned(), command: Bytes::copy_from_slice(command) }
    }
}

/// Sanitizes a version string from another node for display.
pub(crate) fn sanitize_version(text: &str) -> String {
    text.chars().filter(char::is_ascii_graphic).take(40).collect()
}

/// Failure to encode a command.
#[derive(Debug)]
pub enum EncodeError {
    /// The encoded size in bytes, which is over the limit.
    TooLarge(usize),
    /// The encoder's error.
    Failed(String),
}

// Never print the content, because openraft includes proposals in its logs and errors.
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes by {}", self.command.len(), sanitize_version(&self.version))
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The result of `apply`; `None` for entries without a command. It is never sent to another node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Reply(#[serde(skip)] pub Option<Outcome>);

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reply({})", if self.0.is_some() { "outcome" } else { "none" })
    }
}
