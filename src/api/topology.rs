//! The `Topology` service: clusters, their members and their problems.

mod assessments;
mod choices;
mod problems;
mod reads;
pub(crate) mod stalled;

use tonic::Status;

pub(super) use self::reads::list_problems;
use self::{
    assessments::list_assessments,
    reads::{get_cluster, list_clusters},
};
use super::{
    backend::{CheckFinding, CheckReport, DiscoveryRequest, DiscoveryResult},
    convert::cluster::discovered_members,
    dispatcher::{Dispatcher, Mutation, find_target, or_status},
    forward::service,
    status::bad_field,
};
use quorate_core::{
    refusal::Refusal,
    replicated::{Change, Outcome, State},
    structure::{Cluster, desired::Desired},
};
use quorate_model::{
    address::Address,
    facts::Receiver,
    server::{ClusterId, Flavor},
};
use quorate_proto::v1::{self as pb, topology_client::TopologyClient, topology_server};

/// The port that is assumed if an address to discover has none.
const SERVER_PORT: u16 = 3306;

pub struct Topology {
    pub dispatcher: Dispatcher,
}

service!(Topology: topology_server::Topology, TopologyClient<crate::backend::LeaderChannel> {
    discover(DiscoverRequest) -> DiscoverResponse;
    forget_server(ForgetServerRequest) -> Changed;
    forget_cluster(ForgetClusterRequest) -> Changed;
    list_clusters(ListClustersRequest) -> ListClustersResponse;
    get_cluster(GetClusterRequest) -> Cluster;
    set_alias(SetAliasRequest) -> Changed;
    confirm_member(ConfirmMemberRequest) -> Changed;
    list_problems(ListProblemsRequest) -> ListProblemsResponse;
    list_assessments(ListAssessmentsRequest) -> ListAssessmentsResponse;
    check(CheckRequest) -> CheckResponse;
});

async fn check(dispatcher: Dispatcher, input: pb::CheckRequest) -> Result<pb::CheckResponse, Status> {
    let pb::CheckRequest { target, own } = input;
    let (cluster, server) = match target.is_empty() {
        true => (ClusterId(String::new()), None),
        false => dispatcher.read_state(|state| {
            or_status(find_target(state, &target))
                .map(|(cluster, member)| (cluster.id.clone(), member.map(|member| member.server.clone())))
        })?,
    };
    let CheckReport { mut findings, servers, nodes } =
        dispatcher.backend.check(&cluster, server.as_ref(), own).await?;
    let choice =
        dispatcher.read_state(|state| choices::finding(state, state.clusters.get(&cluster)?, &nodes));
    let choice_check = choice.as_ref().map(|choice| choice.check.clone());
    if let Some(choice) = choice.filter(|_| !own) {
        findings.insert(findings.iter().position(|it| it.server == choice.server).unwrap_or(0), choice);
    }
    let mut warnings = match own {
        true => Vec::new(),
        false => dispatcher.backend.check_warnings(&cluster, server.as_ref()).await?,
    };
    warnings.extend(missing_roles(&dispatcher));
    if !own {
        let others = problems::as_warnings(&dispatcher, &cluster).await;
        // The open choice already says why no failover would happen.
        warnings.extend(others.into_iter().filter(|it| Some(&it.check) != choice_check.as_ref()));
    }
    let convert = |all: Vec<CheckFinding>| all.into_iter().map(finding).collect();
    Ok(pb::CheckResponse { findings: convert(findings), servers, nodes, warnings: convert(warnings) })
}

fn finding(found: CheckFinding) -> pb::Finding {
    let CheckFinding { check, server, text, mend, nodes } = found;
    pb::Finding { check, server, text, mend, nodes: nodes.into_iter().collect() }
}

