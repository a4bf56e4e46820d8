//! Tests that only compute and have no deadlines: decisions, the replicated state, the manual and the source tree.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

mod analysis_cases;
mod answers;
mod borders;
mod docs;
mod released_log;
mod state_properties;
