//! Chooses the replica to promote, and determines which transactions it must have and which are lost.
//!
//! Candidates are ranked first by how complete their received transactions are. A switchover waits for the
//! candidate to catch up, so there only lag counts. Next come drawbacks (`last_resort`), whether the other
//! replicas can replicate from the candidate (purged binlogs, `compatibility`), the promotion rule, the datacenter,
//! the relay log still to apply, and finally the address. Transactions that a candidate can fetch from
//! another replica (`catch_up`) count as received. A replica is no candidate if its errant transactions may change
//! data (`errant`), or if it lacks what the old primary had in no binlog (`unsent`).
//!
//! In this module, a server *holds* the transactions that it has executed or received into its relay log. An
//! *acker* is a replica that sent semi-sync acknowledgements to the old primary.
//!
//! The decision includes, for every member, a sentence that says why it was or was not chosen.

mod ackers;
pub mod ahead;
pub(crate) mod by_position;
mod catch_up;
mod eligibility;
mod errant;
mod explain;
mod followers;
pub(super) mod harmless;
mod holdings;
mod last_resort;
mod left_alone;
mod loss;
mod postconditions;
mod resumed;
pub mod second_tier;
#[cfg(test)]
mod tests;
mod unsent;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

pub(crate) use self::last_resort::is_last_resort;
use self::{
    ackers::is_acker,
    by_position::Positions,
    eligibility::{eligible, eligible_members},
    explain::explain,
    holdings::{outcome_for, union},
    last_resort::Drawbacks,
};
use super::{
    applied::{LAGGING_S, is_applied},
    compatibility::Incompatibility,
    proof::{self, PrimaryState, Successor},
    watermarks::{self, Watermarks},
};
use crate::{
    mutant::{Mutant, is_injected},
    refusal::{Considered, Refusal},
    replicated::{
        recovery::{CatchUp, Decision, Recovery, RecoveryKind, Revoked, SpecialCases},
        state::State,
    },
    step::StepEnd,
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    policy::PromotionRule,
    server::{Flavor, ServerId},
};

/// The amount of unapplied relay log that any busy replica may have.
const IN_FLIGHT_BYTES: u64 = 64 << 10;

/// The facts from which the candidate is chosen: what was read from the replicas after their receivers were
/// stopped, and what was last known about the old primary.
#[derive(Debug, Clone, Default)]
pub struct DecisionInputs {
    /// The facts of each member whose receiver was confirmed stopped (failover), or which was read
    /// (switchover).
    pub facts: BTreeMap<ServerId, ServerFacts>,
    /// The old primary's executed set. In a failover this is the last one observed, and so a lower bound. In
    /// a switchover it was read after the old primary became read-only.
    pub old_primary: Option<GtidSet>,
    /// Whether the old primary can still confirm writes.
    pub primary: PrimaryState,
    /// The transactions that the old primary was last seen to have in no binlog.
    pub purged: Option<GtidSet>,
    /// The last other transaction of each replica that writes heartbeats (`Access::writes_beside_heartbeats`).
    pub beside_heartbeats: BTreeMap<ServerId, GtidSet>,
    /// The voters' GTID watermarks. They reveal a server that has lost transactions, or that has restarted
    /// and may have lost some (P6).
    pub marks: Watermarks,
    /// Servers on which a lock would block writes if they were made writable now, with the reason
    /// (`StepReport::held_off`).
    pub held_off: BTreeMap<ServerId, String>,
    /// A description of each server's binlog filters. Servers without filters have no entry.
    pub unlogged: BTreeMap<ServerId, String>,
    /// Each server's lag in seconds according to the heartbeat table that policy names. Without an entry, the
    /// lag that the server reports is used.
    pub lags: BTreeMap<ServerId, u64>,
    /// Servers that were last seen applying and logging everything from their only source, so that their
    /// replicas have complete data.
    pub passing_all: BTreeSet<ServerId>,
}

