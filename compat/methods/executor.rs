//! The released names of methods of `quorate_executor`. Only that crate can define them, so it compiles this file.

use crate::{ChannelConfig, Executor, Permit, StallDetector};
use quorate_core::{released, step::StepEnd};
use quorate_model::{replication_tls::ReplicationTls, server::ServerId};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

#[doc(hidden)]
impl ChannelConfig {
    #[deprecated = "renamed to `tls_mode_for`"]
    pub fn wish_for(&self, server: &ServerId) -> ReplicationTls {
        self.tls_mode_for(server)
    }
}

#[doc(hidden)]
impl Executor {
    #[deprecated = "renamed to `stall_detector`"]
    pub fn pulse(&self) -> Arc<StallDetector> {
        self.stall_detector()
    }
}

#[doc(hidden)]
impl Permit {
    #[deprecated = "renamed to `is_unexpired`"]
    pub fn holds(&self, now: Instant) -> bool {
        self.is_unexpired(now)
    }
}

#[doc(hidden)]
impl StallDetector {
    #[deprecated = "renamed to `heartbeat`"]
    pub fn beat(&self, stalled: bool) {
        self.heartbeat(stalled)
    }

    #[deprecated = "renamed to `since_heartbeat`"]
    pub fn since_beat(&self) -> Option<Duration> {
        self.since_heartbeat()
    }
}

impl Executor {
    /// Runs one step within `deadline`.
    pub async fn run(&self, permit: &Permit, step: &released::Step, deadline: Duration) -> StepEnd {
        self.execute(permit, &step.clone().into(), deadline).await
    }
}
