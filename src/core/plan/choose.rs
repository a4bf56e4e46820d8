//! The second decision of a recovery: who is promoted, what it must hold, what is lost.
//!
//! Completeness of received transactions comes first (in a switchover, which waits for equality: not to lag); then what speaks
//! against it ([`reserve`]), whether the others can follow it (its purged binlogs, its version), promotion rule, datacenter, how
//! much is still to apply, and the address as the last tie-break. Every member gets a sentence that says why it was chosen or
//! passed over. What a candidate can fetch from another replica (`catch_up`) counts as received.

pub mod ahead;
mod catch_up;
mod errant;
mod explain;
mod followers;
mod loss;
mod reserve;
pub mod second_tier;
#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use self::{
    explain::explain,
    followers::{older_follower, stranded},
    reserve::Against,
};
use super::marks::{self, Marks};
use crate::{
    core::{
        refusal::{Considered, Refusal},
        replicated::{
            recovery::{CatchUp, Decision, Kind, Recovery, Revoked, SpecialCases, Waiver},
            state::{DESIRED_STATE_LEVEL, State},
        },
        step::StepEnd,
        structure::{Cluster, Member, MemberState, Target},
    },
    mistake::{Mistake, planted},
    model::{
        facts::{Channel, ServerFacts},
        gtid::GtidSet,
        policy::{Ackers, PromotionRule, TooFewAckers},
        server::ServerId,
    },
};

/// What was read from the servers after revocation, and what was known of the old primary before.
#[derive(Debug, Clone, Default)]
pub struct Sets {
    /// Facts of each member whose receiver was seen stopped (failover) or whose facts were read (switchover).
    pub facts: BTreeMap<ServerId, ServerFacts>,
    /// The old primary's executed set as last seen: a lower bound of what it had (failover), or what it held when it
    /// was seen read-only (switchover).
    pub old_primary: Option<GtidSet>,
    /// What the voters remember of the servers: of one that lost what it held, or was started anew, nothing is known for
    /// certain (P6).
    pub marks: Marks,
    /// Servers on which writes would wait if they were opened now, and why (`StepReport::held_off`).
    pub held_off: BTreeMap<ServerId, String>,
    /// What each server leaves out of its binary log, in words; none that logs everything.
    pub unlogged: BTreeMap<ServerId, String>,
    /// How far each was behind by the heartbeat that policy names, seconds; else the server's own figure counts.
    pub lags: BTreeMap<ServerId, u64>,
    /// Who was last seen to apply and log all that its one source sends: its replicas hold the cluster's data whole.
    pub passing_all: BTreeSet<ServerId>,
}

impl Sets {
    /// A step that asks whether a server could be opened to writes has ended.
    pub fn hear_of_opening(&mut self, server: &ServerId, end: &StepEnd) {
        let StepEnd::Done(report) = end else { return };
        match &report.held_off {
            Some(why) => drop(self.held_off.insert(server.clone(), why.clone())),
            None => drop(self.held_off.remove(server)),
        }
    }

    /// Takes in what another voter remembers.
    pub fn raise(&mut self, others: Marks) {
        marks::raise(&mut self.marks, others);
    }
}

/// A replica that lags this much or more comes after those that do not when a switchover waits for equality, seconds.
const SWITCHOVER_LAG_S: u64 = 2;

struct Candidate<'a> {
    member: &'a Member,
    facts: &'a ServerFacts,
    channel: &'a Channel,
    lag_s: Option<u64>,
    /// What it says that it has in hand.
    in_hand: GtidSet,
    /// That, and what it therefore holds besides.
    held: GtidSet,
    rule: PromotionRule,
    /// A server that would follow it and is of an older series: servers replicate from their own and older series only
    /// (MySQL 8.4 manual, 19.5.2; MariaDB's replication compatibility table).
    older: Option<(String, String)>,
    /// Those that would follow it and could not: it has purged what they need next.
    stranded: Vec<String>,
    /// Its source, where that is not the old primary.
    behind: Option<&'a Member>,
    /// Why it is promoted only where nobody else is left.
    against: Against,
    /// Its errant transactions that its replicas skip as far as they are purged.
    purged_errant: Option<GtidSet>,
    /// What it would fetch from another replica before its promotion.
    catch_up: Option<CatchUp>,
    /// Why it cannot fetch from other replicas that hold more, one sentence for each.
    unusable_donors: Vec<String>,
}

