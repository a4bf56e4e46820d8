//! Operators' changes to the group in tier B: initializing it, adding, removing and replacing nodes, and
//! transferring leadership. Like `quorate nodes`, they call the product on the leader. Membership changes are
//! retried until they succeed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use quorate_raft::{ChangeError, InitError, Membership, NodeInfo, Raft};

use crate::{
    host::Tasks,
    net::Endpoint,
    node::Node,
    world::{Sim, World},
};

const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// Attempts before an operator gives up.
const TRIES: u32 = 300;

/// Operators' changes of the group.
#[derive(Default)]
pub struct Members {
    /// Whether a change is in progress. Only one runs at a time.
    busy: bool,
    /// The highest node id so far. Ids are never reused, not even a learner's.
    newest: u64,
}

/// One attempt at a membership change.
type MembershipChange = Box<dyn for<'a> Fn(&'a Raft) -> BoxFuture<'a, Result<(), ChangeError>> + Send + Sync>;

impl World {
    /// Runs the equivalent of `quorate nodes init` on the first node as soon as all nodes are up.
    pub fn make_group(&mut self) {
        let sim = self.handle.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(RETRY_INTERVAL / 10).await;
                let Some(all) = sim.try_with(|world| world.initial_members()) else { return };
                let Some((first, members)) = all else { continue };
                match first.init(members).await {
                    Ok(()) => return,
                    // A fault made a node unreachable and nothing was changed, so the operator retries.
                    Err(InitError::Unreachable { .. }) => {}
                    Err(error) => panic!("cannot initialize the group: {error}"),
                }
            }
        });
    }

    fn initial_members(&mut self) -> Option<(Raft, BTreeMap<u64, NodeInfo>)> {
        let raft = |node: &Node| Some(node.process.as_ref()?.member.as_ref()?.raft.clone());
        let all: Option<Vec<Raft>> = self.nodes.values().map(raft).collect();
        let all = all?;
        let members = all.iter().map(|raft| (raft.node_id(), raft.own_info())).collect();
        Some((all.into_iter().next()?, members))
    }

    /// Reserves the right to change the membership. Returns `false` if another change is in progress.
    pub(super) fn begin_change(&mut self) -> bool {
        !std::mem::replace(&mut self.members.busy, true)
    }

    /// Starts a node that is not yet a member, in the same datacenter as `beside`.
    pub(super) fn new_node(&mut self, beside: u64) -> u64 {
        let newest = self.nodes.keys().max().copied().unwrap_or_default().max(self.members.newest);
        self.members.newest = newest + 1;
        let new = newest + 1;
        let snapshot_every = self.nodes[&beside].snapshot_every;
        self.nodes.insert(new, Node::new(format!("i{new}"), snapshot_every));
        let datacenter = self.net.datacenter(Endpoint::Node(beside));
        self.net.set_datacenter(Endpoint::Node(new), datacenter);
        self.start_node(new);
        new
    }

    /// Replaces `old` with a new node.
    pub(super) fn replace(&mut self, old: u64) {
        let new = self.new_node(old);
        let info = self.info(new);
        let change: MembershipChange = Box::new(move |raft| {
            let info = info.clone();
            Box::pin(async move {
                let members = settled(raft).await?;
                match (members.voters.contains(&new), members.nodes.contains_key(&old)) {
                    (true, false) => Ok(()),
                    (true, true) => raft.remove(old).await,
                    (false, _) => raft.replace(old, new, info).await,
                }
            })
        });
        self.change_on_leader(format!("replace node {old} by {new}"), change, move |world, done| {
            if done {
                world.counts.record("node replaced");
                world.retire_node(old);
            }
            world.members.busy = false;
        });
    }

    /// Adds a new node as a learner or a voter.
    pub(super) fn add_node(&mut self, new: u64, vote: bool) {
        let info = self.info(new);
        let change: MembershipChange = Box::new(move |raft| {
            let info = info.clone();
            Box::pin(async move {
                let members = settled(raft).await?;
                if !members.nodes.contains_key(&new) {
                    raft.add_learner(new, info).await?;
                }
                match vote && !members.voters.contains(&new) {
                    true => raft.make_voter(new).await,
                    false => Ok(()),
                }
            })
        });
        self.change_on_leader(format!("add node {new} (voter: {vote})"), change, move |world, done| {
            if done {
                world.counts.record(if vote { "voter added" } else { "learner added" });
            }
        });
    }

    /// Removes a node permanently.
    pub(super) fn remove_node(&mut self, node: u64) {
        let change: MembershipChange = Box::new(move |raft| {
            Box::pin(async move {
                match settled(raft).await?.nodes.contains_key(&node) {
                    true => raft.remove(node).await,
                    false => Ok(()),
                }
            })
        });
        self.change_on_leader(format!("remove node {node}"), change, move |world, done| {
            if done {
                world.counts.record("node removed");
                world.retire_node(node);
            }
            world.members.busy = false;
        });
    }

    /// Starts a leadership transfer, and returns whether it was started.
    pub(super) fn transfer_leadership(&mut self, to: u64) -> bool {
        let Some(leader) = self.leader().filter(|leader| *leader != to) else { return false };
        let Some((tasks, raft)) = self.raft_of_leader(leader) else { return false };
        let sim = self.handle.clone();
        tokio::spawn(async move {
            let end = tasks.serve(raft.transfer_leader(to)).await.unwrap_or_else(lost);
            sim.try_with(|world| {
                match &end {
                    Ok(()) => world.counts.record("leadership transferred"),
                    Err(_) => world.counts.record("leadership transfer failed"),
                }
                world.log_message(format!("leadership transfer to node {to}: {end:?}"));
            });
        });
        true
    }

    fn info(&self, node: u64) -> NodeInfo {
        NodeInfo {
            node_addr: format!("node{node}:1"),
            client_addr: format!("node{node}:2"),
            incarnation: self.nodes[&node].incarnation.to_string(),
            datacenter: None,
        }
    }

    fn raft_of_leader(&self, leader: u64) -> Option<(Arc<Tasks>, Raft)> {
        let process = self.nodes.get(&leader)?.process.as_ref()?;
        Some((process.tasks.clone(), process.member.as_ref()?.raft.clone()))
    }

    fn retire_node(&mut self, node: u64) {
        self.kill_node(node);
        self.nodes.remove(&node);
    }

    /// Retries a change on the current leader, and then calls `after` with whether it succeeded.
    fn change_on_leader(
        &mut self,
        what: String,
        change: MembershipChange,
        after: impl FnOnce(&mut World, bool) + Send + 'static,
    ) {
        let sim = self.handle.clone();
        tokio::spawn(async move {
            let done = retry_on_leader(&sim, &what, change).await;
            sim.try_with(|world| after(world, done));
        });
    }
}

