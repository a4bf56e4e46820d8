//! A cluster's readiness for a failover, as this node sees it.

use super::{NodeBackend, problems::is_large_fleet};
use crate::observe::observer::{ProbeSnapshot, readiness::probes_from};
use quorate_api::backend::{CheckFinding, Failure, PlanView, RoleChange};
use quorate_core::{
    plan::{
        proxies::{ProxyFault, Verification},
        readiness::{self, Probes, Readiness, outlook::Outlook},
        view::ClusterView,
    },
    replicated::{RecoveryKind, State},
    structure::Cluster,
};
use quorate_model::server::{ClusterId, ServerId};

impl NodeBackend {
    /// Returns a cluster's readiness. In a large fleet it comes from the latest evaluation of the problems.
    pub(super) fn local_readiness(&self, id: &ClusterId) -> Option<Readiness> {
        let cached =
            self.raft.read(|state| is_large_fleet(state).then(|| self.current_cache(state))?.readiness(id));
        let mut readiness = cached.or_else(|| {
            let probes = self.local_probes(id);
            self.raft.read(|state| Some(self.evaluate_readiness(state, state.clusters.get(id)?, &probes)))
        })?;
        if self.leader_id.borrow().is_none() {
            readiness.note_no_leader();
        }
        Some(readiness)
    }

    /// Returns a cluster's readiness, including what this node's lookups of host names show.
    pub(super) fn evaluate_readiness(&self, state: &State, cluster: &Cluster, probes: &Probes) -> Readiness {
        let mut readiness = readiness::evaluate(ClusterView { state, cluster, probes });
        readiness
            .note_unresolved(cluster, |address| self.context.ports.servers.has_stopped_resolving(address));
        readiness.note_unplaced_nodes(state, probes);
        if let Some(fault) = self.faults_of(cluster).into_iter().next() {
            readiness.note_proxy_fault(fault);
        }
        readiness
    }

    /// Returns the proxies' faults that matter to a cluster.
    fn faults_of(&self, cluster: &Cluster) -> Vec<ProxyFault> {
        let matters = Verification::of(cluster) != Verification::NotNeeded;
        self.context.proxies.faults().into_iter().filter(|fault| matters && fault.concerns(cluster)).collect()
    }

    /// Returns the findings of `check` about the proxies of a cluster, or about one server of it.
    pub(super) fn proxy_findings(&self, id: &ClusterId, only: Option<&ServerId>) -> Vec<CheckFinding> {
        let Ok(cluster) = self.cluster(id) else { return Vec::new() };
        let only = only.and_then(|server| cluster.members.get(server)).map(|member| &member.address);
        let faults = self
            .faults_of(&cluster)
            .into_iter()
            .filter(|fault| only.is_none() || fault.server.as_ref() == only);
        let finding = |fault: ProxyFault| CheckFinding {
            check: "proxy".to_owned(),
            server: fault.server.as_ref().map(ToString::to_string).unwrap_or_default(),
            text: fault.text(),
            mend: fault.fix().to_owned(),
            nodes: [self.raft.node_id()].into(),
        };
        faults.map(finding).collect()
    }

    /// Plans a change of the primary, and adds what could go wrong during it and after it.
    pub(super) async fn plan_with_warnings(&self, request: &RoleChange) -> Result<PlanView, Failure> {
        let (mut plan, decision) = self.role_changes().plan(request).await?;
        plan.warnings.extend(super::checking::recovery_obstacles(&self.local_problems(&request.cluster)));
        if let (RecoveryKind::Switchover, Some(decision)) = (request.kind, decision) {
            let probes = self.local_probes(&request.cluster);
            if let Some(mut outlook) = self.raft.read(|state| Outlook::new(state, &request.cluster, probes)) {
                outlook.switch_over(&decision);
                plan.warnings.extend(outlook.warnings());
            }
        }
        Ok(plan)
    }

    pub(super) fn local_probes(&self, id: &ClusterId) -> Probes {
        self.probes_from(id, self.views.probes(id).unwrap_or_default())
    }

    /// Returns the inputs of readiness for a snapshot of the observer.
    pub(super) fn probes_from(&self, id: &ClusterId, snapshot: ProbeSnapshot) -> Probes {
        let mut probes = probes_from(&self.context, &self.views, id, snapshot);
        probes.voters = self.voters_for(id);
        probes
    }
}
