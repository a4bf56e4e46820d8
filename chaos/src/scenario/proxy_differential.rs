//! Runs generated sessions directly and through a proxy that moves sessions, and compares their responses.
//!
//! Without a change of primary, the responses must be identical. With one, they must be identical up to the point at
//! which the proxy closes the session, and the proxy must count that session.

mod grammar;
pub mod wire;

use super::{Scenario, planned};
use crate::{
    client::Workload, flavor::Flavor, proxy_app::Proxy, record::Outcome, sql::Account, test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use grammar::{ACCOUNTS, Grammar, Script};
use rand::RngExt;
use std::time::{Duration, Instant};
use wire::{Connection, Response};

pub const ALL: &[Scenario] = &[
    scenario(Scenario::new(
        "proxy-differential",
        "750 generated sessions get the same responses directly and through `quorate proxy`, or are closed",
        |env| Box::pin(compare(env, 3)),
    )),
    scenario(Scenario::new("proxy-differential-10000", "The same with 10,000 sessions", |env| {
        Box::pin(compare(env, 40))
    }))
    // This only extends the time limit.
    .with_duration(Duration::from_secs(900)),
];

const fn scenario(scenario: Scenario) -> Scenario {
    scenario
        .with_workload(Workload::NothingLarge, "its switchovers need a replica that keeps up")
        .with_topology(|shape| {
            (shape.replicas, shape.second_tier_replicas) = (1, 0);
            shape.add_option_per_server("a batch of sessions is open at once", |_| {
                "--max-connections=600".into()
            });
        })
}

const BATCH: usize = 250;
const CONCURRENCY: usize = 8;
const WAIT_LIMIT: Duration = Duration::from_secs(30);
const DIFFERENCES_SHOWN: usize = 20;

/// A session that runs a script, directly or through the proxy.
struct Run<'a> {
    script: &'a Script,
    /// The number that the run's rows and locks have.
    owner: usize,
    /// `None` once the connection is closed.
    connection: Option<Connection>,
    responses: Vec<Response>,
}

impl<'a> Run<'a> {
    async fn start(script: &'a Script, owner: usize, port: u16, end: usize) -> Result<Self> {
        let connection =
            Some(Connection::open(port, script.account, script.schema, script.capabilities).await?);
        Self { script, owner, connection, responses: Vec::new() }.run_until(end).await
    }

    /// Runs the commands before `end`, and disconnects after the last one.
    async fn run_until(mut self, end: usize) -> Result<Self> {
        for command in self.script.commands.iter().take(end).skip(self.responses.len()) {
            let Some(connection) = &mut self.connection else { break };
            let response = connection.run(&command.replace("$me", &self.owner.to_string())).await;
            match response.with_context(|| format!("`{command}` in {:?}", self.script.commands))? {
                Some(response) => self.responses.push(response),
                None => self.connection = None,
            }
        }
        if let Some(connection) = self.connection.take_if(|_| end >= self.script.commands.len()) {
            connection.quit().await;
        }
        Ok(self)
    }

    fn was_closed(&self) -> bool {
        self.responses.len() < self.script.commands.len()
    }

    fn difference(&self, direct: &Run<'_>) -> Option<String> {
        let Script { account, schema, capabilities, commands, moves_at } = self.script;
        let has_moved = |at| moves_at.first().is_some_and(|first| at >= *first);
        let differs = |at: &usize| match (self.responses.get(*at), direct.responses.get(*at)) {
            (Some(own), Some(expected)) if has_moved(*at) => own.portable != expected.portable,
            (Some(own), Some(expected)) => own.exact != expected.exact,
            (None, Some(_)) => !has_moved(*at),
            (_, None) => true,
        };
        let at = (0..commands.len()).find(differs)?;
        let [own, expected] =
            [self, direct].map(|run| run.responses.get(at).map_or("nothing".into(), ToString::to_string));
        Some(format!(
            "{} in `{schema}` with {capabilities:#x}, moved before {moves_at:?}: {:?} got {own} instead of {expected}",
            account.user,
            &commands[..=at]
        ))
    }
}

async fn all<T>(futures: impl Iterator<Item = impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    stream::iter(futures).buffered(CONCURRENCY).try_collect().await
}

