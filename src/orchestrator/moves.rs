//! Endpoints that move replicas or run a command on one server. They are translated into `Arrange` requests.

use super::{
    group::{ApiError, Group, rpc},
    instance,
    lookup::{self, Server},
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
    wait::{current_instance, run_operation},
};
use quorate_proto::v1::{
    self as pb,
    arrange_request::{Below, Replicas, SemiSync, Servers, Tend, Wish, tend::Want},
};

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let pattern = request.parameter("pattern");
    let result = match (endpoint, &parts[..]) {
        (
            "relocate" | "move-below" | "move-gtid" | "match" | "move-equivalent" | "repoint",
            [host, port, target_host, target_port],
        ) => relocate(group, (host, port), (target_host, target_port)).await,
        (
            "relocate-replicas" | "move-replicas-gtid" | "match-replicas" | "repoint-replicas",
            [host, port, target_host, target_port],
        ) => relocate_replicas(group, (host, port), (target_host, target_port), pattern).await,
        ("get-candidate-replica", [host, port]) => candidate(group, host, port).await,
        (endpoint, [host, port, arguments @ ..]) if parse_action(endpoint, arguments).is_some() => {
            let action = parse_action(endpoint, arguments)?;
            change(group, (host, port), &action, pattern).await
        }
        _ => return None,
    };
    Some(result)
}

/// An action that is requested for one server.
enum ServerAction {
    /// Run a command on the server without moving it.
    Command(Want),
    /// Move the server up to become a sibling of its source.
    Up,
    /// Move the server's replicas up to become its siblings.
    ReplicasUp,
    /// Reconnect the server's replicas to it.
    Repoint,
    /// Move the server's other replicas below its most up-to-date replica.
    Regroup,
    /// Move the server's siblings below it.
    Siblings,
    /// Swap the server with its source.
    Swap,
    /// Detach the server from its source (`true`) or reattach it (`false`).
    Detach(bool),
    /// Enable or disable semi-sync for the server's cluster.
    SemiSync(bool),
}

fn parse_action(endpoint: &str, arguments: &[&str]) -> Option<ServerAction> {
    let action = match (endpoint, arguments) {
        ("start-replica", []) => ServerAction::Command(Want::Replicate(true)),
        ("stop-replica" | "stop-replica-nice", []) => ServerAction::Command(Want::Replicate(false)),
        ("restart-replica" | "repoint" | "rematch", []) => ServerAction::Command(Want::Restart(true)),
        ("skip-query", []) => ServerAction::Command(Want::Skip(true)),
        ("set-read-only", []) => ServerAction::Command(Want::ReadOnly(true)),
        ("set-writeable", []) => ServerAction::Command(Want::ReadOnly(false)),
        ("flush-binary-logs", []) => ServerAction::Command(Want::FlushLogs(true)),
        ("purge-binary-logs", ["latest"]) => ServerAction::Command(Want::PurgeLogs(String::new())),
        ("purge-binary-logs", [before]) => ServerAction::Command(Want::PurgeLogs((*before).to_owned())),
        ("delay-replication", [seconds]) => ServerAction::Command(Want::DelayS(seconds.parse().ok()?)),
        ("gtid-errant-inject-empty", []) => ServerAction::Command(Want::AdoptErrant(true)),
        ("gtid-errant-reset-master", []) => ServerAction::Command(Want::RebuildErrant(true)),
        ("change-master-credentials", []) => ServerAction::Command(Want::RenewAccount(true)),
        ("enable-semi-sync-replica", []) => ServerAction::Command(Want::Acknowledge(true)),
        ("disable-semi-sync-replica", []) => ServerAction::Command(Want::Acknowledge(false)),
        ("make-co-master", []) => ServerAction::Command(Want::Pair(true)),
        ("move-up" | "match-up", []) => ServerAction::Up,
        ("move-up-replicas" | "match-up-replicas", []) => ServerAction::ReplicasUp,
        ("repoint-replicas", []) => ServerAction::Repoint,
        (
            "regroup-replicas" | "regroup-replicas-gtid" | "regroup-replicas-pgtid" | "regroup-replicas-bls",
            [],
        ) => ServerAction::Regroup,
        ("take-siblings", []) => ServerAction::Siblings,
        ("take-master" | "make-local-master", []) => ServerAction::Swap,
        ("reset-replica" | "detach-replica" | "detach-replica-master-host", []) => ServerAction::Detach(true),
        ("reattach-replica" | "reattach-replica-master-host", []) => ServerAction::Detach(false),
        ("enable-semi-sync-master", []) => ServerAction::SemiSync(true),
        ("disable-semi-sync-master", []) => ServerAction::SemiSync(false),
        _ => return None,
    };
    Some(action)
}

