//! What an operator does after the faults. Each repair is a decision that Quorate must leave to a person, and is listed
//! in docs/excuses.md.

use quorate_core::{
    replicated::{Recovery, RecoveryKind, recovery::StepResult},
    structure::MemberState,
};

use super::{fleet::ServerNo, operator::Operation, world::World};

impl World {
    /// Schedules the operator's visits. Quorate has the first 15 s to itself.
    pub fn plan_clean_up(&mut self, healed_ms: u64) {
        for after_ms in [500, 3_000, 20_000, 30_000, 40_000] {
            self.at(healed_ms + after_ms, Self::end_suspensions);
        }
        for after_ms in [15_000, 20_000, 25_000, 30_000] {
            self.at(healed_ms + after_ms, Self::repair);
        }
        // A forced failover may wait 20 s for its candidate before it is rolled back.
        self.at(healed_ms + 38_000, Self::accept_data_loss);
    }

    /// Reverts the operator's own requests, and acknowledges the recoveries.
    fn end_suspensions(&mut self) {
        for operation in [
            Operation::Recoveries(true),
            Operation::Downtime(0),
            Operation::Maintenance(0),
            Operation::Acknowledge,
        ] {
            self.operate(operation, false);
        }
    }

    fn repair(&mut self) {
        self.accept_data_loss();
        if self.shows_critical_problem() {
            self.enable_semi_sync_on_changed_members();
            self.make_others_read_only();
            self.make_doubtful_primary_writable();
        }
    }

    /// Resolves a rollback that refuses to unfence an old primary that lost writes. The operator forces a
    /// failover or, if that was already tried, makes the server writable manually.
    fn accept_data_loss(&mut self) {
        let refuses_unfence = |recovery: &Recovery| {
            recovery.running()
                && recovery
                    .steps
                    .iter()
                    .any(|step| step.step == "unfence" && step.result() == StepResult::Failed)
                && self
                    .fleet
                    .server_at(&recovery.old_primary.address)
                    .is_some_and(|no| self.fleet.server(no).power_failed_ms.is_some())
        };
        let Some(recovery) = self.group.state.recoveries.values().find(|recovery| refuses_unfence(recovery))
        else {
            return;
        };
        let (tried, old) = (recovery.kind == RecoveryKind::Forced, recovery.old_primary.address.clone());
        match self.fleet.server_at(&old).filter(|_| tried) {
            // The forced failover found no candidate.
            Some(no) => {
                self.fleet.set_read_only(no, false, self.now);
                self.log_message(format!("an operator sets read_only=false on server {}", no.0));
            }
            None => self.operate(Operation::Force, false),
        }
    }

    /// Enables semi-sync on replicas at whose address another server has answered. Quorate sends nothing to
    /// such a member until an operator confirms it, so the reconciler cannot repair it.
    fn enable_semi_sync_on_changed_members(&mut self) {
        let idle = self.group.state.clusters.values().filter(|cluster| cluster.active_recovery.is_none());
        let members = idle.flat_map(|cluster| cluster.members.values());
        let changed = members.filter(|member| matches!(member.state, MemberState::Changed { .. }));
        let servers: Vec<ServerNo> =
            changed.filter_map(|member| self.fleet.server_at(&member.address)).collect();
        let waits = self.primary().is_some_and(|no| self.fleet.server(no).semi.source_enabled);
        for no in servers {
            let server = self.fleet.server(no);
            let receives = server.channels.iter().any(|channel| channel.receiver.stream().is_some());
            if waits && receives && !server.semi.replica_enabled && self.primary() != Some(no) {
                self.fleet.enable_semi_sync_replica(no, self.now);
                self.log_message(format!("an operator makes server {} a semi-sync replica", no.0));
            }
        }
    }

    /// Makes the other servers read-only if a writable one keeps the primary read-only.
    fn make_others_read_only(&mut self) {
        let Some(primary) = self.primary().filter(|no| self.fleet.server(*no).switches.read_only) else {
            return;
        };
        if self.group.state.clusters.values().any(|cluster| cluster.active_recovery.is_some()) {
            return;
        }
        for no in (0..self.fleet.servers().len()).map(ServerNo).filter(|no| *no != primary) {
            if self.is_server_running(no) && !self.fleet.server(no).switches.read_only {
                self.fleet.set_read_only(no, true, self.now);
                self.log_message(format!("an operator sets read_only=true on server {}", no.0));
            }
        }
    }

    /// Makes a primary writable that restarted read-only and that the reconciler must leave alone: the
    /// primary may have lost transactions, or another server answered at its address. Every other effect of a
    /// restart is the reconciler's to repair.
    fn make_doubtful_primary_writable(&mut self) {
        let state = &self.group.state;
        let idle = state.clusters.values().next().filter(|cluster| cluster.active_recovery.is_none());
        let Some((member, no)) = idle.and_then(|cluster| cluster.primary_member()).zip(self.primary()) else {
            return;
        };
        let server = self.fleet.server(no);
        let may_have_lost = server.power_failed_ms.is_some() && server.spec.sync_binlog != 1;
        let is_doubtful = match member.state {
            MemberState::Normal => may_have_lost,
            MemberState::Changed { .. } => true,
            _ => false,
        };
        let has_rejoin_task = state.rejoin_tasks.values().any(|order| order.target.server == member.server);
        if is_doubtful && !has_rejoin_task && self.restarted.contains(&no) && server.switches.read_only {
            self.fleet.set_read_only(no, false, self.now);
            self.log_message(format!("an operator sets read_only=false on server {}", no.0));
        }
    }
}
