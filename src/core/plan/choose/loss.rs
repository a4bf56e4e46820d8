//! Refuses a failover that would or might lose data. An operator can override each refusal with the `loss`
//! waiver.

use std::collections::BTreeSet;

use super::{Candidate, DecisionInputs, catch_up::suspended_delays, eligibility::implied_by_position};
use crate::{
    mutant::{Mutant, is_injected},
    plan::watermarks,
    refusal::Refusal,
    replicated::{
        recovery::{Recovery, RecoveryKind, Waiver},
        state::State,
    },
    step::{Coordinates, position::order},
    structure::{Cluster, Member, MemberState},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// How many more ackers a failover can do without. A confirmed commit is on k ackers, so what fewer than k have was never
/// confirmed.
#[derive(Debug, Default)]
pub(super) struct Margin {
    /// The ackers that have not been given up yet.
    ackers: BTreeSet<ServerId>,
    spare: usize,
}

impl Margin {
    /// Returns whether no client can have seen a commit that only `servers` and the ackers in doubt have.
    pub fn covers<'a>(&self, servers: impl IntoIterator<Item = &'a ServerId>) -> bool {
        servers.into_iter().filter(|server| self.ackers.contains(server)).count() <= self.spare
    }
}

/// Checks that no acknowledged write can be missing (promise P6). Each write was acknowledged by k semi-sync
/// replicas (ackers). If k or more ackers are unreachable, may have lost transactions, or have transactions
/// outside `held` (what the usable replicas have between them), a write may exist on those alone. The ackers in
/// `complete` are known to have lost nothing.
pub(super) fn check_semi_sync(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    held: &GtidSet,
    complete: &BTreeSet<ServerId>,
    is_by_position: bool,
) -> Result<Margin, Refusal> {
    let Some((acks, ackers)) = &recovery.semi_sync else { return Ok(Margin::default()) };
    let mut margin = Margin { ackers: ackers.iter().cloned().collect(), spare: 0 };
    if recovery.kind == RecoveryKind::Switchover || recovery.waived.contains(&Waiver::Loss) {
        return Ok(margin);
    }
    // A primary that is back has shown all that it confirmed, so nothing depends on what an acker has kept.
    let confirmed = state.confirmed_within(cluster).filter(|_| recovery.kind == RecoveryKind::Forced);
    if confirmed.is_some_and(|confirmed| held.contains(&confirmed.position())) && !is_by_position {
        return Ok(margin);
    }
    let possible_loss = |server: &ServerId, facts: &ServerFacts| {
        let implied = implied_by_position(state, recovery, facts, inputs);
        watermarks::possible_loss(inputs.marks.get(server), facts, &implied)
    };
    let old = &recovery.old_primary;
    // Whether `held` has everything up to that position in the old primary's binlogs.
    let is_held_up_to = |position: &Coordinates| {
        inputs.facts.iter().any(|(server, facts)| {
            let [channel] = &facts.channels[..] else { return false };
            let (listed, listed_up_to) = match channel.by_gtid {
                true => (&channel.received, &channel.read_position),
                false => (&facts.executed, &channel.executed_position),
            };
            channel.is_from(&old.identity, &old.address)
                && cluster.members.get(server).is_some_and(|it| it.source.as_ref() == Some(&old.server))
                && order(listed_up_to) >= order(position)
                && held.contains(listed)
                && possible_loss(server, facts).is_none()
        })
    };
    // A donor that a recovery has switched to positions still lists what it had received by GTID.
    let is_listed = |server: &ServerId, facts: &ServerFacts| {
        let was_switched =
            recovery.decision.as_ref().is_some_and(|it| it.special.delay_to_restore(server).is_some())
                || suspended_delays(state, recovery, inputs).iter().any(|(donor, _)| donor == server);
        was_switched
            && facts
                .channels
                .iter()
                .any(|it| it.received.contains(&held.written_by(&old.identity).position()))
    };
    let unrecorded: Vec<&ServerId> = silent_unrecorded(cluster, recovery, inputs, ackers).collect();
    let doubt = |acker: &ServerId| {
        if unrecorded.contains(&acker) {
            return Some("unreachable, and it starts with the replica side of semi-sync on".into());
        }
        let Some(facts) = inputs.facts.get(acker) else {
            return Some(match cluster.members.get(acker).map(|member| &member.state) {
                Some(MemberState::Quarantined { .. }) => {
                    "it is quarantined and does not count until it is reseeded".into()
                }
                _ => "unreachable".into(),
            });
        };
        if is_by_position
            && !facts.gtid_on
            && !facts.channels.iter().any(|it| it.is_from(&old.identity, &old.address))
        {
            return Some("it has neither GTIDs nor a position in the primary's binlogs to compare".into());
        }
        possible_loss(acker, facts).or_else(|| not_counted(cluster.members.get(acker)?, facts, held)).or_else(|| {
            let end = end_of_unlisted_backlog(recovery, facts).filter(|_| !is_by_position)?;
            (!is_held_up_to(end) && !is_listed(acker, facts)).then(|| {
                "it replicates by position and has received more than the others, so it must apply its relay log first".into()
            })
        })
    };
    let (doubted, doubts): (Vec<&ServerId>, Vec<String>) = ackers
        .iter()
        .chain(unrecorded.iter().copied())
        .filter(|acker| !complete.contains(*acker))
        .filter_map(|acker| Some((acker, format!("{}: {}", address(cluster, acker), doubt(acker)?))))
        .unzip();
    // The candidate of a failed promotion may have confirmed writes with other ackers, or with none.
    if state.failed_promotions(cluster).next().is_none() {
        margin.ackers.retain(|acker| !doubted.contains(&acker));
        margin.spare = (*acks as usize).saturating_sub(doubted.len() + 1);
    }
    let accepted = usize::from(is_injected(Mutant::OneAckerTooFewRevoked));
    match doubts.len() < *acks as usize + accepted {
        true => Ok(margin),
        false => Err(Refusal::PossibleDataLoss {
            why: format!(
                "a commit waits for {acks} of {} semi-sync replicas, and {} of them may have acknowledged \
                 commits that the new primary would lack ({})",
                ackers.len() + unrecorded.len(),
                doubts.len(),
                doubts.join("; ")
            ),
        }),
    }
}

