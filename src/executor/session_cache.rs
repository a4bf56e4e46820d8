//! Caches the executor's one session to a server. It is opened in advance and lent to one step at a time.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex as SyncMutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{AbortHandle, Abortable},
};
use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    time::Instant,
};

use super::{
    Environment, ExecutorContext, NOT_POISONED, Permit, StallDetector,
    actions::{KILL_POLL_INTERVAL, NO_SUCH_THREAD, kill_own},
    admin,
    keepalive::{Demand, Keepalive},
    session_lock, start_lock,
};
use quorate_core::{
    mutant::{Mutant, is_injected},
    step::StepEnd,
};
use quorate_model::{address::Address, grants::Grants, gtid::GtidSet, server::Identity};
use quorate_session::{
    Disconnect, FactsReader, Link, Purpose, REDIAL_INTERVAL_FAST, SessionError, SessionOptions,
    identity_condition, keyring::Credentials,
};

/// Why no session is ready for a step. Nothing of the step has been sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error("another step is still running on {0}")]
    Busy(Address),
    #[error("cannot connect to {0}: {1}")]
    Connect(Address, SessionError),
    #[error("timed out connecting to {0}")]
    TimedOut(Address),
    #[error("the session was closed")]
    Closed,
    #[error("the server could not be confirmed to be {0}: {1}")]
    Unconfirmed(Box<Identity>, SessionError),
    #[error("an earlier executor session of this node (connection {0}) is still open")]
    Predecessor(u64),
    #[error(transparent)]
    Session(#[from] SessionError),
}

impl From<OpenError> for StepEnd {
    fn from(error: OpenError) -> Self {
        Self::Refused { why: error.to_string() }
    }
}

/// Timeout of a ping, and of the first statements on a new session.
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a step that can do without the session lock waits for the lock's holder to end.
const PREDECESSOR_GRACE: Duration = Duration::from_millis(100);

/// An open session and what was learned on it.
pub(super) struct OpenSession {
    pub(super) session: Box<dyn Link>,
    /// The credentials at the time of the login.
    pub(super) credentials: Arc<Credentials>,
    /// When the session acquired the session lock or, while another session holds that, when it was opened.
    since: Instant,
    /// The connection id of this node's earlier session that still holds the session lock. 0 if it has just
    /// ended.
    pub(super) predecessor: Option<u64>,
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
    /// Whether the session is known not to occupy the reserved connection of a full server.
    is_within_limit: bool,
}

pub(super) struct CacheState {
    pub(super) current: Option<OpenSession>,
    pub(super) reader: FactsReader,
    /// The server's administrative port, once it has been found.
    admin: Option<Address>,
}

pub(super) struct SessionCache {
    address: Address,
    inner: Mutex<CacheState>,
    /// A handle for dropping the connection while a step has locked `inner`.
    connection: SyncMutex<Option<Disconnect>>,
    /// The demand for the session, and when a step last needed it.
    usage: SyncMutex<(Demand, Option<Instant>)>,
    is_lent: AtomicBool,
    /// When the server closed the idle session in order, unless another has been opened since.
    pub(super) hung_up_at: SyncMutex<Option<Instant>>,
    pub(super) early_ping: SyncMutex<EarlyPing>,
    /// Wakes the keepalive task when `usage` changes, or an early ping is requested.
    changed: Arc<Notify>,
    keepalive_task: AbortHandle,
}

/// Lets a probe's response bring the next ping forward.
#[derive(Default)]
pub(super) struct EarlyPing {
    /// The time from which any response does that.
    pub(super) from: Option<Instant>,
    pub(super) is_requested: bool,
}

/// Exclusive use of a server's session by one step.
pub(super) struct SessionLease<'a> {
    pub(super) inner: MutexGuard<'a, CacheState>,
    _loan: Loan<'a>,
}

/// Marks a session as lent until it is dropped.
struct Loan<'a>(&'a SessionCache);

impl<'a> Loan<'a> {
    fn new(cache: &'a SessionCache) -> Self {
        cache.is_lent.store(true, Ordering::SeqCst);
        Self(cache)
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.is_lent.store(false, Ordering::SeqCst);
        self.0.note_use();
    }
}

