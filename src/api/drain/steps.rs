//! Plans the drain or the return of the servers of one cluster. In a group whose feature level has no record of
//! drains, it also carries them out.
//!
//! Every step is committed under a request id that is derived from the client's, so the log records how far a
//! request has got. When the request is repeated, on this leader or a later one, the steps that the log
//! already holds are not done again. A failure ends an *attempt*: it is rolled back, and a repeated request
//! starts the next attempt with new ids.

use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;

use super::{Action, DrainOptions, Request, Target, tasks::Progress};
use crate::{
    api::{
        arrange,
        backend::Failure,
        dispatcher::{Dispatcher, Mutation, request_id::fingerprint},
        lists, readiness, recovery,
        status::{error_info, status_as_message},
    },
    core::{
        plan::{acker_placement, drain::still_an_acker},
        replicated::{Change, EventKind, Outcome, RecoveryKind, State},
    },
    model::{facts::RESTART_DETECTABLE_UPTIME_S, policy::PromotionRule, server::ServerId},
    proto::v1::{
        self as pb,
        arrange_request::{Servers, Wish},
    },
};

/// How often, and at what interval, a leader resumes the steps after it has briefly lost its quorum.
const RESUME_LIMIT: u32 = 10;
const RESUME_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one wait for a switchover or an operation. The leadership is confirmed between waits.
const WAIT_MS: u32 = 2_000;
/// How long a request waits for the switchover or operation of an interrupted predecessor.
const PREDECESSOR_WAIT_MS: u32 = 30_000;
/// How long a drain waits for its servers to leave the record of semi-sync replicas.
const LEAVE_RECORD_WAIT_MS: u32 = 5_000;

/// Returns whether an error leaves the outcome of a step open, so that the step must be resumed and not
/// rolled back.
pub fn is_interruption(error: &Status) -> bool {
    has_reason(error, &["NOT_LEADER", "NO_LEADER", "NO_QUORUM", "FATE_UNKNOWN"])
}

fn has_reason(error: &Status, reasons: &[&str]) -> bool {
    error_info(error).is_some_and(|info| reasons.contains(&info.reason.as_str()))
}

/// The work of one request on one cluster.
pub struct ClusterRun<'a> {
    pub dispatcher: &'a Dispatcher,
    pub request: &'a Request,
    pub target: &'a Target,
    pub progress: &'a Progress,
    /// The position of the cluster in `progress`.
    pub index: usize,
}

impl ClusterRun<'_> {
    pub async fn execute(&self) -> Result<(), Status> {
        if self.request.dry_run {
            return Attempt { run: self, number: 0 }.plan().await;
        }
        let _cluster_lock = self.dispatcher.requests.drains.lock_cluster(&self.target.cluster).await?;
        let backend = &self.dispatcher.backend;
        for _ in 0..RESUME_LIMIT {
            match self.resume().await {
                Err(error)
                    if is_interruption(&error) && *backend.leader().borrow() == Some(backend.node_id()) =>
                {
                    sleep(RESUME_INTERVAL).await;
                }
                result => return result,
            }
        }
        Err(Failure::NoQuorum.into())
    }

    /// Continues the latest attempt, or starts a new one if that has failed.
    async fn resume(&self) -> Result<(), Status> {
        // Stores the client's request id, so that it cannot be reused for a different request.
        self.commit(&self.request.key, Change::Tick).await?;
        let mut attempt = Attempt { run: self, number: 0 };
        while attempt.is_done("abort") {
            attempt.roll_back().await?;
            attempt.number += 1;
        }
        if attempt.is_done("finish") {
            return attempt.replay();
        }
        attempt.await_predecessor().await?;
        let result = match &self.request.action {
            Action::Drain(options) => attempt.drain(options).await,
            Action::Return => attempt.return_to_service().await,
        };
        match &result {
            Err(error) if !is_interruption(error) && attempt.has_started() => {
                attempt.note("abort", format!("failed: {}", error.message())).await?;
                attempt.roll_back().await?;
            }
            _ => {}
        }
        result
    }

    /// Commits a change, unless the log already holds `key`.
    async fn commit(&self, key: &str, change: Change) -> Result<(), Status> {
        self.dispatcher.backend.barrier().await?;
        let mutation = Mutation { request_id: key, validate_only: false, by: &self.request.by };
        self.dispatcher.mutate(mutation, |_| Ok(change)).await.map(drop)
    }

    fn report(&self, change: impl FnOnce(&mut pb::ClusterDrain)) {
        self.progress.update(self.index, change);
    }

    /// Describes the request for the audit log, such as `drain db1:3306, db2:3306`.
    fn description(&self) -> String {
        let verb = if matches!(self.request.action, Action::Return) { "return" } else { "drain" };
        format!("{verb} {}", self.target.initial.servers.join(", "))
    }

    /// Returns the address of the primary, if it is one of the selected servers.
    fn selected_primary(&self) -> Option<String> {
        self.dispatcher.read_state(|state| {
            let primary = state.clusters.get(&self.target.cluster)?.primary_member()?;
            self.target.servers.contains(&primary.server).then(|| primary.address.to_string())
        })
    }
}

