//! The unmet conditions of a semi-sync cluster, from the log and this node's readings. Every view shows this one list.

use std::collections::BTreeMap;

use super::cluster::shown_durability;
use crate::backend::LiveServer;
use quorate_core::{
    analysis::conditions::{self, Condition},
    replicated::State,
    structure::{Cluster, Durability},
};
use quorate_model::server::ServerId;
use quorate_proto::v1 as pb;

/// Returns why the cluster is only conditionally protected. One that is not protected at all has no conditions.
pub fn unmet_conditions(
    state: &State,
    cluster: &Cluster,
    live: &BTreeMap<ServerId, LiveServer>,
) -> Vec<Condition> {
    if !matches!(shown_durability(state, cluster), Durability::SemiSync { .. }) {
        return Vec::new();
    }
    conditions::of_cluster(cluster, |server| {
        let live = live.get(server);
        let facts = live.and_then(|live| live.facts.as_ref()).map(|(facts, _)| &**facts);
        (facts, live.and_then(|live| live.access.as_deref()))
    })
}

pub(super) fn condition(cluster: &Cluster, Condition { cause, servers }: Condition) -> pb::Condition {
    let (text, fix) = cause.describe(cluster.flavor);
    pb::Condition { cause: cause.name().to_owned(), servers, text, fix }
}
