//! Who asks, and whether they may: found out before the message is read, once for a request, whichever port it came by.
//!
//! A certificate names its owner; so does a password, the word of a proxy that is trusted, and, over loopback, the account of
//! this host that holds the other end.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rustls_pki_types::CertificateDer;
use sha2::{Digest as _, Sha256};
use tokio::{sync::Semaphore, task::spawn_blocking, time::sleep};
use tonic::{
    Code, Status,
    codegen::http::{Extensions, HeaderMap, Request},
    transport::server::{TcpConnectInfo, TlsConnectInfo},
};
use webpki::EndEntityCert;

use super::NAME_MAX;
use crate::{
    api::status::status,
    rights::{ActiveRules, Grant, Name, Port, Role, SharedRules, accounts},
};

/// Passwords that are compared at once: each takes milliseconds of a core.
const COMPARED_AT_ONCE: usize = 2;
/// Whoever brought a wrong one waits.
const WRONG: Duration = Duration::from_millis(500);
/// What proxies add: then the other end of a connection speaks for somebody else.
const OF_PROXIES: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The authentication and authorization of one port.
pub struct Entry {
    port: Port,
    rules: SharedRules,
    comparing: Arc<Semaphore>,
}

/// A request that was let in: what its caller may do.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// Who, and what they may.
    pub grant: Grant,
}

/// On a request: nobody is let in without a name, whatever the rules give to everybody.
#[derive(Debug, Clone, Copy)]
pub struct NameNeeded;

/// What a request shows of its caller.
pub struct Signs {
    /// The rules that were in force when the request arrived.
    active: Arc<ActiveRules>,
    path: String,
    from: Option<(SocketAddr, SocketAddr)>,
    certificate: Option<String>,
    /// Name and password.
    login: Option<(String, String)>,
    /// What the header of a proxy says.
    proxied: Option<String>,
    by_proxy: bool,
    name_needed: bool,
}

impl Entry {
    /// Of this port.
    pub fn new(port: Port, rules: SharedRules) -> Self {
        Self { port, rules, comparing: Arc::new(Semaphore::new(COMPARED_AT_ONCE)) }
    }

    /// Reads what a request shows.
    pub fn signs<B>(&self, request: &Request<B>) -> Signs {
        let (headers, extensions) = (request.headers(), request.extensions());
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let active = self.rules.active();
        Signs {
            path: request.uri().path().to_owned(),
            from: ends(extensions),
            certificate: certificate(extensions),
            login: active.users.is_some().then(|| login(headers)).flatten(),
            proxied: active.rules.proxy_header.as_deref().and_then(text).filter(|name| !name.is_empty()),
            by_proxy: OF_PROXIES.iter().any(|name| headers.contains_key(*name)),
            name_needed: extensions.get::<NameNeeded>().is_some(),
            active,
        }
    }

    /// Lets a request in, or says why not.
    pub async fn admit(&self, signs: Signs) -> Result<Admitted, Status> {
        let Some(needed) = Role::needed(&signs.path) else {
            let grant = Grant { name: None, role: None, clusters: Vec::new() };
            return Ok(Admitted { grant });
        };
        let name = self.told(&signs).await?;
        let mut grant = signs.active.rules.grant(self.port, name);
        if grant.name.is_none()
            && (signs.name_needed || grant.may(needed).is_err())
            && let Some(account) = self.account(&signs).await
        {
            grant = signs.active.rules.grant(self.port, Some(account));
        }
        match grant.may(needed) {
            Ok(()) if signs.name_needed && grant.name.is_none() => {
                Err(signs.nameless("somebody without a name changes nothing this way"))
            }
            Ok(()) => Ok(Admitted { grant }),
            Err(why) if signs.may_say_more(&grant) => Err(signs.nameless(&why)),
            Err(why) => Err(denied(why)),
        }
    }

    /// The name that a request brings itself.
    async fn told(&self, signs: &Signs) -> Result<Option<Name>, Status> {
        if let Some(name) = &signs.proxied
            && signs.is_proxy()
        {
            return Ok(Some(Name::Proxied(short(name.clone()))));
        }
        if let Some((name, password)) = signs.login.clone() {
            return self.compare(signs, name, password).await.map(Some);
        }
        Ok(signs.certificate.clone().filter(|_| !signs.is_proxy()).map(Name::Certificate))
    }

