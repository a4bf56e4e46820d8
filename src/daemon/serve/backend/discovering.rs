//! Records the result of a discovery: adopts a new cluster, extends a known one, or takes one over from
//! another group.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;

use super::NodeBackend;
use crate::{
    base::context::NodeContext,
    lead::leader::{ownership, replication_group_reason},
    observe::discovery::{DiscoverError, DiscoveredTopology, Discovery, NotAdoptable},
};
use quorate_api::backend::{Backend, DiscoveryRequest, DiscoveryResult, Failure, ServerErrorKind};
use quorate_core::structure::Cluster;
use quorate_core::{
    analysis::checks::grants,
    plan::unrecorded,
    refusal::Refusal,
    replicated::{Change, Outcome, State},
    structure::{
        Member,
        starts::{PrimaryRun, WriteMode},
    },
};
use quorate_model::{
    address::Address,
    ownership::OwnershipMarker,
    server::{ClusterId, ReplicationGroup},
};
use quorate_proto::v1::{GetNodeReportRequest, nodes_client::NodesClient};
use quorate_session::{
    ReadError, Resource, SessionError,
    keyring::{self, DEFAULT_SET},
};

/// How long a takeover waits for the group to get its id, in milliseconds.
const GROUP_ID_TIMEOUT_MS: u64 = 5_000;
/// Number of attempts to change the ownership markers. One can fail merely because a stall of this node
/// invalidated its permit.
const MARKER_ATTEMPTS: usize = 3;
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl NodeBackend {
    /// Crawls the topology and commits the result.
    pub(super) async fn discover_now(
        &self,
        request: DiscoveryRequest,
        credentials: Option<&str>,
    ) -> Result<DiscoveryResult, Failure> {
        let found = self.crawl_and_check(&request.address, request.take_over, credentials).await?;
        self.commit_found(&request, found, credentials).await
    }

    /// Refuses a set of credentials that a node lacks, or that a member rejects. Unreachable ones do not count.
    pub(super) async fn try_credentials(&self, id: &ClusterId, name: &str) -> Result<(), Failure> {
        let cluster = self.cluster(id)?;
        let lacks_set = async |node: u64| {
            let mut client = NodesClient::new(self.raft.peer_channel(node).ok()?)
                .max_decoding_message_size(quorate_api::RESPONSE_BYTES_MAX);
            let report = self
                .context
                .within(PEER_TIMEOUT, client.get_node_report(GetNodeReportRequest {}))
                .await?
                .ok()?;
            report.get_ref().credentials.iter().all(|own| own != name).then_some(node)
        };
        let others = self.raft.membership().nodes.into_keys().filter(|node| *node != self.raft.node_id());
        if let Some(node) = join_all(others.map(lacks_set)).await.into_iter().flatten().next() {
            return Err(Refusal::Invalid(format!("node {node}: {}", keyring::missing_set(name))).into());
        }
        let members = || cluster.members.values().filter(|member| member.is_in_service());
        let reads = members().map(|member| self.context.ports.servers.read_as(&member.address, name));
        for (member, read) in members().zip(join_all(reads).await) {
            if let Err(
                why @ (ReadError::Grant(_)
                | ReadError::Session(
                    SessionError::AccessDenied { .. } | SessionError::Tls(_) | SessionError::NoTls,
                )),
            ) = read.ok_or_else(|| Refusal::Invalid(keyring::missing_set(name)))?
            {
                return Err(discover_failure(DiscoverError::Seed { address: member.address.clone(), why }));
            }
        }
        Ok(())
    }

    /// Crawls the topology and checks its grants, on the discovery thread. Changes nothing.
    pub(crate) async fn crawl_and_check(
        &self,
        address: &Address,
        take_over: bool,
        credentials: Option<&str>,
    ) -> Result<DiscoveredTopology, Failure> {
        if let Some(name) = credentials.filter(|name| !self.context.ports.servers.has_credentials(name)) {
            return Err(Refusal::Invalid(keyring::missing_set(name)).into());
        }
        let (discovery, context) = (self.discovery.clone(), self.context.clone());
        let recorded = context.read(|state| {
            let (cluster, member) = state.member_by_short_address(address)?;
            Some((member.address.clone(), cluster.credentials.clone()))
        });
        let (seed, credentials) = recorded.unwrap_or((address.clone(), credentials.map(str::to_owned)));
        let work = async move {
            let found = discovery.crawl_for(&seed, take_over).await.map_err(discover_failure)?;
            check_grants(&context, &discovery, &found).await?;
            Ok(found)
        };
        self.discovery.on_own_thread(keyring::on_behalf_of(credentials.as_deref(), work)).await
    }

    /// Disables recoveries at once if the primary belongs to a replication group (Group Replication, Galera),
    /// which elects its own primary. If this commit fails, the leader's reconciler disables them later.
    async fn defer_to_replication_group(&self, id: &ClusterId, group: Option<&ReplicationGroup>, by: &str) {
        let primary = self.context.read(|state| state.clusters.get(id)?.primary_member().cloned());
        if let Some((group, primary)) = group.zip(primary) {
            self.disable_recoveries(id, replication_group_reason(group, &primary), by).await;
        }
    }

    async fn disable_recoveries(&self, id: &ClusterId, why: String, by: &str) {
        let change = Change::SetRecoveries { cluster: Some(id.clone()), enabled: false, why };
        if let Err(error) = self.context.group.submit(change, by, None).await {
            tracing::info!(cluster = %id, %error, "could not disable automatic recoveries for the cluster");
        }
    }

    /// Takes the cluster over by changing its ownership markers. If that fails, both groups may consider the
    /// cluster theirs, so this group disables its own recoveries.
    async fn take_over(&self, id: &ClusterId, others: Vec<OwnershipMarker>, by: &str) -> Result<(), String> {
        let Err(why) = self.replace_ownership_markers(id, &others).await else { return Ok(()) };
        let why = format!(
            "the ownership markers still name another group ({why}), so this group will not recover \
             the cluster. Fix the cause, then run `quorate take-over` again"
        );
        if !others.is_empty() {
            self.disable_recoveries(id, why.clone(), by).await;
        }
        Err(why)
    }

    /// Replaces the other groups' ownership markers with this group's.
    async fn replace_ownership_markers(
        &self,
        id: &ClusterId,
        others: &[OwnershipMarker],
    ) -> Result<(), String> {
        // A new group gets its id within a few seconds.
        let since_ms = self.context.now_ms();
        while self.context.read(|state| state.group_id.is_none())
            && self.context.now_ms() < since_ms + GROUP_ID_TIMEOUT_MS
        {
            self.context.sleep(Duration::from_millis(100)).await;
        }
        let (primary, own_marker) = self.context.read(|state| {
            let primary = state.clusters.get(id).and_then(|cluster| cluster.primary_member().cloned());
            (primary, ownership::own_claim(state, id))
        });
        let primary = primary.ok_or("the cluster has no known primary")?;
        let own_marker = own_marker.ok_or("this group has no id yet")?;
        let mut tries = 1..MARKER_ATTEMPTS;
        while let Err(why) =
            ownership::write_marker(&self.context, &primary, Some(own_marker.clone()), others.to_vec()).await
        {
            tries.next().ok_or(why)?;
        }
        self.observer.inventory(vec![primary.server]).await;
        Ok(())
    }

    /// Adds discovered servers that are not on record to a known cluster. Returns a message that names them,
    /// if there are any.
    async fn add_new_members(
        &self,
        id: &ClusterId,
        found: &DiscoveredTopology,
        request: &DiscoveryRequest,
    ) -> Result<Option<String>, Failure> {
        let cluster = self.cluster(id)?;
        let mut members = self.raft.read(|state| found.members_missing_from(state, &cluster));
        members.extend(self.moved_to(&cluster, found, &request.address).await);
        if members.is_empty() {
            return Ok(None);
        }
        let names: Vec<String> = members.iter().map(|member| member.address.to_string()).collect();
        let why = format!("added to the cluster: {}", names.join(", "));
        if request.dry_run {
            return Ok(Some(format!("would be {why}")));
        }
        let change = Change::UpdateMembers {
            cluster: cluster.id,
            generation: cluster.generation,
            members,
            why: why.clone(),
        };
        Ok(Some(match self.submit(change, &request.by, None).await? {
            (_, Outcome::Refused(refusal)) => {
                format!("{} could not be added right now: {refusal}", names.join(", "))
            }
            _ => why,
        }))
    }

    /// Returns the new record of a member that no longer responds at its address, and has been found at `address`.
    async fn moved_to(
        &self,
        cluster: &Cluster,
        found: &DiscoveredTopology,
        address: &Address,
    ) -> Option<Member> {
        let seed = found.members.iter().find(|member| member.address == *address)?;
        let member =
            cluster.members.values().find(|member| member.identity.server_id == seed.identity.server_id)?;
        self.raft.read(|state| state.member_at(address).is_none()).then_some(())?;
        let at_old_address = self.discovery.read(&member.address).await;
        at_old_address.err().filter(|why| !why.is_access_denied())?;
        let facts =
            keyring::on_behalf_of(cluster.credentials.as_deref(), self.discovery.read(address)).await.ok()?;
        unrecorded::at_new_address(cluster, member, address, &facts)
    }

    /// Replaces the markers of other groups, and returns the warnings for the operator.
    async fn complete_take_over(
        &self,
        cluster: &ClusterId,
        current: Option<&Cluster>,
        claims: Vec<OwnershipMarker>,
        by: &str,
    ) -> Result<Vec<String>, Failure> {
        let mut warnings = Vec::new();
        // The other group reads the markers only during an inventory.
        warnings.extend((!claims.is_empty()).then(|| {
            "the previous group stops managing this cluster when it reads the new ownership \
                 marker, usually within a minute (`inventory_interval_ms`). Until then both groups \
                 could fail it over, so stop the previous group's nodes if they are running"
                .to_owned()
        }));
        let has_other_owner = !claims.is_empty();
        match self.take_over(cluster, claims, by).await {
            Err(why) if has_other_owner => {
                let name = current.map_or(cluster.0.as_str(), |current| current.name());
                return Err(Failure::Incomplete(format!(
                    "cluster {name} was recorded with automatic recoveries off, but it was not \
                         taken over: {why}"
                )));
            }
            outcome => warnings.extend(outcome.err()),
        }
        let name_if_disabled = |s: &State| {
            s.clusters.get(cluster).filter(|c| !c.recoveries.enabled).map(|c| c.name().to_owned())
        };
        warnings.extend(self.context.read(name_if_disabled).map(|name| {
            format!(
                "automatic recoveries are off; enable them with `quorate recoveries-enabled on \
                     --cluster {name}`"
            )
        }));
        Ok(warnings)
    }

    /// Adopts the topology as a new cluster, or adds its new members to the cluster on record.
    pub(crate) async fn commit_found(
        &self,
        request: &DiscoveryRequest,
        mut found: DiscoveredTopology,
        credentials: Option<&str>,
    ) -> Result<DiscoveryResult, Failure> {
        let known = self.raft.read(|state| found.recorded_cluster(state));
        let is_fed = |member: &&mut Member| {
            found.primary.as_ref() == Some(&member.server) && member.channels > 0 && member.source.is_none()
        };
        let fed = found.members.iter_mut().find(is_fed).map(|primary| {
            primary.channels = 0;
            primary.clone()
        });
        let outside = match fed {
            Some(primary) => {
                let read = keyring::as_named(self.read_outside_channel(&found, &primary));
                Some(keyring::on_behalf_of(credentials, read).await?)
            }
            None => None,
        };
        let mut warnings = warnings_about(&found, request);
        let adopted = known.is_none();
        let cluster = known.unwrap_or_else(|| ClusterId(format!("c-{}", short_id())));
        let mut index = 0;
        if !request.dry_run && adopted {
            if outside.is_some() {
                self.record_outside_channel(&cluster, outside.as_ref(), (false, &request.by)).await?;
            }
            let change = adoption(cluster.clone(), request.alias.clone(), found.clone(), credentials);
            let (at, outcome) = self.submit(change, &request.by, request.request_id.as_deref()).await?;
            index = at;
            if let Outcome::Refused(refusal) = outcome {
                if outside.is_some() {
                    self.record_outside_channel(&cluster, None, (false, &request.by)).await?;
                }
                return Err(refusal.into());
            }
            if let Some(started_at_s) = found.writable_primary_started_at_s {
                // If the leader never probes this run, a restart would look like an operator's `read_only`.
                let run = PrimaryRun { epoch: 1, started_at_s, mode: WriteMode::Writable };
                let change = Change::RecordPrimaryRun { cluster: cluster.clone(), run };
                // The reconciler makes the same record, so a failure here costs nothing else.
                let _ = self.submit(change, &request.by, None).await;
            }
            self.defer_to_replication_group(&cluster, found.replication_group.as_ref(), &request.by).await;
        } else if !adopted {
            warnings.extend(self.add_new_members(&cluster, &found, request).await?);
            let servers = self.cluster(&cluster)?.members.into_keys().collect();
            self.observer.inventory(servers).await;
            warnings.push("the cluster is already known; its members are being read again".into());
        }
        let primary =
            self.raft.read(|state| Some(state.clusters.get(&cluster)?.primary_member()?.address.clone()));
        if let Some(outside) = outside.filter(|it| !request.dry_run && Some(&it.primary) == primary.as_ref())
        {
            let is_standby = adopted && !outside.is_writable;
            self.record_outside_channel(&cluster, Some(&outside), (is_standby, &request.by)).await?;
            warnings.extend(is_standby.then(|| {
                format!(
                    "the cluster is a standby: its primaries stay read-only until `quorate read-only off {}`",
                    outside.primary
                )
            }));
        }
        let current = self.raft.read(|state| state.clusters.get(&cluster).cloned());
        if let (Some(cluster), Some(requested_alias), false) = (&current, &request.alias, adopted)
            && cluster.alias.as_ref() != Some(requested_alias)
        {
            let name = cluster.name();
            warnings.push(format!(
                "the cluster keeps the name {name}; rename it with `quorate alias {name} {requested_alias}`"
            ));
        }
        if let (Some(cluster), Some(requested)) = (&current, credentials)
            && cluster.credentials.as_deref().unwrap_or(DEFAULT_SET) != requested
        {
            let name = cluster.name();
            warnings.push(format!(
                "the cluster keeps its credentials; change them with `quorate credentials {name} {requested}`"
            ));
        }
        if request.take_over && !request.dry_run {
            warnings.extend(
                self.complete_take_over(&cluster, current.as_ref(), found.claims, &request.by).await?,
            );
        }
        let (alias, primary, members) = match current {
            Some(c) => (c.alias.clone(), c.primary.clone(), c.members.values().cloned().collect()),
            None => (request.alias.clone(), found.primary, found.members),
        };
        let durability = found.durability;
        Ok(DiscoveryResult { cluster, alias, adopted, primary, members, durability, warnings, index })
    }
}

