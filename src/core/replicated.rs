//! The replicated state: what the group has agreed on, and the commands that change it. `State::apply` is a
//! pure, total function; every node that applied the same entries holds the same state.

pub mod apply;
pub mod audit;
pub mod baselines;
pub mod breaker;
pub mod channels;
pub mod command;
pub mod divergence;
pub mod drain;
pub mod drill;
pub mod index;
pub mod lazy_redo;
pub mod loss;
pub mod observation;
pub mod operation;
pub mod prepared_xa;
pub mod problems;
pub mod query;
pub mod recovery;
pub mod relays;
pub mod reseed;
mod restored;
pub mod returns;
pub mod state;
mod unfinished;

pub use self::restored::SYSTEM_USER;
pub use self::{
    audit::{AuditEntry, EventKind},
    command::{Change, Command, Outcome},
    index::Changed,
    operation::{Agreement, Job, JobKind, Operation, OperationStatus},
    recovery::{Decision, Ending, Phase, Recovery, RecoveryKind, StepRecord},
    state::State,
};
