//! Names clusters and servers by the queries and filters in the policy.

use super::{
    context::Context,
    intent::{Response, Task},
    rules::Finding,
};
use crate::{replicated::Change, structure::Member};
use quorate_model::{
    filters::{ALIAS_TAG, to_alias},
    text::sanitize_text,
};

/// The longest alias of a server, and the longest error text that is kept.
const TEXT_MAX: usize = 200;

fn query(cx: &Context<'_>, member: &Member, sql: &str) -> Option<Finding> {
    // A binlog server answers any query with the query's text.
    let can_answer = cx.fresh.contains_key(&member.server) && !member.is_binlog_server();
    can_answer.then(|| {
        let task = Task::Query { addresses: vec![member.address.clone()], sql: sql.to_owned() };
        Finding::new(task).about(&member.address).version(sql).every(cx.policy.inventory_interval_ms)
    })
}

/// Returns the first value of the only response, which is empty for NULL and for no row.
fn first_value(response: Response) -> Result<String, String> {
    let Response::Rows(rows) = response else { return Ok(String::new()) };
    let row =
        rows.into_values().next().unwrap_or(Ok(Vec::new())).map_err(|why| sanitize_text(&why, TEXT_MAX))?;
    Ok(sanitize_text(row.into_iter().next().flatten().unwrap_or_default().trim(), TEXT_MAX))
}

fn set_alias(cx: &Context<'_>, name: &str) -> Option<Task> {
    let alias = Some(to_alias(name)).filter(|alias| !alias.is_empty() && cx.cluster.alias.is_none())?;
    Some(Task::Propose(Change::SetAlias { cluster: cx.cluster.id.clone(), alias: Some(alias) }))
}

fn alias_by_filter(cx: &Context<'_>) -> Option<Task> {
    let primary = &cx.cluster.primary_member()?.address;
    let (_, alias) = cx.policy.cluster_aliases.iter().find(|(filter, _)| filter.matches_server(primary))?;
    set_alias(cx, alias)
}

/// Finds a cluster that has no alias. An existing alias is never replaced, because roles and stores refer to
/// it.
pub(super) fn unnamed_cluster(cx: &Context<'_>) -> Vec<Finding> {
    let Some(primary) = cx.cluster.primary_member().filter(|_| cx.cluster.alias.is_none()) else {
        return Vec::new();
    };
    let finding = match &cx.policy.cluster_alias_query {
        Some(sql) => query(cx, primary, sql),
        None => alias_by_filter(cx).map(Finding::new),
    };
    finding.into_iter().collect()
}

/// Gives the cluster the alias that its primary returned, or else the alias of the first filter that matches.
pub(super) fn name_cluster(cx: &Context<'_>, _subject: &str, response: Response) -> Option<Task> {
    match first_value(response) {
        Ok(name) => set_alias(cx, &name).or_else(|| alias_by_filter(cx)),
        Err(why) => alias_by_filter(cx).or(Some(Task::Fail(why))),
    }
}

/// Finds the servers to query for their alias: a new member at once, and then with each inventory.
pub(super) fn servers(cx: &Context<'_>) -> Vec<Finding> {
    let Some(sql) = &cx.policy.server_alias_query else { return Vec::new() };
    cx.cluster.members.values().filter_map(|member| query(cx, member, sql)).collect()
}

/// Records a server's alias as a tag, if the alias has changed.
pub(super) fn tag_server(cx: &Context<'_>, subject: &str, response: Response) -> Option<Task> {
    let server = &cx.cluster.member_at(&subject.parse().ok()?)?.server;
    let value = match first_value(response) {
        Ok(alias) => Some(alias).filter(|alias| !alias.is_empty()),
        Err(why) => return Some(Task::Fail(why)),
    };
    let known = cx.state.tags.get(server).and_then(|tags| tags.get(ALIAS_TAG));
    let (servers, clusters) = ([server.clone()].into(), [].into());
    (known != value.as_ref())
        .then(|| Task::Propose(Change::SetTag { servers, clusters, tag: ALIAS_TAG.into(), value }))
}