async fn compare(env: &mut TestEnv<'_>, batches: usize) -> Result<()> {
    let grammar = Grammar::of(env.topology.flavor, env.primary().install().release.number);
    create_fixtures(env).await?;
    let proxy = Proxy::start_moving_sessions(env, "proxy", &ACCOUNTS.map(|(account, _)| account)).await?;
    let uses_tls =
        async |port| env.primary().app_via_port(port, WAIT_LIMIT).over_tls().exec("DO 1").await.is_ok();
    let (directly, proxied) = (uses_tls(env.primary().port).await, uses_tls(proxy.port).await);
    ensure!(directly == proxied, "a proxy without a certificate must offer TLS exactly if the server does");
    env.mark_fault();
    env.confirm_fault();
    let (mut moving, mut closed, mut differences) = (0, 0, Vec::new());
    for batch in 0..batches {
        // The last batch meets a switchover and then a failover.
        let is_last = batch + 1 == batches;
        let changes = if is_last { 2 } else { env.rng.random_range(1..=2) };
        let scripts: Vec<_> = (0..BATCH).map(|_| grammar.script(&mut env.rng, changes)).collect();
        let owners = |side| (100_000 + (2 * batch + side) * BATCH..).zip(&scripts);
        let port = env.primary().port;
        let direct =
            all(owners(0).map(|(owner, script)| Run::start(script, owner, port, usize::MAX))).await?;
        let mut proxied =
            all(owners(1).map(|(owner, script)| Run::start(script, owner, proxy.port, script.pause(0))))
                .await?;
        for change in 1..=changes {
            change_primary(env, is_last && change == changes).await?;
            proxied = all(proxied.into_iter().map(|run| {
                let end = run.script.pause(change);
                run.run_until(end)
            }))
            .await?;
        }
        moving += scripts.iter().filter(|script| !script.moves_at.is_empty()).count();
        closed += proxied.iter().filter(|run| run.was_closed()).count();
        differences.extend(proxied.iter().zip(&direct).filter_map(|(run, direct)| run.difference(direct)));
    }
    let counts = proxy.session_counts().await?;
    let (sessions, different) = (batches * BATCH, differences.len());
    env.record.reason =
        format!("{sessions} sessions, {different} different; {closed} of {moving} closed; {counts:?}");
    differences.sort_by_key(String::len);
    env.record.violations.extend(differences.into_iter().take(DIFFERENCES_SHOWN));
    if counts.closed.values().sum::<u64>() != closed as u64 {
        env.record.violations.push("the proxy has not counted exactly the sessions that were closed".into());
    }
    if closed > moving * 3 / 4 {
        env.record.violations.push("too few sessions have moved to prove anything".into());
    }
    Ok(())
}

async fn change_primary(env: &mut TestEnv<'_>, by_failover: bool) -> Result<()> {
    let old = env.primary;
    if by_failover {
        wait_for_replica(env, "before_failover").await?;
        let since = Instant::now();
        env.primary().kill().await?;
        env.await_recovery(&[old], since).await?;
    } else {
        planned::switch_with_flags(env, 3 - old, &["--kill-writers"]).await?;
    }
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    Ok(())
}

async fn wait_for_replica(env: &TestEnv<'_>, marker: &str) -> Result<()> {
    env.primary().admin(&[&format!("CREATE TABLE app.{marker} (n INT)")]).await?;
    let (mut replica, query) =
        (env.topology.server(3 - env.primary).root(WAIT_LIMIT), format!("SELECT * FROM app.{marker}"));
    wait::until("the replica to catch up", WAIT_LIMIT, async || replica.exec(&query).await.ok()).await
}

async fn create_fixtures(env: &TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    for (Account { user, password }, _) in ACCOUNTS {
        primary.admin(&[&format!("CREATE USER {user} IDENTIFIED BY '{password}'")]).await?;
    }
    primary
        .admin(&grammar::fixtures(env.topology.flavor).iter().map(String::as_str).collect::<Vec<_>>())
        .await?;
    wait_for_replica(env, "after_fixtures").await?;
    // The raw client can only log in with `caching_sha2_password` once the server has cached the account.
    for server in env.topology.servers.iter().filter(|server| server.flavor() == Flavor::Mysql) {
        // Otherwise a failed insert keeps a gap lock, and a session that pauses in that transaction blocks all others.
        server.admin(&["SET GLOBAL transaction_isolation='READ-COMMITTED'"]).await?;
        for (account, _) in ACCOUNTS {
            server.tcp(account, WAIT_LIMIT).exec("DO 1").await?;
        }
    }
    Ok(())
}
