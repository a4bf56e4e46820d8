//! A session: one authenticated connection, which is never reused once its requests and responses may be out
//! of sync.

use std::{borrow::Cow, fmt, time::Duration};

use mysql_async::{Conn, consts::CapabilityFlags};
use tokio::time::Instant;

use super::{
    Account, Deadline, Purpose, ResultSet, SessionError, Tls, TransportHandle,
    dial::{Greeted, LOGIN_TIMEOUT, REDIAL_INTERVAL, dial},
    driver::{Driver, LoggedIn},
    greeting::Greeting,
    old_tls, response,
    settings::settings,
    tls::{Peer, TlsClient},
    transport::Transport,
};
use quorate_model::{
    access::LoginTls,
    address::Address,
    server::{Flavor, Version},
};

const RETRIES_WHEN_FULL: u32 = 5;
const RETRY_INTERVAL_WHEN_FULL: Duration = Duration::from_millis(30);

/// Options for opening a session.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The timeout for connecting, the greeting and the login together. Default 1 s.
    pub login_within: Duration,
    /// The delay before another connection attempt starts alongside an unanswered one. Default 250 ms.
    pub dial_again: Duration,
    pub purpose: Purpose,
    /// This node's id, shown in the connection's attributes; 0 if there is none.
    pub node: u64,
    /// `lock_wait_timeout` of the session, seconds: how long one statement may wait for metadata or global locks.
    pub lock_wait_s: u32,
}

impl SessionOptions {
    /// Returns the default options for `purpose`.
    pub fn new(purpose: Purpose, node: u64) -> Self {
        Self { login_within: LOGIN_TIMEOUT, dial_again: REDIAL_INTERVAL, purpose, node, lock_wait_s: 1 }
    }
}

/// The response to a multi-statement query: the result sets of the completed statements, and the error that
/// stopped it.
#[derive(Debug)]
pub struct BatchResult {
    /// One result set per completed statement. It is empty if the statement returns no rows.
    pub sets: Vec<ResultSet>,
    /// The server's error for the next statement. Later statements did not run.
    pub error: Option<SessionError>,
}

impl BatchResult {
    /// Returns the response, or its error if that ends the session. Earlier result sets are then discarded,
    /// because callers must not act on a partial response.
    pub(super) fn new(sets: Vec<ResultSet>, error: Option<SessionError>) -> Result<Self, SessionError> {
        match error {
            Some(error) if !error.keeps_session() => Err(error),
            error => Ok(Self { sets, error }),
        }
    }
}

/// An authenticated connection to a server.
///
/// If a query's future is dropped, its response stays in the stream, and the next query would read it as its
/// own. So the connection is taken out for each query and put back only after a complete response. After a
/// timeout, an I/O error or a dropped future, the session cannot be reused.
pub struct Session {
    connection: Option<Box<Connection>>,
    transport: TransportHandle,
    greeting: Greeting,
    peer: Option<Box<Peer>>,
    /// The `SET SESSION` statement that is still to be sent, in the same round trip as the first query.
    settings: Option<String>,
    /// Whether queries bypass the driver (see [`Self::into_probing`]).
    is_probing: bool,
}

/// An open connection between queries. Dropping it closes the socket.
struct Connection {
    transport: Transport,
    driver: Option<Box<Driver>>,
    id: u32,
    capabilities: CapabilityFlags,
    /// The server's greeting, for attaching another driver.
    greeting_packet: Vec<u8>,
}

impl Connection {
    async fn take_driver(&mut self) -> Result<Box<Driver>, SessionError> {
        match self.driver.take() {
            Some(driver) => Ok(driver),
            None => Ok(Box::new(Box::pin(Driver::attach(&self.greeting_packet)).await?)),
        }
    }

    async fn run_with_driver(&mut self, sql: &str) -> Result<BatchResult, SessionError> {
        let mut driver = self.take_driver().await?;
        let result = driver.run(&mut self.transport, sql).await?;
        self.driver = Some(driver);
        Ok(result)
    }
}

/// Errors that may mean that the server requires TLS. MySQL's `require_secure_transport` gives 3159. MariaDB,
/// and accounts that require TLS, give 1045, the same as for a wrong password.
const MAY_REQUIRE_TLS: [u16; 2] = [INSECURE_TRANSPORT, 1045];
const INSECURE_TRANSPORT: u16 = 3159;

/// When one attempt to log in uses TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encrypt {
    Never,
    IfOffered,
    Always,
}

impl Session {
    /// Connects, reads the greeting and logs in, all within `options.login_within`. If the server may have
    /// refused the login for lack of TLS, retries with TLS even though the account has no TLS settings.
    pub async fn open(
        address: &Address,
        account: &Account,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        // The nodes take turns on the reserved connection of a full server.
        for _ in 0..RETRIES_WHEN_FULL {
            match Self::open_once(address, account, options).await {
                Err(SessionError::TooManyConnections { .. }) => {
                    tokio::time::sleep(RETRY_INTERVAL_WHEN_FULL.mul_f64(rand::random_range(0.5..1.5))).await;
                }
                done => return done,
            }
        }
        Self::open_once(address, account, options).await
    }

