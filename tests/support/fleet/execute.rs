//! Executes each session's statements in order, each until it completes or must wait.

use std::sync::Arc;

use super::queries::APPLIER_ID;
use quorate_model::server::Flavor;

use super::{
    log::{Payload, Txn},
    server::{Effect, Process, SimServer},
    session::{Running, Session, Transaction, Wait},
    spec::Account,
    statement::{Answer, BackupLock, Reply, SqlError, Statement, code},
};

/// The result of running or resuming a statement.
pub(super) enum Progress {
    Done(Reply),
    /// The statement failed, which ends the batch.
    Fail(SqlError),
    Wait(Wait),
}

pub(super) fn ok() -> Progress {
    Progress::Done(Reply::Ok)
}

pub(super) fn fail(code: u16, message: impl Into<String>) -> Progress {
    Progress::Fail(SqlError::new(code, message))
}

impl SimServer {
    /// Runs every session until all are idle or waiting.
    pub(super) fn run_sessions(&mut self, now_ms: u64) {
        if !self.runs() || self.process != Process::Up {
            return;
        }
        self.semi_sync_times_out(now_ms);
        let is_expired = |session: &&Session| {
            !session.has_work() && session.idle_limit_ms.is_some_and(|ms| session.since_ms + ms <= now_ms)
        };
        for id in self.sessions.values().filter(is_expired).map(|session| session.id).collect::<Vec<_>>() {
            self.kill_session(id, "wait_timeout has passed");
        }
        loop {
            let mut moved = false;
            let mut from = 0;
            // Most sessions are idle.
            while let Some((&id, _)) = self.sessions.range(from..).find(|(_, session)| session.has_work()) {
                from = id + 1;
                moved |= self.run_session(id, now_ms);
            }
            if !moved {
                return;
            }
        }
    }

    /// Runs one session and returns whether it made progress.
    fn run_session(&mut self, id: u64, now_ms: u64) -> bool {
        let mut moved = false;
        loop {
            let Some(session) = self.sessions.get_mut(&id) else { return moved };
            if session.running.is_none() {
                let Some((ticket, statements)) = session.inbox.pop_front() else { break };
                session.since_ms = now_ms;
                session.running =
                    Some(Running { ticket, statements, replies: Vec::new(), began_ms: now_ms, wait: None });
            }
            match self.run_statement(id, now_ms) {
                true => moved = true,
                false => break,
            }
        }
        if self.sessions.get(&id).is_some_and(|session| session.is_over()) {
            // Its locks may have held up the applier.
            self.effects.push(Effect::Wake(now_ms));
            self.sessions.remove(&id);
            self.facts_stale = true;
            return true;
        }
        moved
    }

