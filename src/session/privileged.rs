//! Finds the accounts and stored routines through which a client can write although `read_only` is on.

use std::{collections::BTreeSet, time::Duration};

use super::{ResultSet, Row, Session, SessionError};
use quorate_model::{
    access::Privileged,
    server::{Flavor, Version},
};

const NAME_MAX: usize = 255;

/// The accounts that installers create for the administration of the server's own host.
const ADMINISTRATORS: [&str; 3] = ["root", "mysql", "debian-sys-maint"];

/// Lists the users that are connected over TCP. A session on the Unix socket has no port in its host.
const CLIENTS: &str = "SELECT DISTINCT USER AS name FROM information_schema.PROCESSLIST WHERE HOST LIKE '%:%' \
    AND COMMAND NOT IN ('Daemon','Connect','Binlog Dump','Binlog Dump GTID') \
    AND USER NOT IN ('system user','event_scheduler','unauthenticated user') LIMIT 100";

const IS_LOCAL: &str = "LOWER(a.Host) IN ('localhost','127.0.0.1','::1',LOWER(@@hostname)) AS is_local";

/// Reads who ignores `read_only`. That takes `SELECT` on `mysql.*`; without it, only the connected users are known.
pub(super) async fn read(session: &mut Session, timeout: Duration) -> Result<Privileged, SessionError> {
    let sql = format!("{CLIENTS}; {}", holders(session.flavor(), session.version()));
    let response = session.run_all(&sql, timeout).await?;
    let rows = |at: usize| response.sets.get(at).into_iter().flat_map(ResultSet::rows);
    let text = |row: &Row<'_>, column| row.sanitized(column, NAME_MAX);
    let connected: BTreeSet<String> = rows(0).map(|row| text(&row, "name")).collect();
    if response.error.is_some() {
        return Ok(Privileged::Hidden { connected });
    }
    let serves_clients = |row: &Row<'_>| {
        let name = text(row, "name");
        row.switch("is_local") != Some(true)
            || !ADMINISTRATORS.contains(&name.as_str())
            || connected.contains(&name)
    };
    Ok(Privileged::Known {
        accounts: rows(1)
            .filter(serves_clients)
            .map(|row| (text(&row, "name"), text(&row, "host")))
            .collect(),
        routines: rows(2).map(|row| text(&row, "name")).collect(),
    })
}

/// Returns the query for the unlocked accounts that have the privilege, or can take a role that has it. On MariaDB, a
/// second one lists the routines that seem to write and run as a definer with that privilege.
fn holders(flavor: Flavor, version: &Version) -> String {
    let columns = format!("a.User AS name, a.Host AS host, {IS_LOCAL}");
    match flavor {
        Flavor::MySql if flavor.is_before_mysql_8(version) => {
            format!(
                "SELECT {columns} FROM mysql.user a WHERE Super_priv='Y' AND account_locked='N' LIMIT 100"
            )
        }
        Flavor::MySql => format!(
            "WITH RECURSIVE holder AS (SELECT User, Host FROM mysql.user WHERE Super_priv='Y' \
             UNION SELECT USER, HOST FROM mysql.global_grants WHERE PRIV='CONNECTION_ADMIN' \
             UNION SELECT e.TO_USER, e.TO_HOST FROM mysql.role_edges e JOIN holder h ON e.FROM_USER=h.User AND e.FROM_HOST=h.Host) \
             SELECT {columns} FROM mysql.user a WHERE account_locked='N' AND EXISTS (SELECT 1 FROM holder h \
             WHERE h.User=a.User AND h.Host=a.Host OR FIND_IN_SET(CAST(h.User AS BINARY), \
             CAST(REGEXP_REPLACE(@@mandatory_roles,'@[^,]*|[`'' ]','') AS BINARY))) LIMIT 100"
        ),
        Flavor::MariaDb => {
            let bits = |bit: u32| format!("CAST(JSON_VALUE(Priv,'$.access') AS UNSIGNED) & 1<<{bit}");
            let is_off = |key: &str| format!("COALESCE(JSON_VALUE(a.Priv,'$.{key}'),'0') IN ('0','false')");
            // SUPER includes READ ONLY ADMIN if it was granted before 10.11. A role has no host.
            let with = format!(
                "WITH RECURSIVE holder AS (SELECT User, Host FROM mysql.global_priv \
                 WHERE {} OR {} AND COALESCE(JSON_VALUE(Priv,'$.version_id'),0)<101100 \
                 UNION SELECT m.User, m.Host FROM mysql.roles_mapping m JOIN holder h ON m.Role=h.User AND h.Host='')",
                bits(33),
                bits(15)
            );
            format!(
                "{with} SELECT {columns} FROM mysql.global_priv a WHERE {} AND {} AND EXISTS (SELECT 1 FROM holder h \
                 WHERE h.User=a.User AND h.Host=a.Host OR h.User='PUBLIC' AND h.Host='') LIMIT 100; \
                 {with} SELECT DISTINCT CONCAT(p.db,'.',p.name) AS name FROM mysql.proc p \
                 JOIN holder h ON p.definer=CONCAT(h.User,'@',h.Host) WHERE p.security_type='DEFINER' \
                 AND p.db NOT IN ('mysql','sys') \
                 AND p.body REGEXP '(?i)(^|[^a-z_])(insert|update|delete|replace|truncate|execute)[[:space:]]' LIMIT 100",
                is_off("is_role"),
                is_off("account_locked")
            )
        }
    }
}
