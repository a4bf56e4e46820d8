//! Semi-sync of a whole cluster, as jobs: first those who acknowledge, then the primary that waits for them; off the other way.

pub mod enough;

use super::{
    Plan,
    fleet::{Fleet, Seat},
};
use crate::{
    core::{
        refusal::Refusal,
        replicated::{Deed, Job},
        step::Chore,
        structure::{MemberState, desired::SemiSyncGoal},
    },
    model::server::Flavor,
};

/// Lets commits wait for `acks` acknowledgements, or for none.
pub fn plan(fleet: &Fleet<'_>, acks: u32) -> Result<Plan, Refusal> {
    let invalid = |why: String| Err(Refusal::Invalid(why));
    let name = fleet.cluster.name();
    let Some((primary, facts)) = fleet.cluster.primary_member().zip(fleet.primary()) else {
        return invalid(format!("the primary of {name} is not known, or does not answer"));
    };
    let replicas: Vec<&Seat<'_>> =
        fleet.replicas_of(&primary.server).filter(|seat| may_acknowledge(seat)).collect();
    if replicas.len() < acks as usize {
        let have = replicas.len();
        return invalid(format!(
            "commits on {} would wait for {acks} acknowledgements, and {have} replicas are there to give them",
            primary.address
        ));
    }
    if fleet.cluster.flavor == Flavor::MariaDb && acks > 1 {
        return invalid(format!("MariaDB waits for one acknowledgement and cannot wait for {acks}"));
    }
    let on = acks > 0;
    let switched = |seat: &&Seat<'_>| fleet.acknowledges(&seat.member.server) != on;
    let side = |seat: &Seat<'_>| {
        let chore = |on| Chore::Acknowledge { channel: seat.member.channel.clone(), on };
        Job {
            server: seat.member.server.clone(),
            deed: Deed::Tend { chore: chore(on), back: Some(chore(!on)) },
        }
    };
    let replicas: Vec<Job> = replicas.into_iter().filter(switched).map(side).collect();
    let semi = &facts.semi_sync;
    let now = if semi.source_enabled == Some(true) { semi.source_wait_for.unwrap_or(1) } else { 0 };
    let chore = Chore::WaitForAcks { acks };
    let deed = Deed::Tend { chore, back: Some(Chore::WaitForAcks { acks: now }) };
    let source = Job { server: primary.server.clone(), deed };
    // The job also records the request as the desired state, so it runs whenever that differs.
    let goal = if on { SemiSyncGoal::On { acks } } else { SemiSyncGoal::Off };
    let is_set = goal.is_met_by(semi) && !(on && semi.source_after_sync == Some(false));
    let is_desired =
        fleet.cluster.desired.semi_sync == goal || !on && fleet.cluster.desired.semi_sync.acks().is_none();
    let source = if is_set && is_desired { Vec::new() } else { vec![source] };
    let stages = if on { [replicas, source] } else { [source, replicas] };
    Ok(Plan { stages: stages.into_iter().filter(|jobs| !jobs.is_empty()).collect(), ..Plan::default() })
}

fn may_acknowledge(seat: &Seat<'_>) -> bool {
    seat.member.state == MemberState::Normal && seat.receives().is_some() && !seat.member.is_binlog_server()
}
