//! Servers as they are found in production: restored from backups, with events, with few grants.

use super::Scenario;

pub const ALL: &[Scenario] = &[];
