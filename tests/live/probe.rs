//! Runs the prober against real MySQL and MariaDB servers, and checks its results and their order.

use crate::servers as live;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use live::{Install, Server, WAIT_TIMEOUT, account, one_at_a_time};
use quorate_model::{facts::ServerFacts, server::Flavor};
use quorate_probe::{self as probe, Mode, Outcome, ProbeEvent, ProbeHandle, ProbeSettings, ProbeTarget};
use tokio::{sync::mpsc, time::timeout};

/// Generates a MySQL test and a MariaDB test for each listed function.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod mysql {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $name() { crate::probe::scenario(crate::probe::Flavor::MySql, super::$name).await })*
        }
        mod mariadb {
            $(#[tokio::test(flavor = "multi_thread")]
            async fn $name() { crate::probe::scenario(crate::probe::Flavor::MariaDb, super::$name).await })*
        }
    };
}

/// Like `on_both!`, but for measurements, which only run with `--ignored`.
macro_rules! on_both_ignored {
    ($name:ident) => {
        mod mysql {
            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "a measurement"]
            async fn $name() {
                crate::probe::scenario(crate::probe::Flavor::MySql, super::$name).await
            }
        }
        mod mariadb {
            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "a measurement"]
            async fn $name() {
                crate::probe::scenario(crate::probe::Flavor::MariaDb, super::$name).await
            }
        }
    };
}

mod bad_input;
mod cost;
mod probe_results;
mod tls;

async fn scenario<F: Future<Output = ()>>(flavor: Flavor, run: impl FnOnce(Install) -> F) {
    let Some(install) = Install::find(flavor) else { return };
    let _turn = one_at_a_time().await;
    run(install).await;
}

/// A running prober and the channel on which it reports.
struct Prober {
    handle: ProbeHandle,
    events: mpsc::Receiver<ProbeEvent>,
}

impl Prober {
    fn spawn(server: &Server, settings: ProbeSettings) -> Self {
        let (tx, events) = mpsc::channel(64);
        let target = ProbeTarget { server: None, address: server.address() };
        Self { handle: probe::spawn(target, Arc::new(account()), 9, settings, tx), events }
    }

    async fn next(&mut self) -> ProbeEvent {
        timeout(WAIT_TIMEOUT, self.events.recv())
            .await
            .expect("DEADLINE MISSED: an event")
            .expect("the prober runs")
    }

    async fn until(&mut self, what: &str, condition: impl Fn(&ProbeEvent) -> bool) -> ProbeEvent {
        let began = Instant::now();
        loop {
            let event = self.next().await;
            if condition(&event) {
                return event;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "DEADLINE MISSED: {what}: last {event:?}");
        }
    }
}

fn slow() -> ProbeSettings {
    ProbeSettings { interval: Duration::from_secs(30), ..ProbeSettings::default() }
}

fn facts(event: &ProbeEvent) -> Option<&ServerFacts> {
    match &event.outcome {
        Outcome::Answered { facts, .. } => Some(facts),
        _ => None,
    }
}

fn is_answer(event: &ProbeEvent) -> bool {
    matches!(event.outcome, Outcome::Answered { .. })
}

on_both! {
    a_closed_idle_connection_is_reported_at_once,
}

async fn a_closed_idle_connection_is_reported_at_once(install: Install) {
    let mut server = Server::start(&install, 1, &[]).await;
    let mut watch = Prober::spawn(&server, slow());
    let first = watch.next().await;
    assert!(is_answer(&first) && first.fresh, "{first:?}");
    // The next probe is 30 s away, so only the closed connection can reveal the crash.
    server.kill();
    let end = watch.next().await;
    assert!(matches!(end.outcome, Outcome::Closed { .. }), "{end:?}");
    // A dying process may still accept and reset a connection, and the kernel may drop one that it accepted
    // while the port was closing.
    let dialled = watch.until("a new dial", |event| !matches!(event.outcome, Outcome::Closed { .. })).await;
    assert!(matches!(dialled.outcome, Outcome::Refused | Outcome::Silent(_)) && dialled.fresh, "{dialled:?}");

    let urgent = watch.handle.urgent(WAIT_TIMEOUT).await.expect("an urgent answer");
    assert_eq!(urgent.outcome, Outcome::Refused);

    watch.handle.set(ProbeSettings { mode: Mode::Suspected, ..slow() });
    server.boot().await;
    watch.until("the server responds again", is_answer).await;
}
