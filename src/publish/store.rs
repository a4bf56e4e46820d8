//! Publishes each cluster's primary to etcd or Consul, in orchestrator's layout. `mysql/master/ALIAS` holds
//! `HOST:PORT`, with the subkeys `hostname`, `port`, `ipv4` and `ipv6`. An extra subkey `epoch` holds the
//! primary epoch, so that a node with an outdated view does not overwrite a newer primary.

mod consul;
mod etcd;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures::future::BoxFuture;
use reqwest::{Method, StatusCode, Url};
use tokio::{sync::Mutex, time::timeout};

use quorate_model::sinks::Primary;
use quorate_wire::{
    http::{ClientCertificate, HttpClient, HttpRequest, HttpResponse, RESPONSE_BYTES_MAX, Secrets},
    resolver::Resolver,
};

/// The default time that one endpoint gets for a request before the next one is tried.
pub const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times a write is tried when it conflicts with a concurrent one.
const TRIES: usize = 3;
/// The timeout for the first lookup of the primary's name. If it expires, `ipv4` and `ipv6` are written empty.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The type of key-value store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// etcd 3.4 or later, by its JSON gateway.
    Etcd,
    /// Consul's key-value store.
    Consul,
}

/// The configuration of a key-value store.
#[derive(Debug, Clone)]
pub struct Store {
    pub kind: Kind,
    /// The URLs of its endpoints. They are tried in turn until one responds.
    pub urls: Vec<String>,
    /// The prefix of every key.
    pub prefix: String,
    /// A file whose first line is `NAME:PASSWORD` for etcd, or a token for Consul.
    pub login: Option<PathBuf>,
    /// The CA file with which the store's certificates are verified.
    pub ca: Option<PathBuf>,
}

/// A check that a primary is still the current one. It runs between reading the store and writing it, because the
/// epoch protects nothing in a store that has lost its keys or was corrected by hand.
pub type Confirm = Box<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Keys with their values.
type Pairs = BTreeMap<String, String>;

/// The keys in the store, each with its value and its modification revision.
type StoredKeys = BTreeMap<String, (String, u64)>;

/// The reason why a request to an endpoint failed.
enum Fault {
    /// The store rejects the credentials or their permissions. The other endpoints would do the same.
    Denied(String),
    /// The endpoint works, but the primary was not confirmed.
    Unconfirmed(String),
    Other(String),
}

impl From<String> for Fault {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

/// A store with the state that outlives one write: connections, etcd's tokens and the endpoint that works.
pub struct StoreClient {
    store: Store,
    http: HttpClient,
    endpoint_timeout: Duration,
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that is tried first.
    preferred: AtomicUsize,
    /// The primary's IP addresses as of the last success, by the root of the cluster's keys.
    lookups: Mutex<BTreeMap<String, [Option<String>; 2]>>,
}

struct Endpoint {
    url: String,
    session: Mutex<Option<etcd::Session>>,
}

/// Moves the preference to the next endpoint when it is dropped, unless the attempt has succeeded. An attempt
/// that the caller's own timeout cancels counts as failed too, so the next one does not wait for the same
/// frozen endpoint.
struct Attempt<'a> {
    client: &'a StoreClient,
    index: usize,
    has_succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let (preferred, next) = (&self.client.preferred, (self.index + 1) % self.client.endpoints.len());
        match self.has_succeeded {
            true => preferred.store(self.index, Ordering::Relaxed),
            false => drop(preferred.compare_exchange(self.index, next, Ordering::Relaxed, Ordering::Relaxed)),
        }
    }
}

impl StoreClient {
    /// Returns a client. It connects when it is first used.
    pub fn new(store: Store, certificate: Option<ClientCertificate>, endpoint_timeout: Duration) -> Self {
        let endpoint =
            |url: &String| Endpoint { url: url.trim_end_matches('/').to_owned(), session: Mutex::default() };
        let endpoints = store.urls.iter().map(endpoint).collect();
        Self {
            store,
            http: HttpClient::direct(certificate),
            endpoint_timeout,
            endpoints,
            preferred: AtomicUsize::new(0),
            lookups: Mutex::default(),
        }
    }