impl Drop for SessionCache {
    fn drop(&mut self) {
        self.keepalive_task.abort();
    }
}

impl std::fmt::Debug for SessionCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SessionCache({})", self.address)
    }
}

impl SessionCache {
    /// Creates a cache without a session, and starts its keepalive task.
    pub(super) fn start(address: Address, keepalive: Keepalive, environment: &dyn Environment) -> Arc<Self> {
        let inner = Mutex::new(CacheState { current: None, reader: FactsReader::default(), admin: None });
        let changed = Arc::new(Notify::new());
        let (keepalive_task, registration) = AbortHandle::new_pair();
        let cache = Arc::new(Self {
            address,
            inner,
            connection: SyncMutex::default(),
            usage: SyncMutex::default(),
            is_lent: AtomicBool::new(false),
            hung_up_at: SyncMutex::default(),
            early_ping: SyncMutex::default(),
            changed: changed.clone(),
            keepalive_task,
        });
        let task = Abortable::new(keepalive.run(Arc::downgrade(&cache), changed), registration);
        environment.spawn(task.map(drop).boxed());
        cache
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    pub(super) fn set_demand(&self, demand: Demand) {
        self.usage.lock().expect(NOT_POISONED).0 = demand;
        self.changed.notify_one();
    }

    /// Returns the demand for the session, and when a step last needed it.
    pub(super) fn usage(&self) -> (Demand, Option<Instant>) {
        *self.usage.lock().expect(NOT_POISONED)
    }

    /// Pings the session now if the server has restarted, or if a ping is nearly due.
    pub(super) fn note_response(&self, has_restarted: bool) {
        let mut early = self.early_ping.lock().expect(NOT_POISONED);
        if early.from.take_if(|from| *from <= Instant::now()).is_some() || has_restarted {
            early.is_requested = true;
            self.changed.notify_one();
        }
    }

    fn note_use(&self) {
        let now = Instant::now();
        self.usage.lock().expect(NOT_POISONED).1 = Some(now);
        self.changed.notify_one();
    }

    pub(super) async fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.inner.lock().await
    }

    /// Drops the session and stops the keepalive task.
    pub(super) fn close(&self) {
        self.keepalive_task.abort();
        self.disconnect();
    }

    /// Returns whether a step is using the session.
    pub(super) fn is_busy(&self) -> bool {
        self.is_lent.load(Ordering::SeqCst)
    }

    /// Drops the connection, even if it is in use.
    pub(super) fn disconnect(&self) {
        if let Some(disconnect) = self.connection.lock().expect(NOT_POISONED).take() {
            disconnect();
        }
    }

    /// Reconnects if the account or its grants have changed, because they apply only to new sessions. Does nothing
    /// while a step is running.
    pub(super) fn reconnect_if_outdated(&self, user: &str, grants: &Grants) {
        if let Ok(mut inner) = self.inner.try_lock()
            && inner.current.as_mut().is_some_and(|opened| {
                opened.grants_changed(grants) || opened.credentials.account.user != user
            })
        {
            inner.current = None;
            self.disconnect();
            self.changed.notify_one();
        }
    }

