//! The choice of a candidate by binlog file and position. Direct replicas of one primary report positions in the same
//! binlogs, so they can be compared without GTIDs.
//!
//! Such a channel does not show which GTIDs its relay log holds. The ordinary rules therefore run on inputs without
//! GTID sets, and the promotion completes the decision once the candidate has applied everything.

#[cfg(test)]
mod tests;

use super::{Candidate, DecisionInputs, is_acker, left_alone, not_chosen, revoked};
use crate::{
    analysis::checks::marker_obstacle,
    mutant::{Mutant, is_injected},
    plan::{compatibility, guard::Use},
    refusal::{Considered, Refusal},
    replicated::{
        Decision, Recovery, RecoveryKind, State,
        recovery::{ByPosition, Waiver},
        state::READINESS_LEVEL,
    },
    step::{Coordinates, position::order},
    structure::{Cluster, Member, MemberState},
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    policy::{Policy, TooFewAckers},
};

/// The readings of one recovery, as positions in the old primary's binlogs.
#[derive(Clone, Copy)]
pub(super) struct Positions<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub recovery: &'a Recovery,
    pub inputs: &'a DecisionInputs,
}

/// Returns whether a failover may go on without something that a replica has received.
pub(crate) fn may_lose(state: &State, recovery: &Recovery) -> bool {
    recovery.waived.contains(&Waiver::Loss)
        || recovery.semi_sync.is_none() && state.policy_of(&recovery.cluster).allow_known_loss
}

/// Returns why a failover could not match a replica that is behind the new primary.
pub(crate) fn unmatchable(facts: &ServerFacts, policy: &Policy) -> Option<&'static str> {
    let unmarked =
        (policy.binlog_marks_ms == 0).then_some("Quorate writes no Pseudo-GTID markers (binlog_marks_ms)");
    marker_obstacle(facts).or(unmarked).filter(|_| facts.channels.iter().any(|channel| !channel.by_gtid))
}

impl<'a> Positions<'a> {
    /// Returns whether the recovery works by position. Without the policy, only a switchover does that GTIDs could
    /// not carry out.
    pub fn apply(self) -> bool {
        let any = |by_gtid: bool| self.replicas().any(|(_, channel)| channel.by_gtid == by_gtid);
        let is_wanted = self.state.policy_of(&self.cluster.id).failover_by_position
            || self.recovery.kind == RecoveryKind::Switchover && !any(true);
        is_wanted && self.state.feature_level >= READINESS_LEVEL && any(false)
    }

    pub fn inputs_without_gtids(self) -> DecisionInputs {
        let (mut inputs, empty) = (self.inputs.clone(), GtidSet::empty(self.cluster.flavor));
        inputs.old_primary = Some(empty.clone());
        inputs.marks.values_mut().for_each(|watermark| watermark.held = empty.clone());
        for facts in inputs.facts.values_mut() {
            (facts.executed, facts.purged) = (empty.clone(), None);
            facts.channels.iter_mut().for_each(|channel| channel.received = empty.clone());
        }
        inputs
    }

