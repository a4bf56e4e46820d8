//! Mutual TLS on the node port: each end proves its node id and group.
//!
//! A node's certificate has the DNS name `node-ID.GROUP.quorate`. The client checks that name in the server's
//! certificate, as TLS normally does. The server checks the client's certificate against the node id that
//! each call claims.

use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::SystemTime;

use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use tokio_rustls::rustls::ServerConfig;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use super::error::OpenError;
use super::options::{NodeTls, Options};
use quorate_wire::{Pems, ReloadableTls, certificates, pem};

/// The certificates of the node port, as they were last read.
#[derive(Clone)]
pub struct Tls {
    files: NodeTls,
    name: String,
    loaded: Arc<RwLock<LoadedCertificates>>,
    listener: ReloadableTls,
}

struct LoadedCertificates {
    ca: Vec<u8>,
    pems: Pems,
    expires: SystemTime,
}

/// Returns the DNS name that the certificate of node `node_id` of `group` must have.
pub fn certificate_name(node_id: u64, group: &str) -> String {
    format!("node-{node_id}.{group}.quorate")
}

impl Tls {
    /// Reads the files and makes the checks that a peer would make later: the certificate names this node,
    /// was issued by the CA, is currently valid as both server and client, and matches the key.
    pub fn read(options: &Options, files: &NodeTls) -> Result<Self, OpenError> {
        let name = certificate_name(options.node_id, &options.group);
        let (loaded, listener) = load(files, &name)?;
        let (files, loaded, current) =
            (files.clone(), Arc::new(RwLock::new(loaded)), ReloadableTls::new(listener));
        Ok(Tls { files, name, loaded, listener: current })
    }

    /// Reloads the files and returns whether they changed. If the new files fail a check, the old
    /// certificates stay in use.
    pub fn renew(&self) -> Result<bool, OpenError> {
        let pems = read_pems(&self.files)?;
        if self.loaded().pems == pems {
            return Ok(false);
        }
        let (loaded, listener) = load(&self.files, &self.name)?;
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        self.listener.replace(listener);
        Ok(true)
    }

    fn loaded(&self) -> RwLockReadGuard<'_, LoadedCertificates> {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the earliest expiry in this node's certificate chain.
    pub fn expires(&self) -> SystemTime {
        self.loaded().expires
    }

    /// Returns the configuration for connecting to `node_id`.
    pub fn client(&self, node_id: u64, group: &str) -> ClientTlsConfig {
        let loaded = self.loaded();
        ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&loaded.ca))
            .identity(Identity::from_pem(&loaded.pems.cert, &loaded.pems.key))
            .domain_name(certificate_name(node_id, group))
    }

    /// Returns the configuration for the node port's listener, which requires a client certificate from the
    /// CA.
    pub fn server(&self) -> ReloadableTls {
        self.listener.clone()
    }
}

fn read_pems(files: &NodeTls) -> Result<Pems, OpenError> {
    Ok(Pems {
        ca: Some(read(&files.ca)?),
        cert: certificates::ordered(read(&files.cert)?),
        key: read(&files.key)?,
    })
}

fn load(files: &NodeTls, name: &str) -> Result<(LoadedCertificates, Arc<ServerConfig>), OpenError> {
    let pems = read_pems(files)?;
    let ca = pems.ca.clone().unwrap_or_default();
    let expires = check(files, &ca, &pems.cert, name)?;
    let listener = pems.listener().map_err(|error| {
        file_error(&files.key, &format!("cannot be used with {}: {error}", files.cert.display()))
    })?;
    Ok((LoadedCertificates { ca, pems, expires }, listener))
}

/// Returns whether a certificate names node `node_id` of `group`. The handshake has already verified its
/// chain.
pub(crate) fn certifies(certificate: &CertificateDer<'_>, node_id: u64, group: &str) -> bool {
    EndEntityCert::try_from(certificate)
        .is_ok_and(|certificate| is_named(&certificate, &certificate_name(node_id, group)))
}

/// Returns whether the certificate has exactly this name. A wildcard does not match, because it would be
/// valid for every node.
fn is_named(certificate: &EndEntityCert<'_>, name: &str) -> bool {
    certificate.valid_dns_names().any(|valid| valid.eq_ignore_ascii_case(name))
}

/// Verifies this node's certificate and returns the earliest expiry in its chain.
fn check(files: &NodeTls, ca: &[u8], cert: &[u8], name: &str) -> Result<SystemTime, OpenError> {
    let authorities = chain_of(&files.ca, ca)?;
    let anchors: Result<Vec<TrustAnchor<'_>>, _> = authorities.iter().map(anchor_from_trusted_cert).collect();
    let anchors =
        anchors.map_err(|error| file_error(&files.ca, &format!("is not a valid CA certificate: {error}")))?;
    let chain = chain_of(&files.cert, cert)?;
    let (leaf, intermediates) =
        chain.split_first().ok_or_else(|| file_error(&files.cert, "contains no certificate"))?;
    let leaf = EndEntityCert::try_from(leaf)
        .map_err(|error| file_error(&files.cert, &format!("cannot be read: {error}")))?;
    if !is_named(&leaf, name) {
        let names: Vec<&str> = leaf.valid_dns_names().collect();
        return Err(file_error(
            &files.cert,
            &format!("was issued for {}, but this node needs a certificate for {name}", names.join(", ")),
        ));
    }
    let verify = |usage: KeyUsage, time: UnixTime| {
        leaf.verify_for_usage(ALL_VERIFICATION_ALGS, &anchors, intermediates, time, usage, None, None)
            .map(drop)
    };
    for (usage, role) in [(KeyUsage::server_auth(), "server"), (KeyUsage::client_auth(), "client")] {
        verify(usage, UnixTime::now()).map_err(|error| {
            file_error(
                &files.cert,
                &format!(
                    "is not valid as a {role} certificate under the CA {}: {}",
                    files.ca.display(),
                    describe_error(&error)
                ),
            )
        })?;
    }
    let expiry = certificates::earliest_expiry(&chain);
    expiry.ok_or_else(|| file_error(&files.cert, "contains a certificate whose expiry date cannot be read"))
}

fn describe_error(error: &webpki::Error) -> String {
    let days = |from: &UnixTime, to: &UnixTime| to.as_secs().saturating_sub(from.as_secs()) / 86_400;
    match error {
        webpki::Error::CertExpired { time, not_after } => {
            format!("it expired {} days ago; renew it", days(not_after, time))
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            format!("it becomes valid in {} days; check this machine's clock", days(time, not_before))
        }
        // The second error means that the issuer has the CA's name but a different key.
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
            "it was issued by a different CA".to_owned()
        }
        other => other.to_string(),
    }
}

fn chain_of(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, OpenError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| file_error(file, &format!("is not a valid PEM file: {error}")))?;
    if found.is_empty() { Err(file_error(file, "contains no certificate")) } else { Ok(found) }
}

fn read(file: &Path) -> Result<Vec<u8>, OpenError> {
    pem::read(file)
        .map(String::into_bytes)
        .map_err(|error| file_error(file, &format!("cannot be read: {error}")))
}

fn file_error(file: &Path, what: &str) -> OpenError {
    OpenError::Tls { what: format!("{} {what}", file.display()) }
}
