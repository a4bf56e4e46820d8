//! Inspects the product's Raft from outside: the entries on each disk as they are applied, the votes and
//! acknowledgements that nodes send, and leadership.

use std::{ops::Bound, sync::Arc};

use quorate_raft::{Leadership, ports::Tree};

use super::{
    body::Piece,
    decode,
    sim_disk::{Crash, Lost},
};
use crate::{raft::Entry, trace::Event, world::World};

/// Path of the vote RPC.
const VOTE: &str = "/quorate.raft.v1.Raft/Vote";
/// Path of the AppendEntries RPC.
const APPEND: &str = "/quorate.raft.v1.Raft/Append";
/// Path of the RPC with which a follower that the leader refuses polls the others.
const POLL_LEADER: &str = "/quorate.raft.v1.Raft/PollLeader";
/// Key of the snapshot header.
const HEAD: &[u8] = b"h";

impl World {
    /// Handles a node having applied everything up to `index`.
    pub(super) fn on_applied(&mut self, node: u64, boot: u64, index: u64) {
        if self.is_alive(node, boot) {
            self.catch_up_to(node, index);
        }
    }

    /// Inspects the entries that a node has applied since the last inspection.
    pub(super) fn catch_up(&mut self, node: u64) {
        self.catch_up_to(node, self.applied(node));
    }

    fn catch_up_to(&mut self, node: u64, index: u64) {
        let Some(member) = self.process(node).and_then(|process| process.member.as_mut()) else { return };
        let from = member.inspected_index.map_or(0, |seen| seen + 1);
        if index < from || index == 0 {
            return;
        }
        member.inspected_index = Some(index);
        let mut by_snapshot = false;
        for at in from..=index {
            match self.entry_on_disk(node, at) {
                // Stale entries may remain in the log below an installed snapshot. They were never applied.
                Some(entry) if self.is_replaced_by_snapshot(node, at, &entry) => by_snapshot = true,
                Some(entry) => self.note_applied(node, at, entry),
                None if at < self.group.next_index() => by_snapshot = true,
                None => match self.entry_of_majority(node, at) {
                    Some(entry) => self.note_applied(node, at, entry),
                    None => self.record_violation(
                        "state machine safety",
                        format!(
                            "node {node} has applied index {at}, which is on neither its own disk \
                             nor a majority's"
                        ),
                    ),
                },
            }
        }
        // After a restart, a node starts from its own snapshot.
        if by_snapshot && from > 0 {
            self.record_event(Event::SnapshotInstalled { node, index });
        }
        self.remember_members(node);
        if index + 1 == self.group.next_index() && self.rng.chance(4) {
            self.compare_now(node);
        }
    }

    /// Records an applied entry as committed, or checks it against the one already recorded.
    fn note_applied(&mut self, node: u64, index: u64, entry: Entry) {
        match self.group.entry(index) {
            Some(known) if **known == entry => {}
            Some(known) => {
                let what = format!(
                    "node {node} has applied another entry at index {index} (term {}) than was committed (term {})",
                    entry.term, known.term
                );
                self.record_violation("state machine safety", what);
            }
            None => self.note_committed(index, &Arc::new(entry)),
        }
    }

    /// Checks that a restarted node's applied entries match the committed log.
    pub(super) fn compare_disk(&mut self, node: u64) {
        for index in 0..self.group.next_index().min(self.applied(node) + 1) {
            if let Some(entry) = self.entry_on_disk(node, index)
                && !self.is_replaced_by_snapshot(node, index, &entry)
            {
                self.note_applied(node, index, entry);
            }
        }
    }

    /// Returns whether this entry differs from the committed one and is covered by the node's snapshot.
    fn is_replaced_by_snapshot(&self, node: u64, index: u64, entry: &Entry) -> bool {
        let other = self.group.entry(index).is_some_and(|known| **known != *entry);
        let head = self.nodes.get(&node).and_then(|entry| entry.storage.disk.get(Tree::Snap, HEAD));
        other && snapshot_last_index(head) >= Some(index)
    }

    /// Returns the entry that a majority of the other disks have. A leader with a slow or full disk applies
    /// it from memory.
    fn entry_of_majority(&self, node: u64, index: u64) -> Option<Entry> {
        let voters = &self.group.state.voters;
        let held: Vec<Entry> =
            voters.keys().filter(|id| **id != node).filter_map(|id| self.entry_on_disk(*id, index)).collect();
        let is_on_majority =
            |entry: &Entry| held.iter().filter(|other| *other == entry).count() > voters.len() / 2;
        let at = held.iter().position(is_on_majority)?;
        held.into_iter().nth(at)
    }

    fn entry_on_disk(&self, node: u64, index: u64) -> Option<Entry> {
        let disk = &self.nodes.get(&node)?.storage.disk;
        let (from, to) = (index.to_be_bytes().to_vec(), (index + 1).to_be_bytes().to_vec());
        let mut pairs = disk.range(Tree::Log, Bound::Included(from), Bound::Excluded(to)).into_iter();
        let (key, value) = pairs.next()?;
        // Parts without a header are not an entry.
        (key.len() == size_of::<u64>()).then_some(())?;
        let parts: Vec<Vec<u8>> = pairs.map(|(_, value)| value).collect();
        Some(decode::entry(index, &value, &parts))
    }