/// Returns a warning if this node's configuration file defines no roles.
fn missing_roles(dispatcher: &Dispatcher) -> Option<CheckFinding> {
    let has_roles = dispatcher.rules.as_ref()?.active().rules.are_set();
    let node = dispatcher.backend.node_id();
    (!has_roles).then(|| CheckFinding {
        check: "roles".into(),
        server: String::new(),
        text: format!(
            "node {node} has no roles: every client that it accepts is an admin, including any server or proxy with a \
             certificate from `tls.client_ca`"
        ),
        mend: "set `admins` and `viewers` under [rights] in every node's configuration file".into(),
        nodes: [node].into(),
    })
}

async fn discover(
    dispatcher: Dispatcher,
    input: pb::DiscoverRequest,
) -> Result<pb::DiscoverResponse, Status> {
    discover_as(dispatcher, input, None).await
}

pub(super) async fn discover_as(
    dispatcher: Dispatcher,
    input: pb::DiscoverRequest,
    credentials: Option<String>,
) -> Result<pb::DiscoverResponse, Status> {
    let address =
        Address::parse_with_port(&input.address, SERVER_PORT).map_err(|error| bad_field("address", error))?;
    // A take-over that adopted the cluster may still have failed to replace the ownership markers.
    if !input.take_over
        && let Some(Outcome::Done { id, .. }) = dispatcher.replayed(&input.request_id)
        && let Some(response) = dispatcher.read_state(|state| {
            let (cluster, _) = state.member_at(&address)?;
            Some(pb::DiscoverResponse { adopted: true, log_index: id, ..describe(state, cluster) })
        })
    {
        return Ok(response);
    }
    if input.skip_known
        && !input.take_over
        && let Some(response) =
            dispatcher.read_state(|state| Some(describe(state, state.member_by_short_address(&address)?.0)))
    {
        return Ok(response);
    }
    let request = DiscoveryRequest {
        address,
        alias: Some(input.alias).filter(|alias| !alias.is_empty()),
        dry_run: input.validate_only,
        take_over: input.take_over,
        by: input.by,
        request_id: Some(input.request_id),
    };
    let bind = |found: &DiscoveryResult| {
        let members = std::collections::BTreeSet::from_iter(
            found.members.iter().map(|member| member.address.to_string()),
        );
        dispatcher.confirmation.bind((found.adopted, members))
    };
    if dispatcher.confirmation.is_due() {
        bind(
            &dispatcher
                .backend
                .discover(DiscoveryRequest { dry_run: true, ..request.clone() }, credentials.clone())
                .await?,
        )?;
    }
    let found = dispatcher.backend.discover(request, credentials).await?;
    bind(&found)?;
    let cluster = dispatcher.read_state(|state| state.clusters.get(&found.cluster).cloned());
    let cluster = match cluster {
        Some(recorded) if found.index > 0 => recorded,
        Some(Cluster { durability, desired, .. }) => Cluster { durability, desired, ..as_cluster(&found) },
        None => as_cluster(&found),
    };
    Ok(pb::DiscoverResponse {
        adopted: found.adopted,
        warnings: found.warnings,
        log_index: found.index,
        ..dispatcher.read_state(|state| describe(state, &cluster))
    })
}

/// Returns the part of a discovery's response that depends only on the cluster.
fn describe(state: &State, cluster: &Cluster) -> pb::DiscoverResponse {
    // The id in a dry run is not the one that the cluster will get.
    let is_named = cluster.alias.is_some() || state.clusters.contains_key(&cluster.id);
    let address = cluster.primary_member().filter(|_| !is_named).map(|primary| primary.address.to_string());
    let choices = choices::open(state, cluster, address.as_deref().unwrap_or(cluster.name()));
    pb::DiscoverResponse {
        cluster: cluster.id.0.clone(),
        alias: cluster.alias.clone().unwrap_or_default(),
        members: discovered_members(cluster),
        automatic_failover: choices.is_empty()
            && cluster.primary.is_some()
            && state.recovers_primary(cluster),
        choices,
        ..Default::default()
    }
}

/// Converts a discovery result to a cluster, so that it can be displayed like one.
fn as_cluster(found: &DiscoveryResult) -> Cluster {
    Cluster {
        alias: found.alias.clone(),
        primary: found.primary.clone(),
        members: found.members.iter().map(|m| (m.server.clone(), m.clone())).collect(),
        durability: found.durability.clone(),
        desired: Desired::from_recorded(&found.durability),
        ..Cluster::new(
            found.cluster.clone(),
            found.members.first().map_or(Flavor::MySql, |m| m.identity.flavor),
        )
    }
}