    /// Updates a cluster's keys if they are out of date, and returns whether anything was written.
    pub async fn publish(&self, primary: &Primary) -> Result<bool, String> {
        self.publish_confirmed(primary, None).await
    }

    /// Like [`Self::publish`], but writes only if `confirm` succeeds.
    pub async fn publish_confirmed(
        &self,
        primary: &Primary,
        confirm: Option<&Confirm>,
    ) -> Result<bool, String> {
        let (root, wanted) = (self.store.root(primary), self.store.desired_keys(primary).await);
        // Nodes that share a store may resolve a name differently, so each writes a result of its own only once.
        let lookup = ip_keys(&root).map(|key| wanted.get(&key).cloned());
        let is_new_lookup = self.lookups.lock().await.get(&root) != Some(&lookup);
        let replaces_ips = is_new_lookup || primary.address.host.parse::<IpAddr>().is_ok();
        let (first, count) = (self.preferred.load(Ordering::Relaxed), self.endpoints.len());
        let mut failures = BTreeMap::new();
        for index in (first..count).chain(0..first) {
            let mut attempt = Attempt { client: self, index, has_succeeded: false };
            let result =
                self.publish_at(&self.endpoints[index], primary, &wanted, replaces_ips, confirm).await;
            attempt.has_succeeded = !matches!(result, Err(Fault::Other(_)));
            drop(attempt);
            match result {
                Ok(written) => {
                    self.lookups.lock().await.insert(root, lookup);
                    return Ok(written);
                }
                Err(Fault::Unconfirmed(why)) => return Err(why),
                Err(Fault::Denied(why)) => {
                    return Err(format!(
                        "permission denied for `{root}`; check `login_file` and that user's \
                         permissions: {why}"
                    ));
                }
                Err(Fault::Other(why)) => failures.insert(index, why),
            };
        }
        Err(failures.into_values().collect::<Vec<_>>().join("; "))
    }

    async fn publish_at(
        &self,
        endpoint: &Endpoint,
        primary: &Primary,
        wanted: &Pairs,
        replaces_ips: bool,
        confirm: Option<&Confirm>,
    ) -> Result<bool, Fault> {
        let root = self.store.root(primary);
        for conflicts in 0..TRIES {
            let stored = match self.store.kind {
                Kind::Etcd => etcd::read(self, endpoint, wanted).await?,
                Kind::Consul => consul::read(self, endpoint, &root).await?,
            };
            // After a conflict, the stored addresses are as recent as this node's.
            let compared = keys_to_compare(&stored, wanted, &root, replaces_ips && conflicts == 0);
            // The store is read before the confirmation. If a quorum then confirms this epoch, a higher one there dates from
            // before a restore of the group.
            let unconfirmed = confirm.is_none().then_some(primary);
            let Some(revision) = revision_if_outdated(&stored, &compared, &root, unconfirmed) else {
                return Ok(false);
            };
            if let Some(confirm) = confirm {
                confirm().await.map_err(Fault::Unconfirmed)?;
            }
            let written = match self.store.kind {
                Kind::Etcd => etcd::write(self, endpoint, wanted, &epoch_key(&root), revision).await?,
                Kind::Consul => consul::write(self, endpoint, wanted, &epoch_key(&root), revision).await?,
            };
            if written {
                return Ok(true);
            }
        }
        Err(format!("another program keeps changing `{root}` at the same time").into())
    }

    async fn send(
        &self,
        endpoint: &Endpoint,
        method: Method,
        path: &str,
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    ) -> Result<HttpResponse, Fault> {
        let (url, ca) = (format!("{}/{path}", endpoint.url), self.store.ca.clone());
        let sent = self.http.send(HttpRequest { method, url, headers, body, ca, most: RESPONSE_BYTES_MAX });
        Ok(self.with_timeout(endpoint, sent).await??.answer)
    }

    async fn with_timeout<T>(&self, endpoint: &Endpoint, work: impl Future<Output = T>) -> Result<T, Fault> {
        let late =
            |_| format!("{}: no response within {} ms", endpoint.name(), self.endpoint_timeout.as_millis());
        Ok(timeout(self.endpoint_timeout, work).await.map_err(late)?)
    }
}

