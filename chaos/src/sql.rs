//! A connection to a server, with a timeout on every operation.
//!
//! mysql_async is not cancel-safe: after a timeout, the next response on the connection belongs to the
//! previous query. The connection is therefore taken out for each query and put back only after a complete
//! response.

pub mod dialect;

use crate::release::Release;
use mysql_async::{Conn, Error, Opts, OptsBuilder, Row, SslOpts, Value, prelude::Queryable};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::timeout;

/// The harness's own account, with all privileges.
pub const ROOT: Account = Account { user: "root", password: "rig-root-4711" };
/// The account of the nodes.
pub const QUORATE: Account = Account { user: "quorate", password: "canary-servers-2e7c91" };
/// The replication account.
pub const REPL: Account = Account { user: "repl", password: "canary-replication-b804d3" };
/// The account with which `quorate proxy` verifies commits.
pub const PROXY: Account = Account { user: "quorate_proxy", password: "canary-proxy-5c21e7" };
/// An ordinary application.
pub const APP: Account = Account { user: "app", password: "app-writes-1138" };

/// User and password.
#[derive(Clone, Copy)]
pub struct Account {
    /// User name, at any host.
    pub user: &'static str,
    pub password: &'static str,
}

/// Where a server is reached.
#[derive(Clone, Debug)]
pub enum Address {
    /// Over the network, as clients do.
    Tcp(IpAddr, u16),
    /// Through a Unix socket, which firewall rules do not affect.
    Socket(PathBuf),
}

/// A row by column name.
pub type NamedRow = BTreeMap<String, Option<String>>;

/// The error of a query.
#[derive(Debug)]
pub enum SqlError {
    /// The server returned an error.
    Server {
        /// MySQL's error number.
        code: u16,
        message: String,
    },
    /// The connection failed: refused, reset, closed.
    Io(String),
    /// The server did not respond in time; whether the statement took effect is unknown.
    Timeout,
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SqlError::Server { code, message } => write!(f, "server error {code}: {message}"),
            SqlError::Io(why) => write!(f, "connection: {why}"),
            SqlError::Timeout => f.write_str("no response in time"),
        }
    }
}

impl std::error::Error for SqlError {}

/// A lazily opened connection.
pub struct Db {
    opts: Opts,
    deadline: Duration,
    release: Release,
    conn: Option<Conn>,
}

impl Db {
    /// Creates the connection without opening it. `deadline` applies separately to connecting and to each
    /// query.
    pub fn new(address: &Address, account: Account, deadline: Duration, release: Release) -> Db {
        let builder = OptsBuilder::default()
            .user(Some(account.user))
            .pass(Some(account.password))
            .prefer_socket(false)
            .max_allowed_packet(Some(16 * 1024 * 1024))
            .wait_timeout(Some(28_800))
            .stmt_cache_size(0)
            .tcp_nodelay(true);
        let builder = match address {
            Address::Tcp(ip, port) => builder.ip_or_hostname(ip.to_string()).tcp_port(*port),
            Address::Socket(path) => builder.socket(Some(path.display().to_string())),
        };
        Db { opts: builder.into(), deadline, release, conn: None }
    }

    /// Sets a statement to run at the start of each connection.
    pub fn with_init_statement(self, statement: Option<&str>) -> Db {
        let setup: Vec<String> = statement.into_iter().map(str::to_owned).collect();
        Db { opts: OptsBuilder::from_opts(self.opts).setup(setup).into(), ..self }
    }

    /// Enables TLS without verifying the server's certificate.
    pub fn over_tls(self) -> Db {
        let tls = SslOpts::default().with_danger_accept_invalid_certs(true);
        Db { opts: OptsBuilder::from_opts(self.opts).ssl_opts(tls).into(), ..self }
    }

    /// Runs a statement whose rows do not matter.
    pub async fn exec(&mut self, sql: &str) -> Result<(), SqlError> {
        self.rows(sql).await.map(|_| ())
    }

    /// Returns the first column of the first row.
    pub async fn value(&mut self, sql: &str) -> Result<Option<String>, SqlError> {
        let rows = self.rows(sql).await?;
        Ok(rows.first().and_then(|row| row.as_ref(0)).and_then(text))
    }

    /// Returns the first column of every row.
    pub async fn column(&mut self, sql: &str) -> Result<Vec<String>, SqlError> {
        let rows = self.rows(sql).await?;
        Ok(rows.iter().filter_map(|row| row.as_ref(0).and_then(text)).collect())
    }

    /// Returns every row, by column name.
    pub async fn named_rows(&mut self, sql: &str) -> Result<Vec<NamedRow>, SqlError> {
        let rows = self.rows(sql).await?;
        let name = |row: &Row, i: usize| row.columns_ref()[i].name_str().into_owned();
        Ok(rows
            .iter()
            .map(|row| (0..row.len()).map(|i| (name(row, i), row.as_ref(i).and_then(text))).collect())
            .collect())
    }

    async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, SqlError> {
        let mut conn = match self.conn.take() {
            Some(conn) => conn,
            None => match timeout(self.deadline, Conn::new(self.opts.clone())).await {
                Ok(conn) => conn.map_err(classify_error)?,
                Err(_) => return Err(SqlError::Timeout),
            },
        };
        match timeout(self.deadline, conn.query::<Row, _>(self.release.translate(sql))).await {
            Ok(Ok(rows)) => {
                self.conn = Some(conn);
                Ok(rows)
            }
            Ok(Err(error)) => {
                let error = classify_error(error);
                if matches!(error, SqlError::Server { .. }) {
                    self.conn = Some(conn);
                }
                Err(error)
            }
            Err(_) => Err(SqlError::Timeout),
        }
    }
}

fn classify_error(error: Error) -> SqlError {
    match error {
        // Errors 1053, 1927 and 3169 mean shutdown or a killed session, so the connection is gone.
        Error::Server(e) if ![1053, 1927, 3169].contains(&e.code) => {
            SqlError::Server { code: e.code, message: e.message }
        }
        other => SqlError::Io(other.to_string()),
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::NULL => None,
        Value::Bytes(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        other => Some(other.as_sql(true).trim_matches('\'').to_string()),
    }
}
