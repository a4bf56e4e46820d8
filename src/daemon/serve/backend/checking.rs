//! `quorate check`: tests the prerequisites of a failover now, from every node.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::NodeBackend;
use crate::{observe::observer::ProbeSnapshot, serve::readings::Line};
use quorate_api::backend::{
    Backend as _, CheckFinding, CheckReport, Failure, GROUP_CHECK, PROBLEMS_CHECK, ProblemView,
};
use quorate_core::{
    analysis::{
        Code, Severity,
        checks::{self, Check},
        members::server::{ServerReachability, ServerView},
        observation::ProbeResult,
        problem::View,
    },
    plan::watermarks,
    publish,
    structure::{Cluster, Durability, Member},
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1::{CheckRequest, topology_client::TopologyClient};
use quorate_session::{ReadError, SessionError, keyring};
use std::collections::BTreeMap;

/// Timeout for checking one server. The request to another node gets one second more.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for this node to apply what the leader has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a check waits for the first inventory of a server.
const INVENTORY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long the records may take to catch up with a cluster's last event, and with a change that only an inventory shows.
const SETTLE_AFTER_EVENT_MS: u64 = 5_000;
const SETTLE_AFTER_INVENTORY: Duration = Duration::from_millis(600);
/// Disk sync time, in microseconds, above which the disk is reported as slow. Every commit of the group waits
/// for a sync.
const SYNC_MAX_US: u64 = 20_000;
const VOTERS_MIN: usize = 3;
/// The problems that a check tests afresh.
const CHECKED_DIRECTLY: [Code; 5] = [
    Code::MissingGrant,
    Code::ReplicationAccountRefused,
    Code::MovedByOthers,
    Code::QuarantinedServer,
    Code::ChangedReplica,
];
const CREDENTIALS_CHECK: &str = "credentials";

impl NodeBackend {
    /// Runs the checks of a cluster or of one of its servers. With `is_local_only`, the other nodes are not
    /// asked to run them too.
    pub(super) async fn check_now(
        &self,
        id: &ClusterId,
        server: Option<&ServerId>,
        is_local_only: bool,
    ) -> Result<CheckReport, Failure> {
        if !is_local_only {
            self.let_settle(id).await;
        }
        // An empty id checks only the nodes' configuration files.
        let cluster = if id.0.is_empty() { None } else { Some(self.cluster(id)?) };
        let is_selected = |member: &&Member| server.is_none_or(|server| *server == member.server);
        let selected: Vec<&Member> =
            cluster.iter().flat_map(|cluster| cluster.members.values()).filter(is_selected).collect();
        let target = server.map_or_else(|| id.0.clone(), |server| server.0.clone());
        let others = async {
            match is_local_only {
                true => Vec::new(),
                false => self.check_on_other_nodes(&target).await,
            }
        };
        let local = async {
            let mut findings = Vec::new();
            if let Some(cluster) = cluster.clone() {
                let members: Vec<Member> = selected.iter().copied().cloned().collect();
                let check =
                    async move |node: Self| node.check_locally(&cluster, &Vec::from_iter(&members)).await;
                findings = self.shared(Line::Checks(id.clone()), format!("check {server:?}"), check).await?;
            }
            findings.extend(self.undefined_hooks().await);
            Ok::<_, Failure>(findings)
        };
        let (local, others) = tokio::try_join!(local, async { Ok(others.await) })?;
        let me = self.raft.node_id();
        let mut nodes = vec![me];
        let mut findings = local;
        for (node, response) in others {
            match response {
                Ok(found) => {
                    nodes.push(node);
                    found.into_iter().for_each(|found| merge_finding(&mut findings, found));
                }
                Err(why) => merge_finding(
                    &mut findings,
                    self.finding(
                        Check::Ports.name(),
                        format!("node {node} does not respond: {why}"),
                        "start the node, or make its node port reachable from the other nodes".into(),
                    ),
                ),
            }
        }
        if let Some(cluster) = cluster.as_ref().filter(|_| !is_local_only) {
            let problems = self.other_problems(cluster, server, &findings);
            let found = problems.into_iter().chain(self.check_group_size());
            findings
                .extend(found.map(|found| CheckFinding { nodes: nodes.iter().copied().collect(), ..found }));
        }
        nodes.sort_unstable();
        let servers: Vec<String> = selected.iter().map(|member| member.address.to_string()).collect();
        let position = |found: &CheckFinding| {
            servers.iter().position(|server| *server == found.server).unwrap_or(usize::MAX)
        };
        findings.sort_by_key(position);
        Ok(CheckReport { findings, servers, nodes })
    }

    /// Gives the records a moment to catch up with a command that has just ended, if anything looks wrong.
    async fn let_settle(&self, id: &ClusterId) {
        let doubtful = || {
            self.cluster(id).ok().filter(|cluster| {
                matches!(cluster.durability, Durability::Unprotected { .. })
                    || self.local_problems(id).iter().any(|problem| problem.severity != Severity::Info)
            })
        };
        let Some(cluster) = doubtful() else { return };
        self.observer.inventory(cluster.members.into_keys().collect()).await;
        let began = Instant::now();
        let limit = || if self.has_recent_event(id) { INVENTORY_TIMEOUT } else { SETTLE_AFTER_INVENTORY };
        while doubtful().is_some() && began.elapsed() < limit() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    fn has_recent_event(&self, id: &ClusterId) -> bool {
        let Some(now_ms) = self.log_now_ms() else { return true };
        self.raft.read(|state| {
            let mut recent =
                state.audit.iter().rev().take_while(|it| it.at_ms + SETTLE_AFTER_EVENT_MS > now_ms);
            recent.any(|event| event.cluster.as_ref().is_none_or(|cluster| cluster == id))
        })
    }

    /// Returns the current problems, except those that a finding already describes.
    fn other_problems(
        &self,
        cluster: &Cluster,
        only: Option<&ServerId>,
        findings: &[CheckFinding],
    ) -> Vec<CheckFinding> {
        let finding = |problem: ProblemView| {
            let member = problem.server.as_ref().and_then(|server| cluster.members.get(server));
            let server = member.map(|member| member.address.to_string()).unwrap_or_default();
            let is_unreachable =
                findings.iter().any(|found| found.server == server && found.check == Check::Ports.name());
            let is_new = !is_unreachable && !CHECKED_DIRECTLY.contains(&problem.code);
            (is_new
                && problem.severity != Severity::Info
                && only.is_none_or(|only| problem.server.as_ref() == Some(only)))
            .then(|| CheckFinding {
                server,
                ..self.finding(
                    PROBLEMS_CHECK,
                    problem.text,
                    format!("see `quorate explain {}`", problem.code),
                )
            })
        };
        self.local_problems(&cluster.id).into_iter().filter_map(finding).collect()
    }

    fn check_group_size(&self) -> Option<CheckFinding> {
        let voters = self.raft.membership().voters.len();
        let text = format!(
            "the group has {voters} of the {VOTERS_MIN} voters that it needs to survive the loss of a node"
        );
        (voters < VOTERS_MIN)
            .then(|| self.finding(GROUP_CHECK, text, "add nodes with `quorate nodes add`".into()))
    }

    /// Returns a finding of this node that is about no server.
    fn finding(&self, check: &str, text: String, mend: String) -> CheckFinding {
        CheckFinding {
            check: check.to_owned(),
            server: String::new(),
            text,
            mend,
            nodes: [self.raft.node_id()].into(),
        }
    }

    /// Returns the member with the error that names its version, if that is why it cannot be read.
    async fn too_old_to_read(&self, member: &Member) -> Option<(ServerId, String)> {
        match self
            .context
            .within(Duration::from_millis(500), self.context.ports.servers.read(&member.address))
            .await?
        {
            Err(ReadError::Session(SessionError::Unsupported(why))) => Some((member.server.clone(), why)),
            _ => None,
        }
    }

    /// Returns the finding for a server that answers probes, but could not be inspected over a new session.
    async fn failed_inspection(&self, member: &Member, why: SessionError) -> CheckFinding {
        let read =
            self.context.within(INVENTORY_TIMEOUT, self.context.ports.servers.read(&member.address)).await;
        let (check, text, fix) = match read {
            Some(Err(ReadError::Session(
                SessionError::AccessDenied { .. } | SessionError::Tls(_) | SessionError::NoTls,
            ))) => (
                CREDENTIALS_CHECK,
                format!("Quorate's open sessions work, but a new one fails: {why}"),
                "if the account or the certificates have changed, update the node's files",
            ),
            _ => (
                Check::Ports.name(),
                format!("the server answers probes, but its checks did not complete: {why}"),
                "look for an overloaded server, node or network, and run the check again",
            ),
        };
        CheckFinding { server: member.address.to_string(), ..self.finding(check, text, fix.to_owned()) }
    }

    /// Runs the checks from this node.
    async fn check_locally(&self, cluster: &Cluster, selected: &[&Member]) -> Vec<CheckFinding> {
        let me = self.raft.node_id();
        if let Some(name) =
            cluster.credentials.as_deref().filter(|name| !self.context.ports.servers.has_credentials(name))
        {
            let fix = format!("add `[credentials.{name}]` to the file and send the node SIGHUP");
            return vec![self.finding(CREDENTIALS_CHECK, keyring::missing_set(name), fix)];
        }
        let inspected =
            join_all(selected.iter().map(|member| self.context.ports.servers.inspect(&member.address))).await;
        let mut snapshot = self.observe_with_settings(cluster, selected).await;
        let (mut failed_logins, mut has_changed) = (Vec::new(), false);
        for (member, inspected) in selected.iter().zip(inspected) {
            let Some(observation) = snapshot.observations.get_mut(&member.server) else { continue };
            match inspected {
                Ok(Some(access)) => {
                    let before = observation.access.replace(access.clone());
                    has_changed |= before.is_some_and(|before| {
                        before.replication != access.replication
                            || before.grants != access.grants
                            || !before.has_same_configuration(&access)
                    });
                }
                // Open sessions outlive a change of the password.
                Err(why) if matches!(observation.last_attempt, Some((_, ProbeResult::Answered))) => {
                    failed_logins.push(self.failed_inspection(member, why).await);
                }
                _ => {}
            }
        }
        let is_unread = |member: &&&Member| {
            snapshot.observations.get(&member.server).is_none_or(|seen| seen.facts.is_none())
        };
        let too_old = selected.iter().filter(is_unread).map(|member| self.too_old_to_read(member));
        let too_old: BTreeMap<ServerId, String> = join_all(too_old).await.into_iter().flatten().collect();
        let mut findings = self.raft.read(|state| {
            let view = View {
                cluster,
                observations: &snapshot.observations,
                policy: state.policy_of(&cluster.id),
                downtimes: &state.downtimes,
                rejoin_tasks: &state.rejoin_tasks,
                now_ms: snapshot.now_ms,
                urgent_round_done_ms: None,
                recoveries_running: cluster.active_recovery.is_some(),
                moving: &snapshot.moving,
            };
            let of_server = |member: &&Member| {
                let server = ServerView::new(&view, None, member);
                let address = member.address.to_string();
                let too_old = too_old.get(&member.server).cloned();
                let unreached = unreachable_reason(&server).filter(|_| too_old.is_none());
                let version =
                    too_old.map(|why| (why, "upgrade the server")).or_else(|| server.facts?.unsupported());
                let unsupported = version.map(|(text, fix)| CheckFinding {
                    check: "version".to_owned(),
                    server: address.clone(),
                    text,
                    mend: fix.to_owned(),
                    nodes: [me].into(),
                });
                let unreached = unreached.map(|what| {
                    let fix = "start the server, or make its port reachable from this node".to_owned();
                    checks::Finding { check: Check::Ports, what, mend: fix }
                });
                let watermark = snapshot.sets.marks.get(&member.server);
                let unconfirmed = checks::unconfirmed(&server, |facts| {
                    watermarks::lost_transactions(watermark, facts, &facts.executed)
                        .map(|lost| lost.to_string())
                });
                let found = unreached.into_iter().chain(unconfirmed).chain(checks::run_all(&server));
                let found = found.map(move |found| CheckFinding {
                    check: found.check.name().to_owned(),
                    server: address.clone(),
                    text: found.what,
                    mend: found.mend,
                    nodes: [me].into(),
                });
                unsupported.into_iter().chain(found).collect::<Vec<_>>()
            };
            selected.iter().flat_map(of_server).collect::<Vec<_>>()
        });
        if !findings.is_empty() || has_changed {
            // Refresh the inventory, so that `quorate problems` agrees.
            self.observer.inventory(selected.iter().map(|member| member.server.clone()).collect()).await;
        }
        findings.extend(failed_logins.into_iter().chain(self.check_disk()));
        findings
    }

    /// Returns this node's observations. Just after a discovery it first waits for the servers' settings,
    /// which only an inventory reads.
    async fn observe_with_settings(&self, cluster: &Cluster, selected: &[&Member]) -> ProbeSnapshot {
        let deadline = Instant::now() + INVENTORY_TIMEOUT;
        loop {
            let snapshot = self.observer.snapshot(cluster.id.clone()).await.unwrap_or_default();
            let is_pending = |member: &&Member| {
                let Some(observation) = snapshot.observations.get(&member.server) else { return true };
                let has_settings = observation.facts.as_ref().is_some_and(|facts| facts.routine.is_some());
                let has_failed =
                    observation.last_attempt.as_ref().is_some_and(|(_, end)| *end != ProbeResult::Answered);
                !has_settings && !has_failed && !member.is_binlog_server()
            };
            if !selected.iter().any(is_pending) || Instant::now() >= deadline {
                return snapshot;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns findings for the commands, webhooks and stores that the policy names but this node's
    /// configuration file does not define.
    async fn undefined_hooks(&self) -> Vec<CheckFinding> {
        // A follower may not have applied a policy that was set a moment ago.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.raft.read_barrier()).await;
        let mut required = self.raft.read(publish::required);
        required.retain(|(destination, _)| !self.context.ports.host.defines(destination));
        let finding = |(destination, entry)| CheckFinding {
            check: "hooks".to_owned(),
            server: String::new(),
            text: format!("{entry} names {destination}, which the node's configuration file does not define"),
            mend: format!(
                "add {destination} to the file and send the node SIGHUP, or remove it from {entry}"
            ),
            nodes: [self.raft.node_id()].into(),
        };
        required.into_iter().map(finding).collect()
    }

    /// Returns a finding if this node's disk is slow. Every commit waits for the disks of a quorum.
    fn check_disk(&self) -> Option<CheckFinding> {
        let typical_us = self.raft.typical_sync_us().filter(|us| *us > SYNC_MAX_US)?;
        let (me, slowest_us) = (self.raft.node_id(), self.raft.sync_stats()?.max_us);
        let what = format!(
            "node {me}: a disk sync typically takes {} ms (slowest: {} ms)",
            typical_us / 1_000,
            slowest_us / 1_000
        );
        Some(self.finding(Check::Disks.name(), what, "put the node's data_dir on a dedicated SSD".into()))
    }

    async fn check_on_other_nodes(&self, target: &str) -> Vec<(u64, Result<Vec<CheckFinding>, String>)> {
        let me = self.raft.node_id();
        let nodes = self.raft.membership().nodes;
        let query = async |node: u64| {
            let response = async {
                let channel = self.raft.peer_channel(node).map_err(|error| error.to_string())?;
                let request = CheckRequest { target: target.to_owned(), own: true };
                let response = TopologyClient::new(channel).check(request).await;
                response.map_err(|status| status.message().to_owned())
            };
            let response = tokio::time::timeout(CHECK_TIMEOUT + Duration::from_secs(1), response).await;
            let response = response.unwrap_or_else(|_| Err("the request timed out".into()));
            let found = response.map(|response| {
                let found = response.into_inner().findings.into_iter();
                found
                    .map(|f| CheckFinding {
                        check: f.check,
                        server: f.server,
                        text: f.text,
                        mend: f.mend,
                        nodes: f.nodes.into_iter().collect(),
                    })
                    .collect::<Vec<_>>()
            });
            (node, found)
        };
        join_all(nodes.keys().copied().filter(|node| *node != me).map(query)).await
    }
}

/// Returns the known problems that could make a recovery fail halfway.
pub(super) fn recovery_obstacles(problems: &[ProblemView]) -> impl Iterator<Item = String> {
    let codes = [Code::MissingGrant, Code::ReplicationAccountRefused, Code::MovedByOthers];
    problems.iter().filter(move |problem| codes.contains(&problem.code)).map(|problem| problem.text.clone())
}

/// Adds a finding, merging it with an equal finding from another node.
fn merge_finding(findings: &mut Vec<CheckFinding>, found: CheckFinding) {
    let same = findings.iter_mut().find(|known| {
        (&known.check, &known.server, &known.mend) == (&found.check, &found.server, &found.mend)
    });
    match same {
        Some(known) => known.nodes.extend(found.nodes),
        None => findings.push(found),
    }
}

fn unreachable_reason(server: &ServerView<'_>) -> Option<String> {
    match &server.presence {
        ServerReachability::Answers => None,
        ServerReachability::Away { how, .. } => Some(format!("the server does not respond: {how}")),
        ServerReachability::Full => Some("the server has reached its connection limit".to_owned()),
        ServerReachability::LoginFailed { why } => {
            Some(format!("the server rejects the login of Quorate's account: {why}"))
        }
        ServerReachability::Stranger { seen } => {
            Some(format!("a different server responds at this address: {seen}"))
        }
        ServerReachability::Unknown { why } => Some(why.clone()),
    }
}
