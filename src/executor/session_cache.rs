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
    ExecutorOptions, NOT_POISONED, Permit, Pulse,
    actions::{LOOK_AFTER, NO_SUCH_THREAD, kill_connection},
    admin, session_lock,
};
use crate::{
    core::step::StepEnd,
    model::{address::Address, grants::Grants, gtid::GtidSet, server::Identity},
    mutant::{Mutant, is_injected},
    session::{
        DIAL_AGAIN_SOON, FactsReader, LineEnd, Purpose, Session, SessionError, SessionOptions,
        identity_condition,
    },
};

/// Idle sessions are pinged at this interval, so that a dead one is found before it is needed.
const PING_EVERY: Duration = Duration::from_secs(10);
/// Timeout of a ping, and of the first statements on a new session.
const PING_WITHIN: Duration = Duration::from_secs(1);
/// Retry interval while there is no session, or it lacks the session lock. It doubles with each failed login
/// up to the maximum, because a frozen host still accepts connections and they pile up.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(500);
const LOOK_AGAIN_AFTER_MAX: Duration = Duration::from_secs(8);

/// An open session and what was learned on it.
pub(super) struct Opened {
    pub(super) session: Session,
    /// When the session acquired the session lock or, while another session holds that, when it was opened.
    since: Instant,
    /// The connection id of this node's earlier session that still holds the session lock. 0 if it has just
    /// ended.
    predecessor: Option<u64>,
    /// The term in which the other nodes' sessions were confirmed gone from the server. No earlier leader can
    /// confirm a permit in that term, so their later sessions carry no old statements.
    pub(super) alone_in: Option<u64>,
    /// The executed set of the last reading. It cannot shrink while the session is open.
    pub(super) executed: Option<GtidSet>,
    /// The account's grants when the session was opened, or when they first became known. Later grants apply
    /// only to new sessions.
    grants: Option<Grants>,
}

pub(super) struct Inner {
    pub(super) opened: Option<Opened>,
    /// The number of consecutive failed background logins.
    failed: u32,
    pub(super) reader: FactsReader,
    /// The server's administrative port, once it has been found.
    admin: Option<Address>,
}

pub(super) struct Slot {
    address: Address,
    inner: Mutex<Inner>,
    /// A handle for dropping the connection while a step has locked `inner`.
    line: SyncMutex<Option<LineEnd>>,
    keeper: SyncMutex<Option<AbortHandle>>,
}

/// Exclusive use of a server's session by one step.
pub(super) struct Lent<'a> {
    pub(super) inner: MutexGuard<'a, Inner>,
}

impl std::fmt::Debug for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SessionCache({})", self.address)
    }
}

