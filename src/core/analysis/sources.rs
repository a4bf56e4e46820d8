//! Finds the intermediate sources that are dead according to one node. Their replicas must be moved to
//! another source.

use std::collections::BTreeSet;

use super::{
    members::server::{ServerReachability, ServerView},
    problem::View,
};
use crate::structure::Member;
use quorate_model::server::ServerId;

/// Returns the intermediate sources that do not respond and from which no reachable replica receives.
pub fn dead(view: &View<'_>) -> BTreeSet<ServerId> {
    let members = view.cluster.members.values();
    members.filter(|member| is_dead(view, member)).map(|member| member.server.clone()).collect()
}

fn is_dead(view: &View<'_>, member: &Member) -> bool {
    let mut replicas = view.cluster.replicas_of(&member.server);
    if view.cluster.primary.as_ref() == Some(&member.server) || replicas.next().is_none() {
        return false;
    }
    let server = ServerView::new(view, None, member);
    // A rejoin task on the source is no obstacle: it waits for the source to return, and the replicas should
    // not. Neither is a downtime, because the replicas still need transactions.
    let is_left_alone = server.recovery_runs || !member.is_in_service();
    if is_left_alone || !matches!(server.presence, ServerReachability::Away { .. }) {
        return false;
    }
    // A replica that still receives proves that the source is alive. An unreachable replica proves nothing.
    !server.followers.is_empty() && server.receiving() == 0
}
