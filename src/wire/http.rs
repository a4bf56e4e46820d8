//! Outgoing HTTP requests, on top of reqwest. Dropping a request's future cancels it.
//!
//! A URL may hold a token, so errors name only its host, and text that a server echoes is [redacted](Secrets).

mod secrets;

use std::{
    error::Error,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use reqwest::{
    Client, Method, StatusCode, Url,
    header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
    redirect::Policy,
};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject as _};
use tokio::{sync::Mutex, task::spawn_blocking};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

pub use self::secrets::{Secrets, hide_urls};
use super::{
    certificates::{chain, ordered},
    pem,
    resolver::Resolver,
};

/// Default limit of a response body, in bytes.
pub const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The timeout of the name lookup, the connection and the TLS handshake together. The caller limits the whole
/// request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of characters of an error response that are quoted in a message.
const LINE_MAX: usize = 200;
const REDIRECTS_MAX: usize = 5;

/// An outgoing HTTP request.
#[derive(Debug, Clone)]
pub struct HttpRequest {
    pub method: Method,
    /// `http://...` or `https://...`.
    pub url: String,
    /// Header names and values.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// The trusted CAs. The default is the system's CAs and those that browsers trust.
    pub ca: Option<PathBuf>,
    /// The size limit of the response body, in bytes.
    pub most: usize,
}

/// The status and the body of an HTTP response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    pub status: StatusCode,
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the body if the status is 2xx, and otherwise an error message.
    pub fn into_success_body(self) -> Result<Vec<u8>, String> {
        match self.status.is_success() {
            true => Ok(self.body),
            false => Err(self.error_message()),
        }
    }

    /// Returns the status and the start of the body on one line.
    pub fn error_message(&self) -> String {
        self.describe(&Secrets::default())
    }

    /// Returns the status and the start of the body on one line, without the secrets.
    pub fn describe(&self, secrets: &Secrets) -> String {
        let text = secrets.redact(&String::from_utf8_lossy(&self.body));
        let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let line: String = line.chars().filter(|c| !c.is_control()).take(LINE_MAX).collect();
        format!("HTTP {}{}{line}", self.status, if line.is_empty() { "" } else { ": " })
    }
}

/// Sends one request on a connection of its own.
pub async fn send_once(request: HttpRequest) -> Result<HttpResponse, String> {
    Ok(HttpClient::direct(None).send(request).await?.answer)
}

/// A response and the time that the server asks the client to wait before a retry.
#[derive(Debug, Clone)]
pub struct Response {
    /// The status and the body.
    pub answer: HttpResponse,
    /// The value of `Retry-After`.
    pub retry_after: Option<Duration>,
}

/// The PEM files of a client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The certificate and its intermediates.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// A connection pool. It is rebuilt when a certificate file changes.
pub struct HttpClient {
    certificate: Option<ClientCertificate>,
    is_external: bool,
    built: Mutex<Option<(TlsMaterial, Client)>>,
}

/// The contents of a client's PEM files.
#[derive(Clone, PartialEq, Eq)]
struct TlsMaterial {
    ca: Option<Vec<u8>>,
    cert_and_key: Option<(Vec<u8>, Vec<u8>)>,
}

impl HttpClient {
    /// Returns a client that uses no proxy and follows no redirect.
    pub fn direct(certificate: Option<ClientCertificate>) -> Self {
        Self { certificate, is_external: false, built: Mutex::default() }
    }

    /// Returns a client that honours `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, and follows 307 and 308.
    pub fn external() -> Self {
        Self { is_external: true, ..Self::direct(None) }
    }

    /// Sends a request. A user name and password in the URL become basic authentication, and a later header
    /// replaces an earlier one of the same name.
    pub async fn send(&self, request: HttpRequest) -> Result<Response, String> {
        let url = Url::parse(&request.url).map_err(|error| format!("the URL is invalid: {error}"))?;
        let host = url.host_str().ok_or("the URL has no host")?;
        let host = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
        let failed = |error: reqwest::Error| format!("{host}: {}", root_cause(&error.without_url()));
        let builder = self
            .client(request.ca)
            .await?
            .request(request.method, url)
            .headers(header_map(&request.headers)?);
        let mut response = builder.body(request.body).send().await.map_err(failed)?;
        let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let retry_after = retry_after.and_then(|value| parse_retry_after(value, SystemTime::now()));
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > request.most {
                return Err(format!("{host}: the response is longer than {} bytes", request.most));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(Response { answer: HttpResponse { status: response.status(), body }, retry_after })
    }

    async fn client(&self, ca: Option<PathBuf>) -> Result<Client, String> {
        let mut built = self.built.lock().await;
        let (cached, certificate, is_external) = (built.clone(), self.certificate.clone(), self.is_external);
        let refresh = move || -> Result<(TlsMaterial, Client), String> {
            let material = TlsMaterial::read(ca.as_deref(), certificate.as_ref())?;
            match cached.filter(|(before, _)| *before == material) {
                Some(unchanged) => Ok(unchanged),
                None => build_client(&material, is_external).map(|client| (material, client)),
            }
        };
        let current = spawn_blocking(refresh).await.map_err(|error| error.to_string())??;
        Ok(built.insert(current).1.clone())
    }
}

impl TlsMaterial {
    fn read(ca: Option<&Path>, certificate: Option<&ClientCertificate>) -> Result<Self, String> {
        let read = |file: &Path| {
            pem::read(file)
                .map(String::into_bytes)
                .map_err(|error| format!("{} cannot be read: {error}", file.display()))
        };
        let cert_and_key = match certificate {
            Some(files) => Some((ordered(read(&files.cert)?), read(&files.key)?)),
            None => None,
        };
        Ok(Self { ca: ca.map(read).transpose()?, cert_and_key })
    }

