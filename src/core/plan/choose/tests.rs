//! Tests every rule for choosing a new primary: which servers are excluded and why, how the rest are ranked,
//! and when the promotion is refused.

mod ackers;
mod catch_up;
mod errant;
mod mariadb;
mod second_tier;
mod switchover;

use super::*;
use crate::structure::MemberState;
use crate::{
    replicated::{
        recovery::{PassedOver, Waiver},
        state::Rule,
    },
    samples::{self, id, set},
    structure::Suspension,
};
use quorate_model::{
    address::Address,
    facts::Receiver,
    policy::{Ackers, PromotionRule, TooFewAckers},
    server::Flavor,
};

const PRIMARY: &str = "00000000-0000-0000-0000-000000000001";
const THIRD: &str = "00000000-0000-0000-0000-000000000003";

/// A failover in which `db1` is dead. `db2`, `db3` and `db4` have applied transactions 1-10, and their
/// receivers are stopped.
struct Case {
    state: State,
    recovery: Recovery,
    inputs: DecisionInputs,
}

fn maria(text: &str) -> GtidSet {
    GtidSet::parse(Flavor::MariaDb, text).unwrap()
}

impl Case {
    fn new() -> Self {
        Self::with_kind(RecoveryKind::Failover)
    }

    fn with_kind(kind: RecoveryKind) -> Self {
        let mut state = samples::state();
        let cluster = samples::cluster(Flavor::MySql, 4);
        state.clusters.insert(cluster.id.clone(), cluster);
        let all = set(&format!("{PRIMARY}:1-10"));
        let channel = Channel {
            receiver: Receiver::Stopped,
            received: all.clone(),
            ..samples::channel(Flavor::MySql, 1)
        };
        let facts = |n| ServerFacts {
            executed: all.clone(),
            channels: vec![channel.clone()],
            ..samples::facts(Flavor::MySql, n)
        };
        let inputs = DecisionInputs {
            held_off: BTreeMap::new(),
            facts: (2..=4).map(|n| (id(n), facts(n))).collect(),
            old_primary: Some(all.clone()),
            marks: samples::caught_up(2..=4),
            ..DecisionInputs::default()
        };
        Self { state, recovery: Recovery { kind, ..samples::recovery(Flavor::MySql) }, inputs }
    }

    /// Builds a MariaDB case from each server's number, executed set and received position.
    fn mariadb(sets: [(u32, &str, &str); 3]) -> Self {
        let mut case = Self::new();
        let cluster = samples::cluster(Flavor::MariaDb, 4);
        case.state.clusters.insert(cluster.id.clone(), cluster);
        case.recovery = samples::recovery(Flavor::MariaDb);
        for (n, executed, received) in sets {
            let channel = Channel { received: maria(received), ..samples::channel(Flavor::MariaDb, 1) };
            let facts = ServerFacts {
                executed: maria(executed),
                channels: vec![channel],
                ..samples::facts(Flavor::MariaDb, n)
            };
            case.inputs.facts.insert(id(n), facts);
        }
        case
    }

    /// Returns the server from which the chosen candidate catches up.
    fn chosen_donor(&self) -> Option<ServerId> {
        self.decide().unwrap().catch_up().map(|catch_up| catch_up.donor.server.clone())
    }

    fn member(&mut self, n: u32) -> &mut Member {
        self.state.clusters.values_mut().next().unwrap().members.get_mut(&id(n)).unwrap()
    }

    /// Makes these servers the ones that the recovery stops and reads.
    fn read(&mut self, servers: impl Iterator<Item = u32>) {
        self.recovery.revoked =
            servers.map(|n| Revoked { target: self.member(n).target(), channel: String::new() }).collect();
    }

    fn facts(&mut self, n: u32) -> &mut ServerFacts {
        self.inputs.facts.get_mut(&id(n)).unwrap()
    }

    fn channel(&mut self, n: u32) -> &mut Channel {
        &mut self.facts(n).channels[0]
    }

    /// Makes server `n` have received and applied the primary's transactions 1 to `to`.
    fn set_applied(&mut self, n: u32, to: u32) {
        let held = set(&format!("{PRIMARY}:1-{to}"));
        self.channel(n).received = held.clone();
        self.facts(n).executed = held;
    }

