//! Decides whether a member's data was replaced: restored, cloned, reset, or taken back to a snapshot.
//!
//! The position of such a server need not describe its data until an operator has set it, so Quorate neither starts nor
//! repoints it. The evidence is a difference from its baseline that no crash, shutdown or power failure can cause. A
//! reload that keeps the binlogs and the GTIDs shows only in the position itself (`binlog_match::continuity`).

use super::rejoin::could_be_trimmed;
use crate::{
    mutant::{Mutant, is_injected},
    replicated::{
        State,
        baselines::{Baseline, Replacement},
    },
    step::position::binlog_number,
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    inventory::FiltersAndEvents,
    server::{Flavor, ServerId},
};

/// Why nothing may be derived from a server's position. The subject of each sentence is the server.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("has restarted, and its binlogs have not been compared with the earlier ones yet")]
    Unchecked,
    #[error("seems to have been restored or reset, because it {0}")]
    Replaced(Replacement),
}

/// Returns why a server must not be started or given a source unasked. That waits until a restart has been examined.
pub(crate) fn doubt(state: &State, server: &ServerId, facts: &ServerFacts) -> Option<Doubt> {
    let is_unchecked = !is_same_start(state.baselines.get(server)?.started_at_s, facts.started_at_s?);
    evidence(state, server, facts).map(Doubt::Replaced).or(is_unchecked.then_some(Doubt::Unchecked))
}

/// Returns the evidence that someone other than Quorate has replaced the server's data.
pub(crate) fn evidence(state: &State, server: &ServerId, facts: &ServerFacts) -> Option<Replacement> {
    let baseline = state.baselines.get(server)?;
    let found = difference(baseline, facts)?;
    let mut operations = state.operations_of(&state.cluster_of(server)?.id);
    let is_own_reset = is_same_start(baseline.started_at_s, facts.started_at_s?)
        && operations.any(|operation| operation.rebuilt_server() == Some(server));
    (!is_own_reset && !is_injected(Mutant::RestoreTakenForRestart)).then_some(found)
}

/// Returns the inventory in `facts`, unless it is left over from an earlier run.
pub(crate) fn inventory(facts: &ServerFacts) -> Option<&FiltersAndEvents> {
    let inventory = facts.routine.as_ref()?;
    is_same_start(inventory.started_at_s?, facts.started_at_s?).then_some(inventory)
}

/// Returns the baseline that `facts` give, if they show the server's binlogs.
pub(crate) fn baseline(facts: &ServerFacts) -> Option<Baseline> {
    let is_durable = facts.gtid_on && facts.log_replica_updates && facts.syncs_every_commit();
    Some(Baseline {
        started_at_s: facts.started_at_s?,
        at_s: clock(facts)?,
        binlogs: inventory(facts)?.binlogs.as_deref()?.clone(),
        durable: is_durable.then(|| facts.executed.clone()),
    })
}

fn clock(facts: &ServerFacts) -> Option<u64> {
    Some(facts.started_at_s?.saturating_add(facts.uptime_s?))
}

/// Compares a server with its baseline. A reading that is older, as another node's may be, shows nothing.
pub(crate) fn difference(baseline: &Baseline, facts: &ServerFacts) -> Option<Replacement> {
    let has_restarted = !is_same_start(baseline.started_at_s, facts.started_at_s?);
    if has_restarted && facts.started_at_s? < baseline.started_at_s {
        return None;
    }
    in_binlogs(baseline, facts, has_restarted).or_else(|| in_transactions(baseline, facts, has_restarted))
}

fn in_binlogs(baseline: &Baseline, facts: &ServerFacts, has_restarted: bool) -> Option<Replacement> {
    let (before, now) = (&baseline.binlogs, inventory(facts)?.binlogs.as_deref()?);
    if !has_restarted && now.read_at_s <= before.read_at_s {
        return None;
    }
    if let Some((was, oldest)) = before.oldest.as_ref().zip(now.oldest.as_ref())
        && ![was.writer, facts.identity.server_id].contains(&oldest.writer)
    {
        return Some(Replacement::ForeignBinlog { writer: oldest.writer });
    }
    // The numbers begin anew under another name, which can follow the host's.
    if before.newest.rsplit_once('.')?.0 != now.newest.rsplit_once('.')?.0 {
        return None;
    }
    // MariaDB can delete its last binlog when it trims the one before, and then uses that number again.
    let (reached, number) = (binlog_number(&before.newest)?, binlog_number(&now.newest)?);
    if number < reached || has_restarted && number == 1 {
        return Some(Replacement::EarlierBinlog { before: before.newest.clone(), now: now.newest.clone() });
    }
    // MySQL also counts as purged what it has not logged, or has lost from an unsynced binlog.
    let (durable, oldest) = baseline.durable.as_ref().zip(now.oldest.as_ref())?;
    let is_rewritten = facts.log_replica_updates
        && binlog_number(&oldest.name)? <= reached
        && !durable.lost_since(oldest.follows.as_ref()?).is_empty();
    is_rewritten.then(|| Replacement::RewrittenBinlog { name: oldest.name.clone() })
}

fn in_transactions(baseline: &Baseline, facts: &ServerFacts, has_restarted: bool) -> Option<Replacement> {
    let is_later = has_restarted || clock(facts)? > baseline.at_s;
    let lost = facts.executed.lost_since(baseline.durable.as_ref().filter(|_| is_later && facts.gtid_on)?);
    // MariaDB shows a GTID before its commit is durable.
    let may_be_trimmed =
        has_restarted && facts.identity.flavor == Flavor::MariaDb && could_be_trimmed(facts, &lost);
    (!lost.is_empty() && !may_be_trimmed).then_some(Replacement::LostTransactions { lost })
}
