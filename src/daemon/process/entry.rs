//! The asynchronous functions that the program calls, as boxed futures.
//!
//! A future's code is generated in the crate that polls it. Without the boxes, `main.rs` would compile most of this crate
//! again after every commit.

use std::path::Path;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use quorate_config::Config;

use super::{
    disaster_recovery::{self, RecoveredGroup},
    node,
};

pub fn serve(config: Config, observe_only: bool) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(node::run(config, observe_only))
}

pub fn restore<'a>(config: &'a Config, backup: &'a Path) -> LocalBoxFuture<'a, Result<RecoveredGroup>> {
    Box::pin(disaster_recovery::restore(config, backup))
}

pub fn rebuild(config: &Config) -> LocalBoxFuture<'_, Result<RecoveredGroup>> {
    Box::pin(disaster_recovery::rebuild(config))
}
