//! Multi-step work on servers outside a promotion: a job of an operation, a rejoin, or the restart of a
//! receiver. Each step is chosen from the result of the previous one.
//!
//! A sequence's state is not replicated. A new leader starts it from the beginning and finds that some steps
//! are already done.

mod by_gtid;
mod by_position;
pub mod canary;
pub mod job;
pub mod reconnect;
pub mod rejoin;
pub mod run_end;
#[cfg(test)]
mod tests;

use crate::{
    replicated::{Change, State},
    step::{Action, Step, StepReport},
    structure::Target,
};
use quorate_model::facts::ServerFacts;

/// Default timeout of a step.
const STEP_TIMEOUT_MS: u64 = 5_000;
/// Timeout for pointing a server at a source, including the time that it takes to connect.
const POINT_TIMEOUT_MS: u64 = 15_000;

/// A state machine that tells the driver what to do next.
pub trait Sequence: Send {
    /// Returns the next action. `last` is the result of the previous one, or an empty report on the first
    /// call. An error ends the sequence with a human-readable reason.
    fn next(&mut self, last: ActionResult, now: &SequenceContext<'_>) -> Result<NextAction, String>;
}

/// Read-only data that the driver supplies to a sequence.
pub struct SequenceContext<'a> {
    /// The replicated state as applied on this node.
    pub state: &'a State,
    /// This node's monotonic time in milliseconds.
    pub ms: u64,
}

/// The next action that the driver takes for a sequence.
#[derive(Debug, Clone, PartialEq)]
pub enum NextAction {
    /// Run a step, with a timeout in milliseconds.
    Run(Step, u64),
    /// Commit a command to the Raft log.
    Commit(Change),
    /// Wait for this many milliseconds.
    Pause(u64),
    /// End the sequence successfully, with a human-readable summary.
    Done(String),
}

impl NextAction {
    fn run(target: &Target, action: Action, within_ms: u64) -> Self {
        Self::Run(Step::new(target.clone(), action), within_ms)
    }

    fn read(target: &Target) -> Self {
        Self::run(target, Action::ReadFacts, STEP_TIMEOUT_MS)
    }

    /// Runs a step that reads only the server's GTID sets and replication state (see [`Step::brief`]).
    fn run_briefly(target: &Target, action: Action, within_ms: u64) -> Self {
        Self::Run(Step { brief: true, ..Step::new(target.clone(), action) }, within_ms)
    }

    fn read_briefly(target: &Target) -> Self {
        Self::run_briefly(target, Action::ReadFacts, STEP_TIMEOUT_MS)
    }
}

/// The result of one action of a sequence.
pub type ActionResult = Result<StepReport, ActionFailure>;

/// An action that failed or whose result is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionFailure {
    /// The human-readable reason.
    pub why: String,
    /// Whether the action may have changed something, or still may.
    pub may_land: bool,
}

impl From<ActionFailure> for String {
    fn from(not_done: ActionFailure) -> Self {
        not_done.why
    }
}

/// Returns the facts that the server reported at the end of the last step.
fn facts(last: ActionResult) -> Result<ServerFacts, String> {
    last?.facts.map(|facts| *facts).ok_or_else(|| "the server did not report its state".to_owned())
}

/// A fixed list of actions, which stops at the first failure.
struct FixedSequence {
    actions: std::vec::IntoIter<NextAction>,
}

impl FixedSequence {
    fn new(actions: Vec<NextAction>) -> Self {
        Self { actions: actions.into_iter() }
    }
}

impl Sequence for FixedSequence {
    fn next(&mut self, last: ActionResult, _: &SequenceContext<'_>) -> Result<NextAction, String> {
        let report = last?;
        Ok(self.actions.next().unwrap_or(NextAction::Done(report.note)))
    }
}
