//! Plans: what would be done now, on what the servers hold now, and what would refuse it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use super::{NodeBackend, checking};
use crate::{
    api::backend::{Failure, PlanView, RoleChange},
    core::{
        analysis::checks,
        plan::{choose::Sets, preview, revoked},
        refusal::Refusal,
        replicated::{Kind, State, recovery::Waiver},
        step::{Action, Blocker, PREPARED_XA, Step, StepEnd, UNSEEN_EVENTS},
        structure::{Cluster, Member, Target},
    },
    executor::Permit,
    model::{facts::ServerFacts, gtid::GtidSet, server::ServerId},
    server::{
        leader::{left_to, start},
        marks,
        observer::Seen,
    },
};

/// Bound of looking for long statements before a switchover.
const BLOCKERS: Duration = Duration::from_millis(1_100);
/// Bound of reading a member for a plan: twice this stays below the two seconds of P7.
const READ_NOW: Duration = Duration::from_millis(700);
/// How long a switchover lets a lock on a replica pass before it counts, and how often it looks. Most are held for a moment: a
/// dump begins, or the replica applies a change of the table that proves writes, as it does just after a cluster is adopted.
const LOCK_PASSES: Duration = Duration::from_millis(500);
const LOCK_AGAIN: Duration = Duration::from_millis(25);

impl NodeBackend {
    /// The plan.
    pub(super) async fn plan_now(&self, wish: &RoleChange) -> Result<PlanView, Failure> {
        let cluster = self.cluster(&wish.cluster)?;
        let old_primary = cluster.primary.clone().ok_or_else(|| no_primary(&cluster))?;
        let shown = self.views.of(&wish.cluster).unwrap_or_default();
        // Beside each other: a switchover waits for both.
        let (mut sets, openings, found) = tokio::join!(
            self.sets(&cluster, &shown.seen),
            self.openings(&cluster, wish.kind),
            self.blockers(&cluster, wish)
        );
        openings.iter().for_each(|(server, end)| sets.hear_of_opening(server, end));
        let problems = self.problems_here(&wish.cluster);
        let preview_wish = self.wish(&cluster, wish, &sets);
        let (decision, mut refused_by, stages) = self.raft.read(|state| {
            let decision = preview::decide(state, &cluster, &preview_wish, &sets);
            let stages = decision
                .as_ref()
                .map(|d| preview::stages(state, &cluster, &preview_wish, d))
                .unwrap_or_default();
            (decision, self.gates(state, &cluster, wish), stages)
        });
        refused_by.extend(left_to_its_alliance(&cluster, &shown.seen));
        if wish.kind == Kind::Switchover {
            let candidate = decision.as_ref().ok().map(|decision| &decision.candidate.server);
            for (server, becomes_primary) in [(Some(&old_primary), false), (candidate, true)] {
                let member = server.and_then(|server| cluster.members.get(server));
                refused_by.extend(self.would_fail(member, &shown.seen, becomes_primary).await);
            }
        } else if let Ok(decision) = &decision {
            refused_by.extend(self.lacks_essential_grant(&decision.candidate, &shown.seen).await);
        }
        let mut warnings = Vec::new();
        let (past_any_fence, blockers): (Vec<Blocker>, Vec<Blocker>) =
            found.into_iter().partition(|b| b.kind == PREPARED_XA || b.kind == UNSEEN_EVENTS);
        let refuses_xa = wish.kind == Kind::Switchover && !wish.waived.contains(&Waiver::PreparedXa);
        for Blocker { kind, statement, .. } in past_any_fence {
            match refuses_xa && kind == PREPARED_XA {
                true => refused_by.push(Refusal::PreparedXa { transactions: statement }),
                false => warnings.push(statement),
            }
        }
        if wish.kind == Kind::Switchover && !wish.kill_writers && !blockers.is_empty() {
            refused_by.push(Refusal::LongStatement { sessions: sessions(&blockers) });
        }
        if let crate::core::structure::Durability::Unprotected { why } = &cluster.durability {
            warnings.push(format!("unprotected: {why}"));
        }
        warnings.extend(conditional_protection(&cluster));
        warnings.extend(decision.as_ref().ok().and_then(|d| d.unprotected.clone()));
        warnings.extend(checking::in_the_way(&problems));
        let (candidate, considered, lost) = match decision {
            Ok(d) => (Some(d.candidate.server.clone()), d.considered, Some(d.lost)),
            Err(refusal) => {
                let considered = match &refusal {
                    Refusal::NoSafeCandidate { considered } => considered.clone(),
                    _ => Vec::new(),
                };
                refused_by.push(refusal);
                (None, considered, None)
            }
        };
        Ok(PlanView { old_primary, candidate, considered, lost, stages, refused_by, warnings })
    }

