//! `chaos mysql-async-load`: writes rows with mysql_async and its pool until SIGTERM.

use super::{POOL_SIZE, TIME_ZONE, WRITE_INTERVAL};
use crate::sql::APP;
use anyhow::{Context, Result, ensure};
use futures::{FutureExt, future::try_join_all};
use mysql_async::{OptsBuilder, Pool, PoolConstraints, PoolOpts, SslOpts, TxOpts, prelude::Queryable};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const RETRY_INTERVAL: Duration = Duration::from_millis(2);
const INSERT: &str = "INSERT INTO driver_rows (worker, seq, zone, server, at) \
    VALUES (?, ?, @@session.time_zone, @@server_id, NOW(6))";
const READ_BACK: &str = "SELECT seq FROM driver_rows WHERE id = LAST_INSERT_ID() AND worker = ?";

static STOPPING: AtomicBool = AtomicBool::new(false);

#[derive(clap::Args)]
pub struct LoadArgs {
    /// Port on 127.0.0.1
    port: u16,
    /// CA certificate of the TLS connections
    ca_file: PathBuf,
}

struct Worker {
    name: String,
    prepared: bool,
    in_transaction: bool,
}

/// Runs the program.
pub fn command(args: &LoadArgs) -> Result<u8> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
            let mut signals = signal(kind)?;
            tokio::spawn(async move {
                signals.recv().await;
                STOPPING.store(true, Ordering::Relaxed);
            });
        }
        let pools = [(false, false), (false, true), (true, false), (true, true)];
        try_join_all(pools.map(|(tls, prepared)| run_pool(args, tls, prepared))).await?;
        Ok(0)
    })
}

async fn run_pool(args: &LoadArgs, tls: bool, prepared: bool) -> Result<()> {
    let transport = if tls { "tls" } else { "plain" };
    let name = format!("mysql_async/{transport}/{}", if prepared { "prepared" } else { "text" });
    let pool = open_pool(args, name.clone(), tls, prepared)?;
    use_all_connections(&pool).await?;
    let worker = |mode, in_transaction| Worker { name: format!("{name}/{mode}"), prepared, in_transaction };
    tokio::join!(worker("autocommit", false).work(&pool), worker("transactions", true).work(&pool));
    if let Err(error) = use_all_connections(&pool).await {
        report(&name, &error);
    }
    Ok(pool.disconnect().await?)
}

fn open_pool(args: &LoadArgs, name: String, tls: bool, prepared: bool) -> Result<Pool> {
    let size = PoolConstraints::new(POOL_SIZE, POOL_SIZE).context("the pool size")?;
    // By default the pool resets each connection that is returned, which would drop its prepared statements.
    let pool = PoolOpts::default().with_constraints(size).with_reset_connection(!prepared);
    let options = OptsBuilder::default()
        .ip_or_hostname("127.0.0.1")
        .tcp_port(args.port)
        .prefer_socket(false)
        .user(Some(APP.user))
        .pass(Some(std::env::var("MYSQL_PWD").context("MYSQL_PWD")?))
        .db_name(Some("app"))
        .ssl_opts(tls.then(|| SslOpts::default().with_root_certs(vec![args.ca_file.clone().into()])))
        .setup(vec![format!("SET time_zone = '{TIME_ZONE}'")])
        .after_connect(move |_| {
            println!("connect {name}");
            async { Ok(()) }.boxed()
        })
        .pool_opts(pool);
    Ok(Pool::new(options))
}

/// Runs a query on every connection, which fills the pool and reveals idle connections that were closed.
async fn use_all_connections(pool: &Pool) -> Result<()> {
    for mut connection in try_join_all((0..POOL_SIZE).map(|_| pool.get_conn())).await? {
        connection.query_drop("SELECT 1").await?;
    }
    Ok(())
}

impl Worker {
    async fn work(self, pool: &Pool) {
        let mut rows = 0;
        for seq in (1..).take_while(|_| !STOPPING.load(Ordering::Relaxed)) {
            let delay = match self.write_row(pool, seq).await {
                Ok(()) => {
                    rows += 1;
                    WRITE_INTERVAL
                }
                Err(error) => {
                    report(&self.name, &error);
                    RETRY_INTERVAL
                }
            };
            tokio::time::sleep(delay).await;
        }
        println!("rows {} {rows}", self.name);
    }

    async fn write_row(&self, pool: &Pool, seq: u32) -> Result<()> {
        let mut connection = pool.get_conn().await?;
        if !self.in_transaction {
            return self.insert(&mut connection, seq).await;
        }
        let mut transaction = connection.start_transaction(TxOpts::default()).await?;
        self.insert(&mut transaction, seq).await?;
        Ok(transaction.commit().await?)
    }

    async fn insert(&self, session: &mut impl Queryable, seq: u32) -> Result<()> {
        let found: Option<u32> = if self.prepared {
            session.exec_drop(INSERT, (self.name.clone(), seq)).await?;
            session.exec_first(READ_BACK, (self.name.clone(),)).await?
        } else {
            let name = format!("'{}'", self.name);
            session.query_drop(INSERT.replacen('?', &name, 1).replace('?', &seq.to_string())).await?;
            session.query_first(READ_BACK.replace('?', &name)).await?
        };
        ensure!(found == Some(seq), "LAST_INSERT_ID() does not identify row {seq}");
        Ok(())
    }
}

fn report(worker: &str, error: &anyhow::Error) {
    let code = match error.downcast_ref() {
        Some(mysql_async::Error::Server(error)) => error.code,
        _ => 0,
    };
    println!("error {worker} {code} {}", error.to_string().replace('\n', " "));
}
