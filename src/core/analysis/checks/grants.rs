//! The grants that a failover needs, by flavour. The manual lists the same grants, and a live test revokes
//! each in turn.

use crate::analysis::{checks::Issues, members::server::ServerView};
use quorate_model::{
    access::Access, grants::Grants, inventory::EventStatus, policy::ScheduledEvents, server::Flavor,
};

/// The schema in which Quorate writes.
const SCHEMA: &str = "quorate";

/// A privilege, and the step that needs it.
struct RequiredGrant {
    privilege: &'static str,
    /// Older privileges that include this one.
    alternatives: &'static [&'static str],
    /// `None` for a global privilege.
    schema: Option<&'static str>,
    step: &'static str,
}

const fn global(privilege: &'static str, or: &'static [&'static str], step: &'static str) -> RequiredGrant {
    RequiredGrant { privilege, alternatives: or, schema: None, step }
}

// Tested on MySQL 5.7 and 9.7, MariaDB 10.11 and MariaDB 11.8. `super_includes` says on which versions SUPER still
// counts.
const MYSQL: &[RequiredGrant] = &[
    global("REPLICATION CLIENT", &["SUPER"], "reading the replication status"),
    global("REPLICATION SLAVE", &[], "finding replicas"),
    global("PROCESS", &[], "finding sessions that block writes"),
    global("RELOAD", &[], "detaching a new primary from its old source"),
    global("REPLICATION_SLAVE_ADMIN", &["SUPER"], "stopping and repointing replicas"),
    global("SYSTEM_VARIABLES_ADMIN", &["SUPER"], "switching read_only on and off"),
    global("CONNECTION_ADMIN", &["SUPER"], "fencing the old primary and killing its sessions"),
    HEARTBEATS,
];
const MYSQL_5_7: &[RequiredGrant] = &[
    global("REPLICATION CLIENT", &["SUPER"], "reading the replication status"),
    global("REPLICATION SLAVE", &[], "finding replicas"),
    global("PROCESS", &[], "finding sessions that block writes"),
    global("RELOAD", &[], "detaching a new primary from its old source"),
    global("SUPER", &[], "repointing replicas, switching read_only, fencing the old primary"),
    HEARTBEATS,
];
const HEARTBEATS: RequiredGrant = RequiredGrant {
    privilege: "SELECT",
    alternatives: &[],
    schema: Some("performance_schema"),
    step: "reading the replicas' heartbeats",
};
const MARIADB: &[RequiredGrant] = &[
    global("SLAVE MONITOR", &["SUPER"], "reading the replication status"),
    global("BINLOG MONITOR", &["REPLICATION CLIENT", "SUPER"], "reading binlog positions"),
    global("PROCESS", &[], "finding sessions that block writes"),
    global("RELOAD", &[], "detaching a new primary from its old source"),
    global("REPLICATION MASTER ADMIN", &[], "finding replicas, switching semi-sync"),
    global("REPLICATION SLAVE ADMIN", &["SUPER"], "stopping and repointing replicas"),
    global("READ_ONLY ADMIN", &["SUPER"], "switching read_only on and off"),
    global("CONNECTION ADMIN", &["SUPER"], "killing the old primary's sessions"),
];

/// The privileges that are checked on Quorate's own schema. They stand in for the rest, because the schema is
/// granted with `ALL`.
const SCHEMA_PRIVILEGES: [&str; 4] = ["CREATE", "INSERT", "UPDATE", "SELECT"];

/// The privileges that are needed to detach a server from its source and make it writable.
const PROMOTION_PRIVILEGES: [&str; 7] = [
    "SUPER",
    "RELOAD",
    "REPLICATION_SLAVE_ADMIN",
    "REPLICATION SLAVE ADMIN",
    "SYSTEM_VARIABLES_ADMIN",
    "CONNECTION_ADMIN",
    "READ_ONLY ADMIN",
];

/// A promotion is certain to fail without these: the IO thread cannot be stopped, or the server cannot be
/// made writable.
const ESSENTIAL: [&str; 5] = [
    "SUPER",
    "REPLICATION_SLAVE_ADMIN",
    "REPLICATION SLAVE ADMIN",
    "SYSTEM_VARIABLES_ADMIN",
    "READ_ONLY ADMIN",
];

/// Returns the missing grants that a promotion of this server uses, with the statement that grants them.
pub fn missing_for_promotion(access: &Access) -> Option<String> {
    lacking_among(access, &PROMOTION_PRIVILEGES)
}

/// Returns the missing grants that would make a failover to this server fail, with the statement that grants
/// them.
pub fn fails_promotion(access: &Access) -> Option<String> {
    lacking_among(access, &ESSENTIAL)
}

fn lacking_among(access: &Access, privileges: &[&str]) -> Option<String> {
    let lacking: Vec<&str> =
        lacking(access).iter().map(|need| need.privilege).filter(|name| privileges.contains(name)).collect();
    let names = lacking.join(", ");
    let account = &access.account;
    (!lacking.is_empty()).then(|| format!("{account} lacks {names} on it: GRANT {names} ON *.* TO {account}"))
}

/// Returns whether SUPER stands in for `privilege` on this server. MariaDB took READ_ONLY ADMIN out of SUPER
/// in 10.11, and all other privileges that have a name of their own in 11.0.1.
fn super_includes(access: &Access, privilege: &str) -> bool {
    let removed_in = if privilege == "READ_ONLY ADMIN" { (10, 11, 0) } else { (11, 0, 1) };
    access.flavor == Flavor::MySql || !access.version.at_least(removed_in)
}

/// Returns the required grants that the account lacks; none if its grants are unknown.
fn lacking(access: &Access) -> Vec<&'static RequiredGrant> {
    let Some(grants) = &access.grants else { return Vec::new() };
    let needs = match access.flavor {
        Flavor::MySql if access.is_before_mysql_8() => MYSQL_5_7,
        Flavor::MySql => MYSQL,
        Flavor::MariaDb => MARIADB,
    };
    let has = |need: &&RequiredGrant| {
        let counts = |other: &&&str| **other != "SUPER" || super_includes(access, need.privilege);
        let mut any = std::iter::once(&need.privilege).chain(need.alternatives.iter().filter(counts));
        any.any(|privilege| match need.schema {
            None => grants.has(privilege),
            Some(schema) => grants.has_on(schema, privilege),
        })
    };
    needs.iter().filter(|need| !has(need)).collect()
}

