//! Runs a script on real servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use mysql_async::{Conn, Error, prelude::Queryable};
use quorate_core::{
    step::{Action, Step},
    structure::Target,
};
use quorate_executor::{ChannelConfig, Executor, ExecutorOptions, Permit};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, ServerId},
};
use tokio::{task::JoinHandle, time::Instant};

use crate::servers::my_cnf::because;
use crate::{
    fleet::{
        line::{Condition, Fault, Line, Script, ScriptAction},
        observations::ServerNumbers,
        sql::{change, sql},
    },
    servers::{Install, Server, WAIT_TIMEOUT, account, replication},
};
use test_support::fleet::{Account, Statement};

/// How long a real server may take to reach a state that the simulated one has reached at once.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

enum Client {
    Idle(Box<Conn>),
    Busy(JoinHandle<(Conn, String)>),
    Gone,
}

/// Three real servers, which all scripts share in turn.
pub struct LiveServers {
    flavor: Flavor,
    pub servers: Vec<Server>,
    identities: Vec<quorate_model::server::Identity>,
    names: ServerNumbers,
    frozen: Vec<bool>,
    down: Vec<bool>,
    /// The number of servers that the last script used, and that must therefore be reset.
    used: usize,
}

/// The state of one running script.
struct ScriptRun<'a> {
    stage: &'a mut LiveServers,
    clients: BTreeMap<&'static str, (u32, Client)>,
    saturating_connections: Vec<Conn>,
    lock_holder: Option<Conn>,
    executors: BTreeMap<u64, Executor>,
    executed: BTreeMap<usize, GtidSet>,
    observations: Vec<String>,
    /// The observations of the simulated run.
    expected: &'a [String],
}

impl LiveServers {
    /// Starts three servers.
    pub async fn start(install: &Install) -> Self {
        let net_timeout = match install.flavor {
            Flavor::MySql => "--replica-net-timeout=2",
            Flavor::MariaDb => "--slave-net-timeout=2",
        };
        let more = because("the scripts wait until a replica gives up on a silent source", [net_timeout]);
        let mut servers = Vec::new();
        let mut identities = Vec::new();
        let mut names = ServerNumbers::default();
        for number in 1..=3 {
            let server = Server::start(install, number, &more).await;
            let identity = server.facts().await.identity;
            names.uuids.extend(identity.server_uuid.clone().map(|uuid| (uuid, number as usize)));
            names.addresses.push((server.address(), number as usize));
            identities.push(identity);
            servers.push(server);
        }
        let flavor = install.flavor;
        Self { flavor, servers, identities, names, frozen: vec![false; 3], down: vec![false; 3], used: 0 }
    }

    /// Resets the servers, runs one script and returns its observations. The simulation's observations in
    /// `expected` only decide how long the run waits for a slow server.
    pub async fn run(&mut self, script: &Script, expected: &[String]) -> Vec<String> {
        self.reset_servers().await;
        self.used = script.servers;
        let mut run = ScriptRun {
            stage: self,
            clients: BTreeMap::new(),
            saturating_connections: Vec::new(),
            lock_holder: None,
            executors: BTreeMap::new(),
            executed: BTreeMap::new(),
            observations: Vec::new(),
            expected,
        };
        for line in (script.lines)(run.stage.flavor) {
            run.run_line(&line).await;
        }
        let seen = run.observations;
        drop((run.clients, run.saturating_connections, run.lock_holder, run.executors));
        seen
    }

