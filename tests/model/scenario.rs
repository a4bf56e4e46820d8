//! The scenarios: the initial world of each exploration, and its limits.

use std::rc::Rc;

use quorate_core::{
    replicated::{
        RecoveryKind, State,
        state::{FEATURE_LEVEL, Rule},
    },
    structure::{Durability, desired::StoppedThreads},
};
use quorate_model::{
    policy::{DrainPolicy, Policy, PromotionRule},
    server::Flavor,
};

use crate::{
    memo,
    milestones::Milestone::{self, *},
    samples,
    servers::{GtidCounts, ProcessState, SERVERS, Server},
    world::{BASE_MS, History, NODES, Node, World},
};

/// An initial world and the limits for exploring it.
#[derive(Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// The kind of recovery to start.
    pub kind: RecoveryKind,
    pub flavor: Flavor,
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
    /// Whether A must not be promoted, so that B has to catch up from it.
    pub has_donor: bool,
    /// The replication threads that an operator has stopped on B.
    pub stopped: Option<StoppedThreads>,
    /// The maximum number of faults on one path.
    pub faults: u32,
    /// The maximum number of recoveries started on one path.
    pub starts: u32,
    /// The default maximum number of events on one path.
    pub depth: usize,
    /// Events to apply before the exploration, each selected by part of its description. They do not use up
    /// the fault budget.
    pub setup: &'static [&'static [&'static str]],
    /// The milestones that the exploration must reach.
    pub reaches: &'static [Milestone],
}

const BASE: Scenario = Scenario {
    name: "",
    kind: RecoveryKind::Failover,
    flavor: Flavor::MySql,
    primary: ProcessState::Dead,
    semi_sync: None,
    fencers: 1,
    unreplicated: 0,
    drain: DrainPolicy::Wait,
    drained: false,
    has_donor: false,
    stopped: None,
    faults: 1,
    starts: 1,
    depth: 12,
    setup: &[],
    reaches: &[RolledBack],
};

const SWITCHOVER: Scenario = Scenario { kind: RecoveryKind::Switchover, primary: ProcessState::Up, ..BASE };

const START: &[&str] = &["Start", "start_recovery"];
const DECIDE_FAILOVER: &[&str] =
    &["fence on p", "stop_receiver on a", "stop_receiver on b", "decide_promotion"];
const DECIDE_SWITCHOVER: &[&str] =
    &["read_facts on a", "read_facts on b", "make_read_only on p", "decide_promotion"];
const FAILED_DETACH: &[&str] = &["Pause", "detach on a"];
const REFUSED_TEST_WRITE: &str = "verify_write on a:3306 by node 1 (Permitted, term 1) is refused";
const FAILED_TEST_WRITE: &[&str] =
    &["Pause", "fence on p", "enable_semi_sync_source on a", REFUSED_TEST_WRITE];

pub const ALL: &[Scenario] = &[
    Scenario { name: "dead", unreplicated: 1, ..BASE },
    Scenario { name: "dead, drained", unreplicated: 1, drained: true, ..BASE },
    Scenario { name: "frozen, drained", primary: ProcessState::Frozen, drained: true, ..BASE },
    Scenario { name: "frozen", primary: ProcessState::Frozen, fencers: 2, ..BASE },
    Scenario { name: "frozen, semi-sync", primary: ProcessState::Frozen, semi_sync: Some(1), ..BASE },
    Scenario { name: "next candidate", drain: DrainPolicy::NextCandidate, ..BASE },
    Scenario { name: "forced", kind: RecoveryKind::Forced, primary: ProcessState::Frozen, ..BASE },
    Scenario { name: "switchover", ..SWITCHOVER },
    Scenario { name: "switchover, semi-sync", semi_sync: Some(1), ..SWITCHOVER },
    Scenario { name: "two in a row", primary: ProcessState::Frozen, starts: 2, ..BASE },
    Scenario {
        name: "an undo by another node, left behind",
        primary: ProcessState::Frozen,
        semi_sync: Some(1),
        starts: 2,
        setup: &[
            START,
            &[
                "stop_receiver on a:3306 by node 1 (Permitted, term 1) ends",
                "Cancel",
                "begin_undo of node 1",
                "stop_receiver on b:3306 by node 1 (Permitted, term 1) ends",
                "start_receiver on b:3306 by node 1 (Permitted, term 1) ends unknown",
                "node 1 is cut off",
                "node 2 is elected",
            ],
        ],
        depth: 7,
        reaches: &[],
        ..BASE
    },
    // With semi-sync, a promotion takes more events than the scenarios above explore.
    Scenario {
        name: "frozen, semi-sync, from the decision",
        primary: ProcessState::Frozen,
        semi_sync: Some(1),
        setup: &[START, DECIDE_FAILOVER],
        depth: 11,
        reaches: &[Succeeded],
        ..BASE
    },
    Scenario {
        name: "switchover, semi-sync, from the decision",
        semi_sync: Some(1),
        setup: &[START, DECIDE_SWITCHOVER],
        depth: 13,
        reaches: &[Succeeded, RolledBack],
        ..SWITCHOVER
    },
    Scenario {
        name: "take-back of a dead candidate",
        drain: DrainPolicy::NextCandidate,
        setup: &[
            START,
            DECIDE_FAILOVER,
            &["drain on a", "record_intent", "A dies", "detach on a"],
            FAILED_DETACH,
            FAILED_DETACH,
            FAILED_DETACH,
            FAILED_DETACH,
        ],
        depth: 9,
        reaches: &[TakenBack, NextCandidatePublished],
        ..BASE
    },
    Scenario {
        name: "take-back of a writable candidate, semi-sync",
        semi_sync: Some(1),
        drain: DrainPolicy::NextCandidate,
        setup: &[
            START,
            DECIDE_FAILOVER,
            &["drain on a", "enable_semi_sync_source on a", "point on b", "record_intent", "detach on a"],
            &["make_writable on a", REFUSED_TEST_WRITE, "point on b"],
            FAILED_TEST_WRITE,
            FAILED_TEST_WRITE,
            FAILED_TEST_WRITE,
            FAILED_TEST_WRITE,
        ],
        depth: 13,
        reaches: &[TakenBack, NextCandidatePublished],
        ..BASE
    },
    Scenario {
        name: "take-back of a switchover",
        setup: &[
            START,
            DECIDE_SWITCHOVER,
            &["drain on b", "record_intent", "stop_receiver on b", "SlowPause"],
        ],
        depth: 9,
        reaches: &[TakenBack, RolledBack],
        ..SWITCHOVER
    },
    Scenario {
        name: "donor",
        has_donor: true,
        setup: &[START, DECIDE_FAILOVER],
        depth: 11,
        reaches: &[CaughtUpFromDonor, DonorAbandoned, RolledBack],
        ..BASE
    },
    Scenario {
        name: "donor, semi-sync",
        has_donor: true,
        semi_sync: Some(1),
        setup: &[START, DECIDE_FAILOVER, &["drain on b", "apply_relay_log on a"]],
        depth: 11,
        reaches: &[CaughtUpFromDonor, RolledBack],
        ..BASE
    },
    Scenario {
        name: "stopped replica",
        drained: true,
        stopped: Some(StoppedThreads { receiver: true, applier: true }),
        setup: &[START],
        depth: 9,
        reaches: &[LeftAlone, RolledBack],
        ..BASE
    },
    Scenario {
        name: "stopped acker, MariaDB",
        flavor: Flavor::MariaDb,
        semi_sync: Some(1),
        stopped: Some(StoppedThreads { receiver: false, applier: true }),
        setup: &[START, &["fence on p"]],
        depth: 10,
        reaches: &[LeftAlone, RolledBack],
        ..BASE
    },
    Scenario {
        name: "fence check, MariaDB",
        flavor: Flavor::MariaDb,
        setup: &[START, DECIDE_SWITCHOVER],
        depth: 13,
        reaches: &[FenceCheckFailed, LateWritesRecorded, Succeeded, RolledBack],
        ..SWITCHOVER
    },
];

