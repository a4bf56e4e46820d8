//! The change feed: which clusters the recent log entries have changed.

use std::collections::{BTreeSet, VecDeque};

use quorate_model::server::ClusterId;

/// The number of changes that the feed keeps. A reader that falls further behind gets [`Changed::All`].
const CHANGES_KEPT: usize = 8_192;

/// The clusters that some log entries have created, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changed {
    /// Any cluster may have changed, and so may the state of the group.
    All,
    /// Only these clusters have changed.
    Clusters(BTreeSet<ClusterId>),
}

impl Default for Changed {
    fn default() -> Self {
        Self::Clusters(BTreeSet::new())
    }
}

#[derive(Clone, Default)]
pub(super) struct ChangeFeed {
    /// The log index after which `changes` is complete.
    complete_after: u64,
    /// The changed clusters with the index of the entry, oldest first.
    changes: VecDeque<(u64, ClusterId)>,
}

impl ChangeFeed {
    pub(crate) fn starting_at(log_index: u64) -> Self {
        Self { complete_after: log_index, changes: VecDeque::new() }
    }

    pub fn push(&mut self, log_index: u64, changed: Changed) {
        match changed {
            Changed::All => *self = Self::starting_at(log_index),
            Changed::Clusters(clusters) => {
                self.changes.extend(clusters.into_iter().map(|id| (log_index, id)))
            }
        }
        while self.changes.len() > CHANGES_KEPT
            && let Some((dropped, _)) = self.changes.pop_front()
        {
            self.complete_after = dropped;
        }
    }

    pub fn since(&self, log_index: u64) -> Changed {
        if log_index < self.complete_after {
            return Changed::All;
        }
        let newer = self.changes.iter().rev().take_while(|(index, _)| *index > log_index);
        Changed::Clusters(newer.map(|(_, id)| id.clone()).collect())
    }

    pub fn last_index(&self) -> u64 {
        self.changes.back().map_or(self.complete_after, |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clusters(names: &[&str]) -> Changed {
        Changed::Clusters(names.iter().map(|name| ClusterId((*name).to_owned())).collect())
    }

    #[test]
    fn a_reader_gets_the_later_changes_or_all_if_the_feed_does_not_reach_back() {
        let mut feed = ChangeFeed::starting_at(10);
        feed.push(11, clusters(&["a"]));
        feed.push(12, clusters(&["b", "c"]));
        assert_eq!(feed.since(9), Changed::All);
        assert_eq!(feed.since(10), clusters(&["a", "b", "c"]));
        assert_eq!(feed.since(11), clusters(&["b", "c"]));
        assert_eq!(feed.since(feed.last_index()), clusters(&[]));

        // The limit cuts through the changes of entry 12.
        (13..11 + CHANGES_KEPT as u64 + 1).for_each(|index| feed.push(index, clusters(&["d"])));
        assert_eq!((feed.since(11), feed.since(12)), (Changed::All, clusters(&["d"])));

        feed.push(20_000, Changed::All);
        assert_eq!((feed.since(19_999), feed.since(feed.last_index())), (Changed::All, clusters(&[])));
    }
}
