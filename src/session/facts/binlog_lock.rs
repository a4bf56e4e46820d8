//! Keeps an inventory from hanging behind commits that do not complete.
//!
//! Such a commit holds the binlog's lock: on a hung or full disk, and on MariaDB while it waits for an acknowledgement. A
//! statement that needs the lock cannot be killed, and would cost the node the very session that shows the stall. A pool
//! soon leaves no room for another.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{FactsReader, ReadError, Reading, Scope};
use crate::{Link, dialect::Part};
use quorate_model::server::Flavor;

/// The parts of an inventory that need the binlog's lock. The events are reported together with the filters.
pub(super) const MAY_HANG: [Part; 3] = [Part::BinlogFilters, Part::Events, Part::Purged];

/// The pauses between the readings that look for a commit's end. The first one suffices on a healthy server.
const PAUSES_MS: [u64; 3] = [5, 40, 150];

/// Returns the sessions that may hold the lock. `None` stands for one that waits for an acknowledgement.
fn holders(Reading { facts, commits, .. }: &Reading) -> Vec<Option<u64>> {
    let awaits_ack = facts.identity.flavor == Flavor::MariaDb && facts.semi_sync.source_waiting > Some(0);
    let committing = commits.iter().flat_map(|queue| &queue.sessions).map(|session| Some(session.id));
    committing.chain(awaits_ack.then_some(None)).collect()
}

impl FactsReader {
    /// Returns whether a commit is under way, and none completes.
    pub(super) async fn may_find_binlog_locked(
        &mut self,
        session: &mut (dyn Link + 'static),
        deadline: Instant,
    ) -> Result<bool, ReadError> {
        let scope = Scope { commits: true, ..Scope::default() };
        let left = || deadline.saturating_duration_since(Instant::now());
        let first = self.read_scope(session, scope, left()).await?;
        let mut stuck = holders(&first);
        for pause_ms in PAUSES_MS {
            if stuck.is_empty() {
                break;
            }
            sleep(Duration::from_millis(pause_ms)).await;
            let next = self.read_scope(session, scope, left()).await?;
            let still = holders(&next);
            stuck.retain(|holder| still.contains(holder) && next.facts.executed == first.facts.executed);
        }
        Ok(!stuck.is_empty())
    }
}
