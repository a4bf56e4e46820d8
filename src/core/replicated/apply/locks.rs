//! Locks that operators take on single servers. orchestrator calls them maintenance.

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::{Refusal, format_seconds},
    replicated::{
        audit::EventKind,
        operation::{JobKind, Operation},
        state::{ServerLock, State},
    },
    structure::Cluster,
};
use quorate_model::server::ServerId;

impl State {
    pub(super) fn lock_server(
        &mut self,
        context: &mut Context<'_>,
        server: &ServerId,
        for_ms: u64,
        why: &str,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_of(server).ok_or_else(|| unknown("server", &server.0))?;
        if let Some(refusal) = self.lock_refusal(cluster, server) {
            return Err(refusal);
        }
        let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
        let lock = ServerLock { id: context.index, pause: self.new_suspension(context, for_ms, why)? };
        self.locks.insert(server.clone(), lock);
        let text = format!("{address} is locked against moves for {}: {why}", format_seconds(for_ms / 1_000));
        self.audit(context, EventKind::Maintenance, Some(&id), Some(address), None, text);
        Ok(Applied::default())
    }

    pub(super) fn unlock_server(
        &mut self,
        context: &mut Context<'_>,
        server: &ServerId,
        lock: Option<u64>,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_of(server).ok_or_else(|| unknown("server", &server.0))?;
        let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
        let held = self.locks.get(server).filter(|held| lock.is_none_or(|lock| lock == held.id));
        let held = held.ok_or_else(|| Refusal::Invalid(format!("{address} has no such maintenance lock")))?;
        let text = format!("the maintenance lock of {} on {address} is released", held.pause.by);
        self.locks.remove(server);
        self.audit(context, EventKind::Maintenance, Some(&id), Some(address), None, text);
        Ok(Applied::default())
    }

    /// Returns the refusal that a server's lock causes, if the server is locked.
    pub fn lock_refusal(&self, cluster: &Cluster, server: &ServerId) -> Option<Refusal> {
        let (ServerLock { id, pause: suspension }, member) =
            (self.locks.get(server)?, cluster.members.get(server)?);
        let left = format_seconds(suspension.until_ms.saturating_sub(self.log_time_ms) / 1_000);
        let by =
            format!("maintenance lock {id} of {} ({}; expires in {left})", suspension.by, suspension.why);
        Some(Refusal::Held { server: member.address.to_string(), by })
    }

    /// Refuses an operation that moves a locked server, or moves a replica below one. The repair of a failure
    /// that a majority of the nodes has seen ignores locks.
    pub(super) fn check_locks(&self, cluster: &Cluster, operation: &Operation) -> Result<(), Refusal> {
        if !operation.agreed.is_empty() {
            return Ok(());
        }
        let moves = operation.stages.iter().flatten().filter(|job| !matches!(job.kind, JobKind::Tend { .. }));
        let mut servers = moves.flat_map(|job| job.source().into_iter().chain([&job.server]));
        servers.find_map(|server| self.lock_refusal(cluster, server)).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        replicated::RecoveryKind,
        samples::{self, id},
        structure::Suspension,
    };
    use quorate_model::server::Flavor;

    #[test]
    fn a_lock_refuses_a_switchover_but_no_step_of_a_failover() {
        let cluster = samples::cluster(Flavor::MySql, 3);
        let mut state =
            State { clusters: [(cluster.id.clone(), cluster.clone())].into(), ..samples::state() };
        let pause = Suspension { by: "t".into(), why: "t".into(), until_ms: 60_000 };
        state.locks.insert(id(2), ServerLock { id: 1, pause });
        assert!(state.start_lock_refusal(&cluster, RecoveryKind::Switchover).is_some());
        assert_eq!(state.start_lock_refusal(&cluster, RecoveryKind::Failover), None);
        assert_eq!(state.canary_refusal(&cluster, 0), None);
    }
}
