//! Executes operations on the leader: runs their jobs stage by stage, and rolls back if a job fails.
//! `core::operation::stages` decides what comes next.

mod job;

use std::{collections::VecDeque, time::Duration};

use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use self::job::Ended;
use super::Leader;
use crate::{
    core::{
        operation::{
            authorization::Warrant,
            sequence,
            stages::{self, Next},
        },
        replicated::{Change, Deed, Job, Operation, StepRecord},
        step::Chore,
        structure::Target,
    },
    daemon::{
        context::Tools,
        driver::{Driver, Hindered},
        observer::ObserverHandle,
    },
    model::server::ServerId,
};

/// Minimum interval between two commits of an operation's progress, which waiting clients display.
const TELL: Duration = Duration::from_millis(300);
/// How long a finished repair waits for this node's probes to show its result.
const SEEN: Duration = Duration::from_secs(2);
/// Polling interval during that wait.
const LOOK_AFTER: Duration = Duration::from_millis(5);
/// Delay before an interrupted operation is resumed.
const PAUSE: Duration = Duration::from_secs(1);

impl Leader {
    /// Aborts the tasks of operations that the log no longer authorizes, so that no recovery has to wait for
    /// an operation.
    pub(super) fn stop_operations(&mut self) {
        self.operations.retain(|_, task| !task.is_finished());
        let over: Vec<u64> = self.tools.read(|state| {
            self.operations.keys().copied().filter(|id| !Warrant::Operation(*id).stands(state)).collect()
        });
        for id in over {
            if let Some(task) = self.operations.remove(&id) {
                task.abort();
            }
        }
    }

    /// Starts a worker for each operation that has work left and no worker yet.
    pub(super) fn tend_operations(&mut self) {
        let due: Vec<u64> = self.tools.read(|state| {
            let open = state.operations.values().filter(|operation| !operation.course.ended());
            let without_worker = open.filter(|operation| !self.operations.contains_key(&operation.id));
            let due = without_worker.filter(|operation| stages::next(state, operation) != Next::Over);
            due.map(|operation| operation.id).collect()
        });
        for id in due {
            let worker = Worker {
                tools: self.tools.clone(),
                observer: self.observer.clone(),
                driver: Driver::new(&self.tools, self.leadership.term, Warrant::Operation(id)),
                id,
                began_ms: self.tools.now_ms(),
            };
            let task = self.work.spawn(self.tools.task(async move {
                if let Err(why) = worker.run().await {
                    tracing::warn!(operation = id, why, "the operation was interrupted and will be retried");
                    worker.tools.sleep(PAUSE).await;
                }
            }));
            self.operations.insert(id, task);
        }
    }
}

/// Executes one operation.
#[derive(Clone)]
struct Worker {
    tools: Tools,
    observer: ObserverHandle,
    driver: Driver,
    id: u64,
    /// When the worker started, on this node's monotonic clock.
    began_ms: u64,
}

/// A job that failed.
struct Failed {
    server: ServerId,
    address: String,
    why: String,
}

/// Formats the failed jobs as the reason for a rollback.
fn told(failed: &[Failed]) -> String {
    let each: Vec<String> = failed.iter().map(|f| format!("{}: {}", f.address, f.why)).collect();
    each.join("; ")
}

/// The results of jobs that ran in parallel.
#[derive(Default)]
struct Together {
    /// Step records that are not committed yet.
    steps: Vec<StepRecord>,
    failed: Vec<Failed>,
    /// The reason why this node cannot continue, if it cannot.
    here: Option<String>,
}

