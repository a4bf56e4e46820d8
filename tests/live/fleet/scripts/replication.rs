//! Scripts about receivers, relay logs, appliers and GTID positions.

use quorate_model::facts::Receiver;

use super::{BOTH, MARIADB, MYSQL};
use crate::fleet::line::{Condition, Fault, Line, Script, insert, start, stop};
use test_support::fleet::{Account, Statement, Thread};

/// Returns lines after which server 2 has two received but unapplied rows, and its source is dead.
pub fn with_unapplied() -> Vec<Line> {
    vec![
        Line::Fault(2, Fault::Follow(1)),
        Line::RunSql(1, insert(1)),
        Line::Until(2, Condition::HasApplied(1)),
        Line::RunSql(2, stop(Thread::Applier)),
        Line::RunSql(1, insert(2)),
        Line::RunSql(1, insert(3)),
        Line::Until(2, Condition::HasReceived(1)),
        Line::RecordFacts(1),
        Line::Fault(1, Fault::Kill),
        Line::Until(2, Condition::ReceiverFailed),
    ]
}

fn after(mut lines: Vec<Line>, more: Vec<Line>) -> Vec<Line> {
    lines.extend(more);
    lines
}

pub fn scripts() -> Vec<Script> {
    vec![
        Script {
            name: "a replica applies its source's writes and receives heartbeats",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::RecordFacts(1),
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::Until(2, Condition::Heartbeat),
                    Line::RecordFacts(1),
                    Line::RecordFacts(2),
                    Line::Rows(2),
                    Line::RunSql(1, insert(2)),
                ]
            },
        },
        Script {
            name: "received transactions are applied after the source has died",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::RecordFacts(2),
                        Line::Rows(2),
                        Line::RunSql(2, start(Thread::Applier)),
                        Line::Until(2, Condition::HasApplied(1)),
                        Line::Rows(2),
                        Line::RecordFacts(2),
                    ],
                )
            },
        },
        Script {
            name: "starting the applier with the receiver stopped: MariaDB deletes the relay log, MySQL applies it",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::RunSql(2, stop(Thread::Receiver)),
                        Line::RecordFacts(2),
                        Line::RunSql(2, start(Thread::Applier)),
                        Line::Fault(2, Fault::Rest(300)),
                        Line::RecordFacts(2),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "starting the receiver with the applier stopped: MariaDB deletes the relay log",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::RunSql(2, stop(Thread::Receiver)),
                        Line::RunSql(2, start(Thread::Receiver)),
                        Line::Until(2, Condition::ReceiverFailed),
                        Line::RecordFacts(2),
                    ],
                )
            },
        },
        Script {
            name: "CHANGE with both threads stopped deletes the relay log",
            flavors: BOTH,
            servers: 3,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::ChangeSource(2, 3, true),
                        Line::RunSql(2, stop(Thread::Receiver)),
                        Line::ChangeSource(2, 3, true),
                        Line::RecordFacts(2),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "CHANGE with the applier running keeps the relay log",
            flavors: MYSQL,
            servers: 3,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::Fault(2, Fault::HoldApplier(2)),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasReceived(1)),
                    Line::RecordFacts(1),
                    Line::Fault(1, Fault::Kill),
                    Line::Until(2, Condition::ReceiverFailed),
                    Line::RunSql(2, stop(Thread::Receiver)),
                    Line::ChangeSource(2, 3, true),
                    Line::ChangeSource(2, 3, false),
                    Line::RecordFacts(2),
                    Line::Fault(2, Fault::LetApplierGo),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::Rows(2),
                ]
            },
        },
        Script {
            name: "a restarted replica keeps its relay log on MySQL, but not on MariaDB",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::Fault(2, Fault::Kill),
                        Line::Fault(2, Fault::Boot),
                        Line::Until(2, Condition::ReceiverFailed),
                        Line::Fault(2, Fault::Rest(300)),
                        Line::RecordFacts(2),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "RESET removes the channel and its relay log",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::RunSql(2, vec![Statement::ResetAll(String::new())]),
                        Line::RunSql(2, stop(Thread::Receiver)),
                        Line::RunSql(2, vec![Statement::ResetAll(String::new())]),
                        Line::RecordFacts(2),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "statements on a channel that does not exist",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::RunSql(1, stop(Thread::Receiver)),
                    Line::RunSql(1, start(Thread::Receiver)),
                    Line::RunSql(1, vec![Statement::ResetAll(String::new())]),
                ]
            },
        },
        Script {
            name: "a frozen source: the receiver times out, and reconnects after the thaw",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::RecordFacts(1),
                    Line::Fault(1, Fault::Freeze),
                    Line::RecordFacts(2),
                    Line::Until(2, Condition::Receiver(Receiver::Connecting)),
                    Line::RecordFacts(2),
                    Line::Login("late", 1, Account::App),
                    Line::Fault(1, Fault::Thaw),
                    Line::Until(2, Condition::Receiver(Receiver::Running)),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::RecordFacts(2),
                ]
            },
        },
        Script {
            name: "a killed source: the receiver cannot connect, and reconnects after the restart",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::Fault(1, Fault::Kill),
                    Line::Login("app", 1, Account::App),
                    Line::Until(2, Condition::ReceiverFailed),
                    Line::RecordFacts(2),
                    Line::Fault(1, Fault::Boot),
                    Line::Until(2, Condition::Receiver(Receiver::Running)),
                    Line::RecordFacts(2),
                    Line::RecordFacts(1),
                ]
            },
        },
        Script {
            name: "an errant write on a replica",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::Fault(2, Fault::Errant(50)),
                    Line::RecordFacts(2),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasReceived(1)),
                    Line::Fault(2, Fault::Rest(300)),
                    Line::RecordFacts(2),
                    Line::Rows(2),
                ]
            },
        },
        Script {
            name: "a conflicting row stops the applier",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::Fault(2, Fault::Unlogged(7)),
                    Line::RunSql(1, insert(7)),
                    Line::Until(2, Condition::ApplierStopped),
                    Line::RecordFacts(2),
                ]
            },
        },
        Script {
            name: "a replica is pointed at a source that lacks some of its transactions",
            flavors: BOTH,
            servers: 3,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::RunSql(2, stop(Thread::Both)),
                    Line::Fault(3, Fault::Follow(1)),
                    Line::Until(3, Condition::HasApplied(1)),
                    Line::RunSql(3, stop(Thread::Both)),
                    // Server 3 writes as if it had been promoted. Server 2 replicates that write and is then
                    // pointed back at server 1.
                    Line::Fault(3, Fault::Errant(2)),
                    Line::ChangeSource(2, 3, true),
                    Line::RunSql(2, start(Thread::Both)),
                    Line::Until(2, Condition::HasApplied(3)),
                    Line::RunSql(2, stop(Thread::Both)),
                    Line::ChangeSource(2, 1, true),
                    Line::RunSql(2, start(Thread::Both)),
                    Line::Fault(2, Fault::Rest(500)),
                    Line::RecordFacts(2),
                ]
            },
        },
        Script {
            name: "a former primary has an empty position and would fetch everything again",
            flavors: MARIADB,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::RunSql(2, stop(Thread::Both)),
                    Line::RunSql(2, vec![Statement::ResetAll(String::new()), Statement::ReadOnly(false)]),
                    Line::RunSql(2, insert(3)),
                    Line::RecordFacts(2),
                    Line::ChangeSource(1, 2, true),
                    Line::RunSql(1, start(Thread::Both)),
                    Line::Fault(1, Fault::Rest(500)),
                    Line::RecordFacts(1),
                    Line::Rows(1),
                ]
            },
        },
        Script {
            name: "a former primary accepts its current GTID position and refuses an older one",
            flavors: MARIADB,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(2, Fault::Follow(1)),
                    Line::RunSql(1, insert(1)),
                    Line::RunSql(1, insert(2)),
                    Line::Until(2, Condition::HasApplied(1)),
                    Line::RunSql(2, stop(Thread::Both)),
                    Line::RunSql(2, vec![Statement::ResetAll(String::new()), Statement::ReadOnly(false)]),
                    Line::RunSql(2, insert(3)),
                    Line::RecordFacts(2),
                    Line::ChangeSource(1, 2, true),
                    Line::RunSql(1, vec![Statement::GtidSlavePos("0-1-1".into())]),
                    Line::RunSql(1, vec![Statement::GtidSlavePos("0-1-2".into())]),
                    Line::RunSql(1, start(Thread::Both)),
                    Line::Until(1, Condition::HasApplied(2)),
                    Line::RecordFacts(1),
                    Line::Rows(1),
                ]
            },
        },
    ]
}
