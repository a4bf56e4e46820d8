//! The executor's only access to the outside world: sessions, timers and tasks. The simulation supplies its own,
//! so that it runs this same executor, and its servers receive the same SQL.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{runtime::Handle, time::Instant};

use super::{
    ChannelConfig, ExecutorOptions,
    binlog::{checkpoints::Checkpoints, heartbeats::HeartbeatTableLookup},
    session_lock::SessionLocks,
};
use quorate_model::address::Address;
use quorate_session::{
    Account, Link, Purpose, Session, SessionError, SessionOptions, access,
    keyring::{Credentials, Keyring},
};

/// The network, the clock and the scheduler.
pub trait Environment: Send + Sync {
    /// Connects and logs in.
    fn connect<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        options: &'a SessionOptions,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SessionError>>;

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()>;

    /// Runs a task in the background.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Returns whether a server offers TLS, or `None` if it cannot be reached.
    fn offers_tls<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        node: u64,
    ) -> BoxFuture<'a, Option<bool>>;

    /// Returns whether a server accepts the replication account.
    fn accepts_replica<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        node: u64,
    ) -> BoxFuture<'a, bool>;
}

/// The real environment. Tasks run on the runtime on which it was created, whichever thread spawns them, so that
/// runtime owns the sessions that they open.
pub(super) struct System(pub(super) Option<Handle>);

impl Environment for System {
    fn connect<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        options: &'a SessionOptions,
    ) -> BoxFuture<'a, Result<Box<dyn Link>, SessionError>> {
        async { Ok(Box::new(Session::open(address, account, options).await?) as Box<dyn Link>) }.boxed()
    }

    fn sleep_until(&self, until: Instant) -> BoxFuture<'static, ()> {
        tokio::time::sleep_until(until).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.clone().unwrap_or_else(Handle::current).spawn(task);
    }

    fn offers_tls<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        node: u64,
    ) -> BoxFuture<'a, Option<bool>> {
        access::offers_tls(address, account, node).boxed()
    }

    fn accepts_replica<'a>(
        &'a self,
        address: &'a Address,
        account: &'a Account,
        node: u64,
    ) -> BoxFuture<'a, bool> {
        access::accepts_replication_login(address, account, node).boxed()
    }
}

/// The fields of [`ExecutorOptions`], and the environment.
#[derive(Clone)]
pub(super) struct ExecutorContext {
    pub(super) group: String,
    pub(super) node: u64,
    pub(super) keyring: Arc<Keyring>,
    pub(super) channels: ChannelConfig,
    pub(super) nodes: Vec<u64>,
    pub(super) checkpoints: Checkpoints,
    pub(super) heartbeat_tables: Option<HeartbeatTableLookup>,
    pub(super) state: Option<super::records::StateReader>,
    pub(super) environment: Arc<dyn Environment>,
}

impl std::fmt::Debug for ExecutorContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node {} of {}", self.node, self.group)
    }
}

impl ExecutorContext {
    pub(super) fn new(options: ExecutorOptions, environment: Arc<dyn Environment>) -> Self {
        let ExecutorOptions { group, node, account, replication, channels, nodes } = options;
        let (channel_tls, channel_options) = (channels.tls, channels.options.clone());
        let listed = Default::default();
        let keyring =
            Keyring::single(Credentials { account, replication, channel_tls, channel_options, listed });
        Self {
            group,
            node,
            keyring,
            channels,
            nodes,
            checkpoints: Checkpoints::default(),
            heartbeat_tables: None,
            state: None,
            environment,
        }
    }

    pub(super) fn session_locks(&self) -> SessionLocks {
        SessionLocks::new(&self.group)
    }

    /// Opens a session with the default options for `purpose`.
    pub(super) async fn connect(
        &self,
        address: &Address,
        purpose: Purpose,
    ) -> Result<Box<dyn Link>, SessionError> {
        let credentials = self.keyring.for_server(address)?;
        self.environment
            .connect(address, &credentials.account, &SessionOptions::new(purpose, self.node))
            .await
    }

    pub(super) async fn offers_tls(&self, address: &Address) -> Option<bool> {
        self.environment.offers_tls(address, &self.keyring.for_server(address).ok()?.account, self.node).await
    }

    /// Returns whether a server accepts the configured replication account.
    pub(super) async fn accepts_replica(&self, address: &Address) -> bool {
        let Ok(credentials) = self.keyring.for_server(address) else { return false };
        self.environment.accepts_replica(address, &credentials.replication_test_account(), self.node).await
    }

    pub(super) fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.environment.sleep_until(Instant::now() + duration)
    }

    /// Returns the output of `work`, or `None` if it is not complete at `until`.
    pub(super) async fn before<T>(&self, until: Instant, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.environment.sleep_until(until) => None,
        }
    }
}
