//! Matches replicas without GTIDs by a Pseudo-GTID marker. The table has no key that would reveal a repeated
//! transaction, so its sum is compared.

use quorate_core::step::{
    ServerCommand,
    position::{Follow, Junction},
};
use quorate_model::facts::Channel;

use super::*;
use live::my_cnf::because;

on_both! {
    large_statements_and_rotations_are_matched_through_either_log,
    compressed_binlogs_are_matched_through_either_log,
    a_replica_that_has_not_logged_a_transaction_is_left_alone,
    a_donor_does_not_pass_on_a_write_of_its_own,
    a_delayed_replica_waits_for_a_complete_transaction_beyond_the_junction,
    a_delayed_replica_stops_where_it_is,
    a_reloaded_replica_is_not_moved_from_the_end_of_its_binlog,
}

const SUM: &str = "SELECT CONCAT(COUNT(*), '/', COALESCE(SUM(v), 0)) FROM app.bag";

async fn start(install: &Install, number: u32, options: &[&str]) -> Server {
    let mut options = options.to_vec();
    options.push(if install.flavor == Flavor::MySql { "--gtid-mode=OFF" } else { "--gtid-strict-mode=OFF" });
    Server::start(install, number, &because("the test is about this setting", options)).await
}

/// Starts a primary, and a replica for each list of options. All have `shared` too.
async fn cluster<const N: usize>(
    install: &Install,
    shared: &[&str],
    options: [&[&str]; N],
) -> (Server, [Server; N]) {
    let (primary, mut replicas) = (start(install, 1, shared).await, Vec::new());
    let (file, position) = end_of(&primary).await;
    for (number, options) in (2..).zip(options) {
        let replica = start(install, number, &[shared, options].concat()).await;
        let (change, word) = match install.flavor {
            Flavor::MySql => ("REPLICATION SOURCE TO GET_SOURCE_PUBLIC_KEY=1", "SOURCE"),
            Flavor::MariaDb => ("MASTER TO MASTER_USE_GTID=no", "MASTER"),
        };
        let (port, password) = (primary.address().port, live::REPL_PASSWORD);
        replica
            .sql(&format!(
                "CHANGE {change}, {word}_HOST='127.0.0.1', {word}_PORT={port}, {word}_USER='repl', \
                 {word}_PASSWORD='{password}', {word}_LOG_FILE='{file}', {word}_LOG_POS={position}; START REPLICA"
            ))
            .await;
        replicas.push(replica);
    }
    primary.sql("CREATE TABLE app.bag (v INT, body LONGTEXT)").await;
    (primary, replicas.try_into().unwrap_or_else(|_| unreachable!()))
}

async fn end_of(server: &Server) -> (String, u64) {
    done(run(&executor(1), &server.target().await, Action::ReadPosition).await).stand.unwrap().written
}

async fn mark(primary: &Server) {
    primary.sql("DROP VIEW IF EXISTS quorate.`mark_1`").await;
}

async fn insert(primary: &Server, value: u32, body_bytes: usize) {
    primary.sql(&format!("INSERT INTO app.bag VALUES ({value}, '{}')", "x".repeat(body_bytes))).await;
}

async fn catch_up(replica: &Server, source: &Server) {
    let sum = source.value(SUM).await;
    replica.until("the replica has the source's rows", SUM, |own| own == sum.as_deref()).await;
}

