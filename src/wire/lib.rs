//! Network utilities shared by Quorate's listeners and clients: resolving names, connecting with timeouts,
//! TLS with certificates that are reloaded when their files change, outgoing HTTP requests, text files, and the
//! encoding of metrics.

pub mod accept;
pub mod certificates;
pub mod client_tls;
pub mod crypto;
pub mod dial;
pub mod http;
pub mod metrics;
pub mod pem;
pub mod private_file;
pub mod resolver;
pub mod server_certificates;
pub mod text_file;

pub use self::{
    accept::{ReloadableTls, TlsIncoming},
    certificates::{CertificateFiles, Pems},
};
