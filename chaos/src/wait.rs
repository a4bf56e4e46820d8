//! Polling for a condition with a deadline, which the harness uses instead of fixed sleeps.

use anyhow::Result;
use std::fmt;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The error for something that did not happen in time. It is the only failure that `scripts/test` may retry.
#[derive(Debug)]
pub struct DeadlineMissed(pub String);

impl fmt::Display for DeadlineMissed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DeadlineMissed {}

/// Fails with [`DeadlineMissed`] unless something happened in time. Only for checks that an overloaded
/// machine can fail.
pub fn ensure_in_time(in_time: bool, otherwise: impl Into<String>) -> Result<()> {
    if in_time { Ok(()) } else { Err(DeadlineMissed(otherwise.into()).into()) }
}

/// Polls until `condition` returns a value. On timeout, the error names `what` was awaited.
pub async fn until<T>(what: &str, within: Duration, condition: impl AsyncFnMut() -> Option<T>) -> Result<T> {
    every(POLL_INTERVAL, what, within, condition).await
}

/// Like `until`, with a custom interval for conditions that are expensive to poll.
pub async fn every<T>(
    interval: Duration,
    what: &str,
    within: Duration,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(found) = condition().await {
            return Ok(found);
        }
        ensure_in_time(Instant::now() < deadline, format!("timed out after {within:?} waiting for {what}"))?;
        tokio::time::sleep(interval).await;
    }
}
