//! Decides whether one server may be promoted, and what it would have to apply first.

use super::{
    Candidate, DecisionInputs, Setbacks, errant,
    followers::{incompatible, stranded},
    last_resort::{self, Drawbacks},
    left_alone, location_obstacle, not_chosen, second_tier,
};
use crate::{
    mutant::{Mutant, is_injected},
    plan::{
        applied,
        guard::{Hold, Use},
        watermarks,
    },
    refusal::Considered,
    replicated::{
        recovery::{Recovery, RecoveryKind, Waiver},
        state::State,
    },
    structure::{Cluster, Member, Target},
};
use quorate_model::{
    facts::{Channel, INNODB_BINLOG, ServerFacts},
    gtid::GtidSet,
};

/// Why a server cannot be promoted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ineligible {
    #[error(transparent)]
    Held(#[from] Hold),
    #[error("it was chosen earlier and then abandoned: {0}")]
    PassedOver(String),
    #[error("{0}")]
    NotDirect(String),
    #[error("it is unreachable")]
    Unreachable,
    #[error("it is unreachable, or its IO thread was not confirmed stopped, so its transactions are unknown")]
    Unread,
    #[error("it is not a replica")]
    NotReplica,
    #[error("it does not replicate by GTID (see the policy failover_by_position)")]
    NoGtid,
    #[error(
        "it does not write replicated transactions to its binlog (log_bin and log_replica_updates must be on)"
    )]
    NotLogging,
    #[error("{INNODB_BINLOG}")]
    InnodbBinlog,
    #[error("it has replication filters, so its data is incomplete")]
    Filtered,
    #[error("its SQL thread has failed: error {number}, {text}")]
    ApplierFailed { number: u32, text: String },
    #[error("it cannot be made writable now: {0}")]
    WritesBlocked(String),
    #[error("it is a delayed replica ({delay_s} s){}", if *.may_be_donor { AS_DONOR } else { "" })]
    Delayed { delay_s: u64, may_be_donor: bool },
    #[error("{0}")]
    InDowntime(String),
    #[error("it has lost transactions that it had before ({0})")]
    LostTransactions(String),
    #[error("{0}")]
    Errant(String),
    #[error("its binlog filters exclude databases ({0}), which its replicas would then lack")]
    BinlogFilters(String),
}

const AS_DONOR: &str =
    "; if no other replica has the latest transactions, its delay is suspended until it has passed them on";

/// Checks that a replica has, and passes on, everything that it receives.
fn check_settings(
    (facts, channel): (&ServerFacts, &Channel),
    is_by_position: bool,
) -> Result<(), Ineligible> {
    if (!facts.gtid_on || !channel.by_gtid) && !is_by_position {
        return Err(Ineligible::NoGtid);
    }
    if !facts.log_bin || !facts.log_replica_updates {
        return Err(Ineligible::NotLogging);
    }
    if facts.has_innodb_binlog {
        return Err(Ineligible::InnodbBinlog);
    }
    if channel.filtered {
        return Err(Ineligible::Filtered);
    }
    if let Some((number, text)) = applied::applier_failure(facts, channel) {
        return Err(Ineligible::ApplierFailed { number: number.to_owned(), text: text.to_owned() });
    }
    Ok(())
}

/// Returns the members that may be promoted, and adds the others to `considered`. If none of them could be chosen
/// and the operator has waived `loss`, a replica that has lost transactions or has errant ones will do.
pub(super) fn eligible_members<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    (inputs, setbacks): (&'a DecisionInputs, &Setbacks),
    is_by_position: bool,
    considered: &mut Vec<Considered>,
) -> Vec<Candidate<'a>> {
    let check_all = |accepts_loss: bool| -> Vec<_> {
        let members = cluster.members.values().filter(|m| m.server != recovery.old_primary.server);
        let check = |member| {
            let candidate = check(state, cluster, recovery, member, inputs, is_by_position, accepts_loss)?;
            let errant =
                errant::obstacle(state, cluster, (recovery, inputs), &candidate).filter(|_| !accepts_loss);
            errant.map_or(Ok(candidate), |why| Err(Ineligible::Errant(why)))
        };
        members.map(|m| (m, check(m))).collect()
    };
    let mut checked = check_all(false);
    let is_waived = recovery.kind != RecoveryKind::Switchover && recovery.waived.contains(&Waiver::Loss);
    let is_allowed = |member: &Member| {
        location_obstacle(state, recovery, member).is_none()
            && recovery.to.as_ref().is_none_or(|to| *to == member.server)
    };
    if is_waived && !checked.iter().any(|(member, result)| result.is_ok() && is_allowed(member)) {
        checked = check_all(true);
    }
    let mut candidates = Vec::new();
    for (member, result) in checked {
        match result {
            Ok(candidate) => candidates
                .push(Candidate { is_overdue: setbacks.overdue.contains(&member.server), ..candidate }),
            Err(why) => considered.push(not_chosen(member, why.to_string())),
        }
    }
    candidates
}

/// Checks the conditions that every candidate must meet.
pub(super) fn eligible<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    member: &'a Member,
    inputs: &'a DecisionInputs,
    is_by_position: bool,
) -> Result<Candidate<'a>, Ineligible> {
    check(state, cluster, recovery, member, inputs, is_by_position, false)
}

