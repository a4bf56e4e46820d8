//! The scenarios: the initial world of each exploration, and its limits.

use std::rc::Rc;

use quorate::{
    core::{replicated::RecoveryKind, structure::Durability},
    model::policy::{DrainPolicy, Policy},
};

use crate::{
    memo, samples,
    servers::{GtidCounts, ProcessState, SERVERS, Server},
    world::{BASE_MS, History, NODES, Node, World},
};

/// An initial world and the limits for exploring it.
#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// The kind of recovery to start.
    pub kind: RecoveryKind,
    /// The initial state of the primary, P.
    pub primary: ProcessState,
    /// The number of acknowledgements that a commit waits for, if semi-sync is on.
    pub semi_sync: Option<u32>,
    /// The number of nodes that attempt the fence (1 or 2).
    pub fencers: usize,
    /// The number of transactions on P that no replica has received.
    pub unreplicated: u8,
    pub drain: DrainPolicy,
    /// Whether A has applied its relay log, so that a failover promotes it directly.
    pub drained: bool,
    /// The maximum number of faults on one path.
    pub faults: u32,
    /// The maximum number of recoveries started on one path.
    pub starts: u32,
    /// The default maximum number of events on one path.
    pub depth: usize,
    /// Events to apply before the exploration, each selected by part of its description. They do not use up
    /// the fault budget.
    pub setup: &'static [&'static str],
}

const BASE: Scenario = Scenario {
    name: "",
    kind: RecoveryKind::Failover,
    primary: ProcessState::Dead,
    semi_sync: None,
    fencers: 1,
    unreplicated: 0,
    drain: DrainPolicy::Wait,
    drained: false,
    faults: 1,
    starts: 1,
    depth: 12,
    setup: &[],
};

pub const ALL: &[Scenario] = &[
    Scenario { name: "dead", unreplicated: 1, ..BASE },
    Scenario { name: "dead, drained", unreplicated: 1, drained: true, ..BASE },
    Scenario { name: "frozen, drained", primary: ProcessState::Frozen, drained: true, ..BASE },
    Scenario { name: "frozen", primary: ProcessState::Frozen, fencers: 2, ..BASE },
    Scenario { name: "frozen, semi-sync", primary: ProcessState::Frozen, semi_sync: Some(1), ..BASE },
    Scenario { name: "next candidate", drain: DrainPolicy::NextCandidate, ..BASE },
    Scenario { name: "forced", kind: RecoveryKind::Forced, primary: ProcessState::Frozen, ..BASE },
    Scenario { name: "switchover", kind: RecoveryKind::Switchover, primary: ProcessState::Up, ..BASE },
    Scenario {
        name: "switchover, semi-sync",
        kind: RecoveryKind::Switchover,
        primary: ProcessState::Up,
        semi_sync: Some(1),
        ..BASE
    },
    Scenario { name: "two in a row", primary: ProcessState::Frozen, starts: 2, ..BASE },
    Scenario {
        name: "an undo by another node, left behind",
        primary: ProcessState::Frozen,
        semi_sync: Some(1),
        starts: 2,
        setup: &[
            "Start",
            "start_recovery of node 1",
            "stop_receiver on a:3306 by node 1 (Permitted, term 1) ends",
            "Cancel",
            "begin_undo of node 1",
            "stop_receiver on b:3306 by node 1 (Permitted, term 1) ends",
            "start_receiver on b:3306 by node 1 (Permitted, term 1) ends unknown",
            "node 1 is cut off",
            "node 2 is elected",
        ],
        depth: 7,
        ..BASE
    },
];

/// The number of transactions that P has replicated before the model starts.
const WRITTEN: u8 = 3;

impl Scenario {
    /// Returns the world in which the exploration starts.
    pub fn begin(&'static self, faults: u32) -> World {
        let mut world = self.first(self.setup.len() as u32);
        for text in self.setup {
            let event = world.events().into_iter().find(|event| world.describe(*event).contains(text));
            let event = event.unwrap_or_else(|| panic!("{}: no enabled event matches {text:?}", self.name));
            world = world.after(event);
            assert!(world.violation.is_none(), "{}: {:?}", self.name, world.violation);
        }
        World { faults, ..world }
    }

    fn first(&'static self, faults: u32) -> World {
        let durability = match self.semi_sync {
            Some(acks) => Durability::SemiSync { acks, ackers: vec![samples::id(1), samples::id(2)] },
            None => Durability::Async,
        };
        let policy = Policy { drain_policy: self.drain, ..samples::policy() };
        let state = memo::state(samples::state(policy, durability), BASE_MS);
        let node =
            |believes| Node { cut_off: false, leader_term: believes, applied: state.clone(), driver: None };
        let nodes: [Node; NODES] = [node(Some(1)), node(None)];
        World {
            scenario: self,
            now_ms: BASE_MS,
            index: 0,
            term: 1,
            leader: Some(0),
            pending: Vec::new(),
            nodes,
            servers: self.servers(),
            flights: Vec::new(),
            faults,
            starts: self.starts,
            retries: 1,
            history: History { acknowledged: self.acknowledged(), ..History::default() },
            violation: None,
            state: Rc::clone(&state),
        }
    }

    fn acknowledged(&self) -> GtidCounts {
        match self.semi_sync {
            Some(_) => GtidCounts([WRITTEN, 0, 0]),
            None => GtidCounts::default(),
        }
    }

    /// Returns the initial servers. A has received everything, and has one transaction left to apply unless it
    /// is drained. B is like A in the next-candidate scenario. Otherwise B has applied all it received, which in
    /// a failover is one transaction less.
    fn servers(&self) -> [Server; SERVERS] {
        let replica = Server {
            life: ProcessState::Up,
            read_only: true,
            source: Some(0),
            receives: true,
            executed: GtidCounts([WRITTEN - u8::from(!self.drained), 0, 0]),
            received: GtidCounts([WRITTEN, 0, 0]),
            acks: None,
            persists_read_only: true,
        };
        let behind = self.kind != RecoveryKind::Switchover;
        let b = GtidCounts([if behind { WRITTEN - 1 } else { WRITTEN }, 0, 0]);
        let primary = Server {
            life: self.primary,
            read_only: false,
            source: None,
            receives: false,
            executed: GtidCounts([WRITTEN + self.unreplicated, 0, 0]),
            received: GtidCounts::default(),
            acks: self.semi_sync,
            persists_read_only: self.kind == RecoveryKind::Switchover,
        };
        match self.drain {
            DrainPolicy::NextCandidate => [primary, replica, replica],
            _ => [primary, replica, Server { executed: b, received: b, ..replica }],
        }
    }
}