impl DecisionInputs {
    /// Records the result of a step that checked whether a lock would block writes on `server`.
    pub fn record_lock_check(&mut self, server: &ServerId, end: &StepEnd) {
        let StepEnd::Done(report) = end else { return };
        match &report.held_off {
            Some(why) => drop(self.held_off.insert(server.clone(), why.clone())),
            None => drop(self.held_off.remove(server)),
        }
    }

    /// Merges the watermarks of another voter.
    pub fn merge_watermarks(&mut self, others: Watermarks) {
        watermarks::merge(&mut self.marks, others);
    }
}

/// What has gone wrong in a recovery so far. It changes the next decision.
#[derive(Debug, Clone, Default)]
pub(crate) struct Setbacks {
    /// Earlier candidates that have stopped responding.
    pub unresponsive: BTreeSet<ServerId>,
    /// Earlier candidates that applied their relay log and rejected writes. They can still be donors.
    pub drained: BTreeSet<ServerId>,
    /// Replicas that could not be pointed at the present candidate as its ackers.
    pub failed_ackers: BTreeSet<ServerId>,
    /// Candidates that did not apply their relay log in time. They have a backlog, whatever lag they report.
    pub overdue: BTreeSet<ServerId>,
    /// A replica that markers have shown to be ahead of a candidate with another source.
    pub leading: Option<ServerId>,
}

struct Candidate<'a> {
    member: &'a Member,
    facts: &'a ServerFacts,
    channel: &'a Channel,
    lag_s: Option<u64>,
    is_overdue: bool,
    /// The executed and received transactions that the server reports.
    reported: GtidSet,
    /// The reported transactions, plus those that its GTID position implies (MariaDB).
    held: GtidSet,
    /// The transactions that it had before and has lost, which the operator has accepted.
    lost: Option<GtidSet>,
    rule: PromotionRule,
    /// Future replicas whose version or settings keep them from replicating from the candidate.
    incompatible: Vec<(&'a Member, Incompatibility)>,
    /// Future replicas that could not replicate from the candidate, because its binlogs lack what they need.
    stranded: Vec<String>,
    /// The candidate's source, if that is not the old primary.
    intermediate_source: Option<&'a Member>,
    /// The reasons to promote the candidate only as a last resort.
    drawbacks: Drawbacks,
    /// The transactions that it has and the cluster does not.
    errant: GtidSet,
    /// Those of them that its replicas skip.
    skipped_errant: Option<GtidSet>,
    /// The transactions that the candidate would fetch from another replica before its promotion.
    catch_up: Option<CatchUp>,
    /// The replica from which the candidate would first replicate, if the recovery works by position.
    donor_by_position: Option<ServerId>,
    /// One reason for each replica that has more transactions but cannot serve as a donor.
    unusable_donors: Vec<String>,
}