    fn remember_members(&mut self, node: u64) {
        let known = self.known_members(node);
        if let Some(entry) = self.nodes.get_mut(&node).filter(|_| !known.is_empty()) {
            entry.storage.known = known;
        }
    }

    /// Handles a change in a node's view of the leadership.
    pub(super) fn on_leadership(&mut self, node: u64, now: Leadership) {
        let Some(member) = self.process(node).and_then(|process| process.member.as_mut()) else { return };
        if !now.is_leader || now.term <= member.led_term {
            return;
        }
        member.led_term = now.term;
        // A leader has voted for itself.
        self.note_vote(node, now.term, node);
        self.record_event(Event::Leads { node, term: now.term });
    }

    /// Inspects a response as a node sends it.
    pub(super) fn inspect_response(
        &mut self,
        node: u64,
        path: &str,
        request: Option<&Piece>,
        response: &[Piece],
    ) {
        let (Some(Piece::Data(request)), Some(Piece::Data(response))) = (request, response.first()) else {
            return;
        };
        match path {
            VOTE => {
                if let Some((term, for_node)) = decode::granted(response) {
                    self.note_vote(node, term, for_node);
                }
            }
            APPEND => {
                if let Some(last) = decode::acknowledged(request, response) {
                    self.note_acknowledged(node, last);
                }
            }
            POLL_LEADER if decode::is_refused_too(response) => {
                self.counts.record("leader's port refused two followers")
            }
            _ => {}
        }
    }

    /// Checks that an entry is durable when a node acknowledges it.
    fn note_acknowledged(&mut self, node: u64, last: (u64, u64)) {
        let Some(entry) = self.nodes.get_mut(&node) else { return };
        // A heartbeat may refer to an index below the one already acknowledged.
        entry.storage.acknowledged = entry.storage.acknowledged.max(Some(last));
        if !self.holds_durably(node, last) {
            let what = format!(
                "node {node} acknowledges log index {} of term {} before it is durable",
                last.1, last.0
            );
            self.record_violation("P9 votes and acknowledgements are durable", what);
        }
        self.append_acknowledged(node);
    }

    /// Discards a crashed node's unsynced writes, and checks that it keeps every acknowledged entry that it
    /// still had.
    pub fn crash_disk(&mut self, node: u64, crash: Crash) {
        let promised = self.nodes[&node].storage.acknowledged.filter(|last| self.holds(node, *last));
        let entry = self.nodes.get_mut(&node).expect("a node of the run");
        let lost = entry.storage.disk.crash(crash, &mut self.rng);
        if let Some((term, index)) = promised.filter(|last| !self.holds(node, *last)) {
            let what = format!(
                "node {node} had acknowledged log index {index} of term {term}, and lost it in a crash"
            );
            self.record_violation("P9 acknowledged entries survive a crash", what);
        }
        if lost.vote {
            self.counts.record("unsynced vote lost");
        }
        if lost.entries > 0 {
            self.counts.record("unsynced entries lost");
        }
        if lost.torn {
            self.counts.record("high-water mark write torn");
        }
        if lost != Lost::default() {
            self.record_event(Event::LostWrites { node, lost });
        }
    }

    /// Returns whether a node's disk has the entry, in its log or in its snapshot.
    fn holds(&self, node: u64, (term, index): (u64, u64)) -> bool {
        let disk = &self.nodes[&node].storage.disk;
        snapshot_last_index(disk.get(Tree::Snap, HEAD)) >= Some(index)
            || self.entry_on_disk(node, index).is_some_and(|entry| entry.term == term)
    }

    /// Returns whether the entry would survive a power loss.
    fn holds_durably(&self, node: u64, last: (u64, u64)) -> bool {
        let disk = &self.nodes[&node].storage.disk;
        let key = last.1.to_be_bytes();
        snapshot_last_index(disk.durable(Tree::Snap, HEAD)) >= Some(last.1)
            || self.holds(node, last) && disk.durable(Tree::Log, &key) == disk.get(Tree::Log, &key)
    }

    fn note_vote(&mut self, node: u64, term: u64, for_node: u64) {
        let Some(entry) = self.nodes.get(&node) else { return };
        let vote = entry.storage.disk.durable(Tree::Meta, b"vote").map(|value| decode::vote(&value));
        // A node that follows the term's leader grants no other vote in that term.
        let covers_vote = |(on_record, to, leads): (u64, Option<u64>, bool)| {
            on_record > term || on_record == term && (leads || to == Some(for_node))
        };
        if !vote.is_some_and(covers_vote) {
            let what = format!("node {node} votes for {for_node} in term {term} before that is durable");
            self.record_violation("P9 votes and acknowledgements are durable", what);
        }
        let incarnation = self.nodes.get(&node).map(|entry| entry.incarnation.to_string());
        let recorded = self.group.members_ever.get(&node);
        // No incarnations are recorded before the first membership is committed.
        if let (Some(current), Some(recorded)) = (&incarnation, recorded)
            && current != recorded
        {
            let what =
                format!("node {node} was {recorded}; as {current} it votes for {for_node} in term {term}");
            self.record_violation("P9 a wiped node has no vote", what);
        }
        self.record_event(Event::Voted { node, term, for_node });
    }
}

fn snapshot_last_index(head: Option<Vec<u8>>) -> Option<u64> {
    head.and_then(|head| decode::last_in_snapshot(&head))
}
