//! After a disable, a downtime or a maintenance is committed, no automatic recovery starts until it has
//! ended.

use quorate_core::replicated::{Change, RecoveryKind};

use super::{Check, account::applied_command};
use crate::{trace::Event, world::World};

/// The settings that currently block automatic recoveries of the run's only cluster.
#[derive(Default)]
pub struct Switches {
    /// Whether recoveries are disabled for all clusters.
    disabled_globally: bool,
    /// Whether recoveries are disabled for this cluster.
    disabled_for_cluster: bool,
    /// The log time at which each server's downtime expires.
    downtimes: std::collections::BTreeMap<quorate_model::server::ServerId, u64>,
    maintenance_until: u64,
    /// The latest log time, in milliseconds.
    log_ms: u64,
}

impl Check for Switches {
    fn id(&self) -> &'static str {
        "I7 a committed disable holds"
    }

    fn on_event(&mut self, _: u64, event: &Event, _: &World) -> Result<(), String> {
        let Some((index, command, id)) = applied_command(event) else { return Ok(()) };
        self.log_ms = self.log_ms.max(command.at_ms);
        let now = self.log_ms;
        // A repeated request has no second effect.
        if id != index && command.request_id.is_some() {
            return Ok(());
        }
        match &command.change {
            Change::SetRecoveries { cluster: None, enabled, .. } => self.disabled_globally = !enabled,
            Change::SetRecoveries { cluster: Some(_), enabled, .. } => self.disabled_for_cluster = !enabled,
            Change::SetDowntime { server, for_ms: Some(for_ms), .. } => {
                self.downtimes.insert(server.clone(), now + for_ms);
            }
            Change::SetDowntime { server, for_ms: None, .. } => {
                self.downtimes.remove(server);
            }
            Change::SetMaintenance { for_ms, .. } => {
                self.maintenance_until = for_ms.map_or(0, |for_ms| now + for_ms);
            }
            Change::StartRecovery(start) if start.kind == RecoveryKind::Failover => {
                let blockers = [
                    (self.disabled_globally, "recoveries are disabled globally"),
                    (self.disabled_for_cluster, "recoveries of the cluster are disabled"),
                    (
                        self.downtimes.get(&start.subject).is_some_and(|until| now < *until),
                        "its primary is in downtime",
                    ),
                    (now < self.maintenance_until, "the cluster is in maintenance"),
                ];
                if let Some((_, reason)) = blockers.iter().find(|(applies, _)| *applies) {
                    return Err(format!("recovery {id} started automatically although {reason}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
