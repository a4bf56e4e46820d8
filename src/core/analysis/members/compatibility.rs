//! Problems with the compatibility of a server's replicas, which restrict failovers and moves.

use std::collections::BTreeSet;

use super::{MemberRow, server::ServerView};
use crate::analysis::{Class, Code, Repair, Severity};
use quorate_model::{facts::ServerFacts, server::Flavor};

pub(super) const ROWS: &[MemberRow] = &[
    MemberRow {
        code: Code::NoLoggingReplicas,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "no replica of the primary logs replicated transactions, so none can be a source",
        applies: |s| has_several_replicas(s) && logging_replicas(s).next().is_none(),
        says: |s| {
            format!(
                "none of the {} replicas of {} logs replicated transactions",
                s.followers.len(),
                s.title()
            )
        },
    },
    MemberRow {
        code: Code::NoReplicaByGtid,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "no replica of the primary uses GTIDs, so none can be moved to another source by GTID",
        applies: |s| {
            has_several_replicas(s)
                && !s.policy.failover_by_position
                && s.followers.iter().all(|(_, channel)| channel.is_some_and(|c| !c.by_gtid))
        },
        says: |s| {
            format!("all {} replicas of {} replicate by file and position", s.followers.len(), s.title())
        },
    },
    MemberRow {
        code: Code::DifferentBinlogFormats,
        class: Class::None,
        severity: Severity::Info,
        repair: Repair::Nothing,
        describes: "replicas use different binlog formats, so some cannot replicate from others",
        applies: |s| s.is_primary && formats(s).into_iter().filter(|used| *used).count() > 1,
        says: |s| {
            let used = FORMATS.iter().zip(formats(s)).filter(|(_, used)| *used).map(|(name, _)| *name);
            format!(
                "the replicas of {} use binlog formats {}",
                s.title(),
                used.collect::<Vec<_>>().join(" and ")
            )
        },
    },
    MemberRow {
        code: Code::DifferentSeries,
        class: Class::None,
        severity: Severity::Info,
        repair: Repair::Nothing,
        describes: "replicas run different major versions; an older one cannot replicate from a newer one",
        applies: |s| s.is_primary && major_versions(s).len() > 1,
        says: |s| {
            let all: Vec<String> =
                major_versions(s).iter().map(|(major, minor)| format!("{major}.{minor}")).collect();
            format!("the replicas of {} run versions {}", s.title(), all.join(" and "))
        },
    },
    MemberRow {
        code: Code::DifferentGtidModes,
        class: Class::None,
        severity: Severity::Warning,
        repair: Repair::Nothing,
        describes: "a server and its replicas differ in `gtid_mode`, so replication between them may fail",
        applies: |s| {
            let differs =
                |facts: &ServerFacts| s.followers.iter().any(|(below, _)| below.gtid_on != facts.gtid_on);
            s.facts.filter(|facts| facts.identity.flavor == Flavor::MySql).is_some_and(differs)
        },
        says: |s| {
            let on = s.facts.is_some_and(|facts| facts.gtid_on);
            let other = s.followers.iter().filter(|(below, _)| below.gtid_on != on).count();
            let (is, not) = if on { ("ON", "not ON") } else { ("not ON", "ON") };
            format!("gtid_mode is {is} on {}, but {not} on {other} of its replicas", s.title())
        },
    },
];

const FORMATS: [&str; 3] = ["STATEMENT", "MIXED", "ROW"];

/// Returns whether the server is the primary and more than one of its replicas responds.
fn has_several_replicas(s: &ServerView<'_>) -> bool {
    s.is_primary && !s.recovery_runs && s.followers.len() > 1
}

fn logging_replicas<'a>(s: &ServerView<'a>) -> impl Iterator<Item = &'a ServerFacts> {
    s.followers.iter().map(|(facts, _)| *facts).filter(|facts| facts.log_bin && facts.log_replica_updates)
}

/// Returns, for each of [`FORMATS`], whether a replica that logs replicated transactions uses it.
pub(super) fn formats(s: &ServerView<'_>) -> [bool; 3] {
    let used = |name: &str| {
        let is =
            |facts: &ServerFacts| facts.binlog_format.as_ref().is_some_and(|f| f.eq_ignore_ascii_case(name));
        logging_replicas(s).any(is)
    };
    FORMATS.map(used)
}

fn major_versions(s: &ServerView<'_>) -> BTreeSet<(u16, u16)> {
    logging_replicas(s)
        .filter(|facts| !facts.version.is_binlog_server())
        .map(|facts| (facts.version.number.0, facts.version.number.1))
        .collect()
}
