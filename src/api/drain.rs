//! Drains servers for maintenance and returns them to service.
//!
//! The request is committed as a record, which `daemon::procedure` carries out on whichever node is the leader. The
//! client follows it by repeating its request ([`record`]).
//!
//! A dry run is a background task of this node ([`tasks`], [`steps`]). So is a drain in a group whose feature level
//! has no such records. If the leader changes, its remaining steps wait until the request is sent again.

mod record;
mod steps;
mod tasks;

use std::collections::BTreeSet;

use tonic::Status;

use self::tasks::Progress;
pub(super) use self::tasks::Tasks;
use super::{
    call::authentication::denied,
    dispatcher::{Dispatcher, or_status},
    lists::LIST_MAX,
    status::{bad_field, check_free_text, status_as_message},
};
use crate::{
    core::{
        plan::outage::datacenter_of,
        replicated::{RecoveryKind, State},
        structure::{Cluster, Member},
    },
    model::server::{ClusterId, ServerId},
    proto::v1 as pb,
};

/// A validated request to drain or return servers.
struct Request {
    action: Action,
    /// The key under which the log stores the request id.
    key: String,
    dry_run: bool,
    by: String,
}

enum Action {
    Drain(DrainOptions),
    Return,
}

struct DrainOptions {
    for_ms: u64,
    why: String,
    /// The waivers for the switchover.
    waive: Vec<i32>,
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
    super::recovery::waivers(RecoveryKind::Switchover, &waive)?;
    if !validate_only {
        check_free_text("why", &why, "give a reason")?;
        if for_ms == 0 {
            return Err(bad_field("for_ms", "give the duration of the downtime"));
        }
    }
    let action = Action::Drain(DrainOptions { for_ms, why, waive });
    let request = Request { action, key: request_id, dry_run: validate_only, by };
    start_or_follow(dispatcher, request, &Selection { servers, datacenter, allowed_clusters }).await
}

pub async fn return_servers(
    dispatcher: Dispatcher,
    input: pb::ReturnServersRequest,
) -> Result<pb::DrainStatus, Status> {
    let pb::ReturnServersRequest { servers, datacenter, allowed_clusters, request_id, validate_only, by } =
        input;
    let request = Request { action: Action::Return, key: request_id, dry_run: validate_only, by };
    start_or_follow(dispatcher, request, &Selection { servers, datacenter, allowed_clusters }).await
}

/// Returns the status of the request, and first starts the work if the request is new.
async fn start_or_follow(
    dispatcher: Dispatcher,
    request: Request,
    selection: &Selection,
) -> Result<pb::DrainStatus, Status> {
    if !request.dry_run && dispatcher.read_state(|state| record::is_recorded(state, &request.key)) {
        return record::start_or_follow(&dispatcher, &request, selection).await;
    }
    let id = tasks::TaskId { key: request.key.clone(), dry_run: request.dry_run };
    let start = || {
        let targets = dispatcher.read_state(|state| selection.resolve(state))?;
        let progress = Progress::new(targets.iter().map(|target| target.initial.clone()).collect());
        Ok((progress.clone(), run(dispatcher.clone(), request, targets, progress)))
    };
    dispatcher.requests.drains.follow(id, start).await
}

/// Handles the clusters one after the other. A cluster that fails does not stop the others. An error means
/// that this node has lost its leadership or its quorum.
async fn run(
    dispatcher: Dispatcher,
    request: Request,
    targets: Vec<Target>,
    progress: Progress,
) -> Result<(), Status> {
    for (index, target) in targets.iter().enumerate().filter(|(_, target)| target.initial.error.is_none()) {
        let run = steps::ClusterRun {
            dispatcher: &dispatcher,
            request: &request,
            target,
            progress: &progress,
            index,
        };
        progress.update(index, |cluster| cluster.state = "running".into());
        match run.execute().await {
            Ok(()) => {
                let state = if request.dry_run { "planned" } else { "done" };
                progress.update(index, |cluster| cluster.state = state.into());
            }
            Err(error) if steps::is_interruption(&error) => return Err(error),
            Err(error) => progress.update(index, |cluster| fail(cluster, &error)),
        }
    }
    Ok(())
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
