//! What the probers have really observed.

use quorate_probe::Outcome;

/// What a node has really observed of a server, in simulated milliseconds. Checkers compare verdicts with it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LastSeen {
    /// Time of the last response.
    pub answered: Option<u64>,
    /// Time of the last refused or closed connection, or shutdown notice.
    pub gone: Option<u64>,
    /// The latest long silences, newest first, each as (end time, length). A late commit may be based on an
    /// earlier one.
    pub gaps: [Option<(u64, u64)>; 4],
    /// End of the last urgent probe that got no sign of life.
    pub silent_round: Option<u64>,
    /// Time of the last sample that showed a committing session.
    pub committing: Option<u64>,
}

/// Minimum length of a silence that is recorded.
const GAP_MS: u64 = 900;

impl LastSeen {
    pub fn note(&mut self, now: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Answered { commits, .. } => {
                if commits.as_ref().is_some_and(|queue| !queue.sessions.is_empty()) {
                    self.committing = Some(now);
                }
                let gap = now - self.answered.unwrap_or(0);
                if gap >= GAP_MS {
                    self.gaps.rotate_right(1);
                    self.gaps[0] = Some((now, gap));
                }
                self.answered = Some(now);
            }
            Outcome::Refused | Outcome::ShuttingDown(_) | Outcome::Closed { .. } => self.gone = Some(now),
            _ => {}
        }
    }
}
