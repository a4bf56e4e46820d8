//! Caches the executor's one session to a server. It is opened in advance and lent to one step at a time.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex as SyncMutex},
    time::Duration,
};

use tokio::{
    sync::{Mutex, MutexGuard},
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use super::{
    ExecutorOptions, NOT_POISONED, Permit, StallDetector,
    actions::{KILL_POLL_INTERVAL, NO_SUCH_THREAD, kill_connection},
    admin, session_lock,
};
use crate::{
    core::step::StepEnd,
    model::{address::Address, grants::Grants, gtid::GtidSet, server::Identity},
    mutant::{Mutant, is_injected},
    session::{
        FactsReader, Purpose, REDIAL_INTERVAL_FAST, Session, SessionError, SessionOptions, TransportHandle,
        identity_condition,
    },
};

/// Idle sessions are pinged at this interval, so that a dead one is found before it is needed.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of a ping, and of the first statements on a new session.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry interval while there is no session, or it lacks the session lock. It doubles with each failed login
/// up to the maximum, because a frozen host still accepts connections and they pile up.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(8);

/// An open session and what was learned on it.
pub(super) struct OpenSession {
    pub(super) session: Session,
    /// When the session acquired the session lock or, while another session holds that, when it was opened.
    since: Instant,
    /// The connection id of this node's earlier session that still holds the session lock. 0 if it has just
    /// ended.
    predecessor: Option<u64>,
    /// The term in which the other nodes' sessions were confirmed gone from the server. No earlier leader can
    /// confirm a permit in that term, so their later sessions carry no old statements.
    pub(super) cleared_in_term: Option<u64>,
    /// The executed set of the last reading. It cannot shrink while the session is open.
    pub(super) executed: Option<GtidSet>,
    /// When the last reading showed every channel with a stopped receiver and an applied relay log.
    pub(super) drained_at: Option<Instant>,
    /// The account's grants when the session was opened, or when they first became known. Later grants apply
    /// only to new sessions.
    grants: Option<Grants>,
}

pub(super) struct CacheState {
    pub(super) current: Option<OpenSession>,
    /// The number of consecutive failed background logins.
    failed_logins: u32,
    pub(super) reader: FactsReader,
    /// The server's administrative port, once it has been found.
    admin: Option<Address>,
}

pub(super) struct SessionCache {
    address: Address,
    inner: Mutex<CacheState>,
    /// A handle for dropping the connection while a step has locked `inner`.
    connection: SyncMutex<Option<TransportHandle>>,
    keepalive_task: SyncMutex<Option<AbortHandle>>,
}

/// Exclusive use of a server's session by one step.
pub(super) struct SessionLease<'a> {
    pub(super) inner: MutexGuard<'a, CacheState>,
}

impl std::fmt::Debug for SessionCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SessionCache({})", self.address)
    }
}

