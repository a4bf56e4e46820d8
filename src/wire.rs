//! Network utilities shared by Quorate's listeners and clients: resolving names, connecting with timeouts,
//! TLS with certificates that are reloaded when their files change, outgoing HTTP requests, and the encoding
//! of metrics.

pub mod accept;
pub mod certificates;
pub(crate) mod client_tls;
pub mod dial;
pub mod http;
pub mod metrics;
pub mod pem;
pub(crate) mod private_file;
pub(crate) mod resolver;
pub(crate) mod server_certificates;

pub use self::{
    accept::{ReloadableTls, TlsIncoming},
    certificates::{CertificateFiles, Pems},
};

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{CertificateFiles as Files, ReloadableTls as Current, TlsIncoming as Secured};