/// Like [`eligible`]. With `accepts_loss`, the server may have less than it had before, unless it has been emptied.
fn check<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    member: &'a Member,
    inputs: &'a DecisionInputs,
    is_by_position: bool,
    accepts_loss: bool,
) -> Result<Candidate<'a>, Ineligible> {
    if let Some(passed) = recovery.passed_over.iter().find(|p| p.server == member.server) {
        return Err(Ineligible::PassedOver(passed.why.clone()));
    }
    let facts = inputs.facts.get(&member.server);
    if member.is_in_service() || !is_injected(Mutant::ChangedServerPromoted) {
        left_alone::may(state, cluster, recovery, (member, facts), Use::Promote)?;
    }
    // A recovery does not read most indirect replicas, so for these, missing facts do not mean that they are down.
    let is_direct = member.source.as_ref() == Some(&recovery.old_primary.server);
    if facts.is_none() && !is_direct && second_tier::source(cluster, recovery, member).is_none() {
        return Err(Ineligible::NotDirect(second_tier::not_direct_text(cluster, member)));
    }
    let Some(facts) = facts else {
        return Err(match recovery.kind {
            RecoveryKind::Switchover => Ineligible::Unreachable,
            _ => Ineligible::Unread,
        });
    };
    let Some(channel) = facts.channels.first() else {
        return Err(Ineligible::NotReplica);
    };
    if !is_direct && let Some(why) = second_tier::obstacle(cluster, recovery, member, inputs) {
        return Err(Ineligible::NotDirect(why));
    }
    check_settings((facts, channel), is_by_position)?;
    if let (RecoveryKind::Switchover, Some(why)) = (recovery.kind, inputs.held_off.get(&member.server)) {
        return Err(Ineligible::WritesBlocked(why.clone()));
    }
    // A donor's delay may be suspended at the moment.
    let suspended = recovery.decision.as_ref().and_then(|d| d.special.delay_to_restore(&member.server));
    let delay_s = channel.delay_s.max(suspended.unwrap_or(0));
    if delay_s > 0 {
        let may_be_donor = recovery.kind != RecoveryKind::Switchover && !is_by_position;
        return Err(Ineligible::Delayed { delay_s, may_be_donor });
    }
    // A switchover can keep the current primary, so a server in downtime or with binlog filters is not even a last
    // resort unless the operator names it.
    if recovery.kind == RecoveryKind::Switchover && recovery.to.as_ref() != Some(&member.server) {
        if let Some(downtime) = last_resort::downtime(state, &member.server) {
            return Err(Ineligible::InDowntime(downtime));
        }
        if let Some(filters) = last_resort::own_binlog_filters(recovery, inputs, &member.server) {
            return Err(Ineligible::BinlogFilters(filters.clone()));
        }
    }
    let reported = match is_injected(Mutant::CandidateByExecutedSet) {
        true => facts.executed.clone(),
        false => facts.executed_or_received(),
    };
    let implied = implied_by_position(state, recovery, facts, inputs);
    let lost = watermarks::lost_transactions(inputs.marks.get(&member.server), facts, &implied);
    // Setting a server up logs transactions of its own.
    let is_emptied = || facts.executed.written_by(&facts.identity).contains(&facts.executed);
    if let Some(lost) = lost.as_ref().filter(|_| !accepts_loss || is_emptied()) {
        return Err(Ineligible::LostTransactions(lost.to_string()));
    }
    if let Some(loss) = cluster
        .history_losses
        .get(&member.server)
        .filter(|loss| loss.holders.contains(&recovery.old_primary.server))
    {
        return Err(Ineligible::LostTransactions(loss.lost.to_string()));
    }
    let mut held = reported.clone();
    held.merge(&implied);
    let incompatible = incompatible(cluster, recovery, member, facts, inputs);
    let errant = errant::of(state, cluster, recovery, inputs, (member, facts));
    let skipped_errant = errant::skipped(state, cluster, (member, facts), &errant);
    let stranded = stranded(state, cluster, recovery, member, facts, skipped_errant.as_ref(), inputs);
    let intermediate_source = second_tier::source(cluster, recovery, member);
    let drawbacks = Drawbacks::default();
    let lag_s = inputs.lags.get(&member.server).copied().or(channel.lag_s);
    Ok(Candidate {
        member,
        facts,
        channel,
        lag_s,
        is_overdue: false,
        reported,
        held,
        lost,
        rule: state.rule_of(&member.server),
        incompatible,
        stranded,
        intermediate_source,
        drawbacks,
        errant,
        skipped_errant,
        catch_up: None,
        donor_by_position: None,
        unusable_donors: Vec::new(),
    })
}

/// Returns the transactions that a MariaDB replica has received although its facts do not list them.
///
/// MariaDB reports only the position at which its relay log ends. Everything that the old primary executed
/// before that position was received, whichever server wrote it, except the replica's own transactions, which
/// a source never sends back. The position must be part of the old primary's history: a replica with a
/// diverged history has received none of this.
pub(super) fn implied_by_position(
    state: &State,
    recovery: &Recovery,
    facts: &ServerFacts,
    inputs: &DecisionInputs,
) -> GtidSet {
    let Target { identity, address, .. } = &recovery.old_primary;
    let empty_set = GtidSet::empty(identity.flavor);
    let [channel] = &facts.channels[..] else { return empty_set };
    if !channel.is_from(identity, address) {
        return empty_set;
    }
    // If the server logs everything that it applies, its executed set is complete, so only the unapplied part
    // of the position implies anything.
    let position = match facts.logs_its_only_source() {
        true => channel.received.position().subtract(&facts.executed),
        false => channel.received.position(),
    };
    let executed = errant::held_by_old_primary(state, recovery, inputs);
    let unknown_to_primary = position.subtract(&executed);
    let diverged = unknown_to_primary.subtract(&unknown_to_primary.written_by(identity));
    let implied = executed.at_or_before(&position.subtract(&diverged));
    implied.subtract(&implied.written_by(&facts.identity))
}
