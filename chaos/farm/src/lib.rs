//! Simulated MySQL servers, with which `cargo chaos fleet` measures Quorate on fleets that no test machine
//! could run.
//!
//! The servers speak the client protocol on loopback addresses, accept any account, and respond to the
//! statements that Quorate sends to asynchronous MySQL 9.7 clusters. Replication is instant. They say nothing
//! about how real servers behave, only about what a node costs and how it schedules its work.

mod cluster;
pub mod control;
pub mod floor;
pub mod layout;
mod packets;
mod responses;
mod serve;

pub use serve::serve;