    fn config(&self) -> Result<ClientConfig, String> {
        let mut roots = RootCertStore::empty();
        let trusted = match &self.ca {
            Some(ca) => chain(ca).map_err(|reason| format!("the CA file: {reason}"))?,
            None => {
                // The built-in CAs serve hosts that have no certificate bundle, such as minimal containers.
                roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
                rustls_native_certs::load_native_certs().certs
            }
        };
        roots.add_parsable_certificates(trusted);
        if roots.is_empty() {
            return Err("the CA file contains no certificate".into());
        }
        let builder = ClientConfig::builder_with_provider(crate::crypto::provider());
        let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
        let builder = builder.with_root_certificates(roots);
        let Some((cert, key)) = &self.cert_and_key else { return Ok(builder.with_no_client_auth()) };
        let cert = chain(cert).map_err(|reason| format!("the client certificate: {reason}"))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "the key file contains no private key")?;
        builder.with_client_auth_cert(cert, key).map_err(|error| format!("the client certificate: {error}"))
    }
}

/// Returns an error unless these files make a valid TLS configuration.
pub fn check_tls(ca: Option<&Path>, certificate: Option<&ClientCertificate>) -> Result<(), String> {
    TlsMaterial::read(ca, certificate)?.config().map(drop)
}

fn build_client(material: &TlsMaterial, is_external: bool) -> Result<Client, String> {
    let builder = Client::builder()
        .tls_backend_preconfigured(material.config()?)
        .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(Resolver::system().clone())
        .connect_timeout(CONNECT_TIMEOUT)
        // `Referer` would pass the first URL, with its token, to the target of a redirect.
        .referer(false);
    let builder = match is_external {
        // Webhooks are rare, and a firewall may have dropped an idle connection silently.
        true => builder.redirect(redirects_that_keep_the_body()).pool_max_idle_per_host(0),
        false => builder.redirect(Policy::none()).no_proxy().pool_max_idle_per_host(8),
    };
    builder.build().map_err(|error| root_cause(&error))
}

/// Follows only 307 and 308: the other redirects turn a POST into a GET, whose success would hide that
/// nothing was delivered.
fn redirects_that_keep_the_body() -> Policy {
    Policy::custom(|attempt| {
        let keeps_body =
            matches!(attempt.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
        let drops_tls =
            attempt.url().scheme() != "https" && attempt.previous().iter().any(|url| url.scheme() == "https");
        match keeps_body && !drops_tls && attempt.previous().len() <= REDIRECTS_MAX {
            true => attempt.follow(),
            false => attempt.stop(),
        }
    })
}

/// Validates headers. An error never quotes a value, or a name that is invalid.
pub fn header_map(headers: &[(String, String)]) -> Result<HeaderMap, String> {
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        let name = HeaderName::try_from(name).map_err(|_| "a header has an invalid name")?;
        let mut value =
            HeaderValue::try_from(value).map_err(|_| format!("header `{name}` has an invalid value"))?;
        value.set_sensitive(true);
        map.insert(name, value);
    }
    Ok(map)
}

/// Parses lines of `Name: value`. Empty lines and lines that start with `#` are skipped.
pub fn parse_headers(text: &str) -> Result<Vec<(String, String)>, String> {
    let lines =
        text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let parse = |(line, number): (&str, usize)| match line.split_once(':') {
        Some((name, value)) => Ok((name.trim().to_owned(), value.trim().to_owned())),
        None => Err(format!("line {number} is not `Name: value`")),
    };
    lines.map(parse).collect()
}

fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    hide_urls(&causes.last().unwrap_or(error).to_string())
}

/// Parses a number of seconds or an HTTP date.
fn parse_retry_after(value: &str, now: SystemTime) -> Option<Duration> {
    let date = || Some(httpdate::parse_http_date(value).ok()?.duration_since(now).unwrap_or_default());
    value.trim().parse().ok().map(Duration::from_secs).or_else(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60);
        assert_eq!(parse_retry_after("7", now), Some(Duration::from_secs(7)));
        assert_eq!(parse_retry_after("Thu, 01 Jan 1970 00:01:30 GMT", now), Some(Duration::from_secs(30)));
        assert_eq!(parse_retry_after("Thu, 01 Jan 1970 00:00:30 GMT", now), Some(Duration::ZERO));
        assert_eq!(parse_retry_after("soon", now), None);
    }
}
