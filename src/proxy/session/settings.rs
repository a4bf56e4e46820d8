//! What the sessions of one listener share: the passwords, the TLS settings and the counters.

use std::{
    collections::HashMap,
    fmt, io,
    path::Path,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use rustls_pki_types::ServerName;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{findings::SharedFindings, ids::Ids, pacing::Pacing};
use crate::{
    protocol::{Reason, snapshot::Dialect},
    spec::{ServerVerification, SessionSpec, TlsSpec},
};
use quorate_model::address::Address;
use quorate_wire::{
    certificates::{self, CertificateFiles, Pems},
    client_tls::{ANY_NAME, Material, Verification},
    pem, text_file,
};

/// The minimum interval between a listener's warnings about sessions, which often fail together.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

/// The contents of a listener's files. They are read again on SIGHUP.
pub struct Settings {
    passwords: HashMap<Vec<u8>, Arc<str>>,
    pub tls: Tls,
    allows_any_version: bool,
}

/// The TLS configuration of both sides of a session.
pub struct Tls {
    pub for_clients: TlsAcceptor,
    pub for_servers: ServerTls,
    /// When the configured certificate expires.
    pub expiry: Option<std::time::SystemTime>,
}

/// The TLS configuration towards servers.
pub struct ServerTls {
    pub connector: TlsConnector,
    verification: Verification,
}

impl ServerTls {
    pub fn load(spec: &ServerVerification) -> anyhow::Result<Self> {
        let (verification, ca) = match spec {
            ServerVerification::None => (Verification::Nothing, None),
            ServerVerification::Ca { file, check_name } => {
                let text = pem::read(file).with_context(|| format!("cannot read {}", file.display()))?;
                let chain = certificates::chain(text.as_bytes())
                    .map_err(|error| anyhow!("{}: {error}", file.display()))?;
                ensure!(!chain.is_empty(), "{} has no PEM certificate", file.display());
                (
                    if *check_name { Verification::AuthorityAndName } else { Verification::Authority },
                    Some(text.into_bytes()),
                )
            }
        };
        let config =
            Material { verification, ca, identity: None }.config().context("cannot use `server-ca`")?;
        Ok(Self { connector: Arc::new(config).into(), verification })
    }

    /// Returns the name that the server's certificate must have.
    pub fn server_name(&self, server: &Address) -> io::Result<ServerName<'static>> {
        let name = if self.verification == Verification::AuthorityAndName { &server.host } else { ANY_NAME };
        ServerName::try_from(name.to_owned()).map_err(io::Error::other)
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}

impl Settings {
    pub fn load(spec: &SessionSpec) -> anyhow::Result<Self> {
        let (tls, allows_any_version) = (load_tls(&spec.tls)?, spec.allows_any_version);
        Ok(Self { passwords: load_passwords(&spec.passwords)?, tls, allows_any_version })
    }

    pub(crate) fn check_version(&self, dialect: Dialect) -> Result<(), &'static str> {
        (self.allows_any_version || dialect.is_covered()).then_some(()).ok_or(
            "the server's version may have session state that this proxy does not know; upgrade the proxy, or add \
             the listener option any-version",
        )
    }

    pub fn password(&self, user: &[u8]) -> Option<Arc<str>> {
        self.passwords.get(user).cloned()
    }
}

fn load_tls(spec: &TlsSpec) -> anyhow::Result<Tls> {
    let config = match &spec.certificate {
        Some((cert, key)) => {
            let files = CertificateFiles { ca: None, cert: cert.clone(), key: key.clone() };
            files.read()?.listener().map_err(|error| {
                anyhow!(
                    "cannot use the certificate {} with the key {}: {error}",
                    cert.display(),
                    key.display()
                )
            })?
        }
        // MySQL does the same, and its default authentication needs TLS for an account's first login.
        None => {
            let own = rcgen::generate_simple_self_signed(["quorate-proxy".to_owned()])?;
            let pems =
                Pems { ca: None, cert: own.cert.pem().into(), key: own.signing_key.serialize_pem().into() };
            pems.server_config()?
        }
    };
    let mut config = Arc::unwrap_or_clone(config);
    config.alpn_protocols.clear();
    let expiry = spec.certificate.as_ref().and_then(|(cert, _)| certificates::expiry_of_file(cert));
    Ok(Tls { expiry, for_clients: Arc::new(config).into(), for_servers: ServerTls::load(&spec.server)? })
}

