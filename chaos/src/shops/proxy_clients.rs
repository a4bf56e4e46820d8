//! The clients that reach a shop through `quorate proxy`, and the rows that they saw commit.

use super::story::CLUSTER;
use crate::{client::handle::ClientHandle, proxy_app::Proxy, sql::Db, test_env::TestEnv};
use anyhow::Result;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::{task::JoinSet, time::sleep};

/// Half of the clients use autocommit, and the others an explicit `COMMIT`.
const CLIENTS: u32 = 4;
const INTERVAL: Duration = Duration::from_millis(200);

type Confirmed = Arc<Mutex<BTreeSet<u64>>>;

/// A proxy and its clients. Dropping this stops them.
pub struct ProxyClients {
    confirmed: Confirmed,
    _tasks: JoinSet<()>,
    _proxy: Proxy,
}

impl ProxyClients {
    pub async fn start(env: &TestEnv<'_>) -> Result<ProxyClients> {
        let proxy = Proxy::start_for(env, "proxy", CLUSTER)?;
        proxy.wait_ready().await?;
        let (confirmed, mut tasks) = (Confirmed::default(), JoinSet::new());
        for number in 0..CLIENTS {
            // A session that has failed may be inside its transaction, so each failure takes a new one.
            let (server, port) = (env.topology.server(1), proxy.port);
            let connect = move || server.app_via_port(port, Duration::from_secs(60));
            tasks.spawn(write(number, connect, env.client().handle(), confirmed.clone()));
        }
        Ok(ProxyClients { confirmed, _tasks: tasks, _proxy: proxy })
    }

    /// Returns how many rows the clients have seen commit, and how many of those a server lacks.
    pub async fn count(&self, server: &mut Db) -> Result<(usize, usize)> {
        let confirmed = self.confirmed.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let held = server.column("SELECT id FROM app.proxied").await?;
        let held: BTreeSet<u64> = held.iter().filter_map(|id| id.parse().ok()).collect();
        Ok((confirmed.len(), confirmed.difference(&held).count()))
    }
}

/// Inserts rows, and waits long for each answer, so that it also hears a late confirmation.
async fn write(number: u32, connect: impl Fn() -> Db, clients: ClientHandle, confirmed: Confirmed) {
    sleep(INTERVAL * number / CLIENTS).await;
    let mut db = connect();
    for id in (u64::from(number)..u64::MAX).step_by(CLIENTS as usize) {
        // This waits while the applications are paused.
        clients.current_server_or(1).await;
        let insert = format!("INSERT INTO app.proxied VALUES ({id})");
        let statements: &[&str] =
            if number.is_multiple_of(2) { &[&insert] } else { &["BEGIN", &insert, "COMMIT"] };
        let mut is_confirmed = true;
        for statement in statements {
            is_confirmed = is_confirmed && db.exec(statement).await.is_ok();
        }
        if is_confirmed {
            confirmed.lock().unwrap_or_else(PoisonError::into_inner).insert(id);
        } else {
            db = connect();
        }
        sleep(INTERVAL).await;
    }
}
