//! Commits and replicas that stall while the servers still answer.

use super::Scenario;

pub const ALL: &[Scenario] = &[];
