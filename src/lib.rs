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

/// The asynchronous functions that the binary calls, as boxed futures.
///
/// A future's code is generated in the crate that polls it. Without the boxes, `main.rs` would compile most of the
/// daemon and all subcommands, much of it for a second time, and again after every commit.
#[doc(hidden)]
pub mod entry {
    use std::{
        ffi::OsString,
        path::{Path, PathBuf},
        process::ExitCode,
    };

    use anyhow::Result;
    use futures::future::LocalBoxFuture;

    use crate::{
        cli::{self, Cli},
        config::Config,
        daemon::{self, disaster_recovery::RecoveredGroup},
        proxy,
    };

    pub fn client(cli: Cli) -> LocalBoxFuture<'static, ExitCode> {
        Box::pin(cli::run(cli))
    }

    pub fn orchestrator_client(arguments: Vec<OsString>) -> LocalBoxFuture<'static, ExitCode> {
        Box::pin(cli::orchestrator::run(arguments.into_iter()))
    }

    pub fn serve(config: Config, observe_only: bool) -> LocalBoxFuture<'static, Result<()>> {
        Box::pin(daemon::run(config, observe_only))
    }

    pub fn proxy(
        options: proxy::Options,
        nodes: &dyn Fn() -> Result<proxy::Nodes>,
        certificate: Option<PathBuf>,
    ) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(proxy::run_with_certificate(options, nodes, certificate))
    }

    pub fn restore<'a>(config: &'a Config, backup: &'a Path) -> LocalBoxFuture<'a, Result<RecoveredGroup>> {
        Box::pin(daemon::disaster_recovery::restore(config, backup))
    }

    pub fn rebuild(config: &Config) -> LocalBoxFuture<'_, Result<RecoveredGroup>> {
        Box::pin(daemon::disaster_recovery::rebuild(config))
    }
}

// Released names, kept for compatibility.
#[doc(hidden)]
#[deprecated = "renamed"]
pub use self::{authorization as rights, daemon as server, mutant as mistake};
