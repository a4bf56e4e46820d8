//! From what a person wishes to the operation that does it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Ask, Fleet, Plan, Want, acks, acks::enough, apart, ask, chores, notes, plan};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Operation, State, command::StartOperation},
        structure::Cluster,
    },
    model::{
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
};

/// A wish with its names resolved.
#[derive(Debug, Clone, PartialEq)]
pub enum Wish {
    /// Who is to follow whom.
    Edges(Ask),
    /// What one server is to do.
    Tend(ServerId, Want),
    /// Who is to follow nobody.
    Detach(Vec<ServerId>),
    /// How many acknowledgements a commit is to wait for.
    SemiSync(u32),
}

/// What the servers of a cluster said for one wish. One that is silent is waited for, and much can happen meanwhile.
#[derive(Debug, Clone)]
pub struct Reading {
    /// Whose servers.
    pub cluster: ClusterId,
    /// Primary epoch before they were asked.
    epoch: u64,
    /// Structure generation before they were asked.
    generation: u64,
    /// Log time before they were asked. The facts may predate an operation that ended later.
    pub since_ms: u64,
    /// Of those that answered.
    pub facts: BTreeMap<ServerId, ServerFacts>,
}

impl Reading {
    /// Before anybody is asked.
    pub fn begin(cluster: &Cluster) -> Self {
        let Cluster { id, epoch, generation, .. } = cluster;
        Self {
            cluster: id.clone(),
            epoch: *epoch,
            generation: *generation,
            since_ms: u64::MAX,
            facts: BTreeMap::new(),
        }
    }

    /// Returns the cluster's operations that ended while the servers were being read.
    pub fn overtaken_by<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a Operation> {
        let ended_since =
            |operation: &&Operation| operation.ended_ms.is_some_and(|at_ms| at_ms > self.since_ms);
        state.operations.values().filter(|operation| operation.cluster == self.cluster).filter(ended_since)
    }

    fn fleet<'a>(&'a self, state: &'a State) -> Result<Fleet<'a>, Refusal> {
        let cluster = state.find_cluster(&self.cluster.0)?;
        if cluster.epoch != self.epoch {
            return Err(Refusal::Outdated {
                what: "primary epoch".into(),
                then: self.epoch,
                now: cluster.epoch,
            });
        }
        let mut fleet = Fleet::new(cluster, &self.facts).by(state);
        fleet.in_work.extend(self.overtaken_by(state).flat_map(Operation::holds));
        // A record that changed meanwhile may be newer than their words.
        Ok(if cluster.generation == self.generation { fleet.as_they_say() } else { fleet })
    }
}

/// The operation, and what should be known of it beforehand. It has no stages where all is as wished.
pub fn start(
    state: &State,
    reading: &Reading,
    wish: &Wish,
) -> Result<(StartOperation, Vec<String>), Refusal> {
    let fleet = reading.fleet(state)?;
    let drained = match wish {
        Wish::Edges(Ask::Drain { servers }) => servers.as_slice(),
        _ => &[],
    };
    if fleet.cluster.primary.as_ref().is_some_and(|primary| drained.contains(primary)) {
        // The primary itself cannot be drained. The client asks anyway, to learn before its switchover whether enough ackers stay.
        enough::check(state, &fleet, &mut Plan::default(), drained)?;
    }
    let (mut plan, words) = planned(state, &fleet, wish)?;
    match wish {
        Wish::SemiSync(acks) => enough::check_raise(state, &fleet, &mut plan, *acks)?,
        _ => enough::check(state, &fleet, &mut plan, drained)?,
    }
    if let Wish::Edges(Ask::Return { servers }) = wish {
        enough::restore(state, &fleet, &mut plan, servers);
    }
    let drained: BTreeSet<ServerId> = drained.iter().cloned().collect();
    let notes = notes::of(&fleet, &plan);
    Ok((StartOperation { drained, ..plan.into_operation(fleet.cluster, words) }, notes))
}

fn planned(state: &State, fleet: &Fleet<'_>, wish: &Wish) -> Result<(Plan, String), Refusal> {
    Ok(match wish {
        Wish::Edges(ask) => {
            let (edges, words) = ask::edges(state, fleet, ask)?;
            (plan(fleet, &edges)?, words)
        }
        Wish::Tend(server, want) => chores::plan(state, fleet, server, want)?,
        Wish::Detach(servers) => {
            (apart::plan(fleet, servers)?, format!("detach {}", ask::names(fleet, servers)))
        }
        Wish::SemiSync(0) => (acks::plan(fleet, 0)?, "switch semi-sync off".to_owned()),
        Wish::SemiSync(acks) => {
            (acks::plan(fleet, *acks)?, format!("semi-sync with {acks} acknowledgements"))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::samples::{self, id},
        model::server::Flavor,
    };

    /// Servers 2 to 4 said that they follow the primary; then `meanwhile` happened to the record.
    fn wished(meanwhile: fn(&mut Cluster)) -> Result<usize, Refusal> {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        let facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
        let reading = Reading { facts, ..Reading::begin(&cluster) };
        meanwhile(&mut cluster);
        let state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..State::default() };
        let wish = Wish::Edges(Ask::Below { servers: vec![id(3)], target: id(2) });
        Ok(start(&state, &reading, &wish)?.0.stages.len())
    }

    #[test]
    fn words_from_before_a_change_of_the_record_do_not_overrule_it() {
        fn moved(cluster: &mut Cluster) {
            cluster.members.get_mut(&id(3)).unwrap().source = Some(id(2));
        }
        assert_eq!(wished(moved), Ok(1), "the record is old: it was moved back by hand");
        let since = wished(|cluster| {
            moved(cluster);
            cluster.generation += 1;
        });
        assert_eq!(since, Ok(0), "it was moved while they were asked");
        assert!(matches!(wished(|cluster| cluster.epoch += 1), Err(Refusal::Outdated { .. })));
    }
}
