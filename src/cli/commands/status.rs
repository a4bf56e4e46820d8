//! `quorate status`: the nodes, clusters, problems and cooldowns on one screen.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use super::{ask, nodes, settings, topology};
use crate::{
    Printer,
    connect::Session,
    error::{CliError, EXIT_NO_LEADER},
    json, show,
};
use quorate_proto::v1 as pb;

/// The number of clusters that one call returns, which keeps its response below the size limit.
const PAGE_SIZE: u32 = 500;

/// Prints the status of one cluster or of all. Without a leader it prints what the node knows, and then fails
/// with exit code 4.
pub async fn run(session: &mut Session, out: &Printer, cluster: Option<String>) -> Result<(), CliError> {
    let group = nodes::group_status(session, out).await?;
    if !group.initialised || !group.wiped.is_empty() {
        let message = show::group::status(&group, show::style::Style(false));
        let reason = if group.wiped.is_empty() { "NOT_INITIALISED" } else { "NOT_A_MEMBER" };
        return Err(CliError::new(EXIT_NO_LEADER, reason, message.trim_end()));
    }
    let no_leader = nodes::leaderless(&group).filter(|_| !session.stale);
    let stale = session.stale || no_leader.is_some();
    let lists_servers = cluster.is_some();
    let assessments = assessments(session, cluster.clone().unwrap_or_default(), stale).await?;
    let clusters = match cluster {
        Some(cluster) => {
            vec![ask!(session, topology, get_cluster, pb::GetClusterRequest { cluster, stale })?]
        }
        None => all_clusters(session, stale).await?,
    };
    let settings = ask!(session, settings::operations, get_settings, pb::GetSettingsRequest { stale })?;
    let request = pb::ListProblemsRequest { stale, ..Default::default() };
    let mut node_problems = ask!(session, topology, list_problems, request)?.problems;
    node_problems.retain(|problem| problem.cluster.is_empty());
    let status = show::status::Status {
        assessments: &assessments,
        node_problems: &node_problems,
        group: &group,
        clusters: &clusters,
        settings: &settings,
        stale,
        lists_servers,
    };
    out.print(|| as_json(&status), |paint| show::status::text(&status, paint))?;
    no_leader.map_or(Ok(()), |message| Err(CliError::new(EXIT_NO_LEADER, "NO_LEADER", message)))
}

/// Returns whether one cluster, or each, takes writes.
async fn assessments(
    session: &mut Session,
    cluster: String,
    stale: bool,
) -> Result<Vec<pb::Assessment>, CliError> {
    Ok(ask!(session, topology, list_assessments, pb::ListAssessmentsRequest { cluster, stale })?.assessments)
}

/// Prints the clusters that take no writes, ahead of another command's text. That command reports any error.
pub async fn print_interruptions(
    session: &mut Session,
    out: &Printer,
    cluster: Option<&String>,
) -> Result<(), CliError> {
    if out.json {
        return Ok(());
    }
    let all =
        assessments(session, cluster.cloned().unwrap_or_default(), session.stale).await.unwrap_or_default();
    out.print(|| Value::Null, |paint| show::assessment::interruptions(&all, paint))
}

async fn all_clusters(session: &mut Session, stale: bool) -> Result<Vec<pb::Cluster>, CliError> {
    let mut request =
        pb::ListClustersRequest { whole: true, stale, page_size: PAGE_SIZE, ..Default::default() };
    let mut all = Vec::new();
    loop {
        let page = ask!(session, topology, list_clusters, request.clone())?;
        all.extend(page.whole);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    // A cluster that is renamed meanwhile may be on two pages.
    let mut listed = BTreeSet::new();
    all.retain(|cluster| listed.insert(cluster.cluster.clone()));
    Ok(all)
}

#[derive(Serialize)]
struct StatusJson<C> {
    clusters: C,
    group: Value,
    node_problems: Value,
    recoveries: Option<Value>,
    stale: bool,
}

fn as_json(status: &show::status::Status<'_>) -> impl Serialize {
    let assessments: BTreeMap<&str, _> =
        status.assessments.iter().map(|it| (it.cluster.as_str(), it)).collect();
    let cluster = move |cluster: &pb::Cluster| {
        let mut value = json::cluster(cluster);
        value["automatic_recovery"] = show::status::recovery_mode(cluster, status.settings).into();
        value["assessment"] = assessments.get(cluster.cluster.as_str()).map(|it| json::derive(*it)).into();
        value
    };
    StatusJson {
        clusters: json::Streamed(status.clusters.iter().map(cluster)),
        group: json::derive(status.group),
        node_problems: json::derive_all(status.node_problems),
        recoveries: status.settings.recoveries.as_ref().map(json::derive),
        stale: status.stale,
    }
}
