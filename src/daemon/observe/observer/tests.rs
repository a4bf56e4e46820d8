//! Tests of the observer task, in virtual time, with one cluster of three servers. Server 1 is the primary.

mod fakes;

use std::{sync::Arc, time::Duration};

use futures::FutureExt as _;
use tokio::{
    sync::{mpsc, watch},
    task::yield_now,
    time::{Instant, advance, sleep},
};

use self::fakes::Fakes;
use super::{ObserverEvent, ObserverHandle, observe};
use crate::base::{
    context::NodeContext,
    ports::{Host as _, Ports},
};
use quorate_core::{
    analysis::{Code, Finding},
    replicated::State,
    samples::{self, id},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    inventory::FiltersAndEvents,
    server::{ClusterId, Flavor},
};
use quorate_probe::{Outcome, ProbeEvent, Silence};
use quorate_session::Resource;

const MS: Duration = Duration::from_millis(1);

struct Fixture {
    fakes: Arc<Fakes>,
    observer: ObserverHandle,
    cluster: ClusterId,
    events: mpsc::Receiver<ObserverEvent>,
}

/// Lets the observer handle everything that is waiting. No time passes.
async fn settle() {
    for _ in 0..4 {
        yield_now().await;
    }
}

fn event(server: u32, outcome: Outcome) -> ProbeEvent {
    let (address, now) = (samples::member(Flavor::MySql, server).address, Instant::now());
    ProbeEvent { server: Some(id(server)), address, seq: 0, began: now, ended: now, fresh: false, outcome }
}

fn answered(facts: ServerFacts) -> Outcome {
    Outcome::Answered { facts: Box::new(facts), lacking: Vec::new(), commits: None }
}

fn silent() -> Outcome {
    Outcome::Silent(Silence { greeted: false, why: String::new() })
}

impl Fixture {
    /// Starts an observer that has reported the cluster as healthy. Its channel has room for one event.
    async fn healthy() -> Self {
        Self::healthy_with(|_, _| {}).await
    }

    async fn healthy_with(prepare: impl FnOnce(&mut State, ClusterId)) -> Self {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let mut state = samples::state();
        state.clusters.insert(cluster.id.clone(), cluster.clone());
        prepare(&mut state, cluster.id.clone());
        let fakes = Arc::new(Fakes {
            state,
            requests: Arc::default(),
            began: Instant::now(),
            fleet_stall_ms: watch::channel(0).0,
            control_stall_ms: watch::channel(0).0,
        });
        let ports =
            Ports { log: fakes.clone(), peers: fakes.clone(), servers: fakes.clone(), host: fakes.clone() };
        let (sender, events) = mpsc::channel(1);
        let observer = observe(NodeContext::new(ports), sender);
        let mut fixture = Self { fakes, observer, cluster: cluster.id, events };
        settle().await;
        fixture.all_answer().await;
        assert_eq!(fixture.labels().await, ["healthy"]);
        fixture
    }

    async fn result(&self, server: u32, outcome: Outcome) {
        self.fakes.requests().results.as_ref().unwrap().try_send(event(server, outcome)).unwrap();
        settle().await;
    }

    async fn all_answer(&self) {
        for server in 1..=3 {
            self.result(server, answered(samples::facts(Flavor::MySql, server))).await;
        }
    }

    async fn loses_source(&self, replica: u32) {
        let mut facts = samples::facts(Flavor::MySql, replica);
        facts.channels[0].receiver = Receiver::Connecting;
        facts.channels[0].receiver_error = Some((2003, "cannot connect".into()));
        self.result(replica, answered(facts)).await;
    }

    /// Lets `ms` pass while the fleet thread does not run. With `is_process`, the control thread does not
    /// either.
    async fn stall(&self, ms: u32, is_process: bool) {
        // The first poll moves the clock. The stall must be recorded before any task runs.
        let _ = advance(ms * MS).now_or_never();
        self.fakes.control_stall_ms.send_modify(|total| *total += if is_process { u64::from(ms) } else { 0 });
        self.fakes.fleet_stall_ms.send_modify(|total| *total += u64::from(ms));
        settle().await;
    }

