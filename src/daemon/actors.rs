//! Creates a node's tasks from its ports and connects them to each other. The daemon and the simulation both
//! start nodes here.

use std::sync::Arc;

use tokio::sync::mpsc;

use crate::{
    act::{fencer::Fencer, isolation},
    base::{context::NodeContext, ports::Ports},
    exchange::{peer::PeerHandler, reporter},
    lead::{
        leader::{self, LeaderHandle},
        procedure,
        role_changes::RoleChanges,
    },
    observe::{
        discovery::Discovery,
        observer::{self, ObserverHandle},
    },
};

/// Capacity of the channel from the observer to the reporter.
const OBSERVER_EVENT_CAPACITY: usize = 1_024;

/// Handles to a node's running tasks. The simulation can stop the tasks through [`crate::base::ports::Host::task`].
#[derive(Clone)]
pub struct Actors {
    /// The context that all tasks share.
    pub context: NodeContext,
    /// The task that probes servers and forms verdicts.
    pub observer: ObserverHandle,
    /// The task that starts and executes recoveries while this node is the leader.
    pub leader: LeaderHandle,
    /// The crawler that finds servers which are not on record yet.
    pub discovery: Arc<Discovery>,
    /// The handler of requests from other nodes.
    pub peer_handler: PeerHandler,
}

/// Starts all tasks of a node.
pub fn start(ports: Ports) -> Actors {
    let context = NodeContext::new(ports.clone());
    context.start(context.group.clone().follow_log());
    let discovery = Arc::new(Discovery::new(ports));
    let (event_sender, event_receiver) = mpsc::channel(OBSERVER_EVENT_CAPACITY);
    let observer = observer::observe(context.clone(), event_sender);
    let leader = leader::lead(context.clone(), observer.clone());
    reporter::report(context.clone(), leader.clone(), Fencer::new(context.clone()), event_receiver);
    isolation::watch(context.clone(), observer.clone());
    procedure::start(RoleChanges {
        node: context.clone(),
        observer: observer.clone(),
        leader: leader.clone(),
    });
    let peer_handler =
        PeerHandler { context: context.clone(), observer: observer.clone(), leader: leader.clone() };
    Actors { context, observer, leader, discovery, peer_handler }
}
