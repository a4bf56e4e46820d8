//! Tests how scheduled events are disabled and enabled when a server changes its role.

use quorate_model::{access::Access, grants::Grants, inventory::ScheduledEvent};

use super::*;
use crate::servers::my_cnf::because;

on_both! {
    a_fence_disables_events_and_unfencing_enables_them,
    an_event_is_enabled_only_if_it_ran_on_the_old_primary,
    events_run_again_after_a_time_as_a_read_only_server,
}

mod maria {
    #[tokio::test(flavor = "multi_thread")]
    async fn events_that_the_account_may_not_stop_are_told() {
        crate::executor::scenario(
            crate::executor::Flavor::MariaDb,
            super::events_that_the_account_may_not_stop_are_told,
        )
        .await;
    }
}

const TICK: &str =
    "CREATE EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO app.t (v) VALUES (@@server_id)";
const EVENT_RUN_COUNT: &str = "SELECT COUNT(*) FROM app.t WHERE v=@@server_id";
const STATUS: &str = "SELECT STATUS FROM information_schema.EVENTS WHERE EVENT_NAME='tick'";

async fn with_scheduler(install: &Install, number: u32) -> Server {
    Server::start(install, number, &because("MariaDB runs no events by default", ["--event-scheduler=ON"]))
        .await
}

async fn grant(server: &Server, flavor: Flavor) {
    let privileges = match flavor {
        Flavor::MySql => "EVENT, SET_ANY_DEFINER, SYSTEM_USER",
        Flavor::MariaDb => "EVENT, SET USER, BINLOG ADMIN",
    };
    server.sql(&format!("GRANT {privileges} ON *.* TO '{}'@'%'", account().user)).await;
}

/// The event's definer is an administrator, which MariaDB's `read_only` does not restrict.
async fn a_fence_disables_events_and_unfencing_enables_them(install: Install) {
    let server = with_scheduler(&install, 1).await;
    grant(&server, install.flavor).await;
    let (executor, target) = (executor(1), server.target().await);
    server.sql(TICK).await;
    server.until("the event runs", EVENT_RUN_COUNT, |n| n.is_some_and(|n| n != "0")).await;
    for fence in [Action::MakeReadOnly { lock_wait_s: 5 }, Action::Fence] {
        let report = done(run(&executor, &target, fence).await);
        let executed_at_fence = report.facts.expect("facts").executed;
        // Sleep for two periods of the event, because the absence of a write cannot be polled for.
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        assert_eq!(
            server.facts().await.executed,
            executed_at_fence,
            "a transaction was written after the fence"
        );
        if install.flavor == Flavor::MariaDb {
            assert!(report.note.contains("disabled scheduled events: app.tick"), "{}", report.note);
            server
                .until("the event is disabled", STATUS, |status| status == Some("SLAVESIDE_DISABLED"))
                .await;
        }
        done(run(&executor, &target, unfence(install.flavor, None)).await);
        server.until("the event is enabled again", STATUS, |status| status == Some("ENABLED")).await;
    }
}

/// Before MySQL 8.0.26 the scheduler dies meanwhile. On other servers, it must not be taken for dead.
async fn events_run_again_after_a_time_as_a_read_only_server(install: Install) {
    let server = with_scheduler(&install, 1).await;
    grant(&server, install.flavor).await;
    let (executor, target) = (executor(1), server.target().await);
    server.sql(TICK).await;
    done(run(&executor, &target, Action::Fence).await);
    // The event must become due, which leaves no trace on a server whose scheduler survives.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let facts = done(run(&executor, &target, unfence(install.flavor, None)).await).facts.expect("facts");
    let has_died = install.flavor == Flavor::MySql && !facts.version.at_least((8, 0, 26));
    for is_dead in [has_died, false] {
        assert_eq!(server.facts().await.routine.expect("an inventory").has_dead_scheduler, is_dead);
        let report = done(run(&executor, &target, Action::EnableEvents { events: vec![] }).await);
        assert_eq!(report.note.contains("started the event scheduler"), is_dead, "{}", report.note);
    }
    let before = server.value(EVENT_RUN_COUNT).await;
    server.until("the event runs again", EVENT_RUN_COUNT, |n| n.is_some() && n != before.as_deref()).await;
}

async fn an_event_is_enabled_only_if_it_ran_on_the_old_primary(install: Install) {
    let (primary, replica) = (with_scheduler(&install, 1).await, Server::start(&install, 2, &[]).await);
    replica.replicate_from(&primary).await;
    grant(&primary, install.flavor).await;
    primary.sql(TICK).await;
    let disabled_on_replica =
        |status: Option<&str>| status.is_some_and(|status| status.ends_with("SIDE_DISABLED"));
    replica.until("the event is replicated", STATUS, disabled_on_replica).await;
    let (executor, target) = (executor(1), replica.target().await);
    done(run(&executor, &target, Action::StopReceiver { channel: channel() }).await);
    done(run(&executor, &target, make_writable(install.flavor)).await);
    let report = done(run(&executor, &target, Action::EnableEvents { events: vec![] }).await);
    assert!(report.note.contains("not known: app.tick (not seen"), "{}", report.note);
    // The event as it would be read from the old primary at the end of a switchover.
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
    replica.until("the event is enabled", STATUS, |status| status == Some("ENABLED")).await;
}

async fn events_that_the_account_may_not_stop_are_told(install: Install) {
    let server = with_scheduler(&install, 1).await;
    server.sql(TICK).await;
    server.until("the event runs", EVENT_RUN_COUNT, |n| n.is_some_and(|n| n != "0")).await;
    let target = server.target().await;
    let options = options(1);
    let access = Access {
        grants: Some(Grants::default()),
        ..Access::new(install.flavor, server.facts().await.version)
    };
    options.channels.known.record(&target.address, access, false);
    let report = done(run(&Executor::new(options), &target, Action::MakeReadOnly { lock_wait_s: 5 }).await);
    assert!(report.note.contains("Grant EVENT, SET USER and BINLOG ADMIN"), "{}", report.note);
}
