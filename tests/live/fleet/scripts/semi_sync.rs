//! Scripts about commits that wait for a semi-sync acknowledgement, and about what ends the wait.

use super::{BOTH, MYSQL};
use crate::fleet::line::{Condition, Fault, Line, Script, insert};
use quorate_model::server::Flavor;
use test_support::fleet::{Account, Statement};

/// Returns lines that enable semi-sync on server 1 without any semi-sync replica, and send one client's commit.
fn with_commit(timeout_ms: u64) -> Vec<Line> {
    vec![
        Line::RunSql(1, vec![Statement::SemiSyncTimeout(timeout_ms), Statement::SemiSyncSource(true)]),
        Line::Login("client", 1, Account::App),
        Line::Sends("client", insert(1)),
    ]
}

/// Returns the lines of [`with_commit`], and then waits until the commit is waiting for an acknowledgement.
fn with_waiting_commit(timeout_ms: u64) -> Vec<Line> {
    after(with_commit(timeout_ms), vec![Line::Until(1, Condition::CommitsWait)])
}

const LONG_MS: u64 = 4_000_000_000;

fn after(mut lines: Vec<Line>, more: Vec<Line>) -> Vec<Line> {
    lines.extend(more);
    lines
}

pub fn scripts() -> Vec<Script> {
    vec![
        Script {
            name: "a waiting commit is in the binlog but not yet visible to readers",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![Line::NoResponseYet("client"), Line::RecordFacts(1), Line::Rows(1)],
                )
            },
        },
        Script {
            name: "KILL QUERY of a waiting commit: MariaDB acknowledges it, MySQL keeps waiting",
            flavors: BOTH,
            servers: 1,
            lines: |flavor| {
                let mut lines = after(with_waiting_commit(LONG_MS), vec![Line::Kills(1, "client", false)]);
                match flavor {
                    Flavor::MySql => {
                        lines.extend([Line::Fault(1, Fault::Rest(300)), Line::NoResponseYet("client")]);
                    }
                    Flavor::MariaDb => lines.push(Line::Response("client")),
                }
                lines.extend([Line::RecordFacts(1), Line::Rows(1)]);
                lines
            },
        },
        Script {
            name: "KILL CONNECTION of a waiting commit: no acknowledgement; on MySQL it keeps its lock",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![
                        Line::Kills(1, "client", true),
                        Line::Response("client"),
                        Line::Fault(1, Fault::Rest(300)),
                        Line::Rows(1),
                        Line::RunSql(1, vec![Statement::LockWaitTimeout(1), Statement::ReadOnly(true)]),
                        Line::RecordFacts(1),
                    ],
                )
            },
        },
        Script {
            name: "waiting commits block read_only until the lock wait times out",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![
                        Line::RunSql(1, vec![Statement::LockWaitTimeout(1), Statement::ReadOnly(true)]),
                        Line::NoResponseYet("client"),
                        Line::RecordFacts(1),
                    ],
                )
            },
        },
        Script {
            name: "switching semi-sync off tells every waiting client that its commit is safe",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![
                        Line::Login("second", 1, Account::App),
                        Line::Sends("second", insert(2)),
                        Line::Until(1, Condition::Busy(2)),
                        Line::RunSql(1, vec![Statement::SemiSyncSource(false)]),
                        Line::Response("client"),
                        Line::Response("second"),
                        Line::RecordFacts(1),
                        Line::Rows(1),
                    ],
                )
            },
        },
        Script {
            name: "offline_mode disconnects waiting clients without an OK; then semi-sync goes off and \
                 read_only on",
            flavors: MYSQL,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![
                        Line::RunSql(1, vec![Statement::OfflineMode(true)]),
                        Line::Response("client"),
                        Line::Login("late", 1, Account::App),
                        Line::RunSql(
                            1,
                            vec![
                                Statement::SemiSyncSource(false),
                                Statement::LockWaitTimeout(1),
                                Statement::SuperReadOnly(true),
                            ],
                        ),
                        Line::RecordFacts(1),
                        Line::Rows(1),
                    ],
                )
            },
        },
        Script {
            name: "with a finite timeout, a frozen source confirms a commit without a replica after the thaw",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(2_500),
                    vec![
                        Line::Fault(1, Fault::Freeze),
                        Line::Fault(1, Fault::Rest(3_000)),
                        Line::NoResponseYet("client"),
                        Line::Fault(1, Fault::Thaw),
                        Line::Response("client"),
                        Line::Until(1, Condition::SemiSync(false)),
                        Line::RecordFacts(1),
                        Line::Rows(1),
                    ],
                )
            },
        },
        Script {
            name: "a crash while a commit waits leaves it on the old source",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                after(
                    with_waiting_commit(LONG_MS),
                    vec![
                        Line::Fault(1, Fault::Kill),
                        Line::Response("client"),
                        Line::Fault(1, Fault::Boot),
                        Line::RecordFacts(1),
                        Line::Rows(1),
                    ],
                )
            },
        },
        Script {
            name: "a waiting CREATE USER blocks logins",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::RunSql(
                        1,
                        vec![Statement::SemiSyncTimeout(LONG_MS), Statement::SemiSyncSource(true)],
                    ),
                    Line::Login("looker", 1, Account::Admin),
                    Line::Login("client", 1, Account::Admin),
                    Line::Sends("client", vec![Statement::CreateUser]),
                    Line::Fault(1, Fault::Rest(500)),
                    Line::NoResponseYet("client"),
                    Line::Login("late", 1, Account::App),
                    Line::Sends("looker", vec![Statement::SemiSyncSource(false)]),
                    Line::Response("looker"),
                    Line::Response("client"),
                    Line::Login("later", 1, Account::App),
                ]
            },
        },
        Script {
            name: "a semi-sync replica that connects acknowledges the waiting commits",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    vec![Line::RunSql(2, vec![Statement::SemiSyncReplica(true)])],
                    after(
                        with_waiting_commit(LONG_MS),
                        vec![
                            Line::Fault(2, Fault::Follow(1)),
                            Line::Response("client"),
                            Line::Until(1, Condition::Ackers(1)),
                            Line::Until(2, Condition::HasApplied(1)),
                            Line::RecordFacts(1),
                            Line::RecordFacts(2),
                        ],
                    ),
                )
            },
        },
        Script {
            name: "a replica acknowledges on receipt, not on apply; if two are required, one is not enough",
            flavors: BOTH,
            servers: 3,
            lines: |flavor| {
                let mut on = vec![Statement::SemiSyncTimeout(LONG_MS)];
                if flavor == Flavor::MySql {
                    on.push(Statement::SemiSyncWaitFor(2));
                }
                on.push(Statement::SemiSyncSource(true));
                let mut lines = vec![
                    Line::RunSql(2, vec![Statement::SemiSyncReplica(true)]),
                    Line::RunSql(3, vec![Statement::SemiSyncReplica(true)]),
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(2, crate::fleet::line::stop(test_support::fleet::Thread::Applier)),
                    Line::RunSql(1, on),
                    Line::Until(1, Condition::Ackers(1)),
                    Line::Login("client", 1, Account::App),
                    Line::Sends("client", insert(1)),
                ];
                if flavor == Flavor::MySql {
                    lines.extend([
                        Line::Until(1, Condition::CommitsWait),
                        Line::Fault(1, Fault::Rest(300)),
                        Line::NoResponseYet("client"),
                        Line::Fault(3, Fault::Follow(1)),
                    ]);
                }
                lines.extend([Line::Response("client"), Line::Rows(1), Line::Rows(2), Line::RecordFacts(1)]);
                lines
            },
        },
        Script {
            name: "a source that fell back to asynchronous replication resumes semi-sync when a \
                 replica has caught up",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    // The commit waits too briefly for the script to be sure of seeing it.
                    with_commit(300),
                    vec![
                        Line::Response("client"),
                        Line::Until(1, Condition::SemiSync(false)),
                        Line::RunSql(2, vec![Statement::SemiSyncReplica(true)]),
                        Line::Fault(2, Fault::Follow(1)),
                        Line::Until(2, Condition::HasApplied(1)),
                        Line::Until(1, Condition::SemiSync(true)),
                        Line::RecordFacts(1),
                    ],
                )
            },
        },
        Script {
            name: "offline_mode on the source disconnects its replicas",
            flavors: MYSQL,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, vec![Statement::OfflineMode(true)]),
                    // A connection attempt in progress may fail in its TLS handshake (error 2026). The next
                    // attempt gets error 3032.
                    Line::Until(2, Condition::ReceiverError(3032)),
                    Line::RecordFacts(2),
                ]
            },
        },
    ]
}
