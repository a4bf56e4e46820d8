//! Servers that replicate under the identity of a member, as the copy of a replica's machine does.

use serde::{Deserialize, Serialize};

use super::Cluster;
use quorate_model::{address::Address, server::ServerId};

/// A server that is not a member, and has the `server_id` or `server_uuid` of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Duplicate {
    /// The address under which its source lists it; `None` if that does not differ from the member's.
    pub address: Option<Address>,
    /// The member from which it replicates.
    pub source: ServerId,
    /// False only if it was read and has the replica side of semi-sync off.
    pub may_acknowledge: bool,
}

impl Duplicate {
    /// Returns a sentence that says which server uses the identity of the member at `member`.
    pub(crate) fn describe(&self, member: &impl std::fmt::Display) -> String {
        match &self.address {
            Some(address) => format!("the server at {address} replicates with the identity of {member}"),
            None => format!("another server appears to replicate with the identity of {member}"),
        }
    }
}

impl Cluster {
    /// Returns the number of duplicates that may acknowledge commits of the primary. Each is an unknown acker,
    /// although the primary does not count it: a source serves one replica of an identity at a time.
    pub(crate) fn acknowledging_duplicates(&self) -> usize {
        let acknowledges = |duplicate: &&Duplicate| {
            duplicate.may_acknowledge && self.primary.as_ref() == Some(&duplicate.source)
        };
        self.duplicates.values().filter(acknowledges).count()
    }
}
