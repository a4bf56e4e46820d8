//! Authenticates and authorizes a request. This happens once per request on every port, before the message is
//! read.
//!
//! A caller is identified by a certificate, a password, a header from a trusted proxy or, over loopback, the
//! local account that owns the other end of the connection.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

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
use crate::status::status;
use quorate_authorization::{ActiveRules, Grant, Port, Principal, Role, SharedRules, accounts};

/// The maximum number of concurrent password checks. Each takes milliseconds of CPU time.
const MAX_PASSWORD_CHECKS: usize = 2;
const MAX_ACCOUNT_LOOKUPS: usize = 4;
/// The delay before a wrong password is reported.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_millis(500);
/// Headers that proxies add. If one is present, the owner of the connection is acting for another user.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];

/// The authentication and authorization of one port.
pub struct Authenticator {
    port: Port,
    rules: SharedRules,
    password_checks: Arc<Semaphore>,
    account_lookups: Arc<Semaphore>,
    /// The last error of the users file that was logged.
    logged: Mutex<String>,
}

/// A request extension that is added once the request has been admitted.
#[derive(Debug, Clone)]
pub struct Admitted {
    /// The caller's identity and permissions.
    pub grant: Grant,
    /// Whether a password could give the caller another identity.
    pub can_log_in: bool,
}

/// A request extension that requires an authenticated caller, whatever role the rules give to anonymous
/// callers.
#[derive(Debug, Clone, Copy)]
pub struct AuthenticationRequired;

/// The evidence of the caller's identity that a request carries.
pub struct CallerEvidence {
    /// The rules that were in force when the request arrived.
    active: Arc<ActiveRules>,
    path: String,
    from: Option<(SocketAddr, SocketAddr)>,
    certificate: Option<String>,
    /// The user name and password.
    login: Option<(String, String)>,
    /// The user name in the proxy header.
    proxy_user: Option<String>,
    proxy_groups: Vec<String>,
    has_proxy_headers: bool,
    authentication_required: bool,
}

impl Authenticator {
    pub fn new(port: Port, rules: SharedRules) -> Self {
        let [password_checks, account_lookups] =
            [MAX_PASSWORD_CHECKS, MAX_ACCOUNT_LOOKUPS].map(|most| Arc::new(Semaphore::new(most)));
        Self { port, rules, password_checks, account_lookups, logged: Mutex::default() }
    }

    /// Extracts the evidence of the caller's identity from a request.
    pub fn evidence<B>(&self, request: &Request<B>) -> CallerEvidence {
        let (headers, extensions) = (request.headers(), request.extensions());
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let active = self.rules.active();
        CallerEvidence {
            path: request.uri().path().to_owned(),
            from: socket_addresses(extensions),
            certificate: certificate(extensions),
            login: active.users.is_some().then(|| login(headers)).flatten(),
            proxy_user: active.rules.proxy_header.as_deref().and_then(text).filter(|name| !name.is_empty()),
            proxy_groups: active
                .rules
                .proxy_groups_header
                .as_deref()
                .map(|name| groups(headers, name))
                .unwrap_or_default(),
            has_proxy_headers: PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)),
            authentication_required: extensions.get::<AuthenticationRequired>().is_some(),
            active,
        }
    }

    /// Admits a request, or returns the reason why it is rejected.
    pub async fn admit(&self, evidence: CallerEvidence) -> Result<Admitted, Status> {
        let Some(needed) = Role::needed(&evidence.path) else {
            let grant = Grant { name: None, role: None, clusters: Vec::new() };
            return Ok(Admitted { grant, can_log_in: false });
        };
        let name = self.authenticate(&evidence).await?;
        let groups =
            if matches!(name, Some(Principal::Proxied(_))) { &evidence.proxy_groups[..] } else { &[] };
        let mut grant = evidence.active.rules.grant_with_groups(self.port, name, groups);
        if grant.name.is_none()
            && (evidence.authentication_required || grant.may(needed).is_err())
            && let Some(account) = self.account(&evidence).await
        {
            grant = evidence.active.rules.grant(self.port, Some(account));
        }
        match grant.may(needed) {
            Ok(()) if evidence.authentication_required && grant.name.is_none() => {
                Err(evidence.unauthenticated("anonymous callers cannot make changes this way"))
            }
            Ok(()) => Ok(Admitted {
                can_log_in: evidence.active.users.is_some() && evidence.can_log_in(&grant),
                grant,
            }),
            Err(why) if evidence.can_log_in(&grant) => Err(evidence.unauthenticated(&why)),
            Err(why) => Err(denied(why)),
        }
    }

    /// Returns the name that the request's proxy header, password or certificate proves.
    async fn authenticate(&self, evidence: &CallerEvidence) -> Result<Option<Principal>, Status> {
        if let Some(name) = &evidence.proxy_user
            && evidence.is_proxy()
        {
            return Ok(Some(Principal::Proxied(sanitize_name(name.clone()))));
        }
        if let Some((name, password)) = evidence.login.clone() {
            return self.authenticate_password(evidence, name, password).await.map(Some);
        }
        Ok(evidence.certificate.clone().filter(|_| !evidence.is_proxy()).map(Principal::Certificate))
    }

    async fn authenticate_password(
        &self,
        evidence: &CallerEvidence,
        name: String,
        password: String,
    ) -> Result<Principal, Status> {
        match self.verify_password(evidence, &name, &password).await {
            Ok(true) => Ok(Principal::User(sanitize_name(name))),
            Ok(false) => {
                sleep(WRONG_PASSWORD_DELAY).await;
                Err(evidence.unauthenticated("wrong user name or password"))
            }
            Err(why) => {
                if std::mem::replace(
                    &mut *self.logged.lock().unwrap_or_else(PoisonError::into_inner),
                    why.clone(),
                ) != why
                {
                    tracing::warn!(why, "cannot read the users file (`rights.users_file`)");
                }
                Err(evidence.unauthenticated("the users file cannot be read; see this node's log"))
            }
        }
    }

    /// Verifies a password. Cached passwords bypass the semaphore, so that valid users do not queue behind
    /// password guessing.
    async fn verify_password(
        &self,
        evidence: &CallerEvidence,
        name: &str,
        password: &str,
    ) -> Result<bool, String> {
        let Some(users) = evidence.active.users.clone() else { return Ok(false) };
        if let Some(is_valid) = users.verify_cached(name, password).map_err(|error| error.to_string())? {
            return Ok(is_valid);
        }
        let (name, password) = (name.to_owned(), password.to_owned());
        let compared = in_turn(&self.password_checks, move || users.verify(&name, &password)).await;
        compared.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Returns the local account that owns the other end of a loopback connection, unless the caller is a
    /// proxy. A system account counts only if a rule lists it.
    async fn account(&self, evidence: &CallerEvidence) -> Option<Principal> {
        let (from, to) = evidence.from.filter(|_| !evidence.has_proxy_headers && !evidence.is_proxy())?;
        let account = in_turn(&self.account_lookups, move || accounts::find(from, to)).await.ok()??;
        let name = Principal::Account(sanitize_name(account.name));
        (!account.is_system || evidence.active.rules.lists(&name)).then_some(name)
    }
}

