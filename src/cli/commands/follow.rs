//! Keeps following work that the leader runs, while nodes are unreachable or a new leader is elected.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::{CliError, EXIT_NO_LEADER, EXIT_UNREACHABLE};

/// The timeout of one long poll.
pub(crate) const POLL_MS: u32 = 2_000;
/// The client stops following if no poll succeeds for this long. The work itself continues.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The state of a series of polls.
pub struct Follower {
    /// A sentence that says what continues and how to see it, for the error that ends the series.
    advice: String,
    last_response: Instant,
}

impl Follower {
    pub fn new(advice: String) -> Self {
        Self { advice, last_response: Instant::now() }
    }

    /// Returns the response to a poll, or `None` if the poll failed and should be repeated.
    pub async fn accept<T>(&mut self, result: Result<T, CliError>) -> Result<Option<T>, CliError> {
        let error = match result {
            Ok(response) => {
                self.last_response = Instant::now();
                return Ok(Some(response));
            }
            Err(error) => error,
        };
        let is_transient = matches!(error.exit, EXIT_UNREACHABLE | EXIT_NO_LEADER);
        if !is_transient || self.last_response.elapsed() > UNREACHABLE_TIMEOUT {
            return Err(CliError { text: format!("{}\n{}", error.text, self.advice), ..error });
        }
        sleep(RETRY_INTERVAL).await;
        Ok(None)
    }
}
