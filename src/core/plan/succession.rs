//! Which recovery resumes a promotion that has failed (`replicated::unfinished`), now that its candidate is back.
//!
//! The candidate's writes exist nowhere else than on it and its replicas, so one of those must become the primary. A
//! switchover to the candidate is tried first. If that is refused or has just been rolled back, a forced failover
//! chooses, under the rules about loss that every failover obeys.

use std::collections::BTreeMap;

use super::{
    choose::DecisionInputs,
    durability,
    opening::{self, CHOOSE_A_HISTORY, Obstacle},
    preview::{self, PreviewRequest},
    proof::PrimaryState,
    revoked,
    watermarks::Watermarks,
};
use crate::{
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{Decision, Ending, Recovery, RecoveryKind, State, recovery::Waiver},
    structure::{Cluster, Durability, Member, starts::WriteMode},
};
use quorate_model::{
    address::Address,
    facts::{SemiSync, ServerFacts},
    gtid::GtidSet,
    server::ServerId,
};

/// Why a promotion cannot be resumed now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Hindrance {
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("{0}")]
    Refused(Refusal),
    #[error("{holder} has {missing}, which the primary wrote and may have confirmed. {}", CHOOSE_A_HISTORY)]
    TwoHistories { holder: Address, missing: GtidSet },
    #[error(
        "its old channel has fetched {0} from the primary, which may have overwritten its own writes. Compare the \
         two servers' data. {advice}",
        advice = CHOOSE_A_HISTORY
    )]
    Mixed(GtidSet),
    #[error(
        "its writes were never confirmed, and the primary's may have been, so the primary keeps its role"
    )]
    Overtaken,
    #[error(
        "the primary counts semi-sync replicas that do not receive from it, so its commits may be hanging"
    )]
    StaleClients,
}

/// Returns whether the candidate of an unfinished promotion, or one of its replicas, should replace the primary. A
/// candidate whose GTIDs show that it has taken no writes rejoins instead, where policy allows that.
pub(crate) fn is_due(
    state: &State,
    cluster: &Cluster,
    (member, facts): (&Member, &ServerFacts),
    primary: &ServerFacts,
) -> bool {
    let policy = state.policy_of(&cluster.id);
    let is_protected = matches!(cluster.durability, Durability::SemiSync { .. });
    // By position, the junction is known to hold only for a candidate that was detached there.
    let is_intact = |failed: &Decision| failed.special.by_position.is_none() || facts.channels.is_empty();
    let is_resumable = state.unfinished_promotion(cluster, member).is_some_and(is_intact)
        && !is_injected(Mutant::FailedPromotionNotResumed)
        && cluster.unresolved_history_loss().is_none()
        && facts.read_only;
    let may_lose = may_lose(state, cluster, member);
    if !facts.gtid_on {
        // No reading shows what either server has written or lost. So the primary must not have been seen writable, and a
        // crash must have no chance to shorten the candidate's history.
        return is_resumable
            && primary.read_only
            && !state.has_reopened_after(cluster, member)
            && facts.syncs_every_commit()
            && (may_lose || !has_primary_grown(state, cluster, member));
    }
    let has_written = !primary.executed.contains(&facts.executed.written_by(&facts.identity));
    let lacks_nothing = lacks_nothing(facts, primary);
    // Without a rejoin the candidate stays out of service, and its ackers stay below it.
    let has_stayed_read_only =
        primary.read_only && cluster.primary_run().is_some_and(|run| run.mode == WriteMode::LeftReadOnly);
    let cannot_rejoin = !policy.rejoin
        && (has_stayed_read_only && (lacks_nothing || is_protected) || commits_hang(cluster, primary));
    is_resumable
        && (has_written || cannot_rejoin)
        && (lacks_nothing || may_lose && confirms_nothing(cluster, primary))
}

/// Returns whether a failover to `member` may leave behind what only the primary has. Under semi-sync, it finds on the
/// ackers all that the primary has confirmed.
fn may_lose(state: &State, cluster: &Cluster, member: &Member) -> bool {
    matches!(cluster.durability, Durability::SemiSync { .. })
        || state.policy_of(&cluster.id).allow_known_loss && state.has_given_up_primary(cluster, member)
}

/// Returns whether a switchover to `member` has found transactions after the junction in the primary's binlogs.
fn has_primary_grown(state: &State, cluster: &Cluster, member: &Member) -> bool {
    let is_attempt = |it: &&Recovery| it.epoch == cluster.epoch && it.kind == RecoveryKind::Switchover;
    let decisions = state.recoveries_of(&cluster.id).filter(is_attempt).flat_map(|it| &it.decision);
    decisions
        .filter(|decision| decision.candidate.server == member.server)
        .any(|decision| decision.special.by_position.as_ref().is_some_and(|found| found.loses_received))
}

