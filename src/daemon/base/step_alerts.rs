//! Raises an alert, with the latest cause, for work that keeps failing or waiting.
//! `core::operation::failure_streaks` decides when.

use std::sync::{MutexGuard, PoisonError};

use super::{context::NodeContext, group::SYSTEM_USER};
use quorate_core::{
    operation::failure_streaks::{ALERT_AFTER_MS, Activity, FailureStreaks},
    replicated::{Change, EventKind},
};

/// The number of recent events in which a follower looks for the leader's alert.
const RECENT_EVENTS: usize = 256;

impl NodeContext {
    /// Records an attempt that began at `began_ms` and has just ended. `failure` is the reason why it did not
    /// reach its goal.
    pub(crate) fn record_attempt(&self, activity: Activity, began_ms: u64, failure: Option<&str>) {
        let Some(why) = failure else { return self.streaks().on_success(&activity) };
        // Every node attempts a fence. A follower gives the leader time to report it.
        let is_leader = self.leadership().is_leader;
        let limit_ms = if is_leader { ALERT_AFTER_MS } else { 2 * ALERT_AFTER_MS };
        let due = self.streaks().on_failure(&activity, (began_ms, self.now_ms()), limit_ms);
        let Some(length_ms) = due.filter(|length_ms| is_leader || !self.has_alert(&activity, *length_ms))
        else {
            return;
        };
        let text = format!("cannot {} (tried for {} s): {why}", activity.goal, length_ms / 1_000);
        tracing::warn!(server = activity.server, "{text}");
        let (cluster, server) = (activity.cluster.clone(), activity.server.clone());
        let context = self.clone();
        self.start_on_control_thread(async move {
            let alert = Change::Note { kind: EventKind::Alert, cluster, server, text };
            if context.group.submit(alert, SYSTEM_USER, None).await.is_err() {
                context.streaks().set_reported(&activity, false);
            }
        });
    }

    /// Notes that the caller has raised an alert of its own for the activity's failures.
    pub(crate) fn set_failure_reported(&self, activity: &Activity) {
        self.streaks().set_reported(activity, true);
    }

    /// Returns whether an alert about the activity's server was logged within the last `within_ms`.
    fn has_alert(&self, activity: &Activity, within_ms: u64) -> bool {
        let since_ms = self.ports.host.wall_ms().saturating_sub(within_ms);
        self.read(|state| {
            state.audit.iter().rev().take(RECENT_EVENTS).any(|event| {
                event.kind == EventKind::Alert && event.server == activity.server && event.wall_ms >= since_ms
            })
        })
    }

    fn streaks(&self) -> MutexGuard<'_, FailureStreaks> {
        self.failure_streaks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