impl Endpoint {
    /// Returns its host and port. The rest of the URL may be secret.
    fn name(&self) -> String {
        let url = Url::parse(&self.url).ok();
        let name = url.and_then(|url| Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?)));
        name.unwrap_or_default()
    }

    /// Classifies an error response. `credential` is the token or password that was sent.
    fn fault(&self, response: &HttpResponse, credential: &str) -> Fault {
        let mut secrets = Secrets::default();
        secrets.add_url(&self.url);
        secrets.add(credential);
        let why = format!("{}: {}", self.name(), response.describe(&secrets));
        // Consul reports a denied transaction as 409, and etcd a missing or wrong login as 400.
        let body = String::from_utf8_lossy(&response.body).to_lowercase();
        let names_denial =
            ["permission denied", "acl not found", "authentication failed", "user name is empty"]
                .iter()
                .any(|text| body.contains(text));
        match names_denial || matches!(response.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            true => Fault::Denied(why),
            false => Fault::Other(why),
        }
    }
}

impl Store {
    /// Updates a cluster's keys over new connections, and returns whether anything was written.
    pub async fn publish(&self, primary: &Primary) -> Result<bool, String> {
        StoreClient::new(self.clone(), None, ENDPOINT_TIMEOUT).publish(primary).await
    }

    fn root(&self, primary: &Primary) -> String {
        // A prefix such as `mysql/primary-` brings its own separator.
        let separator = if self.prefix.ends_with(char::is_alphanumeric) { "/" } else { "" };
        let root = format!("{}{separator}{}", self.prefix, primary.cluster);
        match self.kind {
            // Consul's keys cannot start with a slash.
            Kind::Consul => root.trim_start_matches('/').to_owned(),
            Kind::Etcd => root,
        }
    }

    async fn desired_keys(&self, primary: &Primary) -> Pairs {
        let host = &primary.address.host;
        let found = timeout(RESOLVE_TIMEOUT, Resolver::system().resolve(host, 0)).await;
        let found = found.ok().and_then(Result::ok).map(|found| found.addresses()).unwrap_or_default();
        let found: Vec<_> = found.iter().map(|at| at.ip()).collect();
        let first = |four: bool| found.iter().find(|ip| ip.is_ipv4() == four).map(ToString::to_string);
        let root = self.root(primary);
        let below = [
            ("hostname", host.clone()),
            ("port", primary.address.port.to_string()),
            ("ipv4", first(true).unwrap_or_default()),
            ("ipv6", first(false).unwrap_or_default()),
            ("epoch", epoch_value(primary)),
        ];
        let below = below.into_iter().map(|(name, value)| (format!("{root}/{name}"), value));
        below.chain([(root.clone(), primary.address.to_string())]).collect()
    }
}

fn epoch_key(root: &str) -> String {
    format!("{root}/epoch")
}

fn ip_keys(root: &str) -> [String; 2] {
    ["ipv4", "ipv6"].map(|name| format!("{root}/{name}"))
}

/// Returns the keys that cause a write if they differ. The IP addresses are among them only if this node has found
/// one, and if the store has none or `replaces_ips` is set.
fn keys_to_compare(stored: &StoredKeys, wanted: &Pairs, root: &str, replaces_ips: bool) -> Pairs {
    let ips = ip_keys(root);
    let is_found = ips.iter().any(|key| wanted.get(key).is_some_and(|ip| !ip.is_empty()));
    let is_stored = ips.iter().any(|key| stored.get(key).is_some_and(|(ip, _)| !ip.is_empty()));
    let compares_ips = is_found && (replaces_ips || !is_stored);
    let mut compared = wanted.clone();
    compared.retain(|key, _| compares_ips || !ips.contains(key));
    compared
}

/// Returns the value of the `epoch` key. It includes the cluster's id, because a cluster that is forgotten
/// and discovered again restarts its epochs.
fn epoch_value(primary: &Primary) -> String {
    format!("{} {}", primary.id, primary.epoch)
}

