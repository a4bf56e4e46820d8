//! Datacenter outage alerts. An outage is reported once, with all affected servers, and once more when it
//! ends. The audit log shows what has been reported, so a new leader does not repeat an alert.

use std::collections::{BTreeMap, BTreeSet};

use super::readiness::Probes;
use crate::mutant::{Mutant, is_injected};
use crate::{
    analysis::{
        ReplicaEvidence,
        derive::PrimaryView,
        problem::{NO_SERVERS, View},
    },
    replicated::{EventKind, State, audit::EventSubject, breaker::EXEMPT_FOR_MS},
    structure::Member,
};
use quorate_model::server::{ClusterId, ServerId};

/// The maximum number of servers that an alert names. The rest are only counted.
const NAMED_MAX: usize = 10;

/// The servers and nodes in one datacenter, each with whether it is reachable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Site {
    /// Servers, by address.
    pub servers: BTreeMap<String, bool>,
    /// Nodes, by ID.
    pub nodes: BTreeMap<u64, bool>,
}

impl Site {
    /// Returns whether everything in the datacenter is unreachable. A single server that is down does not
    /// count as an outage.
    pub fn is_lost(&self) -> bool {
        let all = self.servers.len() + self.nodes.len();
        all > 1 && !self.servers.is_empty() && !self.is_reachable()
    }

    /// Returns whether any server or node in the datacenter is reachable.
    pub fn is_reachable(&self) -> bool {
        self.servers.values().chain(self.nodes.values()).any(|answers| *answers)
    }
}

/// Returns the server's recorded datacenter, or else the one that policy assigns to it.
pub fn datacenter_of(state: &State, member: &Member) -> Option<String> {
    member.datacenter.clone().or_else(|| state.datacenter_of(&member.address))
}

/// Returns whether more replicas outside a datacenter have lost their primary in it than still receive from one.
/// The evidence comes from the probes of some clusters and from the latest failovers. A replica that is stopped or
/// unreachable is no evidence.
pub fn is_confirmed_by_replicas(
    state: &State,
    datacenter: &str,
    probes: &BTreeMap<ClusterId, Probes>,
) -> bool {
    let is_inside = |server: &ServerId| {
        let member = state.cluster_of(server).and_then(|cluster| cluster.members.get(server));
        member.and_then(|member| state.datacenter_of_member(member)).as_deref() == Some(datacenter)
    };
    let mut replicas = BTreeMap::new();
    let recent =
        state.recoveries.values().rev().take_while(|r| state.log_time_ms < r.started_ms + EXEMPT_FOR_MS);
    for recovery in recent.filter(|recovery| is_inside(&recovery.old_primary.server)) {
        let failures = recovery.evidence.iter().filter_map(|dated| dated.verdict.failure());
        let signs = failures.flat_map(|(_, _, evidence)| evidence.replicas.iter().cloned());
        replicas.extend(signs.filter(|(_, sign)| *sign == ReplicaEvidence::Lost));
    }
    for (cluster, probes) in probes.iter().filter_map(|(id, probes)| Some((state.clusters.get(id)?, probes)))
    {
        let view = View {
            cluster,
            observations: &probes.observations,
            policy: state.policy_of(&cluster.id),
            downtimes: &state.downtimes,
            rejoin_tasks: &state.rejoin_tasks,
            now_ms: probes.now_ms,
            urgent_round_done_ms: None,
            recoveries_running: false,
            moving: &NO_SERVERS,
        };
        let primary = PrimaryView::new(&view).filter(|primary| is_inside(&primary.primary.server));
        for replica in primary.iter().flat_map(|primary| &primary.replicas) {
            replicas.entry(replica.member.server.clone()).or_insert(replica.sign);
        }
    }
    let count =
        |wanted| replicas.iter().filter(|(server, sign)| **sign == wanted && !is_inside(server)).count();
    count(ReplicaEvidence::Lost) > count(ReplicaEvidence::Connected)
        || is_injected(Mutant::OutageWithoutEvidence)
}

/// Returns the alert text for a lost datacenter.
pub fn lost_alert(name: &str, site: &Site) -> String {
    let nodes: Vec<String> = site.nodes.keys().map(ToString::to_string).collect();
    let nodes = match nodes.len() {
        0 => String::new(),
        1 => format!(", nor does node {}", nodes[0]),
        _ => format!(", nor do nodes {}", nodes.join(", ")),
    };
    format!("datacenter {name} is lost: {}{nodes}", unreachable_text(site.servers.keys().cloned()))
}

