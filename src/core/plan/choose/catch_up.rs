//! Finds, for each candidate that lacks transactions, the replica from which it can fetch them (the donor). A
//! candidate with a donor counts as having what it will fetch. So an unsuitable server does not have to be
//! promoted just to save its transactions.

use super::{
    Candidate, DecisionInputs, Setbacks, eligibility::implied_by_position, errant, left_alone, second_tier,
    union,
};
use crate::{
    plan::{
        applied::start_would_lose,
        compatibility::{self, Incompatibility},
        guard::{self, Use},
    },
    replicated::{
        recovery::{CatchUp, Recovery, RecoveryKind},
        state::State,
    },
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    server::{Flavor, ServerId},
};

/// A replica that was read after its receiver had stopped.
pub(super) struct Donor<'a> {
    pub member: &'a Member,
    facts: &'a ServerFacts,
    channel: &'a Channel,
    /// The cluster's transactions that the donor has executed or received.
    holds: GtidSet,
    /// The donor's transactions that are not the cluster's.
    errant: GtidSet,
}

/// Sets `catch_up` and `unusable_donors` of each candidate that lacks a part of `held`, the transactions that
/// the replicas have between them.
pub(super) fn assign(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    (inputs, setbacks): (&DecisionInputs, &Setbacks),
    held: &GtidSet,
    candidates: &mut [Candidate<'_>],
) {
    let is_ideal =
        |c: &Candidate<'_>| c.drawbacks.weight() == 0 && c.can_serve_all_replicas() && c.held.contains(held);
    // In a switchover every replica still receives from the old primary.
    if recovery.kind == RecoveryKind::Switchover || recovery.to.is_none() && candidates.iter().any(is_ideal) {
        return;
    }
    let donors = donors(state, cluster, recovery, (inputs, setbacks));
    // A server whose only drawback is errant transactions, which are then harmless or waived, is better promoted
    // than used as a donor.
    let only_errant: Vec<ServerId> = candidates
        .iter()
        .filter(|c| c.drawbacks.is_only_errant() && c.can_serve_all_replicas())
        .map(|c| c.member.server.clone())
        .collect();
    for candidate in candidates {
        if candidate.held.contains(held)
            || second_tier::is_behind_binlog_server(cluster, recovery, candidate.member)
        {
            continue;
        }
        let server = &candidate.member.server;
        let is_requested = recovery.to.as_ref() == Some(server);
        let mut offers = Vec::new();
        for donor in donors.iter().filter(|donor| donor.member.server != *server) {
            if !is_requested && only_errant.contains(&donor.member.server) {
                continue;
            }
            match offer(cluster, recovery, inputs, donor, candidate) {
                Ok(Some(catch_up)) => offers.push((donor, catch_up)),
                Ok(None) => {}
                Err(why) => candidate.unusable_donors.push(donor.refusal(&why)),
            }
        }
        let best = offers.into_iter().min_by_key(|(donor, catch_up)| {
            let mut after = candidate.held.clone();
            after.merge(&catch_up.missing);
            (
                after.count_missing(held),
                catch_up.restore_delay_s.is_some(),
                !catch_up.skipped.is_empty(),
                donor.facts.executed.count_missing(&catch_up.missing),
                donor.member.address.clone(),
            )
        });
        candidate.catch_up = best.map(|(_, catch_up)| catch_up);
    }
}

/// Returns the replicas that may serve as donors.
pub(super) fn donors<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    (inputs, setbacks): (&'a DecisionInputs, &Setbacks),
) -> Vec<Donor<'a>> {
    let may_serve = |member: &&Member| {
        setbacks.drained.contains(&member.server)
            || recovery.passed_over.iter().all(|passed| passed.server != member.server)
    };
    let members = cluster.members.values().filter(may_serve);
    members.filter_map(|member| donor(state, cluster, recovery, inputs, member)).collect()
}

