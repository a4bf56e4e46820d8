//! What the sessions of a listener find out only once for each change of primary: each account's catalog, whether its
//! password is right, and whether the old primary responds.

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

use super::{
    Session,
    link::Link,
    login::{self, WrongPassword},
    queries::exchange,
};
use crate::protocol::{
    catalog::Catalog,
    response::Format,
    snapshot::{Dialect, Request},
};
use quorate_model::address::Address;

const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// After this many examinations have timed out, a server counts as dead.
const TIMEOUTS_MAX: u32 = 2;

/// A user, and the client's host if the server sees that.
type Account = (Vec<u8>, Option<String>);
/// It gives `None` if the catalog cannot be read.
type Reading = Shared<BoxFuture<'static, Option<Arc<Catalog>>>>;

#[derive(Debug, Default)]
pub struct SharedFindings(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The last part of the key is the command that sets the role.
    catalogs: HashMap<(Address, Account, Option<Request>), Reading>,
    first_logins: HashMap<Account, Arc<FirstLogin>>,
    timeouts: HashMap<Address, u32>,
}

impl SharedFindings {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets what was found for an earlier change of primary.
    pub fn clear(&self) {
        *self.lock() = Inner::default();
    }

    pub(crate) fn on_new_passwords(&self) {
        self.lock().first_logins.clear();
    }

    pub(crate) fn on_timeout(&self, server: &Address) {
        *self.lock().timeouts.entry(server.clone()).or_default() += 1;
    }

    pub fn is_silent(&self, server: &Address) -> bool {
        self.lock().timeouts.get(server).is_some_and(|count| *count >= TIMEOUTS_MAX)
    }
}

/// Lets one login of an account run at a time, until the password has been accepted or denied. Many denials would
/// make a server lock the account.
#[derive(Debug, Default)]
pub struct FirstLogin(tokio::sync::Mutex<Option<Result<(), WrongPassword>>>);

impl FirstLogin {
    pub async fn admit<T>(&self, login: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut known = self.0.lock().await;
        if let Some(outcome) = known.clone() {
            drop(known);
            outcome?;
            return login.await;
        }
        let result = login.await;
        *known = match &result {
            Ok(_) => Some(Ok(())),
            Err(error) => error.get_ref().and_then(|cause| cause.downcast_ref()).cloned().map(Err),
        };
        result
    }
}

impl Session {
    fn account(&self) -> Account {
        (self.relay.login.user.clone(), self.proxy_header.split(' ').nth(2).map(str::to_owned))
    }

    pub(super) fn first_login(&self) -> Arc<FirstLogin> {
        self.sessions.findings.lock().first_logins.entry(self.account()).or_default().clone()
    }

    /// Starts to read the catalog from this server, unless another session of the account has done so.
    pub(super) fn read_catalog(&self, address: &Address) -> Option<Reading> {
        self.check_account_and_version().ok()?;
        let role = self.relay.journal.role().ok().filter(|_| self.relay.state.has_kept_role())?;
        let (key, first) = ((address.clone(), self.account(), role.clone()), self.first_login());
        let start = || {
            let (dial, login, address) = (self.dial(address), self.relay.login.clone(), address.clone());
            let settings = self.sessions.settings();
            let task = tokio::spawn(async move {
                let reading = async {
                    let (link, greeting) =
                        first.admit(login::repeat(dial, &login, &address, &settings)).await?;
                    read(link, login.format, greeting.dialect, role).await
                };
                let read = timeout(READ_TIMEOUT, reading).await;
                let user = String::from_utf8_lossy(&login.user);
                let warn = |error: &io::Error| {
                    tracing::warn!(server = %address, %user, "cannot read which stored code an account uses: {error}");
                };
                read.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(warn).ok().map(Arc::new)
            });
            task.map(|joined| joined.ok().flatten()).boxed().shared()
        };
        Some(self.sessions.findings.lock().catalogs.entry(key).or_insert_with(start).clone())
    }

    pub(super) async fn catalog_of(&self, address: &Address) -> Option<Arc<Catalog>> {
        self.read_catalog(address)?.await
    }
}

async fn read(
    mut link: Link,
    format: Format,
    dialect: Dialect,
    role: Option<Request>,
) -> io::Result<Catalog> {
    let replies = exchange(&mut link, format, &Catalog::requests(dialect, role)).await?;
    link.quit(false);
    let rows = replies.into_iter().map(|reply| reply.summary.error.map_or(Ok(reply.rows), Err));
    let results: Vec<_> = rows.collect::<Result<_, _>>().map_err(io::Error::other)?;
    Catalog::parse(dialect, &results).ok_or_else(|| io::Error::other("a result is missing"))
}
