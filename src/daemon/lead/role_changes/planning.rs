//! Dry runs of a failover or switchover: what would be done given the servers' current state, and what would
//! refuse it.

use std::{collections::BTreeMap, time::Duration};

use futures::future::OptionFuture;
use tokio::time::Instant;

use super::RoleChanges;
use crate::{
    base::watermarks,
    lead::leader::start,
    observe::observer::{ProbeSnapshot, readiness},
};
use quorate_api::backend::{Failure, PlanView, RoleChange};
use quorate_core::{
    analysis::checks,
    plan::{
        channels::Channels,
        choose::DecisionInputs,
        live_primary, manual,
        obstacles::obstacles,
        outside_channel, preview,
        proof::PrimaryState,
        readiness::{blocked_applier, describe_return},
        revoked, switchover,
        view::ClusterView,
    },
    refusal::Refusal,
    replicated::{Decision, RecoveryKind, State, recovery::Waiver},
    report::recovery::count_lost,
    step::{Action, Blocker, BlockerKind, Step, StepEnd},
    structure::{Cluster, Member, Target},
};
use quorate_executor::Permit;
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};

/// Timeout for listing long-running statements before a switchover.
const LIST_BLOCKERS_TIMEOUT: Duration = Duration::from_millis(1_100);
/// Timeout for reading one member for a plan. Two reads in a row stay below the two seconds within which a refusal must be reported.
pub(super) const READ_TIMEOUT: Duration = Duration::from_millis(700);
/// The time after which a read is accompanied by a probe, which tells a slow server from a silent one.
const PROBE_AFTER: Duration = Duration::from_millis(350);
/// The further time for reading a member that answers that probe.
const SLOW_READ_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a switchover waits for a lock on a replica to be released before it treats the replica as
/// blocked. Most locks are brief: a dump is starting, or the replica is applying DDL to Quorate's write-test
/// table just after the cluster was adopted.
const LOCK_GRACE_PERIOD: Duration = Duration::from_millis(500);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl RoleChanges {
    /// Plans a role change without changing anything. Also returns the decision, if a candidate was found.
    pub(crate) async fn plan(&self, request: &RoleChange) -> Result<(PlanView, Option<Decision>), Failure> {
        self.plan_in(None, request).await
    }

    /// Plans a role change, with the downtimes and promotion rules of `assumed` if that is given.
    pub(crate) async fn plan_in(
        &self,
        assumed: Option<&State>,
        request: &RoleChange,
    ) -> Result<(PlanView, Option<Decision>), Failure> {
        let plan = || Box::pin(self.plan_once(assumed, request));
        match request.kind {
            RecoveryKind::Switchover => self.between_repairs(&request.cluster, plan).await?.1,
            RecoveryKind::Failover | RecoveryKind::Forced => plan().await,
        }
    }

    async fn plan_once(
        &self,
        assumed: Option<&State>,
        request: &RoleChange,
    ) -> Result<(PlanView, Option<Decision>), Failure> {
        let cluster = self.cluster(&request.cluster)?;
        let old_primary = cluster.primary.clone().ok_or_else(|| no_primary(&cluster))?;
        if request.kind == RecoveryKind::Switchover {
            crate::lead::procedure::outside::refresh(self, &cluster.id).await;
        }
        let snapshot = self.observer.views().get(&request.cluster).unwrap_or_default();
        let has_time = request.kind == RecoveryKind::Switchover || request.waived.contains(&Waiver::Verdict);
        let demoted = cluster.primary_member().filter(|_| request.kind == RecoveryKind::Switchover);
        // These run concurrently because a switchover waits for all of them.
        let ((mut inputs, is_primary_writable, mut warnings), lock_checks, all_blockers, schema_changes) =
            futures::future::join4(
                self.read_decision_inputs(&cluster, &snapshot.seen),
                self.check_replica_locks(&cluster, has_time),
                self.blockers(&cluster, request),
                OptionFuture::from(demoted.map(|primary| self.schema_changes(primary))),
            )
            .await;
        warnings.extend(schema_changes.into_iter().flatten());
        lock_checks.iter().for_each(|(server, end)| inputs.record_lock_check(server, end));
        if request.kind == RecoveryKind::Failover {
            inputs.primary = PrimaryState::Unreachable;
        }
        let preview_request = self.preview_request(&cluster, request, &inputs);
        let probes = readiness::probes(snapshot.seen.clone());
        let (decision, mut refused_by, stages) = self.node.read(|state| {
            let state = assumed.unwrap_or(state);
            let (decision, unproven) = preview::decide_for_plan(state, &cluster, &preview_request, &inputs);
            let stages = decision
                .as_ref()
                .map(|d| preview::stages(state, &cluster, &preview_request, d))
                .unwrap_or_default();
            let mut refusals = obstacles(
                ClusterView { state, cluster: &cluster, probes: &probes },
                request.kind,
                &request.waived,
            );
            refusals.extend(unproven.filter(|refusal| !refusals.contains(refusal)));
            (decision, refusals, stages)
        });
        if request.kind == RecoveryKind::Switchover {
            let primary = snapshot.seen.observations.get(&old_primary).and_then(|seen| seen.facts.as_ref());
            if let (Ok(decision), Some(primary)) = (&decision, primary) {
                refused_by.extend(self.node.read(|state| {
                    switchover::refusals(
                        (decision, &request.waived),
                        primary,
                        &inputs,
                        state.policy_of(&cluster.id),
                    )
                }));
            }
            if let Ok(decision) = &decision {
                refused_by
                    .extend(self.silent_receiver_refusal(&cluster, decision, &snapshot.seen, &inputs).await);
                warnings.extend(switchover::blocked_replicas(decision, &inputs));
            }
            refused_by.extend(self.outside_channel_refusal(&cluster).await);
            let candidate = decision.as_ref().ok().map(|decision| &decision.candidate.server);
            for (server, becomes_primary) in [(Some(&old_primary), false), (candidate, true)] {
                let member = server.and_then(|server| cluster.members.get(server));
                refused_by.extend(self.switchover_refusals(member, &snapshot.seen, becomes_primary).await);
            }
        } else if let Ok(decision) = &decision {
            refused_by.extend(self.missing_grant_refusal(&decision.candidate, &snapshot.seen).await);
            let slow = self
                .node
                .read(|state| switchover::lagging_ackers(decision, &inputs, state.policy_of(&cluster.id)));
            warnings.extend(slow.map(|why| {
                format!(
                    "{why}. A failover waits for it, and if that takes too long, `on_too_few_ackers` applies"
                )
            }));
            warnings.extend(blocked_applier(decision, &probes).map(|cause| cause.to_string()));
            if is_primary_writable && request.waived.contains(&Waiver::Verdict) {
                refused_by.extend(live_primary::blocked_successor(decision, &inputs, &probes));
            }
        }
        refused_by.extend(blocker_refusals(all_blockers, request, &mut warnings));
        if let quorate_core::structure::Durability::Unprotected { why } = &cluster.durability {
            warnings.push(format!("unprotected: {why}"));
        }
        if !is_primary_writable {
            warnings
                .extend(self.node.read(|state| {
                    describe_return(ClusterView { state, cluster: &cluster, probes: &probes })
                }));
        }
        warnings.extend(conditional_protection(&cluster));
        warnings
            .extend(decision.iter().flat_map(|decision| manual::warnings(&cluster, request.kind, decision)));
        if let Ok(decision) = &decision {
            warnings.extend(self.channel_warnings(&cluster, (request.kind, decision), &snapshot.seen).await);
        }
        warnings.extend(decision.as_ref().ok().and_then(|d| d.unprotected.clone()));
        let (candidate, considered, lost) = match &decision {
            Ok(d) => (
                Some(d.candidate.server.clone()),
                d.considered.clone(),
                Some((d.lost.clone(), count_lost(&d.must_hold, &d.lost))),
            ),
            Err(Refusal::NoSafeCandidate { considered }) => (None, considered.clone(), None),
            Err(_) => (None, Vec::new(), None),
        };
        refused_by.extend(decision.as_ref().err().cloned());
        let left_alone =
            decision.iter().flat_map(|it| &it.special.left_alone).map(|(server, _)| server.clone()).collect();
        let ((lost, lost_count), epoch) = (lost.unzip(), cluster.epoch);
        let risks = decision
            .as_ref()
            .map(|it| preview::Risks::of(&cluster, &preview_request, (&inputs, is_primary_writable), it));
        Ok((
            PlanView {
                epoch,
                old_primary,
                candidate,
                considered,
                lost,
                lost_count: lost_count.unwrap_or(0),
                risks: risks.unwrap_or_default(),
                stages,
                refused_by,
                warnings,
                left_alone,
            },
            decision.ok(),
        ))
    }

    /// Reads the members' current GTID sets and facts for the plan, and whether the primary is writable.
    ///
    /// The primary is read first, because between two probes a busy primary gets hundreds of transactions
    /// ahead of what its replicas last reported. A replica that does not respond now is not a candidate,
    /// whatever it reported before, and gets one of the returned warnings.
    async fn read_decision_inputs(
        &self,
        cluster: &Cluster,
        snapshot: &ProbeSnapshot,
    ) -> (DecisionInputs, bool, Vec<String>) {
        let mut inputs = DecisionInputs { facts: BTreeMap::new(), ..snapshot.sets.clone() };
        // A watermark that is newer than a reading would look like lost transactions.
        for watermarks in watermarks::fetch_from_peers(&self.node, &cluster.id).await {
            inputs.merge_watermarks(watermarks);
        }
        let primary = match cluster.primary_member() {
            Some(primary) => self.read_now(cluster, primary).await.ok(),
            None => None,
        };
        let replicas = cluster.members.values().filter(|m| cluster.primary.as_ref() != Some(&m.server));
        let reads = replicas.map(async |member| (member, self.read_now(cluster, member).await));
        let mut warnings = Vec::new();
        for (member, read) in futures::future::join_all(reads).await {
            let (server, mut facts) = match read {
                Ok(facts) => (member.server.clone(), facts),
                Err(why) => {
                    warnings.push(format!("{} could not be read: {why}", member.address));
                    continue;
                }
            };
            if let Some(primary) = &primary {
                let fed = self
                    .node
                    .read(|state| state.from_outside(cluster, primary, &facts.executed_or_received()));
                truncate_to_primary_reading(
                    (primary, &fed),
                    inputs.marks.get(&server).map(|watermark| &watermark.held),
                    &mut facts,
                );
            }
            inputs.facts.insert(server, facts);
        }
        let is_primary_writable = primary.as_ref().is_some_and(ServerFacts::writable);
        inputs.primary = PrimaryState::of(cluster, primary.as_ref());
        inputs.purged = primary.as_ref().and_then(|facts| facts.purged.clone()).or(inputs.purged);
        inputs.old_primary = primary.map(|facts| facts.executed).or(inputs.old_primary);
        (inputs, is_primary_writable, warnings)
    }

    /// Returns a sentence for each replica on which writes are blocked, or which receives nothing.
    pub(crate) async fn unready_replicas(&self, id: &ClusterId) -> Result<Vec<String>, Failure> {
        let (cluster, mut inputs) = (self.cluster(id)?, DecisionInputs::default());
        let (lock_checks, silent) =
            futures::future::join(self.check_replica_locks(&cluster, true), self.silent_replicas(&cluster))
                .await;
        for (server, end) in lock_checks {
            inputs.record_lock_check(&server, &end);
        }
        let describe = |(server, why)| format!("on {}, {why}", cluster.members[server].address);
        Ok(inputs.held_off.iter().map(describe).chain(silent).collect())
    }

    /// Checks for each replica whether a lock would block making it writable. A replica that does not respond
    /// in time counts as not blocked.
    async fn check_replica_locks(&self, cluster: &Cluster, has_time: bool) -> Vec<(ServerId, StepEnd)> {
        let replicas = cluster.members.values().filter(|m| cluster.primary.as_ref() != Some(&m.server));
        let checks = replicas.map(async |member| {
            let read = || self.read_only_step(Step::new(member.target(), Action::ReadFacts), READ_TIMEOUT);
            (member.server.clone(), wait_for_lock_release(has_time, read, |time| self.node.sleep(time)).await)
        });
        futures::future::join_all(checks).await
    }

    /// Returns the reasons why a switchover would fail halfway on `member`. A rejected replication login is
    /// tested again before it is reported.
    async fn switchover_refusals(
        &self,
        member: Option<&Member>,
        snapshot: &ProbeSnapshot,
        becomes_primary: bool,
    ) -> Vec<Refusal> {
        let known = member.and_then(|member| snapshot.observations.get(&member.server)?.access.clone());
        let (Some(member), Some(mut access)) = (member, known) else { return Vec::new() };
        if becomes_primary
            && access.rejects_replicas()
            && let Ok(Some(current)) = self.node.ports.servers.inspect(&member.address).await
        {
            access = current;
        }
        let why = checks::would_fail(&access, becomes_primary).into_iter();
        why.map(|why| Refusal::Invalid(format!("{}: {why}", member.address))).collect()
    }

    async fn outside_channel_refusal(&self, cluster: &Cluster) -> Option<Refusal> {
        let record = self.node.read(|state| state.outside_channel(&cluster.id).cloned())?;
        let primary =
            self.node.ports.servers.read_all_channels(&cluster.primary_member()?.address).await.ok()?;
        outside_channel::switchover_refusal(cluster, &record, &primary)
    }

    /// Returns a refusal if a failover to `candidate` would fail for lack of a grant. The grants are read
    /// again first, because an operator may just have given them.
    async fn missing_grant_refusal(&self, candidate: &Target, snapshot: &ProbeSnapshot) -> Option<Refusal> {
        checks::grants::fails_promotion(snapshot.observations.get(&candidate.server)?.access.as_ref()?)?;
        let access = self.node.ports.servers.inspect(&candidate.address).await.ok()??;
        let why = checks::grants::fails_promotion(&access)?;
        Some(Refusal::Invalid(format!("{} could not be promoted: {why}", candidate.address)))
    }

    /// Names the channel options that a promotion cannot keep. A switchover has the time to read the candidate's again
    /// before it removes the channel.
    async fn channel_warnings(
        &self,
        cluster: &Cluster,
        (kind, decision): (RecoveryKind, &Decision),
        snapshot: &ProbeSnapshot,
    ) -> Vec<String> {
        let candidate = &decision.candidate;
        let current = match kind {
            RecoveryKind::Switchover => {
                self.node.ports.servers.inspect(&candidate.address).await.ok().flatten()
            }
            _ => None,
        };
        let observed = |member: &Member| snapshot.observations.get(&member.server);
        let inspected = |member: &Member| {
            current
                .clone()
                .filter(|_| member.server == candidate.server)
                .or_else(|| observed(member)?.access.clone())
        };
        let heartbeat_ms = |member: &Member| {
            cluster.channel_of(member, observed(member)?.facts.as_ref()?)?.heartbeat_period_ms
        };
        self.node.read(|state| {
            Channels { state, cluster, inspected: &inspected }.changes((kind, decision), heartbeat_ms)
        })
    }

    /// Returns a member's facts, or why they could not be read.
    pub(super) async fn read_now(&self, cluster: &Cluster, member: &Member) -> Result<ServerFacts, String> {
        let (mut read, began_ms) = (self.node.ports.servers.read(&member.address), self.node.now_ms());
        let mut result = self.node.within(PROBE_AFTER, &mut read).await;
        if result.is_none() {
            self.observer.reprobe(cluster.id.clone()).await;
            result = self.node.within(READ_TIMEOUT - PROBE_AFTER, &mut read).await;
        }
        let answers_probes = || {
            let asked_ms =
                self.observer.views().with_observations(&cluster.id, |all| all.get(&member.server)?.asked_ms);
            asked_ms.flatten() > Some(began_ms)
        };
        if result.is_none() && answers_probes() {
            result = self.node.within(SLOW_READ_TIMEOUT, &mut read).await;
        }
        match result {
            Some(Ok(facts)) if member.identity.matches(&facts.identity) => Ok(facts),
            Some(Ok(_)) => Err("another server responds at its address".into()),
            Some(Err(error)) => Err(error.to_string()),
            None => Err(format!("no response within {} ms", self.node.now_ms().saturating_sub(began_ms))),
        }
    }

    fn preview_request(
        &self,
        cluster: &Cluster,
        request: &RoleChange,
        inputs: &DecisionInputs,
    ) -> preview::PreviewRequest {
        preview::PreviewRequest {
            kind: request.kind,
            to: request.to.clone(),
            waived: request.waived.clone(),
            shown: request.shown.clone(),
            kill_writers: request.kill_writers,
            revoked: revoked::select(cluster, |server| {
                request.kind != RecoveryKind::Switchover && !inputs.facts.contains_key(server)
            }),
            semi_sync: start::semi_sync(cluster),
        }
    }

    /// Returns the sessions on the primary that would delay a fence, and the writers that a fence does not
    /// stop. A switchover is refused if a long statement or table lock would prolong its write pause; a
    /// failover is not. The list is empty if the primary does not respond.
    async fn blockers(&self, cluster: &Cluster, request: &RoleChange) -> Vec<Blocker> {
        let Some(primary) = cluster.primary_member() else { return Vec::new() };
        let (older_than_ms, timeout) = match request.kind == RecoveryKind::Switchover && !request.kill_writers
        {
            true => (
                self.node.read(|state| state.policy_of(&cluster.id).switchover_long_statement_ms),
                LIST_BLOCKERS_TIMEOUT,
            ),
            // No statement counts as long-running, so only the writers that a fence does not stop are listed.
            false => (i64::MAX as u64, READ_TIMEOUT),
        };
        let step = Step::new(primary.target(), Action::ListBlockers { older_than_ms });
        match self.read_only_step(step, timeout).await {
            StepEnd::Done(report) => report.blockers,
            StepEnd::Refused { why } | StepEnd::Unknown { why } => {
                tracing::debug!(primary = %primary.address, why, "could not list the primary's sessions; planning without them");
                Vec::new()
            }
        }
    }

    /// Runs a step that changes nothing, so leadership need not be confirmed first.
    pub(super) async fn read_only_step(&self, step: Step, within: Duration) -> StepEnd {
        // The step would need the session of that recovery.
        let is_recovering = |state: &State| {
            let recovery = state.recoveries.get(&state.cluster_of(&step.target.server)?.active_recovery?)?;
            Some(!recovery.is_rolling_back())
        };
        if self.node.read(is_recovering) == Some(true) {
            return StepEnd::Refused { why: "a recovery is running".to_owned() };
        }
        let (servers, until) = (&self.node.ports.servers, Instant::now() + within);
        if let Err(error) = servers.open(&step.target, within).await {
            return error.into();
        }
        let (index, term) = (self.node.ports.log.applied_now(), self.node.leadership().term);
        let permit = Permit::new("preflight", index, term, Instant::now(), within);
        servers.run(permit, step, until.saturating_duration_since(Instant::now())).await
    }
}