    /// Undoes everything that the last script left behind.
    async fn reset_servers(&mut self) {
        for at in 0..self.servers.len() {
            if std::mem::take(&mut self.frozen[at]) {
                self.servers[at].thaw();
            }
            if std::mem::take(&mut self.down[at]) {
                self.servers[at].boot().await;
            }
        }
        let statements: &[&str] = match self.flavor {
            Flavor::MySql => &[
                "SET GLOBAL rpl_semi_sync_source_enabled=OFF, rpl_semi_sync_replica_enabled=OFF, \
                 rpl_semi_sync_source_wait_for_replica_count=1, rpl_semi_sync_source_timeout=10000, \
                 rpl_semi_sync_source_wait_no_replica=ON",
                "SET GLOBAL read_only=OFF, offline_mode=OFF",
                "STOP REPLICA",
                "RESET REPLICA ALL",
                "SET SESSION sql_log_bin=0",
                "DELETE FROM app.t",
                "DELETE FROM app.other",
                "DROP DATABASE IF EXISTS quorate",
                "DROP USER IF EXISTS 'script'@'%'",
                "RESET BINARY LOGS AND GTIDS",
            ],
            Flavor::MariaDb => &[
                "SET GLOBAL rpl_semi_sync_master_enabled=OFF, rpl_semi_sync_slave_enabled=OFF, \
                 rpl_semi_sync_master_timeout=10000, rpl_semi_sync_master_wait_no_slave=ON",
                "SET GLOBAL read_only=OFF",
                "STOP ALL SLAVES",
                "RESET SLAVE ALL",
                "SET SESSION sql_log_bin=0",
                "DELETE FROM app.t",
                "DELETE FROM app.other",
                "DROP DATABASE IF EXISTS quorate",
                "DROP USER IF EXISTS 'script'@'%'",
                "RESET MASTER",
                "SET GLOBAL gtid_slave_pos=''",
            ],
        };
        let used = std::mem::replace(&mut self.used, 0);
        join_all(self.servers.iter_mut().take(used).map(|server| reset_or_restart(server, statements))).await;
    }
}

/// Resets a server between scripts.
///
/// MySQL has been seen to drop the connection while semi-sync was switched off right after its dump threads
/// were killed. The reset is not what the scripts compare, so a server that drops the connection or hangs
/// in it is restarted once, and its log is shown.
async fn reset_or_restart(server: &mut Server, statements: &[&str]) {
    let reset = async |server: &Server, statements| {
        let timed_out = |elapsed| Err(("the reset", Error::from(std::io::Error::from(elapsed))));
        tokio::time::timeout(WAIT_TIMEOUT, reset(server, statements)).await.unwrap_or_else(timed_out)
    };
    let mut result = reset(server, statements).await;
    if let Err((statement, error @ Error::Io(_))) = &result {
        eprintln!(
            "restarting server {} after `{statement}` failed: {error}\n{}",
            server.number,
            server.log()
        );
        server.kill();
        server.boot().await;
        result = reset(server, statements).await;
    }
    result.unwrap_or_else(|(statement, error)| panic!("{statement}: {error}\n{}", server.log()));
}