async fn change(
    group: &dyn Group,
    host_port: (&str, &str),
    action: &ServerAction,
    pattern: &str,
) -> ApiResult {
    let server = lookup::server(group, host_port.0, host_port.1).await?;
    let address = server.address().to_owned();
    reject_no_op(&server, action)?;
    let is_primary = address == server.cluster.primary;
    let itself = || Servers { servers: vec![address.clone()] };
    let action = match action {
        ServerAction::Command(command) => {
            Wish::Tend(Tend { server: address.clone(), want: Some(command.clone()) })
        }
        ServerAction::Up => Wish::Up(itself()),
        ServerAction::Detach(true) if is_primary && !server.member().source.is_empty() => {
            Wish::Tend(Tend { server: server.member().source.clone(), want: Some(Want::Pair(false)) })
        }
        ServerAction::Detach(true) => Wish::Detach(itself()),
        ServerAction::Detach(false) => Wish::Attach(itself()),
        ServerAction::ReplicasUp => {
            let servers = replicas(&server, pattern)?;
            return if servers.is_empty() {
                none_moved()
            } else {
                move_replicas(group, Wish::Up(Servers { servers })).await
            };
        }
        ServerAction::Repoint => return reconnect(group, replicas(&server, pattern)?).await,
        ServerAction::Regroup => return regroup(group, &server).await,
        ServerAction::Siblings => return take_siblings(group, &server).await,
        ServerAction::Swap if server.member().source == server.cluster.primary => {
            return super::failover::take_over_from(group, &server).await;
        }
        ServerAction::Swap => Wish::Swap(address.clone()),
        // Scripts send this to every server in turn, so a request for a replica must not change the primary's
        // semi-sync.
        ServerAction::SemiSync(on) if !is_primary => {
            let is_on = server.member().live.as_ref().is_some_and(|live| live.semi_sync_source == Some(true));
            let message = format!(
                "{address} is not the primary; the source side of semi-sync is switched when a server is promoted"
            );
            return match *on == is_on {
                true => ApiResponse::done(
                    format!("nothing to do: {message}"),
                    super::clusters::server_json(&server),
                ),
                false => Err(ApiError::invalid(message)),
            };
        }
        ServerAction::SemiSync(on) => {
            let durability = server.cluster.durability.as_ref();
            let acks = if *on { durability.map_or(1, |current| current.acks.max(1)) } else { 0 };
            Wish::SemiSync(SemiSync { cluster: server.cluster.cluster.clone(), acks })
        }
    };
    let seconds = match &action {
        Wish::Tend(Tend { want: Some(Want::DelayS(seconds)), .. }) => Some(*seconds),
        _ => None,
    };
    let operation = run_operation(group, action).await?;
    let details = match seconds {
        Some(seconds) => seconds.into(),
        None => current_instance(group, &address).await?,
    };
    ApiResponse::done(format!("{address}: {}", operation.wish), details)
}

/// Rejects the requests that orchestrator rejects when there is nothing to do, because scripts expect those
/// errors.
fn reject_no_op(server: &Server, action: &ServerAction) -> Result<(), ApiError> {
    let (address, member) = (server.address(), server.member());
    let message = match action {
        ServerAction::Command(Want::AdoptErrant(_)) if instance::errant(member).is_empty() => {
            format!("gtid-errant-inject-empty will not operate on {address}: it holds no errant GTID")
        }
        ServerAction::Command(Want::RebuildErrant(_)) if instance::errant(member).is_empty() => {
            format!("gtid-errant-reset-master will not operate on {address}: it holds no errant GTID")
        }
        ServerAction::Command(Want::Pair(_))
            if lookup::in_replication_loop(&server.cluster).contains(&member.server.as_str()) =>
        {
            format!("instance {address} is already co master of {}", member.source)
        }
        _ => return Ok(()),
    };
    Err(ApiError::invalid(message))
}

/// Returns the addresses of a server's replicas that match a regular expression.
fn replicas(server: &Server, pattern: &str) -> Result<Vec<String>, ApiError> {
    let pattern = lookup::pattern(pattern)?;
    Ok(server
        .replicas()
        .map(|replica| replica.address.clone())
        .filter(|address| pattern.is_match(address.as_bytes()))
        .collect())
}

fn none_moved() -> ApiResult {
    ApiResponse::done("Moved 0 replicas", Vec::<serde_json::Value>::new())
}

/// Restarts replication on each server.
async fn reconnect(group: &dyn Group, servers: Vec<String>) -> ApiResult {
    let mut repointed = Vec::new();
    for server in servers {
        run_operation(group, Wish::Tend(Tend { server: server.clone(), want: Some(Want::Restart(true)) }))
            .await?;
        repointed.push(current_instance(group, &server).await?);
    }
    ApiResponse::done(format!("Repointed {} replicas", repointed.len()), repointed)
}

