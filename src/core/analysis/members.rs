//! The problem table for all servers of a cluster, with one file per topic. Every row that applies to a
//! server is reported. These problems are never verdicts on the primary, so they start no failover; see
//! `rows` for those.
//!
//! In a row, `applies` is the condition and `says` builds the message. Their parameter `s` is the
//! [`ServerView`] of one server, in which `followers` are the direct replicas that respond, and `presence` is
//! the server's reachability.
//!
//! To add a problem, add its code to `code.rs`, its row to the topic's file, its section to
//! `src/model/guide/problems.md`, and `tests/scenarios/analysis/CODE.txt`.

mod access;
mod compatibility;
mod context;
mod events;
mod identity;
mod out_of_service;
mod promotion;
mod reachability;
mod replication;
mod roles;
mod semi_sync;
pub mod server;
mod sinks;

use self::server::ServerView;
use super::{
    Class, Code, Repair, Severity, orchestrator,
    problem::{Problem, View},
};
use crate::refusal::Refusal;

/// The definition of one problem code.
#[derive(Debug)]
pub struct MemberRow {
    pub code: Code,
    pub class: Class,
    pub severity: Severity,
    pub repair: Repair,
    /// A general description, for lists of codes.
    pub describes: &'static str,
    /// Returns whether a server has the problem.
    pub applies: fn(&ServerView<'_>) -> bool,
    /// Returns the message for a server that has the problem, including its address.
    pub says: fn(&ServerView<'_>) -> String,
}

/// The topics, in the order in which a server's problems are shown.
const TOPICS: [&[MemberRow]; 11] = [
    reachability::ROWS,
    out_of_service::ROWS,
    identity::ROWS,
    roles::ROWS,
    semi_sync::ROWS,
    replication::ROWS,
    access::ROWS,
    promotion::ROWS,
    compatibility::ROWS,
    events::ROWS,
    sinks::ROWS,
];

/// Returns the rows of all topics.
pub fn rows() -> impl Iterator<Item = &'static MemberRow> {
    TOPICS.into_iter().flatten()
}

/// Returns the problems of every server in the cluster. Problems of a server in downtime are reported with
/// severity `Info`.
pub fn problems(view: &View<'_>, promotion_refusal: Option<&Refusal>) -> Vec<Problem> {
    let servers =
        view.cluster.members.values().map(|member| ServerView::new(view, promotion_refusal, member));
    servers
        .flat_map(|server| {
            let is_explained = |row: &MemberRow| {
                row.code == Code::ErrantReplica && roles::has_only_heartbeats(view, &server)
            };
            let applying = rows().filter(|row| (row.applies)(&server) && !is_explained(row));
            let mut found: Vec<Problem> =
                applying.map(|row| problem(row, &server, (row.says)(&server))).collect();
            for (code, text) in context::problems(view, &server) {
                let row =
                    rows().find(|row| row.code == code).filter(|_| found.iter().all(|it| it.code != code));
                found.extend(
                    row.map(|row| Problem { repair: Repair::Nothing, ..problem(row, &server, text) }),
                );
            }
            found
        })
        .collect()
}

fn problem(row: &MemberRow, server: &ServerView<'_>, text: String) -> Problem {
    // A downtime announces that a server will be away, not that it may lose data.
    let (severity, text) = match server.downtime.filter(|_| row.code != Code::HistoryRewritten) {
        Some(downtime) => (Severity::Info, format!("{text} (in downtime: {})", downtime.why)),
        None => (row.severity, text),
    };
    let lacks_task = row.code == Code::LeftBehindReplica && server.task.is_none();
    Problem {
        code: row.code,
        orchestrator: orchestrator::name(row.code, &server.replica_summary()),
        class: row.class,
        severity,
        repair: if lacks_task { Repair::Nothing } else { row.repair },
        subject: server.member.server.clone(),
        address: server.member.address.clone(),
        text,
        evidence: None,
        needs_canary: false,
    }
}