/// Returns the direct replicas that could not be read, and that would acknowledge after a restart without being on record.
/// Cut off together with the old primary, such a replica lets it confirm writes. An operator can retire or forget it.
fn silent_unrecorded<'a>(
    cluster: &'a Cluster,
    recovery: &'a Recovery,
    inputs: &'a DecisionInputs,
    recorded: &'a [ServerId],
) -> impl Iterator<Item = &'a ServerId> {
    recovery.revoked.iter().map(|replica| &replica.target.server).filter(move |server| {
        let source = cluster.members.get(*server).and_then(|member| member.source.as_ref());
        source == Some(&recovery.old_primary.server)
            && cluster.starts_acknowledging(server)
            && !inputs.facts.contains_key(*server)
            && !recorded.contains(server)
            && !cluster.retired.contains_key(*server)
            && !is_injected(Mutant::StartingAckerIgnored)
    })
}

/// Refuses a failover under semi-sync whose candidate lacks a part of `required` that a client may have seen commit.
pub(super) fn check_required(
    recovery: &Recovery,
    inputs: &DecisionInputs,
    best: &Candidate<'_>,
    (required, margin): (&GtidSet, &Margin),
) -> Result<(), Refusal> {
    let (held, old) = (best.will_hold(), &recovery.old_primary.identity);
    let missing = required.subtract(&held);
    let may_lack = recovery.kind == RecoveryKind::Switchover || recovery.waived.contains(&Waiver::Loss);
    if recovery.semi_sync.is_none() || missing.is_empty() || may_lack {
        return Ok(());
    }
    let is_ahead = |facts: &ServerFacts| !held.contains(&facts.executed_or_received().written_by(old));
    let ackers = recovery.semi_sync.iter().flat_map(|(_, ackers)| ackers);
    let ahead: Vec<_> = ackers.filter(|acker| inputs.facts.get(*acker).is_some_and(is_ahead)).collect();
    // The ackers on record say nothing about the commits of an earlier primary.
    if missing.written_by(old) == missing && !ahead.is_empty() && margin.covers(ahead) {
        return Ok(());
    }
    Err(Refusal::PossibleDataLoss {
        why: format!(
            "no candidate has everything that the semi-sync replicas received; {} lacks {missing}{}",
            best.member.address,
            best.unusable_donors_text()
        ),
    })
}

