//! One job on one server: how often it is tried, and its line in the record.

use std::time::Duration;

use super::Worker;
use crate::{
    core::{
        operation::sequence::job,
        replicated::{Deed, Job, StepRecord},
    },
    model::server::ServerId,
    server::driver::Hindered,
};

/// How often a server is tried that could not be moved, and the pause between: it may have dropped a connection.
const TRIES: usize = 3;
const TRY_AFTER: Duration = Duration::from_millis(200);

/// A job that ended: on whom, for the reader, and why where it was not done.
pub(super) type Ended = (ServerId, StepRecord, Result<(), Hindered>);

impl Worker {
    /// Does a job. `back`: it takes another one back.
    pub(super) async fn job(&self, job: Job, back: bool) -> Ended {
        let at_ms = self.tools.now_ms();
        let result = self.tried(&job, back, at_ms + job::CATCH_UP_MS).await;
        let name = match &job.deed {
            Deed::Follow { .. } => "follow",
            Deed::Leave { .. } => "leave",
            Deed::Tend { .. } => "tend",
        };
        let server = self.target(&job.server);
        let record = StepRecord {
            step: if back { format!("{name}_back") } else { name.to_owned() },
            server: server.map_or_else(|| job.server.0.clone(), |server| server.address.to_string()),
            node: self.tools.node_id(),
            outcome: match &result {
                Ok(note) => job::told(&job, note),
                Err(hindered) => format!("failed: {hindered}"),
            },
            at_ms: at_ms.saturating_sub(self.began_ms),
            took_ms: self.tools.now_ms().saturating_sub(at_ms),
        };
        tracing::info!(operation = self.id, server = record.server, outcome = record.outcome, "job");
        (job.server, record, result.map(drop))
    }

    /// A move looks where things stand before each step, and most chores name an end: they may be begun again.
    async fn tried(&self, job: &Job, back: bool, until_ms: u64) -> Result<String, Hindered> {
        let once = matches!(&job.deed, Deed::Tend { chore, .. } if !chore.names_an_end());
        let mut left = if once { 1 } else { TRIES };
        loop {
            let mut sequence =
                self.tools.read(|state| job::of(state, job, back, until_ms)).map_err(Hindered::There)?;
            left -= 1;
            match self.driver.run(&mut *sequence).await {
                Err(Hindered::There(_)) if left > 0 => self.tools.sleep(TRY_AFTER).await,
                ended => return ended,
            }
        }
    }
}
