//! Invariants that relate the state before a log entry to the state after it. Each is one method of
//! [`Transition`].

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::{
    agreement::DatedVerdict,
    analysis::{Class, Finding},
    refusal::Refusal,
    replicated::{
        Change, Command, Ending, EventKind, Outcome, Phase, RecoveryKind, State,
        command::{StartCanaryCheck, StartRecovery},
        recovery::{Recovery, Waiver},
    },
    structure::MemberState,
};
use quorate_model::server::{ClusterId, ServerId};

use test_support::commands::Entry;

/// Checks all invariants. The error describes the first one that is violated.
pub fn check(
    before: &State,
    entry: &Entry,
    index: u64,
    outcome: &Outcome,
    after: &State,
) -> Result<(), String> {
    let step = Transition { before, index, outcome, after };
    step.log_time_never_decreases()?;
    step.only_the_lock_holder_runs_in_a_cluster()?;
    step.epochs_and_generations_only_grow(entry)?;
    step.recoveries_make_only_legal_transitions(entry)?;
    step.primaries_are_members_without_rejoin_tasks()?;
    step.servers_and_cluster_names_are_unique()?;
    step.histories_are_bounded_and_in_order()?;
    step.a_finished_recovery_is_audited_once()?;
    step.rate_limits_have_a_scheduled_expiry()?;
    if let Entry::Command(command) = entry {
        step.a_refusal_changes_nothing_but_time(command)?;
        step.a_request_takes_effect_once(command)?;
        step.expired_blocks_and_suspensions_are_removed(command)?;
        if let (Change::TakeOver { recovery, evidence }, Outcome::Done { .. }) = (&command.change, outcome)
            && !step.repeated(command)
        {
            step.an_early_takeover_has_a_majority_or_no_evidence(*recovery, evidence)?;
        }
        if let (Change::StartCanary(call), Outcome::Done { .. }) = (&command.change, outcome)
            && !step.repeated(command)
        {
            step.a_canary_check_runs_once_and_only_if_a_failover_could_start(call)?;
        }
        if let (Change::StartRecovery(start), Outcome::Done { .. }) = (&command.change, outcome)
            && !step.repeated(command)
        {
            step.no_failover_within_a_block(start)?;
            step.no_automatic_start_while_paused(start)?;
            step.no_start_without_a_majority(start)?;
            step.only_a_failover_supersedes_and_only_an_aborted_recovery(start)?;
        }
    }
    Ok(())
}

struct Transition<'a> {
    before: &'a State,
    index: u64,
    outcome: &'a Outcome,
    after: &'a State,
}

type CheckResult = Result<(), String>;

fn ensure(condition: bool, message: impl Into<String>) -> CheckResult {
    if condition { Ok(()) } else { Err(message.into()) }
}

