//! Says how much each replica holds if the replicas use binlog file and position. Everything else that is known about a
//! server counts as it does with GTIDs: the same functions decide whether it may be a candidate or a donor.
//!
//! Only positions in the binlogs of one server can be compared. That server is the *origin*: the old primary, or else
//! an intermediate source that has died with it. A channel does not show which GTIDs its relay log holds, so the
//! promotion completes the decision once the candidate has applied everything.

#[cfg(test)]
mod tests;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use super::{
    Candidate, DecisionInputs, Setbacks, catch_up, is_acker, is_sibling, left_alone,
    loss::{self, Margin},
    not_chosen, revoked, second_tier, union,
};
use crate::{
    analysis::{
        applier::ApplierSettings,
        position_scope::{self, Unmet},
    },
    mutant::{Mutant, is_injected},
    plan::{opening, rejoin::is_rejected},
    refusal::{Considered, Refusal},
    replicated::{
        Decision, Recovery, RecoveryKind, State,
        recovery::{ByPosition, Revoked, Waiver},
    },
    step::{
        Coordinates,
        position::{next_binlog_name, order, received},
    },
    structure::{Cluster, Member, MemberState},
};
use quorate_model::{
    facts::{Channel, Receiver},
    gtid::GtidSet,
    policy::{Policy, TooFewAckers},
    server::{Flavor, ServerId},
};

/// A position in the binlogs of one server. Positions in the binlogs of different servers have no order.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Position<'a> {
    binlogs_of: &'a ServerId,
    at: &'a Coordinates,
    /// Whether a restart may have shortened a file, unseen. A position in it may then stand for more than one in the next.
    is_doubtful: bool,
}

impl PartialOrd for Position<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        let is_comparable =
            self.binlogs_of == other.binlogs_of && (!self.is_doubtful || self.at.0 == other.at.0);
        is_comparable.then(|| order(self.at).cmp(&order(other.at)))
    }
}

/// A replica that was read, with the server that it replicates from.
#[derive(Clone, Copy)]
struct Replica<'a> {
    member: &'a Member,
    source: &'a Member,
    channel: &'a Channel,
}

/// The readings of one recovery, as positions.
pub(super) struct Positions<'a> {
    state: &'a State,
    recovery: &'a Recovery,
    inputs: &'a DecisionInputs,
    origin: &'a Member,
    /// The replicas of the origin whose transactions count.
    replicas: Vec<Replica<'a>>,
    /// See [`Position::is_doubtful`].
    is_doubtful: bool,
    /// Whether a restart that may have shortened a binlog of the old primary is on record.
    has_recorded_restart: bool,
}

/// Returns whether a failover may go on without something that a replica has received.
pub(crate) fn may_lose(state: &State, recovery: &Recovery) -> bool {
    recovery.waived.contains(&Waiver::Loss)
        || recovery.semi_sync.is_none() && state.policy_of(&recovery.cluster).allow_known_loss
}

/// Returns the replicas that may have received more than `kept`, if semi-sync shows that no client saw any of it commit.
pub(crate) fn unconfirmed_leads(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    kept: &ServerId,
) -> Option<Vec<ServerId>> {
    let cluster = state.clusters.get(&recovery.cluster).filter(|_| recovery.semi_sync.is_some())?;
    let positions = Positions::read(state, cluster, recovery, (inputs, None))?;
    let kept = positions.replica(cluster.members.get(kept)?)?.member;
    let held = union(state, cluster, recovery, inputs, |member| is_acker(recovery, inputs, member));
    let margin =
        loss::check_semi_sync(state, cluster, recovery, inputs, &held, &BTreeSet::new(), true).ok()?;
    let leads = positions.beyond(kept).chain(positions.compared(kept, None));
    Some(leads.map(|replica| replica.member.server.clone()).collect()).filter(|leads| margin.covers(leads))
}

