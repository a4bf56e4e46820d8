//! Finds the optional features that a server is not set up for. A failover needs none of them.

use super::{Issues, grants};
use quorate_model::{access::Access, copy::CopyAccess, rewind::lacking_grants};

/// The first release of MySQL that has the CLONE plugin.
pub(crate) const FIRST_CLONE_VERSION: (u16, u16, u16) = (8, 0, 17);

/// Finds an account that could not move scheduled events. If the server is known to run some, that is a finding of
/// `grants` instead.
pub fn scheduled_events(access: &Access) -> Issues {
    match access.has_events {
        true => Vec::new(),
        false => lacks(
            "scheduled events, if there are any, stop at a change of primary",
            access,
            &grants::lacking_for_events(access),
        ),
    }
}

/// Finds everything that keeps a MySQL server from being a donor or a recipient.
pub fn clone(access: &Access, copy: &CopyAccess) -> Issues {
    let unavailable = |why: &str, fix: &str| (format!("`reseed` is unavailable: {why}"), fix.to_owned());
    if !access.version.at_least(FIRST_CLONE_VERSION) {
        return vec![unavailable("it needs MySQL 8.0.17 or later", "upgrade the server")];
    }
    let mut lacking = vec!["BACKUP_ADMIN", "CLONE_ADMIN", "PERSIST_RO_VARIABLES_ADMIN"];
    lacking.retain(|privilege| !copy.grants.has(privilege));
    lacking.extend((!copy.sees_all_tables()).then_some("REFERENCES"));
    let mut found = lacks("`reseed` is unavailable", access, &lacking);
    if !copy.has_clone_plugin {
        found
            .push(unavailable("the CLONE plugin is not loaded", "in my.cnf: plugin_load_add=mysql_clone.so"));
    }
    if !copy.has_performance_schema {
        found.push(unavailable("performance_schema is off", "in my.cnf: performance_schema=ON"));
    }
    if !copy.non_innodb_tables.is_empty() {
        let why = format!("CLONE would not copy the rows of {}", copy.non_innodb_tables.join(", "));
        found.push(unavailable(&why, "convert these tables to InnoDB"));
    }
    found
}

/// Finds tables that a restart empties. A replica logs that as a transaction of its own, and then misses their rows.
pub fn memory_tables(access: &Access, copy: &CopyAccess) -> Issues {
    if copy.memory_tables.is_empty() && !copy.sees_all_tables() {
        return lacks(
            "it is unknown whether MEMORY tables would break a replica that restarts",
            access,
            &["REFERENCES"],
        );
    }
    let what = format!("MEMORY tables ({}) break each replica that restarts", copy.memory_tables.join(", "));
    Vec::from_iter(
        (!copy.memory_tables.is_empty()).then(|| (what, "convert these tables to InnoDB".to_owned())),
    )
}

/// Finds an account that could not rewind the server.
pub fn rewind(access: &Access) -> Issues {
    let lacking = access.grants.as_ref().map(|grants| lacking_grants(access.flavor, &access.version, grants));
    lacks(
        "`rewind` is unavailable, so a former primary may need a reseed",
        access,
        &lacking.unwrap_or_default(),
    )
}

fn lacks(consequence: &str, access: &Access, privileges: &[&str]) -> Issues {
    let (names, account) = (privileges.join(", "), &access.account);
    let issue =
        (format!("{consequence}: {account} lacks {names}"), format!("GRANT {names} ON *.* TO {account}"));
    Vec::from_iter((!privileges.is_empty()).then_some(issue))
}
