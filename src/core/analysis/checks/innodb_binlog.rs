//! Finds what does not work with MariaDB's InnoDB-based binlog. It supports no semi-sync, and cannot be read from a file
//! and an offset.

use super::Issues;
use crate::analysis::members::server::ServerView;
use quorate_model::access::Access;

const USE_FILES: &str = "remove binlog_storage_engine from my.cnf, then restart the server";

pub(super) fn is_used(access: &Access) -> bool {
    access.setting("binlog_storage_engine").is_some_and(|engine| !engine.is_empty())
}

/// Finds the features that the cluster relies on, and that this server could not provide as its primary.
pub(super) fn conflicts(server: &ServerView<'_>) -> Issues {
    if !server.access.is_some_and(is_used) {
        return Vec::new();
    }
    let features = [
        (server.cluster.desired.semi_sync.acks().is_some(), "semi-sync"),
        (server.policy.failover_by_position, "replication without GTIDs (failover_by_position)"),
    ];
    let conflict = |feature: &str| {
        let what = format!("the cluster uses {feature}, which its InnoDB-based binlog does not support");
        (what, USE_FILES.to_owned())
    };
    features.into_iter().filter(|(is_wanted, _)| *is_wanted).map(|(_, feature)| conflict(feature)).collect()
}

pub(super) fn limits(server: &ServerView<'_>) -> Issues {
    let what = "it has the InnoDB-based binlog, with which Quorate has not been tested. Semi-sync does not work with it, so a \
                failover can lose acknowledged writes. Replication without GTIDs, reading errant transactions and `reseed` \
                do not work either";
    let fix = format!("if you need any of these, {USE_FILES}");
    Vec::from_iter(server.access.is_some_and(is_used).then(|| (what.to_owned(), fix)))
}
