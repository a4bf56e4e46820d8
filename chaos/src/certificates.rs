//! TLS certificates for a run: one CA per harness process, and a certificate for each node and for the CLI.

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256,
};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

static ISSUER: LazyLock<Option<CertifiedIssuer<'static, KeyPair>>> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).ok()?).ok()
});

/// The PEM files of one certificate.
#[derive(Clone, Debug)]
pub struct CertFiles {
    /// The CA certificate.
    pub ca: PathBuf,
    pub cert: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// Writes `NAME-ca.pem`, `NAME.pem` and `NAME.key` into `dir`, with `known_as` as the subject alternative
/// names.
pub fn issue(dir: &Path, name: &str, known_as: &[String]) -> Result<CertFiles> {
    let issuer = ISSUER.as_ref().context("could not create the CA")?;
    let mut params = CertificateParams::new(known_as)?;
    // OpenSSL treats a certificate with the same name as its issuer as self-signed.
    params.distinguished_name.push(DnType::CommonName, name);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let cert = params.signed_by(&key, issuer)?;
    let file = |end: &str| dir.join(format!("{name}{end}"));
    let files = CertFiles { ca: file("-ca.pem"), cert: file(".pem"), key: file(".key") };
    for (path, text) in
        [(&files.ca, issuer.pem()), (&files.cert, cert.pem()), (&files.key, key.serialize_pem())]
    {
        std::fs::write(path, text).with_context(|| path.display().to_string())?;
    }
    Ok(files)
}

/// Returns the CA's certificate.
pub fn ca_pem() -> Result<String> {
    Ok(ISSUER.as_ref().context("could not create the CA")?.pem())
}

/// Returns the `[tls]` section of a node's configuration file, with certificates for both ports.
pub fn section(dir: &Path, id: u64, group: &str, ip: IpAddr) -> Result<String> {
    let mut lines = String::new();
    for (port, name) in [("node", format!("node-{id}.{group}.quorate")), ("client", ip.to_string())] {
        let CertFiles { ca, cert, key } = issue(dir, port, &[name])?;
        for (what, path) in [("ca", ca), ("cert", cert), ("key", key)] {
            lines += &format!("{port}_{what} = \"{}\"\n", path.display());
        }
    }
    Ok(lines)
}