    /// Starts or resumes the session's current statement, and returns whether it ended.
    fn run_statement(&mut self, id: u64, now_ms: u64) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        let Some(running) = session.running.as_mut() else { return false };
        let Some(statement) = running.statements.get(running.replies.len()).cloned() else {
            self.end_batch(id, None, now_ms);
            return true;
        };
        let wait = running.wait.take();
        if wait.is_none() {
            running.began_ms = now_ms;
        }
        let limit = match session.statement_ms {
            0 => u64::MAX,
            ms => running.began_ms.saturating_add(ms),
        };
        if wait.is_some() && now_ms >= limit && session.interrupted.is_none() {
            session.interrupted = Some(code::STATEMENT_TIME);
        }
        let interrupted = match session.killed {
            true => Some(code::INTERRUPTED),
            false => session.interrupted,
        };
        let held_before = self.held_before(id, &statement);
        let progress = match (interrupted, wait) {
            (Some(code), Some(wait)) => self.interrupt(id, &statement, wait, code, now_ms),
            (_, wait) => self.execute(id, &statement, wait, now_ms),
        };
        self.record_statement(id, &statement, &progress);
        let discarded: Vec<_> = held_before.into_iter().filter(|txn| !self.holds(txn.id)).collect();
        self.discarded.extend(discarded.into_iter().map(|txn| (statement.clone(), txn)));
        self.apply_progress(id, progress, limit, now_ms)
    }

    /// Returns the transactions that a statement of an executor could discard.
    fn held_before(&self, id: u64, statement: &Statement) -> Vec<Arc<Txn>> {
        let relay = self.channels.iter().flat_map(|channel| &channel.relay).map(|(_, txn)| txn);
        match statement {
            _ if self.sessions[&id].account != Account::Executor => Vec::new(),
            Statement::Start(..)
            | Statement::ChangeSource(..)
            | Statement::StartUntil(..)
            | Statement::ChangePosition(..)
            | Statement::ChangePort(..)
            | Statement::ResetAll(_) => relay.cloned().collect(),
            Statement::Clone(_) => {
                relay.chain(self.log.entries().iter().map(|entry| &entry.txn)).cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Records a statement that an executor session completed, if recording is on.
    fn record_statement(&mut self, id: u64, statement: &Statement, progress: &Progress) {
        let executor = self.sessions.get(&id).is_some_and(|session| session.account == Account::Executor);
        if let (Some(recorded), Progress::Done(_), true) = (&mut self.recorded, progress, executor) {
            recorded.push(statement.clone());
        }
    }

    fn apply_progress(&mut self, id: u64, progress: Progress, limit: u64, now_ms: u64) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        let Some(running) = session.running.as_mut() else { return false };
        match progress {
            Progress::Done(reply) => {
                running.replies.push(reply);
                session.interrupted = None;
                if session.killed || running.replies.len() == running.statements.len() {
                    self.end_batch(id, None, now_ms);
                }
                true
            }
            Progress::Fail(error) => {
                session.interrupted = None;
                self.end_batch(id, Some(error), now_ms);
                true
            }
            Progress::Wait(wait) => {
                let until = match &wait {
                    Wait::Ack(_, since) => Some(since.saturating_add(self.semi.source.timeout_ms)),
                    other => other.until(),
                };
                let first = until.unwrap_or(u64::MAX).min(limit);
                if first < u64::MAX && first > now_ms {
                    self.effects.push(Effect::Wake(first));
                }
                running.wait = Some(wait);
                false
            }
        }
    }

    fn end_batch(&mut self, id: u64, error: Option<SqlError>, now_ms: u64) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let Some(running) = session.running.take() else { return };
        session.since_ms = now_ms;
        self.effects.extend(session.idle_limit_ms.map(|ms| Effect::Wake(now_ms + ms)));
        let (no, is_connected) = (session.no, !session.killed && !session.hung_up);
        if is_connected {
            self.send_response(no, running.ticket, Answer { replies: running.replies, error });
        }
    }

    /// Interrupts a waiting statement after KILL, KILL QUERY or its time limit.
    fn interrupt(&mut self, id: u64, statement: &Statement, wait: Wait, why: u16, now_ms: u64) -> Progress {
        match (wait, self.flavor()) {
            // Measured on MariaDB 10.11: KILL QUERY acknowledges the unreplicated write; KILL CONNECTION
            // releases it.
            (Wait::Ack(..), Flavor::MariaDb) => ok(),
            // Measured on MySQL 9.7: neither releases it. And nothing interrupts a hung disk.
            (wait @ (Wait::Ack(..) | Wait::Disk | Wait::ApplierStop(_)), _) => {
                self.execute(id, statement, Some(wait), now_ms)
            }
            (Wait::Clone, _) => {
                self.fail_clone();
                fail(why, "Query execution was interrupted")
            }
            _ => fail(why, "Query execution was interrupted"),
        }
    }

    fn execute(&mut self, id: u64, statement: &Statement, wait: Option<Wait>, now_ms: u64) -> Progress {
        if let Some(progress) = self
            .guard(id, statement, now_ms)
            .or_else(|| self.query(id, statement, now_ms).map(Progress::Done))
            .or_else(|| self.rewind(id, statement))
        {
            return progress;
        }
        match statement {
            Statement::Ping => ok(),
            Statement::Sleep(ms) => match wait {
                Some(Wait::Until(at)) if now_ms >= at => ok(),
                Some(wait) => Progress::Wait(wait),
                None => Progress::Wait(Wait::Until(now_ms + ms)),
            },
            Statement::LockWaitTimeout(seconds) => {
                self.set_session(id, |session| session.lock_wait_ms = seconds.saturating_mul(1000))
            }
            Statement::MaxStatementTime(ms) => self.set_session(id, |session| session.statement_ms = *ms),
            Statement::WaitTimeout(seconds) => {
                self.set_session(id, |session| session.idle_limit_ms = Some(seconds * 1_000))
            }
            Statement::ReleaseLock(name) => {
                self.set_session(id, |session| session.user_locks.retain(|held| held != name))
            }
            Statement::ReadLock => self
                .wait_for_writers(id, wait, now_ms)
                .unwrap_or_else(|| self.set_session(id, |session| session.backup = Some(BackupLock::Writes))),
            Statement::Clone(donor) => self.clone_from(donor, wait, now_ms),
            Statement::Persist { name, value, is_applied } => {
                self.persist(name, value.as_deref(), *is_applied)
            }
            Statement::ShortStopTimeout(on) => {
                self.has_short_stop_timeout = *on;
                ok()
            }
            Statement::SetUnmodelled(_) => ok(),
            Statement::MaxConnections(limit) => {
                (self.changed_max_connections, self.facts_stale) = (Some(*limit), true);
                ok()
            }
            Statement::WriteProbe(until_ms)
                if wait.is_none() && (self.switches.read_only || now_ms >= *until_ms) =>
            {
                ok()
            }
            Statement::TakeSessionLock(name) => {
                Progress::Done(Reply::SessionLockHolder(self.take_user_lock(id, name)))
            }
            Statement::KillConnection(target) => self.kill_connection(id, *target),
            Statement::KillQuery(target) => self.kill_query(id, *target),
            Statement::KillAckWait(query) => {
                match self.sessions.values().find(|s| s.ack_query_id() == Some(*query)) {
                    Some(session) => self.kill_query(id, session.id),
                    None => fail(code::NO_SUCH_QUERY, "Unknown query id"),
                }
            }
            Statement::ReadOnly(_) | Statement::SuperReadOnly(_) | Statement::OfflineMode(_) => {
                self.switch(id, statement, wait, now_ms)
            }
            Statement::SemiSyncSource(_)
            | Statement::SemiSyncTimeout(_)
            | Statement::SemiSyncWaitNoReplica(_)
            | Statement::SemiSyncWaitFor(_)
            | Statement::SemiSyncReplica(_) => self.set_semi_sync(statement),
            Statement::Start(channel, thread) => self.start_replica(channel, *thread, now_ms),
            Statement::StartUntil(channel, until) => self.start_until(channel, *until, now_ms),
            Statement::ChangePosition(channel, position) => self.change_position(channel, *position),
            Statement::ListLog(query) => self.list(query),
            Statement::NoteCommitted => {
                let committed = self.log.committed().position();
                self.set_session(id, |session| session.committed = Some(committed))
            }
            Statement::AskCommitted => {
                Progress::Done(Reply::Committed(self.sessions.get(&id).and_then(|it| it.committed.clone())))
            }
            Statement::AskBinlogsIntact => Progress::Done(Reply::BinlogsIntact(self.has_intact_binlogs())),
            Statement::Stop(channel, thread) => self.stop_replica(channel, *thread, wait, now_ms),
            Statement::ChangeSource(channel, change) => self.change_source(channel, change),
            Statement::ChangePort(channel, port) => self.change_port(channel, *port),
            Statement::ResetAll(channel) => self.reset_replica_all(channel),
            Statement::GtidSlavePos(position) => self.set_gtid_slave_pos(position),
            Statement::WaitForGtids(set, ms) => {
                let until = match wait {
                    Some(Wait::Gtids(_, until)) => until,
                    _ => now_ms + ms,
                };
                match self.has_applied(set) || now_ms >= until {
                    true => ok(),
                    false => Progress::Wait(Wait::Gtids(set.clone(), until)),
                }
            }
            // `super_read_only` allows an empty transaction.
            Statement::SkipGtid(gtid) => {
                self.log.skip(gtid, now_ms);
                self.facts_stale = true;
                ok()
            }
            Statement::Rollback => self.set_session(id, |session| session.transaction = None),
            Statement::Begin => {
                let number = self.id();
                self.set_session(id, |session| {
                    session.transaction = Some(Transaction { number, since_ms: now_ms, rows: Vec::new() });
                })
            }
            Statement::UnlockTables => self.set_session(id, |session| session.table_lock = false),
            Statement::LockForBackup(lock) => self.set_session(id, |session| session.backup = Some(*lock)),
            Statement::UnlockForBackup => self.set_session(id, |session| session.backup = None),
            _ => self.write(id, statement, wait, now_ms),
        }
    }

    fn set_session(&mut self, id: u64, set: impl FnOnce(&mut super::session::Session)) -> Progress {
        if let Some(session) = self.sessions.get_mut(&id) {
            set(session);
        }
        ok()
    }

    fn has_applied(&self, set: &quorate_model::gtid::GtidSet) -> bool {
        self.log.executed_as_read().contains(set)
    }

    /// Takes a named lock. Returns the holder if another session has it.
    pub(super) fn take_user_lock(&mut self, id: u64, name: &str) -> Option<u64> {
        match self.user_lock_holder(name) {
            Some(holder) if holder != id => Some(holder),
            Some(_) => None,
            None => {
                let session = self.sessions.get_mut(&id)?;
                session.user_locks.push(name.to_owned());
                None
            }
        }
    }

    pub(super) fn user_lock_holder(&self, name: &str) -> Option<u64> {
        let holds = |session: &&super::session::Session| session.user_locks.iter().any(|held| held == name);
        self.sessions.values().find(holds).map(|session| session.id)
    }

    fn may_kill(&self, killer: u64, target: u64) -> Result<(), SqlError> {
        let account = |id: u64| self.sessions.get(&id).map(|session| session.account);
        let ours = account(killer) != Some(Account::Admin);
        match account(target) {
            // An operator's account has SYSTEM_USER, and Quorate's does not.
            Some(Account::Admin) if ours && self.flavor() == Flavor::MySql => {
                Err(SqlError::new(code::NOT_OWNER, format!("You are not owner of thread {target}")))
            }
            Some(_) => Ok(()),
            None => Err(SqlError::new(code::NO_SUCH_THREAD, format!("Unknown thread id: {target}"))),
        }
    }

    fn kill_connection(&mut self, killer: u64, target: u64) -> Progress {
        if target == APPLIER_ID {
            return self.kill_applier();
        }
        if let Some(dump) = self.dumps.iter().find(|dump| dump.id == target) {
            self.effects.push(Effect::CloseDump(dump.stream));
            return ok();
        }
        match self.may_kill(killer, target) {
            Err(error) => Progress::Fail(error),
            Ok(()) => {
                self.kill_session(target, "killed");
                ok()
            }
        }
    }

    /// Disconnects a session's client. The session ends once its statement can be interrupted.
    pub(super) fn kill_session(&mut self, target: u64, why: &str) {
        let Some(session) = self.sessions.get_mut(&target) else { return };
        if session.killed {
            return;
        }
        session.killed = true;
        session.inbox.clear();
        let no = session.no;
        self.send_closed(no, why);
        self.facts_stale = true;
    }

    fn kill_query(&mut self, killer: u64, target: u64) -> Progress {
        match self.may_kill(killer, target) {
            Err(error) => Progress::Fail(error),
            Ok(()) => {
                if let Some(session) = self.sessions.get_mut(&target)
                    && session.running.is_some()
                {
                    session.interrupted = Some(code::INTERRUPTED);
                }
                ok()
            }
        }
    }

    /// Starts or resumes a write statement.
    fn write(&mut self, id: u64, statement: &Statement, wait: Option<Wait>, now_ms: u64) -> Progress {
        match wait {
            Some(Wait::Ack(index, since)) => return self.acknowledge(index, since),
            Some(Wait::Disk) => return self.commit(id, statement, now_ms),
            Some(Wait::Update(at)) if now_ms < at => return Progress::Wait(Wait::Update(at)),
            Some(Wait::Update(_)) => return self.commit(id, statement, now_ms),
            _ => {}
        }
        if let Some(progress) = self.blocked_or_refused(id, statement, wait, now_ms) {
            return progress;
        }
        match statement {
            Statement::LockTables => self.set_session(id, |session| session.table_lock = true),
            Statement::InsertUnlogged(row) => {
                self.log.write_unlogged(*row);
                ok()
            }
            Statement::LongUpdate(ms) => Progress::Wait(Wait::Update(now_ms + ms)),
            Statement::Insert(row) if self.log.holds(*row) => {
                fail(code::DUPLICATE, format!("Duplicate entry '{row}' for key 't.PRIMARY'"))
            }
            Statement::Insert(row) => {
                let open = self.sessions.get_mut(&id).and_then(|session| session.transaction.as_mut());
                match open {
                    Some(open) => {
                        open.rows.push(*row);
                        ok()
                    }
                    None => self.commit(id, statement, now_ms),
                }
            }
            Statement::WriteProof(..) if !self.log.has_test_write_schema() => {
                fail(code::NO_SUCH_TABLE, "Table 'quorate.verified_write' doesn't exist")
            }
            Statement::CreateProof(_) if self.log.has_test_write_schema() => ok(),
            _ => self.commit(id, statement, now_ms),
        }
    }

    /// Returns a wait if a new write is blocked by a pending read-only switch or a lock, or an error if the
    /// server is read-only.
    fn blocked_or_refused(
        &mut self,
        id: u64,
        statement: &Statement,
        wait: Option<Wait>,
        now_ms: u64,
    ) -> Option<Progress> {
        let session = self.sessions.get(&id)?;
        let others = || self.sessions.values().filter(|other| other.id != id);
        let behind = others().any(|o| o.table_lock || matches!(o.wait(), Some(Wait::Switch(_))));
        let is_ddl = matches!(
            statement,
            Statement::CreateProof(_) | Statement::CreateUser | Statement::WriteMarker(_)
        );
        let backup = self.is_locked_for_backup(BackupLock::Writes)
            || (is_ddl && self.is_locked_for_backup(BackupLock::Instance));
        if backup || (behind && !session.table_lock) {
            let until = match wait {
                Some(Wait::Writes(until)) => until,
                _ => now_ms.saturating_add(session.lock_wait_ms),
            };
            return Some(match now_ms >= until {
                true => fail(code::LOCK_WAIT_OVER, "Lock wait timeout exceeded; try restarting transaction"),
                false => Progress::Wait(Wait::Writes(until)),
            });
        }
        let refused =
            self.switches.super_read_only || (self.switches.read_only && !session.account.is_privileged());
        refused.then(|| {
            fail(
                code::READ_ONLY,
                "The server is running with the --read-only option so it cannot execute this statement",
            )
        })
    }

    /// Writes the transaction to the binlog and waits for semi-sync acknowledgements if required.
    fn commit(&mut self, id: u64, statement: &Statement, now_ms: u64) -> Progress {
        let payload = match statement {
            Statement::Insert(row) => Payload::Rows(vec![*row]),
            Statement::LongUpdate(_) | Statement::EmptyCommit | Statement::WriteProbe(_) => Payload::Update,
            Statement::CreateUser => Payload::User,
            Statement::WriteMarker(statement) => Payload::Marker(statement.clone()),
            Statement::CreateProof(part) => Payload::Proof(*part),
            Statement::WriteProof(recovery, epoch) => Payload::Verified(recovery.clone(), *epoch),
            _ => {
                let session = self.sessions.get_mut(&id);
                let open = session.and_then(|session| session.transaction.clone());
                match open {
                    Some(open) if !open.rows.is_empty() => Payload::Rows(open.rows),
                    _ => return self.set_session(id, |session| session.transaction = None),
                }
            }
        };
        if self.stalled {
            return Progress::Wait(Wait::Disk);
        }
        self.set_session(id, |session| session.transaction = None);
        let index = self.log.write(payload, !self.channels.is_empty(), now_ms);
        self.facts_stale = true;
        if self.flavor() == Flavor::MariaDb {
            // MariaDB defaults to AFTER_COMMIT, so readers see a waiting commit. With MySQL's AFTER_SYNC they
            // do not.
            self.log.commit(index);
        }
        self.acknowledge(index, now_ms)
    }

    fn acknowledge(&mut self, index: usize, since: u64) -> Progress {
        if self.semi.source_enabled && self.semi.source_on && !self.is_acknowledged(index) {
            return Progress::Wait(Wait::Ack(index, since));
        }
        self.log.commit(index);
        self.facts_stale = true;
        ok()
    }

    /// Returns whether logins hang because a `CREATE USER` waits for its commit while holding the lock that
    /// they need.
    pub(super) fn login_hangs(&self) -> bool {
        self.sessions.values().any(|session| {
            matches!(session.statement(), Some(Statement::CreateUser)) && session.wait().is_some()
        }) && self.flavor() == Flavor::MySql
    }

    pub(super) fn fresh_facts(&mut self) -> Option<Arc<quorate_model::facts::ServerFacts>> {
        if self.facts_stale {
            self.facts = None;
        }
        self.facts.take()
    }
}