impl Candidate<'_> {
    /// Returns the transactions that the candidate has after its catch-up.
    fn will_hold(&self) -> GtidSet {
        let mut all = self.held.clone();
        self.catch_up.iter().for_each(|catch_up| all.merge(&catch_up.missing));
        all
    }

    /// Returns whether every other replica can replicate from the candidate.
    fn can_serve_all_replicas(&self) -> bool {
        self.incompatible.is_empty() && self.stranded.is_empty()
    }

    fn unusable_donors_text(&self) -> String {
        self.unusable_donors.iter().map(|why| format!("; {why}")).collect()
    }

    /// Returns whether the candidate's lag is unknown, or large enough to prolong a switchover.
    fn lags(&self) -> bool {
        self.lag_s.is_none_or(|lag| lag >= LAGGING_S)
    }

    /// Returns whether the candidate lags and has relay log left, which a lock may keep it from applying. MariaDB
    /// reports no lag once its source is gone, so a prediction must not use the lag either.
    fn has_backlog(&self) -> bool {
        self.is_overdue
            || self.facts.identity.flavor == Flavor::MySql
                && self.lag_s >= Some(LAGGING_S)
                && !is_applied(self.facts, self.channel)
    }

    /// Returns a value that grows with the unapplied relay log of a channel without GTIDs.
    fn backlog_size(&self) -> Option<(u64, Reverse<u64>)> {
        let ((read_file, read), (file, applied)) =
            (&self.channel.read_position, &self.channel.executed_position);
        let number = |name: &str| name.rsplit_once('.')?.1.parse::<u64>().ok();
        let files = number(read_file)?.saturating_sub(number(file)?);
        let has_backlog = files > 0 || read.saturating_sub(*applied) > IN_FLIGHT_BYTES;
        (has_backlog && !self.channel.by_gtid).then_some((files, Reverse(*applied)))
    }

    /// Returns how many replicas would stop, and whether others might.
    fn incompatibility(&self) -> (usize, bool) {
        let certain = self.incompatible.iter().filter(|(_, why)| why.stops_replication()).count();
        (certain, self.incompatible.len() > certain)
    }

    fn compatibility_warning(&self) -> Option<String> {
        let worst = self
            .incompatible
            .iter()
            .min_by_key(|(replica, why)| (!why.stops_replication(), &replica.address));
        Some(match worst? {
            (replica, Incompatibility::OlderVersion { replica: version, of_source }) => format!(
                "its version {} is newer than that of {} ({}), which may not be able to replicate from it",
                of_source.text, replica.address, version.text
            ),
            (replica, why) => format!("{} could not replicate from it ({why})", replica.address),
        })
    }

    fn purge_warning(&self) -> Option<String> {
        let replicas = self.stranded.join(", ");
        (!replicas.is_empty())
            .then(|| format!("its binlogs lack transactions that {replicas} would need to replicate from it"))
    }

    /// Returns all warnings about the candidate, each preceded by a semicolon.
    fn warnings_text(&self) -> String {
        let last_resort = self.drawbacks.text().map(|why| format!("as a last resort: {why}"));
        let via_source = self.intermediate_source.map(|source| match source.is_binlog_server() {
            true => format!("it replicates through binlog server {}", source.address),
            false => format!("its source {} is unreachable too", source.address),
        });
        let skips = self.skipped_errant.as_ref().map(|errant| {
            format!(
                "its replicas will skip those of its errant transactions ({errant}) that it has \
                 purged from its binlogs, or that change accounts"
            )
        });
        let lost =
            self.lost.as_ref().map(|lost| format!("it has lost transactions that it had before ({lost})"));
        let all = [lost, via_source, self.purge_warning(), self.compatibility_warning(), skips, last_resort];
        all.into_iter().flatten().map(|why| format!("; {why}")).collect()
    }
}

/// Chooses the candidate, or refuses the promotion. The same inputs always give the same decision.
pub fn decide(state: &State, recovery: &Recovery, inputs: &DecisionInputs) -> Result<Decision, Refusal> {
    decide_after(state, recovery, inputs, &Setbacks::default())
}