    async fn open_once(
        address: &Address,
        account: &Account,
        options: &SessionOptions,
    ) -> Result<Self, SessionError> {
        let log_in = |encrypt| Box::pin(Self::log_in(address, account, options, encrypt));
        let may_require_tls =
            |error: &SessionError| error.code().is_some_and(|code| MAY_REQUIRE_TLS.contains(&code));
        match account.tls {
            Tls::Required { .. } => log_in(Encrypt::Always).await,
            Tls::Preferred => match log_in(Encrypt::IfOffered).await {
                // Old servers offer only versions and ciphers that rustls does not implement.
                Err(failed @ SessionError::Tls(_)) => log_in(Encrypt::Never)
                    .await
                    .map_err(|error| if may_require_tls(&error) { failed } else { error }),
                done => done,
            },
            Tls::Off => match log_in(Encrypt::Never).await {
                Err(refused) if may_require_tls(&refused) => {
                    log_in(Encrypt::Always).await.map_err(|error| match error {
                        SessionError::Tls(_) if refused.code() == Some(INSECURE_TRANSPORT) => error,
                        SessionError::Exhausted(_) => error,
                        _ => refused,
                    })
                }
                done => done,
            },
        }
    }

    async fn log_in(
        address: &Address,
        account: &Account,
        options: &SessionOptions,
        encrypt: Encrypt,
    ) -> Result<Self, SessionError> {
        let mut deadline = Deadline::new(Instant::now() + options.login_within);
        let Greeted { socket, greeting, packet } = dial(address, &mut deadline, options.dial_again).await?;
        let plain = encrypt == Encrypt::Never || encrypt == Encrypt::IfOffered && !greeting.tls;
        let handle = socket.handle();
        let login = async {
            let tls = if plain { None } else { Some(TlsClient::new(address, &account.tls).await?) };
            if tls.is_some() && !greeting.tls {
                return Err(SessionError::NoTls);
            }
            let login = Driver::log_in(socket, &packet, tls, account, options).await;
            login.map_err(|error| old_tls::explain(&error, &greeting).filter(|_| !plain).unwrap_or(error))
        };
        let LoggedIn { transport, driver, capabilities, peer } =
            match deadline.limit(Some(&handle), login).await {
                Some(Ok(logged_in)) => logged_in,
                Some(Err(error)) => return Err(error),
                None => return Err(SessionError::Silent { awaited: "login", after: options.login_within }),
            };
        let Greeting { flavor, version, .. } = &greeting;
        // A binlog server has no session settings, and accepts only one statement at a time.
        let settings = (!version.is_binlog_server()).then(|| settings(*flavor, version, options));
        let (id, driver) = (driver.id(), Some(Box::new(driver)));
        let connection = Connection { transport, driver, id, capabilities, greeting_packet: packet };
        Ok(Self {
            connection: Some(Box::new(connection)),
            transport: handle,
            greeting,
            peer: peer.map(Box::new),
            settings,
            is_probing: false,
        })
    }

    /// Turns the session into one for periodic readings. It gives up the driver and parses responses itself,
    /// which takes one file and a fraction of the CPU time.
    pub fn into_probing(mut self) -> Self {
        self.release_driver();
        (self.is_probing, self.peer) = (true, None);
        self
    }

    /// Frees the driver's files and memory. The server notices nothing, and the next statement attaches a new
    /// driver.
    pub(crate) fn release_driver(&mut self) {
        self.connection.iter_mut().for_each(|connection| connection.driver = None);
    }

    /// Attaches a driver unless there is one, so that the next statement cannot fail for lack of files. The
    /// session stays usable after an error.
    pub(crate) async fn attach_driver(&mut self) -> Result<(), SessionError> {
        if let Some(connection) = &mut self.connection {
            connection.driver = Some(connection.take_driver().await?);
        }
        Ok(())
    }

    /// Returns the server's flavor, according to its greeting.
    pub fn flavor(&self) -> Flavor {
        self.greeting.flavor
    }

    /// Returns the server's version, according to its greeting.
    pub fn version(&self) -> &Version {
        &self.greeting.version
    }

    /// Returns the error that names the server's version, if that is unsupported.
    pub(super) fn unsupported(&self) -> Option<SessionError> {
        self.flavor().unsupported(self.version()).map(SessionError::Unsupported)
    }

    /// Returns whether the server offers TLS, according to its greeting.
    pub fn offers_tls(&self) -> bool {
        self.greeting.tls
    }

