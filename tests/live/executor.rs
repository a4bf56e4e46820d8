//! Runs each executor action on real MySQL and MariaDB servers. The tests assert states and ordering, never
//! durations.

use crate::servers as live;
use std::time::Duration;
use test_support::certificates;

use live::{Install, Server, WAIT_TIMEOUT, account, one_at_a_time, replication};
use quorate_core::{
    step::{Action, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_executor::{ChannelConfig, Executor, ExecutorOptions, Permit};
use quorate_model::{facts::Receiver, gtid::GtidSet, server::Flavor};
use tokio::time::Instant;

/// Generates a MySQL test and a MariaDB test for each listed function.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod mysql {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $name() { crate::executor::scenario(crate::executor::Flavor::MySql, super::$name).await })*
        }
        mod mariadb {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $name() { crate::executor::scenario(crate::executor::Flavor::MariaDb, super::$name).await })*
        }
    };
}

mod bounds;
mod by_position;
mod clone;
mod defaults;
mod events;
mod fence;
mod incomplete;
mod point;
mod relay_log;
mod reset;
mod rewind;
mod sessions;
mod shutdown;
mod stop_script;
mod tls;

async fn scenario<F: Future<Output = ()>>(flavor: Flavor, run: impl FnOnce(Install) -> F) {
    let Some(install) = Install::find(flavor) else { return };
    let _guard = one_at_a_time().await;
    run(install).await;
}

fn executor(node: u64) -> Executor {
    Executor::new(options(node))
}

fn options(node: u64) -> ExecutorOptions {
    ExecutorOptions {
        group: "live".into(),
        node,
        account: account(),
        replication: replication(),
        channels: ChannelConfig::default(),
        // This node does not know the other nodes yet.
        nodes: vec![1],
    }
}

fn permit() -> Permit {
    Permit::new("r1", 7, 1, Instant::now(), 4 * WAIT_TIMEOUT)
}

/// Runs a step the way a leader does: opens the session first and issues the permit afterwards.
async fn run_within(executor: &Executor, step: &Step, deadline: Duration) -> StepEnd {
    match executor.open_for(step, deadline).await {
        Ok(_) => executor.execute(&permit(), step, deadline).await,
        Err(error) => error.into(),
    }
}

/// Returns when the executor's session to `target` was opened, opening one if necessary.
async fn session_opened_at(executor: &Executor, target: &Target) -> Instant {
    executor.open(target, WAIT_TIMEOUT).await.expect("a session")
}

async fn run(executor: &Executor, target: &Target, action: Action) -> StepEnd {
    let step = Step::new(target.clone(), action);
    let end = run_within(executor, &step, WAIT_TIMEOUT).await;
    assert!(!format!("{end:?} {end}").contains("canary"), "the step's result contains a secret");
    end
}

#[track_caller]
fn done(end: StepEnd) -> StepReport {
    match end {
        StepEnd::Done(report) => report,
        other => panic!("{other}"),
    }
}

async fn pair(install: &Install) -> (Server, Server) {
    let primary = Server::start(install, 1, &[]).await;
    let replica = Server::start(install, 2, &[]).await;
    replica.replicate_from(&primary).await;
    (primary, replica)
}

/// Returns a `MakeWritable` action that requires no particular transactions.
fn make_writable(flavor: Flavor) -> Action {
    Action::MakeWritable { must_hold: GtidSet::empty(flavor) }
}

/// Returns an `Unfence` action that requires no particular transactions.
fn unfence(flavor: Flavor, semi_sync_acks: Option<u32>) -> Action {
    Action::Unfence { semi_sync_acks, must_hold: GtidSet::empty(flavor) }
}

fn channel() -> String {
    String::new()
}

on_both! {
    a_replica_is_revoked_drained_detached_and_made_writable,
}

async fn a_replica_is_revoked_drained_detached_and_made_writable(install: Install) {
    let (mut primary, replica) = pair(&install).await;
    let executor = executor(1);
    let target = replica.target().await;
    executor.prepare(&target);
    primary.sql("INSERT INTO app.t (v) VALUES (1),(2),(3)").await;
    let goal = primary.facts().await.executed;
    replica.until("the rows arrive", "SELECT COUNT(*) FROM app.t", |n| n == Some("3")).await;
    primary.kill();

    for again in [false, true] {
        let report = done(run(&executor, &target, Action::StopReceiver { channel: channel() }).await);
        let facts = report.facts.expect("facts");
        assert_eq!(facts.channels[0].receiver, Receiver::Stopped, "{again}");
        assert!(facts.executed_or_received().contains(&goal));
    }
    for _ in 0..2 {
        let report =
            done(run(&executor, &target, Action::Drain { channel: channel(), until: goal.clone() }).await);
        assert!(report.facts.expect("facts").executed.contains(&goal));
    }
    for _ in 0..2 {
        let report =
            done(run(&executor, &target, Action::Detach { channel: channel(), until: goal.clone() }).await);
        assert!(report.facts.expect("facts").channels.is_empty());
    }
    // Quorate's account can write through MariaDB's `read_only`.
    let early = run(&executor, &target, Action::VerifyWrite { recovery: "r0".into(), epoch: 2 }).await;
    assert!(matches!(early, StepEnd::Refused { .. }), "{early}");
    assert_eq!(replica.facts().await.executed, goal, "a read-only server gets no test row");
    for _ in 0..2 {
        let report = done(run(&executor, &target, make_writable(install.flavor)).await);
        assert!(report.facts.expect("facts").writable());
    }
    for epoch in [2, 2] {
        done(run(&executor, &target, Action::VerifyWrite { recovery: "r1".into(), epoch }).await);
    }
    // The old primary restarts and is pointed at the new one.
    primary.boot().await;
    let old = primary.target().await;
    for _ in 0..2 {
        let mut options = replica.as_source();
        if install.flavor == Flavor::MariaDb {
            options.gtid_slave_pos = Some(goal.to_string());
        }
        let point = Action::Point { channel: channel(), options, semi_sync_replica: Some(true), wait: true };
        let report = done(run(&executor, &old, point).await);
        let facts = report.facts.expect("facts");
        assert!(facts.read_only && facts.channels[0].receiver == Receiver::Running);
    }
    primary
        .until("the test write is replicated", "SELECT COUNT(*) FROM quorate.verified_write", |n| {
            n == Some("1")
        })
        .await;
    for _ in 0..2 {
        let report = done(run(&executor, &target, Action::Fence).await);
        assert!(!report.facts.expect("facts").writable());
    }
    for _ in 0..2 {
        let report = done(run(&executor, &target, unfence(install.flavor, None)).await);
        assert!(report.facts.expect("facts").writable());
    }
    let _ = Duration::ZERO;
}
