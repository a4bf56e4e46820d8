//! The database accounts: their passwords, and the SQL that creates them.

use rand::distr::{Alphanumeric, SampleString as _};
use sha1::{Digest as _, Sha1};

use super::setup::ServerTrust;
use quorate_model::access::PROXY_USER;

/// The file with the password of the proxies' account, below the directory of `init`.
pub const PROXY_PASSWORD_FILE: &str = "proxy/proxy.password";

const MARIADB_FILE: &str = "accounts-mariadb.sql";

/// The file for each kind of server, its title, the grants that a failover needs, and the statements for rewinds, for
/// scheduled events and for reseeds, in which `{user}` stands for Quorate's account.
const SCRIPTS: [(&str, &str, &[&str], [&str; 3]); 3] = [
    (
        "accounts-mysql.sql",
        "MySQL 8.0 and later",
        &[
            "REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD ON *.*",
            "REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN, PERSIST_RO_VARIABLES_ADMIN ON *.*",
            "SELECT ON performance_schema.*",
        ],
        [
            "GRANT BINLOG_ADMIN, REFERENCES ON *.* TO '{user}'@'%';",
            "GRANT EVENT, SYSTEM_USER ON *.* TO '{user}'@'%';\n\
             SET @definer = IF(0 /*!80200 + 1 */, 'SET_ANY_DEFINER', 'SET_USER_ID');\n\
             SET @grant = CONCAT('GRANT ', @definer, ' ON *.* TO `{user}`@`%`');\n\
             PREPARE grant_definer FROM @grant;\nEXECUTE grant_definer;",
            "GRANT BACKUP_ADMIN, CLONE_ADMIN, REFERENCES ON *.* TO '{user}'@'%';",
        ],
    ),
    (
        "accounts-mysql57.sql",
        "MySQL 5.7",
        &[
            "REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD, SUPER ON *.*",
            "SELECT ON performance_schema.*",
        ],
        [
            "GRANT REFERENCES ON *.* TO '{user}'@'%';",
            "GRANT EVENT ON *.* TO '{user}'@'%';",
            "-- MySQL 5.7 cannot be reseeded.",
        ],
    ),
    (
        MARIADB_FILE,
        "MariaDB",
        &[
            "SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, RELOAD ON *.*",
            "REPLICATION MASTER ADMIN, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN ON *.*",
        ],
        [
            "GRANT BINLOG REPLAY, BINLOG ADMIN, REFERENCES ON *.* TO '{user}'@'%';",
            "GRANT EVENT, SET USER, BINLOG ADMIN ON *.* TO '{user}'@'%';",
            "GRANT REFERENCES ON *.* TO '{user}'@'%';\n\n\
             -- Optional: shows which accounts can write through read_only. Without it, a\n\
             -- semi-sync cluster stays `conditional`. It also shows the password hashes.\n\
             GRANT SELECT ON mysql.* TO '{user}'@'%';",
        ],
    ),
];

/// Quorate's own account, the replication account and the proxies' account.
pub struct Accounts<'a> {
    /// The names of the accounts, which need no escaping in SQL.
    user: &'a str,
    pub replication_user: &'a str,
    pub quorate_password: String,
    pub replication_password: String,
    pub proxy_password: String,
}

impl<'a> Accounts<'a> {
    pub fn generate(user: &'a str, replication_user: &'a str) -> Self {
        Self {
            user,
            replication_user,
            quorate_password: password(),
            replication_password: password(),
            proxy_password: password(),
        }
    }

    /// Returns the name and the content of each SQL file. `replication_file` holds the replication password on the nodes.
    pub fn scripts(&self, replication_file: &str, trust: &ServerTrust) -> [(&'static str, String); 3] {
        let Self { user, replication_user, quorate_password, replication_password, proxy_password } = self;
        SCRIPTS.map(|(file, title, grants, optional)| {
            let require = if *trust == ServerTrust::Off { "" } else { " REQUIRE SSL" };
            let [own, of_replicas, of_proxy] =
                [quorate_password, replication_password, proxy_password].map(|password| match file {
                    MARIADB_FILE => format!("IDENTIFIED BY PASSWORD '{}'{require}", native_hash(password)),
                    _ => format!("IDENTIFIED BY '{password}'{require}"),
                });
            let [rewinds, events, reseeds] = optional.map(|sql| sql.replace("{user}", user));
            let grants = grants.iter().chain(&["ALL ON quorate.*"]);
            let grants: String = grants.map(|grant| format!("GRANT {grant} TO '{user}'@'%';\n")).collect();
            // The replication account comes first. If it exists, the client stops before anything is changed.
            let sql = format!(
                "-- Quorate's accounts on {title}. Run this once on each primary.\n\n\
                 -- If this account exists, delete these two statements, and put its password\n\
                 -- into each node's {replication_file}.\n\
                 CREATE USER '{replication_user}'@'%' {of_replicas};\n\
                 GRANT REPLICATION SLAVE ON *.* TO '{replication_user}'@'%';\n\n\
                 CREATE USER '{user}'@'%' {own};\n{grants}\n\
                 -- `quorate proxy` verifies commits with this account. It needs no privileges.\n\
                 CREATE USER IF NOT EXISTS '{PROXY_USER}'@'%' {of_proxy};\n\n\
                 -- Optional: rewinds, without which a former primary usually needs a reseed.\n{rewinds}\n\n\
                 -- Optional: moves scheduled events to a new primary. With these grants, the\n\
                 -- account can run code as any other account.\n{events}\n\n\
                 -- Optional: `quorate reseed`, which copies and erases whole servers.\n{reseeds}\n"
            );
            (file, sql)
        })
    }
}

/// Returns the hash of `mysql_native_password`. MariaDB writes `CREATE USER` to its binlog as it was typed, whereas MySQL
/// logs a hash in any case.
fn native_hash(password: &str) -> String {
    Sha1::digest(Sha1::digest(password)).iter().fold("*".to_owned(), |hash, byte| format!("{hash}{byte:02X}"))
}

/// Returns a random password. A replication channel accepts at most 32 characters, and the servers' password
/// validation asks for both cases, a digit and a special character.
fn password() -> String {
    loop {
        let mut password = Alphanumeric.sample_string(&mut rand::rng(), 30);
        password.insert(15, '-');
        let has = |class: fn(&u8) -> bool| password.as_bytes().iter().any(class);
        if has(u8::is_ascii_lowercase) && has(u8::is_ascii_uppercase) && has(u8::is_ascii_digit) {
            return password;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mariadb_gets_only_hashes_and_every_account_requires_tls_unless_that_is_off() {
        assert_eq!(native_hash("password"), "*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19");
        let accounts = Accounts::generate("quorate", "repl");
        for (trust, required) in [(ServerTrust::GroupCa, 3), (ServerTrust::Off, 0)] {
            let scripts = accounts.scripts("replication.password", &trust);
            assert!(scripts.iter().all(|(_, sql)| sql.matches("REQUIRE SSL").count() == required));
            for password in
                [&accounts.quorate_password, &accounts.replication_password, &accounts.proxy_password]
            {
                assert!(!scripts[2].1.contains(password) && scripts[2].1.contains(&native_hash(password)));
            }
        }
    }

    #[test]
    fn the_manual_shows_every_grant() {
        let manual = include_str!("../../../../docs/reference/accounts.md");
        for (_, sql) in Accounts::generate("quorate", "repl").scripts("", &ServerTrust::GroupCa) {
            for grant in sql.lines().filter(|line| line.starts_with("GRANT ")) {
                assert!(manual.lines().any(|line| line == grant), "{grant}");
            }
        }
    }
}
