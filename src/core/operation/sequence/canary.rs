//! Restarts the receiver of a canary replica, to test whether an unresponsive primary still accepts
//! connections (ADR 0005).

use super::{
    ActionFailure, ActionResult, FixedSequence, NextAction, STEP_TIMEOUT_MS, Sequence, SequenceContext,
};
use crate::{replicated::Change, step::Action, structure::CanaryCheck};
use quorate_model::server::ClusterId;

/// Timeout of the restart. The stop may be slow (2.0 s on MySQL while it connects to an unresponsive host),
/// but only this step waits for it.
const RESTART_TIMEOUT_MS: u64 = 10_000;

/// Returns the sequence that the leader runs right after committing its choice of a canary.
pub fn restart(cluster: ClusterId, witness: CanaryCheck) -> impl Sequence {
    Restart { cluster, witness, phase: Phase::Start }
}

/// Returns the sequence for a restart whose result is unknown. It kills earlier leaders' sessions, which
/// could still send a statement, and then starts the receiver.
pub fn settle(cluster: ClusterId, witness: CanaryCheck) -> impl Sequence {
    let start = Action::StartReceiver { channel: witness.channel.clone() };
    FixedSequence::new(vec![
        NextAction::run(&witness.target, Action::KillPredecessors, STEP_TIMEOUT_MS),
        NextAction::run(&witness.target, start, STEP_TIMEOUT_MS),
        settled(&cluster, &witness, "its IO thread is confirmed started".into()),
    ])
}

fn settled(cluster: &ClusterId, witness: &CanaryCheck, message: String) -> NextAction {
    NextAction::Commit(Change::SettleWitness { cluster: cluster.clone(), witness: witness.id, said: message })
}

struct Restart {
    cluster: ClusterId,
    witness: CanaryCheck,
    phase: Phase,
}

enum Phase {
    Start,
    Restarted,
    Settled,
}

impl Sequence for Restart {
    fn next(&mut self, last: ActionResult, _: &SequenceContext<'_>) -> Result<NextAction, String> {
        let Self { cluster, witness, phase } = self;
        let message = match (&phase, last) {
            (Phase::Start, _) => {
                *phase = Phase::Restarted;
                let restart = Action::RestartReceiver { channel: witness.channel.clone() };
                return Ok(NextAction::run(&witness.target, restart, RESTART_TIMEOUT_MS));
            }
            (Phase::Restarted, Ok(_)) => "its receiver was restarted".to_owned(),
            (Phase::Restarted, Err(ActionFailure { why, may_land: false })) => {
                format!("its IO thread was not restarted: {why}")
            }
            (Phase::Settled, Ok(_)) => return Ok(NextAction::Done(String::new())),
            // The restart stays unsettled in the log, and [`settle`] deals with it later.
            (_, Err(failure)) => return Err(failure.why),
        };
        *phase = Phase::Settled;
        Ok(settled(cluster, witness, message))
    }
}
