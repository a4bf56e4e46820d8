//! The `Log` port over the model log.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use quorate_core::replicated::{Change, Command, State};
use quorate_daemon::base::ports::Log;
use quorate_raft::{Committed, Leadership, Membership, NodeInfo, ProposeError, ReadError};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{Entry, EntryPayload, ReadRequester, Replica};
use crate::{
    fault::Point,
    world::{POISON, Sim, World},
};

/// [`Log`] of one process.
pub struct SimLog {
    sim: Sim,
    node: u64,
    boot: u64,
    incarnation: Arc<str>,
    answer_within: Duration,
    replica: Arc<Replica>,
}

impl SimLog {
    /// Creates the port for a node's current process.
    pub fn new(world: &World, node: u64) -> Self {
        let entry = &world.nodes[&node];
        let process = entry.process.as_ref().expect("it runs");
        Self {
            sim: world.handle.clone(),
            node,
            boot: process.boot,
            incarnation: entry.incarnation.clone(),
            answer_within: Duration::from_millis(world.group.timing.answer_ms()),
            replica: process.raft.replica.clone(),
        }
    }

    async fn read_index(&self) -> Result<u64, ReadError> {
        let (reply, answer) = oneshot::channel();
        let (node, boot) = (self.node, self.boot);
        let asked = self.sim.with(|world| world.request_read_index(node, boot, reply));
        let leader = asked?;
        match answer.await {
            Ok(Some(index)) => Ok(index),
            _ if leader == node => Err(ReadError::NoQuorum),
            _ => Err(ReadError::LeaderUnreachable { leader, what: "no read index".into() }),
        }
    }
}

impl Log for SimLog {
    fn node_id(&self) -> u64 {
        self.node
    }

    fn incarnation(&self) -> &str {
        &self.incarnation
    }

    fn with_state(&self, reader: &mut dyn FnMut(&State)) {
        reader(&self.replica.state.lock().expect(POISON));
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.replica.applied.subscribe()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.replica.leadership.subscribe()
    }

    fn leadership_now(&self) -> Leadership {
        self.replica.leadership.now()
    }

    fn applied_now(&self) -> u64 {
        self.replica.applied.now()
    }

    fn membership(&self) -> Membership {
        let config = self.replica.config.lock().expect(POISON);
        let info = |id: &u64, incarnation: &Arc<str>| NodeInfo {
            node_addr: format!("node{id}:1"),
            client_addr: format!("node{id}:2"),
            incarnation: incarnation.to_string(),
            datacenter: None,
        };
        Membership {
            voters: config.voters.keys().copied().collect(),
            nodes: config.voters.iter().map(|(id, i)| (*id, info(id, i))).collect(),
            ..Membership::default()
        }
    }

    fn propose(&self, term: u64, command: Command) -> BoxFuture<'_, Result<Committed, ProposeError>> {
        let deadline = Instant::now() + self.answer_within;
        async move {
            let (node, boot) = (self.node, self.boot);
            if let Some(held) = self.sim.with(|world| world.start_delay(node, &command)) {
                self.sim.clock().sleep(held).await;
            }
            let answer = self.sim.with(|world| world.propose(node, boot, term, command))?;
            let unknown = |what: &str| Err(ProposeError::Unknown { what: what.into() });
            match self.sim.clock().timeout_at(deadline, answer).await {
                Some(Ok(result)) => result,
                Some(Err(_)) => unknown("another leader's entry took its place"),
                None => unknown("no response in time"),
            }
        }
        .boxed()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>> {
        let deadline = Instant::now() + self.answer_within;
        async move {
            let clock = self.sim.clock();
            let index = clock.timeout_at(deadline, self.read_index()).await.ok_or(ReadError::NoQuorum)??;
            let mut applied = self.applied();
            let reached = clock.timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await;
            match reached {
                Some(Ok(_)) => Ok(index),
                _ => Err(ReadError::Behind { index, applied: self.replica.applied.now() }),
            }
        }
        .boxed()
    }
}

impl World {
    /// Returns how long a fault delays this proposal before it reaches Raft.
    fn start_delay(&mut self, node: u64, command: &Command) -> Option<Duration> {
        let hold = self.nodes.get_mut(&node)?.start_delay.as_mut()?;
        let is_held = matches!(command.change, Change::StartRecovery(_));
        hold.took_effect |= is_held;
        is_held.then(|| Duration::from_millis(hold.ms))
    }

    fn propose(
        &mut self,
        node: u64,
        boot: u64,
        term: u64,
        command: Command,
    ) -> Result<oneshot::Receiver<Result<Committed, ProposeError>>, ProposeError> {
        if !self.is_alive(node, boot) {
            return Err(ProposeError::Unknown { what: "this process is gone".into() });
        }
        let lease = self.group.timing.election_max_ms;
        let entry = &self.nodes[&node];
        let live = &entry.process.as_ref().expect("it lives").raft;
        if !live.leads() || entry.disk.term != term {
            return Err(ProposeError::NotLeader { leader: live.leader });
        }
        if self.last_quorum_contact(node) + lease < self.now {
            return Err(ProposeError::NoQuorum);
        }
        self.note_proposal(node, term, &command);
        if matches!(command.change, Change::StartRecovery(_)) {
            self.point_reached(Point::Proposed);
        }
        let (reply, answer) = oneshot::channel();
        let index = self.nodes[&node].disk.log.last().0 + 1;
        self.process(node).expect("it lives").raft.pending.insert(index, (term, reply));
        self.append_own(node, Entry { term, payload: EntryPayload::Command(command) });
        Ok(answer)
    }

    /// Requests a read index from the leader that this node knows, and returns that leader.
    fn request_read_index(
        &mut self,
        node: u64,
        boot: u64,
        reply: oneshot::Sender<Option<u64>>,
    ) -> Result<u64, ReadError> {
        if !self.is_alive(node, boot) {
            return Err(ReadError::Stopped { what: "this process is gone".into() });
        }
        let live = &mut self.process(node).expect("it lives").raft;
        if live.leads() {
            self.confirm_leadership(node, ReadRequester::Here(reply));
            return Ok(node);
        }
        let leader = live.leader.filter(|leader| *leader != node).ok_or(ReadError::NoLeader)?;
        live.last_read_id += 1;
        let id = live.last_read_id;
        live.read_requests.insert(id, reply);
        self.send(node, leader, move |world, to| {
            world.confirm_leadership(to, ReadRequester::Node { node, boot, id })
        });
        Ok(leader)
    }
}
