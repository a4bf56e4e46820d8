//! Endpoints that change a cluster's primary: failovers and switchovers.

use super::{
    group::{ApiError, Group, rpc},
    history, instance,
    lookup::{self, Server},
    policy,
    request::ApiRequest,
    response::{ApiResponse, ApiResult},
    wait::{current_instance, run_operation, wait_for_recovery},
};
use quorate_proto::v1::{
    self as pb, Waiver,
    arrange_request::{Replicas, Servers, Wish},
};

/// Handles this module's endpoints. Returns `None` for any other endpoint.
pub async fn answer(group: &dyn Group, request: &ApiRequest) -> Option<ApiResult> {
    let (endpoint, parts) = request.route();
    let planned = matches!(endpoint, "graceful-master-takeover" | "graceful-master-takeover-auto");
    let forced = matches!(endpoint, "force-master-failover" | "force-master-takeover");
    let recover = matches!(endpoint, "recover" | "recover-lite");
    if !(planned || forced || recover || endpoint == "make-master") {
        return None;
    }
    let pair = |host: &str, port: &str| format!("{host}:{port}");
    let (cluster, to) = match (endpoint, &parts[..]) {
        ("make-master", [host, port]) => (pair(host, port), pair(host, port)),
        ("make-master", _) | ("force-master-takeover", [_] | [_, _]) => return None,
        (_, [hint]) => ((*hint).to_owned(), String::new()),
        (_, [host, port]) => (pair(host, port), String::new()),
        (_, [hint, host, port]) => ((*hint).to_owned(), pair(host, port)),
        (_, [host, port, target_host, target_port]) => (pair(host, port), pair(target_host, target_port)),
        _ => return None,
    };
    if recover {
        let skip_hooks = endpoint == "recover-lite" || request.parameter("skipProcesses") == "true";
        return Some(recover_server(group, &cluster, &to, skip_hooks).await);
    }
    if endpoint == "graceful-master-takeover" && to.is_empty() {
        return Some(only_replica(group, &cluster).await);
    }
    Some(match planned || endpoint == "make-master" {
        true => switchover(group, &cluster, &to).await,
        false => {
            failover(group, (&cluster, &to), &[Waiver::Block, Waiver::Disabled, Waiver::Verdict], false).await
        }
    })
}

/// Recovers a failed server on an operator's request, even if automatic recovery is disabled or blocked.
async fn recover_server(group: &dyn Group, failed: &str, to: &str, skip_hooks: bool) -> ApiResult {
    let cluster = lookup::cluster(group, failed).await?;
    let member = lookup::member(&cluster, failed).map(|at| &cluster.members[at]);
    if let Some(source) = member.filter(|member| member.server != cluster.primary_server) {
        return recover_source(group, &cluster, source, to).await;
    }
    if skip_hooks && policy::has_hooks(&policy::read(group, &cluster.cluster).await?) {
        return Err(ApiError::invalid(
            "a failover always runs the hooks in the policy: use `recover`, or remove the hooks first",
        ));
    }
    failover(group, (failed, to), &[Waiver::Block, Waiver::Disabled], true).await
}

/// Moves the replicas of a dead intermediate source.
async fn recover_source(
    group: &dyn Group,
    cluster: &pb::Cluster,
    source: &pb::Member,
    to: &str,
) -> ApiResult {
    let of = source.address.clone();
    if instance::is_fresh(source) || lookup::replicas(cluster, source).next().is_none() {
        return Err(ApiError::invalid(format!(
            "Recovery not attempted: {of} is neither the primary nor a dead intermediate source"
        )));
    }
    let request = match to {
        "" => Wish::Drain(Servers { servers: vec![of.clone()] }),
        to => {
            let target = lookup::server_at(group, to).await?.address().to_owned();
            Wish::Replicas(Replicas { of: of.clone(), target, matching: String::new() })
        }
    };
    let operation = run_operation(group, request).await?;
    let successor = operation.jobs.iter().find(|job| !job.to.is_empty());
    let successor = successor.ok_or_else(|| ApiError::invalid(format!("no replica of {of} was moved")))?;
    ApiResponse::done(format!("Recovery executed on {of}"), instance::key(&successor.to))
}

/// Returns the cluster's id and the full address of the requested primary, which is empty if none was
/// requested.
async fn resolved(group: &dyn Group, cluster: &str, to: &str) -> Result<(String, String), ApiError> {
    let cluster = lookup::cluster(group, cluster).await?.cluster;
    let to = match to {
        "" => String::new(),
        to => lookup::server_at(group, to).await?.address().to_owned(),
    };
    Ok((cluster, to))
}