/// Returns what the operator should know about the servers that were found.
fn warnings_about(found: &DiscoveredTopology, request: &DiscoveryRequest) -> Vec<String> {
    let mut warnings: Vec<String> =
        found.unread.iter().map(|(address, why)| format!("{address} could not be read: {why}")).collect();
    warnings.extend(found.remarks.iter().cloned());
    warnings.extend(
        found
            .others
            .iter()
            .map(|o| format!("binlog client {o} is not a member; it is listed but not managed")),
    );
    if request.take_over && request.dry_run {
        let others = found.claims.iter().map(|claim| format!("{} (group {})", claim.says, claim.group));
        warnings
            .extend(others.map(|other| format!("would be taken over from another group of nodes: {other}")));
    }
    if found.primary.is_none() {
        warnings.push("no single primary was found; the cluster cannot be recovered until it has one".into());
    }
    warnings
}

fn adoption(
    cluster: ClusterId,
    alias: Option<String>,
    found: DiscoveredTopology,
    credentials: Option<&str>,
) -> Change {
    let DiscoveredTopology { flavor, primary, members, durability, .. } = found;
    match credentials.filter(|name| *name != DEFAULT_SET).map(str::to_owned) {
        Some(credentials) => {
            Change::AdoptWithCredentials { cluster, alias, flavor, primary, members, durability, credentials }
        }
        None => Change::AdoptCluster { cluster, alias, flavor, primary, members, durability },
    }
}