    /// What is planned on: what the members hold now, the primary read first: between two probes a busy primary is
    /// hundreds of transactions ahead of what its replicas said last. Who does not answer now is no candidate, whatever it said
    /// a moment ago.
    async fn sets(&self, cluster: &Cluster, seen: &Seen) -> Sets {
        let mut sets = Sets { facts: BTreeMap::new(), ..seen.sets.clone() };
        let read_primary = async { self.read_now(cluster.primary_member()?).await };
        let (primary, others) = tokio::join!(read_primary, marks::of_others(&self.tools, &cluster.id));
        others.into_iter().for_each(|of_node| sets.raise(of_node));
        let replicas = cluster.members.values().filter(|m| cluster.primary.as_ref() != Some(&m.server));
        let read = replicas.map(async |member| Some((member.server.clone(), self.read_now(member).await?)));
        for (server, mut facts) in futures::future::join_all(read).await.into_iter().flatten() {
            if let Some(primary) = &primary {
                as_of(primary, &mut facts);
            }
            sets.facts.insert(server, facts);
        }
        sets.old_primary = primary.map(|facts| facts.executed).or(sets.old_primary);
        sets
    }

    /// Whether each replica could be opened to writes now. Who does not say so in time is taken for one that could.
    async fn openings(&self, cluster: &Cluster, kind: Kind) -> Vec<(ServerId, StepEnd)> {
        let replicas = cluster.members.values().filter(|m| cluster.primary.as_ref() != Some(&m.server));
        let asked = replicas.map(async |member| {
            let ask = || self.read_only_step(Step::new(member.target(), Action::ReadFacts), READ_NOW);
            (member.server.clone(), opening(kind, ask).await)
        });
        futures::future::join_all(asked).await
    }

    /// What would stop a planned change half-way on that server. An account is tried anew before it is called refused.
    async fn would_fail(&self, member: Option<&Member>, seen: &Seen, becomes_primary: bool) -> Vec<Refusal> {
        let known = member.and_then(|member| seen.observations.get(&member.server)?.access.clone());
        let (Some(member), Some(mut access)) = (member, known) else { return Vec::new() };
        if becomes_primary
            && access.turns_replicas_away()
            && let Ok(Some(now)) = self.tools.ports.servers.inspect(&member.address).await
        {
            access = now;
        }
        let why = checks::would_fail(&access, becomes_primary).into_iter();
        why.map(|why| Refusal::Invalid(format!("{}: {why}", member.address))).collect()
    }

    /// Returns a refusal if a failover to `candidate` would fail for lack of a grant. The grants are read again first, because an
    /// operator may just have given them.
    async fn lacks_essential_grant(&self, candidate: &Target, seen: &Seen) -> Option<Refusal> {
        checks::grants::fails_promotion(seen.observations.get(&candidate.server)?.access.as_ref()?)?;
        let access = self.tools.ports.servers.inspect(&candidate.address).await.ok()??;
        let why = checks::grants::fails_promotion(&access)?;
        Some(Refusal::Invalid(format!("{} could not be promoted: {why}", candidate.address)))
    }

