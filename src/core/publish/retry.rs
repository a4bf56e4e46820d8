//! Decides when a failed delivery is retried, and when it becomes a problem for operators.

use quorate_model::sinks::Sink;

/// The first retry delay. It doubles with each attempt.
const INITIAL_DELAY_MS: u64 = 1_000;
const MAX_DELAY_MS: u64 = 60_000;
/// A delivery that has failed for this long is reported as a problem.
pub const PROBLEM_MS: u64 = 5_000;

/// The action after a failed delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision {
    /// Retry after a delay.
    Again {
        pause_ms: u64,
        /// Whether the failure has lasted long enough to be reported.
        problem: bool,
    },
    /// Abandon the event and continue with the next one.
    GiveUp,
}

/// Returns the action after `attempts` failures, the first of which started `for_ms` ago.
pub fn after_failure(sink: &Sink, attempts: u32, for_ms: u64) -> RetryDecision {
    if for_ms >= sink.give_up_after_ms {
        return RetryDecision::GiveUp;
    }
    let doubled = INITIAL_DELAY_MS << attempts.saturating_sub(1).min(16);
    // Shorten the last delay, so that the final attempt is made at the deadline.
    let pause_ms = doubled.min(MAX_DELAY_MS).min(sink.give_up_after_ms - for_ms);
    RetryDecision::Again { pause_ms, problem: for_ms >= PROBLEM_MS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_delays_double_until_the_deadline() {
        let sink: Sink =
            serde_json::from_str(r#"{"to": {"command": "x"}, "give_up_after_ms": 100000}"#).unwrap();
        let (mut now, mut pauses) = (0, Vec::new());
        for attempts in 1.. {
            match after_failure(&sink, attempts, now) {
                RetryDecision::Again { pause_ms, problem } => {
                    assert_eq!(problem, now >= PROBLEM_MS);
                    pauses.push(pause_ms);
                    now += pause_ms;
                }
                RetryDecision::GiveUp => break,
            }
        }
        assert_eq!(pauses, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 37_000]);
    }
}