impl Candidate<'_> {
    /// Returns what it holds after its catch-up.
    fn will_hold(&self) -> GtidSet {
        let mut all = self.held.clone();
        self.catch_up.iter().for_each(|catch_up| all.merge(&catch_up.missing));
        all
    }

    /// Returns whether every other replica can replicate from it.
    fn suits_followers(&self) -> bool {
        self.older.is_none() && self.stranded.is_empty()
    }

    fn unusable_donors_text(&self) -> String {
        self.unusable_donors.iter().map(|why| format!("; {why}")).collect()
    }

    /// Too far behind to be waited for gladly.
    fn lags(&self) -> bool {
        self.lag_s.is_none_or(|lag| lag >= SWITCHOVER_LAG_S)
    }

    fn against_it(&self) -> Option<String> {
        let (address, version) = self.older.as_ref()?;
        Some(format!(
            "its version {} is newer than that of {address} ({version}), which may not be able to follow it",
            self.facts.version.text
        ))
    }

    fn strands(&self) -> Option<String> {
        let who = self.stranded.join(", ");
        (!who.is_empty()).then(|| format!("it has purged binlogs that {who} would need to follow it"))
    }

    /// All that speaks against it, though it may be the best there is.
    fn reservations(&self) -> String {
        let last_resort = self.against.text().map(|why| format!("as a last resort: {why}"));
        let behind = self.behind.map(|source| match source.is_binlog_server() {
            true => format!("it replicates through binlog server {}", source.address),
            false => format!("its source {} is gone, too", source.address),
        });
        let skips = self.purged_errant.as_ref().map(|errant| {
            format!("its replicas skip its errant transactions {errant} as far as they are purged from its binlogs")
        });
        let all = [behind, self.strands(), self.against_it(), skips, last_resort];
        all.into_iter().flatten().map(|why| format!("; {why}")).collect()
    }
}

/// Chooses. Pure: the same sets give the same decision.
pub fn decide(state: &State, recovery: &Recovery, sets: &Sets) -> Result<Decision, Refusal> {
    let cluster = state.clusters.get(&recovery.cluster).ok_or_else(|| Refusal::Unknown {
        what: "cluster".into(),
        name: recovery.cluster.0.clone(),
        near: vec![],
    })?;
    let sets = &*second_tier::as_replicas(cluster, recovery, sets);
    let mut considered = Vec::new();
    let mut candidates = Vec::new();
    for member in cluster.members.values().filter(|m| m.server != recovery.old_primary.server) {
        match eligible(state, cluster, recovery, member, sets) {
            Ok(candidate) => candidates.push(candidate),
            Err(why) => considered.push(passed(member, why)),
        }
    }
    // What only a binlog server or the second tier holds nobody has acknowledged: it is named as lost, and forbids nothing.
    let held = union(cluster, recovery, sets, |member| {
        let is_first_tier =
            !member.is_binlog_server() && second_tier::source(cluster, recovery, member).is_none();
        is_first_tier
            || is_acker(recovery, sets, member)
            || candidates.iter().any(|c| c.member.server == member.server)
    });
    candidates.retain(|candidate| match too_far(state, recovery, candidate.member) {
        None => true,
        Some(why) => {
            considered.push(passed(candidate.member, why));
            false
        }
    });
    if !planted(Mistake::ErrantServerPromoted) {
        reserve::assess(state, recovery, &mut candidates, sets);
    }
    catch_up::assign(state, cluster, recovery, sets, &held, &mut candidates);
    reserve::hold_back(recovery, &mut candidates, &mut considered);
    loss::check_semi_sync(cluster, recovery, sets, &held)?;
    let best = best(state, recovery, &mut candidates, &held, &mut considered)?;
    let mut known = known_transactions(union(cluster, recovery, sets, |_| true), sets);
    let mut catch_ups = recovery.decision.as_ref().map(|d| d.special.catch_ups.clone()).unwrap_or_default();
    // A donor that has died since is not among the sets any more.
    catch_ups.iter().for_each(|earlier| known.merge(&earlier.missing));
    let mut must_hold = best.in_hand.clone();
    if let Some(catch_up) = &best.catch_up {
        must_hold.merge(&catch_up.missing);
        must_hold.merge(&catch_up.skipped);
        catch_ups.push(catch_up.clone());
    }
    // A switchover waits for equality with the fenced old primary, so that nothing is lost.
    if recovery.kind == Kind::Switchover && !planted(Mistake::SwitchoverWithoutEquality) {
        must_hold.merge(&known);
    }
    let lost = known.subtract(&must_hold).subtract(&best.held);
    loss::check_loss(state, recovery, &lost)?;
    loss::check_lag(state, recovery, best)?;
    let others: Vec<&Member> = cluster
        .members
        .values()
        .filter(|m| m.server != best.member.server && is_sibling(cluster, recovery, m))
        .collect();
    assert!(
        best.member.server != recovery.old_primary.server
            && cluster.members.contains_key(&best.member.server),
        "{} was chosen, and could not be",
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
        special: SpecialCases::default(),
    };
    if state.feature_level >= DESIRED_STATE_LEVEL {
        decision.special = SpecialCases {
            catch_ups,
            suspended_delays: catch_up::suspended_delays(state, recovery, sets),
            ahead: Vec::new(),
            purged_errant: best.purged_errant.clone(),
            candidate_in_downtime: state.downtimes.contains_key(&best.member.server),
        };
        ahead::name(recovery, sets, &mut decision);
    }
    let follows = |m: &&&Member| is_acker(recovery, sets, m) && !decision.special.ahead.contains(&m.server);
    let mut ackers: Vec<Revoked> = others.iter().filter(follows).map(|m| revoked(m, recovery)).collect();
    let missing =
        recovery.semi_sync.as_ref().map_or(0, |(acks, _)| (*acks as usize).saturating_sub(ackers.len()));
    let spare = others.iter().filter(|m| is_spare_acker(state, recovery, sets, m));
    ackers.extend(spare.take(missing).map(|m| revoked(m, recovery)));
    decision.unprotected = too_few_ackers(state, recovery, best.member, ackers.len())?;
    if let Some((acks, _)) = recovery.semi_sync.as_ref().filter(|_| decision.unprotected.is_none()) {
        (decision.semi_sync_acks, decision.ackers) = (Some(*acks), ackers);
    }
    Ok(decision)
}