    /// Sets the watermark of server `n` to 1-`to`.
    fn set_watermark(&mut self, n: u32, to: u32) {
        self.inputs.marks.get_mut(&id(n)).unwrap().held = set(&format!("{PRIMARY}:1-{to}"));
    }

    fn set_rule(&mut self, n: u32, rule: PromotionRule) {
        self.state.rules.insert(id(n), Rule { rule, by: "t".into(), until_ms: None });
    }

    fn downtime(&mut self, n: u32) {
        let suspension = Suspension { by: "anna".into(), why: "new disks".into(), until_ms: u64::MAX };
        self.state.downtimes.insert(id(n), suspension);
    }

    /// Gives server `n` this many errant transactions, as local `FLUSH` statements would.
    fn add_errant(&mut self, n: u32, times: u32) {
        self.examined(n, &vec![quorate_model::errant::Effect::Nothing; times as usize]);
    }

    fn semi_sync(&mut self, acks: u32, ackers: &[u32]) {
        self.recovery.semi_sync = Some((acks, ackers.iter().map(|n| id(*n)).collect()));
    }

    fn decide(&self) -> Result<Decision, Refusal> {
        decide(&self.state, &self.recovery, &self.inputs)
    }

    fn chosen(&self) -> ServerId {
        self.decide().unwrap().candidate.server
    }

    fn reason_for(&self, n: u32) -> String {
        let considered = match self.decide() {
            Ok(decision) => decision.considered,
            Err(Refusal::NoSafeCandidate { considered }) => considered,
            Err(other) => panic!("{other}"),
        };
        considered
            .into_iter()
            .find(|c| c.server == id(n))
            .expect("the decision gives a reason for every member")
            .why
    }
}

/// Each row breaks one rule and gives the expected reason. If db2 breaks the rule, db3 is chosen; if all
/// replicas do, none is.
#[test]
fn each_hard_rule_passes_a_server_over_and_says_why() {
    type Breaks = fn(&mut Case, u32);
    let rules: [(&str, Breaks); 14] = [
        ("its identity changed (server_uuid)", |case, n| {
            case.member(n).state = MemberState::Changed { what: "server_uuid".into() };
        }),
        ("quarantined: has transactions that the primary lacks (x:1)", |case, n| {
            case.member(n).state = MemberState::Quarantined { errant: "x:1".into(), why: "returned".into() };
        }),
        ("a former primary that has not rejoined", |case, n| {
            case.member(n).state = MemberState::Replaced;
        }),
        ("its promotion rule is must_not", |case, n| case.set_rule(n, PromotionRule::MustNot)),
        ("its IO thread was not confirmed stopped", |case, n| drop(case.inputs.facts.remove(&id(n)))),
        ("it has 2 sources; multi-source servers are never promoted", |case, n| case.member(n).channels = 2),
        ("it is not a replica", |case, n| case.facts(n).channels.clear()),
        ("not a direct replica of the primary", |case, n| case.member(n).source = Some(id(9))),
        ("it does not replicate by GTID", |case, n| case.channel(n).by_gtid = false),
        ("it does not write replicated transactions to its binlog", |case, n| {
            case.facts(n).log_replica_updates = false
        }),
        ("it has replication filters", |case, n| case.channel(n).filtered = true),
        ("its SQL thread has failed: error 1062, duplicate", |case, n| {
            case.channel(n).applier_error = Some((1062, "duplicate".into()));
        }),
        ("it is a delayed replica (3600 s)", |case, n| case.channel(n).delay_s = 3600),
        ("it has lost transactions that it had before", |case, n| {
            case.set_watermark(n, 11);
        }),
    ];
    for (expected, breaks) in rules {
        let mut case = Case::new();
        breaks(&mut case, 2);
        assert_eq!(case.chosen(), id(3), "{expected}");
        assert!(case.reason_for(2).contains(expected), "{expected}: {}", case.reason_for(2));
        breaks(&mut case, 3);
        breaks(&mut case, 4);
        let refused = case.decide().unwrap_err();
        assert!(matches!(refused, Refusal::NoSafeCandidate { .. }), "{expected}: {refused}");
        assert!((2..=4).all(|n| case.reason_for(n).contains(expected)), "{expected}: {refused}");
    }
}

