//! The released names of methods of `quorate_probe`. Only that crate can define them, so it compiles this file.

use crate::{Outcome, ProbeSchedule};
use std::time::Duration;
use tokio::time::Instant;

#[doc(hidden)]
impl Outcome {
    #[deprecated = "renamed to `server_responded`"]
    pub fn spoke(&self) -> bool {
        self.server_responded()
    }
}

#[doc(hidden)]
impl ProbeSchedule {
    #[deprecated = "renamed to `redial_interval`"]
    pub fn dial_again(&self, now: Instant) -> Duration {
        self.redial_interval(now)
    }
}
