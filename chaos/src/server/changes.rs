//! Changes that operators make to a server: sessions that hold locks, local changes, and additional servers
//! and channels.

use super::Server;
use crate::{
    my_cnf::{ExtraOption, because},
    net::Net,
    run_dir::RunDir,
    sql::Db,
    sql::dialect::Positioning,
    template, wait,
};
use anyhow::{Context, Result};
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const OPERATOR_TIMEOUT: Duration = Duration::from_secs(30);

impl Server {
    /// Runs statements in a root session and returns it. Their locks and transactions last until they are
    /// released or the session is dropped.
    pub async fn hold(&self, statements: &[&str]) -> Result<Db> {
        let mut session = self.root(OPERATOR_TIMEOUT);
        for statement in statements {
            session.exec(statement).await.with_context(|| format!("{self}: {statement}"))?;
        }
        Ok(session)
    }

    /// Runs statements on this server only, without binary logging and even if it is read-only: for example
    /// to change grants, add a stray row or drop a table.
    pub async fn exec_unlogged(&self, statements: &[&str]) -> Result<()> {
        let mut session = self.hold(&["SET SESSION sql_log_bin=0"]).await?;
        let is_super_read_only = match self.flavor().super_read_only_query() {
            Some(query) => session.value(query).await?.is_some_and(|value| value == "1"),
            None => false,
        };
        if is_super_read_only {
            // `read_only` stays on, so applications still cannot write.
            session.exec("SET GLOBAL super_read_only=OFF").await?;
        }
        let mut done = Ok(());
        for statement in statements {
            done = session.exec(statement).await.with_context(|| format!("{self}: {statement}"));
            if done.is_err() {
                break;
            }
        }
        if is_super_read_only {
            session.exec("SET GLOBAL super_read_only=ON").await?;
        }
        done
    }

    /// Starts another server of the same version, with its own data and extra options, outside any cluster.
    /// It is read-only, and is killed when dropped.
    pub async fn start_standalone(
        &self,
        run: &RunDir,
        net: &Net,
        number: usize,
        options: Vec<ExtraOption>,
    ) -> Result<Arc<Server>> {
        let data = self.outsider_data(number);
        template::copy(&template::ensure(run, self.install()).await?, &data)?;
        self.start_outsider(run, net, number, options).await
    }

    /// Starts a copy of this server's machine at another address. It has the same data, identity and channels,
    /// and is killed when dropped.
    pub async fn start_copy(
        &self,
        run: &RunDir,
        net: &Net,
        number: usize,
        mut options: Vec<ExtraOption>,
    ) -> Result<Arc<Server>> {
        self.signal(Signal::STOP)?;
        self.process().context("no process")?.wait_stopped().await?;
        template::copy(&self.data, &self.outsider_data(number))?;
        self.signal(Signal::CONT)?;
        options.extend(because("a copy has the same my.cnf", [format!("--server-id={}", self.server_id())]));
        self.start_outsider(run, net, number, options).await
    }

    fn outsider_data(&self, number: usize) -> PathBuf {
        self.data.with_file_name(format!("{}-outsider{number}", self.data_name()))
    }

    async fn start_outsider(
        &self,
        run: &RunDir,
        net: &Net,
        number: usize,
        options: Vec<ExtraOption>,
    ) -> Result<Arc<Server>> {
        let (host, port) = (net.allocate_host(run).await?, net.port(3306));
        let mut settings = self.settings.clone();
        settings.per_server_options.extend(options.into_iter().map(|option| (number, option)));
        let server =
            Server::start(run, self.install(), settings, number, host, port, self.outsider_data(number))?;
        server.wait_until_responding().await?;
        Ok(Arc::new(server))
    }

    /// Makes this server replicate from `source` on the named channel. Other channels are left unchanged.
    pub async fn follow(&self, source: &Server, channel: &str) -> Result<()> {
        self.follow_by(Positioning::Gtid, source, channel).await
    }

    /// Like [`Self::follow`], with or without GTIDs.
    pub async fn follow_by(&self, positioning: Positioning, source: &Server, channel: &str) -> Result<()> {
        let (host, heartbeat) = (source.host.ip.to_string(), Duration::from_millis(500));
        let change = self.flavor().change_source_by(positioning, &host, source.port, heartbeat, channel);
        self.admin(&[&change, &self.flavor().start_replica(channel), self.flavor().set_read_only()]).await?;
        let address = source.address();
        wait::every(
            Duration::from_millis(20),
            &format!("{self} to replicate from {address}"),
            OPERATOR_TIMEOUT,
            async || self.follows(&address).await.then_some(()),
        )
        .await
    }

    /// Returns whether a channel replicates from `address` with both threads running.
    pub async fn follows(&self, address: &str) -> bool {
        self.channels().await.iter().any(|channel| channel.source == address && channel.is_running())
    }
}
