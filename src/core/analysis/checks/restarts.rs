//! Checks whether a server of a semi-sync cluster would start read-only after a restart.

use super::advice::Advice;
use crate::{
    core::{
        analysis::{checks::Issues, members::server::ServerView},
        structure::{boot_settings::TIMEOUT_MAX_MS, desired::SemiSyncGoal},
    },
    model::server::Flavor,
};

/// Finds a server that is not known to start read-only. As a former primary it could acknowledge writes that
/// are then lost.
pub(super) fn starts_writable(server: &ServerView<'_>) -> Issues {
    let (cluster, id) = (server.cluster, &server.member.server);
    let SemiSyncGoal::On { acks } = cluster.desired.semi_sync else { return Vec::new() };
    if cluster.may_start_writable().all(|member| member.server != *id) {
        return Vec::new();
    }
    let start = cluster.starts.servers.get(id).copied().unwrap_or_default();
    let evidence = match start.read_only {
        _ if start.ignores_persisted => {
            "it started writable although read_only=ON is persisted (--no-defaults ignores that)"
        }
        Some(false) => "it was writable at its last start",
        _ => super::NO_START_SEEN,
    };
    let what = format!(
        "{evidence}. If it restarts writable as a former primary, it may acknowledge writes that are then lost, so the cluster \
         is only conditionally protected"
    );
    let fix = match cluster.flavor {
        Flavor::MariaDb => format!(
            "in my.cnf: read_only=ON rpl_semi_sync_slave_enabled=ON rpl_semi_sync_master_timeout={TIMEOUT_MAX_MS} \
             rpl_semi_sync_master_wait_point=AFTER_SYNC"
        ),
        Flavor::MySql => {
            let advice = Advice::of(server);
            let lines = format!(
                "in my.cnf: super_read_only=ON {}=ON {}={TIMEOUT_MAX_MS} {}={acks}",
                advice.variable("rpl_semi_sync_replica_enabled"),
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
