//! Work on servers that goes one step after the other, each chosen by how the last one ended: a job of an operation, a rejoin, a
//! witness. Nothing of it outlives its leader: the next one begins it anew, and finds done what is done.

mod by_gtid;
mod by_position;
pub mod job;
pub mod rejoin;
#[cfg(test)]
mod tests;
pub mod witness;

use crate::{
    core::{
        replicated::{Change, State},
        step::{Action, Step, StepReport},
        structure::Target,
    },
    model::facts::ServerFacts,
};

/// Bound of one step, milliseconds.
const STEP_MS: u64 = 5_000;
/// Bound of pointing a server, its connection included.
const POINT_MS: u64 = 15_000;

/// Says what is done next.
pub trait Sequence: Send {
    /// `last`: how the turn before ended; an empty report before the first. An error ends it, in a sentence.
    fn next(&mut self, last: Ended, now: &Now<'_>) -> Result<Turn, String>;
}

/// What a sequence may look at.
pub struct Now<'a> {
    /// As it is applied here.
    pub state: &'a State,
    /// This node's milliseconds.
    pub ms: u64,
}

/// What the driver does for it.
#[derive(Debug, Clone, PartialEq)]
pub enum Turn {
    /// A step, within so many milliseconds.
    Run(Step, u64),
    /// An entry of the log.
    Commit(Change),
    /// Nothing, for so many milliseconds.
    Pause(u64),
    /// Nothing any more: what was done, in words.
    Done(String),
}

impl Turn {
    fn run(target: &Target, action: Action, within_ms: u64) -> Self {
        Self::Run(Step::new(target.clone(), action), within_ms)
    }

    fn read(target: &Target) -> Self {
        Self::run(target, Action::ReadFacts, STEP_MS)
    }

    /// For who needs to know only what a server holds and how it replicates.
    fn run_briefly(target: &Target, action: Action, within_ms: u64) -> Self {
        Self::Run(Step { brief: true, ..Step::new(target.clone(), action) }, within_ms)
    }

    fn read_briefly(target: &Target) -> Self {
        Self::run_briefly(target, Action::ReadFacts, STEP_MS)
    }
}

/// How a turn ended.
pub type Ended = Result<StepReport, NotDone>;

/// A turn that was not seen done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotDone {
    /// In a sentence.
    pub why: String,
    /// It may have changed something, or still may.
    pub may_land: bool,
}

impl From<NotDone> for String {
    fn from(not_done: NotDone) -> Self {
        not_done.why
    }
}

/// What the server said at the end of the last step.
fn facts(last: Ended) -> Result<ServerFacts, String> {
    last?.facts.map(|facts| *facts).ok_or_else(|| "the server gave no facts".to_owned())
}

/// Turns that are known beforehand; the first that fails ends them.
struct Listed {
    turns: std::vec::IntoIter<Turn>,
}

impl Listed {
    fn new(turns: Vec<Turn>) -> Self {
        Self { turns: turns.into_iter() }
    }
}

impl Sequence for Listed {
    fn next(&mut self, last: Ended, _: &Now<'_>) -> Result<Turn, String> {
        let report = last?;
        Ok(self.turns.next().unwrap_or(Turn::Done(report.note)))
    }
}