    async fn events(&mut self) -> Vec<ObserverEvent> {
        let mut events = Vec::new();
        while let Ok(event) = self.events.try_recv() {
            events.push(event);
            settle().await;
        }
        events
    }

    /// Returns the verdicts since the last call, each with its label and its age.
    async fn verdicts(&mut self) -> Vec<(String, u64)> {
        let now_ms = self.fakes.boottime_ms();
        let verdict = |event| match event {
            ObserverEvent::Verdict { verdict, judged_ms } => Some((verdict.label(), now_ms - judged_ms)),
            _ => None,
        };
        self.events().await.into_iter().filter_map(verdict).collect()
    }

    async fn labels(&mut self) -> Vec<String> {
        self.verdicts().await.into_iter().map(|(label, _)| label).collect()
    }

    fn has_primary_answered(&self) -> bool {
        self.observer.latest(&self.cluster).unwrap().observations[&id(1)].answered_ms.is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_cluster_causes_one_renewal_per_second_and_no_read_of_the_state() {
    let mut fixture = Fixture::healthy().await;
    let (reads, mut events) = (fixture.fakes.requests().state_reads, Vec::new());
    for _ in 0..21 {
        sleep(250 * MS).await;
        fixture.all_answer().await;
        events.extend(fixture.events().await);
    }
    assert!(events.iter().all(|event| matches!(event, ObserverEvent::StillHealthy { .. })), "{events:?}");
    assert_eq!((events.len(), fixture.fakes.requests().state_reads), (5, reads));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_still_reports_a_dead_primary_is_probed_again_within_milliseconds() {
    let mut fixture = Fixture::healthy().await;
    fixture.result(1, Outcome::Refused).await;
    fixture.loses_source(2).await;
    fixture.fakes.requests().reprobed.clear();
    sleep(4 * MS).await;
    assert_eq!(fixture.fakes.requests().reprobed, [id(3)]);
    fixture.loses_source(3).await;
    assert_eq!(fixture.labels().await, ["blind", "DeadPrimary"], "a full channel drops no verdict");
}

#[tokio::test(start_paused = true)]
async fn a_short_stall_keeps_evidence_and_connections_but_ages_the_verdict() {
    let mut fixture = Fixture::healthy().await;
    fixture.result(1, Outcome::Refused).await;
    fixture.loses_source(2).await;
    fixture.loses_source(3).await;
    fixture.events().await;
    fixture.stall(300, true).await;
    assert_eq!(fixture.verdicts().await, [("DeadPrimary".to_owned(), 300)]);
    assert_eq!(fixture.fakes.requests().closed, 0);
}

#[tokio::test(start_paused = true)]
async fn a_late_fleet_thread_neither_blames_the_primary_nor_discards_observations() {
    let mut fixture = Fixture::healthy().await;
    for _ in 0..3 {
        let began = Instant::now();
        fixture.stall(1_500, false).await;
        let timeout = ProbeEvent { began, ..event(1, silent()) };
        fixture.fakes.requests().results.as_ref().unwrap().try_send(timeout).unwrap();
        settle().await;
        assert_eq!(fixture.labels().await, [""; 0]);
    }
    assert!(fixture.has_primary_answered());
    assert_eq!(fixture.fakes.requests().closed, 0);
}

#[tokio::test(start_paused = true)]
async fn observations_are_discarded_after_a_second_and_connections_after_five() {
    let mut fixture = Fixture::healthy().await;
    fixture.stall(1_500, true).await;
    assert!(!fixture.has_primary_answered());
    assert!(fixture.events().await.is_empty(), "an outdated healthy verdict is not renewed");
    assert_eq!(fixture.fakes.requests().closed, 0);
    fixture.stall(6_000, true).await;
    assert_eq!(fixture.fakes.requests().closed, 4);
}

#[tokio::test(start_paused = true)]
async fn an_urgent_probe_gets_back_the_time_that_a_stall_took() {
    let fixture = Fixture::healthy().await;
    sleep(10 * MS).await;
    let mut verdict = Box::pin(fixture.observer.urgent(fixture.cluster.clone(), 300));
    assert!((&mut verdict).now_or_never().is_none());
    sleep(100 * MS).await;
    fixture.stall(250, true).await;
    let (_, reply) = fixture.fakes.requests().urgent.remove(0);
    reply.send(event(1, silent())).unwrap();
    settle().await;
    let (timeout, reply) = fixture.fakes.requests().urgent.remove(0);
    assert_eq!(timeout, 200 * MS);
    reply.send(event(1, answered(samples::facts(Flavor::MySql, 1)))).unwrap();
    assert_eq!(verdict.await.unwrap().finding, Finding::Healthy);
}

#[tokio::test(start_paused = true)]
async fn only_an_orderly_close_shows_that_a_server_has_hung_up() {
    let fixture = Fixture::healthy().await;
    for (outcome, count) in [
        (Outcome::Closed { why: "end of stream".into(), is_orderly: false }, 0),
        (Outcome::Refused, 0),
        (Outcome::Closed { why: String::new(), is_orderly: true }, 1),
        (Outcome::Refused, 1),
        (answered(samples::facts(Flavor::MySql, 3)), 0),
    ] {
        fixture.result(3, outcome.clone()).await;
        assert_eq!(fixture.observer.views().hung_up(&fixture.cluster).len(), count, "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lack_of_files_is_no_silence_of_the_primary() {
    let mut fixture = Fixture::healthy().await;
    fixture.result(1, Outcome::Closed { why: String::new(), is_orderly: false }).await;
    let mut labels = Vec::new();
    for _ in 0..30 {
        fixture.result(1, Outcome::Exhausted(Resource::Files)).await;
        fixture.loses_source(2).await;
        fixture.loses_source(3).await;
        labels.extend(fixture.labels().await);
        sleep(100 * MS).await;
    }
    assert_eq!(labels, ["blind"]);
}

#[tokio::test(start_paused = true)]
async fn replicas_without_a_probe_result_are_not_reported_as_not_replicating() {
    let fixture = Fixture::healthy().await;
    fixture.stall(1_500, true).await;
    fixture.result(1, answered(samples::facts(Flavor::MySql, 1))).await;
    let is_reported = || {
        let published = fixture.observer.views().get(&fixture.cluster).unwrap();
        published.problems.iter().any(|problem| problem.code == Code::AllPrimaryReplicasNotReplicating)
    };
    assert!(!is_reported());
    fixture.result(2, Outcome::Refused).await;
    fixture.result(3, Outcome::Refused).await;
    assert!(is_reported());
}

#[tokio::test(start_paused = true)]
async fn the_urgent_probe_of_a_silent_primary_overlaps_the_silence() {
    let mut fixture = Fixture::healthy().await;
    for tenth in 1..=12 {
        assert_eq!(fixture.fakes.requests().urgent.len(), usize::from(tenth > 9), "at {tenth}");
        assert_eq!(fixture.labels().await, [""; 0], "no verdict comes before `silence_ms`");
        sleep(100 * MS).await;
        fixture.loses_source(2).await;
        fixture.loses_source(3).await;
    }
    fixture.result(1, silent()).await;
    fixture.events().await;
    let (_, reply) = fixture.fakes.requests().urgent.remove(0);
    reply.send(event(1, silent())).unwrap();
    settle().await;
    let events = fixture.events().await;
    let Some(ObserverEvent::Verdict { verdict, .. }) = events.last() else { panic!("{events:?}") };
    let (_, code, evidence) = verdict.failure().unwrap();
    assert_eq!((code, evidence.urgent_round_done), (Code::DeadPrimary, true));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_freezes_soon_after_its_start_stays_caught_up_unless_it_may_have_restarted() {
    let reading = |uptime_s| ServerFacts {
        started_at_s: Some(500),
        uptime_s: Some(uptime_s),
        ..samples::facts(Flavor::MySql, 2)
    };
    // The uptime before the freeze, and whether the next response comes over a new connection.
    for (uptime_s, is_fresh, is_caught_up) in [(1, false, true), (3, true, true), (1, true, false)] {
        let mut fixture = Fixture::healthy().await;
        for server in [2, 1, 2] {
            sleep(10 * MS).await;
            let facts = if server == 2 { reading(uptime_s) } else { samples::facts(Flavor::MySql, 1) };
            fixture.result(server, answered(facts)).await;
        }
        for _ in 0..40 {
            sleep(250 * MS).await;
            fixture.result(1, answered(samples::facts(Flavor::MySql, 1))).await;
            fixture.labels().await;
        }
        fixture.result(2, silent()).await;
        fixture.labels().await;
        let resumed = ProbeEvent { fresh: is_fresh, ..event(2, answered(reading(uptime_s + 10))) };
        fixture.fakes.requests().results.as_ref().unwrap().try_send(resumed).unwrap();
        settle().await;
        let snapshot = fixture.observer.latest(&fixture.cluster).unwrap();
        assert_eq!(
            snapshot.sets.marks[&id(2)].caught_up.contains(&500),
            is_caught_up,
            "{uptime_s} {is_fresh}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_trusts_the_record_of_an_acker_unless_its_relay_log_was_discarded() {
    use quorate_core::replicated::{Change, Command, returns::ReplicaRecord};
    use quorate_model::access::Access;
    for (is_unused, is_trusted) in [(None, false), (Some(false), true), (Some(true), false)] {
        let fixture = Fixture::healthy_with(|state, cluster| {
            let replicas = [(id(2), ReplicaRecord { caught_up_in: Some(77), ..Default::default() })].into();
            let change = Change::RecordReplicas { cluster, replicas };
            let by = "t".into();
            state.apply_entry(
                1,
                &Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
            );
        })
        .await;
        if let Some(has_unused_relay_log) = is_unused {
            let access = Access {
                has_unused_relay_log,
                ..Access::new(Flavor::MySql, samples::facts(Flavor::MySql, 2).version)
            };
            fixture.result(2, Outcome::Inspected(Arc::new(access))).await;
        }
        let snapshot = fixture.observer.latest(&fixture.cluster).unwrap();
        assert_eq!(snapshot.sets.marks[&id(2)].caught_up.contains(&77), is_trusted);
    }
}

/// Returns a reading of server 2 that is an inventory.
fn inventory(started_at_s: u64, uptime_s: u64) -> ServerFacts {
    let (started_at_s, uptime_s) = (Some(started_at_s), Some(uptime_s));
    let routine = Some(FiltersAndEvents { started_at_s, ..FiltersAndEvents::default() });
    ServerFacts { started_at_s, uptime_s, routine, ..samples::facts(Flavor::MySql, 2) }
}

#[tokio::test(start_paused = true)]
async fn an_inventory_that_a_later_probe_has_overtaken_is_read_again() {
    let fixture = Fixture::healthy().await;
    let slow = event(2, answered(inventory(1, 86_399)));
    sleep(300 * MS).await;
    fixture.all_answer().await;
    fixture.fakes.requests().results.as_ref().unwrap().try_send(slow).unwrap();
    settle().await;
    assert_eq!(fixture.fakes.requests().inventories, 1);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_server_is_asked_for_an_inventory_until_one_arrives() {
    let mut fixture = Fixture::healthy().await;
    let probe = || answered(ServerFacts { routine: None, ..inventory(90_000, 5) });
    let mut requested = Vec::new();
    let readings =
        [answered(inventory(1, 86_400)), probe(), probe(), answered(inventory(90_000, 5)), probe()];
    for reading in readings {
        sleep(2_100 * MS).await;
        fixture.events().await;
        fixture.result(2, reading).await;
        requested.push(std::mem::take(&mut fixture.fakes.requests().inventories) > 0);
    }
    assert_eq!(requested, [false, true, true, false, false]);
}
