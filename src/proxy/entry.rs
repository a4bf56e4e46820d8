//! The asynchronous function that the program calls, as a boxed future.
//!
//! A future's code is generated in the crate that polls it. Without the box, `main.rs` would compile most of this crate
//! again after every commit.

use std::path::PathBuf;

use anyhow::Result;
use futures::future::LocalBoxFuture;

use crate::{Nodes, Options};

pub fn run(
    options: Options,
    nodes: &dyn Fn() -> Result<Nodes>,
    certificate: Option<PathBuf>,
) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(crate::run(options, nodes, certificate))
}