fn load_passwords(file: &Path) -> anyhow::Result<HashMap<Vec<u8>, Arc<str>>> {
    let name = file.display();
    let text = text_file::read(file).with_context(|| format!("cannot read {name}"))?;
    parse_passwords(&text).map_err(|error| anyhow!("{name}: {error}"))
}

/// Parses lines of `USER:PASSWORD`. An error never quotes the text, which may be a password.
fn parse_passwords(text: &str) -> anyhow::Result<HashMap<Vec<u8>, Arc<str>>> {
    let mut passwords = HashMap::new();
    for (index, line) in text.lines().enumerate() {
        let (number, line) = (index + 1, line.trim_start_matches('\u{feff}').trim());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        ensure!(
            !line.contains(|c: char| c.is_control() && c != '\t'),
            "line {number} has a control character"
        );
        let Some((user, password)) = line.split_once(':').filter(|(user, _)| !user.is_empty()) else {
            bail!("line {number} is not USER:PASSWORD");
        };
        let password = password.trim_start();
        let password = password.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(password);
        let earlier = passwords.insert(user.trim_end().into(), password.into());
        ensure!(earlier.is_none(), "line {number} repeats the user of an earlier line");
    }
    ensure!(!passwords.is_empty(), "the file names no user; write one USER:PASSWORD per line");
    Ok(passwords)
}

/// The shared state of a `move-sessions` listener.
#[derive(Debug)]
pub struct Sessions {
    settings: Mutex<Arc<Settings>>,
    pub ids: Arc<Ids>,
    pub findings: SharedFindings,
    pub pacing: Pacing,
    pub moved: AtomicU64,
    /// The closed sessions, in the order of [`Reason::ALL`].
    unmoved: [AtomicU64; Reason::ALL.len()],
    warned_at: Mutex<Option<Instant>>,
}

impl Sessions {
    pub fn new(settings: Settings, ids: Arc<Ids>) -> Self {
        let (findings, pacing, moved, unmoved, warned_at) = Default::default();
        Self { settings: Mutex::new(Arc::new(settings)), ids, findings, pacing, moved, unmoved, warned_at }
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn replace_settings(&self, settings: Settings) {
        *self.settings.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(settings);
        self.findings.on_new_passwords();
    }

    pub(crate) fn count_unmoved(&self, reason: Reason) {
        self.unmoved[reason as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of sessions that were closed for this reason.
    pub fn unmoved(&self, reason: Reason) -> u64 {
        self.unmoved[reason as usize].load(Relaxed)
    }

    /// Returns whether a warning may be logged now.
    pub(crate) fn may_warn(&self) -> bool {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned_at.is_none_or(|then| then.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_read_from_untidy_lines() {
        let passwords = parse_passwords("# shop\n\n app : a:b#c \nblank:\" x \"\nnone:").unwrap();
        let of = |user: &str| &*passwords[user.as_bytes()];
        assert_eq!((of("app"), of("blank"), of("none"), passwords.len()), ("a:b#c", " x ", "", 3));
    }

    #[test]
    fn errors_name_the_line_but_not_its_text() {
        for (text, expected) in [
            ("\nsecret", "line 2 is not USER:PASSWORD"),
            (":secret", "line 1 is not USER:PASSWORD"),
            ("a:secret\na:secret", "line 2 repeats"),
            ("a:sec\0ret", "control character"),
            ("# nothing", "names no user"),
        ] {
            let error = parse_passwords(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
