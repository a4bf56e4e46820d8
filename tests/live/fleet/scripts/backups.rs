//! Scripts in which a backup holds a lock on the candidate during a promotion.

use super::{BOTH, MYSQL};
use crate::fleet::line::{Condition, Fault, Line, Script, ScriptAction, insert};
use test_support::fleet::{Account, BackupLock, Statement};

/// A timeout that is long enough for every step that can finish.
const LONG_MS: u64 = 30_000;

fn step(server: usize, kind: ScriptAction) -> Line {
    Line::Step(server, kind, LONG_MS)
}

/// Returns the start of a failover: server 2 has replicated the test-write table from server 1, a backup
/// holds `lock` on server 2, and server 1 is dead.
fn locked(lock: BackupLock) -> Vec<Line> {
    vec![
        Line::Fault(2, Fault::Follow(1)),
        step(1, ScriptAction::VerifyWrite(1)),
        Line::RunSql(1, insert(1)),
        Line::Until(2, Condition::HasApplied(1)),
        Line::RecordFacts(1),
        step(2, ScriptAction::ReadFacts),
        Line::Login("the backup", 2, Account::Admin),
        Line::Sends("the backup", vec![Statement::LockForBackup(lock)]),
        Line::Response("the backup"),
        Line::Fault(1, Fault::Kill),
        Line::Until(2, Condition::ReceiverFailed),
        step(2, ScriptAction::StopReceiver),
        step(2, ScriptAction::Drain(Some(1))),
    ]
}

fn release_lock() -> [Line; 2] {
    [Line::Sends("the backup", vec![Statement::UnlockForBackup]), Line::Response("the backup")]
}

pub fn scripts() -> Vec<Script> {
    vec![
        Script {
            name: "a lock that blocks writes is detected before the server is made writable",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let mut lines = locked(BackupLock::Writes);
                lines.extend(release_lock());
                lines.extend([
                    step(2, ScriptAction::Drain(Some(1))),
                    step(2, ScriptAction::Detach(Some(1))),
                    step(2, ScriptAction::MakeWritable),
                    step(2, ScriptAction::VerifyWrite(2)),
                ]);
                lines
            },
        },
        Script {
            name: "a server that is made writable under a backup lock accepts no write, and can be \
                 made read-only again",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let mut lines = locked(BackupLock::Writes);
                lines.extend([
                    step(2, ScriptAction::Detach(Some(1))),
                    step(2, ScriptAction::MakeWritable),
                    Line::StepOutcome(2, ScriptAction::VerifyWrite(2), LONG_MS),
                    step(2, ScriptAction::MakeReadOnly(1)),
                ]);
                lines.extend(release_lock());
                lines
            },
        },
        Script {
            name: "a server under LOCK INSTANCE FOR BACKUP is promoted, and its channel is removed later",
            flavors: MYSQL,
            servers: 2,
            lines: |_| {
                let mut lines = locked(BackupLock::Instance);
                lines.extend([
                    step(2, ScriptAction::Detach(Some(1))),
                    step(2, ScriptAction::MakeWritable),
                    step(2, ScriptAction::VerifyWrite(2)),
                ]);
                lines.extend(release_lock());
                lines.push(step(2, ScriptAction::Detach(Some(1))));
                lines
            },
        },
    ]
}
