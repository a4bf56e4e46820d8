//! Configuration of webhooks and key-value stores, the sinks other than hook programs. Their secrets are kept
//! in files.

use std::{collections::BTreeMap, fmt, ops::RangeInclusive, path::PathBuf};

use reqwest::Url;
use serde::Deserialize;

use super::{Config, ConfigError, ConfigSource};
use quorate_wire::{
    http::{ClientCertificate, check_tls, header_map, hide_urls, parse_headers},
    text_file,
};

/// The allowed values of `endpoint_timeout_ms`.
const ENDPOINT_TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;

/// An HTTP endpoint that receives events.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// The URL to POST to. It may contain a secret, so it is never shown.
    pub url: String,
    /// The template of the request body, with placeholders. Without it, the body is the event as JSON.
    pub body: Option<String>,
    /// A file whose first line is the secret with which the body is signed.
    pub secret_file: Option<PathBuf>,
    /// The CAs that may have issued the endpoint's certificate. The default is the system's CAs and those
    /// that browsers trust.
    pub ca: Option<PathBuf>,
    /// Headers that are added to each request.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// A file with more headers, as lines of `Name: value`.
    pub headers_file: Option<PathBuf>,
    /// A file whose first line is NAME:PASSWORD, for basic authentication.
    pub login_file: Option<PathBuf>,
}

impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhook").field("url", &hide_urls(&self.url)).finish_non_exhaustive()
    }
}

/// A key-value store. Exactly one of `etcd` and `consul` must be set.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Store {
    /// The URLs of the members of an etcd cluster.
    #[serde(default)]
    pub etcd: Vec<String>,
    /// The URLs of Consul agents.
    #[serde(default)]
    pub consul: Vec<String>,
    /// The prefix of every key. The default is orchestrator's.
    #[serde(default = "default_prefix")]
    pub prefix: String,
    /// A file whose first line is NAME:PASSWORD for etcd, or a token for Consul.
    pub login_file: Option<PathBuf>,
    /// The CAs that may have issued the endpoints' certificates. The default is the system's CAs and those
    /// that browsers trust.
    pub ca: Option<PathBuf>,
    /// This node's client certificate.
    pub cert: Option<PathBuf>,
    /// The private key of `cert`.
    pub key: Option<PathBuf>,
    /// The time that one endpoint gets for a request before the next one is tried.
    pub endpoint_timeout_ms: Option<u64>,
}

impl Store {
    /// Returns the files of the client certificate, if there is one.
    pub fn certificate(&self) -> Option<ClientCertificate> {
        Some(ClientCertificate { cert: self.cert.clone()?, key: self.key.clone()? })
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let urls: Vec<String> = self.etcd.iter().chain(&self.consul).map(|url| hide_urls(url)).collect();
        f.debug_struct("Store").field("urls", &urls).field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

fn default_prefix() -> String {
    "mysql/master/".to_owned()
}

/// Returns the paths of the files that webhooks and stores refer to, each with its configuration key.
pub fn files<'a>(
    webhooks: &'a mut BTreeMap<String, Webhook>,
    stores: &'a mut BTreeMap<String, Store>,
) -> impl Iterator<Item = (String, &'a mut PathBuf)> {
    let webhooks = webhooks.iter_mut().flat_map(|(name, hook)| {
        let files = [
            ("secret_file", &mut hook.secret_file),
            ("ca", &mut hook.ca),
            ("headers_file", &mut hook.headers_file),
            ("login_file", &mut hook.login_file),
        ];
        files.map(|(key, file)| (format!("webhooks.{name}.{key}"), file))
    });
    let stores = stores.iter_mut().flat_map(|(name, store)| {
        let files = [
            ("login_file", &mut store.login_file),
            ("ca", &mut store.ca),
            ("cert", &mut store.cert),
            ("key", &mut store.key),
        ];
        files.map(|(key, file)| (format!("stores.{name}.{key}"), file))
    });
    webhooks.chain(stores).filter_map(|(key, path)| Some((key, path.as_mut()?)))
}

/// Validates webhooks and stores, and refuses every setting or part of a URL that would have no effect. No
/// error quotes a URL.
pub fn check(config: &Config, source: &ConfigSource<'_>) -> Result<(), ConfigError> {
    for (name, hook) in &config.webhooks {
        let wrong = |key: &str, what: String| source.invalid(&format!("webhooks.{name}.{key}"), what);
        let url = parse_url(&hook.url).map_err(|what| wrong("url", what))?;
        if hook.ca.is_some() && url.scheme() != "https" {
            return Err(wrong("ca", "is given, but `url` does not begin with https://".into()));
        }
        if hook.login_file.is_some() && has_login(&url) {
            return Err(wrong("login_file", "is given, but `url` has a user name too".into()));
        }
        check_headers(hook, &[]).map_err(|what| wrong("headers", what))?;
    }
    for (name, store) in &config.stores {
        check_store(store).map_err(|what| source.invalid(&format!("stores.{name}"), what))?;
    }
    Ok(())
}

/// Validates the contents of the files that webhooks and stores name, so that a mistake does not first show
/// in a failover.
pub(crate) fn check_files(config: &Config, source: &ConfigSource<'_>) -> Result<(), ConfigError> {
    let check_login = |key: String, file: &Option<PathBuf>| {
        let Some(file) = file else { return Ok(()) };
        match source.read(&key, file, text_file::read_secret)?.contains(':') {
            true => Ok(()),
            false => Err(source.invalid(&key, "names a file whose first line is not NAME:PASSWORD")),
        }
    };
    let unusable = |key: String, why: String| source.invalid(&key, format!("cannot be used: {why}"));
    for (name, hook) in &config.webhooks {
        check_login(format!("webhooks.{name}.login_file"), &hook.login_file)?;
        if let Some(file) = &hook.headers_file {
            let key = format!("webhooks.{name}.headers_file");
            let headers = parse_headers(&source.read(&key, file, text_file::read)?)
                .map_err(|why| unusable(key.clone(), why))?;
            check_headers(hook, &headers).map_err(|what| source.invalid(&key, what))?;
        }
        if let Some(ca) = &hook.ca {
            check_tls(Some(ca), None).map_err(|why| unusable(format!("webhooks.{name}.ca"), why))?;
        }
    }
    for (name, store) in &config.stores {
        if !store.etcd.is_empty() {
            check_login(format!("stores.{name}.login_file"), &store.login_file)?;
        }
        if store.ca.is_some() || store.cert.is_some() {
            let checked = check_tls(store.ca.as_deref(), store.certificate().as_ref());
            checked.map_err(|why| unusable(format!("stores.{name}"), why))?;
        }
    }
    Ok(())
}

fn parse_url(text: &str) -> Result<Url, String> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    if rest.is_none_or(|rest| rest.is_empty() || rest.starts_with('/')) {
        return Err("must be an address that begins with https:// or http://".into());
    }
    let url = Url::parse(text).map_err(|error| format!("must be a valid URL: {error}"))?;
    match url.fragment() {
        Some(_) => Err("must not have a `#`, because the rest would not be sent; write it as %23".into()),
        None => Ok(url),
    }
}

