//! Slows a writer down while the machine is overloaded.
//!
//! All servers share the cores. When those are saturated, a MySQL replica applies more slowly than its primary
//! commits, never catches up, and no switchover can succeed.

use std::time::Duration;

/// A write that takes longer than this has waited for the CPU.
const SLOW_WRITE: Duration = Duration::from_millis(4);
/// The pause after a slow write, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 4;
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// The duration of one writer's previous write.
#[derive(Default)]
pub struct Backpressure(Duration);

impl Backpressure {
    /// Pauses if this write and the previous one were both slow. A single slow write may have met a switchover.
    pub async fn after_write(&mut self, took: Duration) {
        let sustained = took.min(std::mem::replace(&mut self.0, took));
        if sustained > SLOW_WRITE {
            tokio::time::sleep((sustained * PAUSE_FACTOR).min(LONGEST_PAUSE)).await;
        }
    }
}
