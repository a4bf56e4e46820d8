//! Keeps the last connection of a full server free.
//!
//! A server admits one privileged session beyond `max_connections`. When waiting commits have filled it, that is the
//! only way in for all nodes, so no session may stay or hang there.

use std::time::Duration;

use super::{FactsReader, parse};
use crate::{Link, SessionError, dialect::Part};
use quorate_model::facts::ServerFacts;

/// The parts of an inventory that wait for MariaDB's binlog lock, which a waiting commit holds. The events are
/// reported together with the filters.
pub(super) const NEED_THE_BINLOG: [Part; 3] = [Part::BinlogFilters, Part::Events, Part::Purged];

/// Returns whether the commits that wait for an acknowledgement may do so for long, or have filled the server.
pub(super) fn commits_are_stuck(facts: &ServerFacts) -> bool {
    let semi_sync = &facts.semi_sync;
    semi_sync.source_waiting > Some(0)
        && (semi_sync.source_clients == Some(0)
            || facts.connections.is_some_and(|(used, limit)| used >= limit))
}

impl FactsReader {
    /// Returns whether the server has more sessions than its limit, so that this new one occupies the reserved connection.
    pub async fn is_beyond_limit(
        &mut self,
        session: &mut (dyn Link + 'static),
        timeout: Duration,
    ) -> Result<bool, SessionError> {
        self.prepare(session, timeout).await?;
        let Some(profile) = self.profile().filter(|profile| !profile.version.is_binlog_server()) else {
            return Ok(false);
        };
        let mut parts = profile.statements(false);
        parts.retain(|(part, _)| matches!(part, Part::Variables | Part::Status));
        let sql: Vec<&str> = parts.iter().map(|(_, sql)| sql.as_str()).collect();
        let sets = session.run(&sql.join("; "), timeout).await?;
        let results = parse::PartResults::new(profile.flavor, &parts, &sets);
        Ok(parse::connections(&results).is_some_and(|(used, limit)| used > limit))
    }
}
