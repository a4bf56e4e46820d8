//! Decides again within a failover, after its candidate or its ackers have failed.

use super::choose::{self, DecisionInputs, Setbacks};
use crate::replicated::{
    State,
    recovery::{Decision, PassedOver, Recovery},
};

/// Decides again from the same inputs without the current candidate, which is abandoned for the reason `why`.
/// Fails if no candidate is left, or if the next one would give weaker guarantees.
pub fn choose(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    why: &str,
) -> Result<Decision, String> {
    choose_after(state, recovery, inputs, &Setbacks::default(), why)
}

/// Like [`choose`], with what the recovery has learned since its inputs were read.
pub(crate) fn choose_after(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    setbacks: &Setbacks,
    why: &str,
) -> Result<Decision, String> {
    let before = recovery.decision.as_ref().ok_or("no candidate has been chosen yet")?;
    let mut without = recovery.clone();
    without.passed_over.push(PassedOver { server: before.candidate.server.clone(), why: why.to_owned() });
    let decision =
        choose::decide_after(state, &without, inputs, setbacks).map_err(|refusal| refusal.to_string())?;
    decision.check_no_further_loss(before, recovery.semi_sync.is_some())?;
    match inputs.held_off.get(&decision.candidate.server) {
        Some(why) => Err(format!("{}: {why}", decision.candidate.address)),
        None => Ok(decision),
    }
}

/// Returns the current decision with other ackers, or without semi-sync if too few are left and policy allows that.
pub(crate) fn with_other_ackers(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    setbacks: &Setbacks,
) -> Option<Decision> {
    let before = recovery.decision.as_ref()?;
    let again = choose::decide_after(state, recovery, inputs, setbacks).ok()?;
    let mut decision =
        Decision { semi_sync_acks: again.semi_sync_acks, unprotected: again.unprotected, ..before.clone() };
    // An acker that has failed may still connect, so it stays on record (P6).
    decision.ackers.extend(again.ackers.into_iter().filter(|acker| !before.ackers.contains(acker)));
    if decision.unprotected.is_some() {
        decision.ackers.clear();
    }
    let Decision { ackers, special, .. } = &mut decision;
    special.non_ackers.retain(|server| ackers.iter().all(|acker| acker.target.server != *server));
    (again.candidate == before.candidate && decision.changes_ackers_of(before)).then_some(decision)
}