fn lacks_nothing(candidate: &ServerFacts, primary: &ServerFacts) -> bool {
    candidate.executed.contains(&primary.executed.written_by(&primary.identity))
}

fn confirms_nothing(cluster: &Cluster, primary: &ServerFacts) -> bool {
    // Privileged accounts write despite `offline_mode`, so that is not enough.
    primary.read_only || commits_hang(cluster, primary)
}

/// Returns whether a writable primary waits without a limit for more replicas than are connected, as when it has
/// restarted and its ackers replicate from the candidate.
pub(crate) fn commits_hang(cluster: &Cluster, primary: &ServerFacts) -> bool {
    let semi_sync = &primary.semi_sync;
    matches!(cluster.durability, Durability::SemiSync { .. })
        && primary.writable()
        && durability::weakness(semi_sync).is_none()
        && semi_sync
            .source_clients
            .is_some_and(|connected| connected < semi_sync.source_wait_for.unwrap_or(1))
}

/// Fresh readings of a cluster.
pub(crate) struct Readings<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub facts: BTreeMap<ServerId, ServerFacts>,
    pub watermarks: &'a Watermarks,
}

impl Readings<'_> {
    /// Plans the recovery that resumes the promotion of `member`. Returns `None` if the member is to be compared with
    /// the primary like any other returned server.
    pub fn plan(&self, member: &Member) -> Option<Result<PreviewRequest, Hindrance>> {
        let (state, cluster) = (self.state, self.cluster);
        let (facts, primary) = (self.facts.get(&member.server)?, self.facts.get(cluster.primary.as_ref()?)?);
        let failed = state.unfinished_promotion(cluster, member)?;
        // A crash may have cost the candidate writes that its replicas have.
        let mut whole = facts.clone();
        for other in self.facts.values() {
            whole.executed.merge(&other.executed_or_received().written_by(&member.identity));
        }
        if !is_due(state, cluster, (member, &whole), primary) {
            if self
                .without_stale_clients(primary)
                .is_some_and(|it| is_due(state, cluster, (member, &whole), &it))
            {
                return Some(Err(Hindrance::StaleClients));
            }
            let unread = self.check_holds_all(member, facts).err();
            let unread = unread.filter(|why| matches!(why, Obstacle::UnreadAcker(_)) && primary.read_only);
            return unread.map(|why| Err(why.into()));
        }
        if let Err(hindrance) = self.check_one_history(member, facts) {
            return Some(Err(hindrance));
        }
        let candidate = Some(member.server.clone());
        let mut options = Vec::new();
        let has_grown = has_primary_grown(state, cluster, member);
        if lacks_nothing(facts, primary) && !has_grown && !commits_hang(cluster, primary) {
            options.push((RecoveryKind::Switchover, candidate.clone()));
        }
        // Without GTIDs, only a switchover finds out whether the primary has more, and no replica can replace the candidate.
        if confirms_nothing(cluster, primary) && (facts.gtid_on || may_lose(state, cluster, member)) {
            options.push((RecoveryKind::Forced, candidate));
            options.extend(facts.gtid_on.then_some((RecoveryKind::Forced, None)));
        }
        // What has just been rolled back is tried last, and so is a switchover to a server in downtime.
        let last = state.recoveries_of(&cluster.id).next_back();
        let is_own = |last: &&Recovery| {
            last.kind != RecoveryKind::Switchover || last.to.as_ref() == Some(&member.server)
        };
        let cancelled = last.filter(|last| last.ending == Some(Ending::Cancelled)).filter(is_own);
        let is_in_downtime = state.downtimes.contains_key(&member.server);
        options.sort_by_key(|(kind, _)| {
            (
                cancelled.is_some_and(|last| last.kind == *kind),
                is_in_downtime && *kind == RecoveryKind::Switchover,
            )
        });
        let outcomes = options.into_iter().map(|(kind, to)| self.dry_run(member, kind, to, primary));
        let outcome = outcomes.reduce(|first, next| first.or_else(|why| next.map_err(|_| why)));
        // A failover cannot set the candidate's own ackers aside, and its refusal does not name the way out.
        let ackers = || cluster.members.values().filter(|other| failed.moves_early(&other.server));
        let outcome = outcome.map(|outcome| {
            outcome.map_err(|why| match why {
                Hindrance::Refused(_) => self.later_writes(failed, facts, ackers()).unwrap_or(why),
                _ => why,
            })
        });
        // The candidate may have written nothing, which only its rejoin can show without GTIDs.
        outcome.filter(|outcome| outcome.is_ok() || facts.gtid_on || !has_grown)
    }

    /// Returns the primary's facts as they will be once it has noticed that its ackers have gone, if it counts more
    /// than can still receive from it. That is so for a moment after a partition.
    fn without_stale_clients(&self, facts: &ServerFacts) -> Option<ServerFacts> {
        let (primary, ackers) = (self.cluster.primary_member()?, self.cluster.durability.ackers());
        let may_receive = |acker: &&ServerId| {
            **acker != primary.server
                && self.facts.get(*acker).is_none_or(|it| durability::acknowledges(it, primary))
        };
        let source_clients = Some(ackers.iter().filter(may_receive).count() as u32);
        (source_clients < facts.semi_sync.source_clients).then(|| ServerFacts {
            semi_sync: SemiSync { source_clients, ..facts.semi_sync.clone() },
            ..facts.clone()
        })
    }

    /// Returns the request with the server that it would promote, if that has all of the candidate's writes.
    fn dry_run(
        &self,
        member: &Member,
        kind: RecoveryKind,
        to: Option<ServerId>,
        primary: &ServerFacts,
    ) -> Result<PreviewRequest, Hindrance> {
        let (state, cluster) = (self.state, self.cluster);
        let request = PreviewRequest {
            kind,
            to,
            waived: if kind == RecoveryKind::Forced { self.waivers(member) } else { Vec::new() },
            shown: None,
            kill_writers: false,
            revoked: revoked::select(cluster, |_| false),
            semi_sync: preview::semi_sync(cluster),
        };
        let mut facts = self.facts.clone();
        facts
            .retain(|server, _| kind == RecoveryKind::Switchover || cluster.primary.as_ref() != Some(server));
        let (old_primary, marks) = (Some(primary.executed.clone()), self.watermarks.clone());
        let primary = PrimaryState::of(cluster, Some(primary));
        let inputs = DecisionInputs { facts, old_primary, primary, marks, ..DecisionInputs::default() };
        let decision = preview::decide(state, cluster, &request, &inputs).map_err(Hindrance::Refused)?;
        let chosen = decision.candidate.server;
        let mut will_have = self.facts[&chosen].clone();
        // A switchover can fetch only from the old primary.
        if kind == RecoveryKind::Forced {
            will_have.executed.merge(&decision.must_hold);
        }
        self.check_holds_all(&cluster.members[&chosen], &will_have)?;
        Ok(PreviewRequest { to: Some(chosen), ..request })
    }

    /// Returns the waivers of a forced failover. The recovery that it completes had a quorum of verdicts, or was
    /// requested by an operator. A loss is never waived.
    fn waivers(&self, member: &Member) -> Vec<Waiver> {
        let failed = self.state.failed_promotions(self.cluster);
        let mut own = failed.filter(|(_, decision)| decision.candidate.server == member.server);
        let Some((failed, _)) = own.next() else { return Vec::new() };
        let is_inherited =
            |waiver: &Waiver| failed.kind == RecoveryKind::Switchover || failed.waived.contains(waiver);
        [Waiver::Block, Waiver::Disabled].into_iter().filter(is_inherited).chain([Waiver::Verdict]).collect()
    }

    fn check_holds_all(&self, member: &Member, facts: &ServerFacts) -> Result<(), Obstacle> {
        let read = |server: &ServerId| self.facts.get(server);
        opening::check_candidates_writes(self.state, self.cluster, (member, facts), read, self.watermarks)
    }

    /// Checks that the candidate has not mixed the primary's later writes with its own, and that no replica has received
    /// any, unless a failover has given them up.
    fn check_one_history(&self, member: &Member, facts: &ServerFacts) -> Result<(), Hindrance> {
        let (state, cluster) = (self.state, self.cluster);
        let unfinished = state.unfinished_promotion(cluster, member).zip(cluster.primary_member());
        let Some((failed, primary)) = unfinished else { return Ok(()) };
        let since = facts.executed_or_received().subtract(&failed.must_hold);
        let fetched = since.written_by(&primary.identity);
        if !facts.channels.is_empty() && !fetched.is_empty() && !since.written_by(&member.identity).is_empty()
        {
            return Err(Hindrance::Mixed(fetched));
        }
        if opening::is_overtaken(state, cluster, member, |server| self.facts.get(server)) {
            return Err(Hindrance::Overtaken);
        }
        if state.has_given_up_primary(cluster, member) {
            return Ok(());
        }
        self.later_writes(failed, facts, cluster.members.values()).map_or(Ok(()), Err)
    }

    /// Finds a replica among `members` that has received writes of the primary which the `candidate` lacks.
    fn later_writes<'a>(
        &self,
        failed: &Decision,
        candidate: &ServerFacts,
        members: impl Iterator<Item = &'a Member>,
    ) -> Option<Hindrance> {
        let primary = self.cluster.primary_member()?;
        members.filter(|holder| holder.server != primary.server).find_map(|holder| {
            let held = self.facts.get(&holder.server)?.executed_or_received();
            let missing =
                held.written_by(&primary.identity).subtract(&candidate.executed).subtract(&failed.lost);
            (!missing.is_empty()).then(|| Hindrance::TwoHistories { holder: holder.address.clone(), missing })
        })
    }
}
