//! Session settings that keep server-wide defaults from changing the meaning of Quorate's statements.

use super::SessionOptions;
use quorate_model::server::{Flavor, Version};

/// Returns the `SET SESSION` statement that is sent with a session's first query. `init_connect` has already
/// run by then, so it cannot override these settings.
///
/// The statement also limits lock waits, because `lock_wait_timeout` defaults to a year on MySQL and a day on
/// MariaDB.
pub(super) fn settings(flavor: Flavor, version: &Version, options: &SessionOptions) -> String {
    let lock = options.lock_wait_s.max(1);
    let mut all: Vec<String> = ALL.map(str::to_owned).into();
    all.push(format!("lock_wait_timeout={lock}"));
    all.push(format!("innodb_lock_wait_timeout={lock}"));
    all.extend(flavor_settings(flavor, version).map(str::to_owned));
    format!("SET SESSION {}", all.join(", "))
}

const ALL: [&str; 12] = [
    "sql_mode=''",
    // Without autocommit, the test write on a new primary is never committed, and the open transaction blocks
    // setting `read_only` (1192).
    "autocommit=1",
    // Other values make COMMIT start a new transaction or close the session.
    "completion_type=0",
    // `max_join_size` could reject a query of the process list. Setting that variable turns big selects off,
    // so this must come after it.
    "sql_big_selects=1",
    "sql_select_limit=18446744073709551615",
    "sql_safe_updates=0",
    "sql_auto_is_null=0",
    // Makes `SHOW GRANTS` quote the names in its output.
    "sql_quote_show_create=1",
    "time_zone='+00:00'",
    // The server may be configured to ignore the character set that clients request in the handshake.
    "character_set_client=utf8mb4, character_set_results=utf8mb4",
    "collation_connection=utf8mb4_general_ci",
    "wait_timeout=28800, net_read_timeout=30, net_write_timeout=60",
];

/// Returns the settings whose names differ between flavors. MariaDB 11.1 adopted MySQL's names and deprecated
/// its own.
fn flavor_settings(flavor: Flavor, version: &Version) -> [&'static str; 3] {
    match flavor {
        Flavor::MySql => {
            ["transaction_isolation='REPEATABLE-READ'", "transaction_read_only=0", "max_execution_time=0"]
        }
        Flavor::MariaDb if version.at_least((11, 1, 1)) => {
            ["transaction_isolation='REPEATABLE-READ'", "transaction_read_only=0", "max_statement_time=0"]
        }
        Flavor::MariaDb => ["tx_isolation='REPEATABLE-READ'", "tx_read_only=0", "max_statement_time=0"],
    }
}