/// The number of transactions that P has replicated before the model starts.
const WRITTEN: u8 = 3;

impl Scenario {
    /// Returns the world in which the exploration starts.
    pub fn begin(&'static self, faults: u32) -> World {
        let mut world = self.first(u32::MAX);
        assert_eq!(world.state.value.feature_level, FEATURE_LEVEL, "the model checks the level that ships");
        for text in self.setup.concat() {
            let event = world.events().into_iter().find(|event| world.describe(*event).contains(text));
            let event = event.unwrap_or_else(|| panic!("{}: no enabled event matches {text:?}", self.name));
            world = world.after(event);
            assert!(world.violation.is_none(), "{}: {:?}", self.name, world.violation);
        }
        World { faults, ..world }
    }

    /// Returns the replication threads that an operator has stopped on a server.
    pub fn stopped_on(&self, server: usize) -> Option<StoppedThreads> {
        self.stopped.filter(|_| server == 2)
    }

    fn state(&self) -> State {
        let durability = match self.semi_sync {
            Some(acks) => Durability::SemiSync { acks, ackers: vec![samples::id(1), samples::id(2)] },
            None => Durability::Async,
        };
        let policy = Policy { drain_policy: self.drain, ..samples::policy() };
        let mut state = samples::state(self.flavor, policy, durability);
        let rule = Rule { rule: PromotionRule::MustNot, by: "model".into(), until_ms: None };
        state.rules.extend(self.has_donor.then(|| (samples::id(1), rule)));
        for cluster in state.clusters.values_mut() {
            cluster.desired.stopped.extend(self.stopped.map(|threads| (samples::id(2), threads)));
        }
        state
    }

    fn first(&'static self, faults: u32) -> World {
        let state = memo::state(self.state(), BASE_MS);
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
            reached: Vec::new(),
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
    /// is drained. B is like A if the policy is to try the next candidate, or if an operator has stopped it.
    /// Otherwise B has applied all it received, which in a failover is one transaction less.
    fn servers(&self) -> [Server; SERVERS] {
        let replica = Server {
            flavor: self.flavor,
            life: ProcessState::Up,
            read_only: true,
            source: Some(0),
            receives: true,
            applies: true,
            executed: GtidCounts([WRITTEN - u8::from(!self.drained), 0, 0]),
            received: GtidCounts([WRITTEN, 0, 0]),
            acks: None,
            persists_read_only: true,
        };
        let behind = self.kind != RecoveryKind::Switchover;
        let b = GtidCounts([if behind { WRITTEN - 1 } else { WRITTEN }, 0, 0]);
        let primary = Server {
            flavor: self.flavor,
            life: self.primary,
            read_only: false,
            source: None,
            receives: false,
            applies: true,
            executed: GtidCounts([WRITTEN + self.unreplicated, 0, 0]),
            received: GtidCounts::default(),
            acks: self.semi_sync,
            persists_read_only: self.kind == RecoveryKind::Switchover,
        };
        match (self.stopped, self.drain) {
            (Some(stopped), _) => [
                primary,
                replica,
                Server { receives: !stopped.receiver, applies: !stopped.applier, ..replica },
            ],
            (_, DrainPolicy::NextCandidate) => [primary, replica, replica],
            _ => [primary, replica, Server { executed: b, received: b, ..replica }],
        }
    }
}
