//! A client session that is put into some state, and is later probed for that state.

use crate::sql::Account;
use anyhow::{Context, Result, ensure};
use mysql_async::{
    ChangeUserOpts, Compression, Conn, Error, OptsBuilder, Params, Row, SslOpts, Statement, Value,
    prelude::Queryable,
};
use std::time::Duration;
use tokio::time::timeout;

/// Longer than the proxy holds a statement while there is no primary.
const RESPOND_WITHIN: Duration = Duration::from_secs(20);

/// One step that puts a session into its state.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Sql(&'static str),
    /// A statement that the server must reject.
    Failing(&'static str),
    /// Prepares and executes a statement with the binary protocol.
    Binary(&'static str),
    /// Prepares the probe, which is later executed with the binary protocol.
    PrepareProbe,
    /// `COM_RESET_CONNECTION`
    Reset,
    /// `COM_CHANGE_USER`
    ChangeUser(&'static str, &'static str),
}

/// The response to a statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Rows(Vec<Vec<Value>>),
    Error(u16),
    /// The connection has ended, perhaps with a last error.
    Closed,
}

/// A connection that is never opened again, unlike `Db`.
pub struct Session {
    conn: Conn,
    prepared_probe: Option<Statement>,
}

impl Session {
    /// Logs in on a local port, with `app` as the default schema. A session with TLS also uses compression.
    pub async fn open(port: u16, account: Account, tls: bool) -> Result<Session> {
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(port)
            .prefer_socket(false)
            .user(Some(account.user))
            .pass(Some(account.password))
            .db_name(Some("app"))
            .compression(tls.then(Compression::fast))
            .ssl_opts(tls.then(|| SslOpts::default().with_danger_accept_invalid_certs(true)));
        Ok(Session { conn: timeout(RESPOND_WITHIN, Conn::new(options)).await??, prepared_probe: None })
    }

    /// Returns the connection id from the greeting, which drivers use to cancel statements.
    pub fn greeting_id(&self) -> u32 {
        self.conn.id()
    }

    /// Runs the steps in order.
    pub async fn set_up(&mut self, steps: &[Step], probe: &str) -> Result<()> {
        for step in steps {
            let done = timeout(RESPOND_WITHIN, self.run_step(*step, probe)).await;
            done.unwrap_or_else(|elapsed| Err(elapsed.into())).with_context(|| format!("{step:?}"))?;
        }
        Ok(())
    }

    async fn run_step(&mut self, step: Step, probe: &str) -> Result<()> {
        match step {
            Step::Sql(sql) => self.conn.query_drop(sql).await?,
            Step::Failing(sql) => {
                let result = self.conn.query_drop(sql).await;
                ensure!(matches!(result, Err(Error::Server(_))), "the result is {result:?}");
            }
            Step::Binary(sql) => self.conn.exec_drop(sql, ()).await?,
            Step::PrepareProbe => self.prepared_probe = Some(self.conn.prep(probe).await?),
            Step::Reset => ensure!(self.conn.reset().await?, "the server cannot reset a connection"),
            Step::ChangeUser(user, password) => {
                let options = ChangeUserOpts::default().with_user(Some(user.into()));
                self.conn.change_user(options.with_pass(Some(password.into()))).await?;
            }
        }
        Ok(())
    }

    /// Runs the probe as text, or executes it with 7 for each parameter if a step has prepared it.
    pub async fn probe(&mut self, sql: &str) -> Result<Response> {
        let Some(statement) = self.prepared_probe.clone() else { return self.query(sql).await };
        let values = vec![Value::Int(7); statement.num_params().into()];
        let params = if values.is_empty() { Params::Empty } else { Params::Positional(values) };
        let result = timeout(RESPOND_WITHIN, self.conn.exec(statement, params)).await?;
        self.classify(result).await
    }

    /// Runs a statement as text.
    pub async fn query(&mut self, sql: &str) -> Result<Response> {
        let result = timeout(RESPOND_WITHIN, self.conn.query(sql)).await?;
        self.classify(result).await
    }

    /// Prepares a statement and executes it with one parameter.
    pub async fn execute(&mut self, sql: &str, parameter: u32) -> Result<Response> {
        let result = timeout(RESPOND_WITHIN, self.conn.exec(sql, (parameter,))).await?;
        self.classify(result).await
    }

    /// Returns `CONNECTION_ID()`.
    pub async fn connection_id(&mut self) -> Result<u32> {
        timeout(RESPOND_WITHIN, self.conn.query_first("SELECT CONNECTION_ID()")).await??.context("no row")
    }

    /// Returns whether the session runs on this server, in a way that no session variable affects.
    pub async fn is_on(&mut self, server_id: u32) -> Result<bool> {
        let sql = format!("SELECT 1 FROM DUAL WHERE @@server_id = {server_id} LIMIT 1");
        Ok(matches!(self.query(&sql).await?, Response::Rows(rows) if rows.len() == 1))
    }

    /// Returns whether the connection still responds.
    pub async fn is_open(&mut self) -> Result<bool> {
        Ok(timeout(RESPOND_WITHIN, self.conn.ping()).await?.is_ok())
    }

    /// Logs out.
    pub async fn close(self) -> Result<()> {
        Ok(timeout(RESPOND_WITHIN, self.conn.disconnect()).await??)
    }

    async fn classify(&mut self, result: mysql_async::Result<Vec<Row>>) -> Result<Response> {
        Ok(match result {
            Ok(rows) => Response::Rows(rows.into_iter().map(Row::unwrap).collect()),
            Err(Error::Server(error)) if self.is_open().await? => Response::Error(error.code),
            Err(_) => Response::Closed,
        })
    }
}
