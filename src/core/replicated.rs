//! The replicated state: what the group has agreed on, and the commands that change it. `State::apply` is a
//! pure, total function; every node that applied the same entries holds the same state.

pub mod apply;
pub mod audit;
pub mod breaker;
#[doc(hidden)]
pub mod channels;
pub mod command;
#[doc(hidden)]
pub mod drain;
pub mod drill;
#[doc(hidden)]
pub mod extension;
pub mod index;
#[doc(hidden)]
pub mod lazy_redo;
#[doc(hidden)]
pub mod loss;
pub mod observation;
pub mod operation;
#[doc(hidden)]
pub mod problems;
pub mod query;
pub mod recovery;
#[doc(hidden)]
pub mod relays;
pub mod reseed;
mod restored;
#[doc(hidden)]
pub mod returns;
pub mod state;
mod unfinished;

#[doc(hidden)]
pub use self::restored::SYSTEM_USER;
pub use self::{
    audit::{AuditEntry, EventKind},
    command::{Change, Command, Outcome},
    index::Changed,
    operation::{Agreement, Job, JobKind, Operation, OperationStatus},
    recovery::{Decision, Ending, Phase, Recovery, RecoveryKind, StepRecord},
    state::State,
};

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{JobKind as Deed, OperationStatus as Course, RecoveryKind as Kind};
#[doc(hidden)]
#[deprecated = "moved"]
pub use crate::{
    refusal::{self, Refusal},
    structure::{
        self as cluster, CanaryCheck as Witness, Cluster, Durability, Member, MemberState, Switch,
        rejoin_tasks::{self as orders, RejoinTask as StandingOrder, RejoinTaskStage as OrderStage},
    },
};
