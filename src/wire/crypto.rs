//! The cryptography behind TLS.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// Returns the provider for every listener and client.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but is the only provider that deny.toml allows"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
