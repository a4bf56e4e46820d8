//! Selects the hooks that run before a change, and describes the change to them.

use super::{Event, Notification, orchestrator::HookVariables, with_cluster_name};
use crate::{
    analysis::Code,
    replicated::{Change, State},
    structure::Cluster,
};
use quorate_model::{
    server::{ClusterId, ServerId},
    sinks::{ChangeKind, EventId, PreHook},
};

/// A change that is about to start, or a failure that was detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookTrigger {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The problem that the nodes agree on. A change that an operator starts has none.
    pub code: Option<Code>,
    /// The server that failed or is replaced.
    pub server: Option<ServerId>,
    /// The planned new primary of a switchover.
    pub successor: Option<ServerId>,
}

impl HookTrigger {
    /// Returns the automatic failover of a cluster's primary.
    pub fn failover(cluster: &Cluster, code: Code) -> Self {
        Self {
            kind: ChangeKind::Failover,
            code: Some(code),
            server: cluster.primary.clone(),
            successor: None,
        }
    }

    /// Returns the cluster and the trigger of a proposed change, if pre-hooks can be selected for it.
    pub fn of_change(change: &Change) -> Option<(&ClusterId, Self)> {
        match change {
            Change::StartRecovery(start) => {
                let kind = start.kind.into();
                let successor = start.to.clone().filter(|_| kind == ChangeKind::Switchover);
                Some((
                    &start.cluster,
                    Self { kind, code: start.code, server: Some(start.subject.clone()), successor },
                ))
            }
            Change::StartOperation(start) => {
                let dead = start.agreed.iter().find(|agreed| agreed.code == Code::DeadIntermediateSource)?;
                let (code, server) = (Some(dead.code), Some(dead.subject.clone()));
                Some((
                    &start.cluster,
                    Self { kind: ChangeKind::IntermediateSource, code, server, successor: None },
                ))
            }
            _ => None,
        }
    }

    /// Returns the detection of the failure that this change repairs.
    pub fn detection(&self) -> Self {
        Self { kind: ChangeKind::Detection, ..self.clone() }
    }

    /// Returns the address of the affected server.
    pub fn address(&self, cluster: &Cluster) -> Option<String> {
        Some(cluster.members.get(self.server.as_ref()?)?.address.to_string())
    }

    /// Returns a description that starts with the problem's code, if there is one.
    pub fn text(&self, cluster: &Cluster) -> String {
        let server = self.address(cluster).unwrap_or_default();
        let code = self.code.map(|code| format!("{code}: ")).unwrap_or_default();
        match self.kind {
            ChangeKind::Detection => format!("{code}a majority of the nodes agrees that {server} has failed"),
            ChangeKind::IntermediateSource => format!("{code}the replicas of {server} are about to be moved"),
            _ => format!("{code}{server} is about to be replaced"),
        }
    }

    /// Returns the notification that the hooks receive.
    pub fn input(&self, state: &State, cluster: &Cluster, wall_ms: u64) -> Notification {
        let kind = match self.kind {
            ChangeKind::Failover | ChangeKind::Forced => "before_failover",
            ChangeKind::Switchover => "before_switchover",
            ChangeKind::IntermediateSource => "before_repair",
            ChangeKind::Detection => "failure_detected",
        };
        let event = Event {
            key: format!("{}.{}", cluster.id.0, cluster.epoch),
            kind: kind.to_owned(),
            time_ms: wall_ms,
            cluster: Some(cluster.id.0.clone()),
            alias: cluster.alias.clone(),
            by: "quorate".to_owned(),
            text: with_cluster_name(Some(cluster), &self.text(cluster)),
            server: self.address(cluster),
            recovery: None,
        };
        let names = HookVariables::for_pre_hook(state, cluster, self, &event);
        Notification {
            id: EventId::default(),
            cluster: Some(cluster.id.clone()),
            primary: None,
            event,
            names,
        }
    }
}

/// Returns the hooks that run before this kind of change in a cluster, in order. `ask_first` is the first.
pub fn selected(state: &State, cluster: &ClusterId, kind: ChangeKind) -> Vec<PreHook> {
    let policy = state.policy_of(cluster);
    let all = policy.ask_first.clone().map(PreHook::from).into_iter().chain(policy.pre_hooks.iter().cloned());
    all.filter(|hook| hook.kinds.contains(&kind) && state.names_match_cluster(&hook.clusters, Some(cluster)))
        .collect()
}
