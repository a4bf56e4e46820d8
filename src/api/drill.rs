//! The RPCs of drills. `StartDrill` checks the cluster and commits the start; `daemon::procedure` does the rest on
//! whichever node is the leader.

use std::collections::BTreeMap;

use tokio::time::Instant;
use tonic::{Code, Status};

use super::{
    backend::{GROUP_CHECK, PROBLEMS_CHECK},
    convert::{self, counted_down},
    dispatcher::{Dispatcher, Mutation, or_status},
    lists, recovery,
    status::{bad_field, refused, status},
    topology,
};
use quorate_core::{
    plan::drill::{delays, obstacles},
    refusal::Refusal,
    replicated::{
        Change, Outcome, State,
        drill::{Drill, DrillChange, DrillStart},
    },
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1 as pb;

/// The default and the limits of `StartDrillRequest.wait_ms`.
const WAIT_DEFAULT_MS: u64 = 60_000;
const WAIT_MIN_MS: u64 = 1_000;
const WAIT_MAX_MS: u64 = 600_000;
/// The number of obstacles that a refusal lists.
const OBSTACLES_SHOWN: usize = 8;

pub async fn start_drill(
    dispatcher: Dispatcher,
    input: pb::StartDrillRequest,
) -> Result<pb::StartDrillResponse, Status> {
    let wait_ms = match input.wait_ms {
        0 => WAIT_DEFAULT_MS,
        WAIT_MIN_MS..=WAIT_MAX_MS => input.wait_ms,
        _ => return Err(bad_field("wait_ms", "must be between 1 second and 10 minutes")),
    };
    let (id, epoch) = dispatcher
        .read_state(|state| or_status(state.find_cluster(&input.cluster)).map(|c| (c.id.clone(), c.epoch)))?;
    let started =
        |drill| Ok(pb::StartDrillResponse { drill: Some(find(&dispatcher, &id, drill)?), plan: None });
    if let Some(Outcome::Done { id: drill, .. }) = dispatcher.replayed(&input.request_id) {
        return started(drill);
    }
    let began = Instant::now();
    refuse_if_busy(&dispatcher, &id)?;
    let (plan, delays) = check(&dispatcher, &id, &input).await?;
    let temporary_primary = dispatcher
        .read_state(|state| or_status(state.find_server(&plan.new_primary)).map(|(_, m)| m.server.clone()))?;
    let check_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let start = DrillStart { epoch, temporary_primary, wait_ms, check_ms, delays };
    let change = Change::RecordDrill { cluster: id.clone(), change: Box::new(DrillChange::Start(start)) };
    if input.validate_only {
        return Ok(pb::StartDrillResponse { drill: None, plan: Some(plan) });
    }
    let mutation = Mutation { request_id: &input.request_id, validate_only: false, by: &input.by };
    started(lists::start_record(&dispatcher, mutation, change).await?)
}

fn refuse_if_busy(dispatcher: &Dispatcher, id: &ClusterId) -> Result<(), Status> {
    dispatcher.read_with_time(|state, now_ms| {
        let refusal = state.drill_refusal(or_status(state.find_cluster(&id.0))?);
        refusal.map_or(Ok(()), |refusal| Err(refused(&counted_down(refusal, state, now_ms))))
    })
}

/// Runs the checks of `quorate check`, looks for problems and locks, and plans the first switchover. Returns that
/// plan and the replicas' delays.
async fn check(
    dispatcher: &Dispatcher,
    id: &ClusterId,
    input: &pb::StartDrillRequest,
) -> Result<(pb::Plan, BTreeMap<ServerId, u64>), Status> {
    let problems = pb::ListProblemsRequest { cluster: id.0.clone(), ..Default::default() };
    let (report, problems, facts) = tokio::join!(
        dispatcher.backend.check(id, None, false),
        topology::list_problems(dispatcher.clone(), problems),
        dispatcher.backend.facts(id),
    );
    let mut found: Vec<String> =
        problems?.problems.iter().map(|problem| format!("{}: {}", problem.code, problem.text)).collect();
    let mut findings = report?.findings;
    // The problems are listed already, and a drill needs no second node.
    findings.retain(|finding| ![PROBLEMS_CHECK, GROUP_CHECK].contains(&finding.check.as_str()));
    found.extend(findings.iter().map(|finding| match finding.server.as_str() {
        "" => format!("check {}: {}", finding.check, finding.text),
        server => format!("check {} on {server}: {}", finding.check, finding.text),
    }));
    found.extend(dispatcher.backend.unready_replicas(id).await?);
    let delays = dispatcher.read_state(|state| {
        let cluster = or_status(state.find_cluster(&id.0))?;
        found.extend(obstacles(state, cluster, &facts));
        match found.is_empty() {
            true => Ok(delays(cluster, &facts)),
            false => Err(not_ready(cluster.name(), &found)),
        }
    })?;
    let switchover = pb::SwitchoverRequest {
        cluster: id.0.clone(),
        to: input.to.clone(),
        validate_only: true,
        ..Default::default()
    };
    let plan = recovery::switchover(dispatcher.clone(), switchover).await?.plan.unwrap_or_default();
    match plan.blocked_by.first() {
        None => Ok((plan, delays)),
        Some(pb::Refusal { reason, text, metadata }) => {
            let metadata = metadata.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
            Err(status(Code::FailedPrecondition, reason, text.clone(), metadata, None))
        }
    }
}

fn not_ready(cluster: &str, found: &[String]) -> Status {
    let mut text = format!("{cluster} is not ready for a drill; nothing was changed");
    for obstacle in found.iter().take(OBSTACLES_SHOWN) {
        text += &format!("\n  {obstacle}");
    }
    if found.len() > OBSTACLES_SHOWN {
        text += &format!("\n  and {} more", found.len() - OBSTACLES_SHOWN);
    }
    status(Code::FailedPrecondition, "NOT_READY_FOR_DRILL", text, vec![], None)
}

fn record<'a>(state: &'a State, cluster: &ClusterId, id: u64) -> Option<&'a Drill> {
    state.drills.of_cluster(cluster).find(|drill| drill.id == id)
}