/// Returns the replicas that neither positions nor GTIDs can compare with a candidate whose source was `origin`: of each
/// other source, the one that has received the most. Under semi-sync, no client saw what only such a replica has.
pub(crate) fn unordered(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    origin: &ServerId,
) -> Vec<Revoked> {
    let matters = recovery.kind != RecoveryKind::Switchover
        && (recovery.semi_sync.is_none() || recovery.waived.contains(&Waiver::Loss));
    let Some(cluster) = state.clusters.get(&recovery.cluster).filter(|_| matters) else { return Vec::new() };
    let counts = |member: &&Member| {
        member.is_in_service()
            && recovery.revoked.iter().any(|read| read.target.server == member.server)
            && left_alone::manual_state(state, recovery, inputs, &member.server).is_none()
    };
    let is_listed = |Replica { member, channel, .. }: &Replica<'_>| {
        inputs.facts[&member.server].gtid_on
            && (channel.by_gtid || *received(channel) == channel.executed_position)
    };
    let mut replicas: Vec<_> = cluster
        .members
        .values()
        .filter(counts)
        .filter_map(|it| as_replica(cluster, recovery, inputs, it))
        .collect();
    replicas.sort_by_key(|it| (order(received(it.channel)), order(&it.channel.executed_position)));
    let furthest: BTreeMap<_, _> =
        replicas.into_iter().map(|replica| (&replica.source.server, replica)).collect();
    let others =
        furthest.into_values().filter(|replica| replica.source.server != *origin && !is_listed(replica));
    // The replicas below a dead filtering or delayed source were not read, so each of them may have the most.
    let unread = cluster.members.values().filter(|member| {
        member.is_in_service()
            && !inputs.facts.contains_key(&member.server)
            && state
                .relay_above(cluster, member)
                .is_some_and(|source| !inputs.facts.contains_key(&source.server))
            && state.channel_setup(&member.server).is_none_or(|setup| setup.by_gtid != Some(true))
    });
    others.map(|replica| replica.member).chain(unread).map(|member| revoked(member, recovery)).collect()
}

/// Returns the inputs as they are known once `server` has applied everything, up to `applied`. What it had received beyond
/// that was a part of a transaction, on the other replicas of its source too.
pub(crate) fn after_drain(
    inputs: &DecisionInputs,
    (server, channel): (&ServerId, &str),
    (applied, executed): (&Coordinates, &GtidSet),
) -> Option<DecisionInputs> {
    let own = inputs.facts.get(server)?.channel(channel)?;
    let mut after = inputs.clone();
    for other in after.facts.values_mut().flat_map(|facts| &mut facts.channels) {
        if other.source == own.source
            && (order(applied)..=order(received(own))).contains(&order(received(other)))
        {
            other.read_position.clone_from(applied);
        }
    }
    let drained = after.facts.get_mut(server)?;
    drained.executed = executed.clone();
    drained.channels.iter_mut().find(|it| it.name == channel)?.executed_position.clone_from(applied);
    Some(after)
}

/// Returns the member as a replica of the old primary, or of an intermediate source that was not read.
fn as_replica<'a>(
    cluster: &'a Cluster,
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
    member: &'a Member,
) -> Option<Replica<'a>> {
    let facts = inputs.facts.get(&member.server).filter(|_| !member.is_binlog_server())?;
    let primary = cluster.members.get(&recovery.old_primary.server)?;
    let intermediate = second_tier::source(cluster, recovery, member)
        .filter(|source| !source.is_binlog_server() && !inputs.facts.contains_key(&source.server));
    [Some(primary), intermediate].into_iter().flatten().find_map(|source| {
        let channel = facts.channel_from(&source.identity, &source.address, &member.channel)?;
        // Until it has connected, a channel still reports its previous source's identity.
        let is_repointed =
            cluster.member_at(&channel.source).is_some_and(|other| other.server != source.server);
        let source = if is_injected(Mutant::BinlogsOfTwoServersCompared) { primary } else { source };
        (!is_repointed).then_some(Replica { member, source, channel })
    })
}

