//! Tracks whether a node keeps up with the committed log. A busy group's followers are always a few entries behind, so the
//! measure is how long an entry has been missing.

use std::time::Duration;

use tokio::time::Instant;

/// A node that lacks a committed entry for this long does not hold the log.
pub(crate) const BEHIND_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default)]
pub struct CatchUp {
    /// An index that the node lacks, and when that was first seen.
    missing: Option<(u64, Instant)>,
    /// The latest time for which the node has everything that was committed by then.
    complete_as_of: Option<Instant>,
}

impl CatchUp {
    /// Records the commit index, and the index up to which the node has the log.
    pub fn record(&mut self, committed: u64, held: u64) {
        if let Some((_, since)) = self.missing.take_if(|(index, _)| held >= *index) {
            self.complete_as_of = Some(since);
        }
        match held >= committed {
            true => *self = Self { missing: None, complete_as_of: Some(Instant::now()) },
            false => self.missing = self.missing.or(Some((committed, Instant::now()))),
        }
    }

    /// Returns the index of an entry that the node has lacked for longer than `limit`.
    pub fn overdue(&self, limit: Duration) -> Option<u64> {
        self.missing.filter(|(_, since)| since.elapsed() > limit).map(|(index, _)| index)
    }

    /// Returns whether the node is known to have everything that was committed `limit` ago.
    pub fn is_current(&self, limit: Duration) -> bool {
        self.complete_as_of.is_some_and(|at| at.elapsed() <= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_trails_a_busy_log_is_current_and_one_that_is_stuck_is_not() {
        let (mut trailing, mut stuck) = (CatchUp::default(), CatchUp::default());
        for committed in 10..20 {
            tokio::time::advance(Duration::from_secs(1)).await;
            trailing.record(committed, committed - 1);
            stuck.record(committed, 9);
        }
        assert_eq!((trailing.is_current(BEHIND_MAX), trailing.overdue(BEHIND_MAX)), (true, None));
        assert_eq!((stuck.is_current(BEHIND_MAX), stuck.overdue(BEHIND_MAX)), (false, Some(10)));
        tokio::time::advance(BEHIND_MAX).await;
        assert!(!trailing.is_current(BEHIND_MAX), "no leader has been heard");
    }
}
