//! Decides which operations of one cluster may run at the same time.

use crate::{
    migrate::ApplyRule,
    refusal::Refusal,
    replicated::{
        operation::{Job, JobKind, Operation},
        state::State,
    },
    step::ServerCommand,
    structure::{Cluster, Durability},
};

impl State {
    /// Refuses an operation that needs a server which a running operation holds.
    pub(super) fn check_conflicts(&self, cluster: &Cluster, operation: &Operation) -> Result<(), Refusal> {
        // A move can wait a minute for its new source, and the primary must not refuse writes for that long.
        let is_urgent = ApplyRule::PrimaryRepairFirst.holds_at(self.feature_level)
            && restores_primary(cluster, operation)
            || ApplyRule::NewAckerFirst.holds_at(self.feature_level) && adds_ackers(operation);
        let changes_the_same = |other: &Operation| {
            other.changed_servers().any(|server| operation.changed_servers().any(|own| own == server))
        };
        for other in self.active_operations(&cluster.id).filter(|other| !is_urgent || changes_the_same(other))
        {
            if let Some(server) = operation.conflicting_server(other) {
                let address = cluster.members.get(server).map(|m| m.address.to_string());
                let server = address.unwrap_or_else(|| server.0.clone());
                return Err(Refusal::Held {
                    server,
                    by: format!("operation {} ({})", other.id, other.description),
                });
            }
        }
        self.check_stops(operation)
    }

    /// Refuses to stop the replication of a server that is being reseeded, because the reseed would start it again.
    fn check_stops(&self, operation: &Operation) -> Result<(), Refusal> {
        let stops = |job: &&Job| {
            matches!(job.kind, JobKind::Tend { command: ServerCommand::Replicate { on: false, .. }, .. })
        };
        let mut jobs = operation.stages.iter().flatten().filter(stops);
        let reseed = jobs.find_map(|job| self.running_reseeds().find(|reseed| reseed.server == job.server));
        reseed.filter(|_| ApplyRule::ReseedHoldsRecipient.holds_at(self.feature_level)).map_or(
            Ok(()),
            |reseed| {
                Err(Refusal::Held { server: reseed.address.to_string(), by: format!("reseed {}", reseed.id) })
            },
        )
    }
}

/// Returns whether the operation is an automatic repair that only gives the primary back the settings that it
/// lost in a restart. Replicas can be moved meanwhile. Semi-sync counts only while it protects the cluster,
/// because otherwise a move may take away the replicas that commits would wait for.
fn restores_primary(cluster: &Cluster, operation: &Operation) -> bool {
    let restores = |job: &Job| match &job.kind {
        _ if cluster.primary.as_ref() != Some(&job.server) => false,
        JobKind::Tend { command: ServerCommand::ReadOnly { .. }, .. } => true,
        JobKind::Tend { command: ServerCommand::WaitForAcks { .. }, .. } => {
            matches!(cluster.durability, Durability::SemiSync { .. })
        }
        _ => false,
    };
    operation.each && operation.through.is_empty() && operation.stages.iter().flatten().all(restores)
}

/// Returns whether the operation is an automatic repair that only lets replicas acknowledge. That takes nothing away from an
/// operation which relies on them.
fn adds_ackers(operation: &Operation) -> bool {
    let enables = |job: &Job| {
        matches!(job.kind, JobKind::Tend { command: ServerCommand::Acknowledge { on: true, .. }, .. })
    };
    operation.each && operation.through.is_empty() && operation.stages.iter().flatten().all(enables)
}