#[test]
fn the_old_primary_is_never_its_own_successor() {
    let mut case = Case::new();
    let itself = samples::facts(Flavor::MySql, 1);
    case.inputs.facts.insert(id(1), itself);
    let decision = case.decide().unwrap();
    assert!(decision.considered.iter().all(|c| c.server != id(1)));
}

/// Each step adds a criterion that outranks the previous ones.
#[test]
fn completeness_comes_first_then_version_then_rule_then_datacenter_then_what_is_left_to_apply() {
    let mut case = Case::new();
    assert_eq!(case.chosen(), id(2), "the address is the last tie-break");
    case.facts(2).executed = set(&format!("{PRIMARY}:1-7"));
    assert_eq!(case.chosen(), id(3), "less to apply");
    case.state.policy.datacenters = [("db1", "dc1"), ("db3", "dc2"), ("db4", "dc2"), ("db2", "dc1")]
        .map(|(host, at)| (host.to_owned(), at.to_owned()))
        .into();
    assert_eq!(case.chosen(), id(2), "the old primary's datacenter");
    case.set_rule(4, PromotionRule::Prefer);
    assert_eq!(case.chosen(), id(4), "a promotion rule");
    assert_eq!(case.reason_for(2), "its promotion rule is neutral, and the chosen server's is prefer");
    for n in [2, 3] {
        case.facts(n).version = "9.6.0".parse().unwrap();
    }
    case.facts(4).version = "9.7.1".parse().unwrap();
    assert_eq!(case.chosen(), id(2), "a version from which the others can replicate");
    assert_eq!(
        case.reason_for(4),
        "its version 9.7.1 is newer than that of db2:3306 (9.6.0), which may not be able to \
         replicate from it"
    );
    case.set_applied(2, 9);
    case.set_applied(3, 9);
    assert_eq!((case.chosen(), case.chosen_donor()), (id(2), Some(id(4))), "what it fetches counts");
}

#[test]
fn a_preferred_replica_with_a_backlog_does_not_keep_the_failover_waiting() {
    let mut case = Case::new();
    case.set_rule(4, PromotionRule::Prefer);
    case.facts(4).executed = set(&format!("{PRIMARY}:1-7"));
    assert_eq!(case.chosen(), id(4));
    case.channel(4).lag_s = Some(5);
    assert_eq!((case.chosen(), case.reason_for(4)), (id(2), "it lags by 5 s".to_owned()));
}

#[test]
fn patch_versions_do_not_affect_the_ranking() {
    let mut case = Case::new();
    case.set_rule(2, PromotionRule::Prefer);
    case.facts(2).version = "8.4.9".parse().unwrap();
    case.facts(3).version = "8.4.1".parse().unwrap();
    case.facts(4).version = "8.4.1".parse().unwrap();
    assert_eq!(case.chosen(), id(2));
}

#[test]
fn promotion_rules_rank_from_must_to_prefer_not() {
    use PromotionRule::{Must, Neutral, Prefer, PreferNot};
    for (better, worse) in [(Must, Prefer), (Prefer, Neutral), (Neutral, PreferNot)] {
        let mut case = Case::new();
        case.set_rule(2, worse);
        case.set_rule(3, worse);
        case.set_rule(4, better);
        assert_eq!(case.chosen(), id(4), "{better} before {worse}");
    }
}

#[test]
fn another_datacenter_is_passed_over_only_where_policy_says_so() {
    let mut case = Case::new();
    case.state.policy.datacenters = [("db1", "dc1"), ("db2", "dc2"), ("db3", "dc2"), ("db4", "dc2")]
        .map(|(host, at)| (host.to_owned(), at.to_owned()))
        .into();
    assert_eq!(case.chosen(), id(2));
    case.state.policy.allow_other_datacenter = false;
    assert_eq!(case.reason_for(2), "policy forbids a primary in another datacenter");
    assert!(case.decide().is_err());
}

#[test]
fn errant_transactions_pass_a_server_over_and_are_not_called_lost() {
    let mut case = Case::new();
    case.set_rule(3, PromotionRule::Prefer);
    case.add_errant(3, 2);
    let decision = case.decide().unwrap();
    assert_eq!(decision.candidate.server, id(2));
    assert_eq!(case.reason_for(3), format!("it has errant transactions: {THIRD}:1-2"));
    assert!(decision.lost.is_empty(), "{}", decision.lost);
}

