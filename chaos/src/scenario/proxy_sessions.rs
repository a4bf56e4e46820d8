//! Session state in a `quorate proxy` that moves sessions: through a switchover, a switchover while the proxy is
//! frozen, and a failover.

mod cases;
mod session;

use super::{Scenario, planned};
use crate::{
    proxy_app::{Proxy, SessionCounts},
    record::Outcome,
    server::options::Tls,
    sql::{APP, Account},
    test_env::TestEnv,
    wait,
};
use anyhow::{Context, Result, ensure};
use cases::{ANALYST, Case, Expected, HIDDEN, OUTDATED, PROMISED, ROTATED, WRITER};
use rustix::process::Signal;
use session::{Response, Session};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[Scenario::new(
    "proxy-sessions",
    "In switchovers and a failover, `quorate proxy` moves each session with all its state or closes it",
    |env| Box::pin(sessions(env)),
)
.with_topology(|shape| {
    shape.replicas = 1;
    shape.settings.tls = Tls::Offered;
})];

const ACCOUNTS: &[Account] = &[APP, ANALYST, OUTDATED, WRITER];
const WAIT_LIMIT: Duration = Duration::from_secs(20);
/// The limit for a whole switchover beside a frozen proxy, which may add only the deadline of the hold.
const FROZEN_SWITCHOVER_WITHIN: Duration = Duration::from_secs(5);
/// More connections than the new primary accepts during a switchover.
const CONNECTION_ID_LEAD: u32 = 150;
const ACCESS_DENIED: u16 = 1045;
/// A statement that outlasts the hold of a switchover.
const OUTLASTING: &str = "SELECT SLEEP(15)";
/// A statement that ends in time only if it is cancelled.
const CANCELLED: &str = "SELECT SLEEP(600)";

