//! Implements the `Servers` port over the MySQL protocol: probers, single readings and the executor.

mod export;
mod warm_sessions;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::{
    future::{BoxFuture, FutureExt as _, ready},
    stream::BoxStream,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use self::warm_sessions::WarmSessions;
use super::{
    Probe, Servers,
    copier::{Copier, CopySettings},
    heartbeats::HeartbeatReader,
    inspector::{Inspections, Inspector},
};
use quorate_core::{
    plan::sessions::{Listing, Selection},
    refusal::Refusal,
    step::Coordinates,
    step::{Step, StepEnd},
    structure::Target,
};
use quorate_executor::{Executor, OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::Examination,
    facts::ServerFacts,
    gtid::GtidSet,
    lag::LagSource,
    server::ServerId,
};
use quorate_probe::{
    self as probe, Priority, ProbeEvent, ProbeHandle, ProbeHealth, ProbeLoad, ProbeSettings, ProbeTarget,
};
use quorate_session::{
    BinlogError, FileUsage, Purpose, ReadError, ResultSet, Session, SessionError, SessionOptions,
    keyring::Keyring,
};
use quorate_wire::resolver::Resolver;

/// Timeout for reading one server.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for searching a server's binlogs.
const BINLOG_SEARCH_TIMEOUT: Duration = Duration::from_secs(8);

/// Access to real database servers with this node's account.
pub struct SqlServers {
    executor: Arc<Executor>,
    shared: Arc<Shared>,
    keyring: Arc<Keyring>,
    node: u64,
    only_observed: bool,
    copier: Option<Arc<Copier>>,
}

/// What the probers, inspectors and heartbeat readers of all servers share.
struct Shared {
    executor: Arc<Executor>,
    load: Arc<ProbeLoad>,
    inspections: Arc<Inspections>,
    warm_sessions: Mutex<WarmSessions>,
}

impl Shared {
    /// Changes the ranking of executor sessions, and passes the consequences on.
    fn rank(&self, change: impl FnOnce(&mut WarmSessions)) {
        let mut sessions = self.warm_sessions.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut sessions);
        self.inspections.set_server_count(sessions.server_count());
        for (target, demand) in sessions.changes(FileUsage::now()) {
            self.executor.set_demand(&target, demand);
        }
    }
}

impl SqlServers {
    /// Runs a query over a new connection.
    async fn last_result(&self, address: &Address, sql: &str) -> Result<Option<ResultSet>, SessionError> {
        let mut session = open_for_reading(address, &self.keyring, self.node).await?;
        let sets = session.run(sql, READ_TIMEOUT).await;
        session.close().await;
        Ok(sets?.pop())
    }

    /// Creates the port for `node`. It probes and reads with the accounts of `keyring`, and runs steps with
    /// `executor`. With `only_observed`, steps that would change a server are refused.
    pub(crate) fn new(executor: Executor, keyring: Arc<Keyring>, node: u64, only_observed: bool) -> Self {
        let executor = Arc::new(executor);
        let shared = Arc::new(Shared {
            executor: executor.clone(),
            load: Arc::default(),
            inspections: Arc::default(),
            warm_sessions: Mutex::default(),
        });
        Self { executor, shared, keyring, node, only_observed, copier: None }
    }

    /// Enables reseeds.
    pub fn with_copier(self, settings: CopySettings) -> Self {
        Self {
            copier: Some(Arc::new(Copier {
                tails: self.executor.clone(),
                executor: self.executor.clone(),
                settings,
            })),
            ..self
        }
    }
}

async fn open_for_reading(address: &Address, keyring: &Keyring, node: u64) -> Result<Session, SessionError> {
    let credentials = keyring.for_server(address)?;
    let options = SessionOptions::new(Purpose::Probe, node);
    Session::open(address, &credentials.account, &options).await
}

