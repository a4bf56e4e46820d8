//! Restarts and maintenance after which the cluster must return to its desired state.

use super::Scenario;

pub const ALL: &[Scenario] = &[];
