//! Tests the results of probing a healthy, a frozen, a full and a stopping server.

use mysql_async::prelude::Queryable;
use quorate_model::facts::Receiver;
use quorate_session::{FactsReader, Purpose, Scope, Session, SessionOptions};

use super::*;
use crate::servers::my_cnf::because;

on_both! {
    facts_of_a_pair_are_read,
    a_frozen_server_is_silent_and_its_late_response_is_reported,
    an_urgent_probe_of_a_frozen_server_ends_at_its_timeout,
    an_urgent_probe_of_a_healthy_server_uses_a_new_connection,
    a_suspected_server_is_reached_soon_after_it_thaws,
    a_server_without_free_connections_counts_as_alive,
    a_shutdown_is_reported,
    one_session_is_held_and_none_is_left_behind,
    commits_are_sampled_without_the_disk,
}

async fn facts_of_a_pair_are_read(install: Install) {
    let primary = Server::start(&install, 1, &[]).await;
    let replica = Server::start(&install, 2, &[]).await;
    replica.replicate_from(&primary).await;
    primary.sql("INSERT INTO app.t (v) VALUES (1)").await;
    let mut watch = Prober::spawn(&replica, ProbeSettings { interval: Duration::from_millis(50), ..slow() });
    let with_heartbeat = watch
        .until("a heartbeat", |event| facts(event).is_some_and(|f| f.channels[0].heartbeats > Some(0)))
        .await;
    let f = facts(&with_heartbeat).expect("facts");
    let channel = &f.channels[0];
    assert_eq!((f.identity.flavor, f.identity.server_id), (install.flavor, 2));
    assert_eq!(f.reports_as, Some(replica.address()));
    assert!(f.read_only && f.gtid_on && f.log_bin && f.log_replica_updates && !f.writable());
    assert!(f.started_at_s.is_some() && f.connections.is_some_and(|(used, max)| used > 0 && max == 151));
    assert_eq!((channel.receiver, channel.applier_running, channel.by_gtid), (Receiver::Running, true, true));
    assert_eq!((&channel.source, channel.source_server_id), (&primary.address(), Some(1)));
    assert_eq!(channel.heartbeat_period_ms, Some(500));
    assert_eq!(
        channel.heartbeat_age_ms.is_some(),
        install.flavor == Flavor::MySql && !install.is_mysql_5_7()
    );
    assert!(channel.heartbeat_age_ms.is_none_or(|age| age < 40_000), "{:?}", channel.heartbeat_age_ms);
    assert!(f.executed.contains(&primary.facts().await.executed));

    let reading = primary.reading().await;
    assert_eq!(reading.lacking, vec![]);
    let replicas = reading.facts.replicas.clone().expect("an inventory");
    assert_eq!((replicas.len(), replicas[0].server_id), (1, 2));
    assert_eq!(replicas[0].address, Some(replica.address()));
    let dumps = reading.facts.dump_clients.clone().expect("an inventory");
    assert_eq!((dumps.len(), dumps[0].user.as_str()), (1, "repl"));
    assert!(reading.facts.durability.is_some());
    assert!(reading.facts.channels.is_empty() && reading.facts.writable());
}

async fn a_frozen_server_is_silent_and_its_late_response_is_reported(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, ProbeSettings { interval: Duration::from_millis(250), ..slow() });
    watch.until("a response over the held connection", |event| is_answer(event) && !event.fresh).await;
    server.freeze();
    let silent = watch.until("silence", |event| matches!(event.outcome, Outcome::Silent(_))).await;
    assert!(!silent.fresh, "{silent:?}");
    // The kernel accepts a new connection, but the server never sends a greeting.
    let fresh = watch.until("a timeout on a new connection", |event| event.fresh).await;
    assert!(matches!(fresh.outcome, Outcome::Silent(_)), "{fresh:?}");
    server.thaw();
    let late = watch.until("a response", is_answer).await;
    assert!(late.ended > fresh.ended);
}

async fn an_urgent_probe_of_a_frozen_server_ends_at_its_timeout(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, slow());
    watch.until("a response", is_answer).await;
    server.freeze();
    let limit = Duration::from_millis(300);
    let began = Instant::now();
    let result = watch.handle.urgent(limit).await.expect("a probe result");
    assert!(matches!(result.outcome, Outcome::Silent(_)), "{result:?}");
    assert!(began.elapsed() >= limit, "the probe ended before its timeout");
    // This probe starts before the thaw and gets its response afterwards.
    let pending = watch.handle.urgent(WAIT_TIMEOUT);
    server.thaw();
    assert!(is_answer(&pending.await.expect("a probe result")));
}