/// Kills all sessions and runs `statements`. Returns the statement that failed, if any.
async fn reset<'a>(server: &Server, statements: &[&'a str]) -> Result<(), (&'a str, Error)> {
    let began = Instant::now();
    let mut root = loop {
        match server.try_root().await {
            Ok(root) => break root,
            // The connections of a `Saturate` fault in the last script may still be closing.
            Err(error) => assert!(began.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let others = "SELECT id FROM information_schema.processlist WHERE user IN ('app','admin','quorate','repl') \
                  AND id<>CONNECTION_ID()";
    let ids: Vec<u64> = root.query(others).await.map_err(|error| (others, error))?;
    for id in ids {
        // The session may already have ended.
        let _ = root.query_drop(format!("KILL CONNECTION {id}")).await;
    }
    for statement in statements {
        root.query_drop(server.install.translate(statement)).await.map_err(|error| (*statement, error))?;
    }
    Ok(())
}

impl ScriptRun<'_> {
    fn server(&self, at: usize) -> &Server {
        &self.stage.servers[at - 1]
    }

    /// Returns the SQL text of a statement for these servers.
    fn to_sql(&self, statement: &Statement) -> String {
        self.stage.servers[0].install.translate(&sql(self.stage.flavor, statement))
    }

    fn record(&mut self, line: &Line, what: impl std::fmt::Display) {
        self.observations.push(format!("{line}: {what}"));
    }

    /// Returns whether the simulation observed `what` at this line.
    fn is_expected(&self, line: &Line, what: &str) -> bool {
        self.expected.get(self.observations.len()) == Some(&format!("{line}: {what}"))
    }

    /// Records a server's state. It is read again while it differs from the simulation's, because the
    /// server's background threads may not have run yet.
    async fn record_settled(&mut self, line: &Line, read: impl AsyncFn(&mut Self) -> String) {
        let began = Instant::now();
        loop {
            let state = read(self).await;
            if self.is_expected(line, &state) || began.elapsed() >= SETTLE_TIMEOUT {
                return self.record(line, state);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn read_facts(&mut self, at: usize) -> String {
        let facts = self.facts(at).await;
        self.stage.names.facts(&facts)
    }

    async fn read_rows(&self, at: usize) -> String {
        let mut root = self.server(at).root().await;
        let rows: Vec<u64> = root.query("SELECT id FROM app.t ORDER BY id").await.expect("rows");
        format!("{:?}", rows.into_iter().collect::<BTreeSet<_>>())
    }

    async fn run_line(&mut self, line: &Line) {
        match line {
            Line::Login(name, at, account) => {
                let timeout =
                    if self.is_expected(line, "silent") { Duration::from_secs(1) } else { WAIT_TIMEOUT };
                let outcome = self.login(name, *at, *account, timeout).await;
                self.record(line, outcome);
            }
            Line::Sends(name, statements) => self.send(name, statements),
            Line::Response(name) => {
                let outcome = self.await_response(name).await;
                self.record(line, outcome);
            }
            Line::NoResponseYet(name) => {
                let response = match &self.clients[name].1 {
                    Client::Busy(task) if !task.is_finished() => None::<String>,
                    _ => Some("something".to_owned()),
                };
                self.record(line, format!("{response:?}"));
            }
            Line::Disconnects(name) => {
                let (_, client) = self.clients.get_mut(name).expect("a client of the script");
                if let Client::Busy(task) = std::mem::replace(client, Client::Gone) {
                    task.abort();
                }
            }
            Line::RunSql(at, statements) => {
                let outcome = self.operator(*at, statements).await;
                self.record(line, outcome);
            }
            Line::ChangeSource(at, to, auto) => {
                let text = change(self.stage.flavor, self.server(*to).port, *auto);
                let mut conn = self.server(*at).root().await;
                let outcome = run_all(&mut conn, &text).await;
                self.record(line, outcome);
            }
            Line::Kills(at, name, connection) => {
                let id = u64::from(self.clients[name].0);
                let kill = match connection {
                    true => Statement::KillConnection(id),
                    false => Statement::KillQuery(id),
                };
                let outcome = self.operator(*at, &[kill]).await;
                self.record(line, outcome);
            }
            Line::Fault(at, fault) => self.fault(*at, fault).await,
            Line::Until(at, fact) => {
                let became_true = self.wait_for(*at, fact).await;
                self.record(line, if became_true { "yes" } else { "never" });
            }
            Line::RecordFacts(at) => self.record_settled(line, async |run| run.read_facts(*at).await).await,
            Line::Rows(at) => self.record_settled(line, async |run| run.read_rows(*at).await).await,
            Line::Step(at, action, ms) => self.step(line, *at, action, 1, *ms).await,
            Line::StepOutcome(at, action, ms) => self.step(line, *at, action, 1, *ms).await,
            Line::OtherStep(at, action, ms) => self.step(line, *at, action, 2, *ms).await,
            Line::NewExecutor => {
                // Leak the executor so that its session stays open, like that of a crashed process that the
                // server has not noticed.
                std::mem::forget(self.executors.remove(&1));
            }
        }
    }

    async fn login(
        &mut self,
        name: &'static str,
        at: usize,
        account: Account,
        timeout: Duration,
    ) -> &'static str {
        let (user, password) = match account {
            Account::App => ("app", "app"),
            Account::Admin => ("admin", "admin"),
            other => panic!("no script logs in as {other:?}"),
        };
        let attempt = self.server(at).try_connect(user, password);
        match tokio::time::timeout(timeout, attempt).await {
            Err(_) => "silent",
            Ok(Ok(conn)) => {
                self.clients.insert(name, (conn.id(), Client::Idle(Box::new(conn))));
                "let in"
            }
            Ok(Err(Error::Server(error))) => match error.code {
                1040 => "too many connections",
                1053 => "shutting down",
                3032 => "offline",
                _ => panic!("{error}"),
            },
            Ok(Err(_)) => "refused",
        }
    }

    fn send(&mut self, name: &str, statements: &[Statement]) {
        let text: Vec<String> = statements.iter().map(|statement| self.to_sql(statement)).collect();
        let (_, client) = self.clients.get_mut(name).expect("a client of the script");
        let Client::Idle(mut conn) = std::mem::replace(client, Client::Gone) else {
            panic!("{name} is still waiting for a response");
        };
        *client = Client::Busy(tokio::spawn(async move {
            let outcome = run_all(&mut conn, &text.join("; ")).await;
            (*conn, outcome)
        }));
    }

    async fn await_response(&mut self, name: &str) -> String {
        let (_, client) = self.clients.get_mut(name).expect("a client of the script");
        match std::mem::replace(client, Client::Gone) {
            Client::Busy(task) => {
                let Ok(done) = tokio::time::timeout(WAIT_TIMEOUT, task).await else {
                    return "nothing".to_owned();
                };
                let (conn, outcome) = done.expect("a client's task");
                if outcome != "closed" {
                    *client = Client::Idle(Box::new(conn));
                }
                outcome
            }
            Client::Idle(mut conn) => {
                // The client has sent nothing, so a query is needed to find out whether it is still
                // connected.
                let outcome = run_all(&mut conn, "SELECT 1").await;
                *client = Client::Idle(conn);
                outcome
            }
            Client::Gone => "closed".to_owned(),
        }
    }

    async fn operator(&mut self, at: usize, statements: &[Statement]) -> String {
        let text: Vec<String> = statements.iter().map(|statement| self.to_sql(statement)).collect();
        let mut conn = self.server(at).root().await;
        match tokio::time::timeout(WAIT_TIMEOUT, run_all(&mut conn, &text.join("; "))).await {
            Ok(outcome) => outcome,
            Err(_) => "nothing".to_owned(),
        }
    }

    async fn fault(&mut self, at: usize, fault: &Fault) {
        let mysql = self.stage.flavor == Flavor::MySql;
        let read_only = if mysql { "super_read_only" } else { "read_only" };
        match fault {
            Fault::Kill => {
                self.stage.down[at - 1] = true;
                self.stage.servers[at - 1].kill();
                self.wait_for_closed_sessions(at).await;
            }
            Fault::Boot => {
                self.stage.servers[at - 1].boot().await;
                self.stage.down[at - 1] = false;
            }
            Fault::Freeze => {
                self.stage.frozen[at - 1] = true;
                self.server(at).freeze();
            }
            Fault::Thaw => {
                self.stage.frozen[at - 1] = false;
                self.server(at).thaw();
            }
            Fault::Follow(source) => self.server(at).replicate_from(self.server(*source)).await,
            Fault::Errant(row) => {
                let insert = format!("INSERT INTO app.t (id, v) VALUES ({row}, 1)");
                let sql = format!("SET GLOBAL read_only=OFF; {insert}; SET GLOBAL {read_only}=ON");
                self.server(at).sql(&sql).await;
            }
            Fault::Unlogged(row) => {
                let insert =
                    format!("SET SESSION sql_log_bin=0; INSERT INTO app.t (id, v) VALUES ({row}, 1)");
                let sql = format!("SET GLOBAL read_only=OFF; {insert}; SET GLOBAL {read_only}=ON");
                self.server(at).sql(&sql).await;
            }
            Fault::HoldApplier(row) => {
                // Takes a gap lock where the row will be inserted.
                let mut conn = self.server(at).root().await;
                conn.query_drop("BEGIN").await.expect("begin");
                let lock = format!("SELECT * FROM app.t WHERE id>={row} LOCK IN SHARE MODE");
                conn.query_drop(lock).await.expect("lock");
                self.lock_holder = Some(conn);
            }
            Fault::LetApplierGo => {
                let mut conn = self.lock_holder.take().expect("a holder");
                conn.query_drop("ROLLBACK").await.expect("rollback");
            }
            Fault::Saturate => {
                while let Ok(conn) = self.server(at).try_root().await {
                    self.saturating_connections.push(conn);
                }
            }
            Fault::Rest(ms) => tokio::time::sleep(Duration::from_millis(*ms)).await,
        }
    }

    async fn facts(&mut self, at: usize) -> ServerFacts {
        let facts = self.server(at).facts().await;
        self.executed.insert(at, facts.executed.clone());
        facts
    }

    async fn wait_for(&mut self, at: usize, fact: &Condition) -> bool {
        let began = Instant::now();
        while began.elapsed() < WAIT_TIMEOUT {
            if self.condition_holds(at, fact).await {
                return true;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        false
    }

    async fn condition_holds(&mut self, at: usize, fact: &Condition) -> bool {
        let mysql = self.stage.flavor == Flavor::MySql;
        let count = match (fact, mysql) {
            (Condition::CommitsWait, true) => Some(
                "SELECT VARIABLE_VALUE FROM performance_schema.global_status \
                 WHERE VARIABLE_NAME='Rpl_semi_sync_source_wait_sessions'"
                    .to_owned(),
            ),
            (Condition::CommitsWait, false) => Some(
                "SELECT VARIABLE_VALUE FROM information_schema.GLOBAL_STATUS \
                 WHERE VARIABLE_NAME='Rpl_semi_sync_master_wait_sessions'"
                    .to_owned(),
            ),
            // A long update counts only once it sleeps, because only then does it hold its locks.
            (Condition::Busy(_), _) => Some(
                "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND IN ('Query','Killed') AND \
                 USER IN ('app','admin') AND ID<>CONNECTION_ID() AND \
                 (IFNULL(INFO,'') NOT LIKE '%SLEEP(%' OR STATE='User sleep')"
                    .to_owned(),
            ),
            _ => None,
        };
        if let Some(count) = count {
            let seen: u64 =
                self.server(at).value(&count).await.and_then(|text| text.parse().ok()).unwrap_or(0);
            return match fact {
                Condition::Busy(n) => seen == *n as u64,
                _ => seen > 0,
            };
        }
        let other = match fact {
            Condition::HasApplied(other) | Condition::HasReceived(other)
                if !self.stage.down[other - 1] && !self.stage.frozen[other - 1] =>
            {
                Some(self.facts(*other).await.executed)
            }
            Condition::HasApplied(other) | Condition::HasReceived(other) => self.executed.get(other).cloned(),
            _ => None,
        };
        let facts = self.facts(at).await;
        crate::fleet::condition_holds(&facts, fact, other.as_ref())
    }

    async fn step(
        &mut self,
        line: &Line,
        at: usize,
        script_action: &ScriptAction,
        node: u64,
        within_ms: u64,
    ) {
        let expected_server = match script_action {
            ScriptAction::ReadFactsOf(other) => *other,
            _ => at,
        };
        let target = Target {
            server: ServerId(format!("s{at}")),
            identity: self.stage.identities[expected_server - 1].clone(),
            address: self.server(at).address(),
        };
        let action: Action = crate::fleet::action(
            self.stage.flavor,
            script_action,
            |to| self.server(to).as_source(),
            &self.executed,
        );
        let executor = self.executors.entry(node).or_insert_with(|| executor(node));
        let (step, within) = (Step::new(target, action), Duration::from_millis(within_ms));
        let end = match executor.open(&step.target, within).await {
            Ok(_) => {
                let permit = Permit::new("r1", 7, 1, Instant::now(), 4 * WAIT_TIMEOUT);
                executor.execute(&permit, &step, within).await
            }
            Err(error) => error.into(),
        };
        let outcome = match line {
            Line::StepOutcome(..) => crate::fleet::observations::kind(&end).to_owned(),
            _ => self.stage.names.end(&end),
        };
        eprintln!("      {end}");
        self.record(line, outcome);
    }

    /// Waits until all executors have noticed that a killed server is gone, because its connections do not
    /// close instantly.
    async fn wait_for_closed_sessions(&self, at: usize) {
        let target = Target {
            server: ServerId(format!("s{at}")),
            identity: self.stage.identities[at - 1].clone(),
            address: self.server(at).address(),
        };
        for executor in self.executors.values() {
            let began = Instant::now();
            while executor.open(&target, Duration::from_secs(1)).await.is_ok() {
                assert!(began.elapsed() < WAIT_TIMEOUT, "a session to a killed server stays open");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

fn executor(node: u64) -> Executor {
    Executor::new(ExecutorOptions {
        group: "live".into(),
        node,
        account: account(),
        replication: replication(),
        channels: ChannelConfig::default(),
        nodes: vec![1],
    })
}

async fn run_all(conn: &mut Conn, sql: &str) -> String {
    let result = async {
        let mut result = conn.query_iter(sql).await?;
        while !result.is_empty() {
            let _: Vec<mysql_async::Row> = result.collect().await?;
        }
        // The driver reports an error of a later statement only when the remaining results are consumed.
        result.drop_result().await
    };
    match result.await {
        Ok(()) => "ok".to_owned(),
        // The session was killed, or the server is shutting down or in offline mode.
        Err(Error::Server(error)) if matches!(error.code, 1053 | 1927 | 3032 | 3169 | 4031) => {
            "closed".to_owned()
        }
        // On MySQL, an interrupted SLEEP inside a write fails at commit, with another error code than on
        // MariaDB.
        Err(Error::Server(error)) if error.code == 3100 => "error 1317".to_owned(),
        Err(Error::Server(error)) => format!("error {}", error.code),
        Err(_) => "closed".to_owned(),
    }
}
