//! Authorizes operators whose role is limited to certain clusters: resolves the names in a request, then
//! checks the clusters that they belong to.
//!
//! Each name is replaced by the id that it resolved to. The handler, on this node or on the leader, therefore
//! finds either the object that was authorized or nothing, even if an alias or address has been reassigned in
//! the meantime. A request with a text field that is not classified here is refused.

use prost_reflect::{DynamicMessage, Value};
use tonic::Status;

use super::denied;
use crate::{
    backend::Failure,
    dispatcher::{find_target, or_status},
};
use quorate_authorization::{ClusterNames, Grant, Role};
use quorate_core::{refusal::Refusal, replicated::State, structure::Cluster};
use quorate_proto::{self as proto, Rpc};

/// The field that limits a request for a whole datacenter to certain clusters.
const ALLOWED_CLUSTERS: &str = "allowed_clusters";

/// What a text field of a request holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Cluster,
    Server,
    /// Either of the two, as [`find_target`] decides.
    ServerOrCluster,
    /// Free text that names neither a server nor a cluster.
    Text,
}

fn content_of(field: &str) -> Option<Content> {
    match field {
        "cluster" | ALLOWED_CLUSTERS => Some(Content::Cluster),
        "server" | "servers" | "source" | "target" | "of" | "to" | "regroup" | "swap" | "donor" => {
            Some(Content::Server)
        }
        "targets" => Some(Content::ServerOrCluster),
        "tag" | "tag_value" | "request_id" | "by" | "why" | "comment" | "alias" | "rule" | "matching"
        | "purge_logs" | "datacenter" => Some(Content::Text),
        _ => None,
    }
}

/// Refuses a request that names a cluster outside the grant, no cluster at all, or something unknown.
/// Requests of callers whose role covers all clusters are left as they are, except for a reseed: a new server
/// receives all data and Quorate's password, so only an admin may name one.
pub(crate) fn resolve_and_authorize<R: Rpc>(
    grant: &Grant,
    request: &mut R,
    state: &State,
) -> Result<(), Status> {
    let may_add_server = R::PATH == proto::v1::StartReseedRequest::PATH;
    if grant.role >= if may_add_server { Some(Role::Admin) } else { Role::needed(R::PATH) } {
        return Ok(());
    }
    let internal = |error: prost::DecodeError| Status::from(Failure::Internal(error.to_string()));
    let method = proto::method(R::PATH).expect("the path was generated from the descriptors");
    let mut message = DynamicMessage::new(method.input());
    message.transcode_from(request).map_err(internal)?;
    let server = message.get_field_by_name("server").filter(|_| may_add_server);
    if let Some(Err(unknown)) = server.and_then(|name| Some(state.find_server(name.as_str()?))) {
        return Err(denied(format!("only an admin may reseed a server that is not a member: {unknown}")));
    }
    limit_datacenter(&mut message, grant, state);
    let mut clusters = Vec::new();
    resolve_message(&mut message, state, &mut clusters)?;
    grant.may_act_on(&clusters).map_err(denied)?;
    *request = message.transcode_to().map_err(internal)?;
    Ok(())
}

/// Limits a request for a whole datacenter to the clusters that the caller may change, unless the caller has
/// set a limit itself. The limit is then authorized like any other list of clusters.
fn limit_datacenter(message: &mut DynamicMessage, grant: &Grant, state: &State) {
    if message.has_field_by_name("datacenter") && !message.has_field_by_name(ALLOWED_CLUSTERS) {
        let allowed = state.clusters.values().filter(|cluster| grant.may_act_on(&[named(cluster)]).is_ok());
        let ids = allowed.map(|cluster| Value::String(cluster.id.0.clone())).collect();
        // A request that lacks the field stays unlimited, and is therefore refused.
        drop(message.try_set_field_by_name(ALLOWED_CLUSTERS, Value::List(ids)));
    }
}

fn named(cluster: &Cluster) -> ClusterNames {
    ClusterNames { id: cluster.id.0.clone(), alias: cluster.alias.clone() }
}

fn resolve_message(
    message: &mut DynamicMessage,
    state: &State,
    clusters: &mut Vec<ClusterNames>,
) -> Result<(), Status> {
    for (field, value) in message.fields_mut() {
        let values = match value {
            Value::List(values) => values.as_mut_slice(),
            value => std::slice::from_mut(value),
        };
        for value in values {
            let cluster = match value {
                Value::String(name) if !name.is_empty() => resolve_name(field.name(), name, state)?,
                Value::U64(id) if matches!(field.name(), "recovery" | "operation") => {
                    Some(or_status(cluster_of_record(field.name(), *id, state))?)
                }
                Value::Message(inner) => {
                    resolve_message(inner, state, clusters)?;
                    None
                }
                _ => None,
            };
            clusters.extend(cluster.map(named));
        }
    }
    Ok(())
}

