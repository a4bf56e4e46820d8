//! Verification of a whole database before it is used. It repairs nothing, and only completes interrupted
//! deletions.

use std::ops::Bound;

use super::backend::Tree;
use super::high_water::HighWater;
use super::{PURGED, Store, StoreError, parts};
use crate::types::{LogId, Vote};

use openraft::entry::RaftEntry;

/// Fails if the log, the vote or the snapshot is corrupt, or is behind what this node has acknowledged.
pub fn verify(store: &Store, high_water: HighWater) -> Result<(), StoreError> {
    let vote = store.vote()?;
    let purged: Option<LogId> = store.read_meta(PURGED)?;
    let _: Option<Option<LogId>> = store.read_meta(super::COMMITTED)?;
    store.generation()?;
    let covered = snapshot(store)?;
    if purged > covered {
        let what = format!(
            "the log is purged up to {}, but the snapshot ends at {}",
            format_index(&purged),
            format_index(&covered)
        );
        return Err(StoreError::Corrupt(what));
    }
    let last = verify_entries(store, purged, high_water)?;
    check_not_behind(high_water, last, vote)?;
    finish_purge(store, purged)?;
    store.drop_stray_chunks()?;
    store.drop_stray_parts()?;
    Ok(())
}

fn snapshot(store: &Store) -> Result<Option<LogId>, StoreError> {
    Ok(store.snapshot()?.and_then(|(meta, _)| meta.last_log_id))
}

fn finish_purge(store: &Store, purged: Option<LogId>) -> Result<(), StoreError> {
    let Some(purged) = purged else { return Ok(()) };
    // The range extends to the next entry's key, so that it includes the parts of the last entry.
    let end = Bound::Excluded(purged.index().saturating_add(1).to_be_bytes().to_vec());
    for pair in store.backend.range(Tree::Log, Bound::Unbounded, end) {
        store.backend.remove(Tree::Log, &pair?.0)?;
    }
    Ok(())
}

/// Checks every entry's checksum, and that indexes are contiguous and terms never decrease. Returns the last
/// log id.
fn verify_entries(
    store: &Store,
    purged: Option<LogId>,
    high_water: HighWater,
) -> Result<Option<LogId>, StoreError> {
    let mut before = purged;
    let begin = purged.map_or(0, |id| id.index() + 1);
    let begin = Bound::Included(begin.to_be_bytes().to_vec());
    for pair in store.backend.range(Tree::Log, begin, Bound::Unbounded) {
        let (key, value) = pair?;
        if !parts::is_entry(&key) {
            continue;
        }
        let id = store.decode_entry(&key, &value)?.log_id();
        let expected = before.map_or(0, |id| id.index() + 1);
        if id.index() != expected {
            let what = format!("log index {expected} is missing; the next stored index is {}", id.index());
            return Err(StoreError::Corrupt(what));
        }
        if before.is_some_and(|before| before.committed_leader_id() > id.committed_leader_id()) {
            return Err(StoreError::Corrupt(format!("the term decreases at log index {}", id.index())));
        }
        if let Some((term, index)) = high_water.last
            && index == id.index()
            && term > id.committed_leader_id().term
        {
            let what = format!(
                "log index {index} has term {}, but term {term} was acknowledged",
                id.committed_leader_id().term
            );
            return Err(StoreError::Corrupt(what));
        }
        before = Some(id);
    }
    Ok(before)
}

fn check_not_behind(
    high_water: HighWater,
    last: Option<LogId>,
    vote: Option<Vote>,
) -> Result<(), StoreError> {
    if let Some((term, index)) = high_water.last
        && last.is_none_or(|last| last.index() < index)
    {
        let what = format!(
            "the log ends at {}, but entries up to index {index} of term {term} were acknowledged",
            format_index(&last)
        );
        return Err(StoreError::Corrupt(what));
    }
    let now = vote.as_ref().map(HighWater::vote_fields);
    if high_water.vote.is_some_and(|high_water| now.is_none_or(|now| vote_was_lost(high_water, now))) {
        let what = format!(
            "the stored vote is {now:?}, but {:?} was acknowledged (term, node, committed)",
            high_water.vote
        );
        return Err(StoreError::Corrupt(what));
    }
    Ok(())
}

/// Returns whether the vote `stored` shows that the node has forgotten its earlier vote `synced`. Within one
/// term, a vote may only change to a committed vote for the elected leader, whichever node it was for before.
fn vote_was_lost(synced: (u64, u64, bool), stored: (u64, u64, bool)) -> bool {
    let learned_leader = !synced.2 && stored.2;
    stored.0 < synced.0 || stored.0 == synced.0 && stored != synced && !learned_leader
}

fn format_index(id: &Option<LogId>) -> String {
    id.map_or_else(|| "no index".to_owned(), |id| format!("index {}", id.index()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_may_only_advance_to_a_later_term_or_the_elected_leader() {
        let (given, to_another, leader, other_leader) =
            ((2, 4, false), (2, 5, false), (2, 5, true), (2, 4, true));
        // A candidate that lost follows the winner, while the high-water mark may still hold its earlier
        // vote.
        for (synced, stored) in [
            (given, given),
            (given, leader),
            (given, other_leader),
            (leader, leader),
            (leader, (3, 4, false)),
            (given, (3, 5, false)),
        ] {
            assert!(!vote_was_lost(synced, stored), "{synced:?} then {stored:?}");
        }
        for (synced, stored) in [
            (given, to_another),
            (leader, to_another),
            (leader, given),
            (leader, other_leader),
            ((3, 4, false), leader),
        ] {
            assert!(vote_was_lost(synced, stored), "{synced:?} then {stored:?}");
        }
    }
}
