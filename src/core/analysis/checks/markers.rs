//! Names the replicas without GTIDs that are outside the scope of matching (`analysis::position_scope`), and what the markers
//! themselves cost.

use super::{Issues, advice::Advice};
use crate::analysis::{
    members::server::ServerView,
    position_scope::{self, Unmet},
};
use quorate_model::server::Flavor;

fn unmet(server: &ServerView<'_>) -> Vec<Unmet> {
    let is_matched = server.policy.failover_by_position || server.policy.binlog_marks_ms > 0;
    let facts = server.facts.filter(|_| is_matched && !server.is_primary);
    facts.map(|facts| position_scope::unmet_by(facts, server.access)).unwrap_or_default()
}

/// Finds a replica that a failover cannot match at all.
pub(super) fn unmatchable(server: &ServerView<'_>) -> Issues {
    let issue = |unmet: Unmet| {
        let fix = match (unmet, server.policy.binlog_marks_ms) {
            (Unmet::SeveralSources, _) => "let it replicate by GTID",
            (Unmet::NoMarker, 0) => "quorate policy set binlog_marks_ms=5000",
            (Unmet::NoMarker, _) => {
                "wait a few seconds; if that does not help, check that it replicates the schema `quorate`"
            }
            _ => return None,
        };
        Some((format!("a failover leaves it stopped if it is behind, because {unmet}"), fix.to_owned()))
    };
    unmet(server).into_iter().filter(|_| server.policy.failover_by_position).filter_map(issue).collect()
}

/// Finds the settings under which a match succeeds only at times.
pub(super) fn limits(server: &ServerView<'_>) -> Issues {
    let advice = Advice::of(server);
    let is_on = |name| server.access.and_then(|access| access.setting(name)) == Some("ON");
    let issue = |unmet: Unmet| {
        let (when, fix) = match unmet {
            Unmet::SeveralSources | Unmet::NoMarker => return None,
            Unmet::LongDelay(_) => (
                "It is left stopped if its source dies",
                "raise max_binlog_size on every server, shorten the delay, or let it replicate by GTID"
                    .to_owned(),
            ),
            Unmet::IgnoresErrors => (
                "A failover leaves it stopped if it is behind and has just ignored one",
                format!(
                    "in my.cnf: {}=STRICT and {}=OFF",
                    advice.variable("replica_exec_mode"),
                    advice.variable("replica_skip_errors")
                ),
            ),
            Unmet::RelayLogOnly(_) => (
                match is_on("relay_log_recovery") {
                    true => {
                        "A failover leaves it stopped if it is behind and that has just been rotated, or discarded by a \
                             restart (relay_log_recovery)"
                    }
                    false => "A failover leaves it stopped if it is behind and that has just been rotated",
                },
                advice.set("relay_log_purge", "OFF") + "; and purge its relay logs yourself",
            ),
            Unmet::Unsynced => (
                "It may be left stopped if it crashes together with its source",
                "in my.cnf: sync_binlog=1 and innodb_flush_log_at_trx_commit=1".to_owned(),
            ),
            Unmet::Reorders => (
                "If it is promoted, a replica without GTIDs that is behind may be left stopped",
                match server.cluster.flavor {
                    Flavor::MySql => {
                        format!("in my.cnf: {}=ON", advice.variable("replica_preserve_commit_order"))
                    }
                    Flavor::MariaDb => "in my.cnf: slave_parallel_threads=0".to_owned(),
                },
            ),
        };
        Some((format!("{unmet}. {when}"), fix))
    };
    unmet(server).into_iter().filter_map(issue).chain(cost_of_markers(server)).collect()
}

fn cost_of_markers(server: &ServerView<'_>) -> Option<(String, String)> {
    let lock = match server.cluster.flavor {
        Flavor::MySql => "LOCK INSTANCE FOR BACKUP",
        Flavor::MariaDb => "BACKUP STAGE BLOCK_DDL",
    };
    (server.is_primary && server.policy.binlog_marks_ms > 0).then(|| {
        let what = format!(
            "its Pseudo-GTID markers are DDL. A replica applies nothing while a backup holds {lock} there, and a parallel \
             applier waits for its workers at each marker"
        );
        (what, "take backups on a replica that may lag; raise binlog_marks_ms if parallel appliers fall behind".to_owned())
    })
}
