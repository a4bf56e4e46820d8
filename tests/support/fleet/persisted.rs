//! MySQL's persisted variables, which override the configuration file at a start.

use quorate_model::{
    access::{Access, Login},
    grants::Grants,
};

use super::{Config, SemiSyncSource, SimServer, spec::GRANTS};

impl SimServer {
    /// Returns the settings with which the server would start now.
    pub fn boot_config(&self) -> Config {
        let mut config = self.spec.config.clone();
        let switch =
            |name: &str, otherwise| self.persisted.get(name).map_or(otherwise, |value| value == "ON");
        config.read_only = switch("read_only", config.read_only);
        config.super_read_only = switch("super_read_only", config.super_read_only);
        config.skip_replica_start = switch("skip_replica_start", config.skip_replica_start);
        config.semi_sync_replica = switch("rpl_semi_sync_replica_enabled", config.semi_sync_replica);
        let is_source = switch("rpl_semi_sync_source_enabled", config.semi_sync_source.is_some());
        config.semi_sync_source = is_source.then(|| self.boot_source_settings());
        config
    }

    /// Returns the settings of semi-sync's source side after a start, whether or not that side is enabled.
    pub(super) fn boot_source_settings(&self) -> SemiSyncSource {
        let file = self.spec.config.semi_sync_source.unwrap_or_default();
        let value = |name: &str| self.persisted.get(&format!("rpl_semi_sync_source_{name}"));
        SemiSyncSource {
            timeout_ms: value("timeout").map_or(file.timeout_ms, |ms| ms.parse().unwrap()),
            wait_no_replica: value("wait_no_replica").map_or(file.wait_no_replica, |on| on == "ON"),
            wait_for: value("wait_for_replica_count").map_or(file.wait_for, |count| count.parse().unwrap()),
        }
    }

    /// Returns what the product's inspection of this server would find.
    pub fn access(&self) -> Access {
        Access {
            account: "'quorate'@'%'".into(),
            grants: Some(Grants::parse([GRANTS])),
            replication: Login::Works {
                account: "'repl'@'%'".into(),
                may_replicate: Some(true),
                over_tls: true,
            },
            offers_tls: true,
            persisted: self.persisted.iter().map(|(name, value)| (name.to_string(), value.clone())).collect(),
            ..Access::new(self.flavor(), self.spec.version.clone())
        }
    }
}