/// Whether a semi-sync cluster would go on without, for want of ackers; refused where policy wants that. An operator who
/// accepts loss by name accepts this too: what is written from then on may be lost.
fn too_few_ackers(
    state: &State,
    recovery: &Recovery,
    candidate: &Member,
    left: usize,
) -> Result<Option<String>, Refusal> {
    let Some((acks, _)) = recovery.semi_sync.as_ref().filter(|(acks, _)| left < *acks as usize) else {
        return Ok(None);
    };
    let accepted = recovery.waived.contains(&Waiver::Loss);
    if state.policy_of(&recovery.cluster).on_too_few_ackers == TooFewAckers::Refuse && !accepted {
        return Err(Refusal::TooFewAckers {
            candidate: candidate.address.to_string(),
            acks: *acks,
            left: left as u32,
        });
    }
    Ok(Some(format!(
        "semi-sync ends with this role change: a commit waited for {acks} acknowledgements and {left} ackers are left for \
         {}; what it writes may be lost until more follow it and its semi-sync source is switched on",
        candidate.address
    )))
}

fn passed(member: &Member, why: String) -> Considered {
    Considered { server: member.server.clone(), address: member.address.to_string(), chosen: false, why }
}

/// Hard conditions; each refusal is a sentence for the operator.
fn eligible<'a>(
    state: &State,
    cluster: &'a Cluster,
    recovery: &Recovery,
    member: &'a Member,
    sets: &'a Sets,
) -> Result<Candidate<'a>, String> {
    match &member.state {
        MemberState::Normal => {}
        _ if planted(Mistake::ChangedServerPromoted) => {}
        MemberState::Changed { what } => {
            return Err(format!("its identity changed ({what}); confirm it first"));
        }
        MemberState::Quarantined { errant, why } if errant.is_empty() => {
            return Err(format!("quarantined: {why}"));
        }
        MemberState::Quarantined { errant, .. } => return Err(format!("quarantined: holds {errant}")),
        MemberState::Replaced => return Err("a replaced primary that has not returned".into()),
    }
    if let Some(passed) = recovery.passed_over.iter().find(|p| p.server == member.server) {
        return Err(format!("it was chosen and passed over: {}", passed.why));
    }
    if member.is_binlog_server() {
        return Err("it is a binlog server, and holds no data".into());
    }
    let rule = state.rule_of(&member.server);
    if rule == PromotionRule::MustNot {
        return Err("its promotion rule is must_not".into());
    }
    let Some(facts) = sets.facts.get(&member.server) else {
        return Err(match recovery.kind {
            Kind::Switchover => "not reached".into(),
            _ => "it was not reached, or its receiver was not seen stopped: what it holds is unknown".into(),
        });
    };
    if facts.channels.len() > 1 || member.channels > 1 {
        return Err(format!(
            "it has {} sources; multi-source servers are never promoted",
            facts.channels.len()
        ));
    }
    let Some(channel) = facts.channels.first() else {
        return Err("it replicates from nobody".into());
    };
    if member.source.as_ref() != Some(&recovery.old_primary.server)
        && let Some(why) = second_tier::hinders(cluster, recovery, member, sets)
    {
        return Err(why);
    }
    if !facts.gtid_on || !channel.by_gtid {
        return Err("it does not replicate by GTID".into());
    }
    if !facts.log_bin || !facts.log_replica_updates {
        return Err("it does not log what it applies (log_bin and log_replica_updates must be on)".into());
    }
    if channel.filtered {
        return Err("it has replication filters, so it does not hold everything".into());
    }
    if let Some((number, text)) = &channel.applier_error {
        return Err(format!("its applier is broken: error {number}, {text}"));
    }
    if let (Kind::Switchover, Some(why)) = (recovery.kind, sets.held_off.get(&member.server)) {
        return Err(format!("it cannot be opened to writes now: {why}"));
    }
    // A donor's delay may be suspended at the moment.
    let suspended = recovery.decision.as_ref().and_then(|d| d.special.delay_to_restore(&member.server));
    let delay_s = channel.delay_s.max(suspended.unwrap_or(0));
    if delay_s > 0 {
        let as_donor = match recovery.kind != Kind::Switchover && state.feature_level >= DESIRED_STATE_LEVEL {
            true => {
                "; if only it holds the last transactions, it applies its relay log to pass them on, and gets its delay back"
            }
            false => "",
        };
        return Err(format!("it is delayed by {delay_s} s on purpose{as_donor}"));
    }
    // The present primary will do, so a server in downtime is not even a last resort, unless the operator names it.
    if recovery.kind == Kind::Switchover
        && recovery.to.as_ref() != Some(&member.server)
        && let Some(downtime) = reserve::downtime(state, &member.server)
    {
        return Err(downtime);
    }
    let in_hand = match planted(Mistake::CandidateByExecutedSet) {
        true => facts.executed.clone(),
        false => facts.in_hand(),
    };
    let passed = passed_by(recovery, facts, sets);
    if let Some(shrunk) = marks::shrunk(sets.marks.get(&member.server), facts, &passed) {
        return Err(format!("it held {shrunk} before and does not now"));
    }
    let mut held = in_hand.clone();
    held.merge(&passed);
    let older = older_follower(cluster, recovery, member, facts, sets);
    let purged_errant = errant::purged(state, recovery, sets, facts);
    let stranded = stranded(cluster, recovery, member, facts, purged_errant.as_ref(), sets);
    let behind = second_tier::source(cluster, recovery, member);
    let against = Against::default();
    let lag_s = sets.lags.get(&member.server).copied().or(channel.lag_s);
    Ok(Candidate {
        member,
        facts,
        channel,
        lag_s,
        in_hand,
        held,
        rule,
        older,
        stranded,
        behind,
        against,
        purged_errant,
        catch_up: None,
        unusable_donors: Vec::new(),
    })
}

