//! Tier B: the product's own Raft. openraft and all of `src/raft`, from the storage trait to the gRPC
//! service, run over a simulated disk, network and process (`quorate_raft::ports`). Only sled, TCP and
//! threads are replaced.
//!
//! | file | role |
//! |---|---|
//! | `sim_disk` | the disk: what is written, what is durable, and what survives a crash |
//! | `base` | sled, the high-water mark file and the sync thread, over that disk |
//! | `wire`, `call`, `body` | TCP and HTTP/2 between nodes |
//! | `boot` | the daemon: opens Raft, starts the actors, and restarts when Raft stops |
//! | `port` | the actors' `Log` port, instrumented for the checkers |
//! | `inspector`, `decode` | read disks and responses for the checkers |
//! | `members`, `fault` | membership changes; disk and network faults |
//! | `trap` | power losses triggered at critical moments |

mod base;
mod body;
mod boot;
mod call;
mod decode;
pub mod fault;
mod inspector;
mod members;
mod port;
mod sim_disk;
mod trap;
mod wire;

use std::{collections::BTreeMap, sync::Arc};

use quorate_core::replicated::State;
use quorate_raft::{GrpcService, Raft, ports::Tree};

pub use self::{
    boot::begin,
    call::Calls,
    members::Members,
    sim_disk::{Crash, Lost, SimulatedDisk},
    trap::Trap,
    wire::Wires,
};
use super::world::{POISON, World};

/// Which Raft implementation the nodes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Tier {
    /// The model log (`raft`).
    #[default]
    A,
    /// The product's Raft.
    B,
}

impl Tier {
    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Tier::A => "a",
            Tier::B => "b",
        }
    }
}

/// A node's persistent state in tier B.
#[derive(Default)]
pub struct Storage {
    pub disk: Arc<SimulatedDisk>,
    /// The members that the node last knew, with their incarnations.
    known: BTreeMap<u64, String>,
    /// The highest term and index that the node has acknowledged to a leader.
    acknowledged: Option<(u64, u64)>,
}

/// A process's open Raft instance.
pub struct Member {
    /// The product's handle.
    pub raft: Raft,
    service: GrpcService,
    /// The process in which the gRPC service runs.
    process: Option<Arc<dyn quorate_raft::ports::Process>>,
    /// The highest applied index that the inspector has processed for this process.
    inspected_index: Option<u64>,
    /// The latest term in which the node was seen as the leader.
    led_term: u64,
}

impl World {
    /// Returns whether `node` knows `other` as a member with that incarnation.
    pub fn admits(&self, node: u64, other: u64, incarnation: &str) -> bool {
        match (self.tier, self.nodes.get(&node)) {
            (Tier::A, Some(entry)) => {
                entry.disk.config().voters.get(&other).is_some_and(|recorded| **recorded == *incarnation)
            }
            _ => self.known_members(node).get(&other).is_some_and(|recorded| recorded == incarnation),
        }
    }

    /// Returns the members that a node knows, with their incarnations.
    pub fn known_members(&self, node: u64) -> BTreeMap<u64, String> {
        let Some(entry) = self.nodes.get(&node) else { return BTreeMap::new() };
        match (self.tier, entry.process.as_ref().and_then(|process| process.member.as_ref())) {
            (Tier::A, _) => entry.disk.config().named(),
            (Tier::B, Some(member)) => member.members(),
            (Tier::B, None) => entry.storage.known.clone(),
        }
    }

    /// Returns a node's applied index, or 0 if it is down.
    pub fn applied(&self, node: u64) -> u64 {
        let process = self.nodes.get(&node).and_then(|entry| entry.process.as_ref());
        match (self.tier, process) {
            (Tier::A, Some(process)) => process.raft.applied(),
            (Tier::B, Some(process)) => process.member.as_ref().map_or(0, Member::applied),
            (_, None) => 0,
        }
    }

    /// Reads the applied state of a running node.
    pub fn read_state<T>(&self, node: u64, reader: impl FnOnce(&State) -> T) -> Option<T> {
        let process = self.nodes.get(&node)?.process.as_ref()?;
        match self.tier {
            Tier::A => Some(reader(&process.raft.replica.state.lock().expect(POISON))),
            Tier::B => process.member.as_ref().map(|member| member.raft.read(reader)),
        }
    }

    /// Returns the live node that considers itself the leader in the highest term.
    pub fn leader(&self) -> Option<u64> {
        let term = |id: &u64| self.leads_in(*id);
        self.nodes.keys().filter_map(|id| Some((term(id)?, *id))).max().map(|(_, id)| id)
    }

    /// Returns the term in which a node considers itself the leader.
    fn leads_in(&self, node: u64) -> Option<u64> {
        let entry = &self.nodes[&node];
        let process = entry.process.as_ref()?;
        match self.tier {
            Tier::A => process.raft.leads().then_some(entry.disk.term),
            Tier::B => {
                let now = *process.member.as_ref()?.raft.leadership().borrow();
                now.is_leader.then_some(now.term)
            }
        }
    }
}

impl Storage {
    /// Returns the term of the stored vote, or 0 if there is none.
    pub fn term_on_disk(&self) -> u64 {
        self.disk.get(Tree::Meta, b"vote").map_or(0, |value| decode::vote(&value).0)
    }
}

impl Member {
    fn members(&self) -> BTreeMap<u64, String> {
        let nodes = self.raft.membership().nodes;
        nodes.into_iter().map(|(id, info)| (id, info.incarnation)).collect()
    }

    fn applied(&self) -> u64 {
        *self.raft.applied().borrow()
    }
}
