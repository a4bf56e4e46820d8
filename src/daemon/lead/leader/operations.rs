//! Executes operations on the leader: runs their jobs stage by stage, and rolls back if a job fails.
//! `core::operation::stages` decides what comes next.

mod job;

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use self::job::JobOutcome;
use super::Leader;
use crate::{
    act::driver::{Driver, StepError},
    base::context::NodeContext,
    observe::observer::ObserverHandle,
};
use quorate_core::{
    operation::{
        authorization::Authorization,
        sequence,
        stages::{self, NextWork},
    },
    replicated::{Change, Job, JobKind, Operation, OperationStatus, State, StepRecord, recovery::StepResult},
    step::ServerCommand,
    structure::Target,
};
use quorate_model::server::{ClusterId, ServerId};

/// Minimum interval between two commits of an operation's progress, which waiting clients display.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);
/// How long a finished repair waits for this node's probes to show its result.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// Polling interval during that wait.
const VERIFY_INTERVAL: Duration = Duration::from_millis(5);
/// Delay before an interrupted operation is resumed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

impl Leader {
    /// Aborts the tasks of operations that the log no longer authorizes, so that no recovery has to wait for
    /// an operation.
    pub(super) fn stop_operations(&mut self, cluster: &ClusterId) {
        let Some(workers) = self.operations.get_mut(cluster) else { return };
        workers.retain(|id, task| {
            let is_revoked = !self.context.read(|state| Authorization::Operation(*id).is_valid(state));
            if is_revoked {
                task.abort();
            }
            !is_revoked && !task.is_finished()
        });
        if workers.is_empty() {
            self.operations.remove(cluster);
        }
    }

    /// Starts a worker for each of a cluster's operations that has work left and no worker yet.
    pub(super) fn start_operation_workers(&mut self, cluster: &ClusterId) {
        let has_worker = |id| self.operations.get(cluster).is_some_and(|workers| workers.contains_key(&id));
        let due: Vec<u64> = self.context.read(|state| {
            let without_worker =
                state.active_operations(cluster).filter(|operation| !has_worker(operation.id));
            let due = without_worker.filter(|operation| stages::next(state, operation) != NextWork::Over);
            due.map(|operation| operation.id).collect()
        });
        for id in due {
            let worker = Worker {
                context: self.context.clone(),
                observer: self.observer.clone(),
                driver: Driver::new(&self.context, self.leadership.term, Authorization::Operation(id)),
                id,
                began_ms: self.context.now_ms(),
            };
            let task = self.work.spawn(self.context.task(async move {
                if let Err(why) = worker.run().await {
                    tracing::warn!(operation = id, why, "the operation was interrupted and will be retried");
                    worker.context.sleep(RETRY_DELAY).await;
                }
            }));
            self.operations.entry(cluster.clone()).or_default().insert(id, task);
        }
    }
}

/// Executes one operation.
#[derive(Clone)]
struct Worker {
    context: NodeContext,
    observer: ObserverHandle,
    driver: Driver,
    id: u64,
    /// When the worker started, on this node's monotonic clock.
    began_ms: u64,
}

/// A job that failed.
struct FailedJob {
    server: ServerId,
    address: String,
    why: String,
}

/// Formats the failed jobs as the reason for a rollback.
fn describe_failures(failed: &[FailedJob]) -> String {
    let each: Vec<String> = failed.iter().map(|f| format!("{}: {}", f.address, f.why)).collect();
    each.join("; ")
}

/// The results of jobs that ran in parallel.
#[derive(Default)]
struct JobResults {
    /// Step records that are not committed yet.
    steps: Vec<StepRecord>,
    failed: Vec<FailedJob>,
    /// The reason why this node cannot continue, if it cannot.
    local_error: Option<String>,
}

impl JobResults {
    fn add(&mut self, (server, record, result): JobOutcome) {
        match result {
            // No record is kept, because the job will be run again and recorded then.
            Err(StepError::Here(why)) => return self.local_error = Some(why),
            Err(StepError::There(why)) => {
                self.failed.push(FailedJob { server, address: record.server.clone(), why });
            }
            Ok(()) => {}
        }
        self.steps.push(record);
    }
}

impl Worker {
    /// Runs the operation to its end. An error means that this node cannot act or commit right now.
    async fn run(&self) -> Result<(), String> {
        loop {
            let found = self.context.read(|state| {
                let operation = state.operations.get(&self.id)?;
                Some((operation.clone(), stages::next(state, operation)))
            });
            let Some((operation, next)) = found else { return Ok(()) };
            let (id, stage) = (self.id, operation.stage);
            let change = match next {
                NextWork::Over => return Ok(()),
                NextWork::Do(jobs) => {
                    let may_interrupt = jobs.iter().all(|job| job.irreversible_command().is_none());
                    let is_cancelled = |state: &State| {
                        state.operations.get(&id).is_some_and(|it| it.status != OperationStatus::Running)
                    };
                    let JobResults { steps, failed, .. } = tokio::select! {
                        biased;
                        results = self.run_jobs(jobs, Some(stage), operation.each) => results?,
                        () = self.context.wait_until(is_cancelled), if may_interrupt => continue,
                    };
                    match failed.is_empty() || operation.each {
                        true => Change::AdvanceOperation { operation: id, stage: stage + 1, steps },
                        false => {
                            Change::UndoOperation { operation: id, why: describe_failures(&failed), steps }
                        }
                    }
                }
                NextWork::TakeBack(stages) => {
                    let mut all = JobResults::default();
                    for jobs in stages {
                        let JobResults { steps, failed, .. } = self.run_jobs(jobs, None, true).await?;
                        all.steps.extend(steps);
                        all.failed.extend(failed);
                    }
                    let mut left = self.context.read(|state| stages::kept_changes(state, &operation));
                    left.extend(all.failed.into_iter().map(|failed| (failed.server, failed.why)));
                    Change::FinishOperation { operation: id, left, steps: all.steps }
                }
                NextWork::Finish => {
                    self.reread_binlogs(&operation).await;
                    let left = match operation.each {
                        true => {
                            [self.verify_moves(&operation).await, self.failed_commands(&operation)].concat()
                        }
                        false => Vec::new(),
                    };
                    Change::FinishOperation { operation: id, left, steps: Vec::new() }
                }
            };
            self.driver.commit(change).await?;
        }
    }