    /// Opens a session. With `in_background` no step is waiting, so there is time to look for the
    /// administrative port.
    pub(super) async fn open(
        &self,
        inner: &mut CacheState,
        options: &ExecutorContext,
        in_background: bool,
    ) -> Result<(), SessionError> {
        let session_options = SessionOptions {
            dial_again: REDIAL_INTERVAL_FAST,
            ..SessionOptions::new(Purpose::Executor, options.node)
        };
        let credentials = options.keyring.for_server(&self.address)?;
        let account = &credentials.account;
        let mut session = match options.environment.connect(&self.address, account, &session_options).await {
            Ok(session) => session,
            Err(full @ SessionError::TooManyConnections { .. }) => match &inner.admin {
                Some(admin) => options.environment.connect(admin, account, &session_options).await?,
                None => return Err(full),
            },
            Err(error) => return Err(error),
        };
        if in_background
            && let Some((admin_address, admin_session)) =
                admin::find(&mut *session, &self.address, options, account, &session_options).await
        {
            inner.admin = Some(admin_address);
            std::mem::replace(&mut session, admin_session).close().await;
        }
        *self.connection.lock().expect(NOT_POISONED) = Some(session.disconnector());
        *self.hung_up_at.lock().expect(NOT_POISONED) = None;
        let predecessor = match session.version().is_binlog_server() {
            // A binlog server has no user-level locks.
            true => None,
            false => {
                let sql = options.session_locks().acquire_statement(options.node, &*session);
                session_lock::holder(&session.run(&sql, PING_TIMEOUT).await?)
            }
        };
        if inner.reader.profile().is_none() {
            inner.reader = FactsReader::new(&account.user);
        }
        inner.reader.prepare(&mut *session, PING_TIMEOUT).await?;
        let grants = options.channels.known.get(&self.address).and_then(|access| access.grants.clone());
        let since = Instant::now();
        inner.current = Some(OpenSession {
            session,
            credentials,
            since,
            predecessor,
            cleared_in_term: None,
            executed: None,
            drained_at: None,
            grants,
            // A session can always be opened on the administrative port.
            is_within_limit: inner.admin.is_some(),
        });
        Ok(())
    }

    /// Ensures, before the deadline `until`, that a session is open and, with `needs_lock`, holds this node's
    /// session lock. Returns the time since which that is so.
    pub(super) async fn ready(
        &self,
        options: &ExecutorContext,
        identity: &Identity,
        needs_lock: bool,
        until: Instant,
    ) -> Result<Instant, OpenError> {
        let mut inner = self.lock_before(options, until).await?;
        let opening = match inner.is_open() {
            true => Ok(()),
            false => self.open_before(&mut inner, options, until).await,
        };
        self.note_use();
        opening?;
        let opened = inner.current.as_mut().ok_or(OpenError::Closed)?;
        opened.session.attach_driver().await?;
        opened.end_predecessor(options, identity, needs_lock, until).await?;
        Ok(opened.since)
    }

    /// Waits until no step or keepalive uses the session, and locks it.
    async fn lock_before(
        &self,
        options: &ExecutorContext,
        until: Instant,
    ) -> Result<MutexGuard<'_, CacheState>, OpenError> {
        let waited = options.before(until, self.inner.lock()).await;
        waited.ok_or_else(|| OpenError::Busy(self.address.clone()))
    }

    async fn open_before(
        &self,
        inner: &mut CacheState,
        options: &ExecutorContext,
        until: Instant,
    ) -> Result<(), OpenError> {
        inner.current = None;
        match options.before(until, self.open(inner, options, false)).await {
            Some(Ok(())) => Ok(()),
            Some(Err(error)) => Err(OpenError::Connect(self.address.clone(), error)),
            None => Err(OpenError::TimedOut(self.address.clone())),
        }
    }

    /// Lends the session to a step if its permit covers it. This never opens a session, because no existing
    /// permit would cover a new one. Callers open it first ([`SessionCache::ready`]) and confirm the permit
    /// afterwards.
    pub(super) async fn lend(
        &self,
        options: &ExecutorContext,
        permit: &Permit,
        stall_detector: &StallDetector,
        until: Instant,
    ) -> Result<SessionLease<'_>, StepEnd> {
        let refused = |why: String| StepEnd::Refused { why };
        let mut inner = self.lock_before(options, until).await.map_err(StepEnd::from)?;
        if let Some(opened) = &mut inner.current {
            opened.session.attach_driver().await.map_err(|error| refused(error.to_string()))?;
        }
        if let Some(reason) = invalid_permit_reason(permit, stall_detector) {
            return Err(refused(reason.to_owned()));
        }
        match inner.current.as_ref().filter(|opened| opened.session.is_open()) {
            Some(opened) if opened.since <= permit.confirmed => {
                Ok(SessionLease { inner, _loan: Loan::new(self) })
            }
            Some(_) if is_injected(Mutant::YoungerSessionLent) => {
                Ok(SessionLease { inner, _loan: Loan::new(self) })
            }
            Some(_) => Err(refused(format!(
                "the session to {} was opened after the permit was confirmed",
                self.address
            ))),
            None => Err(refused(format!("there is no open session to {}", self.address))),
        }
    }
}

