//! The checks of a shop. Each is a pure function of a snapshot and the ledger.
//!
//! They describe a state that the cluster must reach: after each step the harness takes snapshots until no check
//! fails, and reports what still fails when the time is up. `docs/excuses.md` lists what they excuse.

pub mod claims;
pub mod data;
pub mod durability;
pub mod hosts_back;
pub mod liveness;
pub mod predictions;
pub mod problems;
pub mod proof;
pub mod settings;

use super::snapshot::{Ledger, ServerState, Snapshot};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The check and the way in which it failed, such as `data/tables-differ`.
    pub kind: String,
    /// The number of the server that it is about.
    pub server: Option<usize>,
    pub text: String,
}

impl Violation {
    pub fn new(kind: impl Into<String>, text: impl Into<String>) -> Violation {
        Violation { kind: kind.into(), server: None, text: text.into() }
    }

    /// Creates a violation whose text continues a sentence that begins with the server.
    fn of(server: &ServerState, kind: impl Into<String>, text: impl AsRef<str>) -> Violation {
        Violation {
            kind: kind.into(),
            server: Some(server.number),
            text: format!("{server} {}", text.as_ref()),
        }
    }
}

pub type Check = fn(&Snapshot, &Ledger) -> Vec<Violation>;

/// The checks that apply after every step.
pub const AFTER_EACH_STEP: &[Check] = &[
    liveness::writes_resume,
    hosts_back::writes_are_back,
    liveness::pools_follow,
    liveness::replicas_follow,
    durability::nothing_confirmed_is_lost,
    durability::stays_protected,
    proof::proxy_clients_lose_nothing,
    proof::no_failover_without_it,
    predictions::readiness,
    claims::nothing_lost,
    claims::writes,
    claims::replicates,
    claims::no_errant_transactions,
    data::local_writes_stay,
    data::errant_rows_need_a_waiver,
    data::inheritances_stay,
    data::one_writable_server,
    problems::nothing_unnoticed,
    problems::nothing_invented,
    problems::no_errant_heartbeats,
    problems::no_needless_failover,
    settings::channels,
    settings::outside_channel,
    settings::second_sources,
    settings::roles,
];

/// The checks that apply while the applications are paused.
pub const AT_REST: &[Check] = &[data::tables, settings::variables];

#[cfg(test)]
mod tests;