/// One attempt to carry out a request on one cluster.
struct Attempt<'a> {
    run: &'a ClusterRun<'a>,
    number: u32,
}

impl Attempt<'_> {
    /// Returns the request id of one of this attempt's steps.
    fn key(&self, step: &str) -> String {
        let ClusterRun { request, target, .. } = self.run;
        let of_request = fingerprint(request.key.as_bytes());
        let of_step = fingerprint(format!("{} {} {step}", target.cluster.0, self.number).as_bytes());
        format!("drain-{of_request}-{of_step}")
    }

    fn outcome(&self, step: &str) -> Option<Outcome> {
        self.run.dispatcher.replayed(&self.key(step))
    }

    fn is_done(&self, step: &str) -> bool {
        matches!(self.outcome(step), Some(Outcome::Done { .. }))
    }

    /// Returns whether the log holds this attempt's first step. A drain begins with `start`, and a return
    /// with `move`.
    fn has_started(&self) -> bool {
        self.outcome("start").is_some() || self.outcome("move").is_some()
    }

    async fn commit(&self, step: &str, change: Change) -> Result<(), Status> {
        self.run.commit(&self.key(step), change).await
    }

    /// Writes an audit log entry about the request.
    async fn note(&self, step: &str, what: String) -> Result<(), Status> {
        let (cluster, text) =
            (Some(self.run.target.cluster.clone()), format!("{}: {what}", self.run.description()));
        self.commit(step, Change::Note { kind: EventKind::Maintenance, cluster, server: None, text }).await
    }

    /// Performs a dry run.
    async fn plan(&self) -> Result<(), Status> {
        let Action::Drain(options) = &self.run.request.action else { return self.plan_move().await };
        let Some(primary) = self.run.selected_primary() else { return self.plan_move().await };
        self.run.report(|cluster| cluster.primary = primary);
        self.check_semi_sync().await?;
        let Target { cluster, servers, .. } = self.run.target;
        let notes = readiness::warnings_for_drain_of_primary(self.run.dispatcher, cluster, servers);
        self.run.report(|cluster| cluster.notes = notes);
        match self.request_switchover(options, true).await {
            // With several servers, the plan might promote one that the real drain puts in downtime first.
            Ok(response) => self.run.report(|cluster| {
                let is_reliable = |plan: &pb::Plan| cluster.servers.len() == 1 || !plan.blocked_by.is_empty();
                cluster.switchover_plan = response.plan.filter(is_reliable);
            }),
            Err(error) if is_interruption(&error) => return Err(error),
            Err(error) => {
                self.run.report(|cluster| cluster.switchover_refusal = Some(status_as_message(&error)))
            }
        }
        Ok(())
    }

    async fn plan_move(&self) -> Result<(), Status> {
        let operation = self.request_move(true).await?;
        self.run.report(|cluster| cluster.operation = Some(operation));
        Ok(())
    }

    /// Refuses to drain a primary if too few semi-sync replicas would remain. Without this check, the drain
    /// would be refused only after the switchover.
    async fn check_semi_sync(&self) -> Result<(), Status> {
        match self.request_move(true).await {
            Err(error) if has_reason(&error, &["TOO_FEW_ACKERS"]) => Err(error),
            // The move itself is always refused, because the primary has not been switched over yet.
            _ => Ok(()),
        }
    }

    /// Waits for a switchover or an operation of these servers that is still running, as happens when a
    /// command is repeated after a change of leader.
    async fn await_predecessor(&self) -> Result<(), Status> {
        let Target { cluster, servers, .. } = self.run.target;
        let is_idle = |state: &State| {
            let recovery =
                state.clusters.get(cluster).and_then(|cluster| state.recoveries.get(&cluster.slot?));
            let is_switching = recovery.is_some_and(|recovery| {
                recovery.kind == RecoveryKind::Switchover && servers.contains(&recovery.old_primary.server)
            });
            let mut drained = state.active_operations(cluster).flat_map(|operation| &operation.drained);
            !is_switching && !drained.any(|server| servers.contains(server))
        };
        match self.has_started() {
            true => Ok(()),
            false => lists::wait(self.run.dispatcher, PREDECESSOR_WAIT_MS, is_idle).await,
        }
    }

    async fn drain(&self, options: &DrainOptions) -> Result<(), Status> {
        if !self.has_started() && self.run.selected_primary().is_some() {
            self.check_semi_sync().await?;
        }
        self.note("start", format!("started: {}", options.why)).await?;
        // This comes before the switchover, so that none of the servers becomes the new primary.
        for server in &self.run.target.servers {
            self.begin_downtime(server, options).await?;
        }
        if self.outcome("switchover").is_some() || self.run.selected_primary().is_some() {
            self.switch_over(options).await?;
        }
        self.move_replicas().await?;
        self.await_leaving_the_record().await?;
        self.note("finish", "done".into()).await
    }

    /// Waits until the drained servers no longer count as semi-sync replicas. A host that is switched off before
    /// that would block a failover.
    async fn await_leaving_the_record(&self) -> Result<(), Status> {
        let Target { cluster, servers, .. } = self.run.target;
        let recorded = |state: &State| -> Vec<String> {
            let Some(cluster) = state.clusters.get(cluster) else { return Vec::new() };
            let is_due = |server: &&ServerId| {
                cluster.durability.ackers().contains(server)
                    && acker_placement::leaves_when_drained(state, cluster, server)
            };
            let members = servers.iter().filter(is_due).filter_map(|server| cluster.members.get(server));
            members.map(|member| member.address.to_string()).collect()
        };
        lists::wait(self.run.dispatcher, LEAVE_RECORD_WAIT_MS, |state| recorded(state).is_empty()).await?;
        for address in self.run.dispatcher.read_state(recorded) {
            let note = still_an_acker(&address);
            self.run.report(|cluster| match &mut cluster.operation {
                Some(operation) => operation.notes.push(note),
                None => cluster.notes.push(note),
            });
        }
        Ok(())
    }

    /// Waits until the servers have been up for long enough to be trusted as semi-sync replicas. One that is
    /// recorded earlier would delay a failover (`core::plan::watermarks`).
    async fn await_trusted_uptime(&self) {
        let ClusterRun { dispatcher, target, .. } = self.run;
        let is_protected = |state: &State| {
            state.clusters.get(&target.cluster).is_some_and(|cluster| !cluster.durability.ackers().is_empty())
        };
        if !dispatcher.read_state(is_protected) {
            return;
        }
        let facts = dispatcher.backend.facts(&target.cluster).await;
        let uptimes_s = target.servers.iter().filter_map(|server| facts.get(server)?.uptime_s);
        if let Some(uptime_s) = uptimes_s.min() {
            sleep(Duration::from_secs(RESTART_DETECTABLE_UPTIME_S.saturating_sub(uptime_s))).await;
        }
    }

    async fn return_to_service(&self) -> Result<(), Status> {
        self.await_trusted_uptime().await;
        self.move_replicas().await?;
        for server in &self.run.target.servers {
            self.end_downtime(server).await?;
        }
        self.note("finish", "done".into()).await
    }

    /// Ends the downtimes and promotion rules of a failed drain. A failed switchover or operation rolls
    /// itself back, and a switchover that has succeeded is not reversed.
    async fn roll_back(&self) -> Result<(), Status> {
        if matches!(self.run.request.action, Action::Return) || self.is_done("rolled back") {
            return Ok(());
        }
        let servers = &self.run.target.servers;
        // If even the first downtime was refused, then any downtime that exists is not this attempt's.
        let is_unchanged =
            matches!(self.outcome(&format!("downtime {}", servers[0].0)), Some(Outcome::Refused(_)));
        for server in servers.iter().filter(|_| !is_unchanged) {
            match self.end_downtime(server).await {
                Err(error) if is_interruption(&error) => return Err(error),
                // A refusal means that the server has been forgotten, and its downtime with it.
                _ => {}
            }
        }
        self.commit("rolled back", Change::Tick).await
    }

    /// Reports the result of an attempt that has already finished.
    fn replay(&self) -> Result<(), Status> {
        let dispatcher = self.run.dispatcher;
        if let Some(Outcome::Done { id, .. }) = self.outcome("switchover") {
            self.report_switchover(recovery::find_record(dispatcher, id)?);
        }
        let operation = match self.outcome("move") {
            Some(Outcome::Done { id, .. }) => arrange::find_operation(dispatcher, id)?,
            _ => pb::Operation {
                cluster: self.run.target.initial.cluster.clone(),
                alias: self.run.target.initial.alias.clone(),
                wish: self.run.description(),
                state: "done".into(),
                ..Default::default()
            },
        };
        self.run.report(|cluster| cluster.operation = Some(operation));
        Ok(())
    }

    /// Puts a server in downtime and bars it from promotion for the same time. An existing promotion rule is
    /// kept.
    async fn begin_downtime(&self, server: &ServerId, options: &DrainOptions) -> Result<(), Status> {
        let for_ms = Some(options.for_ms);
        let downtime = Change::SetDowntime { server: server.clone(), for_ms, why: options.why.clone() };
        self.commit(&format!("downtime {}", server.0), downtime).await?;
        if self.run.dispatcher.read_state(|state| state.rules.contains_key(server)) {
            return Ok(());
        }
        let rule = Change::SetPromotionRule { server: server.clone(), rule: PromotionRule::MustNot, for_ms };
        self.commit(&format!("rule {}", server.0), rule).await
    }

    /// Ends a server's downtime, and removes its promotion rule if that is an expiring `must_not`, as a drain
    /// sets it.
    async fn end_downtime(&self, server: &ServerId) -> Result<(), Status> {
        let downtime = Change::SetDowntime { server: server.clone(), for_ms: None, why: String::new() };
        self.commit(&format!("end downtime {}", server.0), downtime).await?;
        let has_drain_rule = self.run.dispatcher.read_state(|state| {
            state
                .rules
                .get(server)
                .is_some_and(|set| set.rule == PromotionRule::MustNot && set.until_ms.is_some())
        });
        if !has_drain_rule {
            return Ok(());
        }
        let rule =
            Change::SetPromotionRule { server: server.clone(), rule: PromotionRule::Neutral, for_ms: None };
        self.commit(&format!("end rule {}", server.0), rule).await
    }

    async fn request_switchover(
        &self,
        options: &DrainOptions,
        dry_run: bool,
    ) -> Result<pb::OperationResponse, Status> {
        let request = pb::SwitchoverRequest {
            cluster: self.run.target.cluster.0.clone(),
            waive: options.waive.clone(),
            request_id: self.key(if dry_run { "plan" } else { "switchover" }),
            validate_only: dry_run,
            by: self.run.request.by.clone(),
            ..Default::default()
        };
        self.run.dispatcher.backend.barrier().await?;
        recovery::switchover(self.run.dispatcher.clone(), request).await
    }

    /// Starts the switchover and waits until it ends.
    async fn switch_over(&self, options: &DrainOptions) -> Result<(), Status> {
        let dispatcher = self.run.dispatcher;
        let started = self.request_switchover(options, false).await?.recovery;
        let mut record = started.ok_or_else(|| Failure::Internal("the switchover has no record".into()))?;
        loop {
            self.report_switchover(record.clone());
            match record.state() {
                pb::RecoveryState::Running => dispatcher.backend.barrier().await?,
                pb::RecoveryState::Succeeded => return Ok(()),
                _ => {
                    let pb::RecoveryRecord { id, old_primary, reason, .. } = record;
                    let text = format!("switchover {id} did not replace the primary {old_primary}: {reason}");
                    return Err(Failure::Incomplete(text).into());
                }
            }
            let wait = pb::WaitRecoveryRequest { recovery: record.id, timeout_ms: WAIT_MS };
            record = recovery::wait_recovery(dispatcher.clone(), wait).await?;
        }
    }

    fn report_switchover(&self, record: pb::RecoveryRecord) {
        self.run.report(|cluster| {
            cluster.primary.clone_from(&record.old_primary);
            cluster.switchover = Some(record);
        });
    }

    /// Plans or starts the operation that moves the replicas off the servers, or back.
    async fn request_move(&self, dry_run: bool) -> Result<pb::Operation, Status> {
        let servers =
            Servers { servers: self.run.target.servers.iter().map(|server| server.0.clone()).collect() };
        let request = pb::ArrangeRequest {
            wish: Some(match self.run.request.action {
                Action::Drain(_) => Wish::Drain(servers),
                Action::Return => Wish::GiveBack(servers),
            }),
            request_id: self.key(if dry_run { "plan" } else { "move" }),
            validate_only: dry_run,
            by: self.run.request.by.clone(),
        };
        self.run.dispatcher.backend.barrier().await?;
        arrange::arrange(self.run.dispatcher.clone(), request).await
    }

    /// Starts the operation that moves the replicas, and waits until it ends.
    async fn move_replicas(&self) -> Result<(), Status> {
        let dispatcher = self.run.dispatcher;
        let mut operation = self.request_move(false).await?;
        let notes = operation.notes.clone();
        loop {
            operation.notes.clone_from(&notes);
            self.run.report(|cluster| cluster.operation = Some(operation.clone()));
            let aborted = |how: &str| {
                let text = format!("operation {} was aborted and {how}: {}", operation.id, operation.why);
                Err(Failure::Incomplete(text).into())
            };
            match operation.state.as_str() {
                "running" | "undoing" => dispatcher.backend.barrier().await?,
                "undone" => return aborted("rolled back"),
                "unfinished" => return aborted("could not be fully rolled back"),
                _ => return Ok(()),
            }
            let steps = operation.steps.len() as u32;
            let wait = pb::WaitOperationRequest { operation: operation.id, steps, timeout_ms: WAIT_MS };
            operation = arrange::wait_operation(dispatcher.clone(), wait).await?;
        }
    }
}
