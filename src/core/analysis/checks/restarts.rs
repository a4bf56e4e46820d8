//! Checks how a server of a semi-sync cluster would start: read-only, without acknowledging, and with its whole
//! binlog.

use super::advice::Advice;
use crate::{
    analysis::{checks::Issues, members::server::ServerView},
    structure::{boot_settings::TIMEOUT_MAX_MS, desired::SemiSyncGoal},
};
use quorate_model::{access::Access, server::Flavor};

/// Finds a server that has started writable. As a former primary it could acknowledge writes that are then lost.
pub(super) fn starts_writable(server: &ServerView<'_>) -> Issues {
    if has_started_writable(server) { may_start_writable(server) } else { Vec::new() }
}

/// Finds a server whose start has not been seen. Its configuration may well be right.
pub(super) fn start_unseen(server: &ServerView<'_>) -> Issues {
    let found = may_start_writable(server).into_iter().filter(|_| !has_started_writable(server));
    let fix = "nothing to do if my.cnf has read_only=ON: its next start as a replica shows that";
    found.map(|(what, otherwise)| (what, format!("{fix}. Otherwise, {otherwise}"))).collect()
}

fn has_started_writable(server: &ServerView<'_>) -> bool {
    server
        .cluster
        .starts
        .servers
        .get(&server.member.server)
        .is_some_and(|start| start.read_only == Some(false))
}

fn may_start_writable(server: &ServerView<'_>) -> Issues {
    let (cluster, id) = (server.cluster, &server.member.server);
    let SemiSyncGoal::On { acks } = cluster.desired.semi_sync else { return Vec::new() };
    if cluster.may_start_writable().all(|member| member.server != *id) {
        return Vec::new();
    }
    let start = cluster.starts.servers.get(id).copied().unwrap_or_default();
    let evidence = match start.read_only {
        Some(false) if start.ignores_persisted => {
            "it started writable although read_only=ON is persisted (--no-defaults ignores that)"
        }
        Some(false) => "it was writable at its last start",
        _ => "it has not been seen to start read-only",
    };
    let what = format!(
        "{evidence}. If it restarts writable as a former primary, it may acknowledge writes that are then lost, so the cluster \
         is only conditionally protected"
    );
    let fix = match cluster.flavor {
        Flavor::MariaDb => format!(
            "in my.cnf: read_only=ON rpl_semi_sync_master_timeout={TIMEOUT_MAX_MS} \
             rpl_semi_sync_master_wait_point=AFTER_SYNC"
        ),
        Flavor::MySql => {
            let advice = Advice::of(server);
            let lines = format!(
                "in my.cnf: super_read_only=ON {}={TIMEOUT_MAX_MS} {}={acks}",
                advice.variable("rpl_semi_sync_source_timeout"),
                advice.variable("rpl_semi_sync_source_wait_for_replica_count")
            );
            let can_load = server.access.filter(|access| {
                advice.can_persist() && access.setting("persisted_globals_load") != Some("OFF")
            });
            match can_load.filter(|access| access.grants.as_ref().is_some_and(|grants| !grants.may_persist()))
            {
                Some(access) => {
                    format!("GRANT PERSIST_RO_VARIABLES_ADMIN ON *.* TO {}; or {lines}", access.account)
                }
                None => lines,
            }
        }
    };
    vec![(what, fix)]
}

/// Finds a replica that is not known to start with the replica side of semi-sync off. It cannot leave the record of
/// ackers while it is down.
pub(super) fn starts_acknowledging(server: &ServerView<'_>) -> Issues {
    let (cluster, id) = (server.cluster, &server.member.server);
    let is_protected = matches!(cluster.desired.semi_sync, SemiSyncGoal::On { .. });
    let has_plugin = server.facts.is_some_and(|facts| facts.semi_sync.replica_enabled.is_some());
    let start = cluster.starts.servers.get(id).copied().unwrap_or_default();
    // Quorate persists the setting itself where it may.
    let is_persisted = !start.ignores_persisted && server.access.is_some_and(|access| access.may_persist());
    if !is_protected || !has_plugin || is_persisted || cluster.starts_without_acknowledging(id) {
        return Vec::new();
    }
    let evidence = match start.next_replica_side() {
        Some(_) => "it starts with the replica side of semi-sync on",
        None => "it has not been seen to start with the replica side of semi-sync off",
    };
    let variable = match cluster.flavor {
        Flavor::MariaDb => "rpl_semi_sync_slave_enabled".to_owned(),
        Flavor::MySql => Advice::of(server).variable("rpl_semi_sync_replica_enabled").to_string(),
    };
    vec![(
        format!(
            "{evidence}. While it is down as a replica, even after a drain, it can block a failover. If it restarts below \
             a replaced primary, it acknowledges writes that are then lost"
        ),
        format!("remove {variable} from my.cnf if it is there, and restart the server"),
    )]
}

/// Names the hazards of `init_rpl_role=SLAVE`. With that option, MariaDB removes the commits that were still waiting for
/// an acknowledgement when it starts after a crash, and aborts if it cannot roll back a later write.
pub(super) fn binlog_trimming(server: &ServerView<'_>) -> Issues {
    let Some(access) = server.access.filter(|access| can_trim_binlog(access) && access.trims_binlog()) else {
        return Vec::new();
    };
    let mut found = vec![(
        "it has init_rpl_role=SLAVE, so it may not start after a crash as the primary. MariaDB aborts with \"Cannot truncate\" \
         if DDL, such as TRUNCATE, or a MyISAM write followed a commit that was still waiting",
        "remove init_rpl_role from my.cnf, which also lets such a server start. A replaced primary may then need `quorate reseed`",
    )];
    if server.cluster.may_start_writable().any(|member| member.server == server.member.server) {
        found.push((
            "it has init_rpl_role=SLAVE, but is not known to start read-only. After a crash as the primary, it could restart \
             writable without its last commits",
            "remove init_rpl_role from my.cnf; or add read_only=ON",
        ));
    } else if access.setting("innodb_flush_log_at_trx_commit") == Some("1") {
        found.push((
            "it has init_rpl_role=SLAVE, so a crash can remove commits that clients have seen. They are lost if the semi-sync \
             replicas crash before they have applied them",
            "remove init_rpl_role from my.cnf; or set innodb_flush_log_at_trx_commit=3",
        ));
    }
    found.into_iter().map(|(what, fix)| (what.to_owned(), fix.to_owned())).collect()
}

/// Returns whether `init_rpl_role` decides whether the server trims its binlog.
fn can_trim_binlog(access: &Access) -> bool {
    let is_recent = matches!(
        access.version.number,
        (10, 6, 19..) | (10, 11, 9..) | (11, 1, 6..) | (11, 2, 5..) | (11, 4, 3..)
    ) || access.version.at_least((11, 5, 2));
    access.flavor == Flavor::MariaDb && is_recent
}
