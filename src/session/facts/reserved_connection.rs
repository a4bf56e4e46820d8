//! Keeps the last connection of a full server free.
//!
//! A server admits one privileged session beyond `max_connections`. When waiting commits have filled it, that is the
//! only way in for all nodes, so no session may stay or hang there.

use std::time::Duration;

use super::{FactsReader, parse};
use crate::{Link, SessionError, dialect::Part};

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