    async fn compare(&self, signs: &Signs, name: String, password: String) -> Result<Name, Status> {
        match self.is_right(signs, &name, &password).await {
            Ok(true) => Ok(Name::User(short(name))),
            Ok(false) => {
                sleep(WRONG).await;
                Err(signs.nameless("there is no such user, or the password is another"))
            }
            Err(why) => {
                tracing::warn!(why, "the file of users (key `rights.users_file`) cannot be read");
                Err(signs.nameless("the file of users cannot be read; this node's log says why"))
            }
        }
    }

    /// Whoever was let in before does not wait for those who guess.
    async fn is_right(&self, signs: &Signs, name: &str, password: &str) -> Result<bool, String> {
        let Some(users) = signs.active.users.clone() else { return Ok(false) };
        if let Some(right) = users.remembers(name, password).map_err(|error| error.to_string())? {
            return Ok(right);
        }
        let _turn = self.comparing.acquire().await;
        let (name, password) = (name.to_owned(), password.to_owned());
        let compared = spawn_blocking(move || users.compare(&name, &password)).await;
        compared.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// A user who is logged in on this host is authenticated, unless the caller acts for others. A system account is authenticated
    /// only if a rule lists it.
    async fn account(&self, signs: &Signs) -> Option<Name> {
        let (from, to) = signs.from.filter(|_| !signs.by_proxy && !signs.is_proxy())?;
        let account = spawn_blocking(move || accounts::find(from, to)).await.ok()??;
        let name = Name::Account(short(account.name));
        (!account.is_system || signs.active.rules.lists(&name)).then_some(name)
    }
}

impl Signs {
    /// Returns whether a refused caller has not logged in yet and could. This includes a browser on this host.
    fn may_say_more(&self, grant: &Grant) -> bool {
        match grant.name {
            None => true,
            Some(Name::Account(_)) => self.active.users.is_some(),
            Some(_) => false,
        }
    }

    /// Returns whether the request comes from a proxy that is trusted to name the user.
    fn is_proxy(&self) -> bool {
        let address = self.from.map(|(from, _)| from.ip().to_canonical().to_string());
        let known = |name: &Option<String>| {
            name.as_ref().is_some_and(|name| self.active.rules.proxies.contains(name))
        };
        known(&address) || known(&self.certificate)
    }

    fn nameless(&self, why: &str) -> Status {
        let ways = match self.active.users {
            Some(_) => "a certificate, or a name and password",
            None => "a certificate, or ask from this host as a person's account",
        };
        let metadata = self.active.users.is_some().then(|| ("login", "password".to_owned()));
        let text = format!("{why}. Bring {ways}");
        status(Code::Unauthenticated, "NAME_NEEDED", text, metadata.into_iter().collect(), None)
    }
}

/// What somebody with a name is told.
pub fn denied(why: String) -> Status {
    status(Code::PermissionDenied, "PERMISSION_DENIED", why, vec![], None)
}

/// Both ends of the connection, the caller's first.
fn ends(extensions: &Extensions) -> Option<(SocketAddr, SocketAddr)> {
    let tls = extensions.get::<TlsConnectInfo<TcpConnectInfo>>().map(|info| info.get_ref());
    let info = extensions.get::<TcpConnectInfo>().or(tls)?;
    info.remote_addr().zip(info.local_addr())
}

fn certificate(extensions: &Extensions) -> Option<String> {
    let chain = extensions.get::<TlsConnectInfo<TcpConnectInfo>>()?.peer_certs()?;
    chain.first().map(name_in)
}

/// `Authorization: Basic ...` (RFC 7617).
fn login(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, coded) = headers.get("authorization")?.to_str().ok()?.split_once(' ')?;
    let plain = BASE64_STANDARD.decode(coded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = std::str::from_utf8(&plain).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// The first name of a certificate, or its fingerprint where it bears none that can be read. Its chain was checked by
/// the handshake.
fn name_in(certificate: &CertificateDer<'static>) -> String {
    let named = EndEntityCert::try_from(certificate)
        .ok()
        .and_then(|certificate| certificate.valid_dns_names().next().map(str::to_owned));
    short(named.unwrap_or_else(|| {
        let hash = Sha256::digest(certificate);
        let start: String = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("sha256 {start}")
    }))
}

fn short(mut name: String) -> String {
    name.truncate(name.floor_char_boundary(NAME_MAX));
    name.retain(|c| !c.is_control());
    name
}
