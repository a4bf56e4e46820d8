//! Tests of the gRPC API, with a real listener in front of a fake backend.

mod confirmation;
mod drain;
mod errors;
mod events;
pub mod fake;
mod forwarding;
mod hostile;
mod mutations;
mod observing;
mod pages;
mod reads;
pub mod tls;
mod wire;
pub mod world;

use quorate_api::error_info;
use tonic::Status;

/// Returns the reason of an error.
fn reason(status: &Status) -> String {
    error_info(status).map(|info| info.reason).unwrap_or_default()
}

/// Returns one metadata value of an error.
fn metadata_value(status: &Status, key: &str) -> String {
    error_info(status).and_then(|info| info.metadata.get(key).cloned()).unwrap_or_default()
}
