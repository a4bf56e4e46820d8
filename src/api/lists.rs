//! Helpers for methods that list records or wait for a record to change.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{
    dispatcher::{Dispatcher, or_status},
    status::bad_field,
};
use crate::{core::replicated::State, model::server::ClusterId};

/// The maximum number of records in one response.
pub const LIST_MAX: u32 = 1_000;
/// The maximum time that one call may wait.
const WAIT_MAX_MS: u32 = 30_000;

/// Returns the number of records to list. A limit of 0 means 100.
pub fn effective_limit(limit: u32) -> Result<usize, Status> {
    match limit {
        0 => Ok(100),
        1..=LIST_MAX => Ok(limit as usize),
        _ => Err(bad_field("limit", format!("at most {LIST_MAX}"))),
    }
}

/// Resolves an optional cluster filter. An empty name means all clusters, and gives `None`.
pub fn cluster_filter(state: &State, name: &str) -> Result<Option<ClusterId>, Status> {
    match name {
        "" => Ok(None),
        name => Ok(Some(or_status(state.find_cluster(name))?.id.clone())),
    }
}

/// Waits until `condition` holds for this node's state, or until the timeout (0 means 10 s). A change of
/// leader does not end the wait.
pub async fn wait(
    dispatcher: &Dispatcher,
    timeout_ms: u32,
    mut condition: impl FnMut(&State) -> bool,
) -> Result<(), Status> {
    if timeout_ms > WAIT_MAX_MS {
        return Err(bad_field("timeout_ms", format!("at most {WAIT_MAX_MS}")));
    }
    let wait_ms = if timeout_ms == 0 { 10_000 } else { timeout_ms };
    let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
    let mut applied = dispatcher.backend.applied();
    loop {
        applied.mark_unchanged();
        if dispatcher.read_state(&mut condition)
            || !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(())))
        {
            return Ok(());
        }
    }
}
