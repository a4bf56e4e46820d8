//! The background tasks of dry runs and of unrecorded drains, and the locks that let only one of the latter work
//! on a cluster at a time.

use std::{
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use futures::FutureExt as _;
use tokio::{
    sync::{Mutex as AsyncMutex, OwnedMutexGuard, watch},
    time::{sleep, timeout},
};
use tonic::Status;

use crate::{
    api::{backend::Failure, limit::overloaded, status::refused},
    core::refusal::Refusal,
    model::server::ClusterId,
    proto::v1 as pb,
};

/// How long a call waits for its task to end before it returns the progress so far.
const POLL_WAIT: Duration = Duration::from_millis(200);
/// How long a result is kept for a client that has not fetched it.
const RESULT_RETENTION: Duration = Duration::from_secs(60);
/// How long a task waits for another one to finish with a cluster.
const LOCK_WAIT: Duration = Duration::from_secs(60);
/// The maximum number of tasks, including those whose result has not been fetched.
const TASKS_MAX: usize = 256;

/// The tasks of one node.
#[derive(Clone, Default)]
pub struct Tasks {
    running: Arc<Mutex<BTreeMap<TaskId, Progress>>>,
    cluster_locks: Arc<Mutex<BTreeMap<ClusterId, Weak<AsyncMutex<()>>>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    pub key: String,
    /// A dry run may have the same key as the request that follows it.
    pub dry_run: bool,
}

/// The current status of a task, or the error that interrupted it.
#[derive(Clone)]
pub struct Progress(watch::Sender<Result<pb::DrainStatus, Status>>);

impl Progress {
    pub fn new(clusters: Vec<pb::ClusterDrain>) -> Self {
        Self(watch::Sender::new(Ok(pb::DrainStatus { running: true, clusters })))
    }

    /// Changes the status of the cluster at `index`.
    pub fn update(&self, index: usize, change: impl FnOnce(&mut pb::ClusterDrain)) {
        self.0.send_modify(|status| {
            if let Ok(status) = status {
                change(&mut status.clusters[index]);
            }
        });
    }
}

impl Tasks {
    /// Waits briefly for a task to end, and returns its status. If the task does not exist, `start` creates it.
    ///
    /// A task is forgotten once its result has been returned, so that a request that failed is evaluated again
    /// when it is repeated.
    pub async fn follow<F>(
        &self,
        id: TaskId,
        start: impl FnOnce() -> Result<(Progress, F), Status>,
    ) -> Result<pb::DrainStatus, Status>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let progress = self.find_or_spawn(&id, start)?;
        let has_ended =
            |status: &Result<pb::DrainStatus, Status>| !status.as_ref().is_ok_and(|status| status.running);
        let mut receiver = progress.0.subscribe();
        drop(timeout(POLL_WAIT, receiver.wait_for(has_ended)).await);
        let status = receiver.borrow().clone();
        if has_ended(&status) {
            self.forget(&id, &progress);
        }
        status
    }

    fn find_or_spawn<F>(
        &self,
        id: &TaskId,
        start: impl FnOnce() -> Result<(Progress, F), Status>,
    ) -> Result<Progress, Status>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let mut tasks = lock(&self.running);
        if let Some(progress) = tasks.get(id) {
            return Ok(progress.clone());
        }
        if tasks.len() >= TASKS_MAX {
            return Err(overloaded(TASKS_MAX, "drains and returns", "on this node"));
        }
        let (progress, work) = start()?;
        tasks.insert(id.clone(), progress.clone());
        tokio::spawn(self.clone().supervise(id.clone(), progress.clone(), work));
        Ok(progress)
    }

    /// Runs a task and publishes its result.
    async fn supervise(self, id: TaskId, progress: Progress, work: impl Future<Output = Result<(), Status>>) {
        let panicked = |_| Err(Failure::Internal("the task panicked; see the leader's log".into()).into());
        match AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(panicked) {
            Ok(()) => {
                progress.0.send_modify(|status| status.iter_mut().for_each(|status| status.running = false));
                sleep(RESULT_RETENTION).await;
            }
            Err(error) => {
                tracing::warn!(
                    error = error.message(),
                    "a drain or return was interrupted; repeat the command to finish it"
                );
                progress.0.send_modify(|status| *status = Err(error));
            }
        }
        self.forget(&id, &progress);
    }

    /// Removes a task from the table, unless a newer task has taken its id.
    fn forget(&self, id: &TaskId, progress: &Progress) {
        let mut tasks = lock(&self.running);
        if tasks.get(id).is_some_and(|current| current.0.same_channel(&progress.0)) {
            tasks.remove(id);
        }
    }

    /// Waits until no other task works on the cluster. Otherwise a repeated command would be refused because of
    /// the first one, and its rollback would end the downtime on which the first one relies.
    pub async fn lock_cluster(&self, cluster: &ClusterId) -> Result<OwnedMutexGuard<()>, Status> {
        let mutex = {
            let mut locks = lock(&self.cluster_locks);
            locks.retain(|_, mutex| mutex.strong_count() > 0);
            let mutex = locks.get(cluster).and_then(Weak::upgrade).unwrap_or_default();
            locks.insert(cluster.clone(), Arc::downgrade(&mutex));
            mutex
        };
        let held =
            |_| refused(&Refusal::Held { server: "cluster".into(), by: "another drain or return".into() });
        timeout(LOCK_WAIT, mutex.lock_owned()).await.map_err(held)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