/// Returns the missing grants, with one statement for each scope. Returns nothing if the account's grants are
/// unknown.
pub fn missing(access: &Access) -> Issues {
    let Some(grants) = &access.grants else { return Vec::new() };
    let lacking = lacking(access);
    let account = &access.account;
    let mut found = Vec::new();
    let server_wide: Vec<&&RequiredGrant> = lacking.iter().filter(|need| need.schema.is_none()).collect();
    if !server_wide.is_empty() {
        let steps: Vec<String> =
            server_wide.iter().map(|need| format!("{} ({})", need.privilege, need.step)).collect();
        let names: Vec<&str> = server_wide.iter().map(|need| need.privilege).collect();
        let fix = format!("GRANT {} ON *.* TO {account}", names.join(", "));
        found.push((format!("{account} lacks {}", steps.join(", ")), fix));
    }
    for need in lacking {
        if let Some(schema) = need.schema {
            let fix = format!("GRANT {} ON {schema}.* TO {account}", need.privilege);
            found.push((format!("{account} lacks {} on {schema} ({})", need.privilege, need.step), fix));
        }
    }
    if !SCHEMA_PRIVILEGES.iter().all(|privilege| grants.has_on(SCHEMA, privilege)) {
        let what =
            format!("{account} cannot write to schema {SCHEMA} (verifying a new primary with a test write)");
        found.push((what, format!("GRANT ALL ON {SCHEMA}.* TO {account}")));
    }
    found
}

