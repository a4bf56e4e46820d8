//! The problems and events of the group itself: dead nodes, elections, a lost quorum and expiring certificates.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use tokio::time::{Instant, sleep, timeout};

use super::NodeBackend;
use crate::base::group::SYSTEM_USER;
use quorate_core::{
    analysis::{Code, members::server::format_duration},
    plan::proof,
    refusal::format_seconds,
    replicated::{Change, EventKind},
};
use quorate_model::{datetime::format_utc, upgrade};
use quorate_raft::NodeInfo;
use quorate_wire::server_certificates;

const INTERVAL: Duration = Duration::from_millis(500);
/// The silence after which a node counts as down, and a time without a leader as a lost quorum. A restart and an
/// election take less.
const DOWN_AFTER: Duration = Duration::from_secs(5);
/// How long a new leader waits before it records anything, so that a failover that is due comes first.
const NEW_LEADER_DELAY: Duration = Duration::from_secs(2);
const DATACENTERS_INTERVAL: Duration = Duration::from_secs(5);
/// The time for reading the client port's certificate, which a stalled disk must not prolong.
const GAUGE_TIMEOUT: Duration = Duration::from_millis(100);
const EXPIRY_WARNING_S: u64 = 14 * 86_400;
/// The most servers whose certificates are listed.
const CERTIFICATES_MAX: usize = 10;

impl NodeBackend {
    pub(super) async fn local_group_problems(&self) -> Vec<(Code, String)> {
        let me = self.raft.node_id();
        let down = self.dead_nodes().into_iter();
        let mut all: Vec<_> =
            down.map(|node| (Code::NodeDown, format!("node {node} does not respond"))).collect();
        if self.raft.heard_leader().is_none() && !self.raft.membership().nodes.is_empty() {
            all.push((Code::NoQuorum, format!("node {me} hears no leader that has a quorum")));
        }
        let undecided = self.raft.read(proof::undecided);
        if !undecided.is_empty() {
            all.push((
                Code::UpgradeAwaitsChoice,
                format!("the upgrade waits: {}", upgrade::choice(&undecided)),
            ));
        }
        let now_s = self.context.ports.host.wall_ms() / 1_000;
        let expiring =
            self.certificates().await.into_iter().filter(|(_, end_s)| *end_s < now_s + EXPIRY_WARNING_S);
        all.extend(expiring.take(CERTIFICATES_MAX).map(|(owner, end_s)| {
            let when = match end_s.checked_sub(now_s) {
                Some(left_s) => format!("expires in {}", format_seconds(left_s)),
                None => "has expired".to_owned(),
            };
            (Code::CertificateExpires, format!("the certificate of {owner} {when}"))
        }));
        all
    }

    /// Returns the owner and the expiry in Unix seconds of this node's certificates, and on the leader of the servers'.
    async fn certificates(&self) -> Vec<(String, u64)> {
        let me = self.raft.node_id();
        let mut all = Vec::new();
        if let Some((_, gauge)) = self.context.ports.host.report_sources()
            && let Ok(Ok(gauges)) = timeout(GAUGE_TIMEOUT, tokio::task::spawn_blocking(move || gauge())).await
        {
            all.extend(
                gauges.certificates.iter().map(|(port, end)| (format!("the {port} port of node {me}"), *end)),
            );
        }
        if self.context.leadership().is_leader {
            self.raft.read(|state| {
                let servers = state.clusters.values().flat_map(|cluster| cluster.members.values());
                all.extend(servers.map(|member| member.address.to_string()).filter_map(|address| {
                    let end = server_certificates::expiry(&address)?.duration_since(UNIX_EPOCH).ok()?;
                    Some((address, end.as_secs()))
                }));
            });
        }
        all
    }