/// Switches over to the primary's only replica. With several replicas, only the `-auto` endpoint may choose
/// one.
async fn only_replica(group: &dyn Group, cluster: &str) -> ApiResult {
    let found = lookup::cluster(group, cluster).await?;
    let primary = found.members.iter().find(|member| member.server == found.primary_server);
    let replicas: Vec<&str> = primary
        .map(|primary| lookup::replicas(&found, primary).map(|replica| replica.address.as_str()).collect())
        .unwrap_or_default();
    match replicas[..] {
        [only] => switchover(group, cluster, only).await,
        _ => Err(ApiError::invalid(format!(
            "GracefulMasterTakeover: target instance not indicated, and {} has {} replicas: name one, or let \
             graceful-master-takeover-auto choose",
            found.primary,
            replicas.len()
        ))),
    }
}

/// Rejects the takeovers that orchestrator rejects, with the wording that scripts match. Unlike `quorate
/// switchover --to`, this endpoint crosses regions only if the policy allows it.
async fn check_takeover(group: &dyn Group, cluster: &pb::Cluster, to: &str) -> Result<(), ApiError> {
    let Some(primary) = cluster.members.iter().find(|member| member.server == cluster.primary_server) else {
        return Ok(());
    };
    let target = lookup::member(cluster, to).map(|at| &cluster.members[at]);
    let message = match target.filter(|target| target.source_server == primary.server) {
        None => format!("{to} must be directly replicating from the master {}", primary.address),
        Some(target)
            if !primary.region.is_empty()
                && target.region != primary.region
                && policy::read(group, &cluster.cluster).await?["allow_other_region"] != true =>
        {
            format!(
                "{to} is outside region {}, and policy allow_other_region (PreventCrossRegionMasterFailover) forbids that; \
             use `quorate switchover --to` to override it",
                primary.region
            )
        }
        Some(_) => return Ok(()),
    };
    Err(ApiError::invalid(message))
}

async fn switchover(group: &dyn Group, cluster: &str, to: &str) -> ApiResult {
    if !to.is_empty() {
        check_takeover(group, &lookup::cluster(group, cluster).await?, to).await?;
    }
    let (cluster, to) = resolved(group, cluster, to).await?;
    let started = rpc(group, pb::SwitchoverRequest { cluster, to, ..Default::default() }).await?;
    let record = wait_for_recovery(group, started).await?;
    ApiResponse::done("graceful-master-takeover: successor promoted", history::recovery(&record))
}

async fn failover(
    group: &dyn Group,
    (cluster, to): (&str, &str),
    waived: &[Waiver],
    recover: bool,
) -> ApiResult {
    let (cluster, to) = resolved(group, cluster, to).await?;
    let waive = waived.iter().map(|rule| i32::from(*rule)).collect();
    let request =
        pb::FailoverRequest { cluster: cluster.clone(), to: to.clone(), waive, ..Default::default() };
    let started = rpc(group, request).await.map_err(|error| with_way_past(error, (&cluster, &to), waived))?;
    let record = wait_for_recovery(group, started).await?;
    match recover {
        true => ApiResponse::done(
            format!("Recovery executed on {}", record.old_primary),
            instance::key(&record.new_primary),
        ),
        false => ApiResponse::done("Master failed over", history::recovery(&record)),
    }
}

/// Adds to a refusal for possible data loss the command that accepts the loss. No endpoint of orchestrator does.
fn with_way_past(error: ApiError, (cluster, to): (&str, &str), waived: &[Waiver]) -> ApiError {
    if error.reason != "POSSIBLE_DATA_LOSS" {
        return error;
    }
    let name = |rule: &Waiver| rule.as_str_name().trim_start_matches("WAIVER_").to_lowercase();
    let waivers: String = waived.iter().map(|rule| format!(" --waive {}", name(rule))).collect();
    let to = if to.is_empty() { String::new() } else { format!(" --to {to}") };
    let text = format!(
        "{}. This endpoint never accepts a loss; `quorate failover {cluster}{to}{waivers} --waive loss` does",
        error.text.trim_end_matches('.')
    );
    ApiError { text, ..error }
}

/// Handles `take-master` for a direct replica of the primary, which is a switchover.
pub(crate) async fn take_over_from(group: &dyn Group, server: &Server) -> ApiResult {
    let (cluster, to) = (server.cluster.cluster.clone(), server.address().to_owned());
    let started = rpc(group, pb::SwitchoverRequest { cluster, to: to.clone(), ..Default::default() }).await?;
    wait_for_recovery(group, started).await?;
    ApiResponse::done(format!("{to} took its master"), current_instance(group, &to).await?)
}

/// Returns the address for an error message, or a placeholder if no candidate was chosen.
pub(crate) fn candidate_name(address: &str) -> &str {
    if address.is_empty() { "a new primary" } else { address }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_for_data_loss_names_the_waiver() {
        let text =
            |reason| with_way_past(ApiError::new(reason, "no"), ("c-1", "db2:3306"), &[Waiver::Verdict]).text;
        assert!(
            text("POSSIBLE_DATA_LOSS")
                .contains("`quorate failover c-1 --to db2:3306 --waive verdict --waive loss`")
        );
        assert_eq!(text("NO_SAFE_CANDIDATE"), "no");
    }
}
