//! Chooses a replacement for a candidate that does not apply its relay log in time, or cannot be made
//! writable.

use super::choose::{self, DecisionInputs};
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
    let before = recovery.decision.as_ref().ok_or("no candidate has been chosen yet")?;
    let mut without = recovery.clone();
    without.passed_over.push(PassedOver { server: before.candidate.server.clone(), why: why.to_owned() });
    let decision = choose::decide(state, &without, inputs).map_err(|refusal| refusal.to_string())?;
    decision.check_no_further_loss(before, recovery.semi_sync.is_some())?;
    match inputs.held_off.get(&decision.candidate.server) {
        Some(why) => Err(format!("{}: {why}", decision.candidate.address)),
        None => Ok(decision),
    }
}
