//! The `Servers` port of one simulated process. Steps run in the product's executor, whose sessions lead to the
//! simulated servers.

use std::{path::PathBuf, sync::Arc, time::Duration};

use futures::{
    FutureExt as _,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use quorate_core::{
    plan::sessions::{Listing, Selection},
    step::{Action, Step, StepEnd},
    structure::Target,
};
use quorate_daemon::base::ports::{
    Host, Probe, Servers,
    copier::{Copier, CopySettings, Tails},
};
use quorate_executor::{ChannelConfig, Environment, Executor, ExecutorOptions, OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::{Effect, Examination, ExaminedTransaction},
    facts::ServerFacts,
    gtid::GtidSet,
    rewind::{Tail, TailError, Undo},
    server::ServerId,
};
use quorate_probe::{ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_session::{self as session, BinlogError, Link, Purpose, ReadError, SessionError, SessionOptions};
use tokio::{sync::mpsc, time::Instant};

use super::{
    fleet::{Account, Reply, Statement, binlog, rewind},
    session::{CURRENT_STEP, SimSession},
    trace::{Event, PermitInfo},
    world::Sim,
};

/// Timeout for a one-off read of a server's facts.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// One process's access to the simulated network, clock and scheduler.
#[derive(Clone)]
struct SimEnvironment {
    sim: Sim,
    /// The node, and the number of its start.
    process: (u64, u64),
    host: Arc<dyn Host>,
}

impl SimEnvironment {
    async fn open(&self, address: &Address, options: &SessionOptions) -> Result<SimSession, SessionError> {
        let server = self.sim.with(|world| world.server_at(address));
        let server = server.ok_or_else(|| SessionError::Unreachable("no such host".into()))?;
        let account = if options.purpose == Purpose::Executor { Account::Executor } else { Account::Probe };
        SimSession::open(&self.sim, self.process, server, account, options).await
    }

    /// Runs one query over a new connection.
    async fn query(&self, address: &Address, statement: Statement) -> Result<Reply, SessionError> {
        let options = SessionOptions { login_within: READ_TIMEOUT, ..SessionOptions::new(Purpose::Probe, 0) };
        let mut answer = self.open(address, &options).await?.send(vec![statement], READ_TIMEOUT).await?;
        answer.replies.pop().ok_or_else(|| SessionError::Protocol("no result".into()))
    }
}

impl Environment for SimEnvironment {
    fn connect<'a>(
        &'a self,
        address: &'a Address,
        _: &'a session::Account,
        options: &'a SessionOptions,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SessionError>> {
        async { Ok(Box::new(self.open(address, options).await?) as Box<dyn Link>) }.boxed()
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        self.sim.clock().sleep_until(until).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(self.host.task(task));
    }

    fn offers_tls<'a>(
        &'a self,
        _: &'a Address,
        _: &'a session::Account,
        _: u64,
    ) -> BoxFuture<'a, Option<bool>> {
        ready(Some(true)).boxed()
    }

    fn accepts_replica<'a>(&'a self, _: &'a Address, _: &'a session::Account, _: u64) -> BoxFuture<'a, bool> {
        ready(true).boxed()
    }
}

impl Tails for SimEnvironment {
    fn tail(
        self: Arc<Self>,
        address: Address,
        selection: ExportSelection,
        executed: GtidSet,
    ) -> BoxFuture<'static, Result<Tail, TailError>> {
        async move {
            self.query(&address, Statement::Ping).await?;
            self.sim.with(|world| {
                world
                    .fleet
                    .server(world.server_at(&address).expect("it has just responded"))
                    .tail(&selection, &executed)
            })
        }
        .boxed()
    }

    fn undo(self: Arc<Self>, address: Address, tail: Tail) -> BoxFuture<'static, Result<Undo, TailError>> {
        async move {
            self.query(&address, Statement::Ping).await?;
            Ok(rewind::undo(&tail))
        }
        .boxed()
    }
}

/// [`Servers`] of one process.
pub struct SimServers {
    environment: SimEnvironment,
    executor: Arc<Executor>,
}

impl SimServers {
    pub fn new(sim: Sim, node: u64, boot: u64, host: Arc<dyn Host>, nodes: Vec<u64>) -> Self {
        let environment = SimEnvironment { sim, process: (node, boot), host };
        let options = ExecutorOptions {
            group: "sim".into(),
            node,
            account: session::Account::plain("quorate", "secret"),
            replication: session::Account::plain("repl", "secret"),
            channels: ChannelConfig::default(),
            nodes,
        };
        let executor = Arc::new(Executor::in_environment(options, Arc::new(environment.clone())));
        environment.sim.with(|world| {
            if let Some(process) = world.process(node).filter(|process| process.boot == boot) {
                process.stall_detector = executor.stall_detector();
            }
        });
        Self { environment, executor }
    }
}

