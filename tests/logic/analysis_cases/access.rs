//! Scenario keywords for the results of a server's access check: `lacks=PRIVILEGE`, `denied`,
//! `no_replication` and `auto_failover`. Each keyword introduces one defect into an otherwise correctly
//! configured server.

use std::sync::Arc;

use quorate_model::{
    access::{Access, ExternalFailover, Login},
    grants::Grants,
    server::Flavor,
};

use crate::analysis_cases::fixture::Fixture;

/// Applies the keyword if it belongs to this module, and returns whether it did.
pub fn apply_keyword(fleet: &mut Fixture, name: &str, word: &str, value: &str) -> bool {
    let mut access = fleet.observation(name).access.as_deref().cloned().unwrap_or_else(full_access);
    match word {
        // In the tables, `+` stands for a space.
        "lacks" => access.grants = Some(grants(&value.replace('+', " "))),
        "denied" => {
            let why = "Access denied for user 'repl'@'10.0.0.9' (using password: YES)".into();
            access.replication = Login::Refused { user: "repl".into(), code: 1045, why, worked: true };
        }
        "no_replication" => access.replication = login(false),
        "auto_failover" => access
            .movers
            .push(ExternalFailover { what: "what moves it".into(), mend: "what ends that".into() }),
        _ => return false,
    }
    fleet.observation(name).access = Some(Arc::new(access));
    true
}

fn full_access() -> Access {
    Access {
        account: "'quorate'@'%'".into(),
        grants: Some(grants("nothing")),
        replication: login(true),
        offers_tls: true,
        clock_off_ms: Some(3),
        ..Access::new(Flavor::MySql, "9.7.4".parse().expect("a version"))
    }
}

fn login(may_replicate: bool) -> Login {
    Login::Works { account: "'repl'@'%'".into(), may_replicate: Some(may_replicate), over_tls: true }
}

/// Returns the grants from the manual as MySQL's `SHOW GRANTS` prints them, minus the privilege `without`.
fn grants(without: &str) -> Grants {
    let lines = [
        "GRANT RELOAD, PROCESS, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO `quorate`@`%`",
        "GRANT CONNECTION_ADMIN,REPLICATION_SLAVE_ADMIN,SYSTEM_VARIABLES_ADMIN ON *.* TO `quorate`@`%`",
        "GRANT ALL PRIVILEGES ON `quorate`.* TO `quorate`@`%`",
        "GRANT SELECT ON `performance_schema`.* TO `quorate`@`%`",
    ];
    let lines: Vec<String> = lines.iter().map(|line| line.replace(without, "USAGE")).collect();
    Grants::parse(lines.iter().map(String::as_str))
}
