//! Who replicates from whom, as it is wished: any set of edges becomes stages of jobs, or a refusal with its numbers.
//!
//! No state on the way has a ring (`way`), and each edge on it is one of now or one of the end: those of the end are judged here
//! ([`rules`]).

pub mod acks;
pub mod apart;
pub mod ask;
pub mod chores;
mod downtime;
mod errant;
pub mod fleet;
pub mod notes;
pub mod pair;
mod position;
mod purge;
pub mod rescue;
pub mod rules;
#[cfg(test)]
mod tests;
mod way;
pub mod wish;

use std::collections::{BTreeMap, BTreeSet};

use self::way::Way;
pub use self::{
    ask::Ask,
    chores::Want,
    fleet::{Fleet, Seat},
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job, command::StartOperation},
        structure::Cluster,
    },
    model::server::ServerId,
};

/// The wish: a server, and whom it is to replicate from. Who is not named stays.
pub type Edges = BTreeMap<ServerId, ServerId>;

/// What is to be done; nothing where all is as wished.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// The jobs; those of a stage are done side by side.
    pub stages: Vec<Vec<Job>>,
    /// Servers through which the moved ones will replicate, and that stay where they are.
    pub through: BTreeSet<ServerId>,
}

impl Plan {
    /// The operation that does all of it or nothing, and takes nobody out. `wish`: in words.
    pub fn into_operation(self, cluster: &Cluster, wish: String) -> StartOperation {
        StartOperation {
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            wish,
            stages: self.stages,
            through: self.through,
            drained: BTreeSet::new(),
            each: false,
            agreed: Vec::new(),
        }
    }
}

/// Plans a wish.
pub fn plan(fleet: &Fleet<'_>, wish: &Edges) -> Result<Plan, Refusal> {
    let way = Way::new(fleet, wish);
    let (mut plan, mut wrong) = (Plan::default(), Vec::new());
    for (server, to) in wish {
        let (seat, source) = (fleet.seat(server)?, fleet.seat(to)?);
        if seat.source == Some(to) {
            continue;
        }
        if let Err(why) = rules::may_follow_on(&way, seat, source) {
            wrong.push(why);
            continue;
        }
        let Some(stage) = way.stage_of(server) else {
            // Who only stands below a ring leaves it to those in it to say so.
            if way.above(server).any(|source| source == server) {
                let (server, to) = (fleet.name(server), fleet.name(to));
                wrong.push(format!(
                    "{server} cannot replicate from {to}, which would replicate from {server}"
                ));
            }
            continue;
        };
        if plan.stages.len() <= stage {
            plan.stages.resize(stage + 1, Vec::new());
        }
        plan.stages[stage].push(job(fleet, server, to)?);
        let needed = way.above(server).chain(position::guide(&way, seat, source));
        plan.through.extend(needed.filter(|other| way.stage_of(other).is_none()).cloned());
    }
    plan.through.extend(way.passed.iter().copied().filter(|other| way.stage_of(other).is_none()).cloned());
    if !wrong.is_empty() {
        return Err(Refusal::CannotFollow { each: wrong });
    }
    Ok(plan)
}

fn job(fleet: &Fleet<'_>, server: &ServerId, to: &ServerId) -> Result<Job, Refusal> {
    let seat = fleet.seat(server)?;
    // Who follows a source outside the cluster was refused.
    let from = seat.source.cloned();
    let deed = Deed::Follow { channel: seat.member.channel.clone(), from, to: to.clone() };
    Ok(Job { server: server.clone(), deed })
}
