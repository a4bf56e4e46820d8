//! Resolves the host names of outgoing connections, and remembers each name's last addresses.
//!
//! A lookup takes 5 s if the first name server is silent, which is longer than a probe or a step may wait. So
//! lookups run in the background, one per name at a time, and a connection goes on with the last known
//! addresses. They outlast a long outage of the name servers, but not the name's deletion, because its address may then
//! be given to another host.

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::{
    collections::HashMap,
    future::pending,
    io,
    net::SocketAddr,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use futures::future::{BoxFuture, FutureExt as _, Shared};
use tokio::{
    sync::{Semaphore, oneshot},
    time::{Instant, timeout_at},
};

/// How long a lookup's result is used without another lookup, as long as connections succeed.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long after a lookup's start the last known addresses are used. A healthy name server responds sooner,
/// so no connection goes to an address that has meanwhile been given to another host.
const HEAD_START: Duration = Duration::from_millis(50);
/// How long after a lookup's start a failed connection still waits to learn whether the name has moved.
const CONFIRM_WITHIN: Duration = Duration::from_millis(500);
/// The age at which a result is renewed although no connection needs it.
const RENEW_AFTER: Duration = Duration::from_secs(5);
/// With many names, that age is this much for each, which limits the load on the name servers.
const RENEW_AFTER_PER_NAME: Duration = Duration::from_millis(20);
/// A lookup that takes longer has met more than two silent name servers or attempts, and counts as failed.
const OVERDUE_AFTER: Duration = Duration::from_secs(12);
/// How long the last known addresses are used while no name server answers.
const KEPT_IN_OUTAGE: Duration = Duration::from_secs(24 * 3_600);
/// How long they are used once the name server says that the name does not exist. A record that is being replaced can be
/// missing for a moment, and Kubernetes deletes a pod's name before a failover has seen that pod fail.
const KEPT_AFTER_DELETION: Duration = Duration::from_secs(60);

/// Limits the threads that wait for the system's resolver.
static LOOKUP_THREADS: Semaphore = Semaphore::const_new(256);

/// The addresses of a name, with port 0, or the error that all waiting callers share.
type LookupResult = Result<Vec<SocketAddr>, Arc<io::Error>>;
/// Looks a name up. An error of the kind `NotFound` means that the name does not exist.
type LookupFn = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync;

/// A cache of host names. Clones share it.
#[derive(Clone)]
pub struct Resolver {
    look_up: Arc<LookupFn>,
    names: Arc<Mutex<HashMap<String, Entry>>>,
}

#[derive(Default)]
struct Entry {
    /// The time and the result of the last successful lookup.
    known: Option<(Instant, Vec<SocketAddr>)>,
    running: Option<Lookup>,
    /// Whether the last lookup failed.
    has_failed: bool,
    /// When a lookup first found, after the last successful one, that the name does not exist.
    deleted_at: Option<Instant>,
}

impl Entry {
    fn has_expired(&self) -> bool {
        self.known.as_ref().is_some_and(|(at, _)| at.elapsed() >= KEPT_IN_OUTAGE)
            || self.deleted_at.is_some_and(|at| at.elapsed() >= KEPT_AFTER_DELETION)
    }
}

#[derive(Clone)]
struct Lookup {
    began: Instant,
    result: Shared<BoxFuture<'static, LookupResult>>,
}

impl Lookup {
    /// Returns the addresses, unless the lookup fails or is still running at `deadline`.
    async fn found_by(&self, deadline: Instant) -> Option<Vec<SocketAddr>> {
        timeout_at(deadline, self.result.clone()).await.ok()?.ok()
    }
}

impl Resolver {
    fn new(look_up: Arc<LookupFn>) -> Self {
        Self { look_up, names: Arc::default() }
    }

    /// Returns the resolver that the whole process shares.
    pub fn system() -> &'static Self {
        static SYSTEM: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(Arc::new(|host| query_system(host).boxed())));
        &SYSTEM
    }

    /// Returns the addresses to try. Only a name without known addresses waits for its lookup, or fails.
    pub async fn resolve<'a>(&'a self, host: &'a str, port: u16) -> Result<Destination<'a>, Arc<io::Error>> {
        let destination = |addresses, origin| Destination { resolver: self, host, port, addresses, origin };
        if let Ok(ip) = host.parse() {
            return Ok(destination(vec![SocketAddr::new(ip, 0)], Origin::Literal));
        }
        let known = match self.known(host) {
            Some((at, addresses)) if at.elapsed() < FRESH_FOR => {
                return Ok(destination(addresses, Origin::Cache));
            }
            known => known,
        };
        let lookup = self.start_lookup(host);
        let addresses = match known {
            Some((_, last)) => lookup.found_by(lookup.began + HEAD_START).await.unwrap_or(last),
            None => lookup.result.clone().await?,
        };
        Ok(destination(addresses, Origin::Lookup(lookup)))
    }

    /// Looks a name up in the background, so that its addresses are known before the first connection.
    pub fn prefetch(&self, host: &str) {
        let is_name = host.parse::<std::net::IpAddr>().is_err();
        let names = u32::try_from(self.lock().len()).unwrap_or(u32::MAX);
        let age_max = RENEW_AFTER.max(RENEW_AFTER_PER_NAME * names);
        if is_name && self.known(host).is_none_or(|(at, _)| at.elapsed() >= age_max) {
            self.start_lookup(host);
        }
    }

    /// Returns whether a name that was resolved earlier no longer is. Regular calls keep that answer current.
    pub fn has_stopped_resolving(&self, host: &str) -> bool {
        if self.lock().get(host).is_none_or(|entry| entry.known.is_none()) {
            return false;
        }
        self.prefetch(host);
        let is_overdue = |lookup: &Lookup| lookup.began.elapsed() >= OVERDUE_AFTER;
        self.lock()
            .get(host)
            .is_some_and(|entry| entry.has_failed || entry.running.as_ref().is_some_and(is_overdue))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Entry>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn known(&self, host: &str) -> Option<(Instant, Vec<SocketAddr>)> {
        self.lock().get(host).filter(|entry| !entry.has_expired())?.known.clone()
    }

    /// Starts a lookup, or returns the one that is running. It continues after its callers have given up.
    fn start_lookup(&self, host: &str) -> Lookup {
        let mut names = self.lock();
        let entry = names.entry(host.to_owned()).or_default();
        if let Some(running) = &entry.running {
            return running.clone();
        }
        let result = self.clone().run_lookup(host.to_owned()).boxed().shared();
        let lookup = entry.running.insert(Lookup { began: Instant::now(), result }).clone();
        drop(names);
        tokio::spawn(lookup.result.clone());
        lookup
    }

    async fn run_lookup(self, host: String) -> LookupResult {
        let result = (self.look_up)(host.clone()).await;
        let mut names = self.lock();
        let last = names.remove(&host).unwrap_or_default();
        let entry = match &result {
            Ok(found) => Entry { known: Some((Instant::now(), found.clone())), ..Entry::default() },
            Err(error) => {
                let deleted_at =
                    last.deleted_at.or((error.kind() == io::ErrorKind::NotFound).then(Instant::now));
                Entry { known: last.known, running: None, has_failed: true, deleted_at }
            }
        };
        if entry.known.is_some() {
            names.insert(host, entry);
        }
        result.map_err(Arc::new)
    }
}

