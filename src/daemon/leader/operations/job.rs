//! Runs one job of an operation on one server, with retries, and produces its step record.

use std::time::Duration;

use super::Worker;
use crate::{
    core::{
        operation::sequence::job,
        replicated::{Deed, Job, StepRecord},
    },
    daemon::driver::Hindered,
    model::server::ServerId,
};

/// Number of attempts for a job. A failure may be no more than a dropped connection.
const TRIES: usize = 3;
const TRY_AFTER: Duration = Duration::from_millis(200);

/// A finished job: its server, its step record and its result.
pub(super) type Ended = (ServerId, StepRecord, Result<(), Hindered>);

impl Worker {
    /// Runs a job. `is_rollback` means that the job reverts an earlier one.
    pub(super) async fn job(&self, job: Job, is_rollback: bool) -> Ended {
        let at_ms = self.tools.now_ms();
        let result = self.tried(&job, is_rollback, at_ms + job::CATCH_UP_MS).await;
        let name = match &job.deed {
            Deed::Follow { .. } => "follow",
            Deed::Leave { .. } => "leave",
            Deed::Tend { .. } => "tend",
        };
        let server = self.target(&job.server);
        let record = StepRecord {
            step: if is_rollback { format!("{name}_back") } else { name.to_owned() },
            server: server.map_or_else(|| job.server.0.clone(), |server| server.address.to_string()),
            node: self.tools.node_id(),
            outcome: match &result {
                Ok(note) => job::told(&job, note),
                Err(error) => format!("failed: {error}"),
            },
            at_ms: at_ms.saturating_sub(self.began_ms),
            took_ms: self.tools.now_ms().saturating_sub(at_ms),
        };
        tracing::info!(
            operation = self.id,
            server = record.server,
            outcome = record.outcome,
            "a job of the operation finished"
        );
        (job.server, record, result.map(drop))
    }

    /// Runs a job and retries it if that is safe. A move checks the current state before each step, and most
    /// server commands are idempotent.
    async fn tried(&self, job: &Job, is_rollback: bool, until_ms: u64) -> Result<String, Hindered> {
        let once = matches!(&job.deed, Deed::Tend { chore: command, .. } if !command.names_an_end());
        let mut left = if once { 1 } else { TRIES };
        loop {
            let mut sequence = self
                .tools
                .read(|state| job::of(state, job, is_rollback, until_ms))
                .map_err(Hindered::There)?;
            left -= 1;
            match self.driver.run(&mut *sequence).await {
                Err(Hindered::There(_)) if left > 0 => self.tools.sleep(TRY_AFTER).await,
                ended => return ended,
            }
        }
    }
}