/// Monitoring agents run `FLUSH` on every replica, which must not prevent a failover.
#[test]
fn if_all_replicas_are_errant_the_best_is_promoted_with_a_warning() {
    let mut case = Case::new();
    (2..=4).for_each(|n| case.add_errant(n, n));
    case.set_rule(3, PromotionRule::Prefer);
    assert_eq!(case.chosen(), id(3));
    assert!(
        case.reason_for(3).ends_with(&format!("as a last resort: it has errant transactions: {THIRD}:1-3"))
    );
    let decision = case.decide().unwrap();
    assert!(decision.lost.is_empty() && decision.siblings.len() == 2, "{decision:?}");
    case.semi_sync(1, &[2, 3, 4]);
    assert_eq!(case.chosen(), id(3), "errant transactions were never acknowledged");
}

#[test]
fn a_server_in_downtime_is_a_last_resort() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover] {
        let mut case = Case::with_kind(kind);
        case.downtime(2);
        case.set_rule(2, PromotionRule::Must);
        assert_eq!(case.chosen(), id(3), "{kind:?}");
        assert_eq!(case.reason_for(2), "it is in downtime (by anna: new disks)");
        case.recovery.to = Some(id(2));
        assert!(case.decide().is_err(), "{kind:?}: naming a server does not override its downtime");
        case.recovery.to = None;
        if kind == RecoveryKind::Switchover {
            continue;
        }
        (3..=4).for_each(|n| case.downtime(n));
        assert_eq!(case.chosen(), id(2), "{kind:?}");
        assert!(case.reason_for(2).contains("as a last resort: it is in downtime"), "{}", case.reason_for(2));
        case.add_errant(2, 1);
        assert_eq!(case.chosen(), id(3), "it has the fewest drawbacks");
    }
}

/// A backup's lock on one replica must not block a failover while an equally complete replica is available.
#[test]
fn a_server_blocked_by_a_lock_is_a_last_resort() {
    let why = "writes would wait there for a lock";
    for kind in [RecoveryKind::Failover, RecoveryKind::Switchover] {
        let mut case = Case::with_kind(kind);
        case.set_rule(2, PromotionRule::Must);
        case.inputs.held_off.insert(id(2), why.into());
        assert_eq!(case.chosen(), id(3), "{kind:?}");
        assert!(case.reason_for(2).ends_with(why), "{}", case.reason_for(2));
        (3..=4).for_each(|n| drop(case.inputs.held_off.insert(id(n), why.into())));
        match kind {
            // A failover waits for the lock. A switchover is refused, and the old primary keeps taking
            // writes.
            RecoveryKind::Failover => assert_eq!(case.chosen(), id(2)),
            _ => assert!(case.decide().is_err()),
        }
        case.inputs.held_off.remove(&id(4));
        case.downtime(4);
        match kind {
            RecoveryKind::Failover => {
                assert_eq!(case.chosen(), id(4), "a server in downtime can take writes, a locked one cannot")
            }
            _ => assert!(case.decide().is_err(), "the current primary is kept"),
        }
    }
}

/// If such a server were promoted, the damage would go unnoticed: its replicas would report no error, and
/// lack all writes to the filtered databases.
#[test]
fn additional_binlog_filters_are_a_last_resort_that_no_switchover_takes() {
    let leaves_out = |case: &mut Case, n, what: &str| drop(case.inputs.unlogged.insert(id(n), what.into()));
    for kind in [RecoveryKind::Failover, RecoveryKind::Switchover] {
        let mut case = Case::with_kind(kind);
        case.set_rule(2, PromotionRule::Must);
        leaves_out(&mut case, 2, "binlog_do_db=shop");
        assert_eq!(case.chosen(), id(3), "{kind:?}");
        assert!(
            case.reason_for(2).contains("exclude databases (binlog_do_db=shop)"),
            "{}",
            case.reason_for(2)
        );
        (3..=4).for_each(|n| leaves_out(&mut case, n, "binlog_do_db=shop"));
        let is_refused = matches!(case.decide(), Err(Refusal::NoSafeCandidate { .. }));
        assert_eq!(is_refused, kind == RecoveryKind::Switchover, "{kind:?}");
        case.recovery.to = Some(id(2));
        assert_eq!(case.chosen(), id(2), "{kind:?}");
        assert!(case.reason_for(2).contains("as a last resort"), "{}", case.reason_for(2));
    }
    let mut case = Case::new();
    case.set_rule(2, PromotionRule::Must);
    (1..=2).for_each(|n| leaves_out(&mut case, n, "binlog_ignore_db=scratch"));
    assert_eq!(case.chosen(), id(2), "it logs what the old primary logged");
}