fn find(dispatcher: &Dispatcher, cluster: &ClusterId, id: u64) -> Result<pb::Drill, Status> {
    dispatcher.read_with_time(|state, now_ms| match record(state, cluster, id) {
        Some(drill) => Ok(convert::drill::drill(state, cluster, drill, now_ms)),
        None => Err(refused(&Refusal::Unknown { what: "drill".into(), name: id.to_string(), near: vec![] })),
    })
}

pub async fn wait_drill(dispatcher: Dispatcher, input: pb::WaitDrillRequest) -> Result<pb::Drill, Status> {
    let cluster =
        dispatcher.read_state(|state| or_status(state.find_cluster(&input.cluster)).map(|c| c.id.clone()))?;
    let has_progressed = |state: &State| {
        let drill = record(state, &cluster, input.drill);
        drill.is_some_and(|drill| drill.end.is_some() || drill.phases.len() > input.phases as usize)
    };
    lists::wait(&dispatcher, input.timeout_ms, has_progressed).await?;
    find(&dispatcher, &cluster, input.drill)
}

pub async fn list_drills(
    dispatcher: Dispatcher,
    input: pb::ListDrillsRequest,
) -> Result<pb::ListDrillsResponse, Status> {
    let pb::ListDrillsRequest { cluster, limit, page_token, .. } = &input;
    // The page names drills by id, and a record is stored under its cluster.
    let mut clusters = BTreeMap::new();
    dispatcher.read_state(|state| {
        let wanted = lists::cluster_filter(state, cluster)?;
        let all = state.drills.finished.keys().chain(state.drills.running.keys());
        for id in all.filter(|id| wanted.as_ref().is_none_or(|wanted| wanted == *id)) {
            clusters.extend(state.drills.of_cluster(id).map(|drill| (drill.id, id.clone())));
        }
        Ok::<_, Status>(())
    })?;
    let page = lists::RecordQuery { list: "drills", cluster, limit: *limit, page_token }.run(
        &dispatcher,
        |state| {
            clusters
                .iter()
                .filter_map(|(id, cluster)| Some((*id, &state.clusters.get(cluster)?.id)))
                .collect()
        },
        |state, id, now_ms| {
            let cluster = clusters.get(&id)?;
            Some(convert::drill::drill(state, cluster, record(state, cluster, id)?, now_ms))
        },
    )?;
    Ok(pb::ListDrillsResponse {
        drills: page.entries,
        next_page_token: page.next_token,
        total_size: page.total,
    })
}