/// Refuses to adopt servers that lack a grant which a failover needs. Such a cluster would look healthy
/// although no replica could be promoted, and at this point one GRANT statement fixes it.
async fn check_grants(
    context: &NodeContext,
    discovery: &Discovery,
    found: &DiscoveredTopology,
) -> Result<(), Failure> {
    let is_known =
        |state: &State| found.members.iter().any(|member| state.member_at(&member.address).is_some());
    if context.read(is_known) {
        // For a cluster that is already on record, a missing grant is reported as a problem instead.
        return Ok(());
    }
    let inspected = join_all(found.members.iter().map(|member| discovery.inspect(&member.address))).await;
    if inspected.iter().any(Result::is_err)
        && let Some(shortage) = context.ports.servers.probe_health().exhausted
    {
        return Err(exhausted(shortage.resource));
    }
    // Groups the servers by the statement that fixes them.
    let mut lacking: BTreeMap<String, (String, Vec<String>)> = BTreeMap::new();
    for (member, inspected) in found.members.iter().zip(inspected) {
        let Ok(Some(access)) = inspected else { continue };
        let missing = grants::missing(&access);
        // An unsupported version would reject the suggested statement.
        if let Some(why) = access.flavor.unsupported(&access.version).filter(|_| !missing.is_empty()) {
            let (address, why) = (member.address.clone(), format!("{why}; upgrade the server"));
            return Err(Failure::Server { trouble: ServerErrorKind::NotAServer, address, why });
        }
        for (what, fix) in missing {
            lacking.entry(fix).or_insert((what, Vec::new())).1.push(member.address.to_string());
        }
    }
    let Some((_, (_, servers))) = lacking.first_key_value() else { return Ok(()) };
    let address = servers[0].parse().unwrap_or_else(|_| found.members[0].address.clone());
    let descriptions =
        lacking.iter().map(|(fix, (what, servers))| format!("{what} on {}: {fix}", servers.join(", ")));
    let why = format!(
        "a failover would fail for lack of privileges. {}. Run this on the primary, from where \
             it replicates to the others, then discover again",
        descriptions.collect::<Vec<_>>().join("; ")
    );
    Err(Failure::Server { trouble: ServerErrorKind::LoginFailed, address, why })
}