/// Returns where an unapplied relay log from the old primary ends, if the server does not list its GTIDs. That is so on
/// MariaDB by position. A replica that still receives, as in a dry run, gets no further than the others.
fn end_of_unlisted_backlog<'a>(recovery: &Recovery, facts: &'a ServerFacts) -> Option<&'a Coordinates> {
    let old = &recovery.old_primary;
    let channel = facts.channels.iter().find(|it| it.is_from(&old.identity, &old.address))?;
    let is_unlisted = facts.identity.flavor == Flavor::MariaDb && !channel.by_gtid;
    let has_backlog = order(&channel.read_position) > order(&channel.executed_position);
    (is_unlisted && has_backlog && channel.receiver == Receiver::Stopped).then_some(&channel.read_position)
}

/// Returns a reason if the acker has transactions outside `held` because it is not in service. It is recorded
/// as changed if another server ran at its address and the record does not yet show that the original is back,
/// and as replaced if a failed recovery may have made it writable.
fn not_counted(acker: &Member, facts: &ServerFacts, held: &GtidSet) -> Option<String> {
    let obstacle = match acker.state {
        MemberState::Changed { .. } => "its identity changed; confirm it first",
        MemberState::Replaced => "it has not rejoined the cluster",
        _ => return None,
    };
    let present = facts.executed_or_received();
    let received = present.subtract(&present.written_by(&facts.identity));
    let only_here = received.subtract(held);
    (!only_here.is_empty()).then(|| format!("only it has {only_here}, and {obstacle}"))
}

fn address(cluster: &Cluster, server: &ServerId) -> String {
    let member = cluster.members.get(server);
    member.map_or_else(|| server.to_string(), |member| member.address.to_string())
}

/// Refuses an asynchronous failover that is known to lose the transactions `lost`, unless policy or a waiver
/// allows that.
pub(super) fn check_loss(state: &State, recovery: &Recovery, lost: &GtidSet) -> Result<(), Refusal> {
    let accepted =
        state.policy_of(&recovery.cluster).allow_known_loss || recovery.waived.contains(&Waiver::Loss);
    // A switchover loses nothing, because the candidate catches up. Under semi-sync, transactions that no
    // acker received were never acknowledged, so their loss is recorded and not refused.
    if lost.is_empty()
        || accepted
        || recovery.kind == RecoveryKind::Switchover
        || recovery.semi_sync.is_some()
    {
        return Ok(());
    }
    Err(Refusal::PossibleDataLoss {
        why: format!("transactions {lost} would be lost, which policy (allow_known_loss) forbids"),
    })
}

