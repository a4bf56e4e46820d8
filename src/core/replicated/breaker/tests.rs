//! Tests of the circuit breaker and of the history of recoveries in a fleet.

use super::*;
use crate::{
    analysis::Class,
    replicated::{
        Change, Command, Ending, EventKind, Outcome, RecoveryKind,
        command::{AckScope, StartRecovery},
    },
    samples,
};
use quorate_model::server::Flavor;

/// A state with its last log index and the time of the next command.
struct Fleet {
    state: State,
    index: u64,
    now_ms: u64,
}

fn cluster_id(n: u32) -> ClusterId {
    ClusterId(format!("c{n}"))
}

impl Fleet {
    /// Returns a fleet in which `place(n)` names the datacenters of cluster `n`'s primary and of its replica.
    fn new(clusters: u32, place: fn(u32) -> [&'static str; 2]) -> Self {
        let voters = (1..=3).map(|node| (node, format!("i{node}"))).collect();
        let mut state = State { voters, ..samples::state() };
        for n in 0..clusters {
            let mut cluster = Cluster::new(cluster_id(n), Flavor::MySql);
            for (server, datacenter) in (2 * n + 1..).zip(place(n)) {
                let member =
                    Member { datacenter: Some(datacenter.into()), ..samples::member(Flavor::MySql, server) };
                cluster.primary.get_or_insert(member.server.clone());
                cluster.members.insert(member.server.clone(), member);
            }
            state.clusters.insert(cluster.id.clone(), cluster);
        }
        state.enable_indexes(0);
        Self { state, index: 0, now_ms: 100_000 }
    }

    fn commit(&mut self, change: Change) -> Result<u64, &'static str> {
        self.index += 1;
        let (at_ms, by) = (self.now_ms, "t".into());
        let command = Command { at_ms, wall_ms: 0, node: 1, term: 1, by, request_id: None, change };
        match self.state.apply_entry(self.index, &command) {
            Outcome::Refused(refusal) => Err(refusal.reason()),
            _ => Ok(self.index),
        }
    }

    fn start(&mut self, n: u32) -> Result<u64, &'static str> {
        let (cluster, subject) = (cluster_id(n), samples::id(2 * n + 1));
        let evidence = [1, 2].map(|node| {
            let mut dated = samples::dead(node);
            (dated.verdict.cluster, dated.verdict.subject) = (cluster.clone(), subject.clone());
            dated
        });
        self.commit(Change::StartRecovery(Box::new(StartRecovery {
            kind: RecoveryKind::Failover,
            class: Class::Primary,
            code: None,
            epoch: 1,
            generation: self.state.clusters[&cluster].generation,
            cluster,
            subject,
            evidence: evidence.into(),
            revoked: Vec::new(),
            semi_sync: None,
            waived: Vec::new(),
            to: None,
            shown: None,
            kill_writers: false,
        })))
    }

    /// Returns how many of these clusters start a failover.
    fn start_all(&mut self, clusters: std::ops::Range<u32>) -> usize {
        clusters.filter(|n| self.start(*n).is_ok()).count()
    }

    /// Tries to record a datacenter as lost, given that `nodes` cannot reach the servers that `is_down` selects.
    fn lose(&mut self, datacenter: &str, nodes: &[u64], is_down: fn(&Cluster, &ServerId) -> bool) -> bool {
        let mut servers = self.state.datacenter_sample(datacenter).servers;
        servers.retain(|server| is_down(self.state.cluster_of(server).unwrap(), server));
        let unreachable = nodes.iter().map(|node| (*node, servers.clone())).collect();
        self.commit(Change::RecordOutage { datacenter: datacenter.into(), unreachable }).is_ok()
    }

    fn acknowledge(&mut self, scope: AckScope) {
        self.commit(Change::Acknowledge { scope, comment: "seen".into() }).unwrap();
    }
}

/// Puts the primaries of the first 100 clusters into dc1, and all other primaries into dc2.
fn two_homes(n: u32) -> [&'static str; 2] {
    if n < 100 { ["dc1", "dc3"] } else { ["dc2", "dc1"] }
}

fn all(_: &Cluster, _: &ServerId) -> bool {
    true
}

#[test]
fn the_default_limit_grows_with_the_fleet_and_a_chosen_one_does_not() {
    type Row = (u32, fn(&mut State), usize);
    let rows: [Row; 6] = [
        (40, |_| {}, 5),
        (300, |_| {}, 30),
        (300, |state| state.feature_level = samples::older_level(8), 5),
        (300, |state| state.policy.breaker_recoveries = 7, 7),
        (300, |state| state.policy.breaker_percent = Some(0), 5),
        (300, |state| (state.policy.breaker_recoveries, state.policy.breaker_percent) = (7, Some(5)), 15),
    ];
    for (row, (clusters, change, expected)) in rows.into_iter().enumerate() {
        let mut fleet = Fleet::new(clusters, two_homes);
        change(&mut fleet.state);
        assert_eq!(fleet.start_all(0..40), expected, "row {row}");
        assert_eq!(fleet.start(39), Err("FLEET_BREAKER"), "row {row}");
    }
}