    /// Returns how the login as `account` was protected. A probing session has forgotten that.
    pub(super) fn login_tls(&self, account: &Account) -> LoginTls {
        match &account.tls {
            Tls::Off => LoginTls::Off,
            Tls::Preferred => LoginTls::Unverified { is_encrypted: self.peer.is_some() },
            Tls::Required { check_name, ca, .. } => LoginTls::Verified {
                checks_name: *check_name,
                root: self.peer.as_ref().and_then(|it| it.root.clone()).filter(|root| {
                    ca.as_deref()
                        .is_some_and(|file| quorate_wire::certificates::is_only_lasting_root(file, root))
                }),
            },
        }
    }

    /// Returns the connection id on the server.
    pub fn id(&self) -> Option<u32> {
        self.connection.as_ref().map(|connection| connection.id)
    }

    /// Returns whether the session is still usable, as far as is known.
    pub fn is_open(&self) -> bool {
        self.connection.is_some() && !self.transport.is_closed()
    }

    /// Resolves with the reason as soon as the server closes the connection. It is cancel-safe, and several
    /// tasks may wait.
    pub fn ended(&self) -> impl Future<Output = String> + Send + use<> {
        let mut end = self.transport.clone();
        async move { end.ended().await }
    }

    /// Returns a handle with which another task can close the connection.
    pub fn transport(&self) -> TransportHandle {
        self.transport.clone()
    }

    /// Runs `;`-separated statements in one round trip. Returns their result sets, or the first error.
    pub async fn run(&mut self, sql: &str, timeout: Duration) -> Result<Vec<ResultSet>, SessionError> {
        let result = self.run_all(sql, timeout).await?;
        match result.error {
            None => Ok(result.sets),
            Some(error) => Err(error),
        }
    }

    /// Runs `;`-separated statements in one round trip, and also returns the results that preceded an SQL
    /// error. `Err` means that the session is closed, and that unanswered statements may still take effect.
    pub async fn run_all(&mut self, sql: &str, timeout: Duration) -> Result<BatchResult, SessionError> {
        self.exchange(sql, timeout, self.is_probing).await
    }

    /// Checks that the server responds on this session, without attaching a driver.
    pub(crate) async fn ping(&mut self, timeout: Duration) -> Result<(), SessionError> {
        self.exchange("SELECT 1", timeout, true).await?.error.map_or(Ok(()), Err)
    }

    async fn exchange(
        &mut self,
        sql: &str,
        timeout: Duration,
        is_probe: bool,
    ) -> Result<BatchResult, SessionError> {
        let mut connection = self.take_connection()?;
        let settings = self.settings.take();
        let batch = settings.as_ref().map_or(Cow::Borrowed(sql), |set| format!("{set}; {sql}").into());
        let (until, socket) = (Instant::now() + timeout, Some(&self.transport));
        let response = if is_probe {
            let query = response::query(&mut connection.transport, connection.capabilities, &batch);
            Deadline::new(until).limit(socket, query).await
        } else {
            Deadline::strict(until).limit(socket, Box::pin(connection.run_with_driver(&batch))).await
        };
        let mut result = response.ok_or(SessionError::Silent { awaited: "answer", after: timeout })??;
        if settings.is_some() && !result.sets.is_empty() {
            result.sets.remove(0);
        } else if settings.is_some() {
            // The session settings are the first statement that an old server rejects.
            self.unsupported().map_or(Ok(()), Err)?;
            self.settings = settings.filter(|_| result.error.is_some());
        }
        self.connection = Some(connection);
        Ok(result)
    }

    /// Gives the driver's connection to `work`, and closes the session afterwards.
    pub(super) async fn consume<T, F: Future<Output = Result<T, SessionError>>>(
        mut self,
        work: impl FnOnce(Conn) -> F,
    ) -> Result<T, SessionError> {
        let mut connection = self.take_connection()?;
        connection.take_driver().await?.consume(&mut connection.transport, work).await
    }

    /// Removes the stream to the server, for a command after which the session cannot be used.
    pub(super) fn take_transport(&mut self) -> Result<Transport, SessionError> {
        Ok(self.take_connection()?.transport)
    }

    fn take_connection(&mut self) -> Result<Box<Connection>, SessionError> {
        let why = || self.transport.close_reason().unwrap_or_else(|| "by this node".to_owned());
        self.connection.take().ok_or_else(|| SessionError::Closed(why()))
    }

    /// Returns whether the last query has left the session usable. Unlike [`Self::is_open`], this makes no
    /// system call.
    pub fn is_in_sync(&self) -> bool {
        self.connection.is_some()
    }

    /// Closes the session cleanly, so that the server does not count an aborted connection. Waits at most 100
    /// ms.
    pub async fn close(mut self) {
        if let Some(mut connection) = self.connection.take() {
            let _ = tokio::time::timeout(Duration::from_millis(100), connection.transport.quit()).await;
        }
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Session({} {}, connection {:?})", self.flavor(), self.version(), self.id())
    }
}
