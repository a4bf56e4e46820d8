//! The one place for the past: converts what earlier releases have stored, and writes what release 0.5.0 can read
//! while a group may still be rolled back to it.
//!
//! No other code knows a feature level below [`OLDEST_LEVEL`], or reads a sentence to decide something.

pub(crate) mod clone_settings;
mod commands;
mod format5;
mod levels;
pub(crate) mod policy;
mod rules;
mod sentences;
pub mod step_end;
mod zeros;

pub use self::{
    commands::decode,
    format5::{Format5, Remnants, StateIn},
    levels::{OLDEST_LEVEL, Obstacle, next_level, obstacle},
    policy::FirstPart,
};
pub(crate) use self::{
    levels::{FIRST_LEVEL, convert_at_raise},
    rules::ApplyRule,
    sentences::subject_of_note,
    zeros::inherited_zeros,
};
