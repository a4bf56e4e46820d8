//! Scripts about blocking writers, statements that take effect late, and exhausted connections.

use super::BOTH;
use crate::fleet::line::{Condition, Fault, Line, Script, insert};
use test_support::fleet::{Account, Statement};

pub fn scripts() -> Vec<Script> {
    vec![
        Script {
            name: "a statement sent to a frozen server runs when it thaws, although its client is gone",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("gone", 1, Account::Admin),
                    Line::Fault(1, Fault::Freeze),
                    Line::Sends("gone", vec![Statement::ReadOnly(true)]),
                    Line::Fault(1, Fault::Rest(300)),
                    Line::Disconnects("gone"),
                    Line::Login("late", 1, Account::App),
                    Line::Fault(1, Fault::Thaw),
                    Line::Until(1, Condition::ReadOnly),
                    Line::RecordFacts(1),
                ]
            },
        },
        Script {
            name: "a session whose client is gone still runs its statements to the end",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("gone", 1, Account::Admin),
                    // A statement left running by the previous script would be mistaken for the one that is
                    // sent here.
                    Line::Until(1, Condition::Busy(0)),
                    Line::Sends("gone", vec![Statement::Sleep(700), Statement::ReadOnly(true)]),
                    Line::Until(1, Condition::Busy(1)),
                    Line::Disconnects("gone"),
                    Line::Until(1, Condition::ReadOnly),
                ]
            },
        },
        Script {
            name: "read_only waits behind a long update, and new writes behind read_only",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("long", 1, Account::App),
                    Line::Login("switch", 1, Account::Admin),
                    Line::Login("new", 1, Account::App),
                    Line::Sends("long", vec![Statement::LongUpdate(3_000)]),
                    Line::Until(1, Condition::Busy(1)),
                    Line::Sends("switch", vec![Statement::ReadOnly(true)]),
                    Line::Until(1, Condition::Busy(2)),
                    Line::Sends("new", insert(1)),
                    Line::Until(1, Condition::Busy(3)),
                    Line::NoResponseYet("switch"),
                    Line::NoResponseYet("new"),
                    Line::Response("switch"),
                    Line::Response("new"),
                    Line::Rows(1),
                ]
            },
        },
        Script {
            name: "a table lock blocks read_only; an idle transaction does not, and cannot commit afterwards",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("holder", 1, Account::App),
                    Line::Sends("holder", vec![Statement::LockTables]),
                    Line::Response("holder"),
                    Line::RunSql(1, vec![Statement::LockWaitTimeout(1), Statement::ReadOnly(true)]),
                    Line::Sends(
                        "holder",
                        vec![Statement::UnlockTables, Statement::Begin, Statement::Insert(1)],
                    ),
                    Line::Response("holder"),
                    Line::RunSql(1, vec![Statement::LockWaitTimeout(1), Statement::ReadOnly(true)]),
                    Line::Sends("holder", vec![Statement::Commit]),
                    Line::Response("holder"),
                    Line::Rows(1),
                    Line::Login("app", 1, Account::App),
                    Line::Sends("app", insert(2)),
                    Line::Response("app"),
                    Line::RunSql(1, insert(3)),
                    Line::Rows(1),
                ]
            },
        },
        Script {
            name: "a saturated server rejects new clients and keeps serving connected ones",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("inside", 1, Account::App),
                    Line::Fault(1, Fault::Saturate),
                    Line::Login("outside", 1, Account::App),
                    Line::Sends("inside", insert(1)),
                    Line::Response("inside"),
                ]
            },
        },
        Script {
            name: "KILL of an idle client and of a long statement",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("idle", 1, Account::App),
                    Line::Login("busy", 1, Account::App),
                    Line::Sends("busy", vec![Statement::LongUpdate(20_000)]),
                    Line::Until(1, Condition::Busy(1)),
                    Line::Kills(1, "idle", true),
                    Line::Kills(1, "busy", false),
                    Line::Response("busy"),
                    Line::Response("idle"),
                    Line::RunSql(1, vec![Statement::KillConnection(4_000_000)]),
                ]
            },
        },
    ]
}