impl Servers for SqlServers {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        let (interval, inspection_events) = (settings.inventory_interval, events.clone());
        let inspector = Inspector::start(
            self.executor.clone(),
            self.shared.inspections.clone(),
            target.clone(),
            interval,
            inspection_events,
        );
        let (keyring, node) = (self.keyring.clone(), self.node);
        let (shared, priority) = (self.shared.clone(), Mutex::default());
        let probe = probe::spawn_sharing(
            shared.load.clone(),
            target.clone(),
            keyring.clone(),
            node,
            settings,
            events.clone(),
        );
        Box::new(ServerProbe {
            probe,
            inspector,
            heartbeats: None,
            priority,
            shared,
            keyring,
            node,
            target,
            events,
        })
    }

    fn has_credentials(&self, name: &str) -> bool {
        self.keyring.sets().contains_key(name)
    }

    fn read_as<'a>(
        &'a self,
        address: &'a Address,
        name: &'a str,
    ) -> BoxFuture<'a, Option<Result<(), ReadError>>> {
        async move {
            let credentials = self.keyring.sets().remove(name)?;
            Some(
                probe::read_once(address, &credentials.account, self.node, false, READ_TIMEOUT)
                    .await
                    .map(drop),
            )
        }
        .boxed()
    }

    fn probe_health(&self) -> ProbeHealth {
        self.shared.load.health()
    }

    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let address = address.clone();
        async move {
            let mut reading = probe::read_once(
                &address,
                &self.keyring.for_server(&address)?.account,
                self.node,
                true,
                READ_TIMEOUT,
            )
            .await?;
            self.complete(&address, &mut reading.facts);
            self.executor.hide_outside_channel(&address, &mut reading.facts);
            Ok(reading.facts)
        }
        .boxed()
    }

    fn read_all_channels(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let address = address.clone();
        async move {
            let account = &self.keyring.for_server(&address)?.account;
            Ok(probe::read_once(&address, account, self.node, false, READ_TIMEOUT).await?.facts)
        }
        .boxed()
    }

    fn set_inherited(&self, target: &Target, inherited: GtidSet) {
        self.executor.inherited().set(target, inherited);
    }

    fn complete(&self, address: &Address, facts: &mut ServerFacts) {
        self.executor.complete(address, facts);
    }

    fn inspect(&self, address: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>> {
        let address = address.clone();
        async move { self.executor.inspect(&address, true, READ_TIMEOUT).await.map(Some) }.boxed()
    }

    /// Reads the transactions of `wanted` from the server's binlogs.
    fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>> {
        let address = address.clone();
        async move {
            open_for_reading(&address, &self.keyring, self.node)
                .await?
                .read_transactions(&executed, &wanted, BINLOG_SEARCH_TIMEOUT)
                .await
        }
        .boxed()
    }

    fn examine_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>> {
        export::examine(address.clone(), self.keyring.clone(), self.node, selection).boxed()
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>> {
        export::stream(address.clone(), self.keyring.clone(), self.node, selection)
    }

    fn save_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
        path: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>> {
        export::save(self.export_transactions(address, selection), path).boxed()
    }

    fn query<'a>(
        &'a self,
        address: &'a Address,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>> {
        async move {
            let rows = self.last_result(address, sql).await?;
            Ok(rows.iter().flat_map(ResultSet::rows).next().map_or_else(Vec::new, |row| row.values()))
        }
        .boxed()
    }

    fn list_binlogs<'a>(
        &'a self,
        address: &'a Address,
    ) -> BoxFuture<'a, Result<Vec<Coordinates>, BinlogError>> {
        async move {
            let files = self.last_result(address, "SHOW BINARY LOGS").await?;
            let ends = files
                .iter()
                .flat_map(ResultSet::rows)
                .map(|row| Some((row.get("log_name")?.to_owned(), row.number("file_size")?)));
            ends.collect::<Option<_>>()
                .ok_or_else(|| BinlogError::Unusable("its list of binlogs cannot be read".to_owned()))
        }
        .boxed()
    }

    fn prepare(&self, target: &Target) {
        self.shared.rank(|sessions| sessions.request(target));
    }

    fn forget(&self, server: &ServerId) {
        self.shared.rank(|sessions| sessions.remove(server));
        self.executor.forget(server);
        self.executor.inherited().forget(server);
    }

    fn drop_all(&self) {
        self.executor.drop_all();
    }

    fn drop_busy(&self) {
        self.executor.drop_busy();
    }

    fn note_response(&self, server: &ServerId, has_restarted: bool) {
        self.executor.note_response(server, has_restarted);
    }

    fn set_nodes(&self, nodes: Vec<u64>) {
        self.executor.set_nodes(nodes);
    }

    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        let (executor, target) = (self.executor.clone(), target.clone());
        async move { executor.open(&target, deadline).await }.boxed()
    }

    fn open_for(&self, step: &Step, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        let (executor, step) = (self.executor.clone(), step.clone());
        async move { executor.open_for(&step, deadline).await }.boxed()
    }

    fn copier(&self) -> Option<Arc<Copier>> {
        self.copier.clone()
    }

    fn only_observed(&self) -> bool {
        self.only_observed
    }

    fn has_stopped_resolving(&self, address: &Address) -> bool {
        Resolver::system().has_stopped_resolving(&address.host)
    }

    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd> {
        if self.only_observed && step.action.changes() {
            return ready(StepEnd::Refused { why: Refusal::OnlyObserves.to_string() }).boxed();
        }
        let executor = self.executor.clone();
        async move { executor.execute(&permit, &step, deadline).await }.boxed()
    }

    fn end_sessions<'a>(
        &'a self,
        on: (&'a Permit, &'a Target),
        which: (&'a [String], &'a Selection),
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>> {
        if self.only_observed {
            return ready(Err(StepEnd::Refused { why: Refusal::OnlyObserves.to_string() })).boxed();
        }
        async move { self.executor.end_sessions(on, which, deadline).await.map(Some) }.boxed()
    }
}