/// Returns the server whose replicas are compared. That is the old primary, unless it has no replica left, or GTIDs
/// show that those of an intermediate source have more.
fn origin<'a>(recovery: &Recovery, inputs: &DecisionInputs, replicas: &[Replica<'a>]) -> Option<&'a Member> {
    let old = &recovery.old_primary;
    let facts = |replica: &Replica<'_>| &inputs.facts[&replica.member.server];
    let written = |replica: &Replica<'_>| facts(replica).executed_or_received().written_by(&old.identity);
    let (direct, second_tier): (Vec<_>, Vec<_>) =
        replicas.iter().partition(|replica| replica.source.server == old.server);
    // The GTIDs in a relay log are known only from a replica that has applied as much.
    let is_behind = |replica: &Replica<'_>, other: &Replica<'_>| {
        direct
            .iter()
            .any(|it: &Replica<'_>| order(&it.channel.executed_position) >= order(received(replica.channel)))
            && recovery.semi_sync.is_none()
            && !written(replica).contains(&written(other))
    };
    let is_requested = |replica: &Replica<'_>| recovery.to.as_ref() == Some(&replica.member.server);
    let none = GtidSet::empty(old.identity.flavor);
    let best = second_tier
        .iter()
        .filter(|other| direct.iter().all(|direct| is_behind(direct, other)))
        .max_by_key(|other| (is_requested(other), none.count_missing(&written(other))));
    best.or(direct.first()).map(|replica| replica.source)
}

/// Returns whether `other` stands in the file after that of `replica`.
fn is_followed_by(replica: &Replica<'_>, other: &Replica<'_>) -> bool {
    next_binlog_name(&received(replica.channel).0).as_ref() == Some(&received(other.channel).0)
}

/// An offset up to which a MySQL binlog has its header and no transaction.
const EMPTY_BINLOG_BYTES: u64 = 200;

/// Returns whether a restart that is not on record yet may lie between two replicas: the source has rejected the position
/// of the one, or the other has received nothing from the next file.
fn suggests_restart(earlier: &Replica<'_>, later: &Replica<'_>) -> bool {
    is_followed_by(earlier, later)
        && (is_rejected(earlier.channel) || received(later.channel).1 <= EMPTY_BINLOG_BYTES)
}

/// Returns whether a change of primary works by position, given whether each replica uses GTIDs.
pub(crate) fn applies(policy: &Policy, by_gtid: &[bool]) -> bool {
    by_gtid.contains(&false) && (policy.failover_by_position || !by_gtid.contains(&true))
}

