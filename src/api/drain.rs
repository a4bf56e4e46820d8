//! Drains servers for maintenance and returns them to service.
//!
//! The request is committed as a record, which `daemon::procedure` carries out on whichever node is the leader. The
//! client follows it by repeating its request ([`record`]).
//!
//! A dry run commits nothing ([`dry_run`]).

mod dry_run;
mod record;

use std::collections::BTreeSet;

use tonic::Status;

use super::{
    backend::Failure,
    call::authentication::denied,
    dispatcher::{Dispatcher, or_status},
    lists::LIST_MAX,
    status::{bad_field, check_free_text, refused, status_as_message},
};
use quorate_core::{
    plan::outage::datacenter_of,
    replicated::{
        RecoveryKind, State,
        drain::{Drain, DrainFailure, DrainGoal, DrainPart, DrainStage},
    },
    structure::{Cluster, Member},
};
use quorate_model::server::{ClusterId, ServerId};
use quorate_proto::v1 as pb;

const FAILURES_SHOWN: usize = 5;

/// A validated request to drain or return servers.
struct Request {
    goal: DrainGoal,
    /// The key under which the log stores the request id.
    key: String,
    dry_run: bool,
    by: String,
}

/// The servers that a request names, either directly or by their datacenter.
struct Selection {
    servers: Vec<String>,
    datacenter: String,
    allowed_clusters: Vec<String>,
}

/// The selected servers of one cluster.
struct Target {
    cluster: ClusterId,
    servers: Vec<ServerId>,
    /// The cluster's part of the response before any work has been done.
    initial: pb::ClusterDrain,
}

pub async fn drain_servers(
    dispatcher: Dispatcher,
    input: pb::DrainServersRequest,
) -> Result<pb::DrainStatus, Status> {
    let pb::DrainServersRequest {
        servers,
        datacenter,
        allowed_clusters,
        for_ms,
        why,
        waive,
        request_id,
        validate_only,
        by,
    } = input;
    let waived = super::recovery::waivers(RecoveryKind::Switchover, &waive)?;
    if !validate_only {
        check_free_text("why", &why, "give a reason")?;
        if for_ms == 0 {
            return Err(bad_field("for_ms", "give the duration of the downtime"));
        }
    }
    // A dry run needs neither a duration nor a reason.
    let why = if why.trim().is_empty() { "a dry run".to_owned() } else { why };
    let goal = DrainGoal::Drain { for_ms: for_ms.max(1), why, waived };
    let request = Request { goal, key: request_id, dry_run: validate_only, by };
    start_or_follow(dispatcher, request, &Selection { servers, datacenter, allowed_clusters }).await
}

pub async fn return_servers(
    dispatcher: Dispatcher,
    input: pb::ReturnServersRequest,
) -> Result<pb::DrainStatus, Status> {
    let pb::ReturnServersRequest { servers, datacenter, allowed_clusters, request_id, validate_only, by } =
        input;
    let request = Request { goal: DrainGoal::Return, key: request_id, dry_run: validate_only, by };
    start_or_follow(dispatcher, request, &Selection { servers, datacenter, allowed_clusters }).await
}

/// Returns the status of the request, and first starts the work if the request is new.
async fn start_or_follow(
    dispatcher: Dispatcher,
    request: Request,
    selection: &Selection,
) -> Result<pb::DrainStatus, Status> {
    if !request.dry_run {
        return record::start_or_follow(&dispatcher, &request, selection).await;
    }
    let targets = dispatcher.read_state(|state| selection.resolve(state))?;
    Ok(dry_run::run(&dispatcher, &request, targets).await?.0)
}

/// Returns the part of a drain that is running, or else the first one that has failed.
pub(crate) fn shown_part(drain: &Drain) -> Option<&DrainPart> {
    drain
        .parts
        .get(drain.current)
        .or_else(|| drain.parts.iter().find(|part| matches!(part.stage, DrainStage::Failed(_))))
}

/// Says why a drain has failed, for its first few clusters that have.
fn failures(state: &State, drain: &Drain) -> String {
    let describe = |part: &DrainPart| {
        let DrainStage::Failed(failure) = &part.stage else { return None };
        let name = state.clusters.get(&part.cluster).filter(|_| drain.parts.len() > 1);
        let first = format!("{}{failure}", name.map(|it| format!("{}: ", it.name())).unwrap_or_default());
        Some([&[first], &part.notes[..]].concat().join("; "))
    };
    let mut all = drain.parts.iter().filter_map(describe);
    let first: Vec<String> = all.by_ref().take(FAILURES_SHOWN).collect();
    let more =
        Some(all.count()).filter(|more| *more > 0).map(|more| format!(". {more} more clusters have failed"));
    first.join(". ") + &more.unwrap_or_default()
}