/// MariaDB tells of what was received and not applied yet only where it ends: what the old primary had executed below that place
/// was received, whoever wrote it; but for what the server wrote itself, which no source sends it. The place must be in the
/// old primary's history: one that follows it from a history of its own received nothing of that.
fn passed_by(recovery: &Recovery, facts: &ServerFacts, sets: &Sets) -> GtidSet {
    let Target { identity, address, .. } = &recovery.old_primary;
    let nothing = GtidSet::empty(identity.flavor);
    let (Some(executed), [channel]) = (&sets.old_primary, &facts.channels[..]) else { return nothing };
    if !channel.is_from(identity, address) {
        return nothing;
    }
    // Where a server logs all that it applies, an applied place hides nothing: its own set names what it has.
    let names_all = facts.log_bin && facts.log_replica_updates && !channel.filtered;
    let place = match names_all {
        true => channel.received.position().subtract(&facts.executed),
        false => channel.received.position(),
    };
    let beyond = place.subtract(executed);
    let elsewhere = beyond.subtract(&beyond.written_by(identity));
    let passed = executed.passed_at(&place.subtract(&elsewhere));
    passed.subtract(&passed.written_by(&facts.identity))
}

/// Everything that those hold who were reached and `count`. A quarantined or changed member's transactions are not the cluster's.
fn union(cluster: &Cluster, recovery: &Recovery, sets: &Sets, count: impl Fn(&Member) -> bool) -> GtidSet {
    let mut held = GtidSet::empty(cluster.flavor);
    let serves = |m: &&Member| m.state == MemberState::Normal && m.server != recovery.old_primary.server;
    for (server, facts) in &sets.facts {
        let Some(member) = cluster.members.get(server).filter(serves).filter(|m| count(m)) else { continue };
        let mut in_hand = facts.in_hand();
        // What came from another topology is nothing that this cluster could lose.
        if facts.channels.len() > 1 {
            let ours = cluster.members.values().map(|m| in_hand.written_by(&m.identity));
            in_hand = ours.fold(GtidSet::empty(cluster.flavor), |mut all, of| {
                all.merge(&of);
                all
            });
        }
        // What it, or a replica above it, wrote itself and nobody else holds is errant, not lost.
        let above = second_tier::source(cluster, recovery, member).map(|source| &source.identity);
        for writer in above.into_iter().chain([&facts.identity]) {
            let own = in_hand.written_by(writer);
            if !sets.old_primary.as_ref().is_some_and(|old| old.contains(&own)) {
                in_hand = in_hand.subtract(&own);
            }
        }
        held.merge(&in_hand);
    }
    held
}

