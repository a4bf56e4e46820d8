//! P3: a cluster has at most one recovery at a time, which can be superseded only after it was aborted.
//! After a successful automatic failover, no other starts until the cooldown has expired or been
//! acknowledged.

use std::collections::BTreeMap;

use quorate_core::replicated::{Change, Ending, RecoveryKind, command::AckScope};
use quorate_model::server::ClusterId;

use super::{Check, account::applied_command};
use crate::{trace::Event, world::World};

#[derive(Default)]
struct ClusterRecord {
    /// The id of the recovery that holds the recovery lock, and whether it has been aborted.
    running: Option<(u64, bool)>,
    /// The kind of the latest recovery.
    kind: Option<RecoveryKind>,
    /// The log time at which the cooldown expires.
    blocked_until: u64,
}

#[derive(Default)]
pub struct OneRecovery {
    clusters: BTreeMap<ClusterId, ClusterRecord>,
    /// The cluster of each recovery.
    cluster_of: BTreeMap<u64, ClusterId>,
    log_ms: u64,
}

impl Check for OneRecovery {
    fn id(&self) -> &'static str {
        "P3 one recovery at a time, then a cooldown"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let Some((index, command, id)) = applied_command(event) else { return Ok(()) };
        self.log_ms = self.log_ms.max(command.at_ms);
        match &command.change {
            // A repeated request has no second effect: its outcome has the id of the first.
            Change::StartRecovery(start) if id == index => {
                self.cluster_of.insert(id, start.cluster.clone());
                let account = self.clusters.entry(start.cluster.clone()).or_default();
                if let Some((holder, aborted)) = account.running
                    && (!aborted || start.kind == RecoveryKind::Switchover)
                {
                    return Err(format!("recovery {id} started while {holder} holds the recovery lock"));
                }
                account.running = Some((id, false));
                account.kind = Some(start.kind);
                if start.kind == RecoveryKind::Failover && self.log_ms < account.blocked_until {
                    let left = account.blocked_until - self.log_ms;
                    return Err(format!(
                        "recovery {id} started automatically {left} ms before the cooldown expired"
                    ));
                }
            }
            Change::BeginUndo { recovery, .. } => {
                let account = self.record_of(*recovery)?;
                if let Some((holder, aborted)) = &mut account.running
                    && holder == recovery
                {
                    *aborted = true;
                }
            }
            Change::FinishRecovery { recovery, ending, .. } => {
                let (log_ms, block_ms) = (self.log_ms, world.group.state.policy.block_for_ms);
                let account = self.record_of(*recovery)?;
                match account.running {
                    Some((holder, _)) if holder == *recovery => account.running = None,
                    other => {
                        return Err(format!(
                            "recovery {recovery} ended while the recovery lock is held by {other:?}"
                        ));
                    }
                }
                if *ending == Ending::Succeeded && account.kind == Some(RecoveryKind::Failover) {
                    account.blocked_until = log_ms + block_ms;
                }
            }
            Change::Acknowledge { scope, .. } => self.clear_cooldown(scope),
            Change::ForgetCluster { cluster } => {
                self.clusters.remove(cluster);
            }
            _ => {}
        }
        Ok(())
    }
}

impl OneRecovery {
    fn record_of(&mut self, recovery: u64) -> Result<&mut ClusterRecord, String> {
        let cluster =
            self.cluster_of.get(&recovery).ok_or_else(|| format!("recovery {recovery} never started"))?;
        Ok(self.clusters.entry(cluster.clone()).or_default())
    }

    fn clear_cooldown(&mut self, scope: &AckScope) {
        let only = match scope {
            AckScope::All => None,
            AckScope::Cluster(cluster) => Some(cluster.clone()),
            AckScope::Recovery(id) => self.cluster_of.get(id).cloned(),
        };
        for (cluster, record) in &mut self.clusters {
            if only.as_ref().is_none_or(|only| only == cluster) {
                record.blocked_until = 0;
            }
        }
    }
}
