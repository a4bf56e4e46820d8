//! Finds the replicas without GTIDs that a failover may be unable to match with the new primary.

use super::{Issues, advice::Advice};
use crate::analysis::{
    applier::{ApplierSettings, relay_log_reason},
    members::server::ServerView,
};
use quorate_model::{
    access::{Access, MARKER_FOUND},
    facts::ServerFacts,
};

/// Why a replica that is behind the new primary may be left stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Risk {
    SeveralSources,
    NoMarkerFound,
    IgnoresErrors,
    /// Only its relay log can be matched, for this reason.
    RelayLogOnly(&'static str),
}

fn settings(access: Option<&Access>) -> ApplierSettings {
    access.map(|access| ApplierSettings::from_variables(&access.settings)).unwrap_or_default()
}

/// Returns the most serious risk of a replica, or `None` if it has none or uses GTIDs.
pub(crate) fn risk(facts: &ServerFacts, access: Option<&Access>) -> Option<Risk> {
    let has_binlog_filters = facts.routine.as_ref().is_some_and(|inventory| !inventory.unlogged.is_empty());
    match &facts.channels[..] {
        channels if channels.iter().all(|channel| channel.by_gtid) => None,
        [_, _, ..] => Some(Risk::SeveralSources),
        _ if access.is_none_or(|access| access.setting(MARKER_FOUND).is_none()) => Some(Risk::NoMarkerFound),
        _ => (relay_log_reason(facts, settings(access), has_binlog_filters).map(Risk::RelayLogOnly))
            .or(settings(access).ignores_errors.then_some(Risk::IgnoresErrors)),
    }
}

/// Returns how a server's binlog can have another order than its source's, with the variable and the value that
/// prevent it.
pub(crate) fn reordering(
    facts: &ServerFacts,
    access: Option<&Access>,
) -> Option<(&'static str, &'static str, &'static str)> {
    let ApplierSettings { reorders_commits, reorders_domains, .. } = settings(access);
    match facts.channels.first()? {
        _ if reorders_commits => Some(("transactions", "replica_preserve_commit_order", "ON")),
        channel if reorders_domains && channel.by_gtid => {
            Some(("transactions of different GTID domains", "slave_parallel_threads", "0"))
        }
        _ => None,
    }
}

fn risk_of(server: &ServerView<'_>) -> Option<Risk> {
    risk(server.facts.filter(|_| server.policy.failover_by_position && !server.is_primary)?, server.access)
}

/// Finds a replica that cannot be matched at all.
pub(super) fn unmatchable(server: &ServerView<'_>) -> Issues {
    let (why, fix) = match (risk_of(server), server.policy.binlog_marks_ms) {
        (Some(Risk::SeveralSources), _) => ("it has several sources", "let it replicate by GTID"),
        (Some(Risk::NoMarkerFound), 0) => {
            ("no Pseudo-GTID marker was found on it", "quorate policy set binlog_marks_ms=5000")
        }
        (Some(Risk::NoMarkerFound), _) => (
            "no Pseudo-GTID marker was found on it yet",
            "wait a few seconds; if that does not help, check that it replicates the schema `quorate`",
        ),
        _ => return Vec::new(),
    };
    vec![(format!("a failover leaves it stopped if it is behind, because {why}"), fix.to_owned())]
}

/// Finds the settings under which a match succeeds only at times.
pub(super) fn limits(server: &ServerView<'_>) -> Issues {
    let mut found = Vec::new();
    match risk_of(server) {
        Some(Risk::RelayLogOnly(why)) => found.push((
            format!(
                "{why}, so it is matched by its relay log. A failover leaves it stopped if it is behind and that has \
                 just been rotated"
            ),
            Advice::of(server).set("relay_log_purge", "OFF") + "; and purge its relay logs yourself",
        )),
        Some(Risk::IgnoresErrors) => found.push((
            "it ignores replication errors. A failover leaves it stopped if it is behind and has just ignored one"
                .to_owned(),
            format!(
                "in my.cnf: {}=STRICT and {}=OFF",
                Advice::of(server).variable("replica_exec_mode"),
                Advice::of(server).variable("replica_skip_errors")
            ),
        )),
        _ => {}
    }
    let facts = server.facts.filter(|_| server.policy.failover_by_position && !server.is_primary);
    if let Some((what, variable, value)) = facts.and_then(|facts| reordering(facts, server.access)) {
        found.push((
            format!(
                "its parallel applier can log {what} out of order. If it is promoted, a replica without GTIDs that is \
                 behind may be left stopped"
            ),
            format!("in my.cnf: {}={value}", Advice::of(server).variable(variable)),
        ));
    }
    found
}