fn known_transactions(mut known: GtidSet, sets: &Sets) -> GtidSet {
    if let Some(old) = sets.old_primary.as_ref().filter(|_| !planted(Mistake::LossNotNamed)) {
        known.merge(old);
    }
    known
}

fn best<'a, 'b>(
    state: &State,
    recovery: &Recovery,
    candidates: &'b mut [Candidate<'a>],
    held: &GtidSet,
    considered: &mut Vec<Considered>,
) -> Result<&'b Candidate<'a>, Refusal> {
    let old_datacenter = state.datacenter_of(&recovery.old_primary.address);
    let is_switchover = recovery.kind == Kind::Switchover;
    let missing = |c: &Candidate<'_>| c.held.lacks(held);
    candidates.sort_by_cached_key(|c| {
        (
            (is_switchover && recovery.to.as_ref() != Some(&c.member.server)),
            // A switchover waits for equality: what is on its way now says nothing, only that one lags.
            if is_switchover { u64::from(c.lags()) } else { c.will_hold().lacks(held) },
            recovery.to.as_ref() != Some(&c.member.server),
            c.against.weight(),
            c.stranded.len(),
            c.older.is_some(),
            // A catch-up prolongs the outage. A server that is merely preferred takes over in a second step.
            c.catch_up.is_some(),
            c.rule,
            state.datacenter_of(&c.member.address) != old_datacenter,
            c.behind.is_some(),
            missing(c).saturating_add(c.facts.executed.lacks(&c.in_hand)),
            c.member.address.clone(),
        )
    });
    check_wish(recovery, candidates, considered)?;
    let Some(first) = candidates.first() else {
        return Err(Refusal::NoSafeCandidate { considered: std::mem::take(considered) });
    };
    let missing = held.subtract(&first.will_hold());
    let may_lack = is_switchover || recovery.waived.contains(&Waiver::Loss);
    if recovery.semi_sync.is_some() && !missing.is_empty() && !may_lack {
        return Err(Refusal::PossibleDataLoss {
            why: format!(
                "no candidate holds everything that the ackers received; {} lacks {missing}{}",
                first.member.address,
                first.unusable_donors_text()
            ),
        });
    }
    explain(recovery.kind, first, &candidates[1..], held, considered);
    Ok(first)
}