    /// Returns the members that do not respond, if this node is the leader.
    fn dead_nodes(&self) -> BTreeSet<u64> {
        if self.raft.heard_leader() != Some(self.raft.node_id()) {
            return BTreeSet::new();
        }
        let mut peers = self.raft.status().peers;
        peers.retain(|_, peer| peer.is_failing() && peer.answered.is_none_or(|age| age > DOWN_AFTER));
        peers.into_keys().collect()
    }

    /// Records changes of the leader, lost quorums and dead nodes as events. Never returns.
    pub(crate) async fn record_group_events(self: Arc<Self>) {
        let (me, mut dead) = (self.raft.node_id(), BTreeSet::new());
        let has_restarted = !self.raft.membership().nodes.is_empty();
        // The leader that this node heard last, and when.
        let mut last: Option<(u64, Instant, u64)> = None;
        loop {
            sleep(INTERVAL).await;
            let Some(leader) = self.raft.heard_leader() else { continue };
            let before = last.replace((leader, Instant::now(), self.context.ports.host.wall_ms()));
            if leader != me {
                dead.clear();
                continue;
            }
            let news = match before {
                Some((_, heard, wall_ms)) if heard.elapsed() > DOWN_AFTER => Some(format!(
                    "the group had no quorum for {}, from {} UTC; node {me} is the leader",
                    format_duration(u64::try_from(heard.elapsed().as_millis()).unwrap_or(u64::MAX)),
                    format_utc(wall_ms)
                )),
                Some((old, ..)) => (old != me).then(|| format!("node {me} is the leader, after node {old}")),
                None => has_restarted
                    .then(|| format!("node {me} is the leader; it has heard no other since it started")),
            };
            if let Some(text) = news {
                sleep(NEW_LEADER_DELAY).await;
                self.record_group_event(text).await;
            }
            let now_dead = self.dead_nodes();
            if self.raft.heard_leader() != Some(me) {
                continue;
            }
            let members = self.raft.membership().nodes;
            for node in now_dead.symmetric_difference(&dead).filter(|node| members.contains_key(node)) {
                let state = if now_dead.contains(node) { "does not respond" } else { "responds again" };
                self.record_group_event(format!("node {node} {state}")).await;
            }
            dead = now_dead;
            last = Some((me, Instant::now(), self.context.ports.host.wall_ms()));
        }
    }

    async fn record_group_event(&self, text: String) {
        let note = Change::Note { kind: EventKind::Group, cluster: None, server: None, text };
        if let Err(error) =
            self.context.group.propose(self.context.leadership().term, note, SYSTEM_USER, None).await
        {
            tracing::info!(%error, "could not record an event of the group");
        }
    }

    /// Keeps each member's datacenter as its configuration file has it, while this node is the leader. Never returns.
    pub(crate) async fn follow_datacenters(self: Arc<Self>) {
        loop {
            sleep(DATACENTERS_INTERVAL).await;
            if self.raft.heard_leader() != Some(self.raft.node_id()) {
                continue;
            }
            for (id, recorded) in self.raft.membership().nodes {
                let found = match id == self.raft.node_id() {
                    true => Some(self.raft.own_info()),
                    false => self.raft.identify(id, &recorded.node_addr).await.ok().map(|node| node.info),
                };
                let has_moved = |it: &NodeInfo| {
                    it.incarnation == recorded.incarnation && it.datacenter != recorded.datacenter
                };
                let Some(NodeInfo { datacenter, .. }) = found.filter(has_moved) else { continue };
                // An operator may have changed the node's addresses meanwhile.
                let Some(current) = self.raft.membership().nodes.remove(&id) else { continue };
                let text =
                    format!("node {id} is in datacenter {}", datacenter.as_deref().unwrap_or("(none)"));
                match self.raft.set_addresses(id, NodeInfo { datacenter, ..current }).await {
                    Ok(()) => self.record_group_event(text).await,
                    Err(error) => {
                        tracing::info!(node = id, %error, "could not record the datacenter of a node; will retry")
                    }
                }
            }
        }
    }
}
