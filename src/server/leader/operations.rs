//! Operations in the leader's hands: their jobs are done stage by stage, and taken back where one fails. What comes next is
//! `core::operation::stages`' to say.

mod job;

use std::{collections::VecDeque, time::Duration};

use tokio::{sync::mpsc, task::JoinSet, time::Instant};

use self::job::Ended;
use super::Leader;
use crate::{
    core::{
        operation::{
            sequence,
            stages::{self, Next},
            warrant::Warrant,
        },
        replicated::{Change, Deed, Job, Operation, StepRecord},
        step::Chore,
        structure::Target,
    },
    model::server::ServerId,
    server::{
        driver::{Driver, Hindered},
        observer::ObserverHandle,
        tools::Tools,
    },
};

/// How often those who wait for an operation are told of jobs that have ended.
const TELL: Duration = Duration::from_millis(300);
/// How long a repair that is done waits until this node has seen what came of it.
const SEEN: Duration = Duration::from_secs(2);
/// Between two looks at that.
const LOOK_AFTER: Duration = Duration::from_millis(5);
/// Pause of one that could not go on.
const PAUSE: Duration = Duration::from_secs(1);

impl Leader {
    /// Nobody waits for an operation: its tasks end as soon as the log says that it may not go on.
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

    /// Every operation that has something left to do is driven here while this node leads.
    pub(super) fn tend_operations(&mut self) {
        let due: Vec<u64> = self.tools.read(|state| {
            let open = state.operations.values().filter(|operation| !operation.course.ended());
            let ours = open.filter(|operation| !self.operations.contains_key(&operation.id));
            let due = ours.filter(|operation| stages::next(state, operation) != Next::Over);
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
                    tracing::warn!(operation = id, why, "it does not go on for now");
                    worker.tools.sleep(PAUSE).await;
                }
            }));
            self.operations.insert(id, task);
        }
    }
}

/// One operation, while this node drives it.
#[derive(Clone)]
struct Worker {
    tools: Tools,
    observer: ObserverHandle,
    driver: Driver,
    id: u64,
    /// This node's milliseconds.
    began_ms: u64,
}

/// A job that could not be done.
struct Failed {
    server: ServerId,
    address: String,
    why: String,
}

/// Why an operation is given up.
fn told(failed: &[Failed]) -> String {
    let each: Vec<String> = failed.iter().map(|f| format!("{}: {}", f.address, f.why)).collect();
    each.join("; ")
}

/// What jobs side by side came to.
#[derive(Default)]
struct Together {
    /// What was not told yet.
    steps: Vec<StepRecord>,
    failed: Vec<Failed>,
    /// Why this node may do nothing now.
    here: Option<String>,
}

impl Together {
    fn take(&mut self, (server, record, result): Ended) {
        match result {
            // Told by whoever does it.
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
    /// An error: the log takes nothing from this node now.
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

    /// Does jobs side by side: those of a stage, or such as take something back. No other begins after a failure, unless `each` counts
    /// for itself.
    async fn all(&self, jobs: Vec<Job>, stage: Option<usize>, each: bool) -> Result<Together, String> {
        let at_once = self.tools.read(|state| {
            let operation = state.operations.get(&self.id);
            operation.map_or(1, |operation| state.policy_of(&operation.cluster).moves_at_once as usize)
        });
        let (mut waiting, mut work, mut running) = (VecDeque::from(jobs), JoinSet::new(), 0);
        let (results, mut ended) = mpsc::unbounded_channel::<Ended>();
        let (mut all, mut told) = (Together::default(), Instant::now());
        loop {
            while running < at_once && all.here.is_none() && (each || all.failed.is_empty()) {
                let Some(job) = waiting.pop_front() else { break };
                let (this, results) = (self.clone(), results.clone());
                running += 1;
                work.spawn(self.tools.task(async move {
                    let _ = results.send(this.job(job, stage.is_none()).await);
                }));
            }
            if running == 0 {
                return all.here.take().map_or(Ok(all), Err);
            }
            let Some(one) = ended.recv().await else { return Ok(all) };
            running -= 1;
            all.take(one);
            if let Some(stage) = stage.filter(|_| running > 0 && told.elapsed() >= TELL) {
                let steps = std::mem::take(&mut all.steps);
                self.driver.commit(Change::AdvanceOperation { operation: self.id, stage, steps }).await?;
                told = Instant::now();
            }
        }
    }

    /// What MariaDB has purged is read with the inventory only, and the next plan may come sooner.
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

    /// Of an operation that goes on where a job fails: who is not seen in his new place in time, with how he stands.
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
        let told =
            |(server, source): (ServerId, Target)| (server, format!("it does not follow {}", source.address));
        missing.into_iter().map(told).collect()
    }
}