/// Describes a drain as an operation without jobs.
pub(crate) fn as_operation(state: &State, drain: &Drain) -> Option<pb::Operation> {
    let part = shown_part(drain).or(drain.parts.last())?;
    let (status, why) = match &part.stage {
        DrainStage::Done => ("done", String::new()),
        DrainStage::Failed(_) => ("undone", failures(state, drain)),
        _ => (if drain.cancelled_by.is_some() { "undoing" } else { "running" }, String::new()),
    };
    Some(pb::Operation {
        id: drain.id,
        cluster: part.cluster.0.clone(),
        alias: super::convert::alias_of(state, &part.cluster),
        wish: state.describe_drain(&drain.goal, part),
        state: status.to_owned(),
        why,
        requested_by: drain.by.clone(),
        started_unix_ms: drain.started_wall_ms.unwrap_or(drain.updated_wall_ms),
        took_ms: drain.started_wall_ms.map_or(0, |at_ms| drain.updated_wall_ms.saturating_sub(at_ms)),
        ..Default::default()
    })
}

fn failure_status(failure: &DrainFailure, of: &pb::ClusterDrain) -> Status {
    match failure {
        DrainFailure::Denied => not_allowed(if of.alias.is_empty() { &of.cluster } else { &of.alias }),
        DrainFailure::Refused(refusal) => refused(refusal),
        DrainFailure::Incomplete(text) => Failure::Incomplete(text.clone()).into(),
    }
}

fn fail(cluster: &mut pb::ClusterDrain, error: &Status) {
    cluster.state = "failed".into();
    cluster.error = Some(status_as_message(error));
}

fn not_allowed(cluster: &str) -> Status {
    denied(format!("the caller may not change cluster {cluster}"))
}

impl Selection {
    fn resolve(&self, state: &State) -> Result<Vec<Target>, Status> {
        match (self.servers.len(), self.datacenter.is_empty()) {
            (0, false) => Ok(self.in_datacenter(state)),
            (0, true) | (_, false) => Err(bad_field("servers", "give either servers or a datacenter")),
            (count, true) if count > LIST_MAX as usize => {
                Err(bad_field("servers", format!("must list at most {LIST_MAX} servers")))
            }
            (_, true) => Ok(vec![self.named(state)?]),
        }
    }

    fn named(&self, state: &State) -> Result<Target, Status> {
        let (cluster, _) = or_status(state.find_server(&self.servers[0]))?;
        let (mut members, mut listed) = (Vec::new(), BTreeSet::new());
        for name in &self.servers {
            let (other, member) = or_status(state.find_server(name))?;
            if other.id != cluster.id {
                let why = format!("{} belongs to another cluster ({})", member.address, other.name());
                return Err(bad_field("servers", why));
            }
            if listed.insert(&member.server) {
                members.push(member);
            }
        }
        Ok(Target::new(cluster, &members))
    }

    /// Returns the clusters that have servers in the datacenter, in the order of the cluster list.
    fn in_datacenter(&self, state: &State) -> Vec<Target> {
        let is_selected = |member: &&Member| datacenter_of(state, member).as_ref() == Some(&self.datacenter);
        let mut clusters: Vec<&Cluster> = state.clusters.values().collect();
        clusters.sort_by_key(|cluster| (cluster.alias.is_none(), cluster.name()));
        let mut targets = Vec::new();
        for cluster in clusters {
            let mut members: Vec<&Member> = cluster.members.values().filter(is_selected).collect();
            if members.is_empty() {
                continue;
            }
            members.sort_by_key(|member| {
                (cluster.primary.as_ref() != Some(&member.server), member.address.to_string())
            });
            let mut target = Target::new(cluster, &members);
            if !self.allowed_clusters.is_empty() && !self.allowed_clusters.contains(&cluster.id.0) {
                fail(&mut target.initial, &not_allowed(cluster.name()));
            }
            targets.push(target);
        }
        targets
    }
}

impl Target {
    fn new(cluster: &Cluster, members: &[&Member]) -> Self {
        Self {
            cluster: cluster.id.clone(),
            servers: members.iter().map(|member| member.server.clone()).collect(),
            initial: pb::ClusterDrain {
                cluster: cluster.id.0.clone(),
                alias: cluster.alias.clone().unwrap_or_default(),
                servers: members.iter().map(|member| member.address.to_string()).collect(),
                state: "waiting".into(),
                ..Default::default()
            },
        }
    }
}
