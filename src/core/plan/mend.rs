//! What is done by itself about servers that live and are not as they should be: the jobs, and the wish in words. Nothing where it is
//! better left to people.

use super::arrange::{
    Fleet,
    acks::enough::{Connected, acknowledge, is_dependable},
};
use crate::{
    core::{
        analysis::{Code, ailing},
        replicated::{Deed, Job, Operation, State},
        step::Chore,
        structure::Member,
    },
    model::{facts::ServerFacts, policy::Ackers},
};

/// The jobs, side by side, and what they are for.
pub fn plan(state: &State, fleet: &Fleet<'_>, code: Code) -> Option<(Vec<Job>, String)> {
    let (primary, facts) = fleet.cluster.primary_member().zip(fleet.primary())?;
    let name = &primary.address;
    let (jobs, wish) = match code {
        Code::LockedSemiSyncPrimary | Code::PrimaryWithTooFewAckers => {
            let wish = format!("commits on {name} lack acknowledgements: let further replicas give them");
            (more_ackers(state, fleet, facts), wish)
        }
        Code::PrimaryWithTooManyAckers => {
            let wish = format!(
                "commits on {name} wait for fewer acknowledgements than are given: no more than those"
            );
            (fewer_ackers(state, fleet, facts), wish)
        }
        Code::ReadOnlyPrimary => {
            let wish = format!("{name} refuses writes, and nobody asked it to: open it");
            (opened(state, fleet, primary, facts), wish)
        }
        _ => return None,
    };
    (!jobs.is_empty()).then_some((jobs, wish))
}

/// Returns the jobs that switch on as many replicas as are missing. The primary keeps counting a frozen acker, so the
/// replicas' own answers are counted as well.
fn more_ackers(state: &State, fleet: &Fleet<'_>, facts: &ServerFacts) -> Vec<Job> {
    let semi = &facts.semi_sync;
    let (Some(acks), Some(clients)) = (semi.source_wait_for, semi.source_clients) else { return Vec::new() };
    let Connected { acknowledging, silent } = Connected::of(state, fleet);
    let missing = (acks as usize).saturating_sub(acknowledging.len().min(clients as usize));
    let spare = silent.into_iter().filter(|seat| seat.member.channels <= 1);
    spare.take(missing).map(|seat| acknowledge(seat, true)).collect()
}

/// Returns the jobs that switch the least preferred ackers off.
fn fewer_ackers(state: &State, fleet: &Fleet<'_>, facts: &ServerFacts) -> Vec<Job> {
    let policy = state.policy_of(&fleet.cluster.id).semi_sync_ackers;
    let (Some(acks), Ackers::Exact) = (facts.semi_sync.source_wait_for, policy) else { return Vec::new() };
    let all = Connected::of(state, fleet).acknowledging;
    let Some((kept, surplus)) = all.split_at_checked(acks as usize) else { return Vec::new() };
    // An operation that has just switched an acker on may be about to take another away.
    let is_safe = kept.iter().all(|seat| is_dependable(state, fleet, seat)) && fleet.in_work.is_empty();
    surplus
        .iter()
        .filter(|seat| is_safe && seat.member.channels <= 1)
        .map(|seat| acknowledge(seat, false))
        .collect()
}

/// Not where a person closed it, others take writes or hold what it lost of its own, or somebody was not asked.
fn opened(state: &State, fleet: &Fleet<'_>, primary: &Member, facts: &ServerFacts) -> Vec<Job> {
    let others = || fleet.cluster.members.keys().filter(|server| **server != primary.server);
    let harmless = |server| {
        let other = fleet.seat(server).ok().and_then(|seat| seat.facts);
        other.is_some_and(|other| {
            let of_primary = other.in_hand().written_by(&primary.identity);
            !other.writable() && facts.executed.contains(&of_primary)
        })
    };
    let may = ailing::opens(state.policy_of(&fleet.cluster.id))
        && state.order_of(&primary.server).is_none()
        && !was_closed_by_people(state, primary)
        && others().all(harmless);
    let open = Chore::ReadOnly { on: false };
    let job = Job { server: primary.server.clone(), deed: Deed::Tend { chore: open, back: None } };
    if may { vec![job] } else { Vec::new() }
}

/// `quorate read-only on` was the last word on it.
fn was_closed_by_people(state: &State, primary: &Member) -> bool {
    let switched = |operation: &Operation| {
        operation.stages.iter().flatten().find_map(|job| match &job.deed {
            Deed::Tend { chore: Chore::ReadOnly { on }, .. } if job.server == primary.server => Some(*on),
            _ => None,
        })
    };
    state.operations.values().rev().find_map(switched) == Some(true)
}
