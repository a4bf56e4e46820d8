//! Scheduled events follow the primary, once its change is over: off every critical path.

use std::time::Duration;

use super::upkeep::Pass;
use crate::{
    core::{
        operation::warrant::Warrant,
        plan::events::{self, Move},
        replicated::{Change, StepRecord},
        step::{Action, Step},
        structure::Cluster,
    },
    model::server::ServerId,
    server::{driver::Driver, observer::Seen},
};

/// Bound of enabling them all.
const ENABLE: Duration = Duration::from_secs(10);

impl Pass {
    /// Enables them on the new primary, and writes into the record of the recovery which. One that was refused is not tried again:
    /// the record has the statement for a person.
    pub(super) async fn move_events(&self, cluster: &Cluster, seen: &Seen) {
        let said = |server: &ServerId| seen.observations.get(server);
        let wanted = self.tools.read(|state| events::to_move(state, cluster, said));
        let (Some(Move { recovery, events, .. }), Some(primary)) = (wanted, cluster.primary_member()) else {
            return;
        };
        let (tools, primary) = (&self.tools, primary.target());
        let (driver, began_ms) = (Driver::new(tools, self.term, Warrant::Promoted(recovery)), tools.now_ms());
        let step = Step::new(primary.clone(), Action::EnableEvents { events });
        let end = match driver.step(step, ENABLE).await {
            Ok(end) => end,
            Err(why) => return tracing::info!(recovery, %why, "scheduled events are not enabled yet"),
        };
        tracing::info!(recovery, server = %primary.address, %end, "scheduled events");
        let record = StepRecord {
            step: events::STEP.to_owned(),
            server: primary.address.to_string(),
            node: tools.node_id(),
            outcome: end.to_string(),
            at_ms: tools.read(|state| {
                let started = state.recoveries.get(&recovery).map_or(0, |recovery| recovery.started_ms);
                state.log_time_ms.saturating_sub(started)
            }),
            took_ms: tools.now_ms().saturating_sub(began_ms),
        };
        let change = Change::RecordSteps { recovery, steps: vec![record] };
        if let Err(error) = driver.commit(change).await {
            tracing::info!(recovery, %error, "which scheduled events run on the new primary is not recorded yet");
        }
    }
}
