//! P10: log time measures elapsed time. It never goes backwards and never gains on simulated time by more
//! than the clock drift. A cooldown can therefore last longer than stated but never shorter, however a wall
//! clock jumps.

use super::Check;
use crate::{raft::EntryPayload, trace::Event, world::World};

/// Allowance for clocks that run 5 % fast, and for message delay.
const SLACK_PERCENT: u64 = 6;
const SLACK_MS: u64 = 200;

#[derive(Default)]
pub struct LogTime {
    /// The latest log time.
    log_ms: u64,
    /// The simulated time and the log time of the first command, from which both are measured.
    baseline: Option<(u64, u64)>,
}

impl Check for LogTime {
    fn id(&self) -> &'static str {
        "P10 log time is elapsed time"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        let Event::Committed { entry, .. } = event else { return Ok(()) };
        let EntryPayload::Command(command) = &entry.payload else { return Ok(()) };
        let log_ms = world.group.state.log_time_ms;
        if log_ms < self.log_ms {
            return Err(format!("log time goes back from {} to {log_ms}", self.log_ms));
        }
        self.log_ms = log_ms;
        // The first command got its timestamp when it was proposed, however late it is committed.
        let stamped =
            || world.proposed.get(&(command.node, command.term, command.at_ms)).copied().unwrap_or(at);
        let (first_at, first_log) = *self.baseline.get_or_insert_with(|| (stamped(), log_ms));
        let allowed = (at - first_at) * (100 + SLACK_PERCENT) / 100 + SLACK_MS;
        if log_ms - first_log > allowed {
            let advanced = log_ms - first_log;
            return Err(format!(
                "log time advanced by {advanced} ms in {} ms of simulated time",
                at - first_at
            ));
        }
        Ok(())
    }
}
