//! Semi-sync replication: acknowledgements, the timeout, and the release of waiting commits. A commit is in
//! the binlog before it waits (AFTER_SYNC), so a crash in between leaves it on the old source.

use quorate_model::server::Flavor;

use super::{
    server::SimServer,
    session::Wait,
    spec::{Config, SemiSyncSource},
};

/// The semi-sync state of a server, as source and as replica.
#[derive(Debug, Clone, Default)]
pub struct SemiSync {
    /// Source side switched on.
    pub source_enabled: bool,
    /// Whether the source side is active. It is off after a timeout, until a replica has caught up.
    pub source_on: bool,
    /// Source-side settings.
    pub source: SemiSyncSource,
    /// Replica side switched on.
    pub replica_enabled: bool,
    /// Replica side in effect.
    pub replica_on: bool,
}

impl SemiSync {
    /// Returns the state after a start with this configuration.
    pub fn configured(config: &Config) -> Self {
        let on = config.semi_sync_source.is_some();
        Self {
            source_enabled: on,
            source_on: on,
            source: config.semi_sync_source.unwrap_or_default(),
            replica_enabled: config.semi_sync_replica,
            replica_on: false,
        }
    }
}

impl SimServer {
    /// Returns whether no commit succeeds without an acknowledgement.
    pub fn holds_commits_indefinitely(&self) -> bool {
        self.semi.source_enabled && self.semi.source_on && self.semi.source.timeout_ms >= u64::from(u32::MAX)
    }

    /// Returns the number of connected semi-sync replicas.
    pub fn semi_sync_clients(&self) -> u32 {
        self.dumps.iter().filter(|dump| dump.semi_sync).count() as u32
    }

    /// Returns the number of waiting commits as the status variable shows it. MySQL counts only the first of
    /// a queue.
    pub fn waiting_commits(&self) -> u32 {
        let waiting =
            self.sessions.values().filter(|s| matches!(s.wait(), Some(Wait::Ack(..)))).count() as u32;
        match self.flavor() {
            Flavor::MySql => waiting.min(1),
            Flavor::MariaDb => waiting,
        }
    }

    /// Returns whether enough replicas have acknowledged everything up to and including this entry.
    pub(super) fn is_acknowledged(&self, index: usize) -> bool {
        let acks = self.dumps.iter().filter(|dump| dump.semi_sync && dump.acked > index).count();
        acks >= self.acks_needed()
    }

    fn acks_needed(&self) -> usize {
        match self.flavor() {
            Flavor::MySql => self.semi.source.wait_for.max(1) as usize,
            Flavor::MariaDb => 1,
        }
    }

    /// Enables or disables the source side. Disabling it reports success to every waiting client (measured on
    /// MySQL 9.7).
    pub(super) fn switch_semi_sync_source(&mut self, on: bool) {
        self.semi.source_enabled = on;
        self.semi.source_on = on;
        self.fall_back_if_too_few();
        self.facts_stale = true;
    }

    /// Falls back to asynchronous replication if too few replicas are connected and `wait_no_replica` is off.
    pub(super) fn fall_back_if_too_few(&mut self) {
        let few = (self.semi_sync_clients() as usize) < self.acks_needed();
        if self.semi.source_on && few && !self.semi.source.wait_no_replica {
            self.semi.source_on = false;
            self.facts_stale = true;
        }
    }

    /// Handles an acknowledgement. A source that fell back resumes semi-sync once enough replicas have its
    /// whole binlog.
    pub(super) fn acknowledged(&mut self, stream: u64, until: usize) {
        let Some(dump) = self.dumps.iter_mut().find(|dump| dump.stream == stream) else { return };
        dump.acked = dump.acked.max(until);
        let all = self.log.entries().len();
        if self.semi.source_enabled && !self.semi.source_on && all > 0 && self.is_acknowledged(all - 1) {
            self.semi.source_on = true;
            self.facts_stale = true;
        }
    }

    /// Falls back to asynchronous replication if a commit has timed out, which reports success to every
    /// waiting client.
    pub(super) fn semi_sync_times_out(&mut self, now_ms: u64) {
        let timeout = self.semi.source.timeout_ms;
        if !self.semi.source_on || timeout > now_ms {
            return;
        }
        let over = self.sessions.values().any(|session| {
            matches!(session.wait(), Some(Wait::Ack(_, since)) if since.saturating_add(timeout) <= now_ms)
        });
        if over {
            self.semi.source_on = false;
            self.facts_stale = true;
        }
    }
}
