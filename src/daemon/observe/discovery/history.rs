//! Adds the GTIDs that a restored MariaDB server has inherited to a reading of that server.

use std::collections::BTreeMap;

use crate::{base::context::NodeContext, observe::observer::inherited};
use quorate_core::analysis::observation::Observation;
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};

/// Adds the inherited GTIDs to the result of a probe, and remembers them for all other readings of that server.
pub fn add_inherited_gtids(
    context: &NodeContext,
    cluster: &ClusterId,
    observations: &BTreeMap<ServerId, Observation>,
    server: &ServerId,
    facts: &mut ServerFacts,
) {
    if let Some(cluster) = context.read(|state| state.clusters.get(cluster).cloned()) {
        inherited::add_inherited_gtids(&*context.ports.servers, &cluster, observations, server, facts);
    }
}