impl Transition<'_> {
    fn repeated(&self, command: &Command) -> bool {
        command.request_id.as_ref().is_some_and(|id| self.before.requests.contains_key(id))
    }

    fn log_time_never_decreases(&self) -> CheckResult {
        ensure(self.after.log_time_ms >= self.before.log_time_ms, "log time decreased (P10)")
    }

    fn only_the_lock_holder_runs_in_a_cluster(&self) -> CheckResult {
        let mut running: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        for recovery in self.after.recoveries.values().filter(|r| r.running()) {
            running.entry(&recovery.cluster).or_default().push(recovery.id);
        }
        for (cluster, ids) in &running {
            let active_recovery = self.after.clusters.get(*cluster).and_then(|c| c.active_recovery);
            ensure(
                ids.len() == 1 && active_recovery == Some(ids[0]),
                format!(
                    "{cluster}: recoveries {ids:?} are running, but the recovery lock is held by \
                     {active_recovery:?} (P3)"
                ),
            )?;
        }
        for cluster in self.after.clusters.values().filter(|c| c.active_recovery.is_some()) {
            ensure(
                running.contains_key(&cluster.id),
                format!("{}: the recovery lock is held, but no recovery is running", cluster.id),
            )?;
        }
        Ok(())
    }

    fn epochs_and_generations_only_grow(&self, entry: &Entry) -> CheckResult {
        for (id, old) in &self.before.clusters {
            let Some(new) = self.after.clusters.get(id) else { continue };
            ensure(
                new.epoch >= old.epoch && new.generation >= old.generation,
                format!("{id}: the epoch or generation decreased"),
            )?;
            let moved = new.primary != old.primary;
            let by_hand =
                matches!(entry, Entry::Command(c) if matches!(c.change, Change::FollowPrimary { .. }));
            ensure(
                !(moved && by_hand) || old.active_recovery.is_none(),
                format!("{id}: an external primary change was recorded during a recovery"),
            )?;
            ensure(
                !moved || new.epoch == old.epoch + 1,
                format!("{id}: the primary changed, but the epoch did not grow by one"),
            )?;
            for (server, was) in &old.members {
                let Some(is) = new.members.get(server) else { continue };
                ensure(is.source.as_ref() != Some(server), format!("{server} is its own source"))?;
                let released = was.state != MemberState::Normal && is.state == MemberState::Normal;
                let by_discovery =
                    matches!(entry, Entry::Command(c) if matches!(c.change, Change::UpdateMembers { .. }));
                ensure(
                    !(released && by_discovery),
                    format!("a discovery returned {server} to service from {:?}", was.state),
                )?;
            }
            // The generation must grow whenever the members or their sources change.
            let same = new.members == old.members && new.primary == old.primary;
            ensure(
                same || new.generation > old.generation,
                format!("{id}: the topology changed, but its generation did not"),
            )?;
        }
        Ok(())
    }

    fn recoveries_make_only_legal_transitions(&self, entry: &Entry) -> CheckResult {
        for (id, new) in &self.after.recoveries {
            let Some(old) = self.before.recoveries.get(id) else {
                // An operator's declaration of the primary begins at the publication.
                let is_declared =
                    matches!(entry, Entry::Command(Command { change: Change::DeclarePrimary { .. }, .. }));
                ensure(
                    new.phase == if is_declared { Phase::Published } else { Phase::Started }
                        && *id == self.index,
                    format!("new recovery {id} has the wrong id or initial phase"),
                )?;
                continue;
            };
            let legal = matches!(
                (old.phase, new.phase),
                (Phase::Started, Phase::Decided | Phase::Ended)
                    | (Phase::Decided, Phase::Intent | Phase::Ended)
                    | (Phase::Intent, Phase::Published | Phase::Ended)
                    | (Phase::Published, Phase::Ended)
            );
            let is_taken_back = (old.phase, new.phase) == (Phase::Intent, Phase::Decided)
                && matches!(entry, Entry::Command(Command { change: Change::TakeBack { .. }, .. }));
            ensure(
                old.phase == new.phase || legal || is_taken_back,
                format!("recovery {id} went from {:?} to {:?}", old.phase, new.phase),
            )?;
            ensure(
                old.running() || new.ending == old.ending,
                format!("recovery {id} changed its result after finishing (P4)"),
            )?;
            ensure(
                new.running() == new.ending.is_none(),
                format!("recovery {id} finished without a result, or has one while running"),
            )?;
            let undone = new.ending == Some(Ending::Cancelled) && old.phase >= Phase::Intent && old.running();
            ensure(!undone, format!("recovery {id} was cancelled past its point of no return"))?;
            let gone_on = old.undo.is_some() && old.running() && new.running() && new.phase != old.phase;
            ensure(!gone_on, format!("recovery {id} advanced after it was aborted"))?;
            ensure(
                old.undo.is_none() || new.undo.is_some(),
                format!("recovery {id} is no longer marked as aborted"),
            )?;
            let late = new.undo.is_some() && old.undo.is_none() && old.phase >= Phase::Intent;
            ensure(!late, format!("recovery {id} was aborted past its point of no return"))?;
            let owner_fell = new.owner.1 < old.owner.1;
            ensure(!owner_fell, format!("recovery {id} passed to an owner of an older term"))?;
            let decided = new.phase > Phase::Started && new.running();
            ensure(
                !decided || new.decision.is_some(),
                format!("recovery {id} is past the decision phase without a decision"),
            )?;
            self.a_new_decision_loses_nothing_more(old, new)?;
            if let Some(decision) = new.decision.as_ref().filter(|_| new.decision != old.decision) {
                let candidate = self.before.clusters[&new.cluster].members.get(&decision.candidate.server);
                let usable = candidate.is_some_and(|m| m.state == MemberState::Normal);
                ensure(usable, format!("recovery {id} promotes a server that is not in service (P11)"))?;
            }
        }
        let lost = self
            .before
            .recoveries
            .values()
            .find(|r| r.running() && !self.after.recoveries.contains_key(&r.id));
        ensure(lost.is_none(), format!("a running recovery was forgotten: {:?}", lost.map(|r| r.id)))
    }

    /// A decision may only be replaced by one for the next candidate, before the point of no return, and
    /// never by one for a candidate that was already skipped. With semi-sync, the new candidate must have
    /// every transaction that the old one was required to have (P6). Without it, the loss must not grow.
    fn a_new_decision_loses_nothing_more(&self, old: &Recovery, new: &Recovery) -> CheckResult {
        let id = new.id;
        let (Some(was), Some(is)) = (&old.decision, &new.decision) else {
            return ensure(old.decision.is_none(), format!("recovery {id} lost its decision"));
        };
        if was == is {
            return ensure(
                old.passed_over == new.passed_over,
                format!("recovery {id} changed its skipped candidates without a new decision"),
            );
        }
        let phases = (old.phase, new.phase) == (Phase::Decided, Phase::Decided);
        ensure(
            phases && old.undo.is_none() && old.kind != RecoveryKind::Switchover,
            format!("recovery {id} changed its decision when that was not allowed"),
        )?;
        let passed: Vec<&ServerId> = new.passed_over.iter().map(|p| &p.server).collect();
        ensure(
            passed.contains(&&was.candidate.server) && !passed.contains(&&is.candidate.server),
            format!(
                "recovery {id} returned to skipped candidate {}, or did not record the one it skipped",
                is.candidate.server
            ),
        )?;
        let keeps = match new.semi_sync.is_some() {
            true => is.must_hold.contains(&was.must_hold),
            false => was.lost.contains(&is.lost),
        };
        ensure(keeps, format!("recovery {id} loses more transactions with its next candidate (P6)"))
    }

    fn primaries_are_members_without_rejoin_tasks(&self) -> CheckResult {
        for cluster in self.after.clusters.values() {
            let Some(primary) = &cluster.primary else { continue };
            ensure(
                cluster.members.contains_key(primary),
                format!("{}: primary {primary} is not a member", cluster.id),
            )?;
            let against = self.after.rejoin_tasks.values().find(|o| &o.target.server == primary);
            ensure(against.is_none(), format!("primary {primary} has a rejoin task, which would fence it"))?;
        }
        for recovery in self.after.recoveries.values().filter(|r| r.running()) {
            let Some(decision) = &recovery.decision else { continue };
            let candidate = &decision.candidate.server;
            let against = self.after.rejoin_tasks.values().find(|o| &o.target.server == candidate);
            ensure(
                against.is_none(),
                format!("candidate {candidate} has a rejoin task, which would fence it"),
            )?;
        }
        Ok(())
    }

    fn servers_and_cluster_names_are_unique(&self) -> CheckResult {
        let mut servers = BTreeSet::new();
        let mut names = BTreeSet::new();
        for cluster in self.after.clusters.values() {
            for (id, member) in &cluster.members {
                ensure(id == &member.server && servers.insert(id), format!("{id} is a member twice"))?;
            }
            for name in [Some(&cluster.id.0), cluster.alias.as_ref()].into_iter().flatten() {
                let own = cluster.alias.as_ref() == Some(&cluster.id.0);
                ensure(names.insert(name) || own, format!("`{name}` names two clusters"))?;
            }
        }
        Ok(())
    }

    fn histories_are_bounded_and_in_order(&self) -> CheckResult {
        let state = self.after;
        ensure(
            state.audit.len() as u64 <= state.policy.audit_keep,
            "the audit log is longer than `audit_keep`",
        )?;
        let order: Vec<(u64, u32)> = state.audit.iter().map(|e| (e.index, e.part)).collect();
        ensure(order.windows(2).all(|w| w[0] < w[1]), "audit entries are not in order of (index, part)")?;
        ensure(
            state.requests.len() == state.request_order.len(),
            "the request table and its eviction queue differ in length",
        )?;
        ensure(
            state.starts.len() <= state.recoveries.len() + 300,
            "the list of recovery starts grows without limit",
        )
    }

    fn expired_blocks_and_suspensions_are_removed(&self, command: &Command) -> CheckResult {
        let now = self.after.log_time_ms;
        let block = self.after.cooldowns.values().any(|b| b.lifted.is_none() && b.until_ms <= now);
        let pauses = self.after.downtimes.values().chain(self.after.maintenance.values());
        let pause = pauses.into_iter().any(|p| p.until_ms <= now);
        // A repeated request returns before expiry is processed. A suspension of zero length expires with the
        // next command.
        let excused = self.repeated(command)
            || matches!(command.change, Change::SetDowntime { .. } | Change::SetMaintenance { .. });
        ensure(excused || !(block || pause), "an expired block, downtime or maintenance was not removed")
    }

    /// A backoff or circuit breaker must expire automatically, so `next_expiry` must tell the leader when to
    /// advance log time.
    fn rate_limits_have_a_scheduled_expiry(&self) -> CheckResult {
        let state = self.after;
        for cluster in state.clusters.values() {
            let waits = match state.automatic_rate_refusal(cluster, Class::Primary) {
                Some(Refusal::BackOff { left_ms, .. }) => Some(state.log_time_ms.saturating_add(left_ms)),
                Some(Refusal::Breaker { .. }) => Some(u64::MAX),
                _ => None,
            };
            let due = state.next_expiry();
            ensure(
                waits.is_none_or(|at| due.is_some_and(|due| due <= at)),
                format!("{}: a rate limit blocks recoveries, but no expiry is scheduled", cluster.id),
            )?;
        }
        Ok(())
    }

    fn a_finished_recovery_is_audited_once(&self) -> CheckResult {
        let ends = |state: &State, id: u64| {
            state
                .audit
                .iter()
                .filter(|e| e.kind == EventKind::RecoveryEnded && e.recovery == Some(id))
                .count()
        };
        for (id, new) in &self.after.recoveries {
            let ended_now = !new.running() && self.before.recoveries.get(id).is_some_and(|old| old.running());
            ensure(
                ends(self.after, *id) <= 1,
                format!("the end of recovery {id} is in the audit log twice"),
            )?;
            ensure(
                !ended_now || ends(self.after, *id) == 1,
                format!("the end of recovery {id} is not in the audit log"),
            )?;
        }
        Ok(())
    }

    /// A refused command changes nothing that a `Tick` at the same time would not have changed.
    fn a_refusal_changes_nothing_but_time(&self, command: &Command) -> CheckResult {
        let Outcome::Refused(refusal) = self.outcome else { return Ok(()) };
        if self.repeated(command) {
            return Ok(());
        }
        let mut waited = self.before.clone();
        waited
            .apply_entry(self.index, &Command { change: Change::Tick, request_id: None, ..command.clone() });
        let mut after = self.after.clone();
        after.requests = waited.requests.clone();
        after.request_order = waited.request_order.clone();
        ensure(after == waited, format!("the command was refused ({refusal}), but the state changed"))
    }

    fn a_request_takes_effect_once(&self, command: &Command) -> CheckResult {
        let Some(id) = &command.request_id else { return Ok(()) };
        ensure(
            self.after.requests.get(id) == Some(self.outcome),
            format!("the outcome of request {id} was not stored"),
        )?;
        if !self.repeated(command) {
            return Ok(());
        }
        ensure(
            self.before.requests.get(id) == Some(self.outcome),
            format!("repeated request {id} got a different outcome"),
        )?;
        let mut untouched = self.before.clone();
        untouched.log_time_ms = self.after.log_time_ms;
        ensure(&untouched == self.after, format!("request {id} took effect twice"))
    }

    /// No failover starts while the cluster is blocked after a recovery, except a forced one that waives the
    /// block.
    fn no_failover_within_a_block(&self, start: &StartRecovery) -> CheckResult {
        let now = self.after.log_time_ms;
        let active = self.before.cooldowns.values().find(|b| {
            b.cluster == start.cluster && b.class == start.class && b.lifted.is_none() && b.until_ms > now
        });
        let waived = start.kind == RecoveryKind::Forced && start.waived.contains(&Waiver::Block);
        ensure(
            start.kind == RecoveryKind::Switchover || waived || active.is_none(),
            format!("a failover started during block {active:?} (P3)"),
        )
    }

    fn no_automatic_start_while_paused(&self, start: &StartRecovery) -> CheckResult {
        let cluster = &self.before.clusters[&start.cluster];
        let off = !self.before.recoveries_switch.enabled || !cluster.recoveries.enabled;
        ensure(
            start.kind != RecoveryKind::Failover || !off,
            "an automatic failover started while recoveries were disabled",
        )?;
        let now = self.after.log_time_ms;
        let maintenance = self.before.maintenance.get(&start.cluster).is_some_and(|p| p.until_ms > now);
        let draining =
            || self.before.drains.values().filter_map(|drain| drain.parts.get(drain.current)?.until_ms);
        let downtime = self
            .before
            .downtimes
            .get(&start.subject)
            .is_some_and(|p| p.until_ms > now && draining().all(|own| own != p.until_ms));
        ensure(
            start.kind != RecoveryKind::Failover || !(maintenance || downtime),
            "an automatic failover started during maintenance or downtime",
        )
    }

    /// Before a failover has touched a server, a new leader needs fresh verdicts from a majority to continue
    /// it (P2, P4). It may also take over without evidence, but can then only cancel.
    fn an_early_takeover_has_a_majority_or_no_evidence(
        &self,
        id: u64,
        evidence: &[DatedVerdict],
    ) -> CheckResult {
        let recovery = &self.before.recoveries[&id];
        if recovery.side_effects || recovery.kind != RecoveryKind::Failover || evidence.is_empty() {
            return Ok(());
        }
        let agree = self.agreeing(&recovery.cluster, recovery.epoch, &recovery.old_primary.server, evidence);
        ensure(
            2 * agree.len() > self.before.voters.len(),
            format!("a recovery was taken over with verdicts from only {agree:?} (P4)"),
        )
    }

    /// A recovery starts only if the recovery lock is free, or if a failover supersedes an aborted holder,
    /// which the same command then finishes as cancelled (P3).
    fn only_a_failover_supersedes_and_only_an_aborted_recovery(&self, start: &StartRecovery) -> CheckResult {
        let holder = self.before.clusters[&start.cluster].active_recovery;
        let started = &self.after.recoveries[&self.index];
        ensure(
            started.supersedes == holder,
            format!(
                "the new recovery supersedes {:?}, but the lock was held by {holder:?}",
                started.supersedes
            ),
        )?;
        let Some(holder) = holder else { return Ok(()) };
        let was = &self.before.recoveries[&holder];
        ensure(
            was.undo.is_some() && start.kind != RecoveryKind::Switchover,
            format!("recovery {holder} was superseded without being aborted, or by a switchover"),
        )?;
        let ending = self.after.recoveries.get(&holder).map(|r| r.ending);
        ensure(
            ending == Some(Some(Ending::Cancelled)),
            format!("recovery {holder} was superseded but did not finish as cancelled"),
        )
    }

    /// Checks the conditions for restarting a canary replica, independently of the code that enforces them.
    fn a_canary_check_runs_once_and_only_if_a_failover_could_start(
        &self,
        call: &StartCanaryCheck,
    ) -> CheckResult {
        let cluster = &self.before.clusters[&call.cluster];
        ensure(cluster.active_recovery.is_none(), "a canary check started during a recovery")?;
        ensure(
            self.after.suspension_refusal(cluster).is_none()
                && self.after.automatic_rate_refusal(cluster, Class::Primary).is_none(),
            "a canary check started although no failover could start",
        )?;
        let open = cluster.canary.as_ref().is_some_and(|w| !w.settled || !w.answered);
        ensure(!open, "a second canary check started during one outage")?;
        let replica = cluster.members.get(&call.replica);
        ensure(
            replica.is_some_and(|m| m.source == cluster.primary && m.state == MemberState::Normal)
                && call.replica != call.candidate,
            format!("{} is not a healthy direct replica other than the candidate", call.replica),
        )?;
        let voters = &self.before.voters;
        let asking: BTreeSet<u64> = call
            .evidence
            .iter()
            .filter(|t| t.age_ms <= self.before.policy.verdict_fresh_for_ms)
            .map(|t| &t.verdict)
            .filter(|v| voters.get(&v.node) == Some(&v.incarnation) && v.epoch == cluster.epoch)
            .filter(|v| v.failure().is_some_and(|(_, _, e)| e.needs_canary && e.urgent_round_done))
            .map(|v| v.node)
            .collect();
        ensure(
            2 * asking.len() > voters.len(),
            format!("a canary check started with verdicts from only {asking:?} (P2)"),
        )
    }

    /// Counts the majority (P2) independently of `core::agreement`.
    fn no_start_without_a_majority(&self, start: &StartRecovery) -> CheckResult {
        if start.kind != RecoveryKind::Failover {
            return Ok(());
        }
        let agree = self.agreeing(&start.cluster, start.epoch, &start.subject, &start.evidence);
        let voters = self.before.voters.len();
        ensure(
            2 * agree.len() > voters,
            format!("a failover started with verdicts from only {agree:?} of {voters} voters (P2)"),
        )
    }

    /// Returns the voters that have a fresh verdict saying that this primary has failed.
    fn agreeing(
        &self,
        cluster: &ClusterId,
        epoch: u64,
        subject: &ServerId,
        evidence: &[DatedVerdict],
    ) -> BTreeSet<u64> {
        let voters = &self.before.voters;
        let known = &self.before.clusters[cluster];
        evidence
            .iter()
            .filter(|t| t.age_ms <= self.before.policy.verdict_fresh_for_ms)
            .map(|t| &t.verdict)
            .filter(|v| voters.get(&v.node) == Some(&v.incarnation))
            .filter(|v| &v.cluster == cluster && v.epoch == epoch && v.epoch == known.epoch)
            .filter(|v| &v.subject == subject && Some(subject) == known.primary.as_ref())
            .filter(|v| matches!(&v.finding, Finding::Failure { class: Class::Primary, .. }))
            .map(|v| v.node)
            .collect()
    }
}
