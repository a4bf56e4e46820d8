//! Failovers in which a replica must catch up first.

use super::Scenario;

pub const ALL: &[Scenario] = &[];