/// Like [`decide`], for a recovery in which steps have failed.
pub(crate) fn decide_after(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    setbacks: &Setbacks,
) -> Result<Decision, Refusal> {
    let cluster = state.clusters.get(&recovery.cluster).ok_or_else(|| Refusal::Unknown {
        what: "cluster".into(),
        name: recovery.cluster.0.clone(),
        near: vec![],
    })?;
    if let Some(why) = cluster.history_loss_warning().filter(|_| recovery.kind == RecoveryKind::Switchover) {
        return Err(Refusal::PossibleDataLoss { why });
    }
    let resumed = resumed::as_replicas(state, cluster, recovery, inputs);
    let (cluster, inputs) = (&*resumed.cluster, &*resumed.inputs);
    let positions = Positions::read(state, cluster, recovery, (inputs, setbacks.leading.as_ref()));
    let inputs = &*second_tier::as_replicas(cluster, recovery, inputs);
    let mut considered = resumed.set_aside.clone();
    let mut candidates =
        eligible_members(state, cluster, recovery, (inputs, setbacks), positions.is_some(), &mut considered);
    // `held` is what the candidate should have, if it can get it: all transactions of the replicas that count.
    let held = union(state, cluster, recovery, inputs, |member| {
        let is_first_tier =
            !member.is_binlog_server() && second_tier::source(cluster, recovery, member).is_none();
        is_first_tier && left_alone::manual_state(state, recovery, inputs, &member.server).is_none()
            || is_acker(recovery, inputs, member)
            || candidates.iter().any(|c| c.member.server == member.server)
    });
    candidates.retain(|candidate| match location_obstacle(state, recovery, candidate.member) {
        None => true,
        Some(why) => {
            considered.push(not_chosen(candidate.member, why));
            false
        }
    });
    if let Some(positions) = &positions {
        positions.keep_furthest(&resumed.candidates, &mut candidates, &mut considered);
    }
    if !is_injected(Mutant::ErrantServerPromoted) {
        last_resort::assess(state, recovery, &mut candidates, inputs);
    }
    // Only what may have been acknowledged can forbid the promotion. The rest is reported as lost.
    let required = union(state, cluster, recovery, inputs, |member| {
        is_acker(recovery, inputs, member)
            || candidates.iter().any(|c| c.member.server == member.server)
            || is_injected(Mutant::UnacknowledgedCommitRequired)
    });
    let margin = loss::check_semi_sync(
        state,
        cluster,
        recovery,
        inputs,
        &required,
        &resumed.complete,
        positions.is_some(),
    )?;
    let (empty, on_ackers) = (GtidSet::empty(cluster.flavor), &required);
    let (compared, held, required) = match &positions {
        Some(positions) => {
            positions.assign_donors(cluster, (inputs, setbacks), &mut candidates);
            (&Positions::without_gtids(inputs, &empty, &mut candidates), &empty, &empty)
        }
        None => {
            catch_up::assign(state, cluster, recovery, (inputs, setbacks), &held, &mut candidates);
            (inputs, &held, &required)
        }
    };
    for candidate in candidates.iter_mut().filter(|c| c.catch_up.is_some()) {
        if resumed::mixes_histories(state, cluster, recovery, &candidate.will_hold()) {
            candidate.catch_up = None;
        }
    }
    if positions.is_none() {
        unsent::remove_lacking(state, cluster, (recovery, inputs), &mut candidates, &mut considered)?;
    }
    // No other replica could catch up with a failed candidate in a switchover.
    let is_resumed = recovery.to.as_ref().is_some_and(|to| resumed.candidates.contains_key(to));
    if !(is_resumed && recovery.kind == RecoveryKind::Switchover) {
        last_resort::remove_unneeded(recovery, &mut candidates, &mut considered);
    }
    let best = best(state, recovery, &mut candidates, held, &mut considered)?;
    loss::check_required(recovery, inputs, best, (required, &margin))?;
    let mut known = union(state, cluster, recovery, compared, |_| true);
    // Without a reading, the promotion may be so old that the servers' GTIDs have been reset since.
    if positions.is_none() && inputs.old_primary.is_some() && !is_injected(Mutant::LossNotNamed) {
        known.merge(&errant::held_by_old_primary(state, recovery, inputs));
    }
    if positions.is_none() {
        known.merge(&unsent::lacked_by(state, cluster, inputs, best));
    }
    let (must_hold, lost, catch_ups) = outcome_for(recovery, best, known);
    if recovery.kind != RecoveryKind::Switchover {
        // By position, the candidate gets as far as the ackers, but its GTIDs are not compared.
        let held = &if positions.is_some() { on_ackers.clone() } else { best.will_hold() };
        let lacks_nothing = positions.is_none() && inputs.old_primary.is_some() && lost.is_empty();
        proof::check(
            state,
            cluster,
            recovery,
            inputs,
            &Successor { member: best.member, held, lacks_nothing },
        )?;
    }
    loss::check_loss(state, recovery, &lost)?;
    loss::check_lag(state, recovery, best)?;
    // A failed candidate that is not chosen again is left to its rejoin task.
    let is_set_apart = |server: &ServerId| resumed.candidates.contains_key(server);
    let (others, left_alone) = siblings_of(state, cluster, recovery, inputs, best, is_set_apart);
    assert!(
        best.member.server != recovery.old_primary.server
            && cluster.members.contains_key(&best.member.server),
        "the chosen candidate {} is the old primary or not a member of the cluster",
        best.member.address
    );
    considered.sort_by(|a, b| (Reverse(a.chosen), &a.address).cmp(&(Reverse(b.chosen), &b.address)));
    let mut decision = Decision {
        candidate: best.member.target(),
        channel: best.channel.name.clone(),
        must_hold,
        lost,
        semi_sync_acks: None,
        unprotected: None,
        ackers: Vec::new(),
        siblings: others.iter().map(|m| revoked(m, recovery)).collect(),
        considered,
        special: SpecialCases {
            catch_ups,
            suspended_delays: catch_up::suspended_delays(state, recovery, inputs),
            ahead: Vec::new(),
            candidate_in_downtime: state.downtimes.contains_key(&best.member.server),
            left_alone,
            is_history_rewritten: cluster.unresolved_history_loss().is_some(),
            ..SpecialCases::default()
        },
    };
    errant::record_skips(state, cluster, best, resumed.candidates.get(&best.member.server), &mut decision);
    ahead::record(recovery, inputs, &mut decision);
    match (&positions, resumed.candidates.get(&best.member.server)) {
        (Some(positions), Some(failed)) => positions.resume(best, failed, &mut decision)?,
        (Some(positions), None) => positions.complete(best, &margin, &mut decision)?,
        (None, _) => {
            ackers::assign(state, cluster, recovery, (inputs, setbacks), (best, &others), &mut decision)?
        }
    }
    postconditions::check(state, cluster, recovery, compared, best, &decision);
    Ok(decision)
}

