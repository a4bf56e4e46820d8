//! Faults in tier B: disk faults, partitions between nodes, and membership changes.

use super::{
    sim_disk::{Crash, DiskFault},
    trap::Trigger,
};
use crate::{
    fault::{NodeSelector, Undo},
    net::{Endpoint, Select},
    world::World,
};

/// A fault, or an operator's change to the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftFault {
    /// The node's machine loses its power; it starts again at the end.
    PowerOff(NodeSelector),
    /// The node's machine loses power during its next sync.
    PowerOffInSync(NodeSelector),
    /// An election is triggered, and the first node to sync its vote loses power during that sync.
    PowerOffInVote(NodeSelector),
    /// The node is killed during its next sync and restarted at once. It loses power after acknowledging this
    /// many appends.
    KillThenPowerOff(NodeSelector, u64),
    /// All machines of the group lose their power at once.
    PowerOffAll,
    /// The node's syncs fail, so it stops, and stops again after every restart.
    DiskErrors(NodeSelector),
    /// The node's disk is full.
    DiskFull(NodeSelector),
    /// The node's disk is nearly full, so it should give up leadership.
    DiskLow(NodeSelector),
    /// Every node's syncs take this many milliseconds longer, and leadership is transferred to the node meanwhile.
    SlowDisks(NodeSelector, u64),
    /// Two nodes do not reach each other; others reach both.
    CutBoth(NodeSelector, NodeSelector),
    /// Only this node can reach the leader.
    Bridge(NodeSelector),
    /// The node can receive but not send.
    Mute(NodeSelector),
    /// The node can send but not receive.
    Deaf(NodeSelector),
    /// Leadership is transferred to the node.
    HandOver(NodeSelector),
    /// A learner is added, and removed at the end.
    AddLearner,
    /// A voter is added, and removed at the end.
    AddVoter,
    /// The node is replaced by a new one.
    Replace(NodeSelector),
    /// A node loses its directory and comes back under its old id; at the end it is replaced under a new one.
    Wipe(NodeSelector),
}

impl World {
    /// Injects a fault. Returns `None` if it has no target.
    pub fn inject_raft_fault(&mut self, fault: RaftFault) -> Option<Undo> {
        use RaftFault::{
            AddLearner, AddVoter, Bridge, CutBoth, Deaf, DiskErrors, DiskFull, DiskLow, HandOver,
            KillThenPowerOff, Mute, PowerOff, PowerOffAll, PowerOffInSync, PowerOffInVote, Replace,
            SlowDisks, Wipe,
        };
        match fault {
            PowerOff(who) => self.power_off(vec![self.select_node(who)?]),
            KillThenPowerOff(who, acks) => {
                let node = self.select_node(who)?;
                Some(self.lay_trap(Trigger::Killed(node, acks)))
            }
            PowerOffInSync(who) => {
                let node = self.select_node(who)?;
                Some(self.lay_trap(Trigger::Sync(node)))
            }
            PowerOffInVote(to) => {
                let to = self.select_node(to)?;
                let undo = self.lay_trap(Trigger::Vote);
                self.transfer_leadership(to);
                Some(undo)
            }
            PowerOffAll => self.power_off(self.nodes.keys().copied().collect()),
            DiskErrors(who) => self.inject_disk_fault(who, DiskFault::Errors),
            DiskFull(who) => self.inject_disk_fault(who, DiskFault::Full),
            DiskLow(who) => self.inject_disk_fault(who, DiskFault::Low),
            SlowDisks(to, ms) => {
                let to = self.select_node(to)?;
                self.nodes.values_mut().for_each(|node| node.extra_sync_ms += ms);
                let slowed: Vec<u64> = self.nodes.keys().copied().collect();
                self.transfer_leadership(to);
                Some(effective_undo(move |world| {
                    for (_, node) in world.nodes.iter_mut().filter(|(id, _)| slowed.contains(id)) {
                        node.extra_sync_ms = node.extra_sync_ms.saturating_sub(ms);
                    }
                }))
            }
            CutBoth(..) | Bridge(_) | Mute(_) | Deaf(_) => self.cut_nodes(fault),
            HandOver(who) => {
                let to = self.select_node(who)?;
                self.transfer_leadership(to).then(|| effective_undo(|_| {}))
            }
            AddLearner => self.add_temporary_node(false),
            AddVoter => self.add_temporary_node(true),
            Replace(who) => {
                let old = self.select_node(who)?;
                self.begin_change().then_some(())?;
                self.replace(old);
                Some(effective_undo(|_| {}))
            }
            Wipe(who) => {
                let node = self.select_node(who)?;
                self.begin_change().then_some(())?;
                self.wipe(node);
                Some(effective_undo(move |world| world.replace(node)))
            }
        }
    }

    fn power_off(&mut self, nodes: Vec<u64>) -> Option<Undo> {
        let mut off = Vec::new();
        for node in nodes {
            if self.end_process(node, Crash::Power) {
                off.push(node);
            }
        }
        (!off.is_empty()).then(|| {
            effective_undo(move |world| {
                for node in off {
                    world.start_node(node);
                }
            })
        })
    }

    fn inject_disk_fault(&mut self, selector: NodeSelector, fault: DiskFault) -> Option<Undo> {
        let node = self.select_node(selector)?;
        let disk = self.nodes.get(&node)?.storage.disk.clone();
        disk.fault().is_none().then_some(())?;
        disk.set_fault(Some(fault));
        Some(Box::new(move |_| disk.set_fault(None)))
    }

    fn cut_nodes(&mut self, fault: RaftFault) -> Option<Undo> {
        let one = |id: u64| Select::One(Endpoint::Node(id));
        let links = match fault {
            RaftFault::CutBoth(a, b) => {
                let (a, b) = (self.select_node(a)?, self.select_node(b)?);
                vec![(one(a), one(b)), (one(b), one(a))]
            }
            RaftFault::Bridge(who) => {
                let (leader, bridge) = (self.leader()?, self.select_node(who)?);
                let others = self.nodes.keys().filter(|id| **id != leader && **id != bridge);
                others.flat_map(|id| [(one(*id), one(leader)), (one(leader), one(*id))]).collect()
            }
            RaftFault::Mute(who) => vec![(one(self.select_node(who)?), Select::Nodes)],
            RaftFault::Deaf(who) => vec![(Select::Nodes, one(self.select_node(who)?))],
            other => unreachable!("{other:?} cuts nothing"),
        };
        Some(self.cut(links))
    }

    /// Adds a node for the duration of the fault.
    fn add_temporary_node(&mut self, vote: bool) -> Option<Undo> {
        let beside = self.leader()?;
        self.begin_change().then_some(())?;
        let new = self.new_node(beside);
        self.add_node(new, vote);
        Some(effective_undo(move |world| world.remove_node(new)))
    }
}

/// Wraps an action as the reversal of a fault that always counts as effective.
fn effective_undo(undo: impl FnOnce(&mut World) + Send + 'static) -> Undo {
    Box::new(move |world| {
        undo(world);
        true
    })
}
