//! Tests which errant transactions may be adopted or removed, and that they do not spread.

use super::*;

#[test]
fn errant_gtids_are_not_removed_from_a_source_or_if_they_would_be_resent() {
    let mut cluster = samples::cluster(Flavor::MySql, 4);
    let mut facts = (1..=4).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    follow(&mut cluster, &mut facts, 3, 2);
    facts
        .values_mut()
        .skip(1)
        .for_each(|probed| probed.executed = samples::set(&format!("{}:1", samples::id(2))));
    let rebuilt = |n| {
        server_request::plan(
            &samples::state(),
            &ClusterTopology::new(&cluster, &facts),
            &samples::id(n),
            &ServerRequest::RebuildErrant,
        )
    };
    assert!(rebuilt(2).unwrap_err().to_string().contains("its replicas need its binlogs"));
    assert!(rebuilt(3).unwrap_err().to_string().contains("would send them again"));
    assert_eq!(rebuilt(4).unwrap().0.stages.len(), 1);
}

#[test]
fn no_replica_is_moved_below_an_errant_one_although_the_primary_is_down() {
    let cluster = samples::cluster(Flavor::MySql, 3);
    let mut facts: BTreeMap<_, _> =
        (2..=3).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
    facts.get_mut(&samples::id(2)).unwrap().executed.merge(&samples::set(&format!("{}:1", samples::id(2))));
    let topology = ClusterTopology::new(&cluster, &facts);
    let [source, replica] = [2, 3].map(|n| topology.entry(&samples::id(n)).unwrap());
    let why = crate::plan::arrange::rules::check_move(&topology, replica, source).unwrap_err();
    assert!(why.contains("would spread"), "{why}");
}

#[test]
fn lost_transactions_are_not_adopted_while_a_replica_in_service_may_have_them() {
    let lost = samples::set(&format!("{}:1", samples::id(2)));
    for (has_them, is_adopted) in [(Some(false), true), (Some(true), false), (None, false)] {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.members.get_mut(&samples::id(2)).unwrap().state =
            MemberState::Quarantined { errant: lost.to_string(), why: String::new() };
        let read = if has_them.is_some() { 1..=3 } else { 1..=2 };
        let mut facts: BTreeMap<_, _> =
            read.map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
        for n in [Some(2), (has_them == Some(true)).then_some(3)].into_iter().flatten() {
            facts.get_mut(&samples::id(n)).unwrap().executed.merge(&lost);
        }
        let topology = ClusterTopology::new(&cluster, &facts);
        let plan = errant::plan_adopt(&topology, topology.entry(&samples::id(2)).unwrap());
        assert_eq!(plan.is_ok_and(|jobs| !jobs.is_empty()), is_adopted, "{has_them:?}");
    }
}

#[test]
fn transactions_of_an_absent_primary_or_the_outside_source_are_not_adopted() {
    for (writer, is_fed, is_adopted) in
        [(2, true, true), (3, false, false), (9, false, true), (9, true, false)]
    {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.members.get_mut(&samples::id(3)).unwrap().state = MemberState::Replaced;
        let mut facts: BTreeMap<_, _> =
            (1..=2).map(|n| (samples::id(n), samples::facts(Flavor::MySql, n))).collect();
        facts.get_mut(&samples::id(2)).unwrap().executed =
            samples::set(&format!("{}:1", samples::id(writer)));
        let mut topology = ClusterTopology::new(&cluster, &facts);
        topology.is_fed = is_fed;
        let plan = errant::plan_adopt(&topology, topology.entry(&samples::id(2)).unwrap());
        assert_eq!(plan.is_ok_and(|jobs| !jobs.is_empty()), is_adopted, "{writer}");
    }
}