/// Excluding such a server would lose the transactions that only it received or, under semi-sync, prevent the
/// failover.
#[test]
fn a_server_in_downtime_that_is_the_most_up_to_date_is_a_donor_or_else_is_promoted() {
    let mut case = Case::new();
    case.downtime(3);
    case.set_applied(3, 12);
    case.add_errant(3, 1);
    assert_eq!((case.chosen(), case.chosen_donor()), (id(2), Some(id(3))));
}

/// A candidate cannot send its future replicas the transactions that it has purged.
#[test]
fn the_candidate_that_strands_fewer_replicas_is_preferred() {
    let mut case = Case::new();
    case.set_applied(4, 6);
    case.set_rule(2, PromotionRule::Prefer);
    case.facts(2).purged = Some(set(&format!("{PRIMARY}:1-8")));
    case.facts(3).purged = Some(set(&format!("{PRIMARY}:1-5")));
    assert_eq!(case.chosen(), id(3));
    assert_eq!(
        case.reason_for(2),
        "its binlogs lack transactions that db4:3306 would need to replicate from it"
    );
    case.facts(3).purged = Some(set(&format!("{PRIMARY}:1-7")));
    assert_eq!(case.chosen(), id(2), "both have the same drawback");
    assert!(
        case.reason_for(2).contains("its binlogs lack transactions that db4:3306"),
        "{}",
        case.reason_for(2)
    );
}

/// Transactions that db3 wrote as an earlier primary, and that the others have too, are not errant.
#[test]
fn own_transactions_that_other_servers_have_are_not_errant() {
    let mut case = Case::new();
    case.read(2..=4);
    case.set_rule(3, PromotionRule::Prefer);
    for n in 2..=4 {
        case.facts(n).executed = set(&format!("{PRIMARY}:1-10,{THIRD}:1-2"));
    }
    assert_eq!(case.chosen(), id(3));
}

#[test]
fn transactions_that_no_replica_received_are_reported_as_lost() {
    let mut case = Case::new();
    case.inputs.old_primary = Some(set(&format!("{PRIMARY}:1-12")));
    let decision = case.decide().unwrap();
    assert_eq!(decision.lost, set(&format!("{PRIMARY}:11-12")));
    assert_eq!(decision.must_hold, set(&format!("{PRIMARY}:1-10")));
    case.state.policy.allow_known_loss = false;
    assert_eq!(case.decide().unwrap_err().reason(), "POSSIBLE_DATA_LOSS");
    case.recovery.waived = vec![Waiver::Loss];
    assert_eq!(case.chosen(), id(2), "the operator waived the loss");
}

/// If only an incomplete server may be promoted, the transactions that it lacks are reported as lost.
#[test]
fn transactions_only_on_an_excluded_server_are_reported_as_lost() {
    let mut case = Case::new();
    case.set_applied(3, 12);
    case.channel(3).filtered = true;
    let decision = case.decide().unwrap();
    assert_eq!((decision.candidate.server, decision.lost), (id(2), set(&format!("{PRIMARY}:11-12"))));
}

#[test]
fn a_switchover_waits_for_all_that_the_fenced_primary_holds() {
    let mut case = Case::with_kind(RecoveryKind::Switchover);
    case.inputs.old_primary = Some(set(&format!("{PRIMARY}:1-12")));
    let decision = case.decide().unwrap();
    assert_eq!(decision.must_hold, set(&format!("{PRIMARY}:1-12")));
    assert!(decision.lost.is_empty());
    assert!(decision.siblings.iter().any(|s| s.target.server == id(1)), "the old primary becomes a replica");
}

#[test]
fn a_requested_candidate_is_promoted_or_refused_but_never_replaced() {
    let mut case = Case::with_kind(RecoveryKind::Forced);
    case.recovery.to = Some(id(4));
    assert_eq!(case.chosen(), id(4));
    case.set_applied(3, 11);
    assert_eq!((case.chosen(), case.chosen_donor()), (id(4), Some(id(3))));
    case.facts(3).purged = Some(set(&format!("{PRIMARY}:1-11")));
    assert!(case.decide().is_err(), "never silently replaced");
    assert_eq!(case.reason_for(4), "it was requested, but another server has transactions that it lacks");
}