/// Returns the grants that are missing to move scheduled events to the next primary. A failover proceeds
/// without them, but the events then stop running.
pub fn for_events(access: &Access) -> Issues {
    let consequence = match access.flavor {
        Flavor::MySql => "would stop running after a failover or switchover",
        // An event keeps writing if its definer has READ ONLY ADMIN.
        Flavor::MariaDb => "would keep writing here or stop running after a failover or switchover",
    };
    unmovable_events(access, consequence)
}

/// Like [`for_events`], for a server that is not the primary. Its events have already been left behind.
pub(super) fn for_events_of_replica(access: &Access) -> Issues {
    let consequence = match access.flavor {
        Flavor::MySql => "have stopped, because it is not the primary, and may run nowhere",
        Flavor::MariaDb => "still write here or have stopped, although it is not the primary",
    };
    unmovable_events(access, consequence)
}

fn unmovable_events(access: &Access, consequence: &str) -> Issues {
    let lacking = lacking_for_events(access);
    if lacking.is_empty() || !access.has_events {
        return Vec::new();
    }
    let (names, account) = (lacking.join(", "), &access.account);
    let what = format!("the scheduled events of this server {consequence}: {account} lacks {names}");
    vec![(what, format!("GRANT {names} ON *.* TO {account}"))]
}

pub(super) fn lacking_for_events(access: &Access) -> Vec<&'static str> {
    let Some(grants) = &access.grants else { return Vec::new() };
    let needs: &[&str] = match access.flavor {
        Flavor::MySql if access.version.at_least((8, 2, 0)) => &["EVENT", "SET_ANY_DEFINER"],
        Flavor::MySql if access.is_before_mysql_8() => &["EVENT", "SUPER"],
        Flavor::MySql => &["EVENT", "SET_USER_ID"],
        Flavor::MariaDb => &["EVENT", "SET USER", "BINLOG ADMIN"],
    };
    let by_super = |need: &str| need != "EVENT" && grants.has("SUPER") && super_includes(access, need);
    needs.iter().copied().filter(|need| !grants.has(need) && !by_super(need)).collect()
}

/// Returns what would keep the primary's running events from running on this replica after its promotion.
pub fn for_events_of_primary(server: &ServerView<'_>) -> Issues {
    let is_candidate = !server.is_primary && server.policy.scheduled_events != ScheduledEvents::Leave;
    let inventory = server.primary.and_then(|primary| primary.routine.as_ref()).filter(|_| is_candidate);
    let running =
        inventory.iter().flat_map(|inventory| &inventory.events).filter(|e| e.status == EventStatus::Running);
    let definers: Vec<&str> = running.map(|event| event.definer.as_str()).collect();
    match server.access.and_then(|access| Some((access, access.grants.as_ref()?))) {
        Some((access, grants)) if !definers.is_empty() => to_run_events(access, grants, &definers),
        _ => Vec::new(),
    }
}

