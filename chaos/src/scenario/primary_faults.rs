//! Faults of the primary itself, after which another server must take over.

use super::Scenario;
use crate::{
    net::firewall::{self, Cut},
    record::Outcome,
    test_env::TestEnv,
    topology::TopologySpec,
    wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::time::{Duration, Instant};

pub const ALL: &[Scenario] = &[
    Scenario::new("kill-primary", "M1: SIGKILL of the primary", |env| Box::pin(kill(env))),
    Scenario::new("freeze-primary", "SIGSTOP of the primary, SIGCONT after it was replaced", |env| {
        Box::pin(freeze(env))
    })
    .with_two_writers(),
    Scenario::new(
        "semi-sync-freeze",
        "Like `freeze-primary`, with semi-sync, which needs no more than `silence_ms`",
        |env| Box::pin(freeze(env)),
    )
    .with_two_writers()
    .with_topology(TopologySpec::enable_semi_sync),
    Scenario::new("pause-primary", "An asynchronous primary pauses for 3 s, and is not replaced", |env| {
        Box::pin(pause(env))
    })
    .with_outcomes(&[Outcome::Nothing]),
    Scenario::new("shutdown-primary", "M2: SHUTDOWN of the primary", |env| Box::pin(shutdown(env))),
    Scenario::new(
        "partition-primary",
        "All packets of the primary are dropped silently until it has been replaced",
        |env| Box::pin(partition(env)),
    )
    .in_namespaces()
    .with_two_writers(),
    Scenario::new("semi-sync-partition", "Like `partition-primary`, with semi-sync", |env| {
        Box::pin(partition(env))
    })
    .in_namespaces()
    .with_two_writers()
    .with_topology(TopologySpec::enable_semi_sync),
    Scenario::new(
        "power-off",
        "M4: the primary's machine loses power, in one variant together with the leader's",
        |env| Box::pin(power_off(env)),
    )
    .with_variants(&["of the primary", "of the primary and the leader"])
    .in_namespaces(),
    Scenario::new(
        "old-primary-returns",
        "A killed primary is restarted, writable, after it was replaced",
        |env| Box::pin(kill_and_return(env)),
    )
    .with_two_writers(),
    Scenario::new(
        "semi-sync-kill",
        "SIGKILL of a semi-sync primary: no acknowledged write is lost, and it acknowledges no write \
         after its restart",
        |env| Box::pin(kill_and_return(env)),
    )
    .with_two_writers()
    .with_topology(TopologySpec::enable_semi_sync),
    Scenario::new("two-servers", "D8: two servers only", |env| Box::pin(kill(env)))
        .with_topology(|shape| shape.replicas = 1),
    Scenario::new("documented-grants", "SIGKILL of the primary, with exactly the documented grants", |env| {
        Box::pin(kill(env))
    }),
];

/// Kills the primary with SIGKILL and waits for the failover.
pub async fn kill(env: &mut TestEnv<'_>) -> Result<()> {
    kill_without(env, &[]).await
}

/// Kills the primary and waits for a failover in which the replicas with these numbers take no part.
pub async fn kill_without(env: &mut TestEnv<'_>, absent: &[usize]) -> Result<()> {
    let primary = env.primary();
    let since = env.mark_fault();
    primary.kill().await?;
    env.confirm_fault();
    env.await_recovery(&[&[1], absent].concat(), since).await
}

/// Kills the primary and, after the failover, restarts it writable.
pub async fn kill_and_return(env: &mut TestEnv<'_>) -> Result<()> {
    kill(env).await?;
    if env.record.outcome != Outcome::Recovered {
        return Ok(());
    }
    env.old_primary_returns(1, async |env| {
        let old = env.topology.server(1);
        old.launch_writable(env.run_dir, "the server must be fenced while clients write to it")?;
        old.wait_until_responding().await.map(|()| None)
    })
    .await
}

/// Freezes the primary with SIGSTOP and thaws it after the failover.
pub async fn freeze(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let since = env.mark_fault();
    primary.signal(Signal::STOP)?;
    primary.process().context("no process")?.wait_stopped().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return primary.signal(Signal::CONT);
    }
    env.old_primary_returns(1, async |env| env.topology.server(1).signal(Signal::CONT).map(|()| None)).await
}

/// Pauses the primary as a snapshot of its virtual machine would.
async fn pause(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    env.mark_fault();
    primary.signal(Signal::STOP)?;
    env.confirm_fault();
    tokio::time::sleep(Duration::from_secs(3)).await;
    primary.signal(Signal::CONT)?;
    env.assert_no_recovery_for(Duration::from_secs(3)).await
}

/// Stops the primary with `SHUTDOWN`, as an operator's mistake or a reboot would.
pub async fn shutdown(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let mut admin = primary.root(Duration::from_secs(5));
    let release = primary.install().release;
    let is_fenced_at_once = !release.is_mariadb && !release.is_mysql_5_7();
    if is_fenced_at_once {
        // A ping during the shutdown would use up the leader's session. A new session is not pinged for 10 s.
        let holder = format!("SELECT IS_USED_LOCK('quorate/exec/chaos/{}')", env.group.leader().await?);
        let old = admin.value(&holder).await?.context("the leader has no session on the primary")?;
        admin.exec(&format!("KILL {old}")).await?;
        let is_idle =
            holder.replace("SELECT", "SELECT ID FROM information_schema.PROCESSLIST WHERE TIME>1 AND ID=");
        wait::until("a new, idle session of the leader", Duration::from_secs(8), async || {
            admin.value(&is_idle).await.ok()?.filter(|id| *id != old)
        })
        .await?;
    }
    admin.exec("SELECT 1").await?;
    let since = env.mark_fault();
    // The server may close the connection before it answers.
    let _ = admin.exec("SHUTDOWN").await;
    // The exit of the process proves the fault, but the failover does not have to wait for it.
    env.await_recovery(&[1], since).await?;
    primary.process().context("no process")?.wait_end(Duration::from_secs(30)).await?;
    env.confirm_fault();
    // Left alone, MySQL keeps its replicas for 8 s.
    let is_late = is_fenced_at_once && env.record.first_write_ms.is_some_and(|ms| ms > 6_000.0);
    wait::ensure_in_time(!is_late, "the failover waited until the shutdown disconnected the replicas")
}

/// Drops all packets of the primary, and heals the partition after the failover.
pub async fn partition(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let begun = Instant::now();
    let cut = Cut::isolate(&primary.host)?;
    let since = env.mark_fault_at_last_ack(1, begun);
    cut.wait_for_drop().await?;
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    if env.record.outcome != Outcome::Recovered {
        return cut.heal();
    }
    // The firewall rule is only known to be gone when the tool exits, which takes tens of milliseconds.
    env.old_primary_returns(1, async |_| cut.heal().map(|()| Some(Instant::now()))).await
}

/// Simulates a power loss: the machine sends nothing more, not even TCP resets for its dead processes.
pub async fn power_off(env: &mut TestEnv<'_>) -> Result<()> {
    let primary = env.primary();
    let leader = env.group.node(env.group.leader().await?);
    let with_leader = env.record.variant.ends_with("leader");
    let begun = Instant::now();
    let mut cuts = vec![Cut::isolate(&primary.host)?];
    if with_leader {
        cuts.push(Cut::isolate(&leader.host)?);
    }
    let since = env.mark_fault_at_last_ack(1, begun);
    primary.kill().await?;
    if with_leader {
        leader.kill().await?;
    }
    for cut in &cuts {
        cut.wait_for_drop().await?;
    }
    env.confirm_fault();
    env.await_recovery(&[1], since).await?;
    firewall::heal(cuts)
}
