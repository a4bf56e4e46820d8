//! Looks up clusters and servers by the names that scripts use: an alias, `HOST:PORT` or a host name.
//! orchestrator accepts any substring of a host name. Here a prefix must end at a dot, so that `db1` never
//! matches `db10`.

use std::collections::BTreeMap;

use quorate_model::filters;
use regex::bytes::Regex;

use super::{
    group::{ApiError, Group, rpc},
    pseudo_gtid,
};
use quorate_model::address::Address;
use quorate_proto::v1 as pb;

/// The port that is assumed when a name has none.
const SERVER_PORT: u16 = 3306;
/// The number of clusters that one call returns, which keeps its response below the size limit.
const PAGE_SIZE: u32 = 500;

/// Returns all clusters, sorted by their orchestrator name.
pub async fn all(group: &dyn Group) -> Result<Vec<pb::Cluster>, ApiError> {
    let mut request = pb::ListClustersRequest { whole: true, page_size: PAGE_SIZE, ..Default::default() };
    let mut by_id = BTreeMap::new();
    loop {
        let page = rpc(group, request.clone()).await?;
        // A cluster that is renamed meanwhile may be on two pages.
        by_id.extend(page.whole.into_iter().map(|cluster| (cluster.cluster.clone(), cluster)));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    let mut clusters: Vec<pb::Cluster> = by_id.into_values().collect();
    clusters.sort_by_cached_key(name);
    for cluster in &mut clusters {
        note_missing_markers(group, cluster).await;
    }
    Ok(clusters)
}

/// Returns the cluster that `hint` names. If there is none, retries with the default port appended.
pub async fn cluster(group: &dyn Group, hint: &str) -> Result<pb::Cluster, ApiError> {
    let get = |cluster: String| rpc(group, pb::GetClusterRequest { cluster, stale: false });
    let mut cluster = match (get(hint.to_owned()).await, Address::parse_with_port(hint, SERVER_PORT)) {
        (Err(unknown), Ok(address)) if unknown.reason == "NOT_FOUND" && address.to_string() != hint => {
            get(address.to_string()).await.map_err(|_| unknown)
        }
        (found, _) => found,
    }?;
    note_missing_markers(group, &mut cluster).await;
    Ok(cluster)
}

/// Lists all replicas by position as unmatchable if the cluster's policy uses no markers.
async fn note_missing_markers(group: &dyn Group, cluster: &mut pb::Cluster) {
    let by_position = cluster.members.iter().filter(|member| pseudo_gtid::is_by_position(member));
    let by_position: Vec<String> = by_position.map(|member| member.address.clone()).collect();
    let request = pb::GetClusterPolicyRequest { cluster: cluster.cluster.clone(), stale: false };
    if !by_position.is_empty() && !rpc(group, request).await.is_ok_and(pseudo_gtid::are_markers_written) {
        cluster.readiness.get_or_insert_default().unmatchable = by_position;
    }
}

/// A server together with its cluster.
pub struct Server {
    pub cluster: pb::Cluster,
    index: usize,
}

impl Server {
    pub fn member(&self) -> &pb::Member {
        &self.cluster.members[self.index]
    }

    /// Returns the server's `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.member().address
    }

    /// Returns the server's direct replicas.
    pub fn replicas(&self) -> impl Iterator<Item = &pb::Member> {
        replicas(&self.cluster, self.member())
    }
}

/// Looks up a server by host and port.
pub async fn server(group: &dyn Group, host: &str, port: &str) -> Result<Server, ApiError> {
    let port: u16 = port.parse().map_err(|_| ApiError::invalid(format!("invalid port `{port}`")))?;
    server_at(group, &Address::new(host, port).to_string()).await
}

/// Looks up a server by `HOST[:PORT]` or by id.
pub async fn server_at(group: &dyn Group, name: &str) -> Result<Server, ApiError> {
    let cluster = cluster(group, name).await?;
    let at = member(&cluster, name);
    let at = at.ok_or_else(|| ApiError::unknown(format!("{} has no server {name}", self::name(&cluster))))?;
    Ok(Server { cluster, index: at })
}

/// Returns the index of the member with this address or id, or else of the only member whose host name has
/// this prefix.
pub fn member(cluster: &pb::Cluster, name: &str) -> Option<usize> {
    let members = cluster.members.iter().enumerate();
    let wanted = Address::parse_with_port(name, SERVER_PORT).ok()?;
    let text = wanted.to_string();
    let exact = members.clone().find(|(_, member)| member.address == text || member.server == name);
    let has_prefix = |member: &pb::Member| {
        let address: Option<Address> = member.address.parse().ok();
        let rest =
            |address: &Address| address.host.strip_prefix(&wanted.host).map(|rest| rest.starts_with('.'));
        address.is_some_and(|address| address.port == wanted.port && rest(&address) == Some(true))
    };
    let mut by_prefix = members.filter(|(_, member)| has_prefix(member));
    let found = exact.or_else(|| by_prefix.next().filter(|_| by_prefix.next().is_none()));
    found.map(|(index, _)| index)
}

/// Compiles the parameter `pattern`. An empty pattern matches every server.
pub fn pattern(text: &str) -> Result<Regex, ApiError> {
    filters::compile_new(text)
        .map_err(|why| ApiError::invalid(format!("invalid regular expression: it {why}")))
}

/// Returns a cluster's orchestrator name: the address of its primary, or of its first member if it has no
/// primary.
pub fn name(cluster: &pb::Cluster) -> String {
    let first = || cluster.members.first().map(|member| member.address.clone());
    Some(cluster.primary.clone()).filter(|primary| !primary.is_empty()).or_else(first).unwrap_or_default()
}

/// Returns a cluster's alias, or its name if it has none. orchestrator's aliases are never empty.
pub fn alias(cluster: &pb::Cluster) -> String {
    if cluster.alias.is_empty() { name(cluster) } else { cluster.alias.clone() }
}

/// Returns the direct replicas of a member.
pub fn replicas<'a>(
    cluster: &'a pb::Cluster,
    source: &'a pb::Member,
) -> impl Iterator<Item = &'a pb::Member> + use<'a> {
    cluster.members.iter().filter(move |member| member.source_server == source.server)
}

/// Returns the ids of the servers in a replication loop. orchestrator calls them co-masters.
pub(crate) fn in_replication_loop(cluster: &pb::Cluster) -> Vec<&str> {
    let source = |server: &str| {
        let member = cluster.members.iter().find(|member| member.server == server);
        member.map(|member| member.source_server.as_str()).filter(|source| !source.is_empty())
    };
    let is_own_ancestor = |member: &&pb::Member| {
        let ancestor = std::iter::successors(source(&member.server), |ancestor| source(ancestor));
        ancestor.take(cluster.members.len()).any(|ancestor| ancestor == member.server)
    };
    cluster.members.iter().filter(is_own_ancestor).map(|member| member.server.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unique_host_prefix_finds_the_server() {
        let at = |address: &str| pb::Member { address: address.into(), ..Default::default() };
        let members = ["db1.example:3306", "db2.example:3306", "db2.example:3307"].map(at).to_vec();
        let cluster = pb::Cluster { members, ..Default::default() };
        for (name, found) in [
            ("db1.example:3306", Some(0)),
            ("db1", Some(0)),
            ("db2", Some(1)),
            ("db2:3307", Some(2)),
            ("db", None),
            ("b2", None),
            ("db3", None),
            ("", None),
        ] {
            assert_eq!(member(&cluster, name), found, "{name}");
        }
    }
}
