//! The reads of the `Topology` service. A list takes the state's lock for one cluster at a time, and lets other
//! requests run in between.

use std::collections::BTreeMap;

use tokio::task::coop::consume_budget;
use tonic::Status;

use super::{
    problems::{self, Scope},
    stalled,
};
use crate::{
    backend::LiveServer,
    convert::{
        cluster::{cluster_details, summary},
        health::{cluster_figures, health},
    },
    dispatcher::{Dispatcher, or_status},
    lists::cluster_filter,
    pages::PageRequest,
    readiness,
};
use quorate_core::{plan::readiness::Readiness, replicated::State, structure::Cluster};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1 as pb;

pub async fn list_clusters(
    dispatcher: Dispatcher,
    input: pb::ListClustersRequest,
) -> Result<pb::ListClustersResponse, Status> {
    let request = PageRequest::parse("clusters", input.page_size, &input.page_token)?;
    let names: Vec<(Option<String>, ClusterId)> = dispatcher.read_state(|state| {
        state.clusters.values().map(|cluster| (cluster.alias.clone(), cluster.id.clone())).collect()
    });
    let page = request.select(names, |(alias, id)| match alias {
        Some(alias) => (false, alias.clone()),
        None => (true, id.0.clone()),
    });
    let ids: Vec<ClusterId> = page.entries.into_iter().map(|(_, id)| id).collect();
    let mut problems = problems::collect(&dispatcher, Scope::List(&ids), input.stale).await;
    let mut response = pb::ListClustersResponse {
        next_page_token: page.next_token,
        total_size: page.total,
        ..Default::default()
    };
    for id in &ids {
        consume_budget().await;
        append_cluster(&dispatcher, &input, id, problems.remove(&id.0).unwrap_or_default(), &mut response);
    }
    Ok(response)
}

/// Appends a cluster to each list that was requested, unless the cluster has been forgotten meanwhile.
fn append_cluster(
    dispatcher: &Dispatcher,
    input: &pb::ListClustersRequest,
    id: &ClusterId,
    problems: Vec<pb::Problem>,
    response: &mut pb::ListClustersResponse,
) {
    let live = if input.whole || input.figures { dispatcher.backend.live(id) } else { Default::default() };
    let index = *dispatcher.backend.applied().borrow();
    let (now_ms, answers) = (dispatcher.backend.log_now_ms().unwrap_or(0), dispatcher.backend.readiness(id));
    dispatcher.read_state(|state| {
        let Some(cluster) = state.clusters.get(id) else { return };
        let now_ms = now_ms.max(state.log_time_ms);
        let (readiness, datacenter_readiness) = readiness::messages(answers.as_ref(), state, now_ms);
        let summary = summary(state, cluster, problems::codes(&problems));
        let servers =
            cluster.members.values().filter(|_| input.servers).map(|it| it.address.to_string()).collect();
        response.clusters.push(pb::ClusterSummary { readiness, datacenter_readiness, servers, ..summary });
        if input.figures {
            response.figures.push(cluster_figures(state, cluster, &live, &problems));
        }
        if input.whole {
            response.whole.push(report((state, cluster), &live, (problems, answers.as_ref()), index, now_ms));
        }
    });
}

/// Returns the full description of a cluster.
fn report(
    (state, cluster): (&State, &Cluster),
    live: &BTreeMap<ServerId, LiveServer>,
    (problems, answers): (Vec<pb::Problem>, Option<&Readiness>),
    index: u64,
    now_ms: u64,
) -> pb::Cluster {
    let (readiness, datacenter_readiness) = readiness::messages(answers, state, now_ms);
    let mut details = cluster_details(state, cluster, live, index, now_ms);
    for shown in &mut details.members {
        let member = cluster.members.get(&ServerId(shown.server.clone()));
        let health = member.map(|member| health(state, (cluster, member), live, &problems));
        shown.health = health.map(|(level, text)| pb::Health { level: level.name().to_owned(), text });
    }
    let mut report = pb::Cluster { problems, readiness, datacenter_readiness, ..details };
    stalled::correct_status(&mut report);
    report
}

pub async fn get_cluster(
    dispatcher: Dispatcher,
    input: pb::GetClusterRequest,
) -> Result<pb::Cluster, Status> {
    let id =
        dispatcher.read_state(|state| or_status(state.find_cluster(&input.cluster)).map(|c| c.id.clone()))?;
    // Proxies poll each of their clusters with stale reads, which therefore cost no more than a list.
    let scope = if input.stale { Scope::List(std::slice::from_ref(&id)) } else { Scope::Cluster(&id) };
    let problems = problems::collect(&dispatcher, scope, input.stale).await.remove(&id.0).unwrap_or_default();
    let (live, answers) = (dispatcher.backend.live(&id), dispatcher.backend.readiness(&id));
    let index = *dispatcher.backend.applied().borrow();
    dispatcher.read_with_time(|state, now_ms| {
        let cluster = or_status(state.find_cluster(&id.0))?;
        Ok(report((state, cluster), &live, (problems, answers.as_ref()), index, now_ms))
    })
}

pub async fn list_problems(
    dispatcher: Dispatcher,
    input: pb::ListProblemsRequest,
) -> Result<pb::ListProblemsResponse, Status> {
    let request = PageRequest::parse("problems", input.page_size, &input.page_token)?;
    let by_cluster = match dispatcher.read_state(|state| cluster_filter(state, &input.cluster))? {
        Some(id) => problems::collect(&dispatcher, Scope::Cluster(&id), input.stale).await,
        None => {
            let ids: Vec<ClusterId> = dispatcher.read_state(|state| state.clusters.keys().cloned().collect());
            let mut all = problems::collect(&dispatcher, Scope::List(&ids), input.stale).await;
            all.entry(String::new()).or_default().extend(problems::of_group(&dispatcher).await);
            all
        }
    };
    let page = request.select(by_cluster.into_values().flatten().collect(), |problem: &pb::Problem| {
        let pb::Problem { severity, cluster, code, server, .. } = problem;
        (problems::rank(severity), cluster.clone(), code.clone(), server.clone())
    });
    Ok(pb::ListProblemsResponse {
        problems: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}
