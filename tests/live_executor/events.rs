//! Scheduled events at a change of roles: where they run, and in which binlog that stands.

use quorate::{
    model::access::{Access, Login},
    model::grants::Grants,
    model::routine::ScheduledEvent,
};

use super::*;

on_both! {
    events_stop_with_a_fence_and_wake_with_the_server,
    an_event_is_enabled_only_if_it_ran_on_the_old_primary,
}

mod maria {
    #[tokio::test(flavor = "multi_thread")]
    async fn events_that_the_account_may_not_stop_are_told() {
        crate::scenario(crate::Flavor::MariaDb, super::events_that_the_account_may_not_stop_are_told).await;
    }
}

const TICK: &str =
    "CREATE EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO app.t (v) VALUES (@@server_id)";
const RUN: &str = "SELECT COUNT(*) FROM app.t WHERE v=@@server_id";
const STATUS: &str = "SELECT STATUS FROM information_schema.EVENTS WHERE EVENT_NAME='tick'";

async fn with_scheduler(install: &Install, number: u32) -> Server {
    Server::start(install, number, &["--event-scheduler=ON"]).await
}

async fn grant(server: &Server, flavor: Flavor) {
    let privileges = match flavor {
        Flavor::MySql => "EVENT, SET_ANY_DEFINER, SYSTEM_USER",
        Flavor::MariaDb => "EVENT, SET USER, BINLOG ADMIN",
    };
    server.sql(&format!("GRANT {privileges} ON *.* TO '{}'@'%'", account().user)).await;
}

/// Root's, whom no `read_only` of MariaDB's binds.
async fn events_stop_with_a_fence_and_wake_with_the_server(install: Install) {
    let server = with_scheduler(&install, 1).await;
    grant(&server, install.flavor).await;
    let (executor, target) = (executor(1), server.target().await);
    server.sql(TICK).await;
    server.until("the event runs", RUN, |n| n.is_some_and(|n| n != "0")).await;
    for fence in [Action::MakeReadOnly { lock_wait_s: 5 }, Action::Fence] {
        let report = done(run(&executor, &target, fence).await);
        let closed = report.facts.expect("facts").executed;
        // Two rounds of the event: that nothing comes has no sign to wait for.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert_eq!(server.facts().await.executed, closed, "something was written behind the fence");
        if install.flavor == Flavor::MariaDb {
            assert!(report.note.contains("run here no more: app.tick"), "{}", report.note);
            server.until("it sleeps", STATUS, |status| status == Some("SLAVESIDE_DISABLED")).await;
        }
        done(run(&executor, &target, unfence(install.flavor, None)).await);
        server.until("it runs again", STATUS, |status| status == Some("ENABLED")).await;
    }
}

async fn an_event_is_enabled_only_if_it_ran_on_the_old_primary(install: Install) {
    let (primary, replica) = (with_scheduler(&install, 1).await, Server::start(&install, 2, &[]).await);
    replica.follow(&primary).await;
    grant(&primary, install.flavor).await;
    primary.sql(TICK).await;
    let asleep = |status: Option<&str>| status.is_some_and(|status| status.ends_with("SIDE_DISABLED"));
    replica.until("it came", STATUS, asleep).await;
    let (executor, target) = (executor(1), replica.target().await);
    done(run(&executor, &target, Action::StopReceiver { channel: channel() }).await);
    done(run(&executor, &target, make_writable(install.flavor)).await);
    let report = done(run(&executor, &target, Action::EnableEvents { events: vec![] }).await);
    assert!(report.note.contains("not known: app.tick (not seen"), "{}", report.note);
    // As read on the old primary at the end of a switchover.
    let tick = ScheduledEvent { database: "app".into(), name: "tick".into(), ..ScheduledEvent::default() };
    for again in [false, true] {
        let report = done(run(&executor, &target, Action::EnableEvents { events: vec![tick.clone()] }).await);
        assert_eq!(
            report.note.contains("enabled, as on the old primary: app.tick"),
            !again,
            "{}",
            report.note
        );
    }
    replica.until("it is enabled", STATUS, |status| status == Some("ENABLED")).await;
}

async fn events_that_the_account_may_not_stop_are_told(install: Install) {
    let server = with_scheduler(&install, 1).await;
    server.sql(TICK).await;
    server.until("the event runs", RUN, |n| n.is_some_and(|n| n != "0")).await;
    let target = server.target().await;
    let options = options(1);
    let access = Access {
        flavor: install.flavor,
        version: server.facts().await.version,
        account: String::new(),
        grants: Some(Grants::default()),
        replication: Login::Unknown { why: String::new() },
        offers_tls: false,
        demands_tls: false,
        channels: vec![],
        has_events: false,
        movers: vec![],
        clock_off_ms: None,
        settings: vec![],
    };
    options.channels.known.note(&target.address, access, false);
    let report = done(run(&Executor::new(options), &target, Action::MakeReadOnly { lock_wait_s: 5 }).await);
    assert!(report.note.contains("Grant EVENT, SET USER and BINLOG ADMIN"), "{}", report.note);
}
