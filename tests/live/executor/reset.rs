//! Tests the actions that reset a channel.

use super::*;
use mysql_async::prelude::Queryable;
use quorate_core::{
    replicated::{
        relays::Relay,
        returns::{ReplicaRecord, SyncedBinlogs},
    },
    samples,
    step::ServerCommand,
};

on_both! {
    a_reset_keeps_temporary_tables,
    a_reset_keeps_the_delay_and_the_heartbeat_period,
    a_replica_that_cannot_open_its_relay_log_is_started_with_its_options,
    an_unopened_relay_log_is_kept_while_the_source_is_down,
}

async fn a_reset_keeps_temporary_tables(install: Install) {
    let (primary, replica) = pair(&install).await;
    let mut job = primary.root().await;
    job.query_drop("SET SESSION binlog_format=STATEMENT").await.unwrap();
    job.query_drop("CREATE TEMPORARY TABLE app.scratch (v INT)").await.unwrap();
    job.query_drop("INSERT INTO app.scratch VALUES (77)").await.unwrap();
    let (copy, copies) =
        ("INSERT INTO app.t (v) SELECT v FROM app.scratch", "SELECT COUNT(*) FROM app.t WHERE v=77");
    job.query_drop(copy).await.unwrap();
    replica.until("the first copy", copies, |n| n == Some("1")).await;
    replica.sql("STOP REPLICA SQL_THREAD").await;
    job.query_drop(copy).await.unwrap();
    let reset = Action::Tend(ServerCommand::ReceiveAnew { channel: channel() });
    done(run(&executor(1), &replica.target().await, reset).await);
    replica.until("the second copy", copies, |n| n == Some("2")).await;
    if install.flavor == Flavor::MySql {
        replica
            .sql("SET GLOBAL super_read_only=OFF; CREATE DATABASE errant; SET GLOBAL super_read_only=ON")
            .await;
        let facts = replica.facts().await;
        let set = facts.executed.written_by(&facts.identity);
        let rebuild = Action::Tend(ServerCommand::RebuildWithout { channel: channel(), set: set.clone() });
        let end = run(&executor(1), &replica.target().await, rebuild.clone()).await;
        assert!(matches!(&end, StepEnd::Refused { why } if why.contains("temporary tables")), "{end}");
        job.query_drop(copy).await.unwrap();
        job.query_drop("DROP TEMPORARY TABLE app.scratch; INSERT INTO app.t (v) VALUES (77)").await.unwrap();
        replica.until("the end of the job", copies, |n| n == Some("4")).await;
        done(run(&executor(1), &replica.target().await, rebuild).await);
        assert!(!replica.facts().await.executed.contains(&set));
    }
}

async fn delay(install: &Install, replica: &Server, seconds: u64) {
    let options = match install.flavor {
        Flavor::MySql => format!("REPLICATION SOURCE TO SOURCE_DELAY={seconds}"),
        Flavor::MariaDb => format!("MASTER TO MASTER_DELAY={seconds}, MASTER_HEARTBEAT_PERIOD=0.5"),
    };
    replica.sql(&format!("STOP REPLICA; CHANGE {options}; START REPLICA")).await;
}

async fn options(replica: &Server) -> (u64, Option<u64>, bool) {
    let found = &replica.facts().await.channels[0];
    (found.delay_s, found.heartbeat_period_ms, found.by_gtid)
}

async fn a_reset_keeps_the_delay_and_the_heartbeat_period(install: Install) {
    let (_primary, replica) = pair(&install).await;
    delay(&install, &replica, 60).await;
    let reset = Action::Tend(ServerCommand::ReceiveAnew { channel: channel() });
    done(run(&executor(1), &replica.target().await, reset).await);
    assert_eq!(options(&replica).await, (60, Some(500), true));
    if install.flavor == Flavor::MySql {
        replica
            .sql("SET GLOBAL super_read_only=OFF; CREATE DATABASE errant; SET GLOBAL super_read_only=ON")
            .await;
        let facts = replica.facts().await;
        let set = facts.executed.written_by(&facts.identity);
        let rebuild = Action::Tend(ServerCommand::RebuildWithout { channel: channel(), set });
        done(run(&executor(1), &replica.target().await, rebuild).await);
        assert_eq!(options(&replica).await, (60, Some(500), true));
    }
}