/// Why a server may not be the primary where it stands. Whom an operator names may stand in any region.
fn too_far(state: &State, recovery: &Recovery, member: &Member) -> Option<String> {
    let [old, new] = [&recovery.old_primary.address, &member.address].map(|at| state.datacenter_of(at));
    let (old, policy) = (old?, state.policy_of(&recovery.cluster));
    if !policy.allow_other_datacenter && new.as_ref() != Some(&old) {
        return Some("policy forbids a primary in another datacenter".into());
    }
    let home = state.region_of(&old)?;
    let region = new.as_ref().and_then(|datacenter| state.region_of(datacenter));
    let is_asked = recovery.to.as_ref() == Some(&member.server);
    (region != Some(home) && !policy.allow_other_region && !is_asked).then(|| {
        let other = region.map_or_else(|| "in no known region".to_owned(), |name| format!("in region {name}"));
        format!("it stands {other}, the old primary in {home}, and policy (allow_other_region) forbids to leave that")
    })
}

/// An operator's wish is granted or refused by name, never silently replaced.
fn check_wish(
    recovery: &Recovery,
    candidates: &[Candidate<'_>],
    considered: &mut Vec<Considered>,
) -> Result<(), Refusal> {
    let Some(wish) = &recovery.to else { return Ok(()) };
    if candidates.first().is_some_and(|c| &c.member.server == wish) {
        return Ok(());
    }
    if let Some(wished) = candidates.iter().find(|c| &c.member.server == wish) {
        considered.push(passed(
            wished.member,
            "it was asked for, but another server holds transactions that it lacks".into(),
        ));
    }
    Err(Refusal::NoSafeCandidate { considered: std::mem::take(considered) })
}

/// Who is re-pointed: direct replicas of the old primary, in service, whatever else they replicate; and the old primary itself,
/// where it lives and replicates from nobody else. Of the second tier those that were stopped, or may have been detached as candidates.
fn is_sibling(cluster: &Cluster, recovery: &Recovery, member: &Member) -> bool {
    let was_chosen = || recovery.passed_over.iter().any(|passed| passed.server == member.server);
    let behind = second_tier::source(cluster, recovery, member);
    let follows = member.source.as_ref() == Some(&recovery.old_primary.server)
        || behind.is_some_and(|source| !source.is_binlog_server() || was_chosen());
    let returns = recovery.kind == Kind::Switchover && member.server == recovery.old_primary.server;
    (follows || returns && member.channels <= 1) && member.state == MemberState::Normal
}

fn is_acker(recovery: &Recovery, sets: &Sets, member: &Member) -> bool {
    let listed = recovery.semi_sync.as_ref().is_some_and(|(_, ackers)| ackers.contains(&member.server));
    listed && sets.facts.contains_key(&member.server) && member.server != recovery.old_primary.server
}

/// Returns whether a switchover may enable semi-sync on this replica, in the place of an acker that it promotes. A failover does
/// not, because it would be rolled back if the replica then failed to follow.
fn is_spare_acker(state: &State, recovery: &Recovery, sets: &Sets, member: &Member) -> bool {
    let server = &member.server;
    let is_switched_off = |cluster: &Cluster| cluster.desired.ackers.get(server) == Some(&false);
    recovery.kind == Kind::Switchover
        && state.feature_level >= DESIRED_STATE_LEVEL
        && state.policy_of(&recovery.cluster).semi_sync_ackers != Ackers::AsTheyAre
        && !state.clusters.get(&recovery.cluster).is_some_and(is_switched_off)
        && !state.downtimes.contains_key(server)
        && !is_acker(recovery, sets, member)
        && *server != recovery.old_primary.server
        && member.channels <= 1
        && !member.is_binlog_server()
        && sets.facts.get(server).is_some_and(|facts| facts.semi_sync.replica_enabled.is_some())
}

fn revoked(member: &Member, recovery: &Recovery) -> Revoked {
    let listed = recovery.revoked.iter().find(|r| r.target.server == member.server);
    let channel = listed.map(|r| r.channel.clone()).unwrap_or_else(|| member.channel.clone());
    Revoked { target: member.target(), channel }
}
