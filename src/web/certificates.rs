//! TLS for the HTTP port, which uses the client port's certificates. Browsers, monitoring systems and load
//! balancers rarely have a client certificate, so one is optional. If one is presented, it must be signed by
//! the client CA.

use std::sync::Arc;

use rustls_pki_types::{PrivateKeyDer, pem::PemObject};
use tokio::task::spawn_blocking;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, server::WebPkiClientVerifier};

use quorate_wire::{CertificateFiles, Pems, ReloadableTls, accept::RELOAD_INTERVAL, certificates::chain};

/// The ALPN identifiers of HTTP/2 and HTTP/1.1.
const ALPN_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Returns the TLS configuration in `files`, and starts a task that reloads it when the files change.
pub(crate) fn reloading_config(files: CertificateFiles) -> anyhow::Result<ReloadableTls> {
    let pems = files.read()?;
    let current = ReloadableTls::new(server_config(&pems).map_err(anyhow::Error::msg)?);
    tokio::spawn(reload_on_change(files, pems, current.clone()));
    Ok(current)
}

async fn reload_on_change(files: CertificateFiles, mut pems: Pems, current: ReloadableTls) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let to_read = files.clone();
        let Ok(read) = spawn_blocking(move || to_read.read()).await else { return };
        // Unusable files are not logged here: the client port reads the same files and reports them.
        if let Ok(read) = read
            && read != pems
            && let Ok(config) = server_config(&read)
        {
            current.replace(config);
            pems = read;
        }
    }
}

fn server_config(pems: &Pems) -> Result<Arc<ServerConfig>, String> {
    let to_text = |error: &dyn std::fmt::Display| error.to_string();
    let provider = quorate_wire::crypto::provider();
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| to_text(&error))?;
    let builder = match &pems.ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(chain(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
            let verifier = verifier.allow_unauthenticated().build().map_err(|error| to_text(&error))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let key = PrivateKeyDer::from_pem_slice(&pems.key).map_err(|error| to_text(&error))?;
    let mut config = builder.with_single_cert(chain(&pems.cert)?, key).map_err(|error| to_text(&error))?;
    config.alpn_protocols = ALPN_PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(Arc::new(config))
}