#[test]
fn an_abandoned_candidate_is_not_chosen_again() {
    let mut case = Case::new();
    let why = "it did not apply in time".to_owned();
    case.recovery.passed_over = vec![PassedOver { server: id(2), why }];
    assert_eq!(case.chosen(), id(3));
    assert_eq!(case.reason_for(2), "it was chosen earlier and then abandoned: it did not apply in time");
}

/// A commit waited for k of n ackers. If k of them are unreachable, a write may exist only on those.
#[test]
fn semi_sync_demands_all_ackers_but_k_minus_one() {
    for (acks, unreached, safe) in [(1, 0, true), (1, 1, false), (2, 1, true), (2, 2, false)] {
        let mut case = Case::new();
        case.semi_sync(acks, &[2, 3, 4]);
        case.state.policy.on_too_few_ackers = TooFewAckers::PromoteUnprotected;
        for n in 0..unreached {
            case.inputs.facts.remove(&id(4 - n));
        }
        let decided = case.decide();
        assert_eq!(decided.is_ok(), safe, "k = {acks}, {unreached} unreached: {decided:?}");
        if let Err(refusal) = decided {
            assert_eq!(refusal.reason(), "POSSIBLE_DATA_LOSS");
            case.recovery.waived = vec![Waiver::Loss];
            assert_eq!(case.chosen(), id(2));
        }
    }
}

#[test]
fn an_acker_whose_set_shrank_counts_as_unreached() {
    let mut case = Case::new();
    case.semi_sync(1, &[2, 3]);
    case.set_watermark(3, 11);
    assert_eq!(case.decide().unwrap_err().reason(), "POSSIBLE_DATA_LOSS");
}

/// Regression test for simulation seed 2106587. Another server had run at the acker's address. The acker came
/// back and acknowledged writes that the others had not received, while the record still marked it as
/// changed.
#[test]
fn failover_is_refused_if_only_a_changed_acker_has_some_transactions() {
    let mut case = Case::new();
    case.semi_sync(1, &[2, 3, 4]);
    case.member(3).state = MemberState::Changed { what: "bound to a, now b".into() };
    assert!(case.decide().is_ok(), "it has no transactions that the others lack");
    case.set_applied(3, 12);
    let refusal = case.decide().unwrap_err().to_string();
    assert!(refusal.contains("db3:3306: only it has"), "{refusal}");
    case.recovery.waived = vec![Waiver::Loss];
    assert!(case.decide().is_ok(), "the operator waived the loss");
}

#[test]
fn a_restarted_acker_counts_as_unreachable_until_it_was_seen_caught_up() {
    let mut case = Case::new();
    case.semi_sync(1, &[2, 3]);
    case.facts(3).started_at_s = Some(5_000);
    let refusal = case.decide().unwrap_err();
    assert_eq!(refusal.reason(), "POSSIBLE_DATA_LOSS");
    assert!(refusal.to_string().contains("db3:3306: it has not been seen caught up"), "{refusal}");
    case.recovery.semi_sync = None;
    assert_eq!(case.chosen(), id(2), "without semi-sync nothing was promised");
    case.semi_sync(1, &[2, 3]);
    case.inputs.marks.get_mut(&id(3)).unwrap().caught_up.insert(5_000);
    assert_eq!(case.chosen(), id(2));
}

#[test]
fn under_semi_sync_only_a_complete_server_is_promoted() {
    let mut case = Case::new();
    case.semi_sync(1, &[2, 3, 4]);
    case.set_applied(3, 12);
    case.channel(3).filtered = true;
    let refusal = case.decide().unwrap_err();
    assert!(refusal.to_string().contains(&format!("db2:3306 lacks {PRIMARY}:11-12")), "{refusal}");
}

#[test]
fn only_replicas_in_service_are_repointed() {
    let mut case = Case::new();
    case.member(4).state = MemberState::Quarantined { errant: "x:1".into(), why: "returned".into() };
    let decision = case.decide().unwrap();
    let siblings: Vec<&ServerId> = decision.siblings.iter().map(|s| &s.target.server).collect();
    assert_eq!(siblings, [&id(3)]);
}
