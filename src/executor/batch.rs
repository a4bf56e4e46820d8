//! Sends a step's statements in batches. The permit is checked before every round trip, and each batch of
//! changes starts with a check of the server's identity and ends by reading its facts.

mod guard;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{
    ExecutorContext, Permit, StallDetector,
    actions::applier,
    open_transactions::{self, OpenTransactions},
    session_cache::{self, SessionLease},
    start_lock, write_blockers,
};
use quorate_core::step::FenceFindings;
use quorate_core::{
    mutant::{Mutant, is_injected},
    plan::applied::{DRAINED_READING_MS, is_drained},
    step::{Action, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_model::{
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    replication_tls::ReplicationTls,
    server::Flavor,
};
use quorate_session::{
    BatchResult, MaskedStatement, Profile, ReadError, ResultSet, Scope, SessionError, keyring::Credentials,
    lacks_privilege, literal,
};

/// The state of one running step.
pub(super) struct StepRun<'a> {
    lease: SessionLease<'a>,
    pub(super) options: Arc<ExecutorContext>,
    permit: &'a Permit,
    stall_detector: &'a StallDetector,
    target: &'a Target,
    action: &'a Action,
    /// Whether readings use the short form of the facts query (see [`Step::brief`]).
    brief: bool,
    /// See [`Step::keeps_manual_state`].
    pub(super) keeps_manual_state: bool,
    /// See [`Step::is_failover`].
    pub(super) is_failover: bool,
    /// The step's deadline.
    pub(super) until: Instant,
    /// Whether a statement of this step changed anything.
    pub(super) changed: bool,
    pub(super) notes: Vec<String>,
    /// Why writes would block if the server were made writable, according to the last reading that checked.
    write_blocker: Option<String>,
    /// Whether a statement failed because of a missing privilege.
    denied: bool,
    /// Whether readings include the open transactions (MySQL).
    watches_applier: bool,
    /// The open transactions at the last reading, if it included them.
    open_transactions: Option<OpenTransactions>,
    /// The incomplete transaction inside which the last reading found a MySQL applier.
    incomplete_transaction: Option<Box<GtidSet>>,
    pub(super) fence: FenceFindings,
    /// Whether the write barrier was seen to be in place.
    pub(super) has_blocked_writes: bool,
    /// The outside channel at the last reading.
    pub(super) outside: Option<Channel>,
}

/// The reason why a batch ended early.
pub(super) enum BatchError {
    /// The statement with this index failed. All earlier ones succeeded.
    Statement(usize, SessionError),
    /// The whole step has ended with this result.
    StepEnded(StepEnd),
}

impl From<StepEnd> for BatchError {
    fn from(end: StepEnd) -> Self {
        Self::StepEnded(end)
    }
}

/// The error that guard statements raise on purpose: BIGINT UNSIGNED value is out of range.
pub(super) const GUARD_ERROR: u16 = 1690;
const SYNTAX_ERROR: u16 = 1064;

impl<'a> StepRun<'a> {
    pub(super) fn new(
        lease: SessionLease<'a>,
        options: Arc<ExecutorContext>,
        permit: &'a Permit,
        stall_detector: &'a StallDetector,
        step: &'a Step,
        until: Instant,
    ) -> Self {
        let (target, action, brief) = (&step.target, &step.action, step.brief);
        let (changed, notes, write_blocker) = (false, Vec::new(), None);
        Self {
            lease,
            options,
            permit,
            stall_detector,
            target,
            action,
            brief,
            keeps_manual_state: step.keeps_manual_state,
            is_failover: step.is_failover,
            until,
            changed,
            notes,
            write_blocker,
            denied: false,
            watches_applier: !brief && matches!(action, Action::StopReceiver { .. } | Action::Drain { .. }),
            open_transactions: None,
            incomplete_transaction: None,
            fence: FenceFindings::default(),
            has_blocked_writes: false,
            outside: None,
        }
    }

    /// Makes the following readings include the open transactions.
    pub(super) fn watch_applier(&mut self) -> &mut Self {
        self.watches_applier = true;
        self
    }

    /// Returns the open transactions at the last reading, if it included them.
    pub(super) fn open_transactions(&self) -> Option<&OpenTransactions> {
        self.open_transactions.as_ref()
    }

    /// Returns whether the step's readings also check for locks that would block writes, because a candidate
    /// is chosen from them.
    fn checks_write_blockers(&self) -> bool {
        !self.brief
            && matches!(self.action, Action::StopReceiver { .. } | Action::ReadFacts | Action::Drain { .. })
    }

    /// Returns whether the last reading found that writes would block.
    pub(super) fn writes_would_block(&self) -> bool {
        self.write_blocker.is_some()
    }

    pub(super) fn target(&self) -> &'a Target {
        self.target
    }

    pub(super) fn flavor(&self) -> Flavor {
        self.target.identity.flavor
    }

    /// Returns the server's version and capabilities.
    pub(super) fn profile(&self) -> Result<Profile, StepEnd> {
        self.lease
            .inner
            .reader
            .profile()
            .cloned()
            .ok_or_else(|| self.unknown("the server's version and capabilities are not known".to_owned()))
    }

    /// Reads the profile again, because a plugin may have been loaded since the session was opened.
    pub(super) async fn refresh_profile(&mut self) -> Result<Profile, StepEnd> {
        let within = self.time_left();
        let inner = &mut *self.lease.inner;
        let renewed = match inner.current.as_mut() {
            Some(opened) => {
                inner.reader.forget();
                inner.reader.prepare(&mut *opened.session, within).await
            }
            None => return Err(self.unknown("the session was closed".to_owned())),
        };
        match renewed {
            Ok(()) => self.profile(),
            Err(error) => Err(self.refuse(error.to_string())),
        }
    }

    pub(super) fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.options.sleep(duration)
    }

    /// Returns the time until the step's deadline.
    pub(super) fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Returns the server's credentials. If the node has lost them since the login, those of the session still serve.
    pub(super) fn credentials(&self) -> Result<Arc<Credentials>, StepEnd> {
        self.options.keyring.for_server(&self.target.address).or_else(|error| {
            let opened = self.lease.inner.current.as_ref();
            opened.map(|opened| opened.credentials.clone()).ok_or_else(|| self.unknown(error.to_string()))
        })
    }

    /// Returns Quorate's own user names as a list of SQL literals. There are two while the account is being replaced.
    pub(super) fn own_users(&self) -> Result<String, StepEnd> {
        let mut users = vec![literal(&self.credentials()?.account.user)];
        users.extend(self.lease.inner.current.iter().map(|opened| literal(&opened.credentials.account.user)));
        users.dedup();
        Ok(users.join(","))
    }

    /// Returns the TLS mode for the server's replication channel.
    pub(super) fn tls_mode(&self) -> Result<ReplicationTls, StepEnd> {
        Ok(self.options.channels.tls_policy(&self.target.server).unwrap_or(self.credentials()?.channel_tls))
    }

    /// Returns whether the other nodes' sessions were confirmed gone in the permit's term.
    pub(super) fn stale_sessions_are_gone(&self) -> bool {
        self.lease
            .inner
            .current
            .as_ref()
            .is_some_and(|opened| opened.cleared_in_term == Some(self.permit.term))
    }

    /// Records that the other nodes' sessions are confirmed gone.
    pub(super) fn set_stale_sessions_gone(&mut self) {
        if let Some(opened) = self.lease.inner.current.as_mut() {
            opened.cleared_in_term = Some(self.permit.term);
        }
    }

    /// Returns whether a reading on this same session showed all of `set` as executed. That still holds,
    /// because a server can only lose transactions by restarting, which ends the session.
    pub(super) fn has_seen_executed(&self, set: &GtidSet) -> bool {
        let seen = self.lease.inner.current.as_ref().and_then(|opened| opened.executed.as_ref());
        seen.is_some_and(|seen| seen.contains(set))
    }

    /// Returns whether the last round trip on this session was recent and showed the server as drained, with an
    /// idle applier.
    pub(super) fn has_just_seen_drained(&self) -> bool {
        let read_at = self.lease.inner.current.as_ref().and_then(|opened| opened.drained_at);
        read_at.is_some_and(|at| at.elapsed() <= Duration::from_millis(DRAINED_READING_MS))
    }

    /// Returns `StepEnd::Refused`, or `StepEnd::Unknown` if the step has already changed something.
    pub(super) fn refuse(&self, why: impl Into<String>) -> StepEnd {
        match self.changed {
            false => StepEnd::Refused { why: why.into() },
            true => StepEnd::Unknown { why: format!("the step was only partly carried out: {}", why.into()) },
        }
    }

    pub(super) fn unknown(&self, why: String) -> StepEnd {
        StepEnd::Unknown { why }
    }

    pub(super) fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Runs statements that change nothing, in one round trip.
    pub(super) async fn query(&mut self, sql: &str) -> Result<Vec<ResultSet>, StepEnd> {
        let response = self.send(sql).await?;
        match response.error {
            None => Ok(response.sets),
            Some(error) => Err(self.refuse(describe_error(&error))),
        }
    }

    /// Sends statements as they are, on a session whose server this step has identified. Unlike a lost session or permit, an
    /// error of the server does not end the step.
    pub(super) async fn send_unguarded(
        &mut self,
        sql: &str,
    ) -> Result<Result<Vec<ResultSet>, SessionError>, StepEnd> {
        let BatchResult { sets, error } = self.send(sql).await?;
        Ok(error.map_or(Ok(sets), Err))
    }

    /// Runs the identity guard and `statements`, then reads the facts, all in one round trip.
    pub(super) async fn change(&mut self, statements: &[String]) -> Result<ServerFacts, BatchError> {
        Ok(self.change_and_read(statements).await?.0)
    }

    /// Like [`Self::change`], and also runs `query` between the statements and the facts.
    pub(super) async fn change_and_query(
        &mut self,
        statements: &[String],
        query: &str,
    ) -> Result<(ServerFacts, ResultSet), BatchError> {
        let all: Vec<String> = statements.iter().cloned().chain([query.to_owned()]).collect();
        let (facts, mut sets) = self.change_and_read(&all).await?;
        let result =
            sets.pop().ok_or_else(|| self.unknown("the server returned no result for a query".to_owned()))?;
        Ok((facts, result))
    }

    /// Like [`Self::change_and_query`] with several queries. If one of them fails, no results are returned, but
    /// `statements` still count as done.
    pub(super) async fn change_and_query_all(
        &mut self,
        statements: &[String],
        queries: &[&str],
    ) -> Result<(ServerFacts, Vec<ResultSet>), BatchError> {
        let extra = queries.iter().map(|query| (*query).to_owned());
        let all: Vec<String> = statements.iter().cloned().chain(extra).collect();
        match self.change_and_read(&all).await {
            Ok((facts, mut sets)) => Ok((facts, sets.split_off(statements.len().min(sets.len())))),
            Err(BatchError::Statement(index, error)) if index >= statements.len() => {
                tracing::debug!(%error, "a follow-up query failed after a change");
                Ok((self.facts().await?, Vec::new()))
            }
            Err(batch_error) => Err(batch_error),
        }
    }

    async fn change_and_read(
        &mut self,
        statements: &[String],
    ) -> Result<(ServerFacts, Vec<ResultSet>), BatchError> {
        let result = self.send_guarded(statements).await;
        self.denied |= matches!(&result, Err(BatchError::Statement(_, error)) if lacks_privilege(error));
        self.changed |= match &result {
            Ok(_) => statements.iter().any(|statement| is_change(statement)),
            Err(BatchError::Statement(done, _)) => {
                statements[..*done].iter().any(|statement| is_change(statement))
            }
            Err(BatchError::StepEnded(_)) => false,
        };
        result
    }

    /// Runs read-only `statements` under the identity guard, and returns the facts read after them.
    pub(super) async fn read_after(&mut self, statements: &[String]) -> Result<ServerFacts, StepEnd> {
        let result = self.send_guarded(statements).await;
        result.map(|(facts, _)| facts).map_err(|error| self.fail(error))
    }

    /// Sends one guarded batch. Returns the facts and the result of each statement.
    async fn send_guarded(
        &mut self,
        statements: &[String],
    ) -> Result<(ServerFacts, Vec<ResultSet>), BatchError> {
        let facts_sql = self.lease.inner.reader.sql(self.brief);
        let preamble = self.preamble(statements.iter().any(|statement| is_change(statement)));
        let mut sql = preamble.join("; ");
        for statement in statements.iter().flat_map(|statement| start_lock::around(statement)) {
            sql += "; ";
            sql += self.masked(statement).await?.as_deref().unwrap_or(statement);
        }
        sql += "; ";
        sql += &facts_sql;
        let reads_open_transactions = self.watches_applier && self.flavor() == Flavor::MySql;
        if reads_open_transactions {
            sql += "; ";
            sql += &open_transactions::query(&self.profile()?);
        }
        if self.checks_write_blockers() {
            sql += "; ";
            sql += &write_blockers::query(self.flavor());
        }
        let mut response = self.send(&sql).await?;
        if self.checks_write_blockers() {
            self.write_blocker = write_blockers::take_result(&mut response);
        }
        self.open_transactions =
            reads_open_transactions.then(|| OpenTransactions::take_from(&mut response)).flatten();
        let BatchResult { mut sets, error } = response;
        start_lock::remove_results(&mut sets, preamble.len(), statements);
        if error.is_some() && statements.iter().any(|statement| start_lock::is_start(statement)) {
            // The error has ended the batch. If this fails too, a lock that is still held only delays a kill.
            let _ = self.send(start_lock::RELEASE).await;
        }
        match error {
            Some(error) if sets.len() < preamble.len() => Err(self.on_guard_failed(error).await.into()),
            Some(error) if sets.len() < preamble.len() + statements.len() => {
                Err(BatchError::Statement(sets.len() - preamble.len(), error))
            }
            // Every statement succeeded but reading the facts failed. A separate read recovers or finds the
            // cause.
            Some(_) => Ok((self.read().await?, split_results(&mut sets, preamble.len(), statements.len()).0)),
            None => {
                let (results, read) = split_results(&mut sets, preamble.len(), statements.len());
                let facts = self.lease.inner.reader.parse(&read, self.brief);
                let facts = facts.map_err(|error| self.unknown(error.to_string()))?;
                let facts = self.adjust(facts);
                self.remember(&facts);
                Ok((facts, results))
            }
        }
    }

    /// Returns what must be sent in place of a statement whose password the server would log.
    async fn masked(&mut self, statement: &str) -> Result<Option<String>, StepEnd> {
        let session = self.lease.inner.current.as_mut().and_then(|opened| opened.session.as_session());
        let logs_passwords = session.is_some_and(|session| session.flavor() == Flavor::MariaDb);
        let Some(masked) = MaskedStatement::new(statement).filter(|_| logs_passwords) else {
            return Ok(None);
        };
        let sql = self.query(&masked.pad_query()).await?.first().and_then(|pad| masked.under(pad));
        sql.map(Some)
            .ok_or_else(|| self.refuse("the server returned no random bytes to mask a password with"))
    }

    /// Keeps what a reading proves for the report and for later steps on this session.
    fn remember(&mut self, facts: &ServerFacts) {
        let stuck = facts.channels.iter().find(|channel| {
            applier::is_in_incomplete_transaction(self, facts, channel)
                && !is_injected(Mutant::IncompleteTransactionUnseen)
        });
        let is_mysql = self.flavor() == Flavor::MySql;
        self.incomplete_transaction = stuck
            .filter(|_| is_mysql)
            .map(|channel| Box::new(applier::incomplete_gtid(self, facts, channel)));
        let is_idle = stuck.is_none() && (!is_mysql || self.open_transactions.is_some());
        if let Some(opened) = self.lease.inner.current.as_mut() {
            opened.executed = Some(facts.executed.clone());
            opened.drained_at = (is_idle && is_drained(facts)).then(Instant::now);
        }
    }

    /// Like [`Self::change`], but any failed statement ends the step.
    pub(super) async fn change_all(&mut self, statements: &[String]) -> Result<ServerFacts, StepEnd> {
        self.change(statements).await.map_err(|error| self.fail(error))
    }

    /// Converts a batch error into the step's result, for errors that need no special handling.
    pub(super) fn fail(&self, batch_error: BatchError) -> StepEnd {
        match batch_error {
            BatchError::StepEnded(end) => end,
            BatchError::Statement(_, error) => self.refuse(describe_error(&error)),
        }
    }

    /// Checks the server's identity and reads its facts.
    pub(super) async fn facts(&mut self) -> Result<ServerFacts, StepEnd> {
        self.read_after(&[]).await
    }

    /// Reads the facts without checking the server's identity.
    pub(super) async fn read(&mut self) -> Result<ServerFacts, StepEnd> {
        let within = self.time_left();
        let inner = &mut *self.lease.inner;
        let Some(opened) = inner.current.as_mut() else {
            return Err(self.unknown("the session was closed".to_owned()));
        };
        match inner.reader.read_scope(&mut *opened.session, Scope::default(), within).await {
            Ok(reading) => Ok(self.adjust(reading.facts)),
            Err(ReadError::Session(error)) => {
                Err(self.unknown(format!("the server's state could not be read back: {error}")))
            }
            Err(ReadError::Grant(missing)) => {
                Err(self.unknown(format!("the server's state could not be read back: {missing}")))
            }
        }
    }

    /// Completes a reading, and sets the outside channel aside.
    fn adjust(&mut self, mut facts: ServerFacts) -> ServerFacts {
        self.outside = self.options.take_outside_channel(&self.target.address, &mut facts);
        self.options.channels.complete(&self.target.address, &mut facts);
        facts
    }

    /// Closes the session, so that no later step inherits its settings.
    pub(super) fn close_session(&mut self) {
        self.lease.inner.current = None;
    }

    /// Ends the step if its permit is no longer valid.
    pub(super) fn check_permit(&self) -> Result<(), StepEnd> {
        let reason = session_cache::invalid_permit_reason(self.permit, self.stall_detector);
        reason.map_or(Ok(()), |reason| Err(self.refuse(reason)))
    }

    /// Sends one round trip, if the permit is still valid and the deadline has not passed.
    async fn send(&mut self, sql: &str) -> Result<BatchResult, StepEnd> {
        self.check_permit()?;
        let within = self.time_left();
        if within.is_zero() {
            return Err(self.refuse("the step's deadline has passed"));
        }
        let Some(opened) = self.lease.inner.current.as_mut() else {
            return Err(self.unknown("the session was closed".to_owned()));
        };
        opened.drained_at = None;
        match opened.session.run_all(sql, within).await {
            Ok(response) => Ok(response),
            Err(error) => {
                self.lease.inner.current = None;
                Err(self.unknown(error.to_string()))
            }
        }
    }

    /// Completes the step's result with the collected notes and the write blocker.
    pub(super) fn finish(mut self, end: StepEnd) -> StepEnd {
        // New grants apply only to new sessions, and an operator who sees a missing grant will add it and
        // retry. A failover keeps its session, because a login may hang then.
        if self.denied && matches!(self.action, Action::Tend(_)) {
            self.lease.inner.current = None;
        }
        // Besides a lock, a missing grant can also keep the server from being made writable.
        let missing_grant = self
            .checks_write_blockers()
            .then(|| self.options.channels.promotion_obstacle(&self.target.address));
        let held_off = self.write_blocker.or(missing_grant.flatten());
        let (notes, incomplete_transaction) = (self.notes, self.incomplete_transaction);
        match end {
            StepEnd::Done(report) => {
                let own = Some(report.note.clone()).filter(|note| !note.is_empty());
                let note = own.into_iter().chain(notes).collect::<Vec<_>>().join("; ");
                StepEnd::Done(StepReport {
                    note,
                    held_off,
                    incomplete_transaction,
                    fence: self.fence,
                    ..report
                })
            }
            other => other,
        }
    }
}

/// Drops the first `preamble` results, and splits the rest into those of the statements and those of the
/// facts.
fn split_results(
    sets: &mut Vec<ResultSet>,
    preamble: usize,
    statements: usize,
) -> (Vec<ResultSet>, Vec<ResultSet>) {
    let read = sets.split_off(sets.len().min(preamble + statements));
    (sets.split_off(sets.len().min(preamble)), read)
}

/// Returns whether a statement changes the server. Session settings and queries do not.
fn is_change(statement: &str) -> bool {
    !statement.starts_with("SET SESSION") && !statement.starts_with("SELECT")
}

/// Formats a server error for the history. The text of a syntax error is dropped, because it quotes the
/// statement, which may contain a password.
pub(super) fn describe_error(error: &SessionError) -> String {
    match error.code() {
        Some(SYNTAX_ERROR) => {
            "the server rejected a statement of this step with a syntax error (1064)".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Returns a successful result with the given facts.
pub(super) fn done(facts: ServerFacts) -> StepEnd {
    StepEnd::Done(StepReport { facts: Some(Box::new(facts)), ..StepReport::default() })
}