impl SessionCache {
    pub(super) fn new(address: Address) -> Self {
        let inner = Mutex::new(CacheState {
            current: None,
            failed_logins: 0,
            reader: FactsReader::default(),
            admin: None,
        });
        Self { address, inner, connection: SyncMutex::default(), keepalive_task: SyncMutex::default() }
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Starts the task that keeps a session open, unless it is already running.
    pub(super) fn start_keepalive(self: &Arc<Self>, options: Arc<ExecutorOptions>) {
        let mut task = self.keepalive_task.lock().expect(NOT_POISONED);
        if task.as_ref().is_none_or(AbortHandle::is_finished) {
            let cache = Arc::downgrade(self);
            *task = Some(
                tokio::spawn(async move {
                    while let Some(cache) = cache.upgrade() {
                        let (ended, interval) = cache.keep_alive(&options).await;
                        drop(cache);
                        tokio::select! {
                            _ = ended => {}
                            () = tokio::time::sleep(interval) => {}
                        }
                    }
                })
                .abort_handle(),
            );
        }
    }

    /// Drops the session and stops the keepalive task.
    pub(super) fn close(&self) {
        if let Some(task) = self.keepalive_task.lock().expect(NOT_POISONED).take() {
            task.abort();
        }
        self.disconnect();
    }

    /// Returns whether a step or the keepalive task is using the session.
    pub(super) fn is_busy(&self) -> bool {
        self.inner.try_lock().is_err()
    }

    /// Drops the connection, even if it is in use.
    pub(super) fn disconnect(&self) {
        if let Some(transport) = self.connection.lock().expect(NOT_POISONED).take() {
            transport.abort();
        }
    }

    /// Reconnects if the account's grants have changed, because they apply only to new sessions. Does nothing
    /// while a step is running.
    pub(super) fn reconnect_if_grants_changed(&self, grants: &Grants) {
        if let Ok(mut inner) = self.inner.try_lock()
            && inner.current.as_mut().is_some_and(|opened| opened.grants_changed(grants))
        {
            inner.current = None;
            // This wakes the keepalive task.
            self.disconnect();
        }
    }

    /// Pings the session or opens one. Returns a future that completes when the session ends, and the
    /// interval until the next check.
    async fn keep_alive(
        &self,
        options: &ExecutorOptions,
    ) -> (impl Future<Output = ()> + Send + use<>, Duration) {
        let mut inner = self.inner.lock().await;
        if let Some(opened) = inner.current.as_mut().filter(|opened| opened.session.is_open()) {
            let result = match opened.predecessor {
                None => opened.session.run("SELECT 1", PING_TIMEOUT).await.map(|_| None),
                Some(_) => {
                    let sql = options.session_locks().acquire_statement(options.node, &opened.session);
                    opened.session.run(&sql, PING_TIMEOUT).await.map(|sets| session_lock::holder(&sets))
                }
            };
            match result {
                Ok(holder) => opened.set_lock_holder(holder),
                Err(_) => inner.current = None,
            }
        }
        if !inner.is_open() {
            inner.current = None;
            match self.open(&mut inner, options, true).await {
                Ok(()) => inner.failed_logins = 0,
                Err(error) => {
                    inner.failed_logins = inner.failed_logins.saturating_add(1);
                    tracing::debug!(server = %self.address, %error, "cannot open an executor session");
                }
            }
        }
        let ended = inner.current.as_ref().map(|opened| opened.session.ended());
        let holds_lock = inner.current.as_ref().is_some_and(|opened| opened.predecessor.is_none());
        let backoff = (RETRY_INTERVAL * 2u32.pow(inner.failed_logins.min(8))).min(MAX_RETRY_INTERVAL);
        let interval = if holds_lock { PING_INTERVAL } else { backoff };
        let ended = async move {
            match ended {
                Some(ended) => drop(ended.await),
                None => std::future::pending().await,
            }
        };
        (ended, interval)
    }

    /// Opens a session. With `in_background` no step is waiting, so there is time to look for the
    /// administrative port.
    async fn open(
        &self,
        inner: &mut CacheState,
        options: &ExecutorOptions,
        in_background: bool,
    ) -> Result<(), SessionError> {
        let session_options = SessionOptions {
            dial_again: REDIAL_INTERVAL_FAST,
            ..SessionOptions::new(Purpose::Executor, options.node)
        };
        let account = &options.account;
        let mut session = match Session::open(&self.address, account, &session_options).await {
            Ok(session) => session,
            Err(full @ SessionError::TooManyConnections { .. }) => match &inner.admin {
                Some(admin) => Session::open(admin, account, &session_options).await?,
                None => return Err(full),
            },
            Err(error) => return Err(error),
        };
        if in_background
            && let Some((admin_address, admin_session)) =
                admin::find(&mut session, &self.address, account, &session_options).await
        {
            inner.admin = Some(admin_address);
            std::mem::replace(&mut session, admin_session).close().await;
        }
        *self.connection.lock().expect(NOT_POISONED) = Some(session.transport());
        let predecessor = match session.version().is_binlog_server() {
            // A binlog server has no user-level locks.
            true => None,
            false => {
                let sql = options.session_locks().acquire_statement(options.node, &session);
                session_lock::holder(&session.run(&sql, PING_TIMEOUT).await?)
            }
        };
        if inner.reader.profile().is_none() {
            inner.reader = FactsReader::new(&options.account.user);
        }
        inner.reader.prepare(&mut session, PING_TIMEOUT).await?;
        let grants = options.channels.known.get(&self.address).and_then(|access| access.grants.clone());
        let since = Instant::now();
        inner.current = Some(OpenSession {
            session,
            since,
            predecessor,
            cleared_in_term: None,
            executed: None,
            drained_at: None,
            grants,
        });
        Ok(())
    }

    /// Ensures, before the deadline `until`, that a session is open and holds this node's session lock.
    /// Returns the time since which it has held the lock.
    pub(super) async fn ready(
        &self,
        options: &ExecutorOptions,
        identity: &Identity,
        until: Instant,
    ) -> Result<Instant, String> {
        let mut inner = self.lock_before(until).await?;
        if !inner.is_open() {
            self.open_before(&mut inner, options, until).await?;
        }
        let opened = inner.current.as_mut().ok_or("the session was closed")?;
        opened.end_predecessor(options, identity, until).await?;
        Ok(opened.since)
    }

    /// Waits until no step or keepalive uses the session, and locks it.
    async fn lock_before(&self, until: Instant) -> Result<MutexGuard<'_, CacheState>, String> {
        let waited = timeout_at(until, self.inner.lock()).await;
        waited.map_err(|_| format!("another step is still running on {}", self.address))
    }

