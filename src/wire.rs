//! Connections as every port and every client of Quorate needs them: dialled within a bound, and with certificates that are
//! read anew when their files change. It knows nothing of what is spoken over them.

pub mod accept;
pub mod certificates;
pub mod dial;
pub mod http;
pub mod metrics;
pub mod pem;

pub use self::{
    accept::{Current, Secured},
    certificates::{Files, Pems},
};