impl Servers for SimServers {
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe> {
        let SimEnvironment { sim, process, .. } = &self.environment;
        Box::new(sim.with(|world| world.start_prober(*process, target, settings, events)))
    }

    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let address = address.clone();
        async move {
            match self.environment.query(&address, Statement::ReadFacts(true)).await? {
                // Simulated servers have no binlog filters and no events.
                Reply::Facts(facts) => {
                    Ok(ServerFacts { routine: Some(Default::default()), ..Arc::unwrap_or_clone(facts) })
                }
                other => unreachable!("{other:?} instead of facts"),
            }
        }
        .boxed()
    }

    fn list_binlogs<'a>(
        &'a self,
        address: &'a Address,
    ) -> BoxFuture<'a, Result<Vec<(String, u64)>, BinlogError>> {
        async move {
            self.environment.query(address, Statement::Ping).await?;
            let sizes = self.environment.sim.with(|world| {
                let log = &world.fleet.server(world.server_at(address).expect("it has just responded")).log;
                log.binlogs().map_or_else(Vec::new, |files| files.sizes(log.entries().len()))
            });
            Ok(sizes.into_iter().map(|(file, size)| (binlog::file_name(file), size)).collect())
        }
        .boxed()
    }

    /// Answers the queries for the GTID set with which a binlog file begins.
    fn query<'a>(
        &'a self,
        address: &'a Address,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>> {
        async move {
            self.environment.query(address, Statement::Ping).await?;
            if sql.contains("AS copies") {
                return Ok(vec![None, None]);
            }
            let asked = sql.split('\'').nth(1).unwrap_or_default();
            let asked_number = binlog::file_number(asked).unwrap_or(0);
            let ((number, end), at_start) = self.environment.sim.with(|world| {
                let server = world.fleet.server(world.server_at(address).expect("it has just responded"));
                match server.log.binlogs() {
                    Some(files) => {
                        (files.start_of(server.log.entries().len()), files.listed_before(asked_number))
                    }
                    None => (
                        (server.binlog_number, 4),
                        server.executed_at_start.get(&asked_number).map(ToString::to_string),
                    ),
                }
            });
            let (file, end) = (binlog::file_name(number), end.to_string());
            let row: &[&str] = match sql {
                "SHOW BINARY LOG STATUS" | "SHOW MASTER STATUS" => &[&file, &end, "", ""],
                // The simulated clients prepare no XA transactions.
                _ if sql.contains("MAX(trx_id+0)") => &["0", "0"],
                _ if sql.starts_with("SHOW BINLOG EVENTS IN 'binlog.") && sql.ends_with("' LIMIT 1,1") => &[
                    asked,
                    "4",
                    "Previous_gtids",
                    "1",
                    "9",
                    at_start
                        .as_deref()
                        .ok_or_else(|| SessionError::Unsupported("there is no such binlog".into()))?,
                ],
                other => {
                    return Err(SessionError::Unsupported(format!("the query is not simulated: {other}")));
                }
            };
            Ok(row.iter().map(|value| Some((*value).to_owned())).collect())
        }
        .boxed()
    }

    fn save_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
        _: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>> {
        let (environment, address) = (self.environment.clone(), address.clone());
        async move {
            environment.query(&address, Statement::Ping).await?;
            Ok(environment.sim.with(|world| world.save_transactions(&address, &selection)))
        }
        .boxed()
    }

    fn copier(&self) -> Option<Arc<Copier>> {
        let settings = CopySettings { command: Vec::new(), directory: PathBuf::new() };
        Some(Arc::new(Copier {
            tails: Arc::new(self.environment.clone()),
            executor: self.executor.clone(),
            settings,
        }))
    }

    fn prepare(&self, target: &Target) {
        self.executor.prepare(target);
    }

    fn forget(&self, server: &ServerId) {
        self.executor.forget(server);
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
        let (executor, target, node) = (self.executor.clone(), target.clone(), self.environment.process.0);
        self.environment
            .sim
            .with(|world| world.record_event(Event::Opening { node, server: target.server.clone() }));
        async move { executor.open(&target, deadline).await }.boxed()
    }

    fn open_for(&self, step: &Step, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>> {
        let (executor, step, node) = (self.executor.clone(), step.clone(), self.environment.process.0);
        let server = step.target.server.clone();
        self.environment.sim.with(|world| world.record_event(Event::Opening { node, server }));
        async move { executor.open_for(&step, deadline).await }.boxed()
    }

    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd> {
        let (executor, SimEnvironment { sim, process: (node, _), .. }) =
            (self.executor.clone(), self.environment.clone());
        async move {
            let began = Event::StepBegan { node, step: step.clone(), permit: PermitInfo::from(&permit) };
            sim.with(|world| world.record_event(began));
            let run = executor.execute(&permit, &step, deadline);
            let end = CURRENT_STEP.scope((permit.clone(), step.clone()), run).await;
            let ended = Event::StepEnded { node, step, permit: PermitInfo::from(&permit), end: end.clone() };
            let rewords = sim.with(|world| {
                world.record_event(ended);
                world.rewords
            });
            if rewords { reword(end) } else { end }
        }
        .boxed()
    }

    /// Not simulated: the probers always keep up.
    fn probe_health(&self) -> ProbeHealth {
        ProbeHealth::default()
    }

    fn has_credentials(&self, name: &str) -> bool {
        name == session::keyring::DEFAULT_SET
    }

    /// Not simulated: there are no named credentials.
    fn read_as<'a>(&'a self, _: &'a Address, _: &'a str) -> BoxFuture<'a, Option<Result<(), ReadError>>> {
        ready(None).boxed()
    }

    /// Not simulated: the servers have no grants.
    fn inspect(&self, _: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>> {
        ready(Ok(None)).boxed()
    }

    fn read_transactions(
        &self,
        _: &Address,
        _: GtidSet,
        _: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>> {
        ready(Err(SessionError::Unsupported("reading binlogs is not supported".to_owned()))).boxed()
    }

    fn examine_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>> {
        let (environment, address) = (self.environment.clone(), address.clone());
        async move {
            environment.query(&address, Statement::Ping).await?;
            Ok(environment.sim.with(|world| {
                let log = &world.fleet.server(world.server_at(&address).expect("it has just responded")).log;
                let mut found = Examination { transactions: Vec::new(), missing: selection.wanted.clone() };
                let logged = log.entries()[log.first()..].iter().filter(|entry| entry.logged);
                for txn in logged.map(|entry| &entry.txn).filter(|txn| selection.includes(&txn.gtid)) {
                    // The simulation's errant transactions all write rows.
                    let (gtid, after) = (txn.gtid.clone(), GtidSet::empty(txn.gtid.flavor()));
                    found.missing = found.missing.subtract(&gtid);
                    found.transactions.push(ExaminedTransaction { gtid, after, effect: Effect::Data });
                }
                found
            }))
        }
        .boxed()
    }

    fn export_transactions(
        &self,
        _: &Address,
        _: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>> {
        Box::pin(stream::iter([Err(BinlogError::Unusable("reading binlogs is not supported".to_owned()))]))
    }

    /// Not simulated: no server inherits GTIDs that its state does not name.
    fn set_inherited(&self, _: &Target, _: GtidSet) {}

    fn complete(&self, _: &Address, _: &mut ServerFacts) {}

    fn only_observed(&self) -> bool {
        false
    }

    fn has_stopped_resolving(&self, _: &Address) -> bool {
        false
    }

    fn read_all_channels(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, ReadError>> {
        let address = address.clone();
        async move {
            match self.environment.query(&address, Statement::ReadFacts(false)).await? {
                Reply::Facts(facts) => Ok(Arc::unwrap_or_clone(facts)),
                other => unreachable!("{other:?} instead of facts"),
            }
        }
        .boxed()
    }

    fn end_sessions<'a>(
        &'a self,
        on: (&'a Permit, &'a Target),
        which: (&'a [String], &'a Selection),
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>> {
        // The executor runs it as this step, and the checkers judge its statements by the permit.
        let step = (on.0.clone(), Step::new(on.1.clone(), Action::KillWriters));
        CURRENT_STEP
            .scope(step, self.executor.end_sessions(on, which, deadline))
            .map(|listing| listing.map(Some))
            .boxed()
    }
}

/// Replaces the sentences of a result by others. Sentences that differed still differ.
fn reword(mut end: StepEnd) -> StepEnd {
    let texts = match &mut end {
        StepEnd::Done(report) => [Some(&mut report.note), report.held_off.as_mut()],
        StepEnd::Refused { why } | StepEnd::Unknown { why } => [Some(why), None],
    };
    let swap_case =
        |c: char| if c.is_ascii_lowercase() { c.to_ascii_uppercase() } else { c.to_ascii_lowercase() };
    for text in texts.into_iter().flatten() {
        *text = text.chars().map(swap_case).collect();
    }
    end
}
