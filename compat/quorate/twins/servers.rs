//! The released port `Servers`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures::{
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_core::{
    released::{self, Step},
    step::{self, Coordinates, StepEnd},
    structure::Target,
};
use quorate_daemon::base::ports::{self as living, Probe, copier, servers::SqlServers};
use quorate_executor::Permit;
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    facts::ServerFacts,
    gtid::GtidSet,
    server::ServerId,
};
use quorate_probe::{ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_session as session;
use tokio::{sync::mpsc, time::Instant};

use super::{Lend, Outside};

/// Access to the database servers, for probing and for running steps.
pub trait Servers: Send + Sync + 'static {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe>;
    fn probe_health(&self) -> ProbeHealth {
        ProbeHealth::default()
    }
    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>>;
    fn inspect(&self, _address: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, String>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    fn trail(
        &self,
        _address: &Address,
        _executed: GtidSet,
        _wanted: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, String>> {
        Box::pin(std::future::ready(Err("reading binlogs is not supported".to_owned())))
    }
    fn export_transactions(
        &self,
        _address: &Address,
        _selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        Box::pin(stream::iter([Err("reading binlogs is not supported".to_owned())]))
    }
    fn save_transactions(
        &self,
        _address: &Address,
        _selection: ExportSelection,
        _path: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, String>> {
        Box::pin(std::future::ready(Err("reading binlogs is not supported".to_owned())))
    }
    fn query<'a>(
        &'a self,
        _address: &'a Address,
        _sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, String>> {
        Box::pin(std::future::ready(Err("running queries is not supported".to_owned())))
    }
    fn set_inherited(&self, _target: &Target, _inherited: GtidSet) {}
    fn add_inherited(&self, _address: &Address, _facts: &mut ServerFacts) {}
    fn prepare(&self, target: &Target);
    fn forget(&self, server: &ServerId);
    fn drop_all(&self);
    fn drop_busy(&self);
    fn set_nodes(&self, nodes: Vec<u64>);
    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, String>>;
    fn copier(&self) -> Option<Arc<copier::Copier>> {
        None
    }
    fn only_observed(&self) -> bool {
        false
    }
    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd>;
    #[doc(hidden)]
    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Servers>> {
        None
    }
}

impl<T: Lend<dyn living::Servers>> Servers for T {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        self.lend().watch(target, settings, events)
    }

    fn probe_health(&self) -> ProbeHealth {
        self.lend().probe_health()
    }

    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        self.lend().read(address)
    }

    fn inspect(&self, address: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, String>> {
        self.lend().inspect(address)
    }

    fn trail(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, String>> {
        self.lend().read_transactions(address, executed, wanted)
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.lend().export_transactions(address, selection)
    }

    fn save_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
        path: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, String>> {
        self.lend().save_transactions(address, selection, path)
    }

    fn query<'a>(
        &'a self,
        address: &'a Address,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, String>> {
        self.lend().query(address, sql)
    }

    fn set_inherited(&self, target: &Target, inherited: GtidSet) {
        self.lend().set_inherited(target, inherited)
    }

    fn add_inherited(&self, address: &Address, facts: &mut ServerFacts) {
        self.lend().add_inherited(address, facts)
    }

    fn prepare(&self, target: &Target) {
        self.lend().prepare(target)
    }

    fn forget(&self, server: &ServerId) {
        self.lend().forget(server)
    }

    fn drop_all(&self) {
        self.lend().drop_all()
    }

    fn drop_busy(&self) {
        self.lend().drop_busy()
    }

    fn set_nodes(&self, nodes: Vec<u64>) {
        self.lend().set_nodes(nodes)
    }

    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, String>> {
        self.lend().open(target, deadline)
    }

    fn copier(&self) -> Option<Arc<copier::Copier>> {
        self.lend().copier()
    }

    fn only_observed(&self) -> bool {
        self.lend().only_observed()
    }

    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd> {
        self.lend().run(permit, step.into(), deadline)
    }

    fn as_living(self: Arc<Self>) -> Option<Arc<dyn living::Servers>> {
        Some(self.share())
    }
}

impl living::Servers for Outside<dyn Servers> {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        self.0.watch(target, settings, events)
    }

    fn probe_health(&self) -> ProbeHealth {
        self.0.probe_health()
    }

    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>> {
        self.0.read(address)
    }

    fn inspect(&self, address: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, String>> {
        self.0.inspect(address)
    }

    fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, String>> {
        self.0.trail(address, executed, wanted)
    }

    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, String>> {
        self.0.export_transactions(address, selection)
    }

    fn save_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
        path: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, String>> {
        self.0.save_transactions(address, selection, path)
    }

    fn query<'a>(
        &'a self,
        address: &'a Address,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, String>> {
        self.0.query(address, sql)
    }

    fn set_inherited(&self, target: &Target, inherited: GtidSet) {
        self.0.set_inherited(target, inherited)
    }

    fn add_inherited(&self, address: &Address, facts: &mut ServerFacts) {
        self.0.add_inherited(address, facts)
    }

    fn prepare(&self, target: &Target) {
        self.0.prepare(target)
    }

    fn forget(&self, server: &ServerId) {
        self.0.forget(server)
    }

    fn drop_all(&self) {
        self.0.drop_all()
    }

    fn drop_busy(&self) {
        self.0.drop_busy()
    }

    fn set_nodes(&self, nodes: Vec<u64>) {
        self.0.set_nodes(nodes)
    }

    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, String>> {
        self.0.open(target, deadline)
    }

    fn copier(&self) -> Option<Arc<copier::Copier>> {
        self.0.copier()
    }

    fn only_observed(&self) -> bool {
        self.0.only_observed()
    }

    fn run(&self, permit: Permit, step: step::Step, deadline: Duration) -> BoxFuture<'static, StepEnd> {
        self.0.run(permit, step.into(), deadline)
    }

    fn list_binlogs<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, Result<Vec<Coordinates>, String>> {
        Box::pin(async move { released::binlog_ends(&self.0.query(address, released::LIST_BINLOGS).await?) })
    }
}

pub(crate) fn living_servers(port: Arc<dyn Servers>) -> Arc<dyn living::Servers> {
    port.clone().as_living().unwrap_or_else(|| Arc::new(Outside(port)))
}

impl Lend<dyn living::Servers> for SqlServers {
    fn lend(&self) -> &dyn living::Servers {
        self
    }

    fn share(self: Arc<Self>) -> Arc<dyn living::Servers> {
        self
    }
}