    async fn read_now(&self, member: &Member) -> Option<ServerFacts> {
        let read = tokio::time::timeout(READ_NOW, self.tools.ports.servers.read(&member.address));
        read.await.ok()?.ok().filter(|facts| member.identity.matches(&facts.identity))
    }

    fn wish(&self, cluster: &Cluster, wish: &RoleChange, sets: &Sets) -> preview::Previewed {
        preview::Previewed {
            kind: wish.kind,
            to: wish.to.clone(),
            waived: wish.waived.clone(),
            kill_writers: wish.kill_writers,
            revoked: revoked::of(cluster, |server| {
                wish.kind != Kind::Switchover && !sets.facts.contains_key(server)
            }),
            semi_sync: start::semi_sync(cluster),
        }
    }

    /// What would refuse it now, besides the choice itself.
    fn gates(&self, state: &State, cluster: &Cluster, wish: &RoleChange) -> Vec<Refusal> {
        let mut refusals: Vec<Refusal> = state.slot_refusal(cluster, wish.kind).into_iter().collect();
        refusals.extend(state.start_lock_refusal(cluster, wish.kind));
        if wish.kind == Kind::Switchover {
            return refusals;
        }
        if !wish.waived.contains(&Waiver::Disabled) {
            refusals.extend(state.automatic_pause(cluster));
        }
        let class = crate::core::analysis::Class::Primary;
        refusals.extend(state.rate_refusal(cluster, wish.kind, class, &wish.waived));
        refusals
    }

    /// What stands in the way of a fence of the primary, and what no fence holds. A switchover refuses, naming the session, when
    /// a long statement or table lock would stretch its pause; a failover asks nobody. Nothing where the primary does not answer.
    async fn blockers(&self, cluster: &Cluster, wish: &RoleChange) -> Vec<Blocker> {
        let Some(primary) = cluster.primary_member() else { return Vec::new() };
        let (older_than_ms, within) = match wish.kind == Kind::Switchover && !wish.kill_writers {
            true => {
                (self.raft.read(|state| state.policy_of(&cluster.id).switchover_long_statement_ms), BLOCKERS)
            }
            false => (i64::MAX as u64, READ_NOW),
        };
        let step = Step::new(primary.target(), Action::ListBlockers { older_than_ms });
        match self.read_only_step(step, within).await {
            StepEnd::Done(report) => report.blockers,
            StepEnd::Refused { why } | StepEnd::Unknown { why } => {
                tracing::debug!(primary = %primary.address, why, "planned without a look at its sessions");
                Vec::new()
            }
        }
    }

    /// A step that changes nothing, so that there is nothing to confirm before it.
    async fn read_only_step(&self, step: Step, within: Duration) -> StepEnd {
        let (servers, until) = (&self.tools.ports.servers, Instant::now() + within);
        if let Err(why) = servers.open(&step.target, within).await {
            return StepEnd::Refused { why };
        }
        let (index, term) = (*self.raft.applied().borrow(), self.raft.leadership().borrow().term);
        let permit = Permit::new("preflight", index, term, Instant::now(), within);
        servers.run(permit, step, until.saturating_duration_since(Instant::now())).await
    }
}

/// Asks until no lock is in the way, or one has lasted. A failover has no time for that, and waits for its candidate anyway.
async fn opening<F: Future<Output = StepEnd>>(kind: Kind, ask: impl Fn() -> F) -> StepEnd {
    let until = Instant::now() + LOCK_PASSES;
    loop {
        let end = ask().await;
        let held_off = matches!(&end, StepEnd::Done(report) if report.held_off.is_some());
        if !held_off || kind != Kind::Switchover || Instant::now() >= until {
            return end;
        }
        tokio::time::sleep(LOCK_AGAIN).await;
    }
}

fn sessions(blockers: &[Blocker]) -> String {
    let each: Vec<String> = blockers
        .iter()
        .map(|b| {
            format!(
                "connection {} of {}@{}: {} for {} ms ({})",
                b.id, b.user, b.host, b.kind, b.for_ms, b.statement
            )
        })
        .collect();
    format!(
        "{} would stretch the pause: {}. Wait for them, kill them, or switch over with --kill-writers",
        if each.len() == 1 { "a session" } else { "sessions" },
        each.join("; ")
    )
}