    async fn open_before(
        &self,
        inner: &mut CacheState,
        options: &ExecutorOptions,
        until: Instant,
    ) -> Result<(), String> {
        inner.current = None;
        match timeout_at(until, self.open(inner, options, false)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("cannot connect to {}: {error}", self.address)),
            Err(_) => Err(format!("timed out connecting to {}", self.address)),
        }
    }

    /// Lends the session to a step if its permit covers it. This never opens a session, because no existing
    /// permit would cover a new one. Callers open it first ([`SessionCache::ready`]) and confirm the permit
    /// afterwards.
    pub(super) async fn lend(
        &self,
        permit: &Permit,
        stall_detector: &StallDetector,
        until: Instant,
    ) -> Result<SessionLease<'_>, StepEnd> {
        let refused = |why: String| StepEnd::Refused { why };
        let inner = self.lock_before(until).await.map_err(refused)?;
        if let Some(reason) = invalid_permit_reason(permit, stall_detector) {
            return Err(refused(reason.to_owned()));
        }
        match inner.current.as_ref().filter(|opened| opened.session.is_open()) {
            Some(opened) if opened.since <= permit.confirmed => Ok(SessionLease { inner }),
            Some(_) if is_injected(Mutant::YoungerSessionLent) => Ok(SessionLease { inner }),
            Some(_) => Err(refused(format!(
                "the session to {} was opened after the permit was confirmed",
                self.address
            ))),
            None => Err(refused(format!("there is no open session to {}", self.address))),
        }
    }
}

impl OpenSession {
    /// Returns whether the account's grants have changed since the session was opened.
    fn grants_changed(&mut self, current: &Grants) -> bool {
        self.grants.get_or_insert_with(|| current.clone()) != current
    }

    /// Records which connection holds the session lock. Acquiring the lock resets `since`: other nodes find
    /// this node's session only by that lock, so a new leader may have seen none until now.
    fn set_lock_holder(&mut self, holder: Option<u64>) {
        if self.predecessor.is_some() && holder.is_none() {
            self.since = Instant::now();
        }
        self.predecessor = holder;
    }

    /// Kills this node's earlier session if it still holds the session lock, waits until it is gone and takes
    /// the lock. That session may still be running a statement.
    ///
    /// Killing this node's own session needs no permit. The server's identity is checked first: if a
    /// different server responds at this address, the lock may belong to this node's valid session to that
    /// server.
    async fn end_predecessor(
        &mut self,
        options: &ExecutorOptions,
        identity: &Identity,
        until: Instant,
    ) -> Result<(), String> {
        let left = || until.saturating_duration_since(Instant::now());
        if self.predecessor.is_some() {
            // A session stays connected to the same server, so one check is enough.
            let guard = format!("SELECT ~0 + IF({},0,1)", identity_condition(identity));
            let checked = self.session.run(&guard, left()).await;
            checked
                .map_err(|error| format!("the server could not be confirmed to be {identity}: {error}"))?;
        }
        let mut killed = BTreeSet::new();
        while let Some(holder) = self.predecessor {
            if left() <= KILL_POLL_INTERVAL {
                return Err(format!(
                    "an earlier executor session of this node (connection {holder}) is still open"
                ));
            }
            match holder != 0 && killed.insert(holder) {
                true => self.kill(holder, left()).await.map_err(|error| error.to_string())?,
                false => tokio::time::sleep(KILL_POLL_INTERVAL).await,
            }
            let sql = options.session_locks().acquire_statement(options.node, &self.session);
            let sets = self.session.run(&sql, left()).await.map_err(|error| error.to_string())?;
            self.set_lock_holder(session_lock::holder(&sets));
        }
        if !killed.is_empty() {
            tracing::info!(?killed, "killed earlier executor sessions of this node");
        }
        Ok(())
    }

    async fn kill(&mut self, connection: u64, within: Duration) -> Result<(), SessionError> {
        match self.session.run(&kill_connection(connection), within).await {
            Err(error) if error.code() != Some(NO_SUCH_THREAD) => Err(error),
            _ => Ok(()),
        }
    }
}

impl CacheState {
    fn is_open(&self) -> bool {
        self.current.as_ref().is_some_and(|opened| opened.session.is_open())
    }
}

/// Returns why a permit is no longer valid, or `None` if it still is.
pub(super) fn invalid_permit_reason(permit: &Permit, stall_detector: &StallDetector) -> Option<&'static str> {
    match permit.is_unexpired(Instant::now()) {
        false => Some("the permit has expired"),
        true if !stall_detector.ran_since(permit.confirmed) => {
            Some("this node paused after the permit was issued")
        }
        true => None,
    }
}
