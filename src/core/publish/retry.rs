//! When a sink that did not take an event is told again, and when a person is told.

use crate::model::sinks::Sink;

/// The first pause; it doubles.
const FIRST_MS: u64 = 1_000;
/// The longest.
const LONGEST_MS: u64 = 60_000;
/// An event that is not taken for so long is a problem.
pub const PROBLEM_MS: u64 = 5_000;

/// What is done after an attempt that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Told again after a pause, milliseconds.
    Again {
        /// The pause.
        pause_ms: u64,
        /// Whether it is a problem by now.
        problem: bool,
    },
    /// The next one's turn.
    GiveUp,
}

/// After so many attempts, the first of which began so long ago.
pub fn after(sink: &Sink, attempts: u32, for_ms: u64) -> Verdict {
    if for_ms >= sink.give_up_after_ms {
        return Verdict::GiveUp;
    }
    let doubled = FIRST_MS << attempts.saturating_sub(1).min(16);
    // The last attempt is made when its time ends, not long after.
    let pause_ms = doubled.min(LONGEST_MS).min(sink.give_up_after_ms - for_ms);
    Verdict::Again { pause_ms, problem: for_ms >= PROBLEM_MS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_end() {
        let sink: Sink =
            serde_json::from_str(r#"{"to": {"command": "x"}, "give_up_after_ms": 100000}"#).unwrap();
        let (mut now, mut pauses) = (0, Vec::new());
        for attempts in 1.. {
            match after(&sink, attempts, now) {
                Verdict::Again { pause_ms, problem } => {
                    assert_eq!(problem, now >= PROBLEM_MS);
                    pauses.push(pause_ms);
                    now += pause_ms;
                }
                Verdict::GiveUp => break,
            }
        }
        assert_eq!(pauses, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 37_000]);
    }
}
