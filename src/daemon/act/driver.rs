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
use crate::base::{context::NodeContext, group::SYSTEM_USER};
use quorate_core::replicated::Change;

/// Commits what a fence has measured on an old primary. Without it, the data loss stays unknown.
pub(super) async fn record_reading(context: &NodeContext, change: Change) {
    if let Err(error) = context.group.submit(change, SYSTEM_USER, None).await {
        tracing::warn!(%error, "could not record which commits of the old primary were still waiting");
    }
}
