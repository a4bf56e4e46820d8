//! Scripts in which a backup holds a lock on the candidate during a promotion.

use super::{BOTH, MYSQL};
use crate::{
    fleet::{Account, BackupLock, Statement},
    line::{Deed, Fact, Fault, Line, Script, insert},
};

/// A timeout that is long enough for every step that can finish.
const LONG_MS: u64 = 30_000;

fn step(server: usize, deed: Deed) -> Line {
    Line::Step(server, deed, LONG_MS)
}

/// Returns the start of a failover: server 2 has replicated the test-write table from server 1, a backup
/// holds `lock` on server 2, and server 1 is dead.
fn locked(lock: BackupLock) -> Vec<Line> {
    vec![
        Line::Fault(2, Fault::Follow(1)),
        step(1, Deed::VerifyWrite(1)),
        Line::Does(1, insert(1)),
        Line::Until(2, Fact::HasApplied(1)),
        Line::See(1),
        step(2, Deed::ReadFacts),
        Line::Login("the backup", 2, Account::Admin),
        Line::Sends("the backup", vec![Statement::LockForBackup(lock)]),
        Line::Hears("the backup"),
        Line::Fault(1, Fault::Kill),
        Line::Until(2, Fact::ReceiverFailed),
        step(2, Deed::StopReceiver),
        step(2, Deed::Drain(Some(1))),
    ]
}

fn over() -> [Line; 2] {
    [Line::Sends("the backup", vec![Statement::UnlockForBackup]), Line::Hears("the backup")]
}

pub fn scripts() -> Vec<Script> {
    vec![
        Script {
            name: "a lock that blocks writes is detected before the server is made writable",
            flavors: BOTH,
            servers: 2,
            lines: |_| {
                let mut lines = locked(BackupLock::Writes);
                lines.extend(over());
                lines.extend([
                    step(2, Deed::Drain(Some(1))),
                    step(2, Deed::Detach(Some(1))),
                    step(2, Deed::MakeWritable),
                    step(2, Deed::VerifyWrite(2)),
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
                    step(2, Deed::Detach(Some(1))),
                    step(2, Deed::MakeWritable),
                    Line::StepEnds(2, Deed::VerifyWrite(2), LONG_MS),
                    step(2, Deed::MakeReadOnly(1)),
                ]);
                lines.extend(over());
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
                    step(2, Deed::Detach(Some(1))),
                    step(2, Deed::MakeWritable),
                    step(2, Deed::VerifyWrite(2)),
                ]);
                lines.extend(over());
                lines.push(step(2, Deed::Detach(Some(1))));
                lines
            },
        },
    ]
}