impl<'a> Positions<'a> {
    /// Returns the positions if the recovery works by them. Without the policy, only a switchover does that GTIDs
    /// could not carry out. The source of a `leading` replica is the origin.
    pub fn read(
        state: &'a State,
        cluster: &'a Cluster,
        recovery: &'a Recovery,
        (inputs, leading): (&'a DecisionInputs, Option<&ServerId>),
    ) -> Option<Self> {
        let is_allowed = state.policy_of(&cluster.id).failover_by_position;
        if !(is_allowed || recovery.kind == RecoveryKind::Switchover) {
            return None;
        }
        // A recovery does not read a replica with several sources, although a dry run has its probes.
        let is_unread = |member: &Member| {
            member.channels > 1 && recovery.revoked.iter().all(|read| read.target.server != member.server)
        };
        let counts = |member: &&Member| match member.state {
            _ if is_unread(member) => false,
            MemberState::Quarantined { .. } => false,
            _ if is_acker(recovery, inputs, member) => true,
            MemberState::Normal => {
                left_alone::manual_state(state, recovery, inputs, &member.server).is_none()
            }
            MemberState::Changed { .. } | MemberState::Replaced => false,
        };
        let members = cluster.members.values().filter(counts);
        let mut replicas: Vec<_> =
            members.filter_map(|member| as_replica(cluster, recovery, inputs, member)).collect();
        let leading = replicas.iter().find(|replica| Some(&replica.member.server) == leading);
        let origin = leading.map(|replica| replica.source).or_else(|| origin(recovery, inputs, &replicas))?;
        replicas.retain(|replica| replica.source.server == origin.server);
        let has_recorded_restart = opening::may_have_shortened_binlog(cluster);
        let is_doubtful = origin.server == recovery.old_primary.server
            && (has_recorded_restart
                || opening::wrote_unsynced(cluster)
                    && replicas.iter().any(|one| replicas.iter().any(|other| suggests_restart(one, other))))
            && replicas.iter().all(|replica| !inputs.facts[&replica.member.server].gtid_on);
        let mut ways: Vec<bool> = replicas.iter().map(|replica| replica.channel.by_gtid).collect();
        if is_allowed {
            // MariaDB's channels share one GTID position, so a switch to GTIDs may break such a replica. On MySQL it is
            // harmless, and a failover by GTID can keep more transactions.
            let must_keep = cluster.flavor == Flavor::MariaDb || recovery.kind == RecoveryKind::Switchover;
            let unread = cluster
                .members
                .values()
                .filter(|it| must_keep && is_unread(it) && is_sibling(cluster, recovery, it));
            let old = (recovery.kind == RecoveryKind::Switchover).then_some(&recovery.old_primary.server);
            let recorded = unread.map(|it| &it.server).chain(old);
            ways.extend(recorded.filter_map(|server| state.channel_setup(server)?.by_gtid));
        }
        applies(state.policy_of(&cluster.id), &ways).then_some(Self {
            state,
            recovery,
            inputs,
            origin,
            replicas,
            is_doubtful,
            has_recorded_restart,
        })
    }

    /// Returns the inputs and the candidates without their GTID sets, which lack what is in the relay logs and so
    /// must not rank the candidates.
    pub(crate) fn without_gtids(
        inputs: &DecisionInputs,
        empty: &GtidSet,
        candidates: &mut [Candidate<'_>],
    ) -> DecisionInputs {
        for candidate in candidates {
            (candidate.reported, candidate.held, candidate.skipped_errant) =
                (empty.clone(), empty.clone(), None);
        }
        let mut inputs = DecisionInputs { old_primary: Some(empty.clone()), ..inputs.clone() };
        for facts in inputs.facts.values_mut() {
            facts.executed = empty.clone();
            facts.channels.iter_mut().for_each(|channel| channel.received = empty.clone());
        }
        inputs
    }

    fn replica(&self, member: &Member) -> Option<&Replica<'a>> {
        self.replicas.iter().find(|replica| replica.member.server == member.server)
    }

    /// Returns how far a replica gets. One that still receives, in a dry run or a switchover, gets as far as any.
    fn reach(&self, replica: &Replica<'a>) -> Position<'a> {
        let position = |of: &Replica<'a>| Position {
            binlogs_of: &of.source.server,
            at: received(of.channel),
            is_doubtful: self.is_doubtful,
        };
        let receives =
            replica.channel.receiver != Receiver::Stopped || self.recovery.kind == RecoveryKind::Switchover;
        let others = self.replicas.iter().take_while(|_| receives).map(position);
        others.fold(position(replica), |furthest, other| if other > furthest { other } else { furthest })
    }

    /// Returns whether GTIDs show that `replica` lacks a write of the origin which `other` has, although it is in a later
    /// file. The origin has then lost the end of the earlier one.
    fn has_skipped_lost_writes(&self, replica: &Replica<'a>, other: &Replica<'a>) -> bool {
        let written = |of: &Replica<'a>| {
            self.inputs.facts[&of.member.server].executed.written_by(&self.origin.identity)
        };
        let (own, theirs) = (received(replica.channel), received(other.channel));
        replica.channel.receiver == Receiver::Stopped
            && *own == replica.channel.executed_position
            && own.0 != theirs.0
            && order(own) > order(theirs)
            && !written(replica).is_empty()
            && !written(replica).contains(&written(other))
    }

    /// Compares how much two replicas get.
    fn compare(&self, one: &Replica<'a>, other: &Replica<'a>) -> Option<Ordering> {
        match (self.has_skipped_lost_writes(one, other), self.has_skipped_lost_writes(other, one)) {
            (true, _) => Some(Ordering::Less),
            (_, true) => Some(Ordering::Greater),
            _ => self.reach(one).partial_cmp(&self.reach(other)),
        }
    }

