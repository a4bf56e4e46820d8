//! Tests every rule for choosing the canary replica.

use super::*;
use crate::{
    replicated::recovery::Revoked,
    samples::{self, id, set},
    structure::{Durability, Member, MemberState, Suspension},
};
use quorate_model::{
    facts::Channel,
    server::{ClusterId, Flavor},
};

const PRIMARY: &str = "00000000-0000-0000-0000-000000000001";

fn member(n: u32) -> Member {
    samples::member(Flavor::MySql, n)
}

fn facts(n: u32) -> ServerFacts {
    let all = set(&format!("{PRIMARY}:1-10"));
    let channel = Channel { received: all.clone(), ..samples::channel(Flavor::MySql, 1) };
    ServerFacts { executed: all, channels: vec![channel], ..samples::facts(Flavor::MySql, n) }
}

/// A silent primary db1 with the replicas db2 (the preferred candidate), db3 and db4.
struct Case {
    state: State,
    inputs: DecisionInputs,
}

impl Case {
    fn new() -> Self {
        let mut state = samples::state();
        let cluster = samples::cluster(Flavor::MySql, 4);
        state.clusters.insert(cluster.id.clone(), cluster);
        let facts = (2..=4).map(|n| (id(n), facts(n))).collect();
        Self {
            state,
            inputs: DecisionInputs { facts, marks: samples::caught_up(2..=4), ..DecisionInputs::default() },
        }
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.state.clusters.get_mut(&ClusterId("c".into())).unwrap()
    }

    fn member(&mut self, n: u32) -> &mut Member {
        self.cluster().members.get_mut(&id(n)).unwrap()
    }

    fn facts(&mut self, n: u32) -> &mut ServerFacts {
        self.inputs.facts.get_mut(&id(n)).unwrap()
    }

    fn channel(&mut self, n: u32) -> &mut Channel {
        &mut self.facts(n).channels[0]
    }

    fn semi_sync(&mut self, acks: u32, ackers: &[u32]) {
        let ackers = ackers.iter().map(|n| id(*n)).collect();
        self.cluster().durability = Durability::SemiSync { acks, ackers };
    }

    fn choose(&self) -> Result<(ServerId, ServerId), Refusal> {
        let cluster = &self.state.clusters[&ClusterId("c".into())];
        let semi_sync = match &cluster.durability {
            Durability::SemiSync { acks, ackers } => Some((*acks, ackers.clone())),
            _ => None,
        };
        let revoked =
            (2..=4).map(|n| Revoked { target: member(n).target(), channel: String::new() }).collect();
        let request = PreviewRequest {
            kind: RecoveryKind::Failover,
            to: None,
            waived: vec![],
            shown: None,
            kill_writers: false,
            revoked,
            semi_sync,
        };
        choose(&self.state, cluster, &request, &self.inputs)
    }
}

#[test]
fn the_canary_is_never_the_preferred_candidate() {
    assert_eq!(Case::new().choose().unwrap(), (id(3), id(2)));
    // The preferred candidate is spared whatever its address.
    let mut case = Case::new();
    case.facts(3).executed = set(&format!("{PRIMARY}:1-20"));
    assert_eq!(case.choose().unwrap(), (id(2), id(3)));
    // Only the candidate is left.
    let mut case = Case::new();
    for n in [3, 4] {
        case.cluster().members.remove(&id(n));
        case.inputs.facts.remove(&id(n));
    }
    let refused = case.choose().unwrap_err();
    assert!(refused.to_string().contains("db2:3306: it is the preferred candidate"), "{refused}");
}

#[test]
fn a_non_acker_is_preferred_and_enough_ackers_must_remain() {
    let mut case = Case::new();
    case.semi_sync(1, &[2, 3]);
    assert_eq!(case.choose().unwrap(), (id(4), id(2)), "restarting a non-acker cannot delay clients");
    let mut case = Case::new();
    case.semi_sync(2, &[2, 3, 4]);
    assert_eq!(case.choose().unwrap().0, id(3), "two are left");
    let mut case = Case::new();
    case.semi_sync(3, &[2, 3, 4]);
    let refused = case.choose().unwrap_err().to_string();
    let why = "a commit waits for 3 acknowledgements, and only 2 semi-sync replicas would be left";
    assert!(refused.contains(&format!("db3:3306: {why}; db4:3306: {why}")), "{refused}");
}