    /// Returns a member's channel, if it was read and its source is the old primary.
    fn channel(self, member: &Member) -> Option<&'a Channel> {
        let old = &self.recovery.old_primary;
        let found =
            self.inputs.facts.get(&member.server)?.channel_from(&old.identity, &old.address, &member.channel);
        found.filter(|found| {
            self.cluster.member_at(&found.source).is_none_or(|source| source.server == old.server)
        })
    }

    /// Returns the direct replicas whose transactions count.
    fn replicas(self) -> impl Iterator<Item = (&'a Member, &'a Channel)> {
        let counts = move |member: &&Member| {
            let is_manual =
                left_alone::manual_state(self.state, self.recovery, self.inputs, &member.server).is_some();
            member.state == MemberState::Normal
                && !member.is_binlog_server()
                && (!is_manual || is_acker(self.recovery, self.inputs, member))
        };
        self.cluster
            .members
            .values()
            .filter(counts)
            .filter_map(move |member| Some((member, self.channel(member)?)))
    }

    /// Returns how far a channel gets. One that still receives, in a dry run or a switchover, gets as far as any.
    fn reach(self, channel: &'a Channel) -> (usize, &'a Coordinates) {
        let receives =
            channel.receiver != Receiver::Stopped || self.recovery.kind == RecoveryKind::Switchover;
        let others = self.replicas().take_while(|_| receives).map(|(_, other)| order(&other.read_position));
        others.fold(order(&channel.read_position), Ord::max)
    }

    /// Keeps the candidates that have received the most, and the one that the operator has named.
    pub fn keep_furthest(self, candidates: &mut Vec<Candidate<'_>>, considered: &mut Vec<Considered>) {
        let reach =
            |candidate: &Candidate<'_>| self.channel(candidate.member).map(|channel| self.reach(channel));
        let furthest = candidates.iter().filter_map(reach).max();
        candidates.retain(|candidate| {
            let is_named = self.recovery.to.as_ref() == Some(&candidate.member.server);
            let why = match reach(candidate) {
                None => "it has no position in the old primary's binlogs".to_owned(),
                own if own == furthest || is_named || is_injected(Mutant::PositionsNotCompared) => {
                    return true;
                }
                Some((_, (file, offset))) => format!("it has received less (up to {file}:{offset})"),
            };
            considered.push(not_chosen(candidate.member, why));
            false
        });
    }

    /// Completes the decision: names the donor, refuses a loss, and says which replicas could not be matched.
    pub fn complete(self, chosen: &Candidate<'_>, decision: &mut Decision) -> Result<(), Refusal> {
        let (state, recovery, candidate) = (self.state, self.recovery, chosen.member);
        let own = self.channel(candidate).expect("candidates have a position");
        let beyond =
            |of: &'a Channel| self.replicas().filter(move |(_, other)| self.reach(other) > self.reach(of));
        let can_donate = |(member, channel): &(&Member, &Channel)| {
            let facts = &self.inputs.facts[&member.server];
            marker_obstacle(facts).is_none()
                && left_alone::may(state, self.cluster, recovery, (member, Some(facts)), Use::Donate).is_ok()
                && compatibility::certain_failure(chosen.facts, facts).is_none()
                && channel.delay_s == 0
                && channel.applier_error.is_none()
        };
        let donor = beyond(own).filter(can_donate).max_by_key(|(_, channel)| self.reach(channel));
        let ahead: Vec<&Member> =
            beyond(donor.map_or(own, |(_, channel)| channel)).map(|(member, _)| member).collect();
        let matters =
            |member: &&&Member| recovery.semi_sync.is_none() || is_acker(recovery, self.inputs, member);
        if let Some(member) = ahead.iter().find(matters).filter(|_| !may_lose(state, recovery)) {
            let why = format!(
                "{} has received more than {}, and cannot pass it on",
                member.address, candidate.address
            );
            return Err(Refusal::PossibleDataLoss { why });
        }
        decision.unprotected = self.without_semi_sync()?;
        for considered in &mut decision.considered {
            let is_sibling =
                decision.siblings.iter().any(|sibling| sibling.target.server == considered.server);
            if considered.chosen {
                considered.why = format!(
                    "is the best candidate by binlog position, promotion rule {}{}",
                    chosen.rule,
                    chosen.warnings_text()
                );
                considered
                    .why
                    .extend(donor.map(|(donor, _)| format!("; it first catches up from {}", donor.address)));
            } else if ahead.iter().any(|member| member.server == considered.server) {
                considered.why += "; it has received more than the new primary will have";
            } else if let Some(why) =
                self.unmatchable(&self.cluster.members[&considered.server]).filter(|_| is_sibling)
            {
                considered.why += &format!("; it is left stopped if it is behind, because {why}");
            }
        }
        decision.special.by_position = Some(Box::new(ByPosition {
            donor: donor.map(|(member, _)| revoked(member, recovery)),
            by_gtid: own.by_gtid,
            loses_received: !ahead.is_empty(),
            ..ByPosition::default()
        }));
        Ok(())
    }

    fn unmatchable(self, member: &Member) -> Option<&'static str> {
        let facts = self
            .inputs
            .facts
            .get(&member.server)
            .filter(|_| self.recovery.kind != RecoveryKind::Switchover)?;
        unmatchable(facts, self.state.policy_of(&self.cluster.id))
    }

    /// Returns the warning for a semi-sync cluster. Matching a replica can take long or fail, so the new primary does
    /// not wait for one.
    fn without_semi_sync(self) -> Result<Option<String>, Refusal> {
        if self.recovery.semi_sync.is_none() {
            return Ok(None);
        }
        let why = "a primary that is promoted by binlog position starts without semi-sync";
        let is_forbidden = self.state.policy_of(&self.cluster.id).on_too_few_ackers == TooFewAckers::Refuse;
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