/// Waits until a position of the replica is the end of the primary's binlogs.
async fn wait_until(replica: &Server, primary: &Server, position: fn(&Channel) -> &(String, u64)) {
    let (end, began) = (end_of(primary).await, Instant::now());
    while *position(&replica.facts().await.channels[0]) != end {
        assert!(began.elapsed() < WAIT_TIMEOUT, "DEADLINE MISSED: the replica does not reach {end:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Stops a replica's receiver when it has applied all that the primary has written.
async fn fall_behind(replica: &Server, primary: &Server) {
    wait_until(replica, primary, |channel| &channel.executed_position).await;
    replica.sql("STOP REPLICA IO_THREAD").await;
}

async fn follow(replica: &Server, source: &Server, junction: Junction) -> StepEnd {
    let follow = Follow {
        channel: channel(),
        options: source.as_source(),
        semi_sync_replica: None,
        wait: true,
        junction,
        new_channel_by_gtid: false,
    };
    run(&executor(1), &replica.target().await, Action::PointByPosition(Box::new(follow))).await
}

fn without_binlog(install: &Install) -> [&'static str; 2] {
    let updates =
        if install.flavor == Flavor::MySql { "--log-replica-updates=OFF" } else { "--log-slave-updates=OFF" };
    ["--skip-log-bin", updates]
}

/// Lets the replicas fall behind, and points them at `source`.
async fn assert_matched(primary: &Server, source: &Server, replicas: [&Server; 2]) {
    for replica in replicas {
        fall_behind(replica, primary).await;
        insert(primary, 1_000, 0).await;
    }
    for replica in replicas {
        assert_eq!(done(follow(replica, source, Junction::default()).await).finding, None);
    }
    insert(primary, 1_000_000, 0).await;
    for replica in replicas {
        catch_up(replica, primary).await;
        assert_eq!(replica.facts().await.channels[0].source, source.address());
    }
}

async fn large_statements_and_rotations_are_matched_through_either_log(install: Install) {
    let shared = ["--binlog-format=STATEMENT", "--max-allowed-packet=64M"];
    let (primary, [source, logging, unlogging]) =
        cluster(&install, &shared, [&[], &[], &without_binlog(&install)]).await;
    mark(&primary).await;
    for _ in 0..20 {
        insert(&primary, 1, 2 << 20).await;
    }
    insert(&primary, 10, 34 << 20).await;
    for server in [&source, &logging] {
        catch_up(server, &primary).await;
        server.sql("FLUSH LOCAL BINARY LOGS").await;
    }
    assert_matched(&primary, &source, [&logging, &unlogging]).await;
}

async fn compressed_binlogs_are_matched_through_either_log(install: Install) {
    let shared: &[&str] = match install.flavor {
        Flavor::MySql => &["--loose-binlog-transaction-compression=ON"],
        Flavor::MariaDb => &["--log-bin-compress=ON", "--log-bin-compress-min-len=10"],
    };
    let (primary, [source, logging, unlogging]) =
        cluster(&install, shared, [&[], &[], &without_binlog(&install)]).await;
    mark(&primary).await;
    primary.sql(&"INSERT INTO app.bag VALUES (1, REPEAT('x', 500));".repeat(150)).await;
    assert_matched(&primary, &source, [&logging, &unlogging]).await;
}

async fn a_replica_that_has_not_logged_a_transaction_is_left_alone(install: Install) {
    let idempotent = match install.flavor {
        Flavor::MySql => "--replica-exec-mode=IDEMPOTENT",
        Flavor::MariaDb => "--slave-exec-mode=IDEMPOTENT",
    };
    let (primary, [source, replica]) =
        cluster(&install, &["--binlog-format=ROW"], [&[], &[idempotent]]).await;
    insert(&primary, 7, 0).await;
    catch_up(&replica, &primary).await;
    replica.sql("SET sql_log_bin=0; DELETE FROM app.bag").await;
    mark(&primary).await;
    primary.sql("DELETE FROM app.bag").await;
    insert(&primary, 100, 0).await;
    insert(&primary, 1_000, 0).await;
    fall_behind(&replica, &primary).await;
    catch_up(&source, &primary).await;
    let why = done(follow(&replica, &source, Junction::default()).await)
        .finding
        .expect("no match")
        .why()
        .to_owned();
    assert!(why.contains("different transactions"), "{why}");
    assert_eq!(replica.facts().await.channels[0].source, primary.address());
}

async fn a_reloaded_replica_is_not_moved_from_the_end_of_its_binlog(install: Install) {
    let (primary, [source, reloaded]) = cluster(&install, &[], [&[], &[]]).await;
    mark(&primary).await;
    fall_behind(&reloaded, &primary).await;
    insert(&primary, 1, 0).await;
    let ((file, position), is_mysql) = (end_of(&primary).await, install.flavor == Flavor::MySql);
    let (change, word) = if is_mysql { ("REPLICATION SOURCE", "SOURCE") } else { ("MASTER", "MASTER") };
    reloaded
        .sql(&format!(
            "STOP REPLICA; SET sql_log_bin=0; INSERT INTO app.bag VALUES (1, ''); \
             CHANGE {change} TO {word}_LOG_FILE='{file}', {word}_LOG_POS={position}; START REPLICA"
        ))
        .await;
    catch_up(&source, &primary).await;
    let finding = done(follow(&reloaded, &source, Junction::default()).await).finding;
    // MariaDB has set its `gtid_slave_pos` to the new position, and the GTID states are compared first.
    let reason = if is_mysql { "does not continue" } else { "would repeat or skip" };
    assert!(finding.as_ref().is_some_and(|it| it.why().contains(reason)), "{finding:?}");
    insert(&primary, 10, 0).await;
    catch_up(&reloaded, &primary).await;
}

async fn a_donor_does_not_pass_on_a_write_of_its_own(install: Install) {
    let (primary, [donor, candidate]) = cluster(&install, &[], [&[], &[]]).await;
    mark(&primary).await;
    fall_behind(&candidate, &primary).await;
    insert(&primary, 1, 0).await;
    catch_up(&donor, &primary).await;
    let drained_at = end_of(&donor).await;
    donor.sql("TRUNCATE app.t").await;
    // A writable donor is drained after its write, and a read-only one before it.
    for (read_only, at) in [("OFF", end_of(&donor).await), ("ON", drained_at)] {
        donor.sql(&format!("SET GLOBAL read_only={read_only}")).await;
        let junction = Junction { coordinates: vec![(donor.target().await, at)], written: None };
        let why =
            done(follow(&candidate, &donor, junction).await).finding.expect("no match").why().to_owned();
        assert!(why.contains("written itself"), "{why}");
    }
}

async fn a_delayed_replica_waits_for_a_complete_transaction_beyond_the_junction(install: Install) {
    let (primary, [promoted, delayed]) = cluster(&install, &[], [&[], &[]]).await;
    fall_behind(&promoted, &primary).await;
    let coordinates = vec![
        (primary.target().await, end_of(&primary).await),
        (promoted.target().await, end_of(&promoted).await),
    ];
    delay_an_insert(&install, &primary, &delayed).await;
    let end = end_of(&primary).await;
    let refusal = follow(&delayed, &promoted, Junction { coordinates, written: None }).await;
    assert!(refusal.to_string().contains("only copy"), "{refusal}");
    assert_eq!(delayed.facts().await.channels[0].read_position, end, "its relay log is kept");
}

async fn a_delayed_replica_stops_where_it_is(install: Install) {
    let (primary, [delayed]) = cluster(&install, &[], [&[]]).await;
    delay_an_insert(&install, &primary, &delayed).await;
    let stop = Action::Tend(ServerCommand::Replicate { channel: channel(), on: false });
    done(run(&executor(1), &delayed.target().await, stop).await);
    assert!(!delayed.facts().await.channels[0].applier_running);
    assert_eq!(delayed.value(SUM).await.as_deref(), Some("0/0"));
}

/// Leaves an insert in a replica's relay log, where it is due in an hour.
async fn delay_an_insert(install: &Install, primary: &Server, delayed: &Server) {
    catch_up(delayed, primary).await;
    let delay = match install.flavor {
        Flavor::MySql => "REPLICATION SOURCE TO SOURCE_DELAY",
        Flavor::MariaDb => "MASTER TO MASTER_DELAY",
    };
    delayed.sql(&format!("STOP REPLICA; CHANGE {delay}=3600; START REPLICA")).await;
    insert(primary, 1, 0).await;
    wait_until(delayed, primary, |channel| &channel.read_position).await;
}
