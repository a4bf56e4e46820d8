//! `quorate status`: the nodes, clusters, problems and cooldowns on one screen.

use serde_json::{Value, json};

use super::{ask, nodes, settings, topology};
use crate::{
    cli::{
        Printer,
        connect::Session,
        error::{CliError, EXIT_NO_LEADER},
        json, show,
    },
    proto::v1 as pb,
};

/// Prints the status of one cluster or of all. Without a leader it prints what the node knows, and then fails
/// with exit code 4.
pub async fn run(session: &mut Session, out: &Printer, cluster: Option<String>) -> Result<(), CliError> {
    let group = ask!(session, nodes::nodes, status, pb::StatusRequest { stale: session.stale })?;
    if !group.initialised || !group.wiped.is_empty() {
        let message = show::group::status(&group, show::style::Style(false));
        let reason = if group.wiped.is_empty() { "NOT_INITIALISED" } else { "NOT_A_MEMBER" };
        return Err(CliError::new(EXIT_NO_LEADER, reason, message.trim_end()));
    }
    let no_leader = nodes::leaderless(&group).filter(|_| !session.stale);
    let stale = session.stale || no_leader.is_some();
    let lists_servers = cluster.is_some();
    let clusters = match cluster {
        Some(cluster) => {
            vec![ask!(session, topology, get_cluster, pb::GetClusterRequest { cluster, stale })?]
        }
        None => all_clusters(session, stale).await?,
    };
    let settings = ask!(session, settings::operations, get_settings, pb::GetSettingsRequest { stale })?;
    let status = show::status::Status {
        group: &group,
        clusters: &clusters,
        settings: &settings,
        stale,
        lists_servers,
    };
    out.print(|| as_json(&status), |paint| show::status::text(&status, paint))?;
    no_leader.map_or(Ok(()), |message| Err(CliError::new(EXIT_NO_LEADER, "NO_LEADER", message)))
}

async fn all_clusters(session: &mut Session, stale: bool) -> Result<Vec<pb::Cluster>, CliError> {
    let request = pb::ListClustersRequest { whole: true, figures: false, stale };
    let pb::ListClustersResponse { clusters: summaries, mut whole, .. } =
        ask!(session, topology, list_clusters, request)?;
    // The first release, which may lead during an upgrade, returns only the summaries.
    if whole.is_empty() {
        for pb::ClusterSummary { cluster, .. } in summaries {
            whole.push(ask!(session, topology, get_cluster, pb::GetClusterRequest { cluster, stale })?);
        }
    }
    Ok(whole)
}

fn as_json(status: &show::status::Status<'_>) -> Value {
    let cluster = |cluster: &pb::Cluster| {
        let mut value = json::cluster(cluster);
        value["automatic_recovery"] = show::status::recovery_mode(cluster, status.settings).into();
        value
    };
    json!({
        "group": json::derive(status.group),
        "clusters": status.clusters.iter().map(cluster).collect::<Value>(),
        "recoveries": status.settings.recoveries.as_ref().map(json::derive),
        "stale": status.stale,
    })
}