/// Returns the donors of earlier attempts to replace this primary whose delay is still suspended. Such a
/// channel replicates by binlog coordinates. A donor that was not read may be in that state, too.
pub(super) fn suspended_delays(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
) -> Vec<(ServerId, u64)> {
    let attempts = state
        .recoveries_of(&recovery.cluster)
        .filter(|earlier| earlier.id != recovery.id && earlier.epoch == recovery.epoch);
    let catch_ups =
        attempts.filter_map(|earlier| earlier.decision.as_ref()).flat_map(|d| &d.special.catch_ups);
    let is_suspended = |catch_up: &&CatchUp| {
        let facts = inputs.facts.get(&catch_up.donor.server);
        facts.is_none_or(|facts| {
            facts.channel(&catch_up.donor_channel).is_some_and(|channel| !channel.by_gtid)
        })
    };
    let delay = |catch_up: &CatchUp| Some((catch_up.donor.server.clone(), catch_up.restore_delay_s?));
    catch_ups.filter(is_suspended).filter_map(delay).collect()
}

/// Returns the member as a donor, or `None` if it was not read with its IO thread stopped or may not serve as
/// one.
fn donor<'a>(
    state: &State,
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
    member: &'a Member,
) -> Option<Donor<'a>> {
    let facts = inputs.facts.get(&member.server)?;
    let [channel] = &facts.channels[..] else { return None };
    let is_stopped = member.source.as_ref() == Some(&recovery.old_primary.server)
        || second_tier::source(cluster, recovery, member).is_some_and(|source| !source.is_binlog_server());
    if !is_stopped || left_alone::may(state, cluster, recovery, (member, Some(facts)), Use::Donate).is_err() {
        return None;
    }
    let errant = errant::of(state, cluster, recovery, inputs, (member, facts));
    let mut holds = union(state, cluster, recovery, inputs, |other| other.server == member.server);
    holds.merge(&implied_by_position(state, recovery, facts, inputs));
    holds.merge(&facts.executed.written_by(&facts.identity));
    Some(Donor { member, facts, channel, holds: holds.subtract(&errant), errant })
}

/// Why a replica cannot pass on its transactions. It completes the sentence "it cannot catch up from DONOR, ...".
#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableDonor {
    #[error("whose SQL thread stopped with error {0}")]
    ApplierFailed(u32),
    #[error("which would also send its errant transactions {0}")]
    Errant(GtidSet),
    #[error("which has purged {0} from its binlogs")]
    Purged(GtidSet),
    #[error("which already failed as a donor ({0})")]
    FailedBefore(String),
    #[error("which does not write replicated transactions to its binlog")]
    NotLogging,
    #[error("whose gtid_mode is not ON")]
    WithoutGtids,
    #[error("whose replication or binlog filters leave changes out")]
    Filtered,
    #[error("because {0}")]
    Incompatible(Incompatibility),
    #[error("whose GTIDs may stand for other transactions")]
    Diverged,
    #[error("which is delayed")]
    Delayed,
}

/// Returns what `candidate` can fetch from `donor`, or `None` if the donor holds nothing more.
fn offer(
    cluster: &Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    donor: &Donor<'_>,
    candidate: &Candidate<'_>,
) -> Result<Option<CatchUp>, UnusableDonor> {
    let Donor { member, facts, channel, .. } = donor;
    let mut missing = not_yet_sent(&donor.holds, candidate);
    missing = missing.subtract(&missing.written_by(&candidate.facts.identity));
    if missing.is_empty() {
        return Ok(None);
    }
    let skipped = donor.check(cluster, recovery, inputs, candidate)?;
    if !facts.gtid_on {
        return Err(UnusableDonor::WithoutGtids);
    }
    if let Some((number, _)) = channel.applier_error.as_ref().filter(|_| !channel.applier_running) {
        missing = missing.intersection(&facts.executed);
        if not_yet_sent(&missing, candidate).is_empty() {
            return Err(UnusableDonor::ApplierFailed(*number));
        }
    }
    let flavor = facts.identity.flavor;
    // MariaDB's purged set is not read during a failover. There the donor refuses the connection instead.
    let purged = facts.has_purged_for(&candidate.reported).filter(|_| flavor == Flavor::MySql);
    if let Some(purged) = purged.map(|purged| purged.subtract(&skipped)).filter(|purged| !purged.is_empty()) {
        return Err(UnusableDonor::Purged(purged));
    }
    let must_apply = !facts.executed.contains(&missing);
    let changes_channel = must_apply && (channel.delay_s > 0 || start_would_lose(flavor, facts, channel));
    let from_earlier = recovery.decision.as_ref().and_then(|d| d.special.delay_to_restore(&member.server));
    Ok(Some(CatchUp {
        donor: member.target(),
        donor_channel: channel.name.clone(),
        recipient: candidate.member.server.clone(),
        missing,
        skipped,
        restore_delay_s: from_earlier.or(changes_channel.then_some(channel.delay_s)),
        abandoned: None,
    }))
}

