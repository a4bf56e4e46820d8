//! Tests certificate verification for TLS logins, and the errors when it fails.

use std::{fs, path::PathBuf};

use quorate_probe::read_once;
use quorate_session::{Account, ReadError, SessionError, Tls};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd,
};

use super::*;
use crate::servers::my_cnf::because;

on_both! {
    certificates_are_verified_and_each_failure_is_named,
}

/// A CA and a directory with the certificates that it issued.
struct Authority {
    dir: tempfile::TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
        Self { dir, issuer }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    /// Writes `NAME.pem` and `NAME.key`.
    fn sign(&self, name: &str, address: [u8; 4], until_year: i32) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![SanType::IpAddress(address.into())];
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(until_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{name}.pem")), cert.pem()).unwrap();
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    fn server_options(&self, name: &str) -> Vec<String> {
        vec![
            format!("--ssl-ca={}", self.path("ca.pem").display()),
            format!("--ssl-cert={}", self.path(&format!("{name}.pem")).display()),
            format!("--ssl-key={}", self.path(&format!("{name}.key")).display()),
        ]
    }
}

struct TlsSettings {
    ca: PathBuf,
    identity: Option<(PathBuf, PathBuf)>,
    check_name: bool,
    host_name: Option<&'static str>,
}

async fn login(server: &Server, settings: &TlsSettings) -> Result<(), SessionError> {
    let tls = Tls::Required {
        ca: Some(settings.ca.clone()),
        identity: settings.identity.clone(),
        host_name: settings.host_name.map(str::to_owned),
        check_name: settings.check_name,
    };
    let account = Account { tls, ..account() };
    match read_once(&server.address(), &account, 9, false, WAIT_TIMEOUT).await {
        Ok(_) => Ok(()),
        Err(ReadError::Session(error)) => {
            eprintln!("{error}");
            assert!(!format!("{error:?}").contains("canary"));
            Err(error)
        }
        Err(error) => panic!("{error}"),
    }
}

/// The certificates that MySQL generates automatically contain no host names.
#[tokio::test(flavor = "multi_thread")]
async fn the_certificate_a_mysql_makes_for_itself_is_checked_against_its_authority() {
    let Some(install) = Install::find(Flavor::MySql) else { return };
    if install.has_old_tls() {
        return eprintln!("skipped: MySQL before 5.7.28 does not generate certificates");
    }
    let _turn = one_at_a_time().await;
    let server = Server::start(&install, 1, &[]).await;
    let settings =
        TlsSettings { ca: server.data().join("ca.pem"), identity: None, check_name: false, host_name: None };
    login(&server, &settings).await.expect("only the CA is checked");
    login(&server, &TlsSettings { check_name: true, ..settings }).await.expect_err("no host name matches");
}

async fn start(install: &Install, options: &[String]) -> Server {
    Server::start(install, 1, &because("the test is about these TLS settings", options)).await
}

/// Checks the errors for a server without TLS 1.2, when the node requires TLS and when the server does.
async fn an_old_tls_version_is_named(install: Install) {
    let files = Authority::new("ours");
    live::rsa::write_certificates(files.dir.path());
    let server = start(&install, &files.server_options("server")).await;
    let settings =
        TlsSettings { ca: files.path("ca.pem"), identity: None, check_name: false, host_name: None };
    let error = login(&server, &settings).await.expect_err("no common TLS version");
    assert!(error.to_string().contains("only TLS 1.0 and 1.1"), "{error}");
    server.sql("SET GLOBAL require_secure_transport=ON").await;
    let error = read_once(&server.address(), &account(), 9, false, WAIT_TIMEOUT).await.expect_err("no login");
    assert!(error.to_string().contains("only TLS 1.0 and 1.1"), "{error}");
}

async fn certificates_are_verified_and_each_failure_is_named(install: Install) {
    if install.has_old_tls() {
        eprintln!("skipped: MySQL before 5.7.28 has no TLS 1.2; only the error that says so is tested");
        return an_old_tls_version_is_named(install).await;
    }
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    ours.sign("server", [127, 0, 0, 1], 2100);
    ours.sign("elsewhere", [127, 0, 0, 9], 2100);
    ours.sign("expired", [127, 0, 0, 1], 2001);
    ours.sign("client", [127, 0, 0, 1], 2100);
    let plain = || TlsSettings { ca: ours.path("ca.pem"), identity: None, check_name: true, host_name: None };
    let is_tls = |result: Result<(), SessionError>, word: &str| match result {
        Err(SessionError::Tls(text)) => assert!(text.contains(word), "{word} is not in: {text}"),
        other => panic!("{other:?}"),
    };

    let server = start(&install, &ours.server_options("server")).await;
    login(&server, &plain()).await.expect("the CA and the name match");
    is_tls(login(&server, &TlsSettings { ca: theirs.path("ca.pem"), ..plain() }).await, "UnknownIssuer");
    is_tls(
        login(&server, &TlsSettings { host_name: Some("db.example.com"), ..plain() }).await,
        "not valid for name",
    );
    is_tls(login(&server, &TlsSettings { ca: ours.path("no-such.pem"), ..plain() }).await, "no-such.pem");
    is_tls(login(&server, &TlsSettings { ca: ours.path("server.key"), ..plain() }).await, "server.key");
    server.sql("ALTER USER 'quorate'@'%' REQUIRE X509").await;
    let denied = login(&server, &plain()).await.expect_err("no client certificate");
    assert!(matches!(denied, SessionError::AccessDenied { .. }), "{denied:?}");
    let identity = Some((ours.path("client.pem"), ours.path("client.key")));
    login(&server, &TlsSettings { identity, ..plain() }).await.expect("with a client certificate");
    drop(server);

    let server = start(&install, &ours.server_options("elsewhere")).await;
    is_tls(login(&server, &plain()).await, "not valid for name");
    login(&server, &TlsSettings { check_name: false, ..plain() }).await.expect("only the CA is checked");
    let settings = TlsSettings { ca: theirs.path("ca.pem"), check_name: false, ..plain() };
    is_tls(login(&server, &settings).await, "UnknownIssuer");
    drop(server);

    let server = start(&install, &ours.server_options("expired")).await;
    for check_name in [true, false] {
        is_tls(login(&server, &TlsSettings { check_name, ..plain() }).await, "expired");
    }
    drop(server);

    let server = start(&install, &[install.without_tls().to_owned()]).await;
    assert_eq!(login(&server, &plain()).await, Err(SessionError::NoTls));
}