    /// Returns the replicas whose comparison with `member` gives `result`.
    fn compared(&self, member: &Member, result: Option<Ordering>) -> impl Iterator<Item = &Replica<'a>> {
        let own = self.replica(member);
        self.replicas.iter().filter(move |other| own.is_some_and(|own| self.compare(other, own) == result))
    }

    /// Returns the replicas that get further than `member`.
    fn beyond(&self, member: &Member) -> impl Iterator<Item = &Replica<'a>> {
        self.compared(member, Some(Ordering::Greater))
    }

    /// Returns the replicas that cannot be compared with `member`, but probably have more. A replica in a later file can
    /// lack only what a restart has cut off, whereas `member` may lack any amount. The next file counts only if nothing
    /// shows a restart, because it was then most likely begun by a rotation.
    fn probably_beyond(&self, member: &Member) -> impl Iterator<Item = &Replica<'a>> {
        let own = self.replica(member).filter(|_| self.recovery.semi_sync.is_none());
        self.compared(member, None).filter(move |other| {
            own.is_some_and(|own| {
                let shows_restart = self.has_recorded_restart
                    || self.replicas.iter().any(|it| is_rejected(it.channel) && is_followed_by(it, other));
                order(received(other.channel)) > order(received(own.channel))
                    && !(shows_restart && is_followed_by(own, other))
            })
        })
    }

    /// Keeps the candidates that have received the most, and the one that the operator has named. The candidate of a
    /// failed promotion, if `resumed` has one, is further than any: no other replica could fetch its writes.
    pub(crate) fn keep_furthest(
        &self,
        resumed: &BTreeMap<ServerId, &Decision>,
        candidates: &mut Vec<Candidate<'_>>,
        considered: &mut Vec<Considered>,
    ) {
        let all: Vec<ServerId> = candidates.iter().map(|candidate| candidate.member.server.clone()).collect();
        candidates.retain(|Candidate { member, .. }| {
            let is_resumed = all.iter().any(|server| resumed.contains_key(server));
            let is_furthest = match is_resumed {
                true => resumed.contains_key(&member.server),
                false => self
                    .beyond(member)
                    .chain(self.probably_beyond(member))
                    .all(|other| !all.contains(&other.member.server)),
            };
            let is_named = self.recovery.to.as_ref() == Some(&member.server);
            let why = match self.replica(member).map(|replica| self.reach(replica).at) {
                None => format!("it has no position in the binlogs of {}", self.origin.address),
                Some(_) if is_furthest || is_named || is_injected(Mutant::PositionsNotCompared) => {
                    return true;
                }
                Some(_) if is_resumed => {
                    "it cannot fetch what the candidate of a failed recovery wrote".into()
                }
                Some((file, offset)) if self.beyond(member).next().is_none() => {
                    format!("it has probably received less (up to {file}:{offset})")
                }
                Some((file, offset)) => format!("it has received less (up to {file}:{offset})"),
            };
            considered.push(not_chosen(member, why));
            false
        });
    }

    /// Finds the donor of each candidate that another replica is ahead of.
    pub(crate) fn assign_donors(
        &self,
        cluster: &Cluster,
        (inputs, setbacks): (&DecisionInputs, &Setbacks),
        candidates: &mut [Candidate<'_>],
    ) {
        let donors = catch_up::donors(self.state, cluster, self.recovery, (inputs, setbacks));
        for candidate in candidates {
            let mut best: Option<&Replica<'_>> = None;
            for ahead in self.beyond(candidate.member) {
                let Some(donor) = donors.iter().find(|donor| donor.member.server == ahead.member.server)
                else {
                    continue;
                };
                match donor.check_by_position(cluster, self.recovery, inputs, candidate) {
                    Ok(())
                        if best.is_none_or(|best| self.compare(ahead, best).is_some_and(Ordering::is_ge)) =>
                    {
                        best = Some(ahead)
                    }
                    Ok(()) => {}
                    Err(why) => candidate.unusable_donors.push(donor.refusal(&why)),
                }
            }
            candidate.donor_by_position = best.map(|donor| donor.member.server.clone());
        }
    }

    /// Completes a decision that resumes the promotion which `failed` began. That one has found the junction, and has
    /// accounted for what any replica has beyond it.
    pub fn resume(
        &self,
        chosen: &Candidate<'_>,
        failed: &Decision,
        decision: &mut Decision,
    ) -> Result<(), Refusal> {
        // A waiver, or the policy of that time, has already allowed this promotion to start without semi-sync.
        decision.unprotected = self
            .without_semi_sync()
            .or_else(|refusal| failed.unprotected.clone().map(Some).ok_or(refusal))?;
        decision.must_hold = self.inputs.facts[&chosen.member.server].executed.clone();
        if self.recovery.kind != RecoveryKind::Switchover {
            decision.lost = failed.lost.subtract(&decision.must_hold);
        }
        let found = failed.special.by_position.as_deref().cloned().unwrap_or_default();
        let loses_received = found.loses_received && self.recovery.kind != RecoveryKind::Switchover;
        decision.special.by_position = Some(Box::new(ByPosition { donor: None, loses_received, ..found }));
        Ok(())
    }

    /// Completes the decision: names the donor, refuses a loss, and says which replicas could not be matched.
    pub fn complete(
        &self,
        chosen: &Candidate<'_>,
        margin: &Margin,
        decision: &mut Decision,
    ) -> Result<(), Refusal> {
        let (state, recovery, candidate) = (self.state, self.recovery, chosen.member);
        let mut members = self.replicas.iter().map(|replica| replica.member);
        let donor = members.find(|member| chosen.donor_by_position.as_ref() == Some(&member.server));
        let ahead: Vec<&Member> =
            self.beyond(donor.unwrap_or(candidate)).map(|replica| replica.member).collect();
        let unordered: Vec<&Member> = self.compared(candidate, None).map(|replica| replica.member).collect();
        let is_allowed = may_lose(state, recovery)
            || recovery.semi_sync.is_some()
                && margin.covers(ahead.iter().chain(&unordered).map(|it| &it.server));
        let matters =
            |member: &&&Member| recovery.semi_sync.is_none() || is_acker(recovery, self.inputs, member);
        if let Some(member) = ahead.iter().find(matters).filter(|_| !is_allowed) {
            let why = format!(
                "{} has received more than {}, and cannot pass it on{}",
                member.address,
                candidate.address,
                chosen.unusable_donors_text()
            );
            return Err(Refusal::PossibleDataLoss { why });
        }
        if let Some(member) = unordered.iter().find(matters).filter(|_| !is_allowed) {
            let why = format!(
                "{} and {} stand in different binlogs of {}, whose restart may have shortened the earlier one, so either \
                 may have more",
                member.address, candidate.address, self.origin.address
            );
            return Err(Refusal::PossibleDataLoss { why });
        }
        decision.unprotected = self.without_semi_sync()?;
        for considered in &mut decision.considered {
            let is_sibling =
                decision.siblings.iter().any(|sibling| sibling.target.server == considered.server);
            if considered.chosen {
                considered.why = format!(
                    "is the best candidate by binlog position, promotion rule {}{}{}",
                    chosen.rule,
                    chosen.warnings_text(),
                    chosen.unusable_donors_text()
                );
                considered
                    .why
                    .extend(donor.map(|donor| format!("; it first catches up from {}", donor.address)));
            } else if ahead.iter().any(|member| member.server == considered.server) {
                considered.why += "; it has received more than the new primary will have";
            } else if unordered.iter().any(|member| member.server == considered.server) {
                considered.why +=
                    "; it stands in another binlog, and may have more than the new primary will have";
            } else if let Some(why) = self.unmatchable(&considered.server).filter(|_| is_sibling) {
                considered.why += &format!("; it is left stopped if it is behind, because {why}");
            }
        }
        decision.special.by_position = Some(Box::new(ByPosition {
            donor: donor.map(|member| revoked(member, recovery)),
            by_gtid: chosen.channel.by_gtid,
            loses_received: !ahead.is_empty(),
            ..ByPosition::default()
        }));
        Ok(())
    }

    /// Returns why a replica that is behind could not be matched. Readiness also knows the servers' settings.
    fn unmatchable(&self, server: &ServerId) -> Option<Unmet> {
        let facts =
            self.inputs.facts.get(server).filter(|_| self.recovery.kind != RecoveryKind::Switchover)?;
        let has_markers = self.state.has_markers(self.state.clusters.get(&self.recovery.cluster)?);
        position_scope::unmet(facts, ApplierSettings::default(), has_markers).into_iter().find(Unmet::strands)
    }

    /// Returns the warning for a semi-sync cluster. Matching a replica can take long or fail, so the new primary does
    /// not wait for one.
    fn without_semi_sync(&self) -> Result<Option<String>, Refusal> {
        if self.recovery.semi_sync.is_none() {
            return Ok(None);
        }
        let why = "a primary that is promoted by binlog position starts without semi-sync";
        let is_forbidden =
            self.state.policy_of(&self.recovery.cluster).on_too_few_ackers == TooFewAckers::Refuse;
        match is_forbidden && !self.recovery.waived.contains(&Waiver::Loss) {
            true => Err(Refusal::PossibleDataLoss {
                why: format!("{why}, which policy (on_too_few_ackers) forbids"),
            }),
            false => {
                Ok(Some(format!("{why}. Quorate switches it on again when enough replicas can acknowledge")))
            }
        }
    }
}