/// Returns what would keep events with these definers from running on the server.
fn to_run_events(access: &Access, grants: &Grants, definers: &[&str]) -> Issues {
    let account = &access.account;
    let mut found = Vec::new();
    let cannot_start = match access.setting("event_scheduler") {
        Some("DISABLED") => Some("its event scheduler is DISABLED".to_owned()),
        Some("OFF") if access.flavor == Flavor::MariaDb && !grants.has("SUPER") => {
            Some(format!("its event scheduler is OFF, and {account} may not start it without SUPER"))
        }
        _ => None,
    };
    if let Some(why) = cannot_start {
        let what = format!("the primary's scheduled events would not run here after a promotion: {why}");
        found.push((what, "set event_scheduler=ON in my.cnf and on the running server".to_owned()));
    }
    // The grants of other definers cannot be read. Those of root are known.
    let has_root_events = definers.iter().any(|definer| definer.starts_with("root@"));
    let has_system_users = access.flavor == Flavor::MySql && access.version.at_least((8, 0, 16));
    if has_system_users && has_root_events && !grants.has("SYSTEM_USER") {
        let what = format!(
            "scheduled events defined by root could not be enabled here: {account} lacks SYSTEM_USER"
        );
        found.push((what, format!("GRANT SYSTEM_USER ON *.* TO {account}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(flavor: Flavor, lines: &[&str]) -> Access {
        Access {
            account: "'quorate'@'%'".into(),
            grants: Some(Grants::parse(lines.iter().copied())),
            ..Access::new(flavor, "9.7.4".parse().unwrap())
        }
    }

    /// The manual's grants, as `SHOW GRANTS` prints them.
    const MANUAL_MYSQL: [&str; 4] = [
        "GRANT RELOAD, PROCESS, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO `quorate`@`%`",
        "GRANT CONNECTION_ADMIN,REPLICATION_SLAVE_ADMIN,SYSTEM_VARIABLES_ADMIN ON *.* TO `quorate`@`%`",
        "GRANT ALL PRIVILEGES ON `quorate`.* TO `quorate`@`%`",
        "GRANT SELECT ON `performance_schema`.* TO `quorate`@`%`",
    ];
    const MANUAL_MARIADB: [&str; 2] = [
        "GRANT RELOAD, PROCESS, REPLICATION SLAVE, BINLOG MONITOR, CONNECTION ADMIN, READ_ONLY ADMIN, \
         REPLICATION SLAVE ADMIN, REPLICATION MASTER ADMIN, SLAVE MONITOR ON *.* TO `quorate`@`%` IDENTIFIED BY PASSWORD '*0A'",
        "GRANT ALL PRIVILEGES ON `quorate`.* TO `quorate`@`%`",
    ];

    #[test]
    fn the_readme_grants_suffice_and_each_missing_one_is_reported() {
        for (flavor, lines) in [(Flavor::MySql, &MANUAL_MYSQL[..]), (Flavor::MariaDb, &MANUAL_MARIADB[..])] {
            assert_eq!(missing(&access(flavor, lines)), vec![], "{flavor}");
            let needs = if flavor == Flavor::MySql { MYSQL } else { MARIADB };
            for need in needs {
                let without: Vec<String> =
                    lines.iter().map(|line| line.replacen(need.privilege, "USAGE", 1)).collect();
                // Only the first match in a line is replaced, because `REPLICATION SLAVE` is a prefix of
                // another MariaDB privilege.
                let without: Vec<&str> = without.iter().map(String::as_str).collect();
                let found = missing(&access(flavor, &without));
                assert!(
                    found.iter().any(|(_, fix)| fix.contains(need.privilege)),
                    "{}: {found:?}",
                    need.privilege
                );
            }
        }
    }

    #[test]
    fn missing_global_grants_are_combined_into_one_statement() {
        let found =
            missing(&access(Flavor::MySql, &["GRANT PROCESS, REPLICATION CLIENT ON *.* TO `quorate`@`%`"]));
        let fixes: Vec<&str> = found.iter().map(|(_, fix)| fix.as_str()).collect();
        assert_eq!(
            fixes,
            [
                "GRANT REPLICATION SLAVE, RELOAD, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN ON *.* TO \
                 'quorate'@'%'",
                "GRANT SELECT ON performance_schema.* TO 'quorate'@'%'",
                "GRANT ALL ON quorate.* TO 'quorate'@'%'",
            ]
        );
    }

    #[test]
    fn mysql_5_7_is_never_told_to_grant_a_dynamic_privilege() {
        let on_5_7 = |lines: &[&str]| Access {
            version: "5.7.20-log".parse().unwrap(),
            has_events: true,
            ..access(Flavor::MySql, lines)
        };
        let without = on_5_7(&[MANUAL_MYSQL[0], MANUAL_MYSQL[2], MANUAL_MYSQL[3]]);
        let fixes = |found: Issues| found.into_iter().map(|(_, fix)| fix).collect::<Vec<_>>();
        assert_eq!(fixes(missing(&without)), ["GRANT SUPER ON *.* TO 'quorate'@'%'"]);
        assert_eq!(fixes(for_events(&without)), ["GRANT EVENT, SUPER ON *.* TO 'quorate'@'%'"]);
        assert!(fails_promotion(&without).is_some());
        assert_eq!(to_run_events(&without, &Grants::default(), &["root@localhost"]), vec![]);
        let root = on_5_7(&["GRANT ALL PRIVILEGES ON *.* TO 'root'@'%'"]);
        assert!(missing(&root).is_empty() && !root.may_persist());
    }

    #[test]
    fn all_privileges_and_unknown_grants_give_no_finding() {
        for flavor in [Flavor::MySql, Flavor::MariaDb] {
            assert_eq!(
                missing(&access(flavor, &["GRANT ALL PRIVILEGES ON *.* TO `root`@`localhost`"])),
                vec![]
            );
            assert_eq!(missing(&Access { grants: None, ..access(flavor, &[]) }), vec![]);
        }
    }

    #[test]
    fn super_counts_only_on_versions_where_it_includes_the_privilege() {
        let lines = [
            "GRANT SUPER, RELOAD, PROCESS, EVENT, REPLICATION MASTER ADMIN ON *.* TO `quorate`@`%`",
            MANUAL_MARIADB[1],
        ];
        for (version, expected, lacks_for_events) in [
            ("10.6.20-MariaDB", "", false),
            ("10.11.19-MariaDB", "READ_ONLY ADMIN", false),
            (
                "11.8.6-MariaDB",
                "SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN",
                true,
            ),
        ] {
            let version = version.parse().unwrap();
            let access = Access { version, has_events: true, ..access(Flavor::MariaDb, &lines) };
            let names: Vec<&str> = lacking(&access).iter().map(|need| need.privilege).collect();
            assert_eq!(names.join(", "), expected);
            assert_eq!(fails_promotion(&access).is_some(), !expected.is_empty(), "{expected}");
            assert_eq!(!for_events(&access).is_empty(), lacks_for_events, "{expected}");
        }
    }

    #[test]
    fn a_replica_that_could_not_run_the_events_of_the_primary_is_named() {
        for (flavor, privileges, scheduler, definer, expected) in [
            (Flavor::MariaDb, "EVENT", "OFF", "app@%", Some("event_scheduler=ON")),
            (Flavor::MariaDb, "EVENT, SUPER", "OFF", "root@localhost", None),
            (Flavor::MySql, "EVENT", "OFF", "app@%", None),
            (Flavor::MySql, "EVENT", "DISABLED", "app@%", Some("event_scheduler=ON")),
            (Flavor::MySql, "EVENT", "ON", "root@localhost", Some("GRANT SYSTEM_USER")),
        ] {
            let settings = vec![("event_scheduler".to_owned(), scheduler.to_owned())];
            let access =
                Access { settings, ..access(flavor, &[&format!("GRANT {privileges} ON *.* TO `q`@`%`")]) };
            let found = to_run_events(&access, access.grants.as_ref().unwrap(), &[definer]);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            assert!(expected.is_none_or(|fix| found[0].1.contains(fix)), "{found:?}");
        }
    }

    #[test]
    fn scheduled_events_need_extra_grants() {
        for (flavor, lines, rest) in [
            (Flavor::MySql, &MANUAL_MYSQL[..], "GRANT EVENT, SET_ANY_DEFINER ON *.* TO `quorate`@`%`"),
            (
                Flavor::MariaDb,
                &MANUAL_MARIADB[..],
                "GRANT EVENT, SET USER, BINLOG ADMIN ON *.* TO `quorate`@`%`",
            ),
        ] {
            let account = access(flavor, lines);
            assert_eq!(for_events(&account), vec![], "{flavor}: no events");
            let account = Access { has_events: true, ..account };
            assert!(for_events_of_replica(&account)[0].0.contains("have stopped"), "{flavor}");
            let found = for_events(&account);
            assert_eq!(found[0].1.replace('\'', "`"), rest, "{flavor}");
            let granted = Access { has_events: true, ..access(flavor, &[lines, &[rest]].concat()) };
            assert_eq!(for_events(&granted), vec![], "{flavor}");
        }
    }
}
