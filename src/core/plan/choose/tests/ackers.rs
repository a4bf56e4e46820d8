//! Tests which replicas acknowledge the new primary's commits.

use super::*;
use crate::structure::retirement::RetirementCause;

/// Returns a case in which `db1` and `db2` are in one datacenter, and only `db3` and `db4` acknowledge, each from
/// a datacenter of its own.
fn across_datacenters(kind: RecoveryKind) -> Case {
    let mut case = Case::with_kind(kind);
    case.recovery.semi_sync = Some((1, vec![id(3), id(4)]));
    case.inputs.facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(false));
    let cluster = cluster_of(&mut case);
    cluster.desired.across_datacenters = true;
    cluster.desired.ackers = (1..=4).map(|n| (id(n), true)).collect();
    for (member, datacenter) in cluster.members.values_mut().zip(["a", "a", "b", "c"]) {
        member.datacenter = Some(datacenter.into());
    }
    case
}

fn cluster_of(case: &mut Case) -> &mut Cluster {
    case.state.clusters.values_mut().next().unwrap()
}

/// Promotes server `n`, and returns the numbers of the servers that are pointed at it with the replica side on.
fn acknowledging_after(case: &mut Case, n: u32) -> Vec<u32> {
    case.recovery.to = Some(id(n));
    let decision = decide(&case.state, &case.recovery, &case.inputs).unwrap();
    let siblings = decision.siblings.iter().map(|sibling| &sibling.target);
    let enabled = siblings.filter(|target| decision.replica_side_of(&target.server) == Some(true));
    enabled.map(|target| target.identity.server_id).collect()
}

#[test]
fn the_primarys_datacenter_can_be_lost_with_the_replica_in_it() {
    let mut case = across_datacenters(RecoveryKind::Failover);
    case.inputs.facts.remove(&id(2));
    assert_eq!(acknowledging_after(&mut case, 3), [4]);
}

#[test]
fn no_server_beside_the_new_primary_acknowledges() {
    assert_eq!(acknowledging_after(&mut across_datacenters(RecoveryKind::Switchover), 2), [3, 4]);
    assert_eq!(acknowledging_after(&mut across_datacenters(RecoveryKind::Switchover), 3), [1, 4]);
}

#[test]
fn a_failover_enables_a_healthy_replica_that_was_beside_the_old_primary() {
    for (is_applying, expected) in [(true, vec![2]), (false, vec![])] {
        let mut case = across_datacenters(RecoveryKind::Failover);
        cluster_of(&mut case).members.get_mut(&id(4)).unwrap().datacenter = Some("b".into());
        case.inputs.facts.get_mut(&id(2)).unwrap().channels[0].applier_running = is_applying;
        assert_eq!(acknowledging_after(&mut case, 3), expected);
    }
}

#[test]
fn a_replica_that_was_never_meant_to_acknowledge_is_the_last_resort() {
    let mut case = across_datacenters(RecoveryKind::Failover);
    case.state.policy.on_too_few_ackers = quorate_model::policy::TooFewAckers::Refuse;
    case.recovery.semi_sync = Some((1, vec![id(3)]));
    cluster_of(&mut case).desired.ackers.remove(&id(2));
    assert_eq!(acknowledging_after(&mut case, 3), [4]);
    cluster_of(&mut case).desired.ackers.insert(id(4), false);
    assert_eq!(acknowledging_after(&mut case, 3), [2]);
}

#[test]
fn a_drained_primary_does_not_acknowledge_unless_it_may_start_doing_so() {
    for (replica_side, expected) in [(Some(false), vec![4]), (None, vec![1, 4])] {
        let mut case = across_datacenters(RecoveryKind::Switchover);
        cluster_of(&mut case).starts.servers.entry(id(1)).or_default().replica_side = replica_side;
        case.state.downtimes.insert(id(1), Suspension { by: "t".into(), why: "t".into(), until_ms: 9 });
        assert_eq!(acknowledging_after(&mut case, 3), expected);
    }
}

#[test]
fn a_failover_past_a_silent_retired_replica_does_not_claim_that_nothing_was_lost() {
    for (cause, claim) in
        [(RetirementCause::Stopped, "no acknowledged"), (RetirementCause::Silent, "no data loss is known")]
    {
        let mut case = across_datacenters(RecoveryKind::Failover);
        case.inputs.facts.remove(&id(2));
        cluster_of(&mut case).retired.insert(id(2), cause);
        case.recovery.decision = decide(&case.state, &case.recovery, &case.inputs).ok();
        let summary = case.recovery.loss_summary().unwrap();
        assert!(summary.starts_with(claim), "{summary}");
    }
}

