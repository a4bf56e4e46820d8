//! TLS for sessions: the client configuration, and the verification of servers' certificates.

use std::{
    fmt,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
        client::{
            Resumption,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
            verify_server_cert_signed_by_trust_anchor, verify_server_name,
        },
        crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
        server::ParsedCertificate,
    },
};

use super::{Resource, SessionError, Tls, socket::Socket, transport::stream_error};
use crate::{model::address::Address, wire::pem};

/// The number of configurations that are cached. A node uses two, and new ones after a renewal.
const CACHED_MAX: usize = 4;
/// The name that is sent to a server whose name is not verified.
const ANY_NAME: &str = "unverified.invalid";

/// How much of a server's certificate is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verification {
    Nothing,
    Authority,
    AuthorityAndName,
}

/// Everything that a client configuration is built from. The files' contents are in PEM.
#[derive(PartialEq, Eq)]
struct Material {
    verification: Verification,
    ca: Option<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// The TLS settings for one login.
pub(super) struct TlsClient {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl TlsClient {
    /// Reads the settings. With [`Tls::Off`], the client encrypts but verifies nothing. The files are read
    /// again for each login, so that renewed certificates take effect.
    pub(super) async fn new(address: &Address, tls: &Tls) -> Result<Self, SessionError> {
        let mut material = Material { verification: Verification::Nothing, ca: None, identity: None };
        let mut name = ANY_NAME;
        if let Tls::Required { ca, identity, host_name, check_name } = tls {
            material.verification = Verification::Authority;
            if *check_name {
                material.verification = Verification::AuthorityAndName;
                name = host_name.as_ref().unwrap_or(&address.host);
            }
            if let Some(ca) = ca {
                material.ca = Some(read_pem(ca, "CERTIFICATE").await?);
            }
            if let Some((cert, key)) = identity {
                let cert = read_pem(cert, "CERTIFICATE").await?;
                material.identity = Some((cert, read_pem(key, "PRIVATE KEY").await?));
            }
        }
        let name = ServerName::try_from(name.to_owned()).map_err(tls_error)?;
        Ok(Self { config: material.cached_config()?, name })
    }

    pub(super) async fn handshake(self, socket: Socket) -> Result<TlsStream<Socket>, SessionError> {
        TlsConnector::from(self.config).connect(self.name, socket).await.map_err(|error| stream_error(&error))
    }
}

impl Material {
    /// Returns the configuration, which all sessions with the same material share.
    fn cached_config(self) -> Result<Arc<ClientConfig>, SessionError> {
        static CACHE: Mutex<Vec<(Material, Arc<ClientConfig>)>> = Mutex::new(Vec::new());
        let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, config)) = cache.iter().find(|(material, _)| *material == self) {
            return Ok(config.clone());
        }
        let config = Arc::new(self.config()?);
        cache.truncate(CACHED_MAX - 1);
        cache.insert(0, (self, config.clone()));
        Ok(config)
    }

    fn config(&self) -> Result<ClientConfig, SessionError> {
        let mut roots = RootCertStore::empty();
        match &self.ca {
            Some(ca) => certificates(ca)?.into_iter().try_for_each(|ca| roots.add(ca)).map_err(tls_error)?,
            None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
        }
        let provider = Arc::new(ring::default_provider());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { verification: self.verification, roots, algorithms };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.identity {
            Some((cert, key)) => {
                let key = PrivateKeyDer::from_pem_slice(key).map_err(tls_error)?;
                builder.with_client_auth_cert(certificates(cert)?, key).map_err(tls_error)?
            }
            None => builder.with_no_client_auth(),
        };
        // Servers share a configuration and often a name, and each login must verify its own server.
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, SessionError> {
    CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().map_err(tls_error)
}

fn tls_error(why: impl fmt::Display) -> SessionError {
    SessionError::Tls(why.to_string())
}

/// Reads a PEM file that must contain a block of type `what`. An error names the file.
async fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, SessionError> {
    let named = |why: &dyn fmt::Display| SessionError::Tls(format!("{}: {why}", path.display()));
    let pem = match tokio::fs::read(path).await {
        Ok(bytes) => pem::normalize(bytes),
        Err(error) => {
            return Err(Resource::lacking_in(&error).map_or_else(|| named(&error), Resource::ran_out));
        }
    };
    match String::from_utf8_lossy(&pem).contains(&format!("{what}-----")) {
        true => Ok(pem),
        false => Err(named(&format!("the file has no PEM `{what}` block"))),
    }
}

/// Verifies certificates with rustls's own checks, as far as [`Verification`] demands.
#[derive(Debug)]
struct Verifier {
    verification: Verification,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verification != Verification::Nothing {
            let certificate = ParsedCertificate::try_from(end_entity)?;
            let (roots, algorithms) = (&self.roots, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&certificate, roots, intermediates, now, algorithms)?;
            if self.verification == Verification::AuthorityAndName {
                verify_server_name(&certificate, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