fn has_login(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

/// Refuses invalid headers, and those that another header or setting would replace.
fn check_headers(hook: &Webhook, from_file: &[(String, String)]) -> Result<(), String> {
    let headers: Vec<(String, String)> =
        hook.headers.clone().into_iter().chain(from_file.iter().cloned()).collect();
    let map = header_map(&headers).map_err(|why| format!("cannot be used: {why}"))?;
    if map.len() < headers.len() {
        return Err("sets a header that is already set".into());
    }
    let logs_in = hook.login_file.is_some() || Url::parse(&hook.url).is_ok_and(|url| has_login(&url));
    let reserved = [
        ("authorization", logs_in),
        ("x-hub-signature-256", hook.secret_file.is_some()),
        ("content-length", true),
        ("transfer-encoding", true),
    ];
    match reserved.into_iter().find(|(name, is_set)| *is_set && map.contains_key(*name)) {
        Some((name, _)) => Err(format!("sets `{name}`, which Quorate sets itself for this webhook")),
        None => Ok(()),
    }
}

fn check_store(store: &Store) -> Result<(), String> {
    if store.etcd.is_empty() == store.consul.is_empty() {
        return Err("needs either `etcd` or `consul`, with addresses".into());
    }
    let urls = store.etcd.iter().chain(&store.consul).map(|url| parse_url(url));
    let urls: Vec<Url> =
        urls.collect::<Result<_, _>>().map_err(|what| format!("has an invalid address: each {what}"))?;
    if urls.iter().any(|url| url.query().is_some()) {
        return Err("has an address with a `?`, which is not supported; put a token into `login_file`".into());
    }
    if !store.etcd.is_empty() && urls.iter().any(has_login) {
        return Err("has an address with a user name, which etcd does not accept; use `login_file`".into());
    }
    if store.cert.is_some() != store.key.is_some() {
        return Err("needs both `cert` and `key`, or neither".into());
    }
    if (store.ca.is_some() || store.cert.is_some()) && urls.iter().all(|url| url.scheme() != "https") {
        return Err("names certificates, but none of its addresses begins with https://".into());
    }
    if store.endpoint_timeout_ms.is_some_and(|timeout| !ENDPOINT_TIMEOUT_MS.contains(&timeout)) {
        let (min, max) = (ENDPOINT_TIMEOUT_MS.start(), ENDPOINT_TIMEOUT_MS.end());
        return Err(format!("needs an `endpoint_timeout_ms` of {min} to {max}"));
    }
    Ok(())
}
