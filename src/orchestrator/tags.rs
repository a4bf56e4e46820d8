//! Endpoints for tags and pools. Pool membership is stored as the tag `pool:NAME`.

use serde_json::{Map, Value, json};

use super::{
    group::{ApiError, Group, rpc},
    instance::{self, is_fresh, key},
    lookup,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
};
use quorate_model::filters::ALIAS_TAG;
use quorate_proto::v1 as pb;

/// The prefix of a pool's tag.
const POOL: &str = "pool:";

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let query_tag = request.parameter("tag");
    let result = match (endpoint, &parts[..]) {
        ("tags", [host, port]) => lookup::server(group, host, port).await.and_then(|server| {
            let tags = user_tags(server.member()).into_iter().map(|(name, value)| format!("{name}={value}"));
            ApiResponse::plain(tags.collect::<Vec<_>>())
        }),
        ("tag-value", [host, port]) => value(group, (host, port), &Tag::parse(query_tag)).await,
        ("tag-value", [host, port, name]) => value(group, (host, port), &Tag::parse(name)).await,
        ("tag", [host, port]) => tag(group, (host, port), &Tag::parse(query_tag)).await,
        ("tag", [host, port, name]) => tag(group, (host, port), &Tag::parse(name)).await,
        ("tag", [host, port, name, value]) => {
            tag(group, (host, port), &Tag::parse(&format!("{name}={value}"))).await
        }
        ("untag", [host, port]) => untag(group, Some((host, port)), &Tag::parse(query_tag)).await,
        ("untag", [host, port, name]) => untag(group, Some((host, port)), &Tag::parse(name)).await,
        ("untag-all", []) => untag(group, None, &Tag::parse(query_tag)).await,
        ("untag-all", [name, value]) => untag(group, None, &Tag::parse(&format!("{name}={value}"))).await,
        ("tagged", []) => tagged(group, query_tag).await,
        ("submit-pool-instances", [pool]) => submit(group, pool, request.parameter("instances")).await,
        ("cluster-pool-instances", []) => all_pools(group).await,
        ("cluster-pool-instances", [hint]) => pools(group, hint, "").await,
        ("cluster-pool-instances", [hint, pool]) => pools(group, hint, pool).await,
        ("heuristic-cluster-pool-instances" | "heuristic-cluster-pool-lag", [hint]) => {
            pooled(group, endpoint, hint, "").await
        }
        ("heuristic-cluster-pool-instances" | "heuristic-cluster-pool-lag", [hint, pool]) => {
            pooled(group, endpoint, hint, pool).await
        }
        _ => return None,
    };
    Some(result)
}

/// Returns a server's tags in sorted order, without those that store its pools and its alias.
pub(crate) fn user_tags(member: &pb::Member) -> Vec<(&str, &str)> {
    let tags = member.tags.iter().filter(|(name, _)| !name.starts_with(POOL) && *name != ALIAS_TAG);
    let mut tags: Vec<(&str, &str)> = tags.map(|(name, value)| (name.as_str(), value.as_str())).collect();
    tags.sort_unstable();
    tags
}

/// A tag or tag filter: `name` or `name=value`. A leading `~` or `!` negates it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Tag {
    name: String,
    value: Option<String>,
    negated: bool,
}

impl Tag {
    fn parse(text: &str) -> Self {
        let (without, text) = match text.trim().strip_prefix(['~', '!']) {
            Some(text) => (true, text),
            None => (false, text.trim()),
        };
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (text, None),
        };
        Self { name: name.to_owned(), value, negated: without }
    }

    fn matches(&self, member: &pb::Member) -> bool {
        match (member.tags.get(&self.name), &self.value) {
            (Some(has), Some(value)) => (has == value) != self.negated,
            (None, Some(_)) => false,
            (has, None) => has.is_some() != self.negated,
        }
    }

    fn check_named(&self) -> Result<(), ApiError> {
        match self.name.is_empty() {
            true => Err(ApiError::invalid("the tag is missing; pass NAME or NAME=VALUE")),
            false => Ok(()),
        }
    }

    /// Refuses a negation, which only a search understands.
    fn check_plain(&self) -> Result<(), ApiError> {
        match self.negated {
            true => Err(ApiError::invalid(format!("`~{}`: only `tagged` takes a negation", self.name))),
            false => self.check_named(),
        }
    }
}

async fn value(group: &dyn Group, host_port: (&str, &str), tag: &Tag) -> ApiResult {
    tag.check_plain()?;
    let server = lookup::server(group, host_port.0, host_port.1).await?;
    match server.member().tags.get(&tag.name).filter(|_| tag.matches(server.member())) {
        Some(value) => ApiResponse::plain(value.as_str()),
        None => Err(ApiError::unknown(format!("tag {} not found for {}", tag.name, server.address()))),
    }
}

async fn set(
    group: &dyn Group,
    targets: Vec<String>,
    tag: &str,
    value: Option<&str>,
) -> Result<(), ApiError> {
    if targets.is_empty() {
        return Ok(());
    }
    let (tag, tag_value) = (tag.to_owned(), value.unwrap_or_default().to_owned());
    let request =
        pb::SetTagRequest { targets, tag, tag_value, remove: value.is_none(), ..Default::default() };
    rpc(group, request).await.map(|_| ())
}