/// Returns the revision of the `epoch` key (0 if it is missing) if the keys need to be written. Returns `None` if they are
/// correct, or if the store has a newer epoch than an `unconfirmed` primary.
fn revision_if_outdated(
    stored: &StoredKeys,
    wanted: &Pairs,
    root: &str,
    unconfirmed: Option<&Primary>,
) -> Option<u64> {
    let epoch = stored.get(&epoch_key(root));
    let newer = epoch.and_then(|(value, _)| value.rsplit_once(' ')).zip(unconfirmed).is_some_and(
        |((id, epoch), primary)| {
            id == primary.id && epoch.parse::<u64>().is_ok_and(|epoch| epoch > primary.epoch)
        },
    );
    let is_current =
        wanted.iter().all(|(key, value)| stored.get(key).is_some_and(|(stored, _)| stored == value));
    (!newer && !is_current).then(|| epoch.map_or(0, |(_, revision)| *revision))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn primary(epoch: u64) -> Primary {
        let (cluster, id) = ("orders".to_owned(), "c-1".to_owned());
        Primary { cluster, id, epoch, address: "127.0.0.1:3306".parse().expect("an address") }
    }

    #[test]
    fn nodes_that_resolve_a_name_differently_do_not_keep_overwriting_each_other() {
        for (stored, found, is_new_lookup, is_written) in [
            ("10.0.0.1", "10.1.0.1", true, true),
            ("10.0.0.1", "10.1.0.1", false, false),
            ("", "10.1.0.1", false, true),
            ("10.0.0.1", "", true, false),
        ] {
            let in_store = StoredKeys::from([("k/ipv4".to_owned(), (stored.to_owned(), 7))]);
            let wanted = Pairs::from([("k/ipv4".to_owned(), found.to_owned())]);
            let compared = keys_to_compare(&in_store, &wanted, "k", is_new_lookup);
            let revision = revision_if_outdated(&in_store, &compared, "k", Some(&primary(3)));
            assert_eq!(revision.is_some(), is_written, "{stored} {found} {is_new_lookup}");
        }
    }

    #[tokio::test]
    async fn only_a_confirmed_primary_overwrites_a_newer_epoch() {
        let store =
            Store { kind: Kind::Etcd, urls: vec![], prefix: "mysql/master/".into(), login: None, ca: None };
        let wanted = store.desired_keys(&primary(3)).await;
        let expected = [
            ("mysql/master/orders", "127.0.0.1:3306"),
            ("mysql/master/orders/epoch", "c-1 3"),
            ("mysql/master/orders/hostname", "127.0.0.1"),
            ("mysql/master/orders/ipv4", "127.0.0.1"),
            ("mysql/master/orders/ipv6", ""),
            ("mysql/master/orders/port", "3306"),
        ];
        assert_eq!(wanted, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        let root = store.root(&primary(3));
        let kept = |epoch: &str, address: &str| {
            let mut kept: StoredKeys = wanted.iter().map(|(k, v)| (k.clone(), (v.clone(), 7))).collect();
            kept.insert(epoch_key(&root), (epoch.to_owned(), 9));
            kept.insert(root.clone(), (address.to_owned(), 7));
            revision_if_outdated(&kept, &wanted, &root, Some(&primary(3)))
        };
        assert_eq!(revision_if_outdated(&StoredKeys::new(), &wanted, &root, Some(&primary(3))), Some(0));
        assert_eq!(kept("c-1 3", "127.0.0.1:3306"), None);
        assert_eq!(kept("c-1 2", "10.0.0.1:3306"), Some(9));
        // Another program changed the address.
        assert_eq!(kept("c-1 3", "10.0.0.1:3306"), Some(9));
        assert_eq!(kept("c-1 4", "10.0.0.1:3306"), None);
        let before_restore = StoredKeys::from([(epoch_key(&root), ("c-1 4".to_owned(), 9))]);
        assert_eq!(revision_if_outdated(&before_restore, &wanted, &root, None), Some(9));
        // The epoch belongs to an earlier cluster with the same alias.
        assert_eq!(kept("c-0 4", "10.0.0.1:3306"), Some(9));
    }
}
