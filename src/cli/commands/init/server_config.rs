//! The `my.cnf` fragments that `quorate init` writes.

/// The file for each kind of server, and its own lines.
const FRAGMENTS: [(&str, &str); 3] = [
    (
        "my-mysql.cnf",
        "gtid_mode = ON\nenforce_gtid_consistency = ON\nsuper_read_only = ON\n\
         # Before 8.0.26 this option has another name, and is on by default.\nloose_log_replica_updates = ON\n\
         # For semi-sync. Before 8.0.26, write semisync_master.so and semisync_slave.so\n\
         # instead. A server that finds both pairs loads neither.\n\
         plugin_load_add = semisync_source.so\nplugin_load_add = semisync_replica.so\n\
         # For `quorate reseed`.\nplugin_load_add = mysql_clone.so\n",
    ),
    (
        "my-mysql57.cnf",
        "gtid_mode = ON\nenforce_gtid_consistency = ON\nlog_slave_updates = ON\nsuper_read_only = ON\n\
         # If the server already writes binlogs, keep their name.\nlog_bin = binlog\n\
         # For semi-sync.\nplugin_load_add = semisync_master.so\nplugin_load_add = semisync_slave.so\n",
    ),
    (
        "my-mariadb.cnf",
        "gtid_strict_mode = ON\nlog_slave_updates = ON\n\
         # With statements, a replica that restarts can fail on a temporary table.\nbinlog_format = ROW\n\
         # If the server already writes binlogs, keep their name.\nlog_bin = binlog\n\
         # For scheduled events. Omit it if the primary has events that must not run.\nevent_scheduler = ON\n\
         # Needed on MariaDB 11. Set MASTER_HEARTBEAT_PERIOD=0.5 first.\n#slave_net_timeout = 3\n",
    ),
];

const COMMON: &str = "\
# The settings that Quorate needs on every server, including the primary.
[mysqld]
# Give each server its own id and name.
#server_id = 1
#report_host = db1.example
#report_port = 3306

# A primary that restarts stays read-only until Quorate makes it writable. Before
# failovers are on, switch over first, or run SET GLOBAL read_only=OFF yourself.
read_only = ON
sync_binlog = 1
innodb_flush_log_at_trx_commit = 1
";

/// Returns the name and the content of each fragment.
pub fn fragments() -> [(&'static str, String); 3] {
    FRAGMENTS.map(|(file, lines)| (file, format!("{COMMON}{lines}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_production_guide_shows_the_same_settings() {
        let guide = include_str!("../../../../docs/deploy/getting-started.md");
        let [(_, mysql), _, (_, mariadb)] = fragments();
        let settings = |text: &str| -> std::collections::BTreeSet<String> {
            let is_shared =
                |line: &&str| !["#", "server_id", "report_"].iter().any(|start| line.starts_with(start));
            text.lines().filter(|line| line.contains(" = ")).filter(is_shared).map(str::to_owned).collect()
        };
        let blocks: Vec<_> =
            guide.split("```ini").skip(1).map(|rest| settings(rest.split("```").next().unwrap())).collect();
        assert_eq!(blocks, [settings(&mysql), settings(&mariadb)]);
    }

    #[test]
    fn mysql_8_0_25_starts_with_the_mysql_fragment() {
        let [(_, mysql), ..] = fragments();
        for name in mysql.lines().filter_map(|line| line.split_once(" = ")).map(|(name, _)| name) {
            let has_newer_word = name.contains("replica") || name.contains("source");
            assert!(!has_newer_word || name.starts_with("loose_"), "{name}");
        }
    }

    #[test]
    fn a_crashed_mariadb_server_starts_read_only_with_its_whole_binlog() {
        let [.., (_, mariadb)] = fragments();
        for line in ["read_only = ON", "sync_binlog = 1", "gtid_strict_mode = ON"] {
            assert!(mariadb.lines().any(|found| found == line), "{line}");
        }
        assert!(!mariadb.contains("init_rpl_role"));
        let last = mariadb.lines().rfind(|line| line.starts_with("innodb_flush_log_at_trx_commit"));
        assert_eq!(last, Some("innodb_flush_log_at_trx_commit = 1"));
    }
}