async fn tag(group: &dyn Group, host_port: (&str, &str), tag: &Tag) -> ApiResult {
    tag.check_plain()?;
    let server = lookup::server(group, host_port.0, host_port.1).await?;
    let address = server.address();
    set(group, vec![address.to_owned()], &tag.name, Some(tag.value.as_deref().unwrap_or_default())).await?;
    ApiResponse::done(format!("{address} tagged with {}", tag.name), key(address))
}

/// Removes a tag from one server or from all servers. If a value is given, only tags with that value are
/// removed.
async fn untag(group: &dyn Group, host_port: Option<(&str, &str)>, tag: &Tag) -> ApiResult {
    tag.check_plain()?;
    let clusters = match host_port {
        Some((host, port)) => vec![lookup::server(group, host, port).await?],
        None => Vec::new(),
    };
    let single: Vec<String> =
        clusters.iter().filter(|s| tag.matches(s.member())).map(|s| s.address().to_owned()).collect();
    let servers = if host_port.is_some() {
        single
    } else {
        servers_matching(&lookup::all(group).await?, std::slice::from_ref(tag))
    };
    set(group, servers.clone(), &tag.name, None).await?;
    let keys: Vec<Value> = servers.iter().map(|address| key(address)).collect();
    ApiResponse::done(format!("{} removed from {} instances", tag.name, keys.len()), keys)
}

fn servers_matching(clusters: &[pb::Cluster], tags: &[Tag]) -> Vec<String> {
    let members = clusters.iter().flat_map(|cluster| &cluster.members);
    let mut found: Vec<String> =
        members.filter(|m| tags.iter().all(|tag| tag.matches(m))).map(|m| m.address.clone()).collect();
    found.sort_by_key(|address| instance::sort_key(address));
    found
}

async fn tagged(group: &dyn Group, tags: &str) -> ApiResult {
    let tags: Vec<Tag> = tags.split(',').map(Tag::parse).collect();
    tags.iter().try_for_each(Tag::check_named)?;
    let found = servers_matching(&lookup::all(group).await?, &tags);
    ApiResponse::plain(found.iter().map(|address| key(address)).collect::<Vec<_>>())
}

/// Replaces the members of a pool.
async fn submit(group: &dyn Group, pool: &str, servers: &str) -> ApiResult {
    let tag = format!("{POOL}{pool}");
    let mut wanted = Vec::new();
    for name in servers.split(',').map(str::trim).filter(|name| !name.is_empty()) {
        wanted.push(lookup::server_at(group, name).await?.address().to_owned());
    }
    let mut removed = servers_matching(&lookup::all(group).await?, &[Tag::parse(&tag)]);
    removed.retain(|address| !wanted.contains(address));
    set(group, wanted, &tag, Some("")).await?;
    set(group, removed, &tag, None).await?;
    ApiResponse::done(format!("Applied {pool} pool instances"), pool)
}

fn pools_of<'a>(member: &'a pb::Member, only: &'a str) -> impl Iterator<Item = &'a str> {
    let names = member.tags.keys().filter_map(|tag| tag.strip_prefix(POOL));
    names.filter(move |name| only.is_empty() || *name == only)
}

async fn pools(group: &dyn Group, hint: &str, only: &str) -> ApiResult {
    let cluster = lookup::cluster(group, hint).await?;
    let mut pools = Map::new();
    for member in &cluster.members {
        for pool in pools_of(member, only) {
            let entry = pools.entry(pool).or_insert_with(|| json!([]));
            entry.as_array_mut().into_iter().for_each(|keys| keys.push(key(&member.address)));
        }
    }
    ApiResponse::done(format!("Read pool instances for cluster {}", lookup::name(&cluster)), pools)
}

/// Lists the members of all pools of all clusters.
async fn all_pools(group: &dyn Group) -> ApiResult {
    let mut rows = Vec::new();
    for cluster in lookup::all(group).await? {
        let (name, alias) = (lookup::name(&cluster), lookup::alias(&cluster));
        for member in &cluster.members {
            let row = |pool| json!({ "ClusterName": name, "ClusterAlias": alias, "Pool": pool, "Key": key(&member.address) });
            rows.extend(pools_of(member, "").map(row));
        }
    }
    ApiResponse::plain(rows)
}

/// Returns the reachable servers of a pool, or their maximum lag.
async fn pooled(group: &dyn Group, endpoint: &str, hint: &str, only: &str) -> ApiResult {
    let cluster = lookup::cluster(group, hint).await?;
    let name = lookup::name(&cluster);
    let is_eligible = |member: &&pb::Member| is_fresh(member) && pools_of(member, only).next().is_some();
    let members: Vec<&pb::Member> = cluster.members.iter().filter(is_eligible).collect();
    match endpoint {
        "heuristic-cluster-pool-lag" => {
            let lags = members.iter().filter_map(|member| member.live.as_ref()?.lag_s);
            ApiResponse::done(
                format!("Heuristic pool lag for cluster {name}"),
                lags.max().unwrap_or_default(),
            )
        }
        _ => ApiResponse::done(
            format!("Heuristic pool instances for cluster {name}"),
            instance::list(&cluster, members),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_filters_match_by_name_value_and_negation() {
        let tags = [("role", "backup"), ("old", "")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let member = pb::Member { tags: tags.into(), ..Default::default() };
        for (text, fits) in [
            ("role", true),
            ("role=backup", true),
            ("role=web", false),
            ("~role=web", true),
            ("!old", false),
            ("new", false),
            ("~new", true),
        ] {
            assert_eq!(Tag::parse(text).matches(&member), fits, "{text}");
        }
    }
}
