//! Decides whether one server may be promoted, and what it would have to apply first.

use super::{
    Candidate, DecisionInputs, errant,
    followers::{older_follower, stranded},
    last_resort::{self, Drawbacks},
    left_alone, second_tier,
};
use crate::{
    mutant::{Mutant, is_injected},
    plan::{applied, watermarks},
    replicated::{
        recovery::{Recovery, RecoveryKind},
        state::{DESIRED_STATE_LEVEL, State},
    },
    structure::{Cluster, Member, MemberState, Target},
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet, policy::PromotionRule};

/// Checks the conditions that every candidate must meet. The error is the reason shown to the operator.
pub(super) fn eligible<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    member: &'a Member,
    inputs: &'a DecisionInputs,
) -> Result<Candidate<'a>, String> {
    match &member.state {
        MemberState::Normal => {}
        _ if is_injected(Mutant::ChangedServerPromoted) => {}
        MemberState::Changed { what } => {
            return Err(format!("its identity changed ({what}); confirm it first"));
        }
        MemberState::Quarantined { errant, why } if errant.is_empty() => {
            return Err(format!("quarantined: {why}"));
        }
        MemberState::Quarantined { errant, .. } => {
            return Err(format!("quarantined: has transactions that the primary lacks ({errant})"));
        }
        MemberState::Replaced => return Err("it is a former primary that has not rejoined".into()),
    }
    if let Some(passed) = recovery.passed_over.iter().find(|p| p.server == member.server) {
        return Err(format!("it was chosen earlier and then abandoned: {}", passed.why));
    }
    if member.is_binlog_server() {
        return Err("it is a binlog server, and holds no data".into());
    }
    let rule = state.rule_of(&member.server);
    if rule == PromotionRule::MustNot {
        return Err(match state.is_never_promoted(&member.server) {
            true => "policy `never_promote` lists it".into(),
            false => "its promotion rule is must_not".into(),
        });
    }
    if let Some(manual) = left_alone::manual_state(state, recovery, inputs, &member.server) {
        return Err(format!("it is left alone: {manual}"));
    }
    // A recovery does not read multi-source servers or most indirect replicas, so for these, missing facts do
    // not mean that they are down.
    let facts = inputs.facts.get(&member.server);
    let sources = facts.map_or(0, |facts| facts.channels.len()).max(member.channels as usize);
    if sources > 1 {
        return Err(format!("it has {sources} sources; multi-source servers are never promoted"));
    }
    let is_direct = member.source.as_ref() == Some(&recovery.old_primary.server);
    if facts.is_none() && !is_direct && second_tier::source(cluster, recovery, member).is_none() {
        return Err(second_tier::not_direct_text(cluster, member));
    }
    let Some(facts) = facts else {
        return Err(match recovery.kind {
            RecoveryKind::Switchover => "it is unreachable".into(),
            _ => "it is unreachable, or its IO thread was not confirmed stopped, so its transactions \
                 are unknown"
                .into(),
        });
    };
    let Some(channel) = facts.channels.first() else {
        return Err("it is not a replica".into());
    };
    if !is_direct && let Some(why) = second_tier::obstacle(cluster, recovery, member, inputs) {
        return Err(why);
    }
    if !facts.gtid_on || !channel.by_gtid {
        return Err("it does not replicate by GTID".into());
    }
    if !facts.log_bin || !facts.log_replica_updates {
        return Err("it does not write replicated transactions to its binlog (log_bin and \
             log_replica_updates must be on)"
            .into());
    }
    if channel.filtered {
        return Err("it has replication filters, so its data is incomplete".into());
    }
    if let Some((number, text)) = applied::applier_failure(facts, channel) {
        return Err(format!("its SQL thread has failed: error {number}, {text}"));
    }
    if let (RecoveryKind::Switchover, Some(why)) = (recovery.kind, inputs.held_off.get(&member.server)) {
        return Err(format!("it cannot be made writable now: {why}"));
    }
    // A donor's delay may be suspended at the moment.
    let suspended = recovery.decision.as_ref().and_then(|d| d.special.delay_to_restore(&member.server));
    let delay_s = channel.delay_s.max(suspended.unwrap_or(0));
    if delay_s > 0 {
        let as_donor =
            match recovery.kind != RecoveryKind::Switchover && state.feature_level >= DESIRED_STATE_LEVEL {
                true => {
                    "; if no other replica has the latest transactions, its delay is suspended until it \
                 has passed them on"
                }
                false => "",
            };
        return Err(format!("it is a delayed replica ({delay_s} s){as_donor}"));
    }
    // A switchover can keep the current primary, so a server in downtime is not even a last resort unless the
    // operator names it.
    if recovery.kind == RecoveryKind::Switchover
        && recovery.to.as_ref() != Some(&member.server)
        && let Some(downtime) = last_resort::downtime(state, &member.server)
    {
        return Err(downtime);
    }
    let reported = match is_injected(Mutant::CandidateByExecutedSet) {
        true => facts.executed.clone(),
        false => facts.executed_or_received(),
    };
    let implied = implied_by_position(recovery, facts, inputs);
    if let Some(lost) = watermarks::lost_transactions(inputs.marks.get(&member.server), facts, &implied) {
        return Err(format!("it has lost transactions that it had before ({lost})"));
    }
    let mut held = reported.clone();
    held.merge(&implied);
    let older_replica = older_follower(cluster, recovery, member, facts, inputs);
    let purged_errant = errant::purged(state, recovery, inputs, facts);
    let stranded = stranded(cluster, recovery, member, facts, purged_errant.as_ref(), inputs);
    let intermediate_source = second_tier::source(cluster, recovery, member);
    let drawbacks = Drawbacks::default();
    let lag_s = inputs.lags.get(&member.server).copied().or(channel.lag_s);
    Ok(Candidate {
        member,
        facts,
        channel,
        lag_s,
        reported,
        held,
        rule,
        older_replica,
        stranded,
        intermediate_source,
        drawbacks,
        purged_errant,
        catch_up: None,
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
    recovery: &Recovery,
    facts: &ServerFacts,
    inputs: &DecisionInputs,
) -> GtidSet {
    let Target { identity, address, .. } = &recovery.old_primary;
    let empty_set = GtidSet::empty(identity.flavor);
    let (Some(executed), [channel]) = (&inputs.old_primary, &facts.channels[..]) else { return empty_set };
    if !channel.is_from(identity, address) {
        return empty_set;
    }
    // If the server logs everything that it applies, its executed set is complete, so only the unapplied part
    // of the position implies anything.
    let executed_is_complete = facts.log_bin && facts.log_replica_updates && !channel.filtered;
    let position = match executed_is_complete {
        true => channel.received.position().subtract(&facts.executed),
        false => channel.received.position(),
    };
    let unknown_to_primary = position.subtract(executed);
    let diverged = unknown_to_primary.subtract(&unknown_to_primary.written_by(identity));
    let implied = executed.at_or_before(&position.subtract(&diverged));
    implied.subtract(&implied.written_by(&facts.identity))
}
