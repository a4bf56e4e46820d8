//! The statements that change nothing on a server: guards, and queries of its state.

use quorate_model::{
    commits::{CommitQueue, CommittingSession, TransactionSize},
    server::{Flavor, Identity},
};

use super::{
    Account, BackupLock, Reply, SimServer, Statement,
    channel::Channel,
    execute::{Progress, fail, ok},
    session::{Session, Wait},
    statement::{Profile, code},
};

/// The connection id of the applier.
pub(super) const APPLIER_ID: u64 = 1;
/// The low bits of a query id, which hold the index of the waiting commit's binlog entry.
const ENTRY_BITS: u32 = 24;

impl Session {
    /// Returns the id of the statement if it waits for an acknowledgement.
    pub(super) fn ack_query_id(&self) -> Option<u64> {
        let Wait::Ack(index, _) = self.wait()? else { return None };
        Some(self.id << ENTRY_BITS | *index as u64)
    }
}

impl SimServer {
    /// Evaluates a guard. Returns `None` for any other statement.
    pub(super) fn guard(&mut self, id: u64, statement: &Statement, now_ms: u64) -> Option<Progress> {
        let holds = match statement {
            Statement::CheckIdentity(identity) if identity.flavor != self.flavor() => {
                return Some(fail(code::UNKNOWN_VARIABLE, "Unknown system variable"));
            }
            Statement::AskOpening if self.is_locked_for_backup(BackupLock::Writes) => {
                return Some(fail(code::LOCK_WAIT_OVER, "Lock wait timeout exceeded"));
            }
            Statement::AskOpening => true,
            Statement::CheckIdentity(identity) => self.has_identity(identity),
            Statement::GuardNoWaiting => self.waiting_commits() == 0,
            Statement::GuardReadOnly => self.switches.read_only,
            Statement::GuardApplierWaits => false,
            Statement::GuardWritableUntil(until_ms) => !self.switches.read_only && now_ms < *until_ms,
            Statement::GuardLock(name) => self.take_user_lock(id, name).is_none(),
            Statement::GuardLockHolder(holder, names) => {
                names.iter().any(|name| self.user_lock_holder(name) == Some(*holder))
            }
            Statement::GuardSubset(set) => !self.spec.has_gtids() || set.contains(self.log.executed()),
            _ => return None,
        };
        Some(if holds { ok() } else { fail(code::GUARD, "BIGINT UNSIGNED value is out of range") })
    }

    /// Answers a query. Returns `None` for any other statement.
    pub(super) fn query(&mut self, id: u64, statement: &Statement, now_ms: u64) -> Option<Reply> {
        let flavor = self.flavor();
        let sessions = |chosen: &dyn Fn(&Session) -> bool| {
            let mut chosen: Vec<&Session> =
                self.sessions.values().filter(|session| chosen(session)).collect();
            chosen.sort_by_key(|session| session.ack_query_id().is_some());
            Reply::Clients(chosen.into_iter().map(|session| session.listed(flavor, now_ms)).collect())
        };
        Some(match statement {
            Statement::ReadFacts(inventory) => Reply::Facts(self.read_facts(*inventory, now_ms)),
            Statement::AskProfile => Reply::Profile(Profile {
                flavor,
                version: self.spec.version.clone(),
                semi_sync: self.spec.has_semi_sync(),
            }),
            Statement::AskConnectionId => Reply::Holders(vec![id]),
            Statement::AskTime => Reply::Time(now_ms),
            Statement::AskClone => Reply::Clone(self.clone.clone()),
            Statement::AskPersisted(names) => Reply::Persisted(
                self.persisted.clone().into_iter().filter(|(name, _)| names.contains(name)).collect(),
            ),
            Statement::AskOpenTransaction => {
                let incomplete =
                    |channel: &Channel| channel.incomplete.clone().filter(|_| self.spec.has_gtids());
                Reply::OpenTransaction {
                    owned: self
                        .channels
                        .iter()
                        .filter(|channel| channel.is_inside_incomplete())
                        .find_map(incomplete),
                    queueing: self.channels.iter().find_map(incomplete),
                }
            }
            Statement::AskWaitsForLock(other) => {
                let waits = matches!(self.sessions.get(other).and_then(Session::wait), Some(Wait::Switch(_)));
                Reply::Holders(Vec::from_iter(waits.then_some(*other)))
            }
            Statement::MarkHolders(names) => {
                Reply::Holders(names.iter().filter_map(|name| self.user_lock_holder(name)).collect())
            }
            Statement::ListAckWaiters => {
                Reply::Holders(self.sessions.values().filter_map(Session::ack_query_id).collect())
            }
            Statement::ListAppliers => Reply::Holders(
                self.channels.iter().filter(|channel| channel.applier_running).map(|_| APPLIER_ID).collect(),
            ),
            Statement::ListClients => sessions(&|session| {
                session.id != id && matches!(session.account, Account::App | Account::Admin)
            }),
            Statement::ListTableLocks => sessions(&|session| session.table_lock),
            Statement::AskLockHolder(name) => sessions(&|session| session.user_locks.contains(name)),
            Statement::SampleCommits { has_sizes } => Reply::Commits(self.commit_queue(*has_sizes, now_ms)),
            _ => return None,
        })
    }

    fn commit_queue(&self, has_sizes: bool, now_ms: u64) -> CommitQueue {
        let committing =
            self.sessions.values().filter(|session| session.wait() == Some(&Wait::Disk)).map(|session| {
                let age_s = (now_ms - session.since_ms) / 1_000;
                let transaction = has_sizes.then_some(TransactionSize { rows: 1, age_s });
                CommittingSession { id: session.id, statement_s: age_s, waits_for_space: false, transaction }
            });
        CommitQueue {
            sessions: committing.collect(),
            is_held_back: self.waiting_commits() > 0,
            has_sizes,
            binlog_bytes: (has_sizes && self.flavor() == Flavor::MySql)
                .then_some(self.log.entries().len() as u64 + 1),
        }
    }

    fn has_identity(&self, expected: &Identity) -> bool {
        let own = self.spec.identity();
        expected.server_id == own.server_id
            && (expected.server_uuid.is_none() || expected.server_uuid == own.server_uuid)
            && (expected.server_uid.is_none() || expected.server_uid == own.server_uid)
    }
}
