//! Reads each account's catalog once for each change of primary, in a session of its own.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use tokio::time::timeout;

use super::{Session, login, queries::exchange, settings::Settings};
use crate::{
    model::address::Address,
    proxy::{
        dial::Dial,
        protocol::{catalog::Catalog, handshake::Login, snapshot::Request},
    },
};

const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// A server, a user and the command that sets its role.
type Key = (Address, Vec<u8>, Option<Request>);
/// It gives `None` if the catalog cannot be read.
type Reading = Shared<BoxFuture<'static, Option<Arc<Catalog>>>>;

#[derive(Debug, Default)]
pub struct Catalogs(Mutex<HashMap<Key, Reading>>);

impl Catalogs {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Reading>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets what was read for an earlier change of primary.
    pub fn clear(&self) {
        self.lock().clear();
    }
}

impl Session {
    /// Starts to read the catalog from this server, unless another session of the account has done so.
    pub(super) fn read_catalog(&self, address: &Address) -> Option<Reading> {
        self.check_account_and_version().ok()?;
        let role = self.relay.journal.role().ok().filter(|_| self.relay.state.has_kept_role())?;
        let key = (address.clone(), self.relay.login.user.clone(), role.clone());
        let start = || {
            let (dial, login, address) = (self.dial(address), self.relay.login.clone(), address.clone());
            let settings = self.sessions.settings();
            let task = tokio::spawn(async move {
                let read = timeout(READ_TIMEOUT, read(dial, &login, role, &address, &settings)).await;
                let user = String::from_utf8_lossy(&login.user);
                let warn = |error: &io::Error| {
                    tracing::warn!(server = %address, %user, "cannot read which stored code an account uses: {error}");
                };
                read.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(warn).ok().map(Arc::new)
            });
            task.map(|joined| joined.ok().flatten()).boxed().shared()
        };
        Some(self.sessions.catalogs.lock().entry(key).or_insert_with(start).clone())
    }

    pub(super) async fn catalog_of(&self, address: &Address) -> Option<Arc<Catalog>> {
        self.read_catalog(address)?.await
    }
}

async fn read(
    dial: Dial,
    login: &Login,
    role: Option<Request>,
    address: &Address,
    settings: &Settings,
) -> io::Result<Catalog> {
    let (mut link, greeting) = login::repeat(dial, login, address, settings).await?;
    let replies = exchange(&mut link, login.format, &Catalog::requests(greeting.dialect, role)).await?;
    link.quit(false);
    let rows = replies.into_iter().map(|reply| reply.summary.error.map_or(Ok(reply.rows), Err));
    let results: Vec<_> = rows.collect::<Result<_, _>>().map_err(io::Error::other)?;
    Catalog::parse(greeting.dialect, &results).ok_or_else(|| io::Error::other("a result is missing"))
}
