//! Tests of the order in which the leader starts and resumes the failovers of several clusters.

use tokio::time::{Duration, sleep};

use super::test_leader::TestLeader;
use quorate_core::{
    analysis::Verdict,
    replicated::{Change, EventKind, Outcome, RecoveryKind, State},
    samples,
    structure::Durability,
};
use quorate_model::{
    policy::Policy,
    server::{ClusterId, Flavor},
};

/// The servers that are the only member of a cluster of the same number, each with the cluster's priority.
const CLUSTERS: [(u32, i32); 3] = [(11, 0), (12, 5), (13, 2)];

fn cluster_id(n: u32) -> ClusterId {
    ClusterId(format!("c{n}"))
}

/// Returns a leader that admits one failover at a time.
fn leader_of_three(breaker_recoveries: u32) -> TestLeader {
    let leader = TestLeader::new();
    let commit = |change| assert!(matches!(leader.fakes.commit(change), Outcome::Done { .. }));
    let policy = Box::new(Policy {
        recoveries_at_once: 1,
        breaker_recoveries,
        failover_without_semi_sync: true,
        ..Policy::default()
    });
    commit(Change::SetPolicy { version: 1, policy });
    for (version, (n, priority)) in (2..).zip(CLUSTERS) {
        commit(Change::AdoptCluster {
            cluster: cluster_id(n),
            alias: None,
            flavor: Flavor::MySql,
            primary: Some(samples::id(n)),
            members: vec![samples::member(Flavor::MySql, n)],
            durability: Durability::Async,
        });
        let overrides = [("recovery_priority".to_owned(), priority.to_string())].into();
        commit(Change::SetClusterPolicy { cluster: cluster_id(n), version, overrides });
    }
    leader
}

/// Has nodes 2 and 3 report all three primaries dead, in one round for each number, 200 ms apart.
async fn report_all_dead(leader: &TestLeader, rounds: std::ops::Range<u64>) {
    for sequence in rounds {
        for ((n, _), node) in CLUSTERS.into_iter().flat_map(|cluster| [(cluster, 2), (cluster, 3)]) {
            let (cluster, subject) = (cluster_id(n), samples::id(n));
            leader.report(Verdict { cluster, subject, sequence, ..samples::dead(node).verdict }).await;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the cluster of each event of this kind, in order.
fn clusters_with(leader: &TestLeader, kind: EventKind, text: &str) -> Vec<String> {
    leader.fakes.ports().log.read(|state| {
        let events = state.audit.iter().filter(|entry| entry.kind == kind && entry.text.contains(text));
        events.filter_map(|entry| Some(entry.cluster.clone()?.0)).collect()
    })
}

#[tokio::test(start_paused = true)]
async fn failovers_start_by_priority_and_the_breaker_stops_the_last() {
    let leader = leader_of_three(2);
    // These clusters have no replica. Their failovers count only until they are recorded as refused.
    leader.fakes.hold("record_refusal");
    report_all_dead(&leader, 1..20).await;
    assert_eq!(clusters_with(&leader, EventKind::RecoveryStarted, ""), ["c12", "c13"]);
    assert_eq!(clusters_with(&leader, EventKind::RecoveryRefused, "FLEET_BREAKER"), ["c11"]);
}

#[tokio::test(start_paused = true)]
async fn refused_failovers_do_not_use_up_the_breaker() {
    let leader = leader_of_three(2);
    report_all_dead(&leader, 1..20).await;
    assert_eq!(clusters_with(&leader, EventKind::RecoveryStarted, ""), ["c12", "c13", "c11"]);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_failover_gives_up_its_place_and_waiting_clusters_are_reported() {
    let leader = leader_of_three(9);
    leader.fakes.hold("start_recovery");
    report_all_dead(&leader, 1..11).await;
    assert_eq!(clusters_with(&leader, EventKind::RecoveryRefused, "QUEUED"), ["c11", "c13"]);
    assert_eq!(clusters_with(&leader, EventKind::Verdict, "node 2"), ["c11", "c13"]);
    leader.fakes.release();
    sleep(Duration::from_millis(1)).await;
    let (cluster, ports) = (cluster_id(13), leader.fakes.ports());
    let round_of_start = |state: &State| {
        let evidence = &state.recoveries_of(&cluster).next()?.evidence;
        evidence.iter().find(|dated| dated.verdict.node == 2).map(|dated| dated.verdict.sequence)
    };
    let round = ports.log.read(round_of_start);
    assert_eq!(round, Some(8), "c13 is admitted after 1.5 s, between the rounds at 1.4 s and 1.6 s");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_resumes_failovers_one_at_a_time_by_priority() {
    let leader = leader_of_three(9);
    leader.fakes.set_leader(2, 2);
    sleep(Duration::from_millis(1)).await;
    for (n, _) in CLUSTERS {
        let mut start = super::start(RecoveryKind::Failover);
        (start.cluster, start.subject, start.generation) = (cluster_id(n), samples::id(n), 2);
        start.revoked.clear();
        for dated in &mut start.evidence {
            (dated.verdict.cluster, dated.verdict.subject) = (cluster_id(n), samples::id(n));
        }
        assert!(matches!(leader.fakes.commit(Change::StartRecovery(Box::new(start))), Outcome::Done { .. }));
    }
    leader.fakes.become_leader(3);
    report_all_dead(&leader, 2_000..2_020).await;
    assert_eq!(clusters_with(&leader, EventKind::TakenOver, ""), ["c12", "c13", "c11"]);
}
