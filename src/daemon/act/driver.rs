//! Executes the steps that `core::operation` decides on, and issues their permits (P1).

mod isolated;
mod priority;
mod promotion;
pub mod proxies;
mod sequence;
mod temporary_tables;

pub use self::{
    isolated::demote,
    promotion::{RecoveryHandle, drive},
    sequence::{Driver, StepError},
};

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{RecoveryHandle as Driven, StepError as Hindered};
