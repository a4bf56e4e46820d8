//! Exposes an event under the names that orchestrator gives its hooks: `ORC_*` environment variables, and
//! `{placeholders}` in arguments and templates. Existing orchestrator scripts keep working.

use super::{Event, pre_hooks::HookTrigger, with_cluster_name};
use crate::{
    analysis::Code,
    replicated::{AuditEntry, EventKind, Operation, Recovery, State},
    structure::{Cluster, Member},
};
use quorate_model::{
    filters::ALIAS_TAG,
    server::ServerId,
    sinks::{ChangeKind, ChangeOutcome},
};

/// The placeholder and the environment variable of each value. An empty name means that there is no variable.
const NAMES: [(&str, &str); 31] = [
    ("failureType", "ORC_FAILURE_TYPE"),
    ("instanceType", "ORC_INSTANCE_TYPE"),
    ("isMaster", "ORC_IS_MASTER"),
    ("isCoMaster", "ORC_IS_CO_MASTER"),
    ("failureDescription", "ORC_FAILURE_DESCRIPTION"),
    ("command", "ORC_COMMAND"),
    ("failedHost", "ORC_FAILED_HOST"),
    ("failedPort", "ORC_FAILED_PORT"),
    ("failureCluster", "ORC_FAILURE_CLUSTER"),
    ("failureClusterAlias", "ORC_FAILURE_CLUSTER_ALIAS"),
    ("failureClusterDomain", "ORC_FAILURE_CLUSTER_DOMAIN"),
    ("countReplicas", "ORC_COUNT_REPLICAS"),
    ("countSlaves", ""),
    ("isDowntimed", "ORC_IS_DOWNTIMED"),
    ("autoMasterRecovery", "ORC_AUTO_MASTER_RECOVERY"),
    ("autoIntermediateMasterRecovery", "ORC_AUTO_INTERMEDIATE_MASTER_RECOVERY"),
    ("orchestratorHost", "ORC_ORCHESTRATOR_HOST"),
    ("recoveryUID", "ORC_RECOVERY_UID"),
    ("isSuccessful", "ORC_IS_SUCCESSFUL"),
    ("lostReplicas", "ORC_LOST_REPLICAS"),
    ("lostSlaves", ""),
    ("countLostReplicas", "ORC_COUNT_LOST_REPLICAS"),
    ("replicaHosts", "ORC_REPLICA_HOSTS"),
    ("slaveHosts", ""),
    ("successorHost", "ORC_SUCCESSOR_HOST"),
    ("successorPort", "ORC_SUCCESSOR_PORT"),
    ("successorBinlogCoordinates", "ORC_SUCCESSOR_BINLOG_COORDINATES"),
    ("successorAlias", "ORC_SUCCESSOR_ALIAS"),
    // These three are Quorate's additions.
    ("event", "QUORATE_EVENT"),
    ("key", "QUORATE_KEY"),
    ("text", "QUORATE_TEXT"),
];

/// The maximum size of one value in bytes. GTID sets can be large, and Linux limits a variable to 128 KiB.
const VALUE_MAX: usize = 10_000;

/// The values of one event, by placeholder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HookVariables(Vec<(&'static str, String)>);

impl HookVariables {
    /// Returns the values for an audit entry.
    pub fn from_entry(state: &State, entry: &AuditEntry) -> Self {
        let mut variables = Self::default();
        variables.set("event", entry.kind.name());
        variables.set("key", entry.id());
        variables.set("failureDescription", &entry.text);
        let recovery = entry.recovery.and_then(|id| state.recoveries.get(&id));
        let cluster = entry.cluster.as_ref().and_then(|id| state.clusters.get(id));
        variables.set("text", with_cluster_name(cluster, &entry.text));
        if let Some(server) = &entry.server {
            variables.set_address("failedHost", "failedPort", server);
        }
        if let Some(cluster) = cluster {
            variables.set_cluster(state, cluster);
            if let Some(operation) = state.operation_of(entry) {
                let has_succeeded = state.change_outcome(entry) == Some(ChangeOutcome::Succeeded);
                variables.set_source_repair(state, cluster, operation, has_succeeded);
            } else if entry.kind == EventKind::FailureDetected {
                variables.set_detection(cluster, entry);
            }
        }
        if let Some(recovery) = recovery {
            variables.set_recovery(state, cluster, recovery);
        }
        variables
    }

