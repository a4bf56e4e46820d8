//! Fake ports for an observer: a fixed state, probers that only count requests, and stalls on demand.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::{
    future::{BoxFuture, FutureExt as _, pending},
    stream::BoxStream,
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

use crate::base::ports::{
    BatchReceipt, Delegation, HookResult, Host, Log, PeerError, Peers, Probe, Servers, VerdictBatch,
    copier::Copier,
};
use quorate_config::Config;
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::{
        sessions::{Listing, Selection},
        watermarks::Watermarks,
    },
    publish::Notification,
    replicated::{Change, Command, Outcome, State},
    step::{Coordinates, Step, StepEnd},
    structure::Target,
};
use quorate_executor::{OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::Examination,
    facts::ServerFacts,
    gtid::GtidSet,
    lag::LagSource,
    server::{ClusterId, ServerId},
    sinks::Destination,
};
use quorate_probe::{Priority, ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_raft::{Committed, Leadership, Membership, ProposeError, ReadError};
use quorate_session::{self as session, BinlogError, SessionError};
use quorate_web::metrics::Gauge;

type Response<T> = BoxFuture<'static, Result<T, PeerError>>;

/// What the observer has asked of the ports.
#[derive(Default)]
pub struct Requests {
    pub results: Option<mpsc::Sender<ProbeEvent>>,
    pub reprobed: Vec<ServerId>,
    pub inventories: usize,
    pub urgent: Vec<(Duration, oneshot::Sender<ProbeEvent>)>,
    /// The number of calls that close connections.
    pub closed: usize,
    pub state_reads: usize,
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
    fn leadership_now(&self) -> Leadership {
        *self.leadership().borrow()
    }
    fn applied_now(&self) -> u64 {
        *self.applied().borrow()
    }
}

impl Peers for Fakes {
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
    fn release(&self, _: u64) -> Response<quorate_model::upgrade::Release> {
        pending().boxed()
    }
    fn submit(&self, _: u64, _: Change, _: String, _: Option<String>) -> Response<(u64, Outcome)> {
        pending().boxed()
    }
    fn report_batch(&self, _: u64, _: VerdictBatch) -> Response<BatchReceipt> {
        unreachable!()
    }
    fn hold_clients(&self, _: u64, _: ClusterId, _: u64, _: u64) -> Response<bool> {
        unreachable!()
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
    fn open(&self, _: &Target, _: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        pending().boxed()
    }
    fn run(&self, _: Permit, _: Step, _: Duration) -> BoxFuture<'static, StepEnd> {
        pending().boxed()
    }
    fn probe_health(&self) -> ProbeHealth {
        ProbeHealth::default()
    }
    fn read_all_channels(&self, _: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        unreachable!()
    }
    fn has_credentials(&self, name: &str) -> bool {
        name == session::keyring::DEFAULT_SET
    }
    fn read_as<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> BoxFuture<'a, Option<Result<(), session::ReadError>>> {
        unreachable!()
    }
    fn inspect(&self, _: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>> {
        unreachable!()
    }
    fn read_transactions(
        &self,
        _: &Address,
        _: GtidSet,
        _: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>> {
        unreachable!()
    }
    fn examine_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>> {
        unreachable!()
    }
    fn export_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>> {
        unreachable!()
    }
    fn save_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
        _: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>> {
        unreachable!()
    }
    fn query<'a>(
        &'a self,
        _: &'a Address,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>> {
        pending().boxed()
    }
    fn list_binlogs<'a>(&'a self, _: &'a Address) -> BoxFuture<'a, Result<Vec<Coordinates>, BinlogError>> {
        unreachable!()
    }
    fn set_inherited(&self, _: &Target, _: GtidSet) {}
    fn complete(&self, _: &Address, _: &mut ServerFacts) {}
    fn note_response(&self, _: &ServerId, _: bool) {}
    fn open_for(&self, _: &Step, _: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        unreachable!()
    }
    fn copier(&self) -> Option<Arc<Copier>> {
        unreachable!()
    }
    fn only_observed(&self) -> bool {
        false
    }
    fn has_stopped_resolving(&self, _: &Address) -> bool {
        false
    }
    fn end_sessions<'a>(
        &'a self,
        _: (&'a Permit, &'a Target),
        _: (&'a [String], &'a Selection),
        _: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>> {
        unreachable!()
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
    fn set(&self, _: ProbeSettings) {}
    fn discard(&self) {
        self.requests.lock().unwrap().closed += 1;
    }
    fn inventory_without_inspection(&self) {
        self.requests.lock().unwrap().inventories += 1;
    }
    fn inspect_now(&self) {}
    fn set_priority(&self, _: Priority) {}
    fn log_in_again(&self) {}
    fn hung_up_ago(&self) -> Option<Duration> {
        None
    }
    fn measure(&mut self, _: Option<&LagSource>) {}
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
    fn report_sources(&self) -> Option<(Config, Gauge)> {
        None
    }
    fn clock_id(&self) -> Option<u64> {
        None
    }
    fn pausing_ms(&self) -> u64 {
        0
    }
    fn ask(&self, _: &str, _: Notification) -> BoxFuture<'static, HookResult> {
        unreachable!()
    }
    fn defines(&self, _: &Destination) -> bool {
        true
    }
    fn holds_upgrade(&self) -> bool {
        false
    }
    fn spawn_on_fleet_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
    fn spawn_on_control_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
}