#[test]
fn all_clusters_of_a_lost_datacenter_fail_over_and_leave_the_limit_to_others() {
    let mut fleet = Fleet::new(200, two_homes);
    assert_eq!(fleet.start_all(0..100), 20);
    assert!(fleet.lose("dc1", &[1, 2], all));
    assert_eq!(fleet.start_all(20..100), 80);
    assert_eq!(fleet.start_all(100..200), 20, "the first failovers out of dc1 no longer count");
    assert!(fleet.lose("dc1", &[1, 2], all));
    assert_eq!(fleet.state.starts.len(), 20, "a second confirmation uncounts nothing");
    assert_eq!(fleet.state.audit.iter().filter(|entry| entry.kind == EventKind::Alert).count(), 1);
}

#[test]
fn a_datacenter_is_lost_only_if_a_majority_reaches_almost_none_of_its_servers() {
    let mut fleet = Fleet::new(200, two_homes);
    assert!(!fleet.lose("dc1", &[1], all));
    assert!(!fleet.lose("dc1", &[1, 9], all), "node 9 is no voter");
    assert!(
        !fleet.lose("dc1", &[1, 2, 3], |c, server| c.primary.as_ref() == Some(server)),
        "its replicas run"
    );
    assert!(!fleet.lose("nowhere", &[1, 2, 3], all));
    assert!(!Fleet::new(1, two_homes).lose("dc1", &[1, 2, 3], all), "it has only one server");
    assert!(Fleet::new(20, two_homes).lose("dc1", &[1, 2], |cluster, _| cluster.id != cluster_id(3)));
    fleet.state.policy.breaker_recoveries = 7;
    assert!(!fleet.lose("dc1", &[1, 2, 3], all), "an operator has chosen the limit");
    fleet.state.policy.breaker_datacenters = Some(1);
    assert!(fleet.lose("dc1", &[1, 2, 3], all));
}

#[test]
fn a_second_datacenter_needs_an_acknowledgement_or_the_end_of_the_window() {
    let mut fleet = Fleet::new(200, two_homes);
    assert!(fleet.lose("dc1", &[1, 2], all));
    assert!(!fleet.lose("dc2", &[1, 2], all));
    fleet.acknowledge(AckScope::All);
    assert!(fleet.lose("dc1", &[1, 2], all) && fleet.lose("dc2", &[1, 2], all));
    assert!(!fleet.lose("dc3", &[1, 2], all));
    fleet.now_ms = fleet.state.next_expiry().unwrap();
    assert!(fleet.lose("dc3", &[1, 2], all));
}

#[test]
fn an_exemption_ends_unless_the_loss_is_confirmed_again() {
    let mut fleet = Fleet::new(200, two_homes);
    assert!(fleet.lose("dc1", &[1, 2], all));
    fleet.now_ms += EXEMPT_FOR_MS;
    assert_eq!(fleet.start_all(0..100), 20);
    assert!(fleet.lose("dc1", &[1, 2], all));
    assert_eq!((fleet.start_all(20..100), fleet.state.starts.len()), (80, 0));
}

#[test]
fn a_candidate_in_a_lost_datacenter_is_avoided() {
    let mut fleet = Fleet::new(20, two_homes);
    let (dc1, dc3) = ("dc1".to_owned(), "dc3".to_owned());
    let avoided = |state: &State| [&dc1, &dc3].map(|own| state.is_datacenter_avoided(Some(own), Some(&dc1)));
    assert_eq!(avoided(&fleet.state), [false, true]);
    assert!(fleet.lose("dc1", &[1, 2], all));
    assert_eq!(avoided(&fleet.state), [true, false]);
}

fn start_and_cancel(fleet: &mut Fleet, n: u32) -> u64 {
    let recovery = fleet.start(n).unwrap();
    let (ending, reason, left_behind, repointed) = (Ending::Cancelled, String::new(), vec![], vec![]);
    fleet
        .commit(Change::FinishRecovery {
            recovery,
            ending,
            reason,
            left_behind,
            repointed,
            candidate_open: false,
        })
        .unwrap();
    fleet.acknowledge(AckScope::Recovery(recovery));
    recovery
}

#[test]
fn the_history_keeps_the_newest_recoveries_and_the_last_of_each_cluster() {
    let mut fleet = Fleet::new(30, two_homes);
    (fleet.state.policy.recoveries_keep, fleet.state.policy.breaker_recoveries) = (10, 1_000);
    for n in (0..30).chain([29; 100]) {
        start_and_cancel(&mut fleet, n);
    }
    let kept: Vec<usize> = (0..30).map(|n| fleet.state.recoveries_of(&cluster_id(n)).count()).collect();
    assert_eq!((&kept[..29], kept[29]), (&[1; 29][..], 10));
    assert!(fleet.state.has_current_indexes());
}

#[test]
fn the_history_keeps_a_recovery_that_has_failed_under_the_current_primary() {
    let mut fleet = Fleet::new(1, two_homes);
    (fleet.state.policy.recoveries_keep, fleet.state.policy.breaker_recoveries) = (10, 1_000);
    let mut ids = Vec::new();
    for _ in 0..30 {
        let recovery = start_and_cancel(&mut fleet, 0);
        ids.push(recovery);
        fleet.state.recoveries.get_mut(&ids[0]).expect("it was trimmed").ending = Some(Ending::Failed);
    }
    assert!(!fleet.state.recoveries.contains_key(&ids[1]));
}