fn short_id() -> String {
    uuid::Uuid::new_v4().simple().to_string().chars().take(8).collect()
}

fn exhausted(resource: Resource) -> Failure {
    Failure::Exhausted(format!(
        "the leader node has run out of {resource}, so it cannot read the servers; {}",
        resource.remedy()
    ))
}

fn discover_failure(error: DiscoverError) -> Failure {
    let why = error.to_string();
    let (kind, address) = match error {
        DiscoverError::Seed { address, why } => {
            let kind = match &why {
                ReadError::Session(SessionError::Exhausted(resource)) => {
                    return exhausted(*resource);
                }
                ReadError::Grant(_) | ReadError::Session(SessionError::AccessDenied { .. }) => {
                    ServerErrorKind::LoginFailed
                }
                ReadError::Session(SessionError::NotMySql(_) | SessionError::Unsupported(_)) => {
                    ServerErrorKind::NotAServer
                }
                ReadError::Session(_) => ServerErrorKind::Unreachable,
            };
            let remedy = match &why {
                ReadError::Session(error) => error.remedy(),
                ReadError::Grant(_) => None,
            };
            let why = std::iter::once(why.to_string()).chain(remedy.map(str::to_owned)).collect::<Vec<_>>();
            return Failure::Server { trouble: kind, address, why: why.join("; ") };
        }
        DiscoverError::Duplicate { first, .. } => (ServerErrorKind::DuplicateId, first),
        DiscoverError::Mixed(first, _) => (ServerErrorKind::NotAServer, first),
        DiscoverError::Loop { first, .. } => (ServerErrorKind::Loop, first),
        DiscoverError::Alone(NotAdoptable::SourceUnread { source_address, .. }) => {
            (ServerErrorKind::Unreachable, source_address)
        }
        DiscoverError::Alone(_) | DiscoverError::TooLarge => {
            return Failure::Refused(Refusal::Invalid(why));
        }
    };
    Failure::Server { trouble: kind, address, why }
}