/// Repeats `read` until it reports no lock or the grace period is over. The failover of a dead primary has no
/// time to spare and reads only once. It waits for its candidate later anyway.
async fn wait_for_lock_release<F: Future<Output = StepEnd>, S: Future<Output = ()>>(
    has_time: bool,
    read: impl Fn() -> F,
    sleep: impl Fn(Duration) -> S,
) -> StepEnd {
    let until = Instant::now() + LOCK_GRACE_PERIOD;
    loop {
        let end = read().await;
        let is_blocked = matches!(&end, StepEnd::Done(report) if report.held_off.is_some());
        if !is_blocked || !has_time || Instant::now() >= until {
            return end;
        }
        sleep(LOCK_POLL_INTERVAL).await;
    }
}

fn describe_blockers(blockers: &[Blocker]) -> String {
    let each: Vec<String> = blockers
        .iter()
        .map(|b| {
            format!(
                "connection {} of {}@{}: {} for {} ms ({})",
                b.id,
                b.user,
                b.host,
                b.kind.as_str(),
                b.for_ms,
                b.statement
            )
        })
        .collect();
    format!(
        "{} would prolong the write pause: {}. Wait for them, kill them, or switch over with \
         --kill-writers",
        if each.len() == 1 { "a session" } else { "sessions" },
        each.join("; ")
    )
}