/// Restarts a replica with its position in a relay log that does not exist, as a crash can leave it.
async fn lose_relay_log_position(install: &Install, replica: &mut Server) {
    replica.sql("STOP REPLICA").await;
    let file = replica.data().join("relay-log.info");
    let is_in_file = file.exists();
    if !is_in_file {
        let update = "UPDATE mysql.slave_relay_log_info SET Relay_log_name='./gone.000099'";
        replica.sql(&format!("SET GLOBAL super_read_only=OFF; SET sql_log_bin=0; {update}")).await;
    }
    replica.kill();
    if is_in_file {
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(file, text.replacen(text.lines().nth(1).unwrap(), "./gone.000099", 1)).unwrap();
    }
    replica.boot().await;
    assert!(replica.root().await.query_drop(install.translate("START REPLICA")).await.is_err());
}

/// Returns an executor whose log says how the first server has synced, and that the second one is delayed by a second.
fn knowing(install: &Install, servers: [&Server; 2], synced_binlogs: SyncedBinlogs) -> Executor {
    let (mut state, mut cluster) = (samples::state(), samples::cluster(install.flavor, 2));
    for (number, server) in (1..).zip(servers) {
        cluster.members.get_mut(&samples::id(number)).unwrap().address = server.address();
        let relay = Some(Relay { delay_s: 1, ..Relay::default() });
        state
            .replica_records
            .insert(samples::id(number), ReplicaRecord { synced_binlogs, relay, ..ReplicaRecord::default() });
    }
    state.clusters.insert(cluster.id.clone(), cluster);
    executor(1).with_state(std::sync::Arc::new(move |read| read(&state)))
}

async fn a_replica_that_cannot_open_its_relay_log_is_started_with_its_options(install: Install) {
    let (primary, mut replica) = pair(&install).await;
    delay(&install, &replica, 1).await;
    let options_of_source = primary.as_source();
    let starts = [
        Action::StartReplication { channel: channel() },
        Action::Tend(ServerCommand::Replicate { channel: channel(), on: true }),
        Action::Point { channel: channel(), options: options_of_source, semi_sync_replica: None, wait: true },
    ];
    let executor = knowing(&install, [&primary, &replica], SyncedBinlogs::AllFrom(1));
    for (value, start) in (70..).zip(starts) {
        lose_relay_log_position(&install, &mut replica).await;
        primary.sql(&format!("INSERT INTO app.t (v) VALUES ({value})")).await;
        done(run(&executor, &replica.target().await, start).await);
        let count = format!("SELECT COUNT(*) FROM app.t WHERE v={value}");
        replica.until("the new row", &count, |n| n == Some("1")).await;
        assert_eq!(options(&replica).await, (1, Some(500), true));
    }
    if install.flavor == Flavor::MariaDb {
        replica.kill();
        std::fs::write(replica.data().join("relay-log.info"), "").unwrap();
        replica.boot().await;
        let (target, start) = (replica.target().await, Action::StartReplication { channel: channel() });
        let in_doubt = knowing(&install, [&primary, &replica], SyncedBinlogs::From(99));
        let end = run(&in_doubt, &target, start.clone()).await;
        assert!(
            matches!(&end, StepEnd::Refused { why } if why.contains("not known to have synced")),
            "{end}"
        );
        done(run(&executor, &target, start).await);
        assert_eq!(options(&replica).await, (1, Some(500), true));
    }
}

async fn an_unopened_relay_log_is_kept_while_the_source_is_down(install: Install) {
    let (mut primary, mut replica) = pair(&install).await;
    delay(&install, &replica, 600).await;
    primary.sql("INSERT INTO app.t (v) VALUES (70)").await;
    let written = primary.facts().await.executed;
    let began = Instant::now();
    while !replica.facts().await.executed_or_received().contains(&written) {
        assert!(began.elapsed() < WAIT_TIMEOUT, "DEADLINE MISSED: the row does not arrive");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    lose_relay_log_position(&install, &mut replica).await;
    let executor = knowing(&install, [&primary, &replica], SyncedBinlogs::AllFrom(1));
    primary.kill();
    let start = Action::Tend(ServerCommand::Replicate { channel: channel(), on: true });
    let end = run(&executor, &replica.target().await, start).await;
    assert!(matches!(&end, StepEnd::Refused { why } if why.contains("relay log")), "{end}");
    assert_ne!(replica.facts().await.channels[0].read_position.0, "", "the channel was reset");
}
