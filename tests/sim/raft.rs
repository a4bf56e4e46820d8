//! The model log: a small Raft implementation that replaces openraft in tier A. It gives the actors the same
//! guarantees and failure modes (late, lost or unknown proposals) at a hundredth of the cost.
//!
//! Lost unsynced writes, joint consensus and chunked snapshots are left to tier B.

mod disk;
mod elect;
mod members;
mod port;
mod replicate;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use quorate_core::replicated::{Outcome, State};
use quorate_raft::{Committed, Leadership, ProposeError, SnapshotImage};
use tokio::sync::oneshot;

pub use self::{
    disk::{Config, Disk, Entry, EntryPayload, Snapshot},
    port::SimLog,
};
use super::{trace::Event, watched::Watched, world::World};

/// Raft timings, matching the product's profiles.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Heartbeat interval.
    pub heartbeat_ms: u64,
    /// Maximum election timeout. The minimum is half of it.
    pub election_max_ms: u64,
}

impl Timing {
    /// Returns the timeout after which a proposal's outcome is unknown and a read barrier fails.
    pub fn answer_ms(self) -> u64 {
        self.election_max_ms * 5
    }

    /// Returns whether these are the timings of the `lan` profile rather than `wan`.
    pub fn is_lan(self) -> bool {
        self == Self::default()
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_max_ms: 400 }
    }
}

/// The simulation's global view of the Raft group.
#[derive(Default)]
pub struct Group {
    pub timing: Timing,
    /// The committed entries, which never change.
    pub committed: Vec<Arc<Entry>>,
    /// The state that the committed entries produce.
    pub state: State,
    /// The leader of each term.
    pub leaders: BTreeMap<u64, u64>,
    /// Every incarnation that was ever a member, by id.
    pub members_ever: BTreeMap<u64, String>,
    /// Log index of the first entry in `committed`.
    pub first: u64,
    /// Highest index that was acknowledged to a proposer.
    pub acknowledged: u64,
}

/// The part of a node's Raft state that its actors read directly.
pub struct Replica {
    /// The state as applied here.
    pub state: Mutex<State>,
    /// The applied index.
    pub applied: Watched<u64>,
    pub leadership: Watched<Leadership>,
    /// Newest membership in the log.
    pub config: Mutex<Config>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Follower,
    Candidate,
    Leader,
}

/// A leader's replication progress for one follower.
#[derive(Debug, Clone, Default)]
struct Progress {
    matched: u64,
    next: u64,
    acked_seq: u64,
    acked_ms: u64,
    snapshot_ms: Option<u64>,
}

/// The requester of a read index.
enum ReadRequester {
    Here(oneshot::Sender<Option<u64>>),
    Node { node: u64, boot: u64, id: u64 },
}

struct Barrier {
    seq: u64,
    index: u64,
    requester: ReadRequester,
}

type Answer = oneshot::Sender<Result<Committed, ProposeError>>;

/// A node's volatile Raft state.
pub struct VolatileState {
    /// State shared with the node's actors.
    pub replica: Arc<Replica>,
    role: Role,
    leader: Option<u64>,
    commit: u64,
    applied: u64,
    applying: bool,
    /// When the node last received a message from a leader.
    last_contact_ms: u64,
    election_at: u64,
    timer_armed: bool,
    votes: BTreeSet<u64>,
    /// Whether the current election is a pre-vote.
    is_pre_vote: bool,
    peers: BTreeMap<u64, Progress>,
    seq: u64,
    /// Log index of this leader's first entry.
    first_own_index: u64,
    barriers: Vec<Barrier>,
    /// Read index requests that await the leader's response, by id.
    read_requests: BTreeMap<u64, oneshot::Sender<Option<u64>>>,
    last_read_id: u64,
    /// Proposals that await their commit, by log index, each with its term.
    pending: BTreeMap<u64, (u64, Answer)>,
}