/// Returns a clause that lists unreachable servers.
pub fn unreachable_text(servers: impl Iterator<Item = String>) -> String {
    let servers: Vec<String> = servers.collect();
    let named = servers[..servers.len().min(NAMED_MAX)].join(", ");
    let verb = if servers.len() == 1 { "does not answer" } else { "do not answer" };
    match servers.len().saturating_sub(NAMED_MAX) {
        0 => format!("{named} {verb}"),
        more => format!("{named} and {more} more {verb}"),
    }
}

/// Returns the alert text for a datacenter in which `reachable` of the `servers` respond again.
pub(crate) fn back_text(name: &str, reachable: usize, servers: usize) -> String {
    format!("datacenter {name} is back: {reachable} of {servers} servers are reachable")
}

/// Returns the datacenters that were reported lost and have not been reported back since.
pub fn reported_lost(state: &State) -> BTreeSet<String> {
    let mut lost = BTreeSet::new();
    for entry in state.audit.iter().filter(|entry| entry.kind == EventKind::Alert) {
        match entry.subject.clone() {
            Some(EventSubject::DatacenterLost(name)) => drop(lost.insert(name)),
            Some(EventSubject::DatacenterBack(name)) => drop(lost.remove(&name)),
            _ => {}
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::readiness::fixture::Fixture, replicated::AuditEntry};
    use quorate_model::{facts::Receiver, server::Flavor};

    fn site(servers: &[(&str, bool)], nodes: &[(u64, bool)]) -> Site {
        Site {
            servers: servers.iter().map(|(name, up)| ((*name).to_owned(), *up)).collect(),
            nodes: nodes.iter().copied().collect(),
        }
    }

    #[test]
    fn a_datacenter_is_lost_when_all_its_servers_and_nodes_are_unreachable() {
        assert!(site(&[("a:1", false), ("b:1", false)], &[]).is_lost());
        assert!(site(&[("a:1", false)], &[(3, false)]).is_lost());
        assert!(!site(&[("a:1", false)], &[]).is_lost(), "a single server is down");
        assert!(!site(&[("a:1", false), ("b:1", false)], &[(3, true)]).is_lost(), "its node is reachable");
    }

    #[test]
    fn only_a_replica_elsewhere_that_has_lost_its_source_confirms_an_outage() {
        let confirms = |receiver, error: Option<u32>| {
            let mut fixture = Fixture::new(Flavor::MySql, 2);
            fixture.place(&["dc1", "dc2"]);
            fixture.kill(1);
            let channel = &mut fixture.facts(2).channels[0];
            (channel.receiver, channel.receiver_error) = (receiver, error.map(|code| (code, String::new())));
            let probes = [(fixture.cluster().id.clone(), fixture.probes.clone())].into();
            is_confirmed_by_replicas(&fixture.state, "dc1", &probes)
        };
        assert!(confirms(Receiver::Connecting, Some(2003)));
        assert!(!confirms(Receiver::Running, None));
        assert!(!confirms(Receiver::Stopped, None));
    }

    #[test]
    fn a_reported_outage_is_remembered_until_it_ends() {
        let gone = site(&[("a:1", false), ("b:1", false)], &[(3, false)]);
        let text = lost_alert("dc2", &gone);
        assert_eq!(text, "datacenter dc2 is lost: a:1, b:1 do not answer, nor does node 3");
        let mut state = crate::samples::state();
        let mut report = |subject, text| {
            state.audit.push_back(AuditEntry {
                subject: Some(subject),
                index: 1,
                part: 0,
                at_ms: 0,
                wall_ms: 0,
                kind: EventKind::Alert,
                cluster: None,
                server: None,
                recovery: None,
                by: String::new(),
                text,
            });
            reported_lost(&state)
        };
        assert_eq!(
            report(EventSubject::DatacenterLost("dc2".into()), text),
            BTreeSet::from(["dc2".to_owned()])
        );
        assert!(report(EventSubject::DatacenterBack("dc2".into()), back_text("dc2", 1, 2)).is_empty());
    }
}