/// Replaces `name` by an id and returns the cluster concerned, or `None` if the field holds plain text.
fn resolve_name<'a>(field: &str, name: &mut String, state: &'a State) -> Result<Option<&'a Cluster>, Status> {
    let as_cluster = |name: &str| state.find_cluster(name).map(|cluster| (cluster, cluster.id.0.clone()));
    let as_server =
        |name: &str| state.find_server(name).map(|(cluster, member)| (cluster, member.server.0.clone()));
    let (cluster, id) = or_status(match content_of(field) {
        Some(Content::Cluster) => as_cluster(name),
        Some(Content::Server) => as_server(name),
        Some(Content::ServerOrCluster) => find_target(state, name).map(|(cluster, member)| {
            (cluster, member.map_or(&cluster.id.0, |member| &member.server.0).clone())
        }),
        Some(Content::Text) => return Ok(None),
        None => return Err(denied(format!("only an operator of all clusters may set `{field}`"))),
    })?;
    *name = id;
    Ok(Some(cluster))
}

/// Returns the cluster of a recovery or an operation, as `kind` says.
fn cluster_of_record<'a>(kind: &str, id: u64, state: &'a State) -> Result<&'a Cluster, Refusal> {
    let cluster = match kind {
        "recovery" => state.recoveries.get(&id).map(|recovery| &recovery.cluster),
        // A drain of several clusters needs the role for all of them, so it is not found.
        _ => match state.drains.get(&id).map(|drain| &drain.parts[..]) {
            Some([part]) => Some(&part.cluster),
            _ => state.operations.get(&id).map(|operation| &operation.cluster),
        },
    };
    let cluster = cluster.and_then(|cluster| state.clusters.get(cluster));
    cluster.ok_or_else(|| Refusal::Unknown { what: kind.into(), name: id.to_string(), near: vec![] })
}

#[cfg(test)]
mod tests {
    use prost_reflect::Kind;

    use super::*;
    use quorate_core::samples;
    use quorate_model::server::{ClusterId, Flavor};

    #[test]
    fn an_operator_of_some_clusters_can_evacuate_only_those() {
        let clusters = ["mine", "other"].map(|id| {
            (ClusterId(id.into()), Cluster { id: ClusterId(id.into()), ..samples::cluster(Flavor::MySql, 0) })
        });
        let state = State { clusters: clusters.into(), ..samples::state() };
        let authorize = |granted: &str, allowed_clusters: Vec<String>| {
            let grant = Grant { name: None, role: Some(Role::Viewer), clusters: vec![granted.into()] };
            let mut request = proto::v1::DrainServersRequest {
                datacenter: "dc1".into(),
                allowed_clusters,
                ..Default::default()
            };
            resolve_and_authorize(&grant, &mut request, &state).ok().map(|()| request.allowed_clusters)
        };
        assert_eq!(authorize("mine", vec![]), Some(vec!["mine".to_owned()]));
        assert_eq!(authorize("mine", vec!["other".into()]), None);
        assert_eq!(authorize("mine", vec![String::new()]), None);
        assert_eq!(authorize("unknown", vec![]), None);
    }

    #[test]
    fn only_an_admin_can_reseed_a_server_that_is_not_a_member() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..samples::state() };
        for (role, granted, server, is_allowed) in [
            (Role::Admin, None, "db9:3306", true),
            (Role::Operator, None, "db2:3306", true),
            (Role::Operator, None, "db9:3306", false),
            (Role::Viewer, Some("c"), "db2:3306", true),
            (Role::Viewer, Some("c"), "db9:3306", false),
            (Role::Viewer, Some("other"), "db2:3306", false),
        ] {
            let grant = Grant {
                name: None,
                role: Some(role),
                clusters: granted.into_iter().map(Into::into).collect(),
            };
            let mut request = proto::v1::StartReseedRequest {
                server: server.into(),
                cluster: "c".into(),
                ..Default::default()
            };
            let result = resolve_and_authorize(&grant, &mut request, &state);
            assert_eq!(result.is_ok(), is_allowed, "{role:?} {granted:?} {server}");
        }
    }

    #[test]
    fn every_text_field_that_an_operator_can_send_is_classified() {
        let services = proto::POOL.services().filter(|service| service.package_name() == "quorate.v1");
        let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
        let operator_methods = methods.filter(|method| {
            let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
            Role::needed(&path) == Some(Role::Operator)
        });
        let mut messages: Vec<_> = operator_methods.map(|method| method.input()).collect();
        assert!(messages.len() > 10);
        while let Some(message) = messages.pop() {
            for field in message.fields() {
                assert!(!field.is_map(), "{}: names in maps are not resolved", field.full_name());
                match field.kind() {
                    Kind::String => assert!(content_of(field.name()).is_some(), "{}", field.full_name()),
                    Kind::Message(inner) => messages.push(inner),
                    _ => {}
                }
            }
        }
    }
}
