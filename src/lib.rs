//! Quorate: a failover cluster for MySQL and MariaDB replication.
#![forbid(unsafe_code)]

pub mod api;
pub mod authorization;
pub mod cli;
mod compat;
pub mod config;
pub mod daemon;
pub mod executor;
pub mod import;
pub mod orchestrator;
pub mod probe;
pub mod proxy;
pub mod publish;
pub mod raft;
pub mod session;
pub mod web;
pub mod wire;

pub use quorate_core::{self as core, mutant};
pub use quorate_model as model;
pub use quorate_proto as proto;

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{authorization as rights, daemon as server, mutant as mistake};