/// Asks the system's resolver on a thread of its own. In tokio's blocking pool, slow lookups would delay disk
/// I/O and the exit of the process.
async fn query_system(host: String) -> io::Result<Vec<SocketAddr>> {
    let permit = LOOKUP_THREADS.acquire().await.expect("the semaphore is never closed");
    let ((sender, result), name) = (oneshot::channel(), host.clone());
    thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let _permit = permit;
        drop(sender.send(look_up(&host)));
    })?;
    match result.await.map_err(io::Error::other)? {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_denied_by_name_server(&name).await => {
            Err(io::Error::other(error))
        }
        result => result,
    }
}

/// Returns whether a name server says that the name has no address. With a source after `dns` in nsswitch.conf, the system's
/// resolver says the same while every name server is down.
async fn is_denied_by_name_server(host: &str) -> bool {
    let Ok(Ok(resolver)) = hickory_resolver::Resolver::builder_tokio().map(|builder| builder.build()) else {
        return false;
    };
    let answer = tokio::time::timeout(Duration::from_secs(2), resolver.lookup_ip(host)).await;
    matches!(answer, Ok(Err(error)) if error.is_no_records_found())
}

fn look_up(host: &str) -> io::Result<Vec<SocketAddr>> {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    match dns_lookup::getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => found.map(|entry| Ok(entry?.sockaddr)).collect(),
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            Err(io::Error::new(io::ErrorKind::NotFound, io::Error::from(error).to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

/// The addresses to which one connection may go.
pub struct Destination<'a> {
    resolver: &'a Resolver,
    host: &'a str,
    port: u16,
    addresses: Vec<SocketAddr>,
    origin: Origin,
}

enum Origin {
    /// The host is an IP address.
    Literal,
    /// A recent lookup for another connection.
    Cache,
    /// This lookup, or an earlier one if this one is slow or has failed.
    Lookup(Lookup),
}

/// A failed connection attempt.
#[derive(Debug, PartialEq, Eq)]
pub struct ConnectFailure<E> {
    pub error: E,
    /// Whether the name is known to have the addresses that were tried. Otherwise the host may be running
    /// elsewhere.
    pub is_confirmed: bool,
}

impl Destination<'_> {
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.with_port(self.addresses.clone())
    }

    /// Runs `attempt` on the addresses. If the name turns out to have moved, while the attempt runs or after it
    /// has failed, runs it on the new addresses instead. No lookup is awaited beyond `deadline`.
    pub async fn connect<T, E, F: Future<Output = Result<T, E>>>(
        self,
        deadline: Option<Instant>,
        attempt: impl Fn(Vec<SocketAddr>) -> F,
    ) -> Result<T, ConnectFailure<E>> {
        let moved_to = tokio::select! {
            biased;
            found = self.wait_until_moved() => found,
            result = attempt(self.addresses()) => match result {
                Ok(connection) => return Ok(connection),
                Err(error) => match self.current_addresses(deadline).await {
                    Some(found) if self.has_moved_to(&found) => found,
                    found => return Err(ConnectFailure { error, is_confirmed: found.is_some() }),
                },
            },
        };
        attempt(self.with_port(moved_to)).await.map_err(|error| ConnectFailure { error, is_confirmed: true })
    }

    fn with_port(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        addresses.iter_mut().for_each(|address| address.set_port(self.port));
        addresses
    }

    /// Ignores the order, which name servers rotate.
    fn has_moved_to(&self, found: &[SocketAddr]) -> bool {
        found.iter().any(|address| !self.addresses.contains(address))
    }

    async fn wait_until_moved(&self) -> Vec<SocketAddr> {
        if let Origin::Lookup(lookup) = &self.origin
            && let Ok(found) = lookup.result.clone().await
            && self.has_moved_to(&found)
        {
            return found;
        }
        pending().await
    }

    /// Returns the result of a lookup that has ended since this connection began, if there is one in time.
    async fn current_addresses(&self, deadline: Option<Instant>) -> Option<Vec<SocketAddr>> {
        let lookup = match &self.origin {
            Origin::Literal => return Some(self.addresses.clone()),
            Origin::Cache => self.resolver.start_lookup(self.host),
            Origin::Lookup(lookup) => lookup.clone(),
        };
        let latest = lookup.began + CONFIRM_WITHIN;
        lookup.found_by(deadline.map_or(latest, |deadline| deadline.min(latest))).await
    }
}

impl reqwest::dns::Resolve for Resolver {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        let resolver = self.clone();
        Box::pin(async move {
            let addresses = resolver.resolve(name.as_str(), 0).await?.addresses();
            Ok(Box::new(addresses.into_iter()) as reqwest::dns::Addrs)
        })
    }
}
