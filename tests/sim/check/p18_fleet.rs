//! P18: when many clusters fail at once, the queue and the circuit breaker limit the failovers. Only a datacenter that
//! is really lost is exempt from the breaker. In the end every cluster takes writes on exactly one server.

use quorate_core::{
    plan::admission::PLACE_HELD_MS,
    replicated::{Change, Ending, Phase, RecoveryKind, State},
};

use super::{Check, account::applied_command};
use crate::{trace::Event, world::World};

/// The nodes' clocks drift, and a place is taken a little before the start is stamped.
const MARGIN_MS: u64 = 500;

#[derive(Default)]
pub struct Limits {
    /// Whether the servers of a datacenter have really been lost to their replicas.
    is_datacenter_lost: bool,
    /// The log index of the last acknowledgement, which resets the breaker.
    acknowledged: u64,
}

impl Check for Limits {
    fn id(&self) -> &'static str {
        "P18 the queue and the circuit breaker hold"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        if let Event::Fault { what, .. } = event {
            self.is_datacenter_lost |= what.starts_with("CutDatacenter") || what.starts_with("KillServer");
        }
        let (Some((index, command, id)), state) = (applied_command(event), &world.group.state) else {
            return Ok(());
        };
        match &command.change {
            Change::Acknowledge { .. } => self.acknowledged = index,
            Change::StartRecovery(_) if id == index => return check_queue(state, id),
            Change::RecordOutage { .. } if !self.is_datacenter_lost => {
                return Err("a datacenter that only the nodes cannot reach is exempt from the breaker".into());
            }
            Change::Publish { recovery } if state.outages.is_empty() => {
                return self.check_breaker(state, *recovery);
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        for cluster in world.group.state.clusters.values() {
            for member in cluster.members.values() {
                let no = world.server_at(&member.address).ok_or("a member has no server")?;
                let is_writable = !world.fleet.server(no).switches.read_only;
                let takes_writes = world.clients.last_ack_at(no).is_some_and(|at| at + 10_000 > world.now);
                let is_primary = cluster.primary.as_ref() == Some(&member.server);
                if (is_writable, takes_writes) != (is_primary, is_primary) {
                    return Err(format!(
                        "server {}: primary {is_primary}, writable {is_writable}, takes writes {takes_writes}",
                        no.0
                    ));
                }
            }
        }
        Ok(())
    }
}

impl Limits {
    fn check_breaker(&self, state: &State, id: u64) -> Result<(), String> {
        let started_ms = state.recoveries[&id].started_ms;
        let earlier = state.recoveries.range(self.acknowledged.min(id)..=id).map(|(_, recovery)| recovery);
        let counted = earlier.filter(|recovery| {
            recovery.kind == RecoveryKind::Failover
                && (recovery.id == id || recovery.ending == Some(Ending::Succeeded))
                && recovery.started_ms + state.policy.breaker_window_ms > started_ms
        });
        match (counted.count(), state.policy.breaker_recoveries as usize) {
            (count, limit) if count > limit => {
                Err(format!("{count} failovers in the window of a breaker that allows {limit}"))
            }
            _ => Ok(()),
        }
    }
}

fn check_queue(state: &State, id: u64) -> Result<(), String> {
    let new = &state.recoveries[&id];
    let placed = state.recoveries.values().filter(|recovery| {
        recovery.running()
            && recovery.phase < Phase::Published
            && recovery.undo.is_none()
            && recovery.owner == new.owner
            && recovery.started_ms + PLACE_HELD_MS > new.started_ms + MARGIN_MS
    });
    match (placed.count(), state.policy.recoveries_at_once as usize) {
        (count, limit) if count > limit => {
            Err(format!("{count} failovers run at once, and the limit is {limit}"))
        }
        _ => Ok(()),
    }
}
