//! Finds status queries of Quorate's account that hang on a server.

use std::time::Duration;

use super::Executor;
use quorate_model::address::Address;
use quorate_session::Purpose;

/// Finds a hung `SHOW` in any session of this account, whichever node opened it.
const FIND_HUNG_READ_SQL: &str = "SELECT ID FROM information_schema.PROCESSLIST WHERE USER=SUBSTRING_INDEX(USER(),'@',1) \
    AND COMMAND IN ('Query','Killed') AND TIME>=2 AND INFO LIKE 'SHOW %' LIMIT 1";

impl Executor {
    /// Returns whether a `SHOW` statement of this account hangs on the server. Another one would most likely
    /// hang as well, and stay there after its client has given up.
    pub async fn has_hung_reads(&self, address: &Address, within: Duration) -> bool {
        let Ok(mut session) = self.options().connect(address, Purpose::Probe).await else {
            return false;
        };
        let sets = session.run(FIND_HUNG_READ_SQL, within).await.unwrap_or_default();
        session.close().await;
        sets.first().is_some_and(|set| set.first().is_some())
    }
}