/// One server's prober, together with its inspector and heartbeat reader.
struct ServerProbe {
    probe: ProbeHandle,
    inspector: Inspector,
    heartbeats: Option<HeartbeatReader>,
    /// The priority that the prober was last given.
    priority: Mutex<Option<Priority>>,
    shared: Arc<Shared>,
    keyring: Arc<Keyring>,
    node: u64,
    target: ProbeTarget,
    events: mpsc::Sender<ProbeEvent>,
}

impl Probe for ServerProbe {
    fn urgent(&self, timeout: Duration) -> oneshot::Receiver<ProbeEvent> {
        self.probe.urgent(timeout)
    }

    fn reprobe(&self) {
        self.probe.reprobe();
    }

    fn inventory_now(&self) {
        self.probe.inventory_now();
        self.inspector.inspect_now();
    }

    fn inspect_now(&self) {
        self.inspector.inspect_now();
    }

    fn inventory_without_inspection(&self) {
        self.probe.inventory_now();
    }

    fn set(&self, settings: ProbeSettings) {
        self.inspector.set_interval(settings.inventory_interval);
        self.probe.set(settings);
    }

    fn set_priority(&self, priority: Priority) {
        let mut current = self.priority.lock().unwrap_or_else(PoisonError::into_inner);
        if *current != Some(priority) {
            *current = self.probe.set_priority(priority).then_some(priority);
            if let Some(server) = &self.target.server {
                self.shared.rank(|sessions| sessions.set_priority(server, priority));
            }
        }
    }

    fn hung_up_ago(&self) -> Option<Duration> {
        self.shared.executor.hung_up_ago(self.target.server.as_ref()?)
    }

    fn log_in_again(&self) {
        self.probe.log_in_again();
    }

    fn discard(&self) {
        self.probe.discard();
    }

    fn measure(&mut self, lag_source: Option<&LagSource>) {
        if let Some(server) = &self.target.server {
            self.shared.rank(|sessions| sessions.set_measures_lag(server, lag_source.is_some()));
        }
        self.heartbeats = lag_source.map(|source| {
            let (keyring, target) = (self.keyring.clone(), self.target.clone());
            HeartbeatReader::start(
                self.shared.load.clone(),
                keyring,
                self.node,
                target,
                source.clone(),
                self.events.clone(),
            )
        });
    }
}
