//! Power losses that are triggered at critical moments: while a vote or an entry is being synced, or just
//! after it was acknowledged.

use super::sim_disk::Crash;
use crate::{fault::Undo, world::World};

/// The trigger of a trap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// The power fails during this node's next sync.
    Sync(u64),
    /// The power fails during the next sync of a vote on any node.
    Vote,
    /// The node is killed during its next sync and restarted. The power fails after it has acknowledged this
    /// many appends.
    Killed(u64, u64),
    /// The second phase of `Killed`: the node and the number of acknowledgements left.
    Acknowledged(u64, u64),
    /// The trap has fired.
    Sprung,
}

/// A power loss that waits for its trigger.
pub struct Trap {
    number: u64,
    trigger: Trigger,
    /// The node that the trap hit.
    caught: Option<u64>,
}

impl World {
    /// Sets a trap. Reverting it restarts the node that it hit.
    pub(super) fn lay_trap(&mut self, trigger: Trigger) -> Undo {
        let number = self.traps.last().map_or(0, |trap| trap.number) + 1;
        self.traps.push(Trap { number, trigger, caught: None });
        Box::new(move |world| {
            let at = world.traps.iter().position(|trap| trap.number == number);
            let trap = world.traps.remove(at.expect("a trap is taken away once"));
            if let Some(node) = trap.caught {
                world.start_node(node);
            }
            trap.caught.is_some()
        })
    }

    /// Handles the start of a sync that will take `took_ms`.
    pub(super) fn sync_began(&mut self, node: u64, boot: u64, vote: bool, took_ms: u64) {
        let matches_node = |trap: &&mut Trap| match trap.trigger {
            Trigger::Sync(target) | Trigger::Killed(target, _) => target == node,
            Trigger::Vote => vote,
            Trigger::Acknowledged(..) | Trigger::Sprung => false,
        };
        let Some(trap) = self.traps.iter_mut().find(matches_node) else { return };
        trap.caught = Some(node);
        let (number, was) = (trap.number, std::mem::replace(&mut trap.trigger, Trigger::Sprung));
        let after_ms = self.rng.range(0, took_ms + 2);
        self.after(after_ms, move |world| {
            if !world.is_alive(node, boot) {
                return;
            }
            let Trigger::Killed(_, acks) = was else {
                world.end_process(node, Crash::Power);
                return;
            };
            world.kill_node(node);
            world.start_node(node);
            if let Some(trap) = world.traps.iter_mut().find(|trap| trap.number == number) {
                trap.trigger = Trigger::Acknowledged(node, acks);
            }
        });
    }

    /// Handles a node's acknowledgement of an append.
    pub(super) fn append_acknowledged(&mut self, node: u64) {
        let matches_node =
            |trap: &&mut Trap| matches!(trap.trigger, Trigger::Acknowledged(target, _) if target == node);
        let Some(trap) = self.traps.iter_mut().find(matches_node) else { return };
        let Trigger::Acknowledged(_, left) = &mut trap.trigger else { return };
        *left = left.saturating_sub(1);
        if *left == 0 {
            trap.trigger = Trigger::Sprung;
            self.after(1, move |world| {
                world.end_process(node, Crash::Power);
            });
        }
    }
}
