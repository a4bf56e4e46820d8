//! Waiting for a fact, with a deadline. The rig never sleeps for luck.

use anyhow::Result;
use std::fmt;
use std::time::{Duration, Instant};

/// How often a fact is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The error for something that did not happen in time. It is the only failure that `scripts/test` may retry.
#[derive(Debug)]
pub struct DeadlineMissed(pub String);

impl fmt::Display for DeadlineMissed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DeadlineMissed {}

/// Fails with [`DeadlineMissed`] unless something happened in time. Only for checks that an overloaded machine can fail.
pub fn ensure_in_time(in_time: bool, otherwise: impl Into<String>) -> Result<()> {
    if in_time { Ok(()) } else { Err(DeadlineMissed(otherwise.into()).into()) }
}

/// Looks until `fact` is there, or fails naming what was waited for.
pub async fn until<T>(what: &str, within: Duration, fact: impl AsyncFnMut() -> Option<T>) -> Result<T> {
    every(LOOK_EVERY, what, within, fact).await
}

/// The same, for facts that cost something to look at.
pub async fn every<T>(
    step: Duration,
    what: &str,
    within: Duration,
    mut fact: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(found) = fact().await {
            return Ok(found);
        }
        ensure_in_time(Instant::now() < deadline, format!("waited {within:?} in vain for {what}"))?;
        tokio::time::sleep(step).await;
    }
}
