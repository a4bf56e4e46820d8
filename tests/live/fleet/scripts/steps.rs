//! Scripts of executor steps. They compare the results of the one executor on simulated and on real servers.

use super::{BOTH, MARIADB, replication::with_unapplied};
use crate::fleet::line::{Condition, Fault, Line, Script, ScriptAction, insert, stop};
use quorate_core::step::ServerCommand;
use quorate_model::{facts::Receiver, server::Flavor};
use test_support::fleet::{Account, Statement, Thread};

/// A timeout that is long enough for every step that can finish.
const LONG_MS: u64 = 30_000;

fn step(server: usize, kind: ScriptAction) -> Line {
    Line::Step(server, kind, LONG_MS)
}

/// Returns lines after which server 2 replicates from server 1 and has its first row.
fn pair() -> Vec<Line> {
    vec![
        Line::Fault(2, Fault::Follow(1)),
        Line::RunSql(1, insert(1)),
        Line::Until(2, Condition::HasApplied(1)),
        Line::RecordFacts(1),
    ]
}

fn after(mut lines: Vec<Line>, more: Vec<Line>) -> Vec<Line> {
    lines.extend(more);
    lines
}

pub fn scripts() -> Vec<Script> {
    let mut all = vec![
        Script {
            name: "a whole failover, step by step, each step twice",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let mut lines = after(
                    pair(),
                    vec![Line::Fault(1, Fault::Kill), Line::Until(2, Condition::ReceiverFailed)],
                );
                let twice = [
                    ScriptAction::StopReceiver,
                    ScriptAction::Drain(Some(1)),
                    ScriptAction::Detach(Some(1)),
                    ScriptAction::MakeWritable,
                    ScriptAction::VerifyWrite(2),
                    ScriptAction::ReadFacts,
                ];
                lines.extend(twice.into_iter().flat_map(|kind| [step(2, kind.clone()), step(2, kind)]));
                lines.extend([
                    Line::Fault(1, Fault::Boot),
                    Line::StepOutcome(1, ScriptAction::Point(2, Some(true), true, true), LONG_MS),
                    Line::Until(1, Condition::HasApplied(2)),
                    step(1, ScriptAction::Point(2, Some(true), true, true)),
                    Line::RecordFacts(1),
                    step(2, ScriptAction::Fence),
                    step(2, ScriptAction::Fence),
                    step(2, ScriptAction::Unfence(None)),
                    step(2, ScriptAction::Unfence(None)),
                ]);
                lines
            },
        },
        Script {
            name: "a promotion in one step, twice",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let promote = || step(2, ScriptAction::Promote(Some(1)));
                after(pair(), vec![step(2, ScriptAction::StopReceiver), promote(), promote()])
            },
        },
        Script {
            name: "a promotion in one step is refused while relay log is unapplied",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let promote = step(2, ScriptAction::Promote(None));
                after(with_unapplied(), vec![step(2, ScriptAction::ReadFacts), promote, Line::RecordFacts(2)])
            },
        },
        Script {
            name: "a step is refused if the server has another identity",
            flavors: BOTH,
            servers: 2,
            lines: |_| vec![step(1, ScriptAction::ReadFactsOf(2)), step(1, ScriptAction::ReadFacts)],
        },
        Script {
            name: "steps on a server that is dead or frozen",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    step(1, ScriptAction::ReadFacts),
                    Line::Fault(1, Fault::Freeze),
                    Line::Step(1, ScriptAction::ReadFacts, 500),
                    Line::Step(1, ScriptAction::ReadFacts, 500),
                    Line::Fault(1, Fault::Thaw),
                    step(1, ScriptAction::ReadFacts),
                    Line::Fault(1, Fault::Kill),
                    Line::Step(1, ScriptAction::ReadFacts, 500),
                ]
            },
        },
        Script {
            name: "stopping the receiver, catching up and detaching with unapplied relay log",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        step(2, ScriptAction::Detach(None)),
                        step(2, ScriptAction::Detach(Some(1))),
                        step(2, ScriptAction::RestartReceiver),
                        step(2, ScriptAction::Drain(Some(1))),
                        step(2, ScriptAction::StopReceiver),
                        step(2, ScriptAction::Detach(Some(1))),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "both threads stopped over unapplied relay log",
            flavors: BOTH,
            servers: 3,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::RunSql(2, stop(Thread::Receiver)),
                        Line::StepOutcome(2, ScriptAction::Point(3, None, false, false), LONG_MS),
                        Line::StepOutcome(2, ScriptAction::Drain(Some(1)), LONG_MS),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "a receiver is started and restarted",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    pair(),
                    vec![
                        step(2, ScriptAction::StopReceiver),
                        step(2, ScriptAction::RestartReceiver),
                        Line::StepOutcome(2, ScriptAction::StartReceiver, LONG_MS),
                        Line::Until(2, Condition::Receiver(Receiver::Running)),
                        step(2, ScriptAction::ReadFacts),
                        Line::RunSql(2, stop(Thread::Applier)),
                        step(2, ScriptAction::RestartReceiver),
                        step(1, ScriptAction::RestartReceiver),
                        step(1, ScriptAction::StopReceiver),
                        step(1, ScriptAction::StartReceiver),
                        step(1, ScriptAction::Detach(None)),
                        step(1, ScriptAction::Drain(None)),
                    ],
                )
            },
        },
        Script {
            name: "catching up times out, or fails on an applier error",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                after(
                    pair(),
                    vec![
                        Line::Fault(2, Fault::HoldApplier(2)),
                        Line::RunSql(1, insert(2)),
                        Line::Until(2, Condition::HasReceived(1)),
                        Line::RecordFacts(1),
                        Line::Step(2, ScriptAction::Drain(Some(1)), 700),
                        Line::Fault(2, Fault::LetApplierGo),
                        step(2, ScriptAction::Drain(Some(1))),
                        Line::Fault(2, Fault::Unlogged(9)),
                        Line::RunSql(1, insert(9)),
                        Line::RecordFacts(1),
                        Line::Until(2, Condition::ApplierStopped),
                        step(2, ScriptAction::Drain(Some(1))),
                    ],
                )
            },
        },
        Script {
            name: "a replica applies its relay log when it is pointed at another source",
            flavors: BOTH,
            servers: 3,
            lines: |_| {
                after(
                    with_unapplied(),
                    vec![
                        Line::StepOutcome(2, ScriptAction::Point(3, None, false, false), LONG_MS),
                        Line::Until(2, Condition::HasApplied(1)),
                        Line::Rows(2),
                    ],
                )
            },
        },
        Script {
            name: "a replica whose applier stops again is not pointed, and its receiver keeps running",
            flavors: MARIADB,
            servers: 2,
            lines: |_| {
                after(
                    pair(),
                    vec![
                        Line::Fault(2, Fault::Unlogged(9)),
                        Line::RunSql(1, insert(9)),
                        Line::RecordFacts(1),
                        Line::Until(2, Condition::ApplierStopped),
                        step(2, ScriptAction::Point(1, None, true, false)),
                        Line::Until(2, Condition::Receiver(Receiver::Running)),
                        Line::Until(2, Condition::HasReceived(1)),
                    ],
                )
            },
        },
        Script {
            name: "a fresh server is pointed at a dead source",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    Line::Fault(1, Fault::Kill),
                    Line::Step(2, ScriptAction::Point(1, None, true, false), 1_500),
                ]
            },
        },
        Script {
            name: "semi-sync is switched on and off, and not off under waiting commits",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                vec![
                    step(1, ScriptAction::EnableSemiSync(0)),
                    step(1, ScriptAction::EnableSemiSync(1)),
                    step(1, ScriptAction::EnableSemiSync(1)),
                    Line::Login("client", 1, Account::App),
                    Line::Sends("client", insert(1)),
                    Line::Until(1, Condition::CommitsWait),
                    step(1, ScriptAction::DisableSemiSync),
                    Line::NoResponseYet("client"),
                    Line::StepOutcome(2, ScriptAction::Point(1, Some(true), true, false), LONG_MS),
                    Line::Response("client"),
                    Line::Until(2, Condition::HasApplied(1)),
                    step(1, ScriptAction::DisableSemiSync),
                    step(1, ScriptAction::DisableSemiSync),
                ]
            },
        },
        Script {
            name: "a fence disconnects waiting commits without acknowledging them",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    step(1, ScriptAction::EnableSemiSync(1)),
                    Line::Login("one", 1, Account::App),
                    Line::Login("two", 1, Account::App),
                    Line::Sends("one", insert(1)),
                    Line::Sends("two", insert(2)),
                    Line::Until(1, Condition::Busy(2)),
                    Line::Until(1, Condition::CommitsWait),
                    step(1, ScriptAction::Fence),
                    Line::Response("one"),
                    Line::Response("two"),
                    step(1, ScriptAction::Unfence(Some(1))),
                    Line::Rows(1),
                ]
            },
        },
        Script {
            name: "a fence kills its blockers, but MakeReadOnly does not",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("holder", 1, Account::App),
                    Line::Sends("holder", vec![Statement::LockTables]),
                    Line::Response("holder"),
                    step(1, ScriptAction::MakeReadOnly(1)),
                    step(1, ScriptAction::Fence),
                    Line::Response("holder"),
                    step(1, ScriptAction::MakeWritable),
                    step(1, ScriptAction::Unfence(None)),
                    step(1, ScriptAction::MakeReadOnly(1)),
                ]
            },
        },
        Script {
            name: "the test write fails on a fenced server",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    step(1, ScriptAction::VerifyWrite(1)),
                    step(1, ScriptAction::Fence),
                    step(1, ScriptAction::VerifyWrite(2)),
                ]
            },
        },
        Script {
            name: "blockers are listed, and writers killed",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    Line::Login("idle", 1, Account::App),
                    Line::Login("open", 1, Account::App),
                    Line::Login("busy", 1, Account::App),
                    Line::Sends("open", vec![Statement::Begin, Statement::Insert(1)]),
                    Line::Response("open"),
                    Line::Sends("busy", vec![Statement::LongUpdate(20_000)]),
                    Line::Until(1, Condition::Busy(1)),
                    // Statement ages are reported in whole seconds, and InnoDB caches its transaction list
                    // for 100 ms.
                    Line::Fault(1, Fault::Rest(1_500)),
                    step(1, ScriptAction::ListBlockers(300)),
                    Line::Fault(1, Fault::Rest(300)),
                    step(1, ScriptAction::KillWriters),
                    Line::Response("busy"),
                    Line::Response("open"),
                    Line::Response("idle"),
                    Line::Rows(1),
                ]
            },
        },
        Script {
            name: "stopping a receiver kills the executor sessions of other nodes",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let lines = vec![
                    Line::OtherStep(2, ScriptAction::ReadFacts, LONG_MS),
                    step(2, ScriptAction::StopReceiver),
                    step(2, ScriptAction::StopReceiver),
                    Line::OtherStep(2, ScriptAction::ReadFacts, LONG_MS),
                    // They are killed only once per term and session.
                    step(2, ScriptAction::StopReceiver),
                    Line::NewExecutor,
                    step(2, ScriptAction::StopReceiver),
                ];
                after(pair(), lines)
            },
        },
        Script {
            name: "earlier executor sessions are killed",
            flavors: BOTH,
            servers: 1,
            lines: |_| {
                vec![
                    step(1, ScriptAction::ReadFacts),
                    Line::OtherStep(1, ScriptAction::ReadFacts, LONG_MS),
                    step(1, ScriptAction::KillPredecessors),
                    step(1, ScriptAction::KillPredecessors),
                    Line::NewExecutor,
                    step(1, ScriptAction::MakeReadOnly(1)),
                    step(1, ScriptAction::MakeWritable),
                ]
            },
        },
    ];
    all.push(Script {
        name: "the reconciler's commands restore semi-sync, read_only and replication",
        flavors: BOTH,
        servers: 2,
        lines: |_| {
            let tend = |server, command| Line::StepOutcome(server, ScriptAction::Tend(command), LONG_MS);
            let acknowledge = |on| ServerCommand::Acknowledge { channel: String::new(), on };
            let replicate = |on| ServerCommand::Replicate { channel: String::new(), on };
            let lines = vec![
                tend(2, acknowledge(true)),
                tend(1, ServerCommand::WaitForAcks { acks: 1 }),
                Line::Until(1, Condition::Ackers(1)),
                Line::RunSql(1, insert(2)),
                Line::Until(2, Condition::HasApplied(1)),
                Line::RecordFacts(1),
                Line::RecordFacts(2),
                tend(1, ServerCommand::WaitForAcks { acks: 0 }),
                tend(2, replicate(false)),
                tend(2, acknowledge(false)),
                tend(2, replicate(true)),
                Line::Until(1, Condition::Ackers(0)),
                tend(1, ServerCommand::ReadOnly { on: true }),
                Line::RecordFacts(1),
                tend(1, ServerCommand::ReadOnly { on: false }),
                tend(2, ServerCommand::Unpair { channel: String::new() }),
                Line::RecordFacts(2),
            ];
            after(pair(), lines)
        },
    });
    all.push(Script {
        name: "MariaDB cannot wait for two acknowledgements",
        flavors: &[Flavor::MariaDb],
        servers: 1,
        lines: |_| vec![step(1, ScriptAction::EnableSemiSync(2))],
    });
    all
}
