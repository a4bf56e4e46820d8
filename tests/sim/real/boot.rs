//! A node's daemon in tier B. It opens Raft over the simulated ports, starts the actors and watches Raft. As
//! under a supervisor, it is restarted if Raft fails to open or stops.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::future::BoxFuture;
use quorate_daemon::{
    actors,
    base::ports::{Host, Ports},
};
use quorate_raft::{OpenError, Options, Profile, Raft, ports};

use super::{Member, base::SimDisk, call::SimNet, port::SimRaft};
use crate::{
    check::Violation,
    executor::SimServers,
    host::Tasks,
    peers::SimPeers,
    rng::Rng,
    subprocess,
    trace::Event,
    world::{POISON, Sim, World},
};

/// Name of the group.
const GROUP: &str = "sim";
/// The supervisor's delay before it restarts a daemon.
const RESTART_DELAY_MS: u64 = 1_000;

/// The `Process` port.
struct SimProcess {
    tasks: Arc<Tasks>,
    rng: Mutex<Rng>,
}

impl ports::Process for SimProcess {
    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        self.tasks.task(task)
    }

    fn chance(&self) -> u64 {
        self.rng.lock().expect(POISON).bits()
    }
}

/// Runs a daemon until its process ends.
pub async fn begin(sim: Sim, node: u64, boot: u64, host: Arc<dyn Host>) {
    let (options, ports) = sim.with(|world| world.raft_of(node, boot));
    let (answer_within, process) = (options.profile.response_timeout(), ports.process.clone());
    let raft = match Raft::open_over(options, ports).await {
        Ok(raft) => raft,
        Err(error) => return sim.with(|world| world.not_opened(node, boot, &error)),
    };
    sim.with(|world| world.opened(node, boot, raft.clone(), process));
    for watch in
        [watch_applied(sim.clone(), node, boot, raft.clone()), watch_leader(sim.clone(), node, raft.clone())]
    {
        tokio::spawn(host.task(watch));
    }
    let nodes = raft.membership().voters.into_iter().collect();
    let log = Arc::new(SimRaft { raft: raft.clone(), sim: sim.clone(), node, answer_within });
    let servers = Arc::new(SimServers::new(sim.clone(), node, boot, host.clone(), nodes));
    let peers = Arc::new(SimPeers { sim: sim.clone(), node, boot });
    let actors = actors::start(Ports { log, peers, servers, host });
    sim.with(|world| {
        if let Some(process) = world.process(node) {
            process.actors = Some(actors);
        }
    });
    let why = raft.stopped().await;
    sim.with(|world| world.raft_stopped(node, boot, &why));
}

fn watch_applied(sim: Sim, node: u64, boot: u64, raft: Raft) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut applied = raft.applied();
        loop {
            let index = *applied.borrow_and_update();
            sim.with(|world| world.on_applied(node, boot, index));
            if applied.changed().await.is_err() {
                return;
            }
        }
    })
}

fn watch_leader(sim: Sim, node: u64, raft: Raft) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut leadership = raft.leadership();
        loop {
            let now = *leadership.borrow_and_update();
            sim.with(|world| world.on_leadership(node, now));
            if leadership.changed().await.is_err() {
                return;
            }
        }
    })
}

impl World {
    fn raft_of(&self, node: u64, boot: u64) -> (Options, ports::Ports) {
        let entry = &self.nodes[&node];
        let process = entry.process.as_ref().expect("the process is starting");
        let mut options = Options::new(node, GROUP, format!("/node{node}"));
        options.profile = if self.group.timing.is_lan() { Profile::Lan } else { Profile::Wan };
        options.node_addr = format!("node{node}:1");
        options.client_addr = format!("node{node}:2");
        let (every, keep) = entry.snapshot_every;
        (options.snapshot_every, options.keep_behind_snapshot) = (every as u64, keep as u64);
        let disk = SimDisk {
            sim: self.handle.clone(),
            node,
            boot,
            incarnation: entry.incarnation.to_string(),
            disk: entry.storage.disk.clone(),
        };
        let dial_within = Duration::from_millis(self.group.timing.election_max_ms / 2);
        let net = SimNet { sim: self.handle.clone(), node, boot, dial_within };
        let rng = Mutex::new(Rng::new(self.seed, &format!("raft of process {boot} of node {node}")));
        let process = SimProcess { tasks: process.tasks.clone(), rng };
        let ports =
            ports::Ports { disk: Arc::new(disk), net: Arc::new(net), process: Some(Arc::new(process)) };
        (options, ports)
    }

    fn opened(&mut self, node: u64, boot: u64, raft: Raft, process: Option<Arc<dyn ports::Process>>) {
        if !self.is_alive(node, boot) {
            return;
        }
        let service = raft.grpc_service();
        self.process(node).expect("it lives").member =
            Some(Member { raft, service, process, inspected_index: None, led_term: 0 });
        self.record_event(Event::NodeOpened(node));
        self.compare_disk(node);
    }

    fn not_opened(&mut self, node: u64, boot: u64, error: &OpenError) {
        if !self.is_alive(node, boot) {
            return;
        }
        self.log_message(format!("node {node} cannot open its store: {error}"));
        let has_disk_fault = self.nodes[&node].storage.disk.fault().is_some();
        match error {
            OpenError::DiskFull { .. } => self.counts.record("node refused to start: disk full"),
            // The first sync failed.
            OpenError::Unwritable { .. } | OpenError::Start { .. } if has_disk_fault => {}
            other => {
                self.record_violation("P9 the store opens after any crash", format!("node {node}: {other}"));
                self.kill_node(node);
                return;
            }
        }
        self.restart_daemon(node);
    }

    fn raft_stopped(&mut self, node: u64, boot: u64, why: &str) {
        if !self.is_alive(node, boot) {
            return;
        }
        self.log_message(format!("node {node}: raft stopped: {why}"));
        match self.nodes[&node].storage.disk.fault() {
            _ if why.contains("panicked") && subprocess::only_in_debug_builds() => {
                self.log_message("this panic occurs only in debug builds")
            }
            // After a failed sync the store rejects the next write with that error, even if the disk has
            // recovered by then.
            None if why.contains("the simulated disk") => {
                self.counts.record("node stopped by a failing disk")
            }
            None => self.record_violation("Raft stops only on disk errors", format!("node {node}: {why}")),
            Some(super::sim_disk::DiskFault::Full) => self.counts.record("node stopped by a full disk"),
            Some(_) => self.counts.record("node stopped by a failing disk"),
        }
        self.restart_daemon(node);
    }

    fn restart_daemon(&mut self, node: u64) {
        self.kill_node(node);
        self.after(RESTART_DELAY_MS, move |world| {
            world.start_node(node);
        });
    }

    /// Records a violation that no event shows, once however often it is seen.
    pub(super) fn record_violation(&mut self, check: &'static str, what: String) {
        if self.violations.iter().any(|known| known.check == check && known.what == what) {
            return;
        }
        self.violations.push(Violation { at: self.now, check: check.into(), what });
    }
}