    /// Returns the values for pre-hooks.
    pub fn for_pre_hook(state: &State, cluster: &Cluster, trigger: &HookTrigger, event: &Event) -> Self {
        let mut variables = Self::default();
        variables.set("event", &event.kind);
        variables.set("key", &event.key);
        variables.set("text", &event.text);
        variables.set("failureDescription", trigger.text(cluster));
        variables.set_cluster(state, cluster);
        let member = |server: &Option<ServerId>| cluster.members.get(server.as_ref()?);
        if let Some(failed) = member(&trigger.server) {
            variables.set_failure(cluster, failed, trigger.code);
        }
        variables.set("command", command(trigger.kind));
        if let Some(successor) = member(&trigger.successor) {
            variables.set_successor(state, &successor.server, &successor.address.to_string());
        }
        variables
    }

    /// Sets the values that are known about a failed server before anything is done.
    fn set_failure(&mut self, cluster: &Cluster, failed: &Member, code: Option<Code>) {
        self.set_role(code);
        self.set("command", "");
        self.set("isSuccessful", false);
        self.set_address("failedHost", "failedPort", &failed.address.to_string());
        let replicas =
            cluster.members.values().filter(|member| member.source.as_ref() == Some(&failed.server));
        self.set_replicas(&replicas.map(|member| member.address.to_string()).collect::<Vec<_>>(), &[]);
    }

    fn set_detection(&mut self, cluster: &Cluster, entry: &AuditEntry) {
        // The text of a detection event starts with the problem's code.
        let name = entry.text.split(':').next().unwrap_or_default();
        let code = Code::ALL.iter().copied().find(|code| code.to_string() == name);
        let is_failed = |member: &&Member| entry.server == Some(member.address.to_string());
        if let Some(failed) = cluster.members.values().find(is_failed) {
            self.set_failure(cluster, failed, code);
        }
    }

    fn set_source_repair(
        &mut self,
        state: &State,
        cluster: &Cluster,
        operation: &Operation,
        has_succeeded: bool,
    ) {
        let dead = operation.agreed.iter().find(|agreed| agreed.code == Code::DeadIntermediateSource);
        let Some(failed) = dead.and_then(|dead| cluster.members.get(&dead.subject)) else { return };
        self.set_failure(cluster, failed, Some(Code::DeadIntermediateSource));
        self.set("recoveryUID", operation.id);
        self.set("isSuccessful", has_succeeded);
        let moves = operation.stages.iter().flatten().filter(|job| job.involves_source(&failed.server));
        let moved = moves.clone().filter_map(|job| cluster.members.get(&job.server));
        let address = |member: &Member| member.address.to_string();
        let lost = moved.clone().filter(|member| member.source.as_ref() == Some(&failed.server));
        let lost: Vec<String> =
            lost.filter(|_| operation.status.ended() && !has_succeeded).map(address).collect();
        self.set_replicas(&moved.map(address).collect::<Vec<_>>(), &lost);
        let source = moves.filter_map(|job| cluster.members.get(job.source()?)).next();
        if let Some(source) = source.filter(|_| has_succeeded) {
            self.set_successor(state, &source.server, &address(source));
        }
    }

    fn set_role(&mut self, code: Option<Code>) {
        let is_primary = code != Some(Code::DeadIntermediateSource);
        self.set("failureType", code.map_or_else(|| "DeadMaster".to_owned(), failure_type));
        self.set("instanceType", if is_primary { "master" } else { "intermediate-master" });
        self.set("isMaster", is_primary);
        self.set("isCoMaster", false);
        self.set("isDowntimed", false);
    }

    fn set_replicas(&mut self, replicas: &[String], lost: &[String]) {
        for (count, name, list) in
            [("countReplicas", "replicaHosts", replicas), ("countLostReplicas", "lostReplicas", lost)]
        {
            self.set(count, list.len());
            self.set(name, list.join(","));
        }
        self.set("countSlaves", replicas.len());
        self.set("slaveHosts", replicas.join(","));
        self.set("lostSlaves", lost.join(","));
    }

    fn set_successor(&mut self, state: &State, server: &ServerId, address: &str) {
        self.set_address("successorHost", "successorPort", address);
        let alias = state.tags.get(server).and_then(|tags| tags.get(ALIAS_TAG));
        self.set("successorAlias", alias.map_or(address, String::as_str));
    }

