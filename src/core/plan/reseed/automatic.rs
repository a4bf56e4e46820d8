//! Checks on the servers what an automatic reseed assumes: erasing the recipient loses no confirmed write.
//!
//! The rejoin task has recorded that semi-sync protected the recipient from its failure to its fence. That
//! evidence counts only while all of this holds too:
//!
//! 1. It is still the same server, and nobody has given it a source.
//! 2. It has no further transactions, and the primary still has all those that they shared.
//! 3. No GTID is ambiguous after a history loss.
//! 4. Its binlog left nothing out, and its replicas were never told to skip some of its transactions.
//! 5. It wrote the errant transactions before its next restart. A server starts without semi-sync, and `read_only`
//!    lets privileged accounts through.

use super::{Readings, ReseedRequest, donor};
use crate::{
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{State, reseed::StartReseed},
    structure::{
        Cluster, Member,
        rejoin_tasks::{RejoinTask, Unconfirmed},
    },
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// Why the evidence does not cover a server as it is now.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Doubt {
    #[error("it is no longer the server that was quarantined")]
    OtherServer,
    #[error("it has a replication source")]
    HasSource,
    #[error("it has further transactions that the primary lacks ({0})")]
    NewErrant(GtidSet),
    #[error("the primary has since lost {0}, which clients may have seen commit")]
    LostSince(GtidSet),
    #[error("a primary has lost transactions, so its GTIDs prove nothing")]
    HistoryLost,
    #[error("it may have binlog filters, and so data that was never replicated")]
    Filtered,
    #[error("its replicas skipped transactions that it had purged")]
    Skipped,
    #[error("it may have written {0} after a restart, when semi-sync was off")]
    WrittenLater(GtidSet),
}

/// What follows the binlog that the recipient was sending when it failed. Every restart begins a new one.
#[derive(Debug, Clone, PartialEq)]
pub enum NextBinlog {
    /// The recipient still writes to that binlog.
    None,
    /// The next binlog begins after these transactions.
    After(GtidSet),
    Unknown,
}

/// Plans the automatic reseed of the server of a rejoin task.
pub fn plan(
    state: &State,
    task: &RejoinTask,
    readings: &Readings,
    next_binlog: &NextBinlog,
) -> Result<StartReseed, Refusal> {
    let (evidence, cluster) = (state.check_automatic_start(task)?, state.find_cluster(&task.cluster.0)?);
    let address = task.target.address.clone();
    let request = ReseedRequest { address, donor: None, discard_unsaved: false, unique: String::new() };
    let mut start = super::plan(state, cluster, &request, readings)?.start;
    let (Some(member), Ok(facts), Some((_, primary))) =
        (cluster.members.get(&task.target.server), &readings.recipient, readings.primary(cluster))
    else {
        return Err(Refusal::Invalid("it cannot be compared with the primary".into()));
    };
    // A later transaction need not look errant, because it can reuse a GTID that the server has lost.
    let mut own = facts.executed.written_by(&facts.identity);
    own.merge(&evidence.errant);
    let written_later = match next_binlog {
        NextBinlog::None => GtidSet::empty(cluster.flavor),
        NextBinlog::After(before) => own.subtract(before),
        NextBinlog::Unknown => own,
    };
    let doubt = doubt(state, (cluster, member), evidence, facts, primary)
        .or_else(|| (!written_later.is_empty()).then_some(Doubt::WrittenLater(written_later)));
    if let Some(doubt) = doubt {
        return Err(Refusal::PossibleDataLoss { why: doubt.to_string() });
    }
    let wanted = donor::DonorRequest { recipient: member, only: None, failed: Vec::new() };
    let choice =
        donor::choose_sparing_primary(state, cluster, &wanted, readings).map_err(Refusal::Invalid)?;
    start.donor = choice.donor.server.clone();
    Ok(start)
}

/// Checks the assumptions that can change. The primary must have been read after the recipient.
pub(crate) fn doubt(
    state: &State,
    (cluster, member): (&Cluster, &Member),
    evidence: &Unconfirmed,
    facts: &ServerFacts,
    primary: &ServerFacts,
) -> Option<Doubt> {
    if is_injected(Mutant::StaleEvidenceTrusted) {
        return None;
    }
    let server = &member.server;
    let (more, lost) =
        (evidence.gained(&facts.executed_or_received()), evidence.shared.subtract(&primary.executed));
    let mut decisions = state.recoveries_of(&cluster.id).flat_map(|recovery| &recovery.decision);
    Some(if !member.identity.matches(&facts.identity) || !facts.executed.contains(&evidence.shared) {
        Doubt::OtherServer
    } else if !facts.channels.is_empty() {
        Doubt::HasSource
    } else if !lost.is_empty() {
        Doubt::LostSince(lost)
    } else if !more.is_empty() {
        Doubt::NewErrant(more)
    } else if cluster
        .primary
        .iter()
        .any(|primary| cluster.history_losses_between(server, primary).next().is_some())
    {
        Doubt::HistoryLost
    } else if facts.routine.as_ref().is_none_or(|found| !found.unlogged.is_empty()) {
        Doubt::Filtered
    } else if decisions.any(|made| made.candidate.server == *server && made.special.skipped_errant.is_some())
    {
        Doubt::Skipped
    } else {
        return None;
    })
}
