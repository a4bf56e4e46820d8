//! Endpoints that read clusters and servers.

use serde_json::{Value, json};

use super::{
    analysis,
    group::{ApiError, Group, rpc},
    instance::{self, Listing, Threads, is_fresh},
    lookup::{self, Server},
    pseudo_gtid,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
    tree::{self, TreeFormat},
    wait,
};
use quorate_proto::v1 as pb;

/// The number of replicas per category that `cluster-osc-replicas` returns.
const OSC_REPLICAS_PER_CATEGORY: usize = 2;

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let result = match (endpoint, &parts[..]) {
        ("clusters", []) => from_all_clusters(group, |all| all.iter().map(lookup::name).collect()).await,
        ("clusters-info", []) => from_all_clusters(group, |all| all.iter().map(info).collect()).await,
        ("masters", []) => {
            from_all_clusters(group, |all| all.iter().filter_map(writable_primary).collect()).await
        }
        ("all-instances", []) => search(group, "").await,
        ("bulk-instances", []) => {
            let keys =
                |cluster: &pb::Cluster| cluster.members.iter().map(|m| instance::key(&m.address)).collect();
            from_all_clusters(group, |all| all.iter().flat_map::<Vec<Value>, _>(keys).collect()).await
        }
        ("search", []) => search(group, request.parameter("s")).await,
        ("search", [text]) => search(group, text).await,
        ("downtimed", []) => members(group, "", is_downtimed).await,
        ("downtimed", [hint]) => members(group, hint, is_downtimed).await,
        ("problems", []) => members(group, "", |_, member| has_problem(member)).await,
        ("problems", [hint]) => members(group, hint, |_, member| has_problem(member)).await,
        ("cluster", [hint] | ["alias", hint]) => members(group, hint, |_, _| true).await,
        ("cluster", ["instance", host, port]) => cluster_of_server(group, host, port).await,
        ("cluster-info", [hint] | ["alias", hint]) => {
            lookup::cluster(group, hint).await.and_then(|cluster| ApiResponse::plain(info(&cluster)))
        }
        ("cluster-osc-replicas", [hint]) => osc_replicas(group, hint).await,
        ("master", [hint]) => primary(group, hint).await,
        ("instance", [host, port]) => lookup::server(group, host, port)
            .await
            .and_then(|server| ApiResponse::plain(server_json(&server))),
        ("instance-replicas", [host, port]) => lookup::server(group, host, port)
            .await
            .and_then(|server| ApiResponse::plain(instance::list(&server.cluster, server.replicas()))),
        ("topology" | "topology-tabulated" | "topology-tags", [..]) => {
            topology(group, endpoint, &parts).await
        }
        ("replication-analysis", []) => analyses(group, None, None).await,
        ("replication-analysis", [hint]) => analyses(group, Some(hint), None).await,
        ("replication-analysis", ["instance", host, port]) => match lookup::server(group, host, port).await {
            Ok(server) => analyses(group, Some(server.address()), Some(server.address())).await,
            Err(unknown) => Err(unknown),
        },
        ("can-replicate-from" | "can-replicate-from-gtid", [host, port, source_host, source_port]) => {
            can_replicate_from(group, (host, port), (source_host, source_port)).await
        }
        ("locate-gtid-errant", [host, port]) => errant_binlogs(group, host, port).await,
        ("find", []) => find(group, request.parameter("pattern")).await,
        ("lost-in-recovery", []) => members(group, "", is_lost).await,
        ("instance-status", [host, port]) => instance_status(group, host, port).await,
        ("master-pos-wait", [host, port, position]) => wait_for_position(group, (host, port), position).await,
        ("resolve", [host, port]) => lookup::server(group, host, port)
            .await
            .and_then(|server| ApiResponse::done("Instance resolved", instance::key(server.address()))),
        _ => return None,
    };
    Some(result)
}

/// Returns a server as orchestrator's instance object.
pub fn server_json(server: &Server) -> Value {
    instance::to_json(&server.cluster, server.member())
}

async fn from_all_clusters(group: &dyn Group, render: impl FnOnce(&[pb::Cluster]) -> Value) -> ApiResult {
    ApiResponse::plain(render(&lookup::all(group).await?))
}