/// Refuses the failover if the best candidate lags more than policy allows. No other candidate is tried,
/// because all others have fewer transactions.
pub(super) fn check_lag(state: &State, recovery: &Recovery, best: &Candidate<'_>) -> Result<(), Refusal> {
    let max_lag_s = state.policy_of(&recovery.cluster).failover_lag_max_s;
    let counts = max_lag_s > 0
        && recovery.kind != RecoveryKind::Switchover
        && !recovery.waived.contains(&Waiver::Loss);
    match best.lag_s.filter(|lag| counts && *lag > max_lag_s) {
        None => Ok(()),
        Some(lag) => Err(Refusal::PossibleDataLoss {
            why: format!(
                "the best candidate, {}, lags by {lag} s, and policy (failover_lag_max_s) allows \
                 {max_lag_s} s",
                best.member.address
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::choose::decide, samples};

    #[test]
    fn a_failover_by_gtid_waits_for_a_backlog_that_only_an_acker_by_position_has() {
        let cluster = samples::cluster(Flavor::MariaDb, 3);
        let semi_sync = Some((1, [2, 3].map(samples::id).into()));
        let recovery = Recovery { semi_sync, ..samples::recovery(Flavor::MariaDb) };
        for (other_read, applied, is_by_position, is_safe) in [
            (500, 500, false, false),
            (900, 500, false, true),
            (500, 900, false, true),
            (500, 500, true, true),
        ] {
            let mut inputs = DecisionInputs::default();
            for (n, by_gtid, read) in [(2, true, other_read), (3, false, 900)] {
                let mut facts = samples::facts(Flavor::MariaDb, n);
                facts.started_at_s = Some(1);
                let channel = &mut facts.channels[0];
                (channel.by_gtid, channel.receiver) = (by_gtid, Receiver::Stopped);
                channel.read_position = ("b.1".into(), read);
                channel.executed_position = ("b.1".into(), read.min(applied));
                let watermark = watermarks::Watermark::new(facts.executed.clone(), [1].into());
                inputs.marks.insert(samples::id(n), watermark);
                inputs.facts.insert(samples::id(n), facts);
            }
            let held = inputs.facts[&samples::id(2)].executed_or_received();
            let result = check_semi_sync(
                &samples::state(),
                &cluster,
                &recovery,
                &inputs,
                &held,
                &BTreeSet::new(),
                is_by_position,
            );
            assert_eq!(result.is_ok(), is_safe, "{other_read} {applied}: {result:?}");
        }
    }

    #[test]
    fn a_returned_primary_vouches_for_ackers_that_have_restarted_or_are_down() {
        use crate::{
            replicated::{Change, Command, returns::ReturnedPrimary},
            structure::starts::{PrimaryRun, WriteMode},
        };
        let written = |last: u32| samples::set(&format!("{}:1-{last}", samples::id(1)));
        for (kind, mode, held, is_safe) in [
            (RecoveryKind::Forced, WriteMode::LeftReadOnly, 10, true),
            (RecoveryKind::Forced, WriteMode::LeftReadOnly, 9, false),
            (RecoveryKind::Forced, WriteMode::Writable, 10, false),
            (RecoveryKind::Failover, WriteMode::LeftReadOnly, 10, false),
        ] {
            let mut cluster = samples::cluster(Flavor::MySql, 3);
            cluster.starts.primary = Some(PrimaryRun { epoch: 1, started_at_s: 9, mode });
            let mut state =
                State { clusters: [(cluster.id.clone(), cluster.clone())].into(), ..samples::state() };
            let returned = ReturnedPrimary { epoch: 1, started_at_s: 9, executed: written(10) };
            let change = Change::RecordReturnedPrimary { cluster: cluster.id.clone(), returned };
            state.apply_entry(
                1,
                &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change },
            );
            let semi_sync = Some((1, [2, 3].map(samples::id).into()));
            let recovery = Recovery { kind, semi_sync, ..samples::recovery(Flavor::MySql) };
            let (inputs, complete) = (DecisionInputs::default(), BTreeSet::new());
            let result =
                check_semi_sync(&state, &cluster, &recovery, &inputs, &written(held), &complete, false);
            assert_eq!(result.is_ok(), is_safe, "{kind:?} {mode:?} {held}");
        }
    }

    #[test]
    fn a_lag_beyond_policy_is_refused_until_loss_is_waived() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let mut state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() };
        let facts = [(samples::id(2), samples::facts(Flavor::MySql, 2))].into();
        let inputs =
            DecisionInputs { facts, lags: [(samples::id(2), 61)].into(), ..DecisionInputs::default() };
        for (max_lag_s, waived, promoted) in
            [(0, vec![], true), (61, vec![], true), (60, vec![], false), (60, vec![Waiver::Loss], true)]
        {
            state.policy.failover_lag_max_s = max_lag_s;
            let recovery = Recovery { waived, ..samples::recovery(Flavor::MySql) };
            assert_eq!(decide(&state, &recovery, &inputs).is_ok(), promoted, "{max_lag_s}");
        }
    }
}