/// Returns the part of `set` that a source would send to the candidate. MariaDB sends only what comes after the
/// candidate's position.
fn not_yet_sent(set: &GtidSet, candidate: &Candidate<'_>) -> GtidSet {
    let (set, reported) = (set.subtract(&candidate.held), &candidate.reported);
    set.subtract(&set.at_or_before(&reported.subtract(&reported.written_by(&candidate.facts.identity))))
}

impl Donor<'_> {
    /// Returns the sentence that says why a candidate cannot use this donor.
    pub fn refusal(&self, why: &UnusableDonor) -> String {
        format!("it cannot catch up from {}, {why}", self.member.address)
    }

    /// Checks what is required of every donor, with GTIDs or without. Returns its errant transactions that the
    /// candidate must not receive.
    fn check(
        &self,
        cluster: &Cluster,
        recovery: &Recovery,
        inputs: &DecisionInputs,
        candidate: &Candidate<'_>,
    ) -> Result<GtidSet, UnusableDonor> {
        let (server, facts) = (&self.member.server, self.facts);
        guard::shares_history(cluster, (&candidate.member.server, Some(candidate.facts)), server)
            .map_err(|_| UnusableDonor::Diverged)?;
        let mut earlier = recovery.decision.iter().flat_map(|decision| &decision.special.catch_ups);
        if let Some(why) =
            earlier.find_map(|tried| tried.abandoned.as_ref().filter(|_| tried.donor.server == *server))
        {
            return Err(UnusableDonor::FailedBefore(why.clone()));
        }
        if !facts.log_bin || !facts.log_replica_updates {
            return Err(UnusableDonor::NotLogging);
        }
        let unlogged = inputs.unlogged.get(server);
        if self.channel.filtered
            || unlogged.is_some() && unlogged != inputs.unlogged.get(&recovery.old_primary.server)
        {
            return Err(UnusableDonor::Filtered);
        }
        if let Some(why) = compatibility::certain_failure(candidate.facts, facts) {
            return Err(UnusableDonor::Incompatible(why));
        }
        let errant = not_yet_sent(&self.errant, candidate);
        let can_skip = facts.identity.flavor == Flavor::MySql && errant::are_few(&errant);
        if errant.is_empty() || can_skip { Ok(errant) } else { Err(UnusableDonor::Errant(errant)) }
    }

    /// Checks that the donor can apply all that it has received, and pass it on by position. Whether an errant
    /// transaction that GTIDs cannot place would be sent too is found when the binlogs are matched.
    pub(crate) fn check_by_position(
        &self,
        cluster: &Cluster,
        recovery: &Recovery,
        inputs: &DecisionInputs,
        candidate: &Candidate<'_>,
    ) -> Result<(), UnusableDonor> {
        let errant = self.check(cluster, recovery, inputs, candidate)?;
        match &self.channel.applier_error {
            // It would ask for every GTID that it lacks, and nothing on this path makes it skip any.
            _ if candidate.channel.by_gtid && !errant.is_empty() => Err(UnusableDonor::Errant(errant)),
            Some((number, _)) => Err(UnusableDonor::ApplierFailed(*number)),
            None if self.channel.delay_s > 0 => Err(UnusableDonor::Delayed),
            None => Ok(()),
        }
    }
}