/// Returns the refusals for what would block the fence. What only deserves a warning is added to `warnings`.
fn blocker_refusals(
    all_blockers: Vec<Blocker>,
    request: &RoleChange,
    warnings: &mut Vec<String>,
) -> Vec<Refusal> {
    let mut refused_by = Vec::new();
    let (not_stopped_by_fence, blockers): (Vec<Blocker>, Vec<Blocker>) = all_blockers
        .into_iter()
        .partition(|b| matches!(b.kind, BlockerKind::PreparedXa | BlockerKind::UnseenEvents));
    let refuses_xa =
        request.kind == RecoveryKind::Switchover && !request.waived.contains(&Waiver::PreparedXa);
    for Blocker { kind, statement, .. } in not_stopped_by_fence {
        match refuses_xa && kind == BlockerKind::PreparedXa {
            true => refused_by.push(Refusal::PreparedXa { transactions: statement }),
            false => warnings.push(statement),
        }
    }
    if request.kind == RecoveryKind::Switchover && !request.kill_writers && !blockers.is_empty() {
        refused_by.push(Refusal::LongStatement { sessions: describe_blockers(&blockers) });
    }
    refused_by
}

fn no_primary(cluster: &Cluster) -> Failure {
    Failure::Refused(Refusal::Invalid(format!("cluster {} has no known primary", cluster.name())))
}

