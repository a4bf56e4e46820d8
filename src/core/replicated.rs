//! The replicated state: what the group has agreed on, and the commands that change it. `State::apply` is a pure,
//! total function; every node that applied the same entries holds the same state.

pub mod apply;
pub mod audit;
pub mod command;
pub mod observation;
pub mod operation;
pub mod query;
pub mod recovery;
pub mod state;

pub use self::{
    audit::{AuditEntry, EventKind},
    command::{Change, Command, Outcome},
    operation::{Agreement, Course, Deed, Job, Operation},
    recovery::{Decision, Ending, Kind, Phase, Recovery, StepRecord},
    state::State,
};
