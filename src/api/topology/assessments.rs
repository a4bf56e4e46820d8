//! Lists whether each cluster takes writes.

use tokio::task::coop::consume_budget;
use tonic::Status;

use crate::{dispatcher::Dispatcher, lists::cluster_filter};
use quorate_core::plan::readiness::assessment::{WayOut, Writes};
use quorate_model::server::ClusterId;
use quorate_proto::v1 as pb;

/// The most servers that one call asks for the sessions which hold a lock.
const LOCK_QUERIES_MAX: usize = 3;

pub async fn list_assessments(
    dispatcher: Dispatcher,
    input: pb::ListAssessmentsRequest,
) -> Result<pb::ListAssessmentsResponse, Status> {
    let names: Vec<(ClusterId, Option<String>)> = dispatcher.read_state(|state| {
        let only = cluster_filter(state, &input.cluster)?;
        let clusters = state.clusters.values().filter(|it| only.as_ref().is_none_or(|id| *id == it.id));
        Ok::<_, Status>(clusters.map(|cluster| (cluster.id.clone(), cluster.alias.clone())).collect())
    })?;
    let (mut assessments, mut queries) = (Vec::new(), 0..LOCK_QUERIES_MAX);
    for (id, alias) in names {
        consume_budget().await;
        let (mut writes, wall_ms) = dispatcher.backend.writes(&id);
        if let Writes::Down(outage) = &mut writes
            && let Some(server) = outage.locked.as_ref().filter(|_| queries.next().is_some())
        {
            let holdup = dispatcher.backend.holdup(server).await;
            outage.explain(holdup);
        }
        assessments.push(pb::Assessment {
            cluster: id.0,
            alias: alias.unwrap_or_default(),
            ..message(writes, wall_ms)
        });
    }
    let rank =
        |writes: &str| ["down", "unknown", "read_only"].iter().position(|name| *name == writes).unwrap_or(3);
    assessments.sort_by_key(|it| (rank(&it.writes), std::cmp::Reverse(it.down_for_ms)));
    Ok(pb::ListAssessmentsResponse { assessments, node: dispatcher.backend.node_id() })
}

fn message(writes: Writes, wall_ms: u64) -> pb::Assessment {
    let named = pb::Assessment { writes: writes.name().to_owned(), ..Default::default() };
    let way_out =
        |WayOut { action, command, cost }| pb::WayOut { action, command: command.unwrap_or_default(), cost };
    match writes {
        Writes::Working => named,
        Writes::Unknown(why) => pb::Assessment { why, ..named },
        Writes::Down(outage) | Writes::ReadOnlyByRequest(outage) => pb::Assessment {
            reason: outage.reason.name().to_owned(),
            why: outage.why,
            since_unix_ms: outage.since_wall_ms,
            may_be_longer: outage.may_be_longer,
            down_for_ms: outage.since_wall_ms.map_or(0, |since| wall_ms.saturating_sub(since)),
            ends_by_itself: outage.waiting_for.is_some(),
            waiting_for: outage.waiting_for.unwrap_or_default(),
            ways_out: outage.ways_out.into_iter().map(way_out).collect(),
            ..named
        },
    }
}
