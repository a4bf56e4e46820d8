//! Runs one job of an operation on one server, with retries, and produces its step record.

use std::time::Duration;

use super::Worker;
use crate::act::driver::StepError;
use quorate_core::{
    operation::{failure_streaks::Activity, sequence::job},
    replicated::{Job, JobKind, StepRecord, recovery::StepResult},
};
use quorate_model::server::ServerId;

/// Number of attempts for a job. A failure may be no more than a dropped connection.
const MAX_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A command that has taken this long to fail is not tried again, because it locks its server meanwhile.
const RETRY_WITHIN_MS: u64 = 5_000;

/// A finished job: its server, its step record and its result.
pub(super) type JobOutcome = (ServerId, StepRecord, Result<(), StepError>);

impl Worker {
    /// Runs a job. `is_rollback` means that the job reverts an earlier one.
    pub(super) async fn run_job(&self, job: Job, is_rollback: bool) -> JobOutcome {
        let at_ms = self.context.now_ms();
        let result = self.run_with_retries(&job, is_rollback, at_ms + job::CATCH_UP_MS).await;
        let name = match &job.kind {
            JobKind::Follow { .. } => "follow",
            JobKind::Leave { .. } => "leave",
            JobKind::Tend { .. } => "tend",
        };
        let server = self.target(&job.server);
        let record = StepRecord {
            step: if is_rollback { format!("{name}_back") } else { name.to_owned() },
            server: server.map_or_else(|| job.server.0.clone(), |server| server.address.to_string()),
            node: self.context.node_id(),
            result: Some(if result.is_ok() { StepResult::Done } else { StepResult::Failed }),
            outcome: match &result {
                Ok(note) => job::describe_result(&job, note),
                Err(error) => format!("failed: {error}"),
            },
            at_ms: at_ms.saturating_sub(self.began_ms),
            took_ms: self.context.now_ms().saturating_sub(at_ms),
        };
        self.record_attempt(&job, &record.server, at_ms, result.as_ref().err());
        tracing::info!(
            operation = self.id,
            server = record.server,
            outcome = record.outcome,
            "a job of the operation finished"
        );
        (job.server, record, result.map(drop))
    }

    /// Records a job's result, so that a job that waits long or fails in one operation after another raises an
    /// alert.
    fn record_attempt(&self, job: &Job, address: &str, began_ms: u64, error: Option<&StepError>) {
        let goal = match &job.kind {
            JobKind::Follow { .. } => format!("move {address}"),
            JobKind::Leave { .. } => format!("detach {address}"),
            JobKind::Tend { command, .. } => format!("run \"{command}\" on {address}"),
        };
        let cluster = self.context.read(|state| Some(state.operations.get(&self.id)?.cluster.clone()));
        let why = error.map(|error| format!("{error} (operation {})", self.id));
        let activity = Activity { cluster, server: Some(address.to_owned()), goal };
        self.context.record_attempt(activity, began_ms, why.as_deref());
    }

    /// Runs a job and retries it if that is safe. A move checks the current state before each step, and most
    /// server commands are idempotent.
    async fn run_with_retries(
        &self,
        job: &Job,
        is_rollback: bool,
        until_ms: u64,
    ) -> Result<String, StepError> {
        let is_single_attempt =
            matches!(&job.kind, JobKind::Tend { command, .. } if !command.is_idempotent());
        let mut attempts_left = if is_single_attempt { 1 } else { MAX_ATTEMPTS };
        let is_command = matches!(job.kind, JobKind::Tend { .. });
        let began_ms = self.context.now_ms();
        let has_time = || !is_command || self.context.now_ms() < began_ms + RETRY_WITHIN_MS;
        loop {
            let mut sequence = self
                .context
                .read(|state| job::sequence_for(state, job, is_rollback, until_ms))
                .map_err(StepError::There)?;
            attempts_left -= 1;
            match self.driver.run(&mut *sequence).await {
                Err(StepError::There(_)) if attempts_left > 0 && has_time() => {
                    self.context.sleep(RETRY_DELAY).await
                }
                ended => return ended,
            }
        }
    }
}