impl VolatileState {
    /// Restores the state after a restart from the snapshot. Later entries are not yet known to be committed.
    pub fn restore(disk: &Disk, now: u64) -> Self {
        let (state, applied) = match &disk.snapshot {
            Some(snapshot) => (decode(&snapshot.bytes), snapshot.index),
            None => (State::default(), 0),
        };
        let leadership = Leadership { term: disk.term, leader: None, is_leader: false };
        let replica = Replica {
            state: Mutex::new(state),
            applied: Watched::new(applied),
            leadership: Watched::new(leadership),
            config: Mutex::new(disk.config().clone()),
        };
        Self {
            replica: Arc::new(replica),
            role: Role::Follower,
            leader: None,
            commit: applied,
            applied,
            applying: false,
            last_contact_ms: now,
            election_at: 0,
            timer_armed: false,
            votes: BTreeSet::new(),
            is_pre_vote: false,
            peers: BTreeMap::new(),
            seq: 0,
            first_own_index: 0,
            barriers: Vec::new(),
            read_requests: BTreeMap::new(),
            last_read_id: 0,
            pending: BTreeMap::new(),
        }
    }

    /// Returns whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the number of pending proposals.
    fn proposals(&self) -> usize {
        self.pending.len()
    }

    /// Index of the last entry applied.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Describes the Raft state, for debugging a stuck run.
    pub fn describe(&self, disk: &Disk) -> String {
        let peer = |(id, p): (&u64, &Progress)| format!("{id}: matched {}, next {}", p.matched, p.next);
        let peers: Vec<String> = self.peers.iter().map(peer).collect();
        let (last, base) = (disk.log.last(), disk.log.base());
        format!(
            "{:?} in term {}, log from {base} to {last:?}, commit {}, applied {}, {} barriers; {}",
            self.role,
            disk.term,
            self.commit,
            self.applied,
            self.barriers.len(),
            peers.join("; ")
        )
    }
}

fn encode(state: &State) -> Vec<u8> {
    SnapshotImage::from_state(state.clone(), BTreeMap::new()).encode().expect("the state serialises").to_vec()
}

fn decode(bytes: &[u8]) -> State {
    SnapshotImage::decode(bytes).expect("what was encoded decodes").state
}

impl Group {
    /// Returns the index of the next entry to be committed. The model log counts from 1, openraft from 0.
    pub fn next_index(&self) -> u64 {
        self.first + self.committed.len() as u64
    }

    /// Returns a committed entry.
    pub fn entry(&self, index: u64) -> Option<&Arc<Entry>> {
        self.committed.get(index.checked_sub(self.first)? as usize)
    }
}

impl World {
    /// Records an entry that a model log node is applying, or checks it against the one already recorded.
    fn note_model_committed(&mut self, index: u64, entry: &Arc<Entry>) {
        match self.group.entry(index) {
            Some(before) => assert!(
                Arc::ptr_eq(before, entry),
                "the model log lost committed entry {index}: a bug in the harness"
            ),
            None => self.note_committed(index, entry),
        }
    }

    /// Adds a committed entry to the global view and applies it.
    pub fn note_committed(&mut self, index: u64, entry: &Arc<Entry>) {
        assert_eq!(index, self.group.next_index(), "entries are committed in order");
        self.group.committed.push(entry.clone());
        let outcome = apply(&mut self.group.state, index, entry);
        if let EntryPayload::Config(config) = &entry.payload {
            self.group.members_ever.extend(config.named());
        }
        self.record_event(Event::Committed { index, entry: entry.clone(), outcome });
    }
}

/// Applies one entry, as the product's state machine does.
fn apply(state: &mut State, index: u64, entry: &Entry) -> Option<Outcome> {
    match &entry.payload {
        EntryPayload::Blank => None,
        EntryPayload::Command(command) => Some(state.apply_entry(index, command)),
        EntryPayload::Config(config) => {
            state.set_voters(config.named());
            None
        }
    }
}