/// If db3 breaks a rule, db4 is chosen. If both do, the refusal gives the reason for each.
#[test]
fn each_rule_passes_a_replica_over() {
    type Break = fn(&mut Case, u32);
    let rules: [(Break, &str); 11] = [
        (|case, n| case.channel(n).applier_running = false, "its SQL thread is not running"),
        (
            |case, n| case.channel(n).applier_error = Some((1062, "dup".into())),
            "its SQL thread is not running",
        ),
        (
            |case, n| case.channel(n).received = set(&format!("{PRIMARY}:1-11")),
            "it has not applied its whole relay log",
        ),
        (|case, n| case.channel(n).receiver = Receiver::Connecting, "its IO thread is not running"),
        (|case, n| case.channel(n).receiver = Receiver::Stopped, "its IO thread is not running"),
        (|case, n| case.facts(n).channels.clear(), "it is not a replica"),
        (|case, n| drop(case.inputs.facts.remove(&id(n))), "it is unreachable"),
        (|case, n| case.member(n).source = Some(id(2)), "it is not a direct replica of the primary"),
        (|case, n| case.member(n).channels = 2, "it is not in service, or has several sources"),
        (
            |case, n| case.member(n).state = MemberState::Changed { what: "server_id".into() },
            "it is not in service, or has several sources",
        ),
        (
            |case, n| {
                let suspension = Suspension { by: "a".into(), why: "b".into(), until_ms: u64::MAX };
                case.state.downtimes.insert(id(n), suspension);
            },
            "it is in downtime",
        ),
    ];
    for (breaks, why) in rules {
        let mut case = Case::new();
        // Whatever happens to the others, db2 is preferred.
        case.facts(2).executed = set(&format!("{PRIMARY}:1-20"));
        breaks(&mut case, 3);
        assert_eq!(case.choose().unwrap(), (id(4), id(2)), "{why}");
        breaks(&mut case, 4);
        let refused = case.choose().unwrap_err().to_string();
        for address in ["db3:3306", "db4:3306"] {
            assert!(refused.contains(&format!("{address}: {why}")), "{refused}");
        }
    }
}

/// A second canary is refused until the first one has finished and the primary has responded since.
#[test]
fn a_second_canary_is_refused_until_the_first_has_finished() {
    let mut case = Case::new();
    // `settled`: the check has finished. `answered`: the primary has responded since.
    let canary = |settled, answered| crate::structure::CanaryCheck {
        id: 9,
        target: member(3).target(),
        channel: String::new(),
        owner: (1, 1),
        at_ms: 0,
        settled,
        answered,
    };
    for (settled, answered, allowed) in
        [(false, false, false), (true, false, false), (false, true, false), (true, true, true)]
    {
        case.cluster().canary = Some(canary(settled, answered));
        let cluster = &case.state.clusters[&ClusterId("c".into())];
        let refused = case.state.canary_refusal(cluster, 3_600_000);
        assert_eq!(refused.is_none(), allowed, "settled {settled}, answered {answered}: {refused:?}");
    }
    // It is also refused until `witness_pause_ms` has passed.
    let cluster = &case.state.clusters[&ClusterId("c".into())];
    assert!(case.state.canary_refusal(cluster, case.state.policy.witness_pause_ms - 1).is_some());
}

#[test]
fn no_canary_is_chosen_if_no_server_could_be_promoted() {
    let mut case = Case::new();
    for n in 2..=4 {
        case.facts(n).log_bin = false;
    }
    assert!(matches!(case.choose(), Err(Refusal::NoSafeCandidate { .. })));
}
