//! Problems of any server of a cluster: a table of rows in families, one file each. Every row that applies to a server is
//! a problem of that server. None of them is ever a verdict: what is repaired by itself stands in `rows`.
//!
//! A new row: its code in `code.rs`, the row in its family, its section of `src/model/guide/problems.md`, `tests/scenarios/analysis/CODE.txt`.

mod access;
mod aside;
mod events;
mod identity;
mod presence;
mod promotion;
mod replication;
mod roles;
mod semi_sync;
pub mod server;
mod told;
mod unlike;

use self::server::Server;
use super::{
    Class, Code, Repair, Severity, orchestrator,
    problem::{Problem, View},
};
use crate::core::refusal::Refusal;

/// One problem code of servers.
#[derive(Debug)]
pub struct MemberRow {
    /// Its code.
    pub code: Code,
    /// What kind of repair it needs, or `None`.
    pub class: Class,
    /// How loudly it is shown.
    pub severity: Severity,
    /// What is done about it.
    pub repair: Repair,
    /// What it means, for lists of codes.
    pub describes: &'static str,
    /// Whether it is so.
    pub applies: fn(&Server<'_>) -> bool,
    /// The sentence that says it with its numbers, the server's address in it.
    pub says: fn(&Server<'_>) -> String,
}

/// The families, in the order in which a server's problems are shown.
const FAMILIES: [&[MemberRow]; 11] = [
    presence::ROWS,
    aside::ROWS,
    identity::ROWS,
    roles::ROWS,
    semi_sync::ROWS,
    replication::ROWS,
    access::ROWS,
    promotion::ROWS,
    unlike::ROWS,
    events::ROWS,
    told::ROWS,
];

/// Every row.
pub fn rows() -> impl Iterator<Item = &'static MemberRow> {
    FAMILIES.into_iter().flatten()
}

/// What is wrong with each server of the cluster. What is known of one in downtime is told, but not loudly.
pub fn problems(view: &View<'_>, nobody: Option<&Refusal>) -> Vec<Problem> {
    let servers = view.cluster.members.values().map(|member| Server::of(view, nobody, member));
    servers
        .flat_map(|server| {
            let found: Vec<Problem> =
                rows().filter(|row| (row.applies)(&server)).map(|row| problem(row, &server)).collect();
            found
        })
        .collect()
}

fn problem(row: &MemberRow, server: &Server<'_>) -> Problem {
    let text = (row.says)(server);
    let (severity, text) = match server.downtime {
        Some(downtime) => (Severity::Info, format!("{text} (in downtime: {})", downtime.why)),
        None => (row.severity, text),
    };
    Problem {
        code: row.code,
        orchestrator: orchestrator::name(row.code, &server.below()),
        class: row.class,
        severity,
        repair: row.repair,
        subject: server.member.server.clone(),
        address: server.member.address.clone(),
        text,
        evidence: None,
        needs_witness: false,
    }
}
