//! Fills in the fields of a response that need calls of their own. A field whose call fails keeps its value.

use serde_json::Value;

use super::{
    group::{Group, rpc},
    instance::coordinates,
    policy,
};
use quorate_model::{address::Address, filters::Filter};
use quorate_proto::v1 as pb;

/// Binlog positions are omitted from a response with more servers than this, because each costs a connection
/// to the server.
pub const POSITIONS_MAX: usize = 100;
const POSITION: &str = "SelfBinlogCoordinates";
const REPAIRS_SOURCES: &str = "HasAutomatedIntermediateMasterRecovery";

/// Completes the servers and clusters in the body of a response.
pub async fn complete(group: &dyn Group, body: &mut Value) {
    add_positions(group, objects_with(body, POSITION)).await;
    apply_source_filters(group, objects_with(body, REPAIRS_SOURCES)).await;
}

/// Returns the objects, at any depth, that have this key.
fn objects_with<'a>(value: &'a mut Value, key: &str) -> Vec<&'a mut Value> {
    if value.get(key).is_some() {
        return vec![value];
    }
    match value {
        Value::Array(items) => items.iter_mut().flat_map(|item| objects_with(item, key)).collect(),
        Value::Object(fields) => fields.values_mut().flat_map(|field| objects_with(field, key)).collect(),
        _ => Vec::new(),
    }
}

fn address_of(server: &Value) -> Option<String> {
    let port = u16::try_from(server["Key"]["Port"].as_u64()?).ok()?;
    Some(Address::new(server["Key"]["Hostname"].as_str()?, port).to_string())
}

async fn add_positions(group: &dyn Group, mut servers: Vec<&mut Value>) {
    servers.retain(|server| server["IsLastCheckValid"] == true && server["LogBinEnabled"] == true);
    if !(1..=POSITIONS_MAX).contains(&servers.len()) {
        return;
    }
    let addresses = servers.iter().filter_map(|server| address_of(server)).collect();
    let Ok(read) = rpc(group, pb::GetBinlogPositionsRequest { servers: addresses, stale: false }).await
    else {
        return;
    };
    for server in servers {
        if let Some(position) = address_of(server).and_then(|address| read.positions.get(&address)) {
            server[POSITION] = coordinates(position);
        }
    }
}

async fn apply_source_filters(group: &dyn Group, clusters: Vec<&mut Value>) {
    if clusters.is_empty() {
        return;
    }
    let Ok(policy) = policy::read(group, "").await else { return };
    let Ok(filters) = serde_json::from_value::<Vec<Filter>>(policy["source_repair_clusters"].clone()) else {
        return;
    };
    for cluster in clusters {
        let primary: Option<Address> = cluster["ClusterName"].as_str().and_then(|name| name.parse().ok());
        let selects =
            |filter: &Filter| filter.matches_cluster(primary.as_ref(), cluster["ClusterAlias"].as_str());
        if policy["on_dead_source"] != "move" || !filters.iter().any(selects) {
            cluster[REPAIRS_SOURCES] = false.into();
        }
    }
}