impl OpenSession {
    pub(super) fn holds_lock(&self) -> bool {
        self.predecessor.is_none()
    }

    /// Checks that the server responds, and tries to take the session lock if the session lacks it.
    pub(super) async fn ping(&mut self, options: &ExecutorContext) -> Result<(), SessionError> {
        if self.holds_lock() {
            return self.session.ping(PING_TIMEOUT).await;
        }
        let sql = options.session_locks().acquire_statement(options.node, &*self.session);
        let sets = self.session.run(&sql, PING_TIMEOUT).await?;
        self.set_lock_holder(session_lock::holder(&sets));
        Ok(())
    }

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
    /// the lock. That session may still be running a statement. Without `needs_lock`, it is left alone if it outlives
    /// the kill by `PREDECESSOR_GRACE`.
    ///
    /// Killing this node's own session needs no permit. The server's identity is checked first: if a
    /// different server responds at this address, the lock may belong to this node's valid session to that
    /// server.
    async fn end_predecessor(
        &mut self,
        options: &ExecutorContext,
        identity: &Identity,
        needs_lock: bool,
        until: Instant,
    ) -> Result<(), OpenError> {
        let left = || until.saturating_duration_since(Instant::now());
        if self.predecessor.is_some() {
            // A session stays connected to the same server, so one check is enough.
            let guard = format!("SELECT ~0 + IF({},0,1)", identity_condition(identity));
            let checked = self.session.run(&guard, left()).await;
            checked.map_err(|error| OpenError::Unconfirmed(Box::new(identity.clone()), error))?;
        }
        let (mut killed, began) = (BTreeSet::new(), Instant::now());
        while let Some(holder) = self.predecessor {
            if !needs_lock && killed.contains(&holder) && began.elapsed() >= PREDECESSOR_GRACE {
                return Ok(());
            }
            if left() <= KILL_POLL_INTERVAL {
                return Err(OpenError::Predecessor(holder));
            }
            match holder != 0 && killed.insert(holder) {
                true => self.kill(holder, left()).await?,
                false => options.sleep(KILL_POLL_INTERVAL).await,
            }
            let sql = options.session_locks().acquire_statement(options.node, &*self.session);
            let sets = self.session.run(&sql, left()).await?;
            self.set_lock_holder(session_lock::holder(&sets));
        }
        if !killed.is_empty() {
            tracing::info!(sessions = killed.len(), "killed earlier executor sessions of this node");
        }
        Ok(())
    }

    async fn kill(&mut self, connection: u64, within: Duration) -> Result<(), SessionError> {
        let until = Instant::now() + within;
        let kill = kill_own(self.session.flavor(), connection).join("; ");
        let sql = [start_lock::ACQUIRE, &kill, start_lock::RELEASE].join("; ");
        let Some(error) = self.session.run_all(&sql, within).await?.error else { return Ok(()) };
        self.session.run(start_lock::RELEASE, until.saturating_duration_since(Instant::now())).await?;
        // The caller reads the holder of the lock again, which shows a session that was spared.
        if matches!(error.code(), Some(NO_SUCH_THREAD | super::batch::GUARD_ERROR)) {
            Ok(())
        } else {
            Err(error)
        }
    }
}

impl CacheState {
    /// Closes an idle session that occupies the reserved connection of a full server, and returns whether it did.
    pub(super) async fn leave_reserved_connection(&mut self) -> bool {
        let Some(opened) = self.current.as_mut().filter(|opened| !opened.is_within_limit) else {
            return false;
        };
        opened.is_within_limit =
            self.reader.is_beyond_limit(&mut *opened.session, PING_TIMEOUT).await != Ok(true);
        let Some(opened) = self.current.take_if(|opened| !opened.is_within_limit) else { return false };
        opened.session.close().await;
        true
    }

    pub(super) fn is_open(&self) -> bool {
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
