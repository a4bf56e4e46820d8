//! Writes the fixes that the checks suggest in the syntax of the server's version.

use std::fmt::Display;

use crate::analysis::members::server::ServerView;
use quorate_model::server::Flavor;

/// The recommended heartbeat period, as an option of a channel.
pub(super) const SHORT_HEARTBEAT: &str = "HEARTBEAT_PERIOD=0.5";

/// What determines the syntax of a fix.
#[derive(Debug, Clone, Copy)]
pub(super) struct Advice {
    flavor: Flavor,
    /// The server's version. One that has not been read yet counts as the newest.
    version: (u16, u16, u16),
    /// Whether a semi-sync plugin with the old variable names is loaded.
    has_old_plugin: bool,
}

impl Advice {
    pub(super) fn of(server: &ServerView<'_>) -> Self {
        let version =
            server.facts.map(|facts| &facts.version).or(server.access.map(|access| &access.version));
        Self {
            flavor: server.member.identity.flavor,
            version: version.map_or((u16::MAX, 0, 0), |version| version.number),
            has_old_plugin: server.access.is_some_and(|access| access.has_old_semi_sync_names),
        }
    }

    fn is_mysql_since(self, version: (u16, u16, u16)) -> bool {
        self.flavor == Flavor::MySql && self.version >= version
    }

    /// Returns whether the server has `SET PERSIST`.
    pub(super) fn can_persist(self) -> bool {
        self.is_mysql_since((8, 0, 0))
    }

    /// Returns the server's name for a variable, given its newest name.
    pub(super) fn variable(self, name: &str) -> String {
        match self.is_mysql_since((8, 0, 26)) && !(self.has_old_plugin && name.starts_with("rpl_semi_sync")) {
            true => name.to_owned(),
            false => name.replace("source", "master").replace("replica", "slave"),
        }
    }

    /// Returns the fix that changes a variable permanently.
    pub(super) fn set(self, name: &str, value: impl Display) -> String {
        let name = self.variable(name);
        match self.can_persist() {
            true => format!("SET PERSIST {name}={value}"),
            false => format!("SET GLOBAL {name}={value}; and {name}={value} in my.cnf"),
        }
    }

    /// Returns the statements that change an option of a channel's IO thread. `option` is an assignment
    /// without the prefix `SOURCE_`.
    pub(super) fn change_receiver(self, channel: &str, option: &str) -> String {
        let (noun, change) = match self.flavor {
            Flavor::MariaDb => {
                // Any `CHANGE MASTER` resets the heartbeat period.
                let heartbeat = match option == SHORT_HEARTBEAT {
                    true => String::new(),
                    false => format!(", MASTER_{SHORT_HEARTBEAT}"),
                };
                return format!(
                    "STOP SLAVE '{channel}'; CHANGE MASTER '{channel}' TO MASTER_{option}{heartbeat}; \
                     START SLAVE '{channel}'"
                );
            }
            _ if self.is_mysql_since((8, 0, 23)) => ("REPLICA", "REPLICATION SOURCE TO SOURCE"),
            Flavor::MySql => ("SLAVE", "MASTER TO MASTER"),
        };
        let channel = format!("FOR CHANNEL '{channel}'");
        format!(
            "STOP {noun} IO_THREAD {channel}; CHANGE {change}_{option} {channel}; START {noun} IO_THREAD {channel}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mysql(version: (u16, u16, u16), has_old_plugin: bool) -> Advice {
        Advice { flavor: Flavor::MySql, version, has_old_plugin }
    }

    #[test]
    fn fixes_for_mysql_5_7_use_the_old_words_and_no_persist() {
        let advice = mysql((5, 7, 20), false);
        assert_eq!(
            advice.set("replica_net_timeout", 60),
            "SET GLOBAL slave_net_timeout=60; and slave_net_timeout=60 in my.cnf"
        );
        assert_eq!(
            advice.change_receiver("", "SSL=1"),
            "STOP SLAVE IO_THREAD FOR CHANNEL ''; CHANGE MASTER TO MASTER_SSL=1 FOR CHANNEL ''; \
             START SLAVE IO_THREAD FOR CHANNEL ''"
        );
    }

    #[test]
    fn a_fix_of_a_mariadb_channel_sets_the_heartbeat_period_once() {
        let advice = Advice { flavor: Flavor::MariaDb, ..mysql((10, 11, 0), false) };
        for option in ["SSL=1", SHORT_HEARTBEAT] {
            assert_eq!(advice.change_receiver("", option).matches("MASTER_HEARTBEAT_PERIOD=0.5").count(), 1);
        }
    }

    #[test]
    fn semi_sync_variables_are_named_after_the_loaded_plugin() {
        let (old, new) = (mysql((8, 0, 33), true), mysql((8, 0, 33), false));
        assert_eq!(old.variable("rpl_semi_sync_source_timeout"), "rpl_semi_sync_master_timeout");
        assert_eq!(new.variable("rpl_semi_sync_source_timeout"), "rpl_semi_sync_source_timeout");
        assert_eq!(old.set("replica_net_timeout", 60), "SET PERSIST replica_net_timeout=60");
    }
}