#[test]
fn policy_decides_whether_to_promote_with_too_few_ackers() {
    let mut case = Case::new();
    case.semi_sync(2, &[2, 3]);
    case.state.policy.on_too_few_ackers = TooFewAckers::Refuse;
    assert_eq!(case.decide().unwrap_err().reason(), "TOO_FEW_ACKERS");
    case.state.policy.on_too_few_ackers = TooFewAckers::PromoteUnprotected;
    let decision = case.decide().unwrap();
    assert_eq!((decision.semi_sync_acks, decision.ackers.len()), (None, 0));
    assert!(decision.unprotected.unwrap().contains("db2:3306 would have 1 semi-sync replica."));
}

#[test]
fn a_promotion_does_not_depend_on_an_acker_that_cannot_be_repointed() {
    let mut case = Case::mariadb([(2, "0-1-10", "0-1-10"), (3, "0-1-9", "0-1-10"), (4, "0-1-10", "0-1-10")]);
    case.inputs.old_primary = Some(maria("0-1-10"));
    case.semi_sync(1, &[2, 3]);
    case.state.policy.on_too_few_ackers = TooFewAckers::Refuse;
    case.recovery.to = Some(id(2));
    assert_eq!(case.decide().unwrap().ackers[0].target.server, id(3));
    let channel = &mut case.facts(3).channels[0];
    (channel.applier_running, channel.applier_error) = (false, Some((1062, "Duplicate entry".into())));
    for kind in [RecoveryKind::Failover, RecoveryKind::Switchover] {
        case.recovery.kind = kind;
        assert_eq!(case.decide().unwrap_err().reason(), "TOO_FEW_ACKERS", "{kind:?}");
    }
}

#[test]
fn what_fewer_ackers_have_than_a_commit_waits_for_does_not_block_the_failover() {
    for (ahead, unreached, is_safe) in
        [(&[3][..], None, true), (&[3, 4], None, false), (&[3], Some(4), false)]
    {
        let mut case = Case::new();
        case.semi_sync(2, &[2, 3, 4]);
        for &n in ahead {
            case.set_applied(n, 12);
            case.channel(n).filtered = true;
        }
        case.inputs.facts.retain(|server, _| Some(server) != unreached.map(id).as_ref());
        let left = case.decide().ok().map(|decision| decision.special.ahead);
        assert_eq!(left, is_safe.then(|| vec![id(3)]), "{ahead:?} {unreached:?}");
    }
}

#[test]
fn a_failover_enables_a_replica_that_was_added_later_unless_an_operator_has_switched_it_off() {
    for (wanted, expected) in [(None, vec![3]), (Some(false), vec![])] {
        let mut case = Case::new();
        case.state.policy.semi_sync_ackers = Ackers::Exact;
        case.semi_sync(1, &[2]);
        case.inputs.facts.remove(&id(4));
        case.facts(3).semi_sync.replica_enabled = Some(false);
        cluster_of(&mut case).desired.ackers.extend(wanted.map(|wanted| (id(3), wanted)));
        assert_eq!(acknowledging_after(&mut case, 2), expected);
    }
}

#[test]
fn a_silent_replica_that_starts_acknowledging_counts_as_an_acker() {
    for (replica_side, is_read, is_retired, is_promoted) in [
        (Some(true), false, false, false),
        (Some(true), true, false, true),
        (Some(true), false, true, true),
        (Some(false), false, false, true),
    ] {
        let mut case = Case::new();
        case.read(2..=4);
        case.semi_sync(1, &[2, 3]);
        case.inputs.facts.retain(|server, _| is_read || *server != id(4));
        let cluster = cluster_of(&mut case);
        cluster.starts.servers.entry(id(4)).or_default().replica_side = replica_side;
        cluster.retired.extend(is_retired.then(|| (id(4), RetirementCause::Silent)));
        let decided = case.decide();
        assert_eq!(decided.is_ok(), is_promoted, "{replica_side:?} {is_read} {is_retired}: {decided:?}");
    }
}
