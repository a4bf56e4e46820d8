//! Fake ports for an observer: a fixed state, probers that only count requests, and stalls on demand.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::{BoxFuture, FutureExt as _, pending};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::Instant,
};

use crate::base::ports::{Delegation, Host, LeaderTimestamp, Log, Peers, Probe, Servers, VerdictTime};
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::watermarks::Watermarks,
    replicated::{Change, Command, Outcome, State},
    step::{Step, StepEnd},
    structure::Target,
};
use quorate_executor::Permit;
use quorate_model::{
    address::Address,
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};
use quorate_probe::{ProbeEvent, ProbeSettings, ProbeTarget};
use quorate_raft::{Committed, Leadership, Membership, ProposeError, ReadError};
use quorate_session as session;

type Response<T> = BoxFuture<'static, Result<T, String>>;

/// What the observer has asked of the ports.
#[derive(Default)]
pub struct Requests {
    pub results: Option<mpsc::Sender<ProbeEvent>>,
    pub reprobed: Vec<ServerId>,
    pub urgent: Vec<(Duration, oneshot::Sender<ProbeEvent>)>,
    /// The number of calls that close connections.
    pub closed: usize,
    pub state_reads: usize,
    pub findings: quorate_probe::Findings,
}

pub struct Fakes {
    pub state: State,
    pub requests: Arc<Mutex<Requests>>,
    pub began: Instant,
    pub fleet_stall_ms: watch::Sender<u64>,
    pub control_stall_ms: watch::Sender<u64>,
}

impl Fakes {
    pub fn requests(&self) -> MutexGuard<'_, Requests> {
        self.requests.lock().unwrap()
    }
}

impl Log for Fakes {
    fn node_id(&self) -> u64 {
        1
    }
    fn incarnation(&self) -> &'static str {
        "i1"
    }
    fn with_state(&self, reader: &mut dyn FnMut(&State)) {
        self.requests().state_reads += 1;
        reader(&self.state);
    }
    fn applied(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        watch::channel(Leadership::default()).1
    }
    fn membership(&self) -> Membership {
        Membership::default()
    }
    fn propose(&self, _: u64, _: Command) -> BoxFuture<'_, Result<Committed, ProposeError>> {
        pending().boxed()
    }
    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>> {
        pending().boxed()
    }
}

impl Peers for Fakes {
    fn report(&self, _: u64, _: Verdict, _: Option<VerdictTime>) -> Response<Option<LeaderTimestamp>> {
        pending().boxed()
    }
    fn urgent(&self, _: u64, _: ClusterId, _: u64) -> Response<Verdict> {
        pending().boxed()
    }
    fn delegate(&self, _: u64, _: Delegation) -> Response<StepEnd> {
        pending().boxed()
    }
    fn watermarks(&self, _: u64, _: ClusterId) -> Response<Watermarks> {
        pending().boxed()
    }
    fn repairable_problems(&self, _: u64, _: ClusterId) -> Response<RepairableProblems> {
        pending().boxed()
    }
    fn level(&self, _: u64) -> Response<u32> {
        pending().boxed()
    }
    fn submit(&self, _: u64, _: Change, _: String, _: Option<String>) -> Response<(u64, Outcome)> {
        pending().boxed()
    }
}

impl Servers for Fakes {
    fn watch(
        &self,
        target: ProbeTarget,
        _: ProbeSettings,
        results: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        self.requests().results = Some(results);
        Box::new(FakeProbe { server: target.server.unwrap(), requests: self.requests.clone() })
    }
    fn read(&self, _: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        pending().boxed()
    }
    fn prepare(&self, _: &Target) {}
    fn forget(&self, _: &ServerId) {}
    fn drop_all(&self) {
        self.requests().closed += 1;
    }
    fn drop_busy(&self) {
        self.requests().closed += 1;
    }
    fn set_nodes(&self, _: Vec<u64>) {}
    fn open(&self, _: &Target, _: Duration) -> Response<Instant> {
        pending().boxed()
    }
    fn run(&self, _: Permit, _: Step, _: Duration) -> BoxFuture<'static, StepEnd> {
        pending().boxed()
    }
}

struct FakeProbe {
    server: ServerId,
    requests: Arc<Mutex<Requests>>,
}

impl Probe for FakeProbe {
    fn urgent(&self, timeout: Duration) -> oneshot::Receiver<ProbeEvent> {
        let (reply, result) = oneshot::channel();
        self.requests.lock().unwrap().urgent.push((timeout, reply));
        result
    }
    fn reprobe(&self) {
        self.requests.lock().unwrap().reprobed.push(self.server.clone());
    }
    fn inventory_now(&self) {}
    fn findings(&self) -> quorate_probe::Findings {
        self.requests.lock().unwrap().findings
    }
    fn set(&self, _: ProbeSettings) {}
    fn discard(&self) {
        self.requests.lock().unwrap().closed += 1;
    }
}

impl Host for Fakes {
    fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64 + 1_000
    }
    fn boottime_ms(&self) -> u64 {
        self.now_ms()
    }
    fn wall_ms(&self) -> u64 {
        0
    }
    fn unique(&self) -> String {
        String::new()
    }
    fn pauses(&self) -> watch::Receiver<u64> {
        self.fleet_stall_ms.subscribe()
    }
    fn stalled_ms(&self) -> u64 {
        *self.control_stall_ms.borrow()
    }
    fn ran_since(&self, _: Instant) -> bool {
        true
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        tokio::time::sleep(duration).boxed()
    }
    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        task
    }
}