fn move_below(servers: Vec<String>, target: &str) -> Wish {
    Wish::Below(Below { servers, target: target.to_owned() })
}

async fn relocate(group: &dyn Group, replica: (&str, &str), target: (&str, &str)) -> ApiResult {
    let server = lookup::server(group, replica.0, replica.1).await?;
    let target = lookup::server(group, target.0, target.1).await?;
    let address = server.address();
    run_operation(group, move_below(vec![address.to_owned()], target.address())).await?;
    let message = format!("Instance {address} relocated below {}", target.address());
    ApiResponse::done(message, current_instance(group, address).await?)
}

/// Validates the move of a server below `target` without running it.
pub(crate) async fn plan_below(group: &dyn Group, server: &str, target: &str) -> Result<(), ApiError> {
    let wish = Some(move_below(vec![server.to_owned()], target));
    rpc(group, pb::ArrangeRequest { wish, validate_only: true, ..Default::default() }).await.map(|_| ())
}

async fn relocate_replicas(
    group: &dyn Group,
    of: (&str, &str),
    target: (&str, &str),
    pattern: &str,
) -> ApiResult {
    let server = lookup::server(group, of.0, of.1).await?;
    let target = lookup::server(group, target.0, target.1).await?;
    let mut servers = replicas(&server, pattern)?;
    servers.retain(|replica| replica != target.address());
    if servers.is_empty() {
        return none_moved();
    }
    let (of, target) = (server.address().to_owned(), target.address().to_owned());
    match pattern {
        "" => move_replicas(group, Wish::Replicas(Replicas { of, target, matching: String::new() })).await,
        _ => move_replicas(group, move_below(servers, &target)).await,
    }
}

async fn take_siblings(group: &dyn Group, server: &Server) -> ApiResult {
    let (address, source) = (server.address(), &server.member().source_server);
    let same_source =
        server.cluster.members.iter().filter(|member| {
            !source.is_empty() && &member.source_server == source && member.address != address
        });
    let siblings: Vec<String> = same_source.map(|member| member.address.clone()).collect();
    let count = siblings.len();
    if count > 0 {
        run_operation(group, move_below(siblings, address)).await?;
    }
    ApiResponse::done(format!("Took {count} siblings of {address}"), current_instance(group, address).await?)
}

/// Returns the replica that a regrouping puts above the others: the target of its moves, or else the only
/// replica.
fn regrouped_below(server: &Server, operation: &pb::Operation) -> Result<String, ApiError> {
    let mut targets = operation.jobs.iter().map(|job| &job.to);
    let above = targets.find(|to| !to.is_empty() && *to != server.address());
    let above = above.or_else(|| server.replicas().next().map(|replica| &replica.address));
    above.cloned().ok_or_else(|| ApiError::invalid(format!("{} has no replicas", server.address())))
}

async fn regroup(group: &dyn Group, server: &Server) -> ApiResult {
    let above =
        regrouped_below(server, &run_operation(group, Wish::Regroup(server.address().to_owned())).await?)?;
    ApiResponse::done(format!("promoted replica: {above}"), instance::key(&above))
}

/// Names the replica that would replace a server.
async fn candidate(group: &dyn Group, host: &str, port: &str) -> ApiResult {
    let server = lookup::server(group, host, port).await?;
    let best = if server.address() == server.cluster.primary {
        rpc(group, pb::GetPlanRequest { cluster: server.cluster.cluster.clone(), stale: false })
            .await?
            .new_primary
    } else {
        let wish = Some(Wish::Regroup(server.address().to_owned()));
        regrouped_below(
            &server,
            &rpc(group, pb::ArrangeRequest { wish, validate_only: true, ..Default::default() }).await?,
        )?
    };
    match best.as_str() {
        "" => Err(ApiError::unknown(format!(
            "no replica of {} can be promoted; `quorate plan` says why",
            server.address()
        ))),
        best => ApiResponse::plain(instance::key(best)),
    }
}

/// Runs a move of several replicas and returns those that were moved.
async fn move_replicas(group: &dyn Group, request: Wish) -> ApiResult {
    let operation = run_operation(group, request).await?;
    let cluster = lookup::cluster(group, &operation.cluster).await?;
    let is_moved = |member: &&pb::Member| operation.jobs.iter().any(|job| job.server == member.address);
    let moved = instance::list(&cluster, cluster.members.iter().filter(is_moved));
    ApiResponse::done(format!("Moved {} replicas", moved.len()), moved)
}