impl Slot {
    pub(super) fn new(address: Address) -> Self {
        let inner =
            Mutex::new(Inner { opened: None, failed: 0, reader: FactsReader::default(), admin: None });
        Self { address, inner, line: SyncMutex::default(), keeper: SyncMutex::default() }
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Starts the task that keeps a session open, unless it is already running.
    pub(super) fn keep(self: &Arc<Self>, options: Arc<ExecutorOptions>) {
        let mut task = self.keeper.lock().expect(NOT_POISONED);
        if task.as_ref().is_none_or(AbortHandle::is_finished) {
            let cache = Arc::downgrade(self);
            *task = Some(
                tokio::spawn(async move {
                    while let Some(cache) = cache.upgrade() {
                        let (ended, interval) = cache.look_after(&options).await;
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
    pub(super) fn end(&self) {
        if let Some(task) = self.keeper.lock().expect(NOT_POISONED).take() {
            task.abort();
        }
        self.cut();
    }

    /// Returns whether a step or the keepalive task is using the session.
    pub(super) fn is_lent(&self) -> bool {
        self.inner.try_lock().is_err()
    }

    /// Drops the connection, even if it is in use.
    pub(super) fn cut(&self) {
        if let Some(line) = self.line.lock().expect(NOT_POISONED).take() {
            line.cut();
        }
    }

    /// Reconnects if the account's grants have changed, because they apply only to new sessions. Does nothing
    /// while a step is running.
    pub(super) fn renew(&self, grants: &Grants) {
        if let Ok(mut inner) = self.inner.try_lock()
            && inner.opened.as_mut().is_some_and(|opened| opened.lacks(grants))
        {
            inner.opened = None;
            // This wakes the keepalive task.
            self.cut();
        }
    }

    /// Pings the session or opens one. Returns a future that completes when the session ends, and the
    /// interval until the next check.
    async fn look_after(
        &self,
        options: &ExecutorOptions,
    ) -> (impl Future<Output = ()> + Send + use<>, Duration) {
        let mut inner = self.inner.lock().await;
        if let Some(opened) = inner.opened.as_mut().filter(|opened| opened.session.is_open()) {
            let result = match opened.predecessor {
                None => opened.session.run("SELECT 1", PING_WITHIN).await.map(|_| None),
                Some(_) => {
                    let sql = options.marks().take(options.node);
                    opened.session.run(&sql, PING_WITHIN).await.map(|sets| session_lock::holder(&sets))
                }
            };
            match result {
                Ok(holder) => opened.hear_of(holder),
                Err(_) => inner.opened = None,
            }
        }
        if !inner.is_open() {
            inner.opened = None;
            match self.open(&mut inner, options, true).await {
                Ok(()) => inner.failed = 0,
                Err(error) => {
                    inner.failed = inner.failed.saturating_add(1);
                    tracing::debug!(server = %self.address, %error, "cannot open an executor session");
                }
            }
        }
        let ended = inner.opened.as_ref().map(|opened| opened.session.ended());
        let holds_lock = inner.opened.as_ref().is_some_and(|opened| opened.predecessor.is_none());
        let backoff = (LOOK_AGAIN_AFTER * 2u32.pow(inner.failed.min(8))).min(LOOK_AGAIN_AFTER_MAX);
        let interval = if holds_lock { PING_EVERY } else { backoff };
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
        inner: &mut Inner,
        options: &ExecutorOptions,
        in_background: bool,
    ) -> Result<(), SessionError> {
        let session_options = SessionOptions {
            dial_again: DIAL_AGAIN_SOON,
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
        *self.line.lock().expect(NOT_POISONED) = Some(session.line());
        let predecessor = match session.version().is_binlog_server() {
            // A binlog server has no user-level locks.
            true => None,
            false => {
                session_lock::holder(&session.run(&options.marks().take(options.node), PING_WITHIN).await?)
            }
        };
        if inner.reader.profile().is_none() {
            inner.reader = FactsReader::new(&options.account.user);
        }
        inner.reader.prepare(&mut session, PING_WITHIN).await?;
        let grants = options.channels.known.of(&self.address).and_then(|access| access.grants.clone());
        let since = Instant::now();
        inner.opened = Some(Opened { session, since, predecessor, alone_in: None, executed: None, grants });
        Ok(())
    }

    /// Makes sure by `until` that a session is open and holds this node's session lock. Returns since when it
    /// has.
    pub(super) async fn ready(
        &self,
        options: &ExecutorOptions,
        identity: &Identity,
        until: Instant,
    ) -> Result<Instant, String> {
        let mut inner = self.wait(until).await?;
        if !inner.is_open() {
            self.open_by(&mut inner, options, until).await?;
        }
        let opened = inner.opened.as_mut().ok_or("the session was closed")?;
        opened.end_predecessor(options, identity, until).await?;
        Ok(opened.since)
    }

    async fn wait(&self, until: Instant) -> Result<MutexGuard<'_, Inner>, String> {
        let waited = timeout_at(until, self.inner.lock()).await;
        waited.map_err(|_| format!("another step is still running on {}", self.address))
    }

    async fn open_by(
        &self,
        inner: &mut Inner,
        options: &ExecutorOptions,
        until: Instant,
    ) -> Result<(), String> {
        inner.opened = None;
        match timeout_at(until, self.open(inner, options, false)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(format!("cannot connect to {}: {error}", self.address)),
            Err(_) => Err(format!("timed out connecting to {}", self.address)),
        }
    }

    /// Lends the session to a step if its permit covers it. This never opens a session, because no existing
    /// permit would cover a new one. Callers open it first ([`Slot::ready`]) and confirm the permit
    /// afterwards.
    pub(super) async fn lend(
        &self,
        permit: &Permit,
        stall_detector: &Pulse,
        until: Instant,
    ) -> Result<Lent<'_>, StepEnd> {
        let refused = |why: String| StepEnd::Refused { why };
        let inner = self.wait(until).await.map_err(refused)?;
        if let Some(reason) = void(permit, stall_detector) {
            return Err(refused(reason.to_owned()));
        }
        match inner.opened.as_ref().filter(|opened| opened.session.is_open()) {
            Some(opened) if opened.since <= permit.confirmed => Ok(Lent { inner }),
            Some(_) if is_injected(Mutant::YoungerSessionLent) => Ok(Lent { inner }),
            Some(_) => Err(refused(format!(
                "the session to {} was opened after the permit was confirmed",
                self.address
            ))),
            None => Err(refused(format!("there is no open session to {}", self.address))),
        }
    }
}

impl Opened {
    /// Returns whether the account's grants have changed since the session was opened.
    fn lacks(&mut self, current: &Grants) -> bool {
        self.grants.get_or_insert_with(|| current.clone()) != current
    }

    /// Records which connection holds the session lock. Acquiring the lock resets `since`: other nodes find
    /// this node's session only by that lock, so a new leader may have seen none until now.
    fn hear_of(&mut self, holder: Option<u64>) {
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
            if left() <= LOOK_AFTER {
                return Err(format!(
                    "an earlier executor session of this node (connection {holder}) is still open"
                ));
            }
            match holder != 0 && killed.insert(holder) {
                true => self.kill(holder, left()).await.map_err(|error| error.to_string())?,
                false => tokio::time::sleep(LOOK_AFTER).await,
            }
            let sql = options.marks().take(options.node);
            let sets = self.session.run(&sql, left()).await.map_err(|error| error.to_string())?;
            self.hear_of(session_lock::holder(&sets));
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

impl Inner {
    fn is_open(&self) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.session.is_open())
    }
}

/// Returns why a permit is no longer valid, or `None` if it still is.
pub(super) fn void(permit: &Permit, stall_detector: &Pulse) -> Option<&'static str> {
    match permit.holds(Instant::now()) {
        false => Some("the permit has expired"),
        true if !stall_detector.ran_since(permit.confirmed) => {
            Some("this node paused after the permit was issued")
        }
        true => None,
    }
}
