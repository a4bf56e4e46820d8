//! Quorate: a failover cluster for MySQL and MariaDB replication.
//!
//! **New programs use the gRPC API, whose messages and clients are in [`proto`].** The other modules keep programs
//! compiling that were written against a release. They gain no items.
#![forbid(unsafe_code)]

pub mod api;
pub mod authorization;
pub mod cli;
pub mod config;
pub mod daemon;
pub mod executor;
pub mod import;
pub mod mutant;
pub mod orchestrator;
pub mod probe;
pub mod proxy;
pub mod publish;
pub mod raft;
pub mod session;
mod twins;
pub mod web;
pub mod wire;

pub use quorate_proto as proto;
pub use released_core as core;
pub use released_model as model;

#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{authorization as rights, daemon as server, mutant as mistake};
