//! Translates statements and options for older server versions. The harness and the live tests (`tests/live`)
//! write them in the syntax of the newest MySQL.

/// The flavor and version of a server program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// Whether it is MariaDB rather than MySQL.
    pub is_mariadb: bool,
    /// Major, minor and patch version.
    pub number: [u32; 3],
}

impl std::fmt::Display for Release {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [major, minor, patch] = self.number;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// Pairs of newest and older spelling. Where one spelling contains another, the longer comes first.
type Replacements = &'static [(&'static str, &'static str)];

/// MySQL 8.0 is configured like an installation upgraded from 5.7: semi-sync plugins under their old names,
/// and accounts with `mysql_native_password`.
const BEFORE_8_4: Replacements = &[
    ("RESET BINARY LOGS AND GTIDS", "RESET MASTER"),
    ("SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"),
    (" IDENTIFIED BY ", " IDENTIFIED WITH mysql_native_password BY "),
    ("semisync_source.so", "semisync_master.so"),
    ("semisync_replica.so", "semisync_slave.so"),
    ("semi_sync_source_wait_for_replica_count", "semi_sync_master_wait_for_slave_count"),
    ("semi_sync_source_wait_no_replica", "semi_sync_master_wait_no_slave"),
    ("semi_sync_source", "semi_sync_master"),
    ("semi_sync_replica", "semi_sync_slave"),
    ("semi-sync-source-wait-for-replica-count", "semi-sync-master-wait-for-slave-count"),
    ("semi-sync-source-wait-no-replica", "semi-sync-master-wait-no-slave"),
    ("semi-sync-source", "semi-sync-master"),
    ("semi-sync-replica", "semi-sync-slave"),
];
const BEFORE_8_2: Replacements = &[("SET_ANY_DEFINER", "SET_USER_ID")];
const BEFORE_8_0_30: Replacements = &[("--innodb-redo-log-capacity=", "--innodb-log-file-size=")];
const BEFORE_8_0_26: Replacements = &[
    ("--loose-log-replica-updates", "--log-slave-updates"),
    ("--log-replica-updates", "--log-slave-updates"),
    ("--replica-net-timeout", "--slave-net-timeout"),
    ("--skip-replica-start", "--skip-slave-start"),
];
const BEFORE_8_0_23: Replacements =
    &[("CHANGE REPLICATION SOURCE TO", "CHANGE MASTER TO"), ("SOURCE_", "MASTER_")];
const BEFORE_8_0_22: Replacements = &[
    ("START REPLICA", "START SLAVE"),
    ("STOP REPLICA", "STOP SLAVE"),
    ("RESET REPLICA", "RESET SLAVE"),
    ("SHOW REPLICA STATUS", "SHOW SLAVE STATUS"),
    ("SHOW REPLICAS", "SHOW SLAVE HOSTS"),
];
/// In MySQL 5.7, SUPER stands for every dynamic privilege.
const BEFORE_8_0: Replacements = &[
    (", GET_MASTER_PUBLIC_KEY=1", ""),
    ("@@gtid_executed", "@@global.gtid_executed"),
    ("REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN", "SUPER"),
    ("SET_USER_ID, SYSTEM_USER", "SUPER"),
    ("SYSTEM_VARIABLES_ADMIN", "SUPER"),
    ("BINLOG_ADMIN", "SUPER"),
    ("--persisted-", "--loose-persisted-"),
    ("--mysqlx=", "--loose-mysqlx="),
    ("--temptable-", "--loose-temptable-"),
];

impl Release {
    /// Parses the output of `--version`.
    pub fn read(text: &str) -> Option<Release> {
        let version = text.split_whitespace().skip_while(|word| *word != "Ver").nth(1)?;
        let mut parts = version.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().ok());
        let number = [parts.next()??, parts.next()??, parts.next()??];
        Some(Release { is_mariadb: text.contains("MariaDB"), number })
    }

    /// Returns whether this is MySQL 5.7.
    pub fn is_mysql_5_7(&self) -> bool {
        !self.is_mariadb && self.number < [8, 0, 0]
    }

    /// Translates a statement or option into this version's syntax.
    pub fn translate(&self, text: &str) -> String {
        let older = |than: [u32; 3]| !self.is_mariadb && self.number < than;
        let lists = [
            ([8, 4, 0], BEFORE_8_4),
            ([8, 2, 0], BEFORE_8_2),
            ([8, 0, 30], BEFORE_8_0_30),
            ([8, 0, 26], BEFORE_8_0_26),
            ([8, 0, 23], BEFORE_8_0_23),
            ([8, 0, 22], BEFORE_8_0_22),
            ([8, 0, 0], BEFORE_8_0),
        ];
        let all =
            lists.into_iter().filter(|(than, _)| older(*than)).flat_map(|(_, replacements)| replacements);
        all.fold(text.to_owned(), |text, (new, old)| text.replace(new, old))
    }
}
