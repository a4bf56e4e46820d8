//! A leader to which a test sends verdicts.

use std::sync::Arc;

use super::fake_ports::World;
use crate::{
    core::{analysis::Verdict, samples},
    daemon::{
        actors,
        leader::{LeaderHandle, Message},
    },
};

/// Node 1 as the leader of a group with one cluster.
pub struct Night {
    pub world: Arc<World>,
    leader: LeaderHandle,
}

impl Night {
    pub fn new() -> Self {
        let world = World::new();
        let leader = actors::start(world.ports()).leader;
        Self { world, leader }
    }

    /// Delivers a fresh verdict from `node` that the primary is dead.
    pub async fn calls_it_dead(&self, node: u64, sequence: u64) {
        self.says(Verdict { sequence, ..samples::dead(node).verdict }).await;
    }

    /// Delivers a verdict that is dated now.
    pub async fn says(&self, verdict: Verdict) {
        let judged_ms = Some(self.world.ports().host.boottime_ms());
        self.leader.tell(Message::Verdict { verdict, judged_ms }).await;
    }
}
