//! TLS for sessions: reads the configured files, and performs the handshake.

use std::{
    fmt,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use rustls_pki_types::ServerName;
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::ClientConfig};

use super::{Resource, SessionError, Tls, socket::Socket, transport::stream_error};
use quorate_model::address::Address;
use quorate_wire::{
    certificates::{earliest_expiry, root_of},
    client_tls::{ANY_NAME, Material, Verification},
    pem, server_certificates,
};

/// The number of configurations that are cached. A node uses one for each CA, and new ones after a renewal.
const CACHED_MAX: usize = 64;

/// The TLS settings for one login.
pub(super) struct TlsClient {
    address: Address,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    verifies: bool,
}

/// What a handshake has shown of the server.
pub(super) struct Peer {
    /// The root of its chain, if it has sent that.
    pub(super) root: Option<Vec<u8>>,
}

impl TlsClient {
    /// Reads the settings. Unless TLS is required, the client encrypts but verifies nothing. The files are read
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
        let verifies = material.verification != Verification::Nothing;
        Ok(Self { address: address.clone(), config: cached_config(material)?, name, verifies })
    }

    pub(super) async fn handshake(self, socket: Socket) -> Result<(TlsStream<Socket>, Peer), SessionError> {
        let stream = TlsConnector::from(self.config)
            .connect(self.name, socket)
            .await
            .map_err(|error| stream_error(&error))?;
        let chain = stream.get_ref().1.peer_certificates().filter(|_| self.verifies);
        if let Some(expiry) = chain.and_then(earliest_expiry) {
            server_certificates::record(self.address.to_string(), expiry);
        }
        let peer = Peer { root: chain.and_then(root_of) };
        Ok((stream, peer))
    }
}

/// Returns the configuration, which all sessions with the same material share.
fn cached_config(material: Material) -> Result<Arc<ClientConfig>, SessionError> {
    static CACHE: Mutex<Vec<(Material, Arc<ClientConfig>)>> = Mutex::new(Vec::new());
    let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((_, config)) = cache.iter().find(|(cached, _)| *cached == material) {
        return Ok(config.clone());
    }
    let config = Arc::new(material.config().map_err(tls_error)?);
    cache.truncate(CACHED_MAX - 1);
    cache.insert(0, (material, config.clone()));
    Ok(config)
}

fn tls_error(why: impl fmt::Display) -> SessionError {
    SessionError::Tls(why.to_string())
}

/// Reads a PEM file that must contain a block of type `what`. An error names the file.
async fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, SessionError> {
    let named = |why: &dyn fmt::Display| SessionError::Tls(format!("{}: {why}", path.display()));
    let file = path.to_owned();
    let text = async { tokio::task::spawn_blocking(move || pem::read(&file)).await? };
    let text = text
        .await
        .map_err(|error| Resource::lacking_in(&error).map_or_else(|| named(&error), Resource::ran_out))?;
    match text.contains(&format!("{what}-----")) {
        true => Ok(text.into_bytes()),
        false => Err(named(&format!("the file has no PEM `{what}` block"))),
    }
}