async fn forget_server(
    dispatcher: Dispatcher,
    input: pb::ForgetServerRequest,
) -> Result<pb::Changed, Status> {
    let pb::ForgetServerRequest { server, request_id, validate_only, by } = input;
    let mutation = || Mutation { request_id: &request_id, validate_only, by: &by };
    if dispatcher.replayed(&request_id).is_none() {
        refuse_if_replicating(&dispatcher, &server).await?;
    }
    let retirement = super::retirement::retire_before_forgetting(&dispatcher, &server, mutation()).await?;
    let effect = dispatcher.mutate(mutation(), |state| {
        let (cluster, member) = or_status(state.find_server(&server))?;
        Ok(Change::ForgetServer { cluster: cluster.id.clone(), server: member.server.clone() })
    });
    let mut effect = effect.await?;
    effect.texts.splice(..0, retirement);
    Ok(effect.changed())
}

/// Refuses to forget a server that receives from a member. It would be discovered again, without its rule and its tags.
async fn refuse_if_replicating(dispatcher: &Dispatcher, name: &str) -> Result<(), Status> {
    let (cluster, member) = dispatcher
        .read_state(|state| or_status(state.find_server(name)).map(|(of, it)| (of.clone(), it.clone())))?;
    if member.source.is_none() || cluster.primary.as_ref() == Some(&member.server) {
        return Ok(());
    }
    let facts = dispatcher.backend.facts(&cluster.id).await;
    let channel = facts.get(&member.server).and_then(|facts| cluster.channel_of(&member, facts));
    let source = channel.filter(|it| it.receiver == Receiver::Running).and_then(|it| cluster.source_of(it));
    or_status(source.map_or(Ok(()), |source| {
        Err(Refusal::Invalid(format!(
            "{0} replicates from {1}, so it would be discovered again, without its promotion rule and its tags. Shut it \
             down first, or run `quorate detach {0}`",
            member.address, source.address
        )))
    }))
}

async fn forget_cluster(
    dispatcher: Dispatcher,
    input: pb::ForgetClusterRequest,
) -> Result<pb::Changed, Status> {
    let pb::ForgetClusterRequest { cluster, request_id, validate_only, by } = input;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let found = or_status(state.find_cluster(&cluster))?;
        // A bare host name selects a cluster elsewhere, but here the caller probably means that one server.
        if !cluster.contains(':') && found.id.0 != cluster && found.alias.as_ref() != Some(&cluster) {
            let why = format!("names a host; to forget its whole cluster, give `{}`", found.name());
            return Err(bad_field("cluster", why));
        }
        Ok(Change::ForgetCluster { cluster: found.id.clone() })
    });
    Ok(effect.await?.changed())
}

async fn set_alias(dispatcher: Dispatcher, input: pb::SetAliasRequest) -> Result<pb::Changed, Status> {
    let pb::SetAliasRequest { cluster, alias, request_id, validate_only, by } = input;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let cluster = or_status(state.find_cluster(&cluster))?.id.clone();
        Ok(Change::SetAlias { cluster, alias: Some(alias).filter(|a| !a.is_empty()) })
    });
    Ok(effect.await?.changed())
}

async fn confirm_member(
    dispatcher: Dispatcher,
    input: pb::ConfirmMemberRequest,
) -> Result<pb::Changed, Status> {
    let pb::ConfirmMemberRequest { server, request_id, validate_only, by } = input;
    let mutation = Mutation { request_id: &request_id, validate_only, by: &by };
    let effect = dispatcher.mutate(mutation, |state| {
        let (cluster, member) = or_status(state.find_server(&server))?;
        Ok(Change::ConfirmMember { cluster: cluster.id.clone(), server: member.server.clone() })
    });
    Ok(effect.await?.changed())
}