/// Returns the members that are pointed at the candidate, and those that are left alone, with the reason.
fn siblings_of<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    best: &Candidate<'_>,
    is_set_apart: impl Fn(&ServerId) -> bool,
) -> (Vec<&'a Member>, Vec<(ServerId, String)>) {
    let (mut others, mut left_alone) = (Vec::new(), Vec::new());
    for member in cluster.members.values() {
        if member.server != best.member.server
            && !is_set_apart(&member.server)
            && is_sibling(cluster, recovery, member)
        {
            match left_alone::reason(state, cluster, recovery, inputs, (member, &best.member.server)) {
                Some(why) => left_alone.push((member.server.clone(), why)),
                None => others.push(member),
            }
        }
    }
    (others, left_alone)
}

fn not_chosen(member: &Member, why: String) -> Considered {
    Considered { server: member.server.clone(), address: member.address.to_string(), chosen: false, why }
}

/// Sorts the candidates and returns the best one. Adds the reason for each candidate to `considered`.
fn best<'a, 'b>(
    state: &State,
    recovery: &Recovery,
    candidates: &'b mut [Candidate<'a>],
    held: &GtidSet,
    considered: &mut Vec<Considered>,
) -> Result<&'b Candidate<'a>, Refusal> {
    let old_datacenter = state.datacenter_of(&recovery.old_primary.address);
    let is_switchover = recovery.kind == RecoveryKind::Switchover;
    let missing = |c: &Candidate<'_>| c.held.count_missing(held);
    // A replica that is cut off reports no lag, although it lacks what even a lagging one has applied.
    let lagging = candidates.iter().filter(|c| c.lag_s >= Some(LAGGING_S) && !is_applied(c.facts, c.channel));
    let least_to_apply = lagging.map(|c| c.facts.executed.count_missing(held)).min();
    let is_cut_off = |c: &Candidate<'_>| least_to_apply.is_some_and(|count| missing(c) > count);
    candidates.sort_by_cached_key(|c| {
        (
            is_switchover.then(|| (recovery.to.as_ref() != Some(&c.member.server), is_cut_off(c))),
            // A switchover waits for the candidate to catch up, so transactions in flight do not matter; only
            // lag does.
            if is_switchover { u64::from(c.lags()) } else { c.will_hold().count_missing(held) },
            recovery.to.as_ref() != Some(&c.member.server),
            c.drawbacks.weight(),
            c.stranded.len() + c.incompatibility().0,
            (c.incompatibility().1, recovery.shown.as_ref() != Some(&c.member.server)),
            // A catch-up or a backlog prolongs the outage. A server that is merely preferred takes over in a second step.
            (c.catch_up.is_some(), c.has_backlog()),
            c.rule,
            state.is_datacenter_avoided(
                state.datacenter_of(&c.member.address).as_ref(),
                old_datacenter.as_ref(),
            ),
            c.intermediate_source.is_some(),
            (missing(c).saturating_add(c.facts.executed.count_missing(&c.reported)), c.backlog_size()),
            c.member.address.clone(),
        )
    });
    check_requested_candidate(recovery, candidates, considered)?;
    let Some(first) = candidates.first() else {
        return Err(Refusal::NoSafeCandidate { considered: std::mem::take(considered) });
    };
    explain(recovery, first, &candidates[1..], held, considered);
    Ok(first)
}