    /// Runs the jobs of a stage, or rollback jobs if `stage` is `None`, in parallel. After a failure no
    /// further job starts, unless `independent` is set.
    async fn run_jobs(
        &self,
        jobs: Vec<Job>,
        stage: Option<usize>,
        independent: bool,
    ) -> Result<JobResults, String> {
        let max_parallel = self.context.read(|state| {
            let operation = state.operations.get(&self.id);
            operation.map_or(1, |operation| state.policy_of(&operation.cluster).moves_at_once as usize)
        });
        let (mut waiting, mut work, mut running) = (VecDeque::from(jobs), JoinSet::new(), 0);
        let (results, mut ended) = mpsc::unbounded_channel::<JobOutcome>();
        let (mut outcome, mut last_progress) = (JobResults::default(), Instant::now());
        loop {
            while running < max_parallel
                && outcome.local_error.is_none()
                && (independent || outcome.failed.is_empty())
            {
                let Some(job) = waiting.pop_front() else { break };
                let (this, results) = (self.clone(), results.clone());
                running += 1;
                work.spawn(self.context.task(async move {
                    let _ = results.send(this.run_job(job, stage.is_none()).await);
                }));
            }
            if running == 0 {
                return outcome.local_error.take().map_or(Ok(outcome), Err);
            }
            let Some(result) = ended.recv().await else { return Ok(outcome) };
            running -= 1;
            outcome.add(result);
            if let Some(stage) = stage.filter(|_| running > 0 && last_progress.elapsed() >= PROGRESS_INTERVAL)
            {
                let steps = std::mem::take(&mut outcome.steps);
                self.driver.commit(Change::AdvanceOperation { operation: self.id, stage, steps }).await?;
                last_progress = Instant::now();
            }
        }
    }

    /// Requests an inventory of the servers whose binlogs were purged. On MariaDB only an inventory reads the
    /// purged set, and the next plan may be made before the next regular one.
    async fn reread_binlogs(&self, operation: &Operation) {
        let purges =
            |job: &&Job| matches!(job.kind, JobKind::Tend { command: ServerCommand::PurgeLogs { .. }, .. });
        let servers: Vec<ServerId> =
            operation.stages.iter().flatten().filter(purges).map(|job| job.server.clone()).collect();
        if !servers.is_empty() {
            self.observer.inventory(servers).await;
        }
    }

    fn target(&self, server: &ServerId) -> Option<Target> {
        self.context.read(|state| sequence::job::target(state, server))
    }

    /// Returns the servers whose last command has failed, in an operation that moves none.
    fn failed_commands(&self, operation: &Operation) -> Vec<(ServerId, String)> {
        let jobs = || operation.stages.iter().flatten();
        if jobs().any(|job| job.source().is_some()) {
            return Vec::new();
        }
        let failure = |server: &ServerId| {
            let address = self.target(server)?.address.to_string();
            let last = operation.steps.iter().rfind(|step| step.server == address)?;
            (last.result() != StepResult::Done).then(|| (server.clone(), last.outcome.clone()))
        };
        jobs().map(|job| &job.server).collect::<BTreeSet<_>>().into_iter().filter_map(failure).collect()
    }

    /// Waits until probes show each moved server replicating from its new source, and returns those that do
    /// not, each with a message. Used for operations that continue after a failed job.
    async fn verify_moves(&self, operation: &Operation) -> Vec<(ServerId, String)> {
        let mut missing: Vec<(ServerId, Target)> = operation
            .stages
            .iter()
            .flatten()
            .filter_map(|job| Some((job.server.clone(), self.target(job.source()?)?)))
            .collect();
        self.observer.reprobe(operation.cluster.clone()).await;
        let until = Instant::now() + VERIFY_TIMEOUT;
        while !missing.is_empty() && Instant::now() < until {
            let Some(snapshot) = self.observer.snapshot(operation.cluster.clone()).await else { break };
            missing.retain(|(server, source)| {
                let facts =
                    snapshot.observations.get(server).and_then(|observation| observation.facts.as_ref());
                facts.is_some_and(|facts| facts.channels.iter().all(|c| c.source != source.address))
            });
            if !missing.is_empty() {
                self.context.sleep(VERIFY_INTERVAL).await;
            }
        }
        let describe = |(server, source): (ServerId, Target)| {
            (server, format!("the server does not replicate from {}", source.address))
        };
        missing.into_iter().map(describe).collect()
    }
}
