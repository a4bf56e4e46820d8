//! A leader to which a test sends verdicts.

use std::sync::Arc;

use super::fake_ports::FakePorts;
use crate::{
    actors,
    lead::leader::{LeaderHandle, Message},
};
use quorate_core::{analysis::Verdict, samples};

/// Node 1 as the leader of a group with one cluster.
pub struct TestLeader {
    pub fakes: Arc<FakePorts>,
    leader: LeaderHandle,
}

impl TestLeader {
    pub fn new() -> Self {
        let fakes = FakePorts::new();
        let leader = actors::start(fakes.ports()).leader;
        Self { fakes, leader }
    }

    /// Delivers a fresh verdict from `node` that the primary is dead.
    pub(crate) async fn report_dead(&self, node: u64, sequence: u64) {
        self.report(Verdict { sequence, ..samples::dead(node).verdict }).await;
    }

    /// Delivers a verdict that is dated now.
    pub async fn report(&self, verdict: Verdict) {
        let judged_ms = Some(self.fakes.ports().host.boottime_ms());
        self.leader.send(Message::Verdict { verdict, judged_ms }).await;
    }
}