    fn set_cluster(&mut self, state: &State, cluster: &Cluster) {
        let enabled = state.recoveries_switch.enabled && cluster.recoveries.enabled;
        self.set("failureClusterAlias", cluster.name());
        self.set(
            "failureCluster",
            cluster.primary_member().map(|m| m.address.to_string()).unwrap_or_default(),
        );
        let domain = state.cluster_tags.get(&cluster.id).and_then(|tags| tags.get("domain"));
        self.set("failureClusterDomain", domain.map_or("", String::as_str));
        self.set("autoMasterRecovery", enabled && state.recovers_primary(cluster));
        self.set("autoIntermediateMasterRecovery", enabled && state.repairs_sources(cluster));
    }

    fn set_recovery(&mut self, state: &State, cluster: Option<&Cluster>, recovery: &Recovery) {
        let old = &recovery.old_primary;
        let is_promoted = super::has_promoted(recovery);
        self.set_role(recovery.code);
        self.set("command", command(recovery.kind.into()));
        self.set_address("failedHost", "failedPort", &old.address.to_string());
        self.set("failureCluster", &old.address);
        self.set("recoveryUID", recovery.id);
        self.set("isSuccessful", is_promoted);
        let address = |server| cluster.and_then(|c| c.members.get(server)).map(|m| m.address.to_string());
        let lost: Vec<String> =
            recovery.left_behind.iter().filter_map(|(server, _)| address(server)).collect();
        // These are the old primary's replicas at the start of the recovery, whatever their source is now.
        let replicas: Vec<String> = recovery.revoked.iter().map(|r| r.target.address.to_string()).collect();
        self.set_replicas(&replicas, &lost);
        if let Some(decision) = recovery.decision.as_ref().filter(|_| is_promoted) {
            self.set_successor(state, &decision.candidate.server, &decision.candidate.address.to_string());
            // Quorate does not track binlog coordinates, so this is the GTID set that the new primary started
            // with.
            self.set("successorBinlogCoordinates", &decision.must_hold);
        }
    }

    fn set_address(&mut self, host: &'static str, port: &'static str, address: &str) {
        let (of_host, of_port) = address.rsplit_once(':').unwrap_or((address, ""));
        self.set(host, of_host.trim_matches(['[', ']']));
        self.set(port, of_port);
    }

    fn set(&mut self, name: &'static str, value: impl ToString) {
        let mut value = value.to_string();
        value.truncate(value.floor_char_boundary(VALUE_MAX));
        self.0.retain(|(known, _)| *known != name);
        self.0.push((name, value));
    }

    /// Sets the host name of the node that runs the hook.
    pub fn set_node_host(&mut self, host: &str) {
        self.set("orchestratorHost", host);
    }

    /// Returns the environment variables for a hook.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let variable = |name: &str| NAMES.iter().find(|(n, _)| *n == name).map(|(_, variable)| *variable);
        self.0.iter().filter_map(move |(name, value)| {
            let variable = variable(name).filter(|variable| !variable.is_empty())?;
            Some((variable, value.as_str()))
        })
    }

    /// Returns the value of a placeholder, which is empty if this event has none. Returns `None` for an
    /// unknown name.
    pub fn value(&self, name: &str) -> Option<&str> {
        let value = self.0.iter().find(|(known, _)| *known == name).map_or("", |(_, value)| value);
        NAMES.iter().any(|(known, _)| *known == name).then_some(value)
    }

    /// Replaces the placeholders in `text`, passing each value through `escape`. A placeholder that has no
    /// value for this event becomes empty. Braces around an unknown name are kept.
    pub fn fill(&self, text: &str, escape: impl Fn(&str) -> String) -> String {
        let (mut filled, mut rest) = (String::new(), text);
        while let Some((before, after_brace)) = rest.split_once('{') {
            filled.push_str(before);
            match after_brace.split_once('}').and_then(|(name, after)| Some((self.value(name)?, after))) {
                Some((value, after)) => {
                    filled.push_str(&escape(value));
                    rest = after;
                }
                None => {
                    filled.push('{');
                    rest = after_brace;
                }
            }
        }
        filled + rest
    }
}

/// Returns orchestrator's name for a problem.
fn failure_type(code: Code) -> String {
    code.to_string().replace("Primary", "Master").replace("IntermediateSource", "IntermediateMaster")
}

fn command(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Forced => "force-master-failover",
        ChangeKind::Switchover => "graceful-master-takeover",
        ChangeKind::Failover | ChangeKind::IntermediateSource | ChangeKind::Detection => "",
    }
}
