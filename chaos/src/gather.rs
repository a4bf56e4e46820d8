//! Collects the evidence of a run: the servers' rows, binlogs and general logs, the group's audit log, and
//! the nodes' peak usage.
//!
//! Evidence that cannot be read is `None`, and is never treated as an empty list.

pub mod binlog;
pub mod general_log;
pub mod usage;

use crate::{
    check::evidence::{Commit, Event, Evidence, NodeState, Statement, Transaction, Write},
    client::{Ack, mixed},
    group::Group,
    server::Server,
    sql::Db,
    test_env::TestEnv,
    topology::Topology,
    wait, wall,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for every node of a healed, idle group to reach the leader's log index.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
/// Policy defaults, used if no node returns the policy.
const FRESH_FOR_MS: u64 = 2_000;
const BLOCK_FOR_MS: u64 = 1_800_000;

/// Collects all evidence about the current cluster. The clients must have stopped.
pub async fn evidence(
    env: &TestEnv<'_>,
    acks: &[Ack],
    transactions: &[mixed::Transaction],
) -> Result<Evidence> {
    let topology = &env.topology;
    let (group, policy) = (&env.group, policy(&env.group).await);
    let setting = |key: &str, default: u64| policy["settings"][key].as_u64().unwrap_or(default);
    // Wait for the nodes first, so that entries still in flight are included in the audit log below.
    let states = states(group).await;
    let commits = commits(topology)?;
    let statements = topology.server(1).keeps_general_log().then(|| statements(topology)).transpose()?;
    let others = other_clusters(env).await?;
    let is_own = |object: &Value| !others.contains(&object["cluster"]);
    let (recoveries, events) = recoveries_and_events(group, is_own).await;
    let has_failed_over =
        recoveries.iter().flatten().any(|r| r["kind"] == "failover" && r["state"] == "succeeded");
    // A recorded failover excuses a loss only if the clients have seen another primary.
    let has_other_writer = acks.iter().any(|ack| ack.server != 1);
    // Last, because the group may react to a primary that is started again.
    let held = contents_by_server(env).await?;
    let running = topology.servers.iter().filter(|server| server.is_running());
    Ok(Evidence {
        servers: topology.servers.iter().map(|server| server.address()).collect(),
        primary: env.primary,
        semi_sync: env.semi_sync,
        lossless: env.guarantees.lossless || env.primary == 1 && !(has_other_writer && has_failed_over),
        may_overlap: env.guarantees.may_overlap,
        cut_off: env.cut_off.clone(),
        acks: acks.iter().map(to_write).collect(),
        unreadable: running.map(|server| server.number).filter(|number| !held.contains_key(number)).collect(),
        transactions: transactions.iter().map(to_transaction).collect(),
        rows_by_server: held.iter().map(|(server, contents)| (*server, contents.ids())).collect(),
        row_counts_by_server: held
            .into_iter()
            .map(|(server, contents)| (server, contents.row_counts))
            .collect(),
        commits,
        statements,
        recoveries,
        events,
        states,
        usage: env.meter.peaks(),
        thawed: env.thawed.clone(),
        voters: env.voters,
        fresh_for_ms: setting("verdict_fresh_for_ms", FRESH_FOR_MS),
        block_for_ms: setting("block_for_ms", BLOCK_FOR_MS),
    })
}

/// Returns the ids of the run's clusters other than the current one.
async fn other_clusters(env: &TestEnv<'_>) -> Result<Vec<Value>> {
    let mut ids = Vec::new();
    for topology in env.topologies().skip(1) {
        let cluster = query_any_node(&env.group, &["topology", &topology.server(1).address()]).await;
        let id = cluster.map(|mut cluster| cluster["cluster"].take()).filter(Value::is_string);
        ids.push(id.context("no node returned the id of a cluster")?);
    }
    Ok(ids)
}

fn to_write(ack: &Ack) -> Write {
    Write { id: ack.id, server: ack.server, sent_ms: wall::unix_ms(ack.sent), at_ms: wall::unix_ms(ack.at) }
}

fn to_transaction(transaction: &mixed::Transaction) -> Transaction {
    Transaction { id: transaction.id, rows: transaction.rows, ack: transaction.ack.as_ref().map(to_write) }
}

/// What a server holds of the clients' writes.
struct Contents {
    row_counts: BTreeMap<i64, usize>,
    ddl_ids: BTreeSet<i64>,
}

impl Contents {
    async fn read(server: &Server) -> Result<Contents> {
        Ok(Contents { row_counts: row_counts(server).await?, ddl_ids: ddl_ids(server).await? })
    }

    fn ids(&self) -> BTreeSet<i64> {
        self.row_counts.keys().chain(&self.ddl_ids).copied().collect()
    }
}

/// Returns the writes on each server that answers. The primary must answer: if it is dead or frozen, it is
/// brought back.
async fn contents_by_server(env: &TestEnv<'_>) -> Result<BTreeMap<usize, Contents>> {
    revive(&env.primary(), env).await.context("bringing the primary back to read its rows")?;
    let mut held = BTreeMap::new();
    for server in env.topology.servers.iter().filter(|server| server.is_running()) {
        match Contents::read(server).await {
            Ok(contents) => drop(held.insert(server.number, contents)),
            Err(error) if server.number == env.primary => return Err(error).context("reading the primary"),
            Err(_) => {}
        }
    }
    Ok(held)
}

async fn revive(server: &Server, env: &TestEnv<'_>) -> Result<()> {
    if server.is_running() {
        return Ok(());
    }
    match server.process().filter(|process| !process.ended()) {
        Some(frozen) => frozen.signal(Signal::CONT)?,
        None => server.launch(env.run_dir)?,
    }
    server.wait_until_responding().await
}

/// Returns the ids of the clients' rows on a server.
pub async fn ids(server: &Server) -> Result<BTreeSet<i64>> {
    ids_through(&mut server.root(QUERY_TIMEOUT)).await
}

/// Returns the ids of the clients' rows, using an existing session.
pub async fn ids_through(db: &mut Db) -> Result<BTreeSet<i64>> {
    let column = db.column("SELECT id FROM app.writes").await?;
    Ok(column.iter().filter_map(|id| id.parse().ok()).collect())
}

/// Returns the number of rows with each id on a server. One statement reads both tables, so that a replica cannot
/// apply a transaction in between.
pub async fn row_counts(server: &Server) -> Result<BTreeMap<i64, usize>> {
    let query = "SELECT id FROM app.writes UNION ALL SELECT id FROM app.parts";
    let mut counts = BTreeMap::new();
    for id in server.root(QUERY_TIMEOUT).column(query).await? {
        *counts.entry(id.parse()?).or_default() += 1;
    }
    Ok(counts)
}

/// Returns the ids of the clients' DDL statements that a server has executed.
pub async fn ddl_ids(server: &Server) -> Result<BTreeSet<i64>> {
    ddl_ids_through(&mut server.root(QUERY_TIMEOUT)).await
}

/// Returns the ids of the clients' DDL statements, using an existing session.
pub async fn ddl_ids_through(db: &mut Db) -> Result<BTreeSet<i64>> {
    let query = "SELECT COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA='app'";
    let columns = db.column(query).await?;
    Ok(columns.iter().filter_map(|name| name.strip_prefix(mixed::DDL_COLUMN_PREFIX)?.parse().ok()).collect())
}

/// Returns the client transactions that originated on each server, including dead servers.
pub fn commits(topology: &Topology) -> Result<Vec<Commit>> {
    let mut all = Vec::new();
    for server in &topology.servers {
        for file in [server.deleted_binlogs(), server.binlogs()].concat() {
            let bytes = std::fs::read(&file).with_context(|| file.display().to_string())?;
            all.extend(binlog::commits(&bytes, server.server_id(), server.number));
        }
    }
    Ok(all)
}

/// Returns the statements of Quorate's account that changed a server.
pub fn statements(topology: &Topology) -> Result<Vec<Statement>> {
    let mut all = Vec::new();
    for server in &topology.servers {
        let path = server.general_log();
        let bytes = std::fs::read(&path).with_context(|| path.display().to_string())?;
        all.extend(general_log::changing_statements(&String::from_utf8_lossy(&bytes), server.number));
    }
    Ok(all)
}

async fn policy(group: &Group) -> Value {
    query_any_node(group, &["policy", "get"]).await.unwrap_or_default()
}

async fn list(group: &Group, args: &[&str]) -> Option<Vec<Value>> {
    query_any_node(group, args).await?.as_array().cloned()
}

/// Returns the wanted recoveries and events as of one moment. A refused failover is tried again and again, so one may
/// begin or end between the two requests.
async fn recoveries_and_events(
    group: &Group,
    is_wanted: impl Fn(&Value) -> bool,
) -> (Option<Vec<Value>>, Option<Vec<Event>>) {
    let read = async || -> Option<Vec<Value>> {
        Some(list(group, &["recoveries", "--limit", "1000"]).await?.into_iter().filter(&is_wanted).collect())
    };
    let stages = |all: &Option<Vec<Value>>| -> Vec<[Value; 2]> {
        all.iter().flatten().map(|it| [it["id"].clone(), it["state"].clone()]).collect()
    };
    let (mut recoveries, mut attempts) = (read().await, 1);
    loop {
        let (events, later) = (events_where(group, &is_wanted).await, read().await);
        if stages(&later) == stages(&recoveries) || attempts == 5 {
            return (recoveries, events);
        }
        (recoveries, attempts) = (later, attempts + 1);
    }
}

/// Queries the leader or, if that fails, any node's local copy of the state.
async fn query_any_node(group: &Group, args: &[&str]) -> Option<Value> {
    if group.has_majority()
        && let Ok(value) = group.json(args).await
    {
        return Some(value);
    }
    group.json(&[&["--stale"], args].concat()).await.ok()
}

/// Returns the wanted events, or `None` if no node responds.
async fn events_where(group: &Group, is_wanted: impl Fn(&Value) -> bool) -> Option<Vec<Event>> {
    let from_leader = if group.has_majority() { group.events().await.ok() } else { None };
    let values = match from_leader {
        Some(values) => values,
        None => group.stale_events().await.ok()?,
    };
    Some(values.iter().filter(|value| is_wanted(value)).filter_map(Event::read).collect())
}

/// Returns the state that each running node reports, after waiting for all of them to reach the same log
/// index.
async fn states(group: &Group) -> Option<Vec<NodeState>> {
    let mut last = None;
    let caught_up = wait::every(
        Duration::from_millis(100),
        "all nodes to reach the same log index",
        CATCH_UP_TIMEOUT,
        async || {
            let status = group.json(&["--stale", "nodes", "status"]).await.ok()?;
            let reported: Vec<NodeState> = status["nodes"].as_array()?.iter().filter_map(state).collect();
            last = Some(reported.clone());
            let running = group.nodes.iter().filter(|node| node.is_member()).count();
            (reported.len() >= running && reported.iter().all(|node| node.index == reported[0].index))
                .then_some(reported)
        },
    );
    match caught_up.await {
        Ok(caught_up) => Some(caught_up),
        Err(_) => last,
    }
}

fn state(node: &Value) -> Option<NodeState> {
    let hash = node["state_hash"].as_str()?.to_owned();
    Some(NodeState { id: node["id"].as_u64()?, index: node["state_index"].as_u64()?, hash })
}
