//! The settings that Quorate persists on the MySQL servers of a semi-sync cluster, so that they restart safely.

use serde::{Deserialize, Serialize};

/// The longest semi-sync timeout that both flavours accept (49 days).
pub const TIMEOUT_MAX_MS: u64 = 4_294_967_295;

/// What a server should start with, besides being read-only. `None` leaves a setting alone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootSettings {
    /// Whether the source side of semi-sync is enabled.
    pub source: Option<bool>,
    /// Whether the replica side of semi-sync is enabled.
    pub replica: Option<bool>,
    /// The number of acknowledgements that a commit waits for, without a time limit and before it becomes
    /// visible.
    pub acks: Option<u32>,
}

impl BootSettings {
    /// Returns each variable with its value, under the names that MySQL has used since 8.0.26.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let switch = |on: bool| if on { "ON" } else { "OFF" }.to_owned();
        let mut all = vec![("read_only", switch(true)), ("super_read_only", switch(true))];
        if let Some(acks) = self.acks {
            all.push(("rpl_semi_sync_source_timeout", TIMEOUT_MAX_MS.to_string()));
            all.push(("rpl_semi_sync_source_wait_no_replica", switch(true)));
            all.push(("rpl_semi_sync_source_wait_for_replica_count", acks.to_string()));
            all.push(("rpl_semi_sync_source_wait_point", "AFTER_SYNC".to_owned()));
        }
        all.extend(self.source.map(|on| ("rpl_semi_sync_source_enabled", switch(on))));
        all.extend(self.replica.map(|on| ("rpl_semi_sync_replica_enabled", switch(on))));
        all
    }
}
