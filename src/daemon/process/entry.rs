//! The asynchronous functions that the program calls, as boxed futures.
//!
//! A future's code is generated in the crate that polls it. Without the boxes, `main.rs` would compile most of this crate
//! again after every commit.

use std::path::Path;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use quorate_config::Config;
use quorate_core::migrate::Obstacle;

use super::{
    disaster_recovery::{self, RecoveredGroup},
    node, old_group,
};

pub fn serve(config: Config, observe_only: bool) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(node::run(config, observe_only))
}

/// Returns why this release would not work in the node's group, as far as the node's own files show that.
pub fn check_group(config: &Config) -> LocalBoxFuture<'_, std::io::Result<Option<Obstacle>>> {
    Box::pin(old_group::check(config))
}

pub fn restore<'a>(config: &'a Config, backup: &'a Path) -> LocalBoxFuture<'a, Result<RecoveredGroup>> {
    Box::pin(disaster_recovery::restore(config, backup))
}

pub fn rebuild(config: &Config) -> LocalBoxFuture<'_, Result<RecoveredGroup>> {
    Box::pin(disaster_recovery::rebuild(config))
}