/// A member of Group Replication or Galera is replaced by its own group, whatever is asked for here.
fn left_to_its_alliance(cluster: &Cluster, seen: &Seen) -> Option<Refusal> {
    let primary = cluster.primary_member()?;
    let facts = seen.observations.get(&primary.server)?.facts.as_ref()?;
    Some(Refusal::Invalid(left_to(facts.alliance.as_ref()?, primary)))
}

fn no_primary(cluster: &Cluster) -> Failure {
    Failure::Refused(Refusal::Invalid(format!("cluster {} has no known primary", cluster.name())))
}

/// Leaves out what the primary wrote after it was read: replicas are read a moment later, one after the other, and would
/// seem to lack what only the last of them could have received.
fn as_of(primary: &ServerFacts, facts: &mut ServerFacts) {
    let until = primary.executed.written_by(&primary.identity);
    let cut = |set: &mut GtidSet| {
        let of_primary = set.written_by(&primary.identity);
        let mut kept = set.subtract(&of_primary);
        kept.merge(&of_primary.meet(&until));
        *set = kept;
    };
    cut(&mut facts.executed);
    facts.channels.iter_mut().for_each(|channel| cut(&mut channel.received));
}

/// Returns a warning if semi-sync protects the cluster only as long as its primary does not restart writable.
fn conditional_protection(cluster: &Cluster) -> Option<String> {
    let primary =
        cluster.may_start_writable().find(|member| cluster.primary.as_ref() == Some(&member.server))?;
    (!cluster.durability.ackers().is_empty()).then(|| {
        format!(
            "conditionally protected: {} is not known to start read-only. If it restarts writable during the failover, it may \
             acknowledge writes that are then lost. `quorate check {}` shows the fix",
            primary.address,
            cluster.name()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::{samples, step::StepReport},
        model::server::Flavor,
    };

    #[test]
    fn what_the_primary_wrote_after_it_was_read_is_left_out_and_nothing_else() {
        let (one, two) = (samples::id(1).0, samples::id(2).0);
        let held = |text: &str| samples::set(text);
        let primary =
            ServerFacts { executed: held(&format!("{one}:1-10")), ..samples::facts(Flavor::MySql, 1) };
        let mut facts = samples::facts(Flavor::MySql, 2);
        facts.executed = held(&format!("{one}:1-9:12,{two}:1-3"));
        facts.channels[0].received = held(&format!("{one}:1-14"));
        as_of(&primary, &mut facts);
        assert_eq!(facts.executed, held(&format!("{one}:1-9,{two}:1-3")));
        assert_eq!(facts.channels[0].received, held(&format!("{one}:1-10")));
    }

    /// How a server on which a lock is held for so long is judged, and when.
    async fn judged(kind: Kind, held_for: Duration) -> (bool, Duration) {
        let began = Instant::now();
        let ask = || async move {
            let held_off = (began.elapsed() < held_for).then(|| "a lock".to_owned());
            StepEnd::Done(StepReport { held_off, ..StepReport::default() })
        };
        let StepEnd::Done(report) = opening(kind, ask).await else { panic!("it answers") };
        (report.held_off.is_some(), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lock_that_lasts_stands_in_the_way_of_a_switchover() {
        let (never, moment, hour) = (Duration::ZERO, 4 * LOCK_AGAIN, Duration::from_secs(3_600));
        assert_eq!(judged(Kind::Switchover, never).await, (false, never));
        assert_eq!(judged(Kind::Switchover, moment).await, (false, moment));
        assert_eq!(judged(Kind::Switchover, hour).await, (true, LOCK_PASSES));
        assert_eq!(judged(Kind::Failover, hour).await, (true, never), "a failover waits for nothing");
    }
}