impl CallerEvidence {
    /// Returns whether a refused caller has not logged in yet and could. This includes a browser on this host.
    fn can_log_in(&self, grant: &Grant) -> bool {
        match grant.name {
            None => true,
            Some(Principal::Account(_)) => self.active.users.is_some(),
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

    fn unauthenticated(&self, why: &str) -> Status {
        let methods = match self.active.users {
            Some(_) => "with a client certificate, or a user name and password",
            None => "with a client certificate, or connect from this host as a regular user",
        };
        let metadata = self.active.users.is_some().then(|| ("login", "password".to_owned()));
        let text = format!("{why}. Authenticate {methods}");
        status(Code::Unauthenticated, "NAME_NEEDED", text, metadata.into_iter().collect(), None)
    }
}

/// Returns the error for an authenticated caller that lacks permission.
pub fn denied(why: String) -> Status {
    status(Code::PermissionDenied, "PERMISSION_DENIED", why, vec![], None)
}

/// Returns the remote and the local address of the connection.
fn socket_addresses(extensions: &Extensions) -> Option<(SocketAddr, SocketAddr)> {
    let tls = extensions.get::<TlsConnectInfo<TcpConnectInfo>>().map(|info| info.get_ref());
    let info = extensions.get::<TcpConnectInfo>().or(tls)?;
    info.remote_addr().zip(info.local_addr())
}

fn certificate(extensions: &Extensions) -> Option<String> {
    let chain = extensions.get::<TlsConnectInfo<TcpConnectInfo>>()?.peer_certs()?;
    chain.first().map(certificate_name)
}

/// Returns the groups in a header, which may be repeated.
fn groups(headers: &HeaderMap, name: &str) -> Vec<String> {
    let lines =
        headers.get_all(name).into_iter().filter_map(|line| std::str::from_utf8(line.as_bytes()).ok());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|group| !group.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Parses `Authorization: Basic ...` (RFC 7617).
fn login(headers: &HeaderMap) -> Option<(String, String)> {
    let (scheme, coded) = headers.get("authorization")?.to_str().ok()?.split_once(' ')?;
    let plain = BASE64_STANDARD.decode(coded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (name, password) = std::str::from_utf8(&plain).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Returns the first DNS name of a certificate, or its fingerprint if it has no readable name. The TLS
/// handshake has already verified the chain.
fn certificate_name(certificate: &CertificateDer<'static>) -> String {
    let named = EndEntityCert::try_from(certificate)
        .ok()
        .and_then(|certificate| certificate.valid_dns_names().next().map(str::to_owned));
    sanitize_name(named.unwrap_or_else(|| {
        let hash = Sha256::digest(certificate);
        let start: String = hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
        format!("sha256 {start}")
    }))
}

fn sanitize_name(mut name: String) -> String {
    name.truncate(name.floor_char_boundary(NAME_MAX));
    name.retain(|c| !c.is_control());
    name
}

/// Runs blocking work with a permit. The work goes on if the client hangs up, so it holds the permit itself.
async fn in_turn<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    let permit = permits.clone().acquire_owned().await;
    spawn_blocking(move || {
        let _permit = permit;
        work()
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_client_that_hangs_up_frees_no_permit_while_its_work_goes_on() {
        let (permits, (end, ended)) = (Arc::new(Semaphore::new(1)), std::sync::mpsc::channel::<()>());
        assert!(in_turn(&permits, move || ended.recv()).now_or_never().is_none());
        assert_eq!(permits.available_permits(), 0);
        drop(end);
        assert!(permits.acquire().await.is_ok());
    }
}
