//! Whether the version and settings of one server let it replicate from another. Moves, the choice of a candidate,
//! its donor and its ackers all use these rules.

use quorate_model::{facts::ServerFacts, server::Version};

/// Why a replica cannot replicate from a source. The subject of each sentence is the replica.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(super) enum Incompatibility {
    #[error("GTID is off on one of the two servers (gtid_mode)")]
    GtidMode,
    #[error("its binlog_format {replica} cannot log the new source's {of_source} events")]
    Format { replica: String, of_source: String },
    /// A server can replicate only from the same or an older major version (MySQL 8.4 manual, 19.5.2; MariaDB's
    /// replication compatibility table).
    #[error("it runs {replica}, an older major version than the new source's {of_source}")]
    OlderVersion { replica: Version, of_source: Version },
    #[error("the new source has replication filters and the replica has none, so it would miss transactions")]
    Filters,
    #[error("its channel is encrypted, and the new source offers no TLS")]
    Tls,
}

impl Incompatibility {
    /// Returns whether replication is certain to stop. An older version often goes on working, and so does
    /// a pair in which either server has the format `MIXED`.
    pub(crate) fn stops_replication(&self) -> bool {
        match self {
            Self::GtidMode | Self::Tls => true,
            Self::Format { replica, of_source } => {
                replica.eq_ignore_ascii_case("STATEMENT") && of_source.eq_ignore_ascii_case("ROW")
            }
            Self::OlderVersion { .. } | Self::Filters => false,
        }
    }
}

/// Checks that `replica` can replicate from `source`. What is certain to stop it is reported first.
pub(super) fn check(replica: &ServerFacts, source: &ServerFacts) -> Result<(), Incompatibility> {
    let by_gtid = !replica.channels.is_empty() && replica.channels.iter().all(|channel| channel.by_gtid);
    if replica.gtid_on != source.gtid_on || by_gtid && !source.gtid_on {
        return Err(Incompatibility::GtidMode);
    }
    if lacks_tls_for(replica, source) {
        return Err(Incompatibility::Tls);
    }
    // A server can log replicated events only if its format is at least as far right in this list as its
    // source's.
    let ranked_format = |facts: &ServerFacts| {
        let format = facts.binlog_format.clone()?;
        let rank =
            ["STATEMENT", "MIXED", "ROW"].iter().position(|name| name.eq_ignore_ascii_case(&format))?;
        Some((rank, format))
    };
    let format = ranked_format(replica)
        .zip(ranked_format(source))
        .filter(|((own, _), (of_source, _))| {
            replica.log_bin && replica.log_replica_updates && own < of_source
        })
        .map(|((_, replica), (_, of_source))| Incompatibility::Format { replica, of_source });
    if let Some(certain) = format.clone().filter(Incompatibility::stops_replication) {
        return Err(certain);
    }
    let major = |facts: &ServerFacts| (facts.version.number.0, facts.version.number.1);
    if major(replica) < major(source) && !replica.version.is_binlog_server() {
        let (replica, of_source) = (replica.version.clone(), source.version.clone());
        return Err(Incompatibility::OlderVersion { replica, of_source });
    }
    let is_filtered = |facts: &ServerFacts| facts.channels.iter().any(|channel| channel.filtered);
    let filters = (is_filtered(source) && !is_filtered(replica)).then_some(Incompatibility::Filters);
    format.or(filters).map_or(Ok(()), Err)
}

/// Returns whether `replica` could replicate from `source` only if its channel were weakened.
pub(super) fn lacks_tls_for(replica: &ServerFacts, source: &ServerFacts) -> bool {
    // Only one channel of a multi-source replica is moved, and the step refuses that itself.
    source.offers_tls == Some(false)
        && !replica.channels.is_empty()
        && replica.channels.iter().all(|it| it.needs_tls)
}

/// Returns why replication from `source` is certain to stop on `replica`, if it is.
pub(super) fn certain_failure(replica: &ServerFacts, source: &ServerFacts) -> Option<Incompatibility> {
    check(replica, source).err().filter(Incompatibility::stops_replication)
}
