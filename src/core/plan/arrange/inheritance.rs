//! What a replica loses when it stops replicating through a server: the filters that kept data from it, or a delay. No
//! automatic move may cost it either, and an operator's move says so in its plan.

use std::iter;

use super::{ClusterTopology, Edges};
use quorate_model::server::ServerId;

/// Returns what `replica` loses if the servers get the sources in `edges`, as a sentence.
pub(super) fn loss(topology: &ClusterTopology<'_>, edges: &Edges, replica: &ServerId) -> Option<String> {
    let state = topology.state?;
    let path = |edges: &Edges| -> Vec<ServerId> {
        let source_of = |server: &ServerId| edges.get(server).or(topology.source_of(server)).cloned();
        let above = iter::successors(source_of(replica), source_of).take(topology.len());
        above.take_while(|server| topology.cluster.primary.as_ref() != Some(server)).collect()
    };
    let relay = |server: &ServerId| state.relay(server, topology.entry(server).ok()?.facts);
    let (before, after, name) = (path(&Edges::new()), path(edges), topology.name(replica));
    for server in before.iter().filter(|server| !after.contains(server)) {
        let source = topology.name(server);
        match relay(server) {
            None => {
                return Some(format!(
                    "{name} replicates through {source}, whose filters and delay are not known"
                ));
            }
            Some(relay) if state.withholds((server, relay), replica) => {
                return Some(format!("{name} would receive the data that {source} filters out for it"));
            }
            Some(_) => {}
        }
    }
    let delay_s = |path: &[ServerId]| path.iter().filter_map(relay).map(|relay| relay.delay_s).sum::<u64>();
    let lost_s = delay_s(&before).saturating_sub(delay_s(&after));
    (lost_s > 0).then(|| format!("{name} would lose {lost_s} s of the delay that it has from its sources"))
}

/// Refuses a move that Quorate has chosen itself, if the replica would lose something.
pub(super) fn check(topology: &ClusterTopology<'_>, edges: &Edges, replica: &ServerId) -> Result<(), String> {
    let advice = || format!("To accept that, run `quorate move {} --below SOURCE`", topology.name(replica));
    loss(topology, edges, replica).map_or(Ok(()), |why| Err(format!("{why}. {}", advice())))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::{
        plan::{
            arrange::{MoveRequest, move_request, notes, orphans, plan},
            revoked,
        },
        replicated::relays::Relay,
        samples::{self, id},
    };
    use quorate_model::server::Flavor;

    #[test]
    fn only_an_operator_moves_a_replica_away_from_a_source_that_filters_or_delays() {
        let cases = [
            (Relay::default(), None),
            (Relay { has_replication_filters: true, ..Relay::default() }, Some("filters out")),
            (Relay { has_binlog_filters: true, ..Relay::default() }, Some("filters out")),
            (Relay { delay_s: 60, ..Relay::default() }, Some("lose 60 s")),
        ];
        for (relay, expected) in cases {
            let (mut state, cluster) = (samples::state(), samples::cluster(Flavor::MySql, 4));
            state.clusters.insert(cluster.id.clone(), cluster);
            state
                .clusters
                .values_mut()
                .for_each(|it| it.members.get_mut(&id(4)).unwrap().source = Some(id(3)));
            state.replica_record_mut(&id(3)).relay = Some(relay);
            let cluster = state.clusters.values().next().unwrap();
            let facts: BTreeMap<_, _> = [
                (id(1), samples::facts(Flavor::MySql, 1)),
                (id(2), samples::facts(Flavor::MySql, 2)),
                (id(4), samples::facts(Flavor::MySql, 4)),
            ]
            .into();
            let topology = ClusterTopology::new(cluster, &facts).with_state(&state);
            let names_loss = |texts: Vec<String>| match expected {
                Some(words) => texts.iter().any(|text| text.contains(words)),
                None => texts.is_empty(),
            };

            let repair = orphans::plan(&topology, &BTreeSet::from([id(3)]), |_| None);
            assert_eq!(repair.edges.is_empty(), expected.is_some(), "{repair:?}");
            assert!(names_loss(repair.left));
            let drain = move_request::edges(&state, &topology, &MoveRequest::Drain { servers: vec![id(3)] });
            assert!(names_loss(Vec::from_iter(drain.err().map(|it| it.to_string()))));
            let manual = plan(&topology, &Edges::from([(id(4), id(1))])).unwrap();
            assert!(names_loss(notes::for_plan(&topology, &manual)));
            let mut read = revoked::select(cluster, |server| *server == id(3));
            state.leave_below_relays(cluster, &mut read);
            assert_eq!(read.iter().any(|it| it.target.server == id(4)), expected.is_none());
        }
    }
}