async fn an_urgent_probe_of_a_healthy_server_uses_a_new_connection(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, slow());
    watch.until("a response", is_answer).await;
    let result = watch.handle.urgent(WAIT_TIMEOUT).await.expect("a probe result");
    assert!(is_answer(&result));
    watch.until("a response on a new connection", |event| event.fresh && is_answer(event)).await;
    watch.handle.inventory_now();
    watch.until("an inventory", |event| facts(event).is_some_and(|f| f.replicas.is_some())).await;
}

async fn a_suspected_server_is_reached_soon_after_it_thaws(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    server.freeze();
    let mut watch = Prober::spawn(&server, ProbeSettings { mode: Mode::Suspected, ..slow() });
    for _ in 0..2 {
        let event = watch.next().await;
        assert!(matches!(event.outcome, Outcome::Silent(_)) && event.fresh, "{event:?}");
    }
    server.thaw();
    let reached = watch.until("a response", is_answer).await;
    assert!(reached.fresh);
    // The prober makes at most one attempt at a time, so no extra connections have piled up during the
    // freeze.
    let session_count = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='quorate'";
    server.until("one session", session_count, |n| n == Some("1")).await;
}

async fn a_server_without_free_connections_counts_as_alive(install: Install) {
    let server =
        Server::start(&install, 1, &because("the test uses up all connections", ["--max-connections=10"]))
            .await;
    let mut held = Vec::new();
    while let Ok(conn) = mysql_async::Conn::new(server.app_opts()).await {
        held.push(conn);
    }
    // The server reserves one extra connection for accounts with CONNECTION_ADMIN, such as Quorate's. Take
    // that one too.
    let began = Instant::now();
    while held.len() < 11 {
        held.extend(server.try_root().await.ok());
        assert!(began.elapsed() < WAIT_TIMEOUT, "the reserved connection could not be opened");
    }
    let mut watch = Prober::spawn(&server, slow());
    let event = watch.next().await;
    eprintln!("{:?}", event.outcome);
    assert!(matches!(event.outcome, Outcome::TooManyConnections(_)), "{event:?}");
    assert!(event.outcome.server_responded());
}

async fn a_shutdown_is_reported(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, slow());
    watch.until("a response", is_answer).await;
    let mut admin = server.root().await;
    let _ = admin.query_drop("SHUTDOWN").await;
    let ended = watch.until("a failed probe", |event| !is_answer(event)).await;
    eprintln!("{:?}", ended.outcome);
    assert!(matches!(ended.outcome, Outcome::Closed { .. } | Outcome::ShuttingDown(_)), "{ended:?}");
    watch.handle.set(ProbeSettings { interval: Duration::from_millis(50), ..slow() });
    watch.until("a refusal", |event| event.outcome == Outcome::Refused).await;
}

async fn one_session_is_held_and_none_is_left_behind(install: Install) {
    let server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, ProbeSettings { interval: Duration::from_millis(20), ..slow() });
    for _ in 0..20 {
        watch.until("a response", is_answer).await;
    }
    let session_count = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE USER='quorate'";
    assert_eq!(server.value(session_count).await.as_deref(), Some("1"));
    drop(watch);
    server.until("no session", session_count, |n| n == Some("0")).await;
}

/// The sample matters most when the disk is full.
async fn commits_are_sampled_without_the_disk(install: Install) {
    let server =
        Server::start(&install, 1, &because("it lists the sessions", ["--performance-schema=ON"])).await;
    if install.flavor == Flavor::MariaDb || install.is_mysql_5_7() {
        return println!("skipped: this server lists sessions only through a table on disk");
    }
    let options = SessionOptions::new(Purpose::Probe, 9);
    let mut session = Session::open(&server.address(), &account(), &options).await.unwrap();
    let (mut reader, scope) =
        (FactsReader::default(), Scope { commits: true, transaction_sizes: true, inventory: false });
    let mut tables_on_disk = Vec::new();
    for _ in 0..2 {
        assert!(reader.read_scope(&mut session, scope, WAIT_TIMEOUT).await.unwrap().commits.is_some());
        let sets =
            session.run("SHOW SESSION STATUS LIKE 'Created_tmp_disk_tables'", WAIT_TIMEOUT).await.unwrap();
        tables_on_disk.push(sets[0].first().unwrap().number::<u64>("value").unwrap());
    }
    assert_eq!(tables_on_disk[0], tables_on_disk[1]);
}