/// Lists the matching servers of one cluster, or of all clusters if `hint` is empty.
async fn members(
    group: &dyn Group,
    hint: &str,
    matches: impl Fn(&pb::Cluster, &pb::Member) -> bool,
) -> ApiResult {
    let clusters = match hint {
        "" => lookup::all(group).await?,
        hint => vec![lookup::cluster(group, hint).await?],
    };
    ApiResponse::servers(Listing::new(clusters, matches))
}

fn is_downtimed(cluster: &pb::Cluster, member: &pb::Member) -> bool {
    instance::downtime(cluster, member).is_some()
}

fn is_lost(cluster: &pb::Cluster, member: &pb::Member) -> bool {
    instance::downtime(cluster, member).is_some_and(|downtime| downtime.why == "lost-in-recovery")
}

/// Lists the servers whose `HOST:PORT` matches a regular expression.
async fn find(group: &dyn Group, pattern: &str) -> ApiResult {
    let pattern = lookup::pattern(pattern)?;
    members(group, "", |_, member| pattern.is_match(member.address.as_bytes())).await
}

/// Lists the binlogs of a server that hold its errant transactions.
async fn errant_binlogs(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?.address().to_owned();
    let errant = rpc(group, pb::ListErrantRequest { server: server.clone(), stale: false }).await?;
    if errant.set.is_empty() {
        return Err(ApiError::invalid(format!("locate-errant-gtid: no errant-gtid on {server}")));
    }
    let mut binlogs: Vec<String> =
        errant.transactions.into_iter().map(|transaction| transaction.binlog).collect();
    binlogs.retain(|binlog| !binlog.is_empty());
    binlogs.dedup();
    if binlogs.is_empty() {
        let cause = if errant.unread.is_empty() { "they may have been purged" } else { &errant.unread };
        return Err(ApiError::unknown(format!("no binlog of {server} contains {}: {cause}", errant.set)));
    }
    ApiResponse::done("located errant GTID", binlogs)
}

async fn wait_for_position(group: &dyn Group, (host, port): (&str, &str), position: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    wait::until_applied(group, server.address(), position).await?;
    ApiResponse::done(format!("{} has reached {position}", server.address()), instance::key(server.address()))
}

fn has_problem(member: &pb::Member) -> bool {
    member.downtime.is_none() && !instance::problems(member).is_empty()
}

async fn cluster_of_server(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    ApiResponse::plain(instance::list(&server.cluster, &server.cluster.members))
}

/// Lists the servers whose address, version, cluster name or cluster alias contains `text`, or whose
/// `server_id` equals it.
async fn search(group: &dyn Group, text: &str) -> ApiResult {
    let matches = |cluster: &pb::Cluster, member: &pb::Member| {
        let names = [&member.address, &member.version, &cluster.alias];
        names.into_iter().any(|name| name.contains(text))
            || lookup::name(cluster).contains(text)
            || member.server_id.to_string() == text
    };
    ApiResponse::servers(Listing::new(lookup::all(group).await?, matches).sorted_by_depth())
}

/// Returns a cluster's entry in `clusters-info`.
pub fn info(cluster: &pb::Cluster) -> Value {
    let enabled = cluster.recoveries.as_ref().is_none_or(|switch| switch.enabled);
    let is_filtered_out = cluster.paused.iter().any(|refusal| {
        refusal.reason == "RECOVERIES_DISABLED" && refusal.metadata.get("by").is_some_and(|by| by == "policy")
    });
    let lag = cluster.members.iter().filter_map(|member| member.live.as_ref()?.lag_s).max();
    json!({
        "ClusterName": lookup::name(cluster),
        "ClusterAlias": lookup::alias(cluster),
        "ClusterDomain": cluster.tags.get("domain").map_or("", String::as_str),
        "CountInstances": cluster.members.len(),
        "HeuristicLag": lag.unwrap_or_default(),
        "HasAutomatedMasterRecovery": enabled && !is_filtered_out,
        "HasAutomatedIntermediateMasterRecovery": enabled,
    })
}

fn writable_primary(cluster: &pb::Cluster) -> Option<Value> {
    let primary = cluster.members.iter().find(|member| member.server == cluster.primary_server)?;
    let writable = primary.live.as_ref().is_some_and(|live| live.writable);
    writable.then(|| instance::to_json(cluster, primary))
}

