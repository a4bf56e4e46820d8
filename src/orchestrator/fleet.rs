//! Clusters and servers by the names that scripts give: an alias, `HOST:PORT`, or a host alone. orchestrator takes any part of a host
//! name; here its beginning up to a dot is enough, and `db1` never means `db10`.

use regex::Regex;

use super::group::{Failed, Group, ask};
use crate::{model::address::Address, proto::v1 as pb};

/// Port of a server whose name has none.
const SERVER_PORT: u16 = 3306;

/// Every cluster, ordered by the name that orchestrator would give it.
pub async fn all(group: &dyn Group) -> Result<Vec<pb::Cluster>, Failed> {
    let mut clusters = ask(group, pb::ListClustersRequest { whole: true, stale: false }).await?.whole;
    clusters.sort_by_key(name);
    Ok(clusters)
}

/// The cluster that is meant.
pub async fn cluster(group: &dyn Group, hint: &str) -> Result<pb::Cluster, Failed> {
    let get = |cluster: String| ask(group, pb::GetClusterRequest { cluster, stale: false });
    match (get(hint.to_owned()).await, Address::parse_with_port(hint, SERVER_PORT)) {
        (Err(unknown), Ok(address)) if unknown.reason == "NOT_FOUND" && address.to_string() != hint => {
            get(address.to_string()).await.map_err(|_| unknown)
        }
        (found, _) => found,
    }
}

/// A server, with the cluster that it is in.
pub struct Server {
    /// Its cluster.
    pub cluster: pb::Cluster,
    at: usize,
}

impl Server {
    /// As it is known.
    pub fn member(&self) -> &pb::Member {
        &self.cluster.members[self.at]
    }

    /// `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.member().address
    }

    /// Those that replicate from it.
    pub fn replicas(&self) -> impl Iterator<Item = &pb::Member> {
        replicas(&self.cluster, self.member())
    }
}

/// The server at a host and port.
pub async fn server(group: &dyn Group, host: &str, port: &str) -> Result<Server, Failed> {
    let port: u16 = port.parse().map_err(|_| Failed::invalid(format!("`{port}` is no port")))?;
    server_at(group, &Address::new(host, port).to_string()).await
}

/// The server of this name.
pub async fn server_at(group: &dyn Group, name: &str) -> Result<Server, Failed> {
    let cluster = cluster(group, name).await?;
    let at = member(&cluster, name);
    let at = at.ok_or_else(|| Failed::unknown(format!("{} has no server {name}", self::name(&cluster))))?;
    Ok(Server { cluster, at })
}

/// The member of this address, or the only one whose host name begins so.
pub fn member(cluster: &pb::Cluster, name: &str) -> Option<usize> {
    let members = cluster.members.iter().enumerate();
    let wanted = Address::parse_with_port(name, SERVER_PORT).ok()?;
    let text = wanted.to_string();
    let exact = members.clone().find(|(_, member)| member.address == text || member.server == name);
    let begins = |member: &pb::Member| {
        let address: Option<Address> = member.address.parse().ok();
        let rest =
            |address: &Address| address.host.strip_prefix(&wanted.host).map(|rest| rest.starts_with('.'));
        address.is_some_and(|address| address.port == wanted.port && rest(&address) == Some(true))
    };
    let mut called = members.filter(|(_, member)| begins(member));
    let found = exact.or_else(|| called.next().filter(|_| called.next().is_none()));
    found.map(|(at, _)| at)
}

/// Compiles the parameter `pattern`. An empty pattern matches every server.
pub fn pattern(text: &str) -> Result<Regex, Failed> {
    Regex::new(text).map_err(|_| Failed::invalid(format!("`{text}` is no regular expression")))
}

/// What orchestrator calls a cluster: its primary.
pub fn name(cluster: &pb::Cluster) -> String {
    let first = || cluster.members.first().map(|member| member.address.clone());
    Some(cluster.primary.clone()).filter(|primary| !primary.is_empty()).or_else(first).unwrap_or_default()
}

/// What people call it; like orchestrator's, never empty.
pub fn alias(cluster: &pb::Cluster) -> String {
    if cluster.alias.is_empty() { name(cluster) } else { cluster.alias.clone() }
}

/// Members that replicate from one.
pub fn replicas<'a>(
    cluster: &'a pb::Cluster,
    of: &'a pb::Member,
) -> impl Iterator<Item = &'a pb::Member> + use<'a> {
    cluster.members.iter().filter(move |member| member.source_server == of.server)
}

/// Servers that replicate from each other in a ring, by id: two of them are co-masters.
pub fn in_ring(cluster: &pb::Cluster) -> Vec<&str> {
    let source = |server: &str| {
        let member = cluster.members.iter().find(|member| member.server == server);
        member.map(|member| member.source_server.as_str()).filter(|source| !source.is_empty())
    };
    let returns = |member: &&pb::Member| {
        let above = std::iter::successors(source(&member.server), |above| source(above));
        above.take(cluster.members.len()).any(|above| above == member.server)
    };
    cluster.members.iter().filter(returns).map(|member| member.server.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beginning_of_a_name_is_enough_where_one_has_it() {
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