/// Returns why policy forbids a primary in the server's datacenter or region. A server that the operator
/// names may be in any region.
fn location_obstacle(state: &State, recovery: &Recovery, member: &Member) -> Option<String> {
    let [old, new] = [&recovery.old_primary.address, &member.address].map(|at| state.datacenter_of(at));
    let (old, policy) = (old?, state.policy_of(&recovery.cluster));
    if !policy.allow_other_datacenter && new.as_ref() != Some(&old) {
        return Some("policy forbids a primary in another datacenter".into());
    }
    let old_region = state.region_of(&old)?;
    let region = new.as_ref().and_then(|datacenter| state.region_of(datacenter));
    let is_requested = recovery.to.as_ref() == Some(&member.server);
    (region != Some(old_region) && !policy.allow_other_region && !is_requested).then(|| {
        let other =
            region.map_or_else(|| "in no known region".to_owned(), |name| format!("in region {name}"));
        format!(
            "it is {other} and the old primary is in {old_region}; policy (allow_other_region) forbids a \
             primary in another region"
        )
    })
}

/// Refuses the promotion if the operator named a server that is not ranked first. Another server is never
/// substituted silently.
fn check_requested_candidate(
    recovery: &Recovery,
    candidates: &[Candidate<'_>],
    considered: &mut Vec<Considered>,
) -> Result<(), Refusal> {
    let Some(requested) = &recovery.to else { return Ok(()) };
    if candidates.first().is_some_and(|c| &c.member.server == requested) {
        return Ok(());
    }
    if let Some(candidate) = candidates.iter().find(|c| &c.member.server == requested) {
        considered.push(not_chosen(
            candidate.member,
            "it was requested, but another server has transactions that it lacks".into(),
        ));
    }
    Err(Refusal::NoSafeCandidate { considered: std::mem::take(considered) })
}

/// Returns whether the member is repointed to the new primary. If they are in service, these are:
///
/// - the old primary's direct replicas, including multi-source ones;
/// - in a switchover, the old primary itself, unless it has several channels;
/// - second-tier replicas that were stopped, or may have been detached as candidates;
/// - in a failover, an acker that an earlier, failed recovery detached.
fn is_sibling(cluster: &Cluster, recovery: &Recovery, member: &Member) -> bool {
    let was_chosen = || recovery.passed_over.iter().any(|passed| passed.server == member.server);
    let intermediate_source = second_tier::source(cluster, recovery, member);
    let follows = member.source.as_ref() == Some(&recovery.old_primary.server)
        || intermediate_source.is_some_and(|source| !source.is_binlog_server() || was_chosen());
    let is_old_primary =
        recovery.kind == RecoveryKind::Switchover && member.server == recovery.old_primary.server;
    let was_detached = recovery.kind != RecoveryKind::Switchover
        && member.source.is_none()
        && recovery.revoked.iter().any(|read| read.target.server == member.server);
    (follows || was_detached || is_old_primary && member.channels <= 1) && member.is_in_service()
}

/// Returns the member and its replication channel, in the form in which a recovery lists a replica.
fn revoked(member: &Member, recovery: &Recovery) -> Revoked {
    let listed = recovery.revoked.iter().find(|r| r.target.server == member.server);
    let channel = listed.map(|r| r.channel.clone()).unwrap_or_else(|| member.channel.clone());
    Revoked { target: member.target(), channel }
}
