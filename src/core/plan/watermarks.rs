//! GTID watermarks: the transactions that the voters have seen on each server. Comparing them with a server's
//! current facts shows whether it has lost any (P6).
//!
//! An acker acknowledges what it has *received*, but after a power failure it keeps only what it has
//! *synced*. A restarted acker is therefore trusted again only after a voter has seen it, since that restart,
//! with everything that the primary had executed. That includes whatever it acknowledged before the restart.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    analysis::exposure::Exposure,
    mutant::{Mutant, is_injected},
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    server::ServerId,
};

/// The watermark of one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watermark {
    /// All transactions that the server was seen to have.
    pub held: GtidSet,
    /// The start times (Unix seconds, from its facts) of the server's boots during which it was seen caught
    /// up with the primary.
    pub caught_up: BTreeSet<u64>,
    /// For the primary of a protected cluster, whether it may have confirmed commits without an acknowledgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exposure: Option<Exposure>,
}

impl Watermark {
    pub fn new(held: GtidSet, caught_up: BTreeSet<u64>) -> Self {
        Self { held, caught_up, exposure: None }
    }
}

/// The watermark of each server.
pub type Watermarks = BTreeMap<ServerId, Watermark>;

/// Merges another voter's watermarks, so that the observations of any voter count.
pub fn merge(watermarks: &mut Watermarks, others: Watermarks) {
    for (server, other) in others {
        match watermarks.get_mut(&server) {
            Some(watermark) => {
                watermark.held.merge(&other.held);
                watermark.caught_up.extend(other.caught_up);
                match (&mut watermark.exposure, other.exposure) {
                    (Some(own), Some(more)) => own.merge(more),
                    (own @ None, more) => *own = more,
                    (Some(_), None) => {}
                }
            }
            None => drop(watermarks.insert(server, other)),
        }
    }
}

/// Returns the transactions in the server's watermark that it no longer has, or `None` if it has them all.
/// `implied` contains transactions that it received although its facts do not list them, such as those before
/// a MariaDB replica's received position.
///
/// If the server is still receiving, `facts` must have been read after the watermark was taken.
pub fn lost_transactions(
    watermark: Option<&Watermark>,
    facts: &ServerFacts,
    implied: &GtidSet,
) -> Option<GtidSet> {
    let mut present = facts.executed_or_received();
    present.merge(implied);
    let held = &watermark?.held;
    (!present.contains(held) && !is_injected(Mutant::ShrunkSetAccepted)).then(|| held.subtract(&present))
}

/// Returns why a read-only old primary must not be made writable again: it lacks some of its own transactions
/// in `must_hold`. It lost them in a power failure (without `sync_binlog=1`), and would reuse their GTIDs for
/// other transactions.
///
/// A server whose `read_only` is off is not checked. Either it is reusing them already, or an operator made
/// it writable, or commits are waiting on it and appear in its set only once they finish (MySQL's
/// `offline_mode` keeps out both clients and acknowledgements).
pub fn reason_to_stay_read_only(facts: &ServerFacts, must_hold: &GtidSet) -> Option<String> {
    let lost = facts.executed.missing_own_writes(&facts.identity, must_hold);
    let is_fit = !facts.read_only || lost.is_empty();
    (!is_fit && !is_injected(Mutant::ShortenedPrimaryOpened)).then(|| {
        format!(
            "it has lost transactions that it committed (missing: {lost}), and would reuse their \
             GTIDs. Promote another server (quorate failover CLUSTER --waive verdict), or accept the loss and \
             make it writable manually (SET GLOBAL read_only=OFF)"
        )
    })
}

/// Returns why an acker may have lost transactions that it acknowledged, or `None` if it cannot have. See
/// [`lost_transactions`] for `implied`.
pub fn possible_loss(
    watermark: Option<&Watermark>,
    facts: &ServerFacts,
    implied: &GtidSet,
) -> Option<String> {
    if let Some(lost) = lost_transactions(watermark, facts, implied) {
        return Some(format!("it has lost transactions that it had before ({lost})"));
    }
    let caught_up_since_start = watermark.zip(facts.started_at_s).is_some_and(|(watermark, started)| {
        watermark.caught_up.iter().any(|caught_up| is_same_start(*caught_up, started))
    });
    (!caught_up_since_start && !is_injected(Mutant::RestartedAckerTrusted)).then(|| {
        "it has not been seen caught up with the primary since it was started or reset, so it may have lost \
         transactions that it received earlier"
            .into()
    })
}