async fn sessions(env: &mut TestEnv<'_>) -> Result<()> {
    let fixtures = cases::fixtures(env.topology.flavor);
    env.primary().admin(&fixtures.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    Proxy::grant_checks(env, APP).await?;
    env.topology.server(2).admin(&[cases::DIFFERENT_DEFAULT]).await?;
    // The hidden cases have a proxy of their own, so that the counts of the other one are exact.
    let proxy = Proxy::start_moving_sessions(env, "proxy", ACCOUNTS).await?;
    let second = Proxy::start_moving_sessions(env, "second-proxy", ACCOUNTS).await?;
    env.mark_fault();
    env.confirm_fault();
    switchover(env, &proxy, &second).await.context("in the switchover")?;
    check_logins(env, &proxy).await?;
    frozen_proxy_and_kill(env, &proxy, &second).await.context("in the switchover beside a frozen proxy")?;
    failover(env, &proxy, &second).await.context("in the failover")
}

async fn switchover(env: &mut TestEnv<'_>, proxy: &Proxy, second: &Proxy) -> Result<()> {
    let mut subjects = open_subjects(env, proxy, PROMISED).await?;
    let mut expected_counts = BTreeMap::from([("running_statement".to_string(), 1)]);
    for subject in &subjects {
        if let Expected::Closed(reason) = subject.case.after_switchover {
            *expected_counts.entry(reason.into()).or_default() += 1;
        }
    }
    let continuing =
        subjects.iter().filter(|s| s.case.after_switchover == Expected::Continues).count() as u64;
    subjects.extend(open_subjects(env, second, HIDDEN).await?);
    let mut busy = Session::open(proxy.port, APP, false).await?;
    let sleeping = tokio::spawn(async move { busy.query(OUTLASTING).await });
    wait_until_running(env, OUTLASTING).await?;

    switch_to(env, 2).await?;
    check_subjects(env, subjects, "switchover", |case| case.after_switchover).await?;
    let response = sleeping.await??;
    require(
        env,
        response == Response::Closed,
        format!("a statement that outlasted the hold got {response:?}"),
    );
    let counts = proxy.session_counts().await?;
    require(
        env,
        counts.closed == expected_counts && counts.moved == continuing,
        format!("the proxy reports {counts:?} instead of {continuing} moved and {expected_counts:?} closed"),
    );
    Ok(())
}

/// Checks that the server, and not the proxy's file, decides who may log in.
async fn check_logins(env: &mut TestEnv<'_>, proxy: &Proxy) -> Result<()> {
    for tls in [false, true] {
        for account in [Account { password: "wrong", ..APP }, Account { password: "", ..APP }, OUTDATED] {
            let error = Session::open(proxy.port, account, tls).await.err();
            let code = error.as_ref().and_then(|error| match error.downcast_ref() {
                Some(mysql_async::Error::Server(error)) => Some(error.code),
                _ => None,
            });
            let user = account.user;
            require(env, code == Some(ACCESS_DENIED), format!("a wrong password of {user} led to {error:?}"));
        }
        Session::open(proxy.port, ROTATED, tls).await?.close().await?;
    }
    Ok(())
}

/// Switches over while one proxy is frozen, and then sends `KILL` with old connection ids through the other.
async fn frozen_proxy_and_kill(env: &mut TestEnv<'_>, proxy: &Proxy, frozen: &Proxy) -> Result<()> {
    let subjects = open_subjects(env, frozen, &PROMISED[..3]).await?;
    raise_connection_ids(env.primary().port, env.topology.server(1).port).await?;
    // The harness's own connections may take some of these ids on the new primary.
    let mut moved = BTreeMap::new();
    for _ in 0..5 {
        let mut session = Session::open(proxy.port, APP, false).await?;
        moved.insert(session.connection_id().await?, session);
    }
    frozen.signal(Signal::STOP)?;
    let since = Instant::now();
    switch_to(env, 1).await?;
    let took = since.elapsed();
    frozen.signal(Signal::CONT)?;
    env.record.notes.push(format!("the switchover beside a frozen proxy took {} ms", took.as_millis()));
    // Once it has resumed, the proxy may relay to the old primary until it learns of the new one.
    let new_primary = env.primary().server_id();
    wait::until("the resumed proxy to route to the new primary", WAIT_LIMIT, async || {
        Session::open(frozen.port, APP, false).await.ok()?.is_on(new_primary).await.ok()?.then_some(())
    })
    .await?;
    check_subjects(env, subjects, "switchover of a frozen proxy", |_| Expected::IntactOrClosed).await?;
    check_kill(env, proxy, moved).await?;
    wait::ensure_in_time(took < FROZEN_SWITCHOVER_WITHIN, format!("the switchover took {took:?}"))
}

/// Connects to `ahead` until its connection ids are well above those of `behind`.
async fn raise_connection_ids(ahead: u16, behind: u16) -> Result<()> {
    let target = Session::open(behind, APP, false).await?.greeting_id() + CONNECTION_ID_LEAD;
    connect_until(ahead, |id| id >= target).await?.close().await
}

/// Opens connections until one has an id that is wanted, and returns that one.
async fn connect_until(port: u16, is_wanted: impl Fn(u32) -> bool) -> Result<Session> {
    loop {
        let session = Session::open(port, APP, false).await?;
        if is_wanted(session.greeting_id()) {
            return Ok(session);
        }
        session.close().await?;
    }
}

/// Checks `KILL` after a move. `moved` holds the sessions by their `CONNECTION_ID()` on the old primary.
async fn check_kill(env: &mut TestEnv<'_>, proxy: &Proxy, mut moved: BTreeMap<u32, Session>) -> Result<()> {
    let highest = moved.keys().copied().max().unwrap_or_default();
    let mut bystander =
        connect_until(env.primary().port, |id| moved.contains_key(&id) || id > highest).await?;
    let old_id = bystander.greeting_id();
    let mut target =
        moved.remove(&old_id).context("no session on the new primary got an old connection id")?;
    let mut killer = Session::open(proxy.port, APP, false).await?;
    for kill in ["KILL", "/* cancel */ kill connection"] {
        killer.query(&format!("{kill} {old_id}")).await?;
    }
    require(env, bystander.is_open().await?, "KILL with an old connection id closed another session".into());
    killer.execute("KILL ?", old_id).await?;
    require(env, bystander.is_open().await?, "a prepared KILL with an old id closed another session".into());

    // Drivers cancel a statement by the id from the greeting.
    let cancel = format!("KILL QUERY {}", target.greeting_id());
    let sleeping = tokio::spawn(async move { target.query(CANCELLED).await });
    wait_until_running(env, CANCELLED).await?;
    killer.query(&cancel).await?;
    let response = sleeping.await?.context("KILL QUERY did not reach the moved session")?;
    require(env, response != Response::Closed, "KILL QUERY closed the moved session".into());
    for session in moved.values_mut() {
        require(env, session.is_open().await?, "KILL closed another moved session".into());
    }
    Ok(())
}

async fn failover(env: &mut TestEnv<'_>, proxy: &Proxy, second: &Proxy) -> Result<()> {
    let mut subjects = open_subjects(env, proxy, PROMISED).await?;
    let closing =
        subjects.iter().filter(|s| matches!(s.case.after_failover, Expected::Closed(_))).count() as u64;
    let total = subjects.len() as u64;
    subjects.extend(open_subjects(env, second, HIDDEN).await?);
    // Replication is asynchronous, and some probes read rows that their sessions wrote.
    env.primary().admin(&["CREATE TABLE app.replicated (n INT)"]).await?;
    let mut replica = env.topology.server(2).root(WAIT_LIMIT);
    wait::until("the replica to catch up", WAIT_LIMIT, async || {
        replica.exec("SELECT * FROM app.replicated").await.ok()
    })
    .await?;
    let before = proxy.session_counts().await?;

    let since = Instant::now();
    env.primary().kill().await?;
    env.await_recovery(&[1], since).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    check_subjects(env, subjects, "failover", |case| case.after_failover).await?;
    let after = proxy.session_counts().await?;
    // A session that asks for a guarded value has already been counted as moved.
    let unmoved = |counts: &SessionCounts| -> u64 {
        counts.closed.iter().filter(|(reason, _)| *reason != "previous_result").map(|(_, count)| count).sum()
    };
    let closed = unmoved(&after) - unmoved(&before);
    require(
        env,
        closed >= closing && closed + after.moved - before.moved == total,
        format!("the failover of {total} sessions changed the proxy's counts from {before:?} to {after:?}"),
    );
    Ok(())
}

/// A session in the state of a case.
struct Subject {
    case: Case,
    session: Session,
    /// The probe's result in a session that did not use the proxy.
    reference: Response,
}

/// Opens a session through the proxy for each case. Every other one uses TLS.
async fn open_subjects(env: &TestEnv<'_>, proxy: &Proxy, cases: &[Case]) -> Result<Vec<Subject>> {
    let applicable =
        cases.iter().filter(|case| case.flavor.is_none_or(|flavor| flavor == env.topology.flavor));
    let mut subjects = Vec::new();
    // The cases that use TLS differ between the two primaries.
    for (number, case) in (env.primary..).zip(applicable) {
        let open = async |port| {
            let mut session = Session::open(port, case.account, number % 2 == 0).await?;
            session.set_up(case.steps, case.probe).await?;
            anyhow::Ok(session)
        };
        let name = case.name;
        let mut direct =
            open(env.primary().port).await.with_context(|| format!("{name}, without the proxy"))?;
        let reference = direct.probe(case.probe).await?;
        direct.close().await?;
        let session = open(proxy.port).await.with_context(|| format!("{name}, through the proxy"))?;
        subjects.push(Subject { case: *case, session, reference });
    }
    Ok(subjects)
}

/// Probes each session after `event`, and records a violation unless it did what `expected` returns.
async fn check_subjects(
    env: &mut TestEnv<'_>,
    subjects: Vec<Subject>,
    event: &str,
    expected: fn(&Case) -> Expected,
) -> Result<()> {
    let mut closed = Vec::new();
    for Subject { case, mut session, reference } in subjects {
        let (name, expected) = (case.name, expected(&case));
        let response = session.probe(case.probe).await.with_context(|| name)?;
        let problem = match (expected, &response) {
            (Expected::Continues, Response::Closed) => "was closed".into(),
            (_, Response::Closed) => {
                closed.push(name);
                continue;
            }
            (Expected::Closed(_), _) => "was not closed".into(),
            _ if response != reference => format!("got {response:?} instead of {reference:?}"),
            _ if !session.is_on(env.primary().server_id()).await? => "is not on the new primary".into(),
            _ => {
                session.close().await?;
                continue;
            }
        };
        env.record.violations.push(format!("after the {event}, the session with `{name}` {problem}"));
    }
    env.record.notes.push(format!("closed in the {event}: {}", closed.join(", ")));
    let replayed = env.primary().root(WAIT_LIMIT).value(cases::UNCOMMITTED_ROWS).await?;
    require(env, replayed.as_deref() == Some("0"), format!("after the {event}, an uncommitted row exists"));
    Ok(())
}

async fn switch_to(env: &mut TestEnv<'_>, number: usize) -> Result<()> {
    // Without the flag, the sessions' open transactions and locks make Quorate refuse the switchover.
    planned::switch_with_flags(env, number, &["--kill-writers"]).await?;
    ensure!(env.record.outcome == Outcome::Recovered, "{}", env.record.reason);
    Ok(())
}

/// Waits until a session runs this statement on the primary.
async fn wait_until_running(env: &TestEnv<'_>, statement: &str) -> Result<()> {
    let mut root = env.primary().root(WAIT_LIMIT);
    let query = format!("SELECT id FROM information_schema.PROCESSLIST WHERE info = '{statement}'");
    wait::until(statement, WAIT_LIMIT, async || root.value(&query).await.ok()?.map(drop)).await
}

/// Records a violation unless `holds`.
fn require(env: &mut TestEnv<'_>, holds: bool, violation: String) {
    if !holds {
        env.record.violations.push(violation);
    }
}
