//! The settings under which a replica's binlog differs from its source's.

use quorate_model::facts::ServerFacts;

/// How a server applies what it receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ApplierSettings {
    /// MySQL's parallel applier logs transactions in any order.
    pub reorders_commits: bool,
    /// MariaDB's parallel applier lets GTID domains overtake each other, if its channel uses GTIDs.
    pub reorders_domains: bool,
    /// Changes that fail are ignored, so a transaction may be missing from the binlog.
    pub ignores_errors: bool,
    /// The binlog and the data still agree after a power failure.
    pub syncs_commits: bool,
}

impl ApplierSettings {
    /// Reads the settings from server variables, which have their newer names.
    pub fn from_variables(variables: &[(String, String)]) -> Self {
        let value =
            |wanted: &str| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str());
        let number = |name| value(name).and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
        Self {
            reorders_commits: number("replica_parallel_workers") > 1
                && value("replica_preserve_commit_order") == Some("OFF"),
            reorders_domains: number("replica_parallel_threads") > 1,
            syncs_commits: number("sync_binlog") == 1
                && matches!(number("innodb_flush_log_at_trx_commit"), 1 | 3),
            ignores_errors: value("replica_exec_mode") == Some("IDEMPOTENT")
                || value("replica_skip_errors").is_some_and(|errors| !["", "OFF"].contains(&errors)),
        }
    }
}

/// Returns why a replica must be matched through its relay log, if its binlog does not show what it has applied.
pub fn relay_log_reason(
    facts: &ServerFacts,
    settings: ApplierSettings,
    has_binlog_filters: bool,
) -> Option<&'static str> {
    let [channel] = &facts.channels[..] else { return None };
    let reasons = [
        (!facts.log_bin, "it writes no binlog"),
        (!facts.log_replica_updates, "its log_replica_updates is off"),
        (channel.filtered, "it has replication filters"),
        (has_binlog_filters, "it has binlog filters"),
        (settings.reorders_commits, "its replica_preserve_commit_order is off"),
    ];
    reasons.into_iter().find(|(applies, _)| *applies).map(|(_, why)| why)
}
