//! Restarts the receiver of a canary replica, to test whether an unresponsive primary still accepts
//! connections (ADR 0005).

use super::{ActionFailure, ActionResult, NextAction, STEP_TIMEOUT_MS, Sequence, SequenceContext};
use crate::{
    replicated::Change,
    step::{Action, StepReport},
    structure::CanaryCheck,
};
use quorate_model::{facts::Receiver, server::ClusterId};

/// Timeout of the restart. The stop may be slow (2.0 s on MySQL while it connects to an unresponsive host),
/// but only this step waits for it.
pub(crate) const RESTART_TIMEOUT_MS: u64 = 10_000;

/// Returns the sequence that the leader runs right after committing its choice of a canary.
pub fn restart(cluster: ClusterId, canary: CanaryCheck) -> impl Sequence {
    Restart { cluster, canary, phase: Phase::Start }
}

/// Returns the sequence for a restart whose result is unknown. It kills earlier leaders' sessions, which
/// could still send a statement, and then starts the receiver. If the primary is still silent and the receiver still
/// connected, the restart never happened, and is made now.
pub fn settle(cluster: ClusterId, canary: CanaryCheck) -> impl Sequence {
    Restart { cluster, canary, phase: Phase::Interrupted }
}

fn settled(cluster: &ClusterId, canary: &CanaryCheck, message: String) -> NextAction {
    NextAction::Commit(Change::SettleCanary { cluster: cluster.clone(), canary: canary.id, said: message })
}

struct Restart {
    cluster: ClusterId,
    canary: CanaryCheck,
    phase: Phase,
}

enum Phase {
    Interrupted,
    Cleared,
    Started,
    Start,
    Restarted,
    Settled,
}

impl Sequence for Restart {
    fn next(&mut self, last: ActionResult, _: &SequenceContext<'_>) -> Result<NextAction, String> {
        let Self { cluster, canary, phase } = self;
        let is_untested = |report: &StepReport| {
            let channel = report.facts.as_ref().and_then(|facts| facts.channel(&canary.channel));
            !canary.answered && channel.is_some_and(|channel| channel.receiver == Receiver::Running)
        };
        let message = match (&phase, last) {
            (Phase::Interrupted, _) => {
                *phase = Phase::Cleared;
                return Ok(NextAction::run(&canary.target, Action::KillPredecessors, STEP_TIMEOUT_MS));
            }
            (Phase::Cleared, Ok(_)) => {
                *phase = Phase::Started;
                let start = Action::StartReceiver { channel: canary.channel.clone() };
                return Ok(NextAction::run(&canary.target, start, STEP_TIMEOUT_MS));
            }
            (Phase::Started, Ok(report)) if !is_untested(&report) => {
                "its IO thread is confirmed started".to_owned()
            }
            (Phase::Start, _) | (Phase::Started, Ok(_)) => {
                *phase = Phase::Restarted;
                let restart = Action::RestartReceiver { channel: canary.channel.clone() };
                return Ok(NextAction::run(&canary.target, restart, RESTART_TIMEOUT_MS));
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
        Ok(settled(cluster, canary, message))
    }
}