/// Removes from a replica's facts the transactions that the primary wrote, or was `fed`, after it was read. Replicas are
/// read slightly later and at different times, so they would otherwise seem to lack transactions that only
/// the last one read had received.
///
/// The replica's `watermark` is kept, because a replica has a commit before a semi-sync primary lists it.
fn truncate_to_primary_reading(
    (primary, fed): (&ServerFacts, &GtidSet),
    watermark: Option<&GtidSet>,
    facts: &mut ServerFacts,
) {
    let mut until = primary.executed.clone();
    watermark.into_iter().for_each(|watermark| until.merge(watermark));
    let cut = |set: &mut GtidSet| {
        let mut of_primary = set.written_by(&primary.identity);
        of_primary.merge(&set.intersection(fed));
        let mut kept = set.subtract(&of_primary);
        kept.merge(&of_primary.intersection(&until));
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
    use quorate_core::{samples, step::StepReport};
    use quorate_model::server::Flavor;

    #[test]
    fn only_transactions_written_after_the_primary_was_read_are_removed() {
        let (one, two) = (samples::id(1).0, samples::id(2).0);
        let gtids = |text: &str| samples::set(text);
        let primary =
            ServerFacts { executed: gtids(&format!("{one}:1-10")), ..samples::facts(Flavor::MySql, 1) };
        let mut facts = samples::facts(Flavor::MySql, 2);
        facts.executed = gtids(&format!("{one}:1-9:12,{two}:1-3"));
        facts.channels[0].received = gtids(&format!("{one}:1-14"));
        let mut acknowledged = facts.clone();
        truncate_to_primary_reading(
            (&primary, &gtids("")),
            Some(&facts.executed_or_received()),
            &mut acknowledged,
        );
        assert_eq!(acknowledged, facts);
        truncate_to_primary_reading((&primary, &gtids("")), None, &mut facts);
        assert_eq!(facts.executed, gtids(&format!("{one}:1-9,{two}:1-3")));
        assert_eq!(facts.channels[0].received, gtids(&format!("{one}:1-10")));
    }

    /// Returns whether a server with a lock held for `held_for` counts as blocked, and how long the check
    /// took.
    async fn check_lock(kind: RecoveryKind, held_for: Duration) -> (bool, Duration) {
        let began = Instant::now();
        let read_facts = || async move {
            let held_off = (began.elapsed() < held_for).then(|| "a lock".to_owned());
            StepEnd::Done(StepReport { held_off, ..StepReport::default() })
        };
        let StepEnd::Done(report) =
            wait_for_lock_release(kind == RecoveryKind::Switchover, read_facts, |time| {
                tokio::time::sleep_until(Instant::now() + time)
            })
            .await
        else {
            panic!("the step should succeed")
        };
        (report.held_off.is_some(), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_held_lock_blocks_a_switchover() {
        let (never, moment, hour) = (Duration::ZERO, 4 * LOCK_POLL_INTERVAL, Duration::from_secs(3_600));
        assert_eq!(check_lock(RecoveryKind::Switchover, never).await, (false, never));
        assert_eq!(check_lock(RecoveryKind::Switchover, moment).await, (false, moment));
        assert_eq!(check_lock(RecoveryKind::Switchover, hour).await, (true, LOCK_GRACE_PERIOD));
        assert_eq!(
            check_lock(RecoveryKind::Failover, hour).await,
            (true, never),
            "a failover does not wait for the lock"
        );
    }
}
