//! The asynchronous functions that the program calls, as boxed futures.
//!
//! A future's code is generated in the crate that polls it. Without the boxes, `main.rs` would compile most of this crate
//! again after every commit.

use std::{ffi::OsString, process::ExitCode};

use futures::future::LocalBoxFuture;

use crate::args::Cli;

pub fn client(cli: Cli) -> LocalBoxFuture<'static, ExitCode> {
    Box::pin(crate::run(cli))
}

pub fn orchestrator_client(arguments: Vec<OsString>) -> LocalBoxFuture<'static, ExitCode> {
    Box::pin(crate::orchestrator::run(arguments.into_iter()))
}