async fn primary(group: &dyn Group, hint: &str) -> ApiResult {
    let cluster = lookup::cluster(group, hint).await?;
    let primary = cluster.members.iter().find(|member| member.server == cluster.primary_server);
    let primary = primary
        .ok_or_else(|| ApiError::unknown(format!("{} has no single primary", lookup::alias(&cluster))))?;
    ApiResponse::plain(instance::to_json(&cluster, primary))
}

/// Lists the replicas whose lag an online schema change should throttle on: the intermediate sources with the
/// most replicas, some of their replicas, some third-tier replicas, and some leaf replicas of the primary.
async fn osc_replicas(group: &dyn Group, hint: &str) -> ApiResult {
    let cluster = lookup::cluster(group, hint).await?;
    let replica_count = |member: &pb::Member| lookup::replicas(&cluster, member).count();
    let reachable_at = |depth: u32| cluster.members.iter().filter(move |m| m.depth == depth && is_fresh(m));
    let mut intermediates: Vec<&pb::Member> =
        reachable_at(1).filter(|member| replica_count(member) > 0).collect();
    intermediates.sort_by_key(|member| std::cmp::Reverse(replica_count(member)));
    intermediates.truncate(OSC_REPLICAS_PER_CATEGORY);
    let share = if intermediates.len() == 1 { OSC_REPLICAS_PER_CATEGORY } else { 1 };
    let second_tier = intermediates.iter().flat_map(|source| {
        lookup::replicas(&cluster, source).filter(|replica| is_fresh(replica)).take(share).collect::<Vec<_>>()
    });
    let mut chosen: Vec<&pb::Member> = intermediates.iter().copied().chain(second_tier).collect();
    chosen.extend(reachable_at(3).take(OSC_REPLICAS_PER_CATEGORY));
    chosen
        .extend(reachable_at(1).filter(|member| replica_count(member) == 0).take(OSC_REPLICAS_PER_CATEGORY));
    ApiResponse::plain(
        chosen.into_iter().map(|member| instance::to_json(&cluster, member)).collect::<Vec<_>>(),
    )
}

async fn topology(group: &dyn Group, endpoint: &str, parts: &[&str]) -> ApiResult {
    let form = match endpoint {
        "topology-tabulated" => TreeFormat::Tabulated,
        "topology-tags" => TreeFormat::Tags,
        _ => TreeFormat::Plain,
    };
    let cluster = match parts {
        [hint] => lookup::cluster(group, hint).await?,
        [host, port] => lookup::server(group, host, port).await?.cluster,
        _ => return Err(ApiError::invalid("the cluster is missing; name a cluster or one of its servers")),
    };
    let text = tree::text(&cluster, has_markers(group, &cluster).await, form);
    ApiResponse::done(format!("Topology for cluster {}", lookup::name(&cluster)), text)
}

async fn instance_status(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    ApiResponse::plain(tree::status(
        &server.cluster,
        server.member(),
        has_markers(group, &server.cluster).await,
    ))
}

/// Returns whether Pseudo-GTID markers are written in a cluster, which takes a replica that needs them.
async fn has_markers(group: &dyn Group, cluster: &pb::Cluster) -> bool {
    let request = pb::GetClusterPolicyRequest { cluster: cluster.cluster.clone(), stale: false };
    cluster.members.iter().any(pseudo_gtid::is_by_position)
        && rpc(group, request).await.is_ok_and(pseudo_gtid::are_markers_written)
}

async fn analyses(group: &dyn Group, hint: Option<&str>, server: Option<&str>) -> ApiResult {
    let clusters = match hint {
        None => lookup::all(group).await?,
        Some(hint) => vec![lookup::cluster(group, hint).await?],
    };
    let found = clusters.iter().flat_map(|cluster| analysis::entries(cluster, server));
    ApiResponse::done("Analysis", found.collect::<Vec<_>>())
}

/// Checks whether a server could replicate from another, by planning the move without running it.
async fn can_replicate_from(group: &dyn Group, replica: (&str, &str), source: (&str, &str)) -> ApiResult {
    let server = lookup::server(group, replica.0, replica.1).await?;
    let target = lookup::server(group, source.0, source.1).await?;
    let key = instance::key(target.address());
    if server.member().source_server != target.member().server
        || !Threads::from_member(server.member()).are_running()
    {
        super::moves::plan_below(group, server.address(), target.address()).await?;
    }
    ApiResponse::done("true", key)
}