/// Returns the membership if it is committed and no change is in progress.
async fn settled(raft: &Raft) -> Result<Membership, ChangeError> {
    let members = raft.membership();
    raft.read_barrier().await.map_err(|_| ChangeError::NoQuorum)?;
    match members.changing || members != raft.membership() {
        true => Err(ChangeError::Busy),
        false => Ok(members),
    }
}

/// Returns the error for a request whose node was killed.
fn lost() -> Result<(), ChangeError> {
    Err(ChangeError::Unknown { what: "the connection was lost".to_owned() })
}

async fn retry_on_leader(sim: &Sim, what: &str, change: MembershipChange) -> bool {
    for _ in 0..TRIES {
        tokio::time::sleep(RETRY_INTERVAL).await;
        let leader = sim.try_with(|world| {
            let leader = world.leader().filter(|leader| world.runs(*leader))?;
            world.raft_of_leader(leader)
        });
        let Some(leader) = leader else { return false };
        let Some((tasks, raft)) = leader else { continue };
        match tasks.serve(change(&raft)).await.unwrap_or_else(lost) {
            Ok(()) => {
                sim.try_with(|world| world.log_message(format!("operator: {what}: done")));
                return true;
            }
            Err(error) => {
                sim.try_with(|world| world.log_message(format!("operator: {what}: {error}")));
            }
        }
    }
    false
}