impl Together {
    fn take(&mut self, (server, record, result): Ended) {
        match result {
            // No record is kept, because the job will be run again and recorded then.
            Err(Hindered::Here(why)) => return self.here = Some(why),
            Err(Hindered::There(why)) => {
                self.failed.push(Failed { server, address: record.server.clone(), why });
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
            let found = self.tools.read(|state| {
                let operation = state.operations.get(&self.id)?;
                Some((operation.clone(), stages::next(state, operation)))
            });
            let Some((operation, next)) = found else { return Ok(()) };
            let (id, stage) = (self.id, operation.stage);
            let change = match next {
                Next::Over => return Ok(()),
                Next::Do(jobs) => {
                    let Together { steps, failed, .. } = self.all(jobs, Some(stage), operation.each).await?;
                    match failed.is_empty() || operation.each {
                        true => Change::AdvanceOperation { operation: id, stage: stage + 1, steps },
                        false => Change::UndoOperation { operation: id, why: told(&failed), steps },
                    }
                }
                Next::TakeBack(stages) => {
                    let mut all = Together::default();
                    for jobs in stages {
                        let Together { steps, failed, .. } = self.all(jobs, None, true).await?;
                        all.steps.extend(steps);
                        all.failed.extend(failed);
                    }
                    let left = all.failed.into_iter().map(|failed| (failed.server, failed.why)).collect();
                    Change::FinishOperation { operation: id, left, steps: all.steps }
                }
                Next::Finish => {
                    self.reread_binlogs(&operation).await;
                    let left = if operation.each { self.see(&operation).await } else { Vec::new() };
                    Change::FinishOperation { operation: id, left, steps: Vec::new() }
                }
            };
            self.driver.commit(change).await?;
        }
    }

    /// Runs the jobs of a stage, or rollback jobs if `stage` is `None`, in parallel. After a failure no
    /// further job starts, unless `independent` is set.
    async fn all(&self, jobs: Vec<Job>, stage: Option<usize>, independent: bool) -> Result<Together, String> {
        let max_parallel = self.tools.read(|state| {
            let operation = state.operations.get(&self.id);
            operation.map_or(1, |operation| state.policy_of(&operation.cluster).moves_at_once as usize)
        });
        let (mut waiting, mut work, mut running) = (VecDeque::from(jobs), JoinSet::new(), 0);
        let (results, mut ended) = mpsc::unbounded_channel::<Ended>();
        let (mut outcome, mut last_progress) = (Together::default(), Instant::now());
        loop {
            while running < max_parallel
                && outcome.here.is_none()
                && (independent || outcome.failed.is_empty())
            {
                let Some(job) = waiting.pop_front() else { break };
                let (this, results) = (self.clone(), results.clone());
                running += 1;
                work.spawn(self.tools.task(async move {
                    let _ = results.send(this.job(job, stage.is_none()).await);
                }));
            }
            if running == 0 {
                return outcome.here.take().map_or(Ok(outcome), Err);
            }
            let Some(result) = ended.recv().await else { return Ok(outcome) };
            running -= 1;
            outcome.take(result);
            if let Some(stage) = stage.filter(|_| running > 0 && last_progress.elapsed() >= TELL) {
                let steps = std::mem::take(&mut outcome.steps);
                self.driver.commit(Change::AdvanceOperation { operation: self.id, stage, steps }).await?;
                last_progress = Instant::now();
            }
        }
    }

    /// Requests an inventory of the servers whose binlogs were purged. On MariaDB only an inventory reads the
    /// purged set, and the next plan may be made before the next regular one.
    async fn reread_binlogs(&self, operation: &Operation) {
        let purges = |job: &&Job| matches!(job.deed, Deed::Tend { chore: Chore::PurgeLogs { .. }, .. });
        let servers: Vec<ServerId> =
            operation.stages.iter().flatten().filter(purges).map(|job| job.server.clone()).collect();
        if !servers.is_empty() {
            self.observer.inventory(servers).await;
        }
    }

    fn target(&self, server: &ServerId) -> Option<Target> {
        self.tools.read(|state| sequence::job::target(state, server))
    }

    /// Waits until probes show each moved server replicating from its new source, and returns those that do
    /// not, each with a message. Used for operations that continue after a failed job.
    async fn see(&self, operation: &Operation) -> Vec<(ServerId, String)> {
        let mut missing: Vec<(ServerId, Target)> = operation
            .stages
            .iter()
            .flatten()
            .filter_map(|job| Some((job.server.clone(), self.target(job.source()?)?)))
            .collect();
        self.observer.reprobe(operation.cluster.clone()).await;
        let until = Instant::now() + SEEN;
        while !missing.is_empty() && Instant::now() < until {
            let Some(seen) = self.observer.look(operation.cluster.clone()).await else { break };
            missing.retain(|(server, source)| {
                let facts = seen.observations.get(server).and_then(|seen| seen.facts.as_ref());
                facts.is_some_and(|facts| facts.channels.iter().all(|c| c.source != source.address))
            });
            if !missing.is_empty() {
                self.tools.sleep(LOOK_AFTER).await;
            }
        }
        let describe = |(server, source): (ServerId, Target)| {
            (server, format!("the server does not replicate from {}", source.address))
        };
        missing.into_iter().map(describe).collect()
    }
}
