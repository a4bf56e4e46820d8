//! Sources of other replicas that are dead, as one node sees it. Nothing but new places for their replicas helps those.

use std::collections::BTreeSet;

use super::{
    members::server::{Presence, Server},
    problem::View,
};
use crate::{
    core::structure::{Member, MemberState},
    model::server::ServerId,
};

/// Members that are not the primary, have replicas, do not answer, and send to none of those either.
pub fn dead(view: &View<'_>) -> BTreeSet<ServerId> {
    let members = view.cluster.members.values();
    members.filter(|member| is_dead(view, member)).map(|member| member.server.clone()).collect()
}

fn is_dead(view: &View<'_>, member: &Member) -> bool {
    let mut replicas = view.cluster.replicas_of(&member.server);
    if view.cluster.primary.as_ref() == Some(&member.server) || replicas.next().is_none() {
        return false;
    }
    let server = Server::of(view, None, member);
    // A standing order on it waits until it is heard of, and its replicas need not.
    // Downtime is about the source alone: its replicas still need transactions.
    let is_left_alone = server.recovery_runs || member.state != MemberState::Normal;
    if is_left_alone || !matches!(server.presence, Presence::Away { .. }) {
        return false;
    }
    // Who still receives from it proves that it lives; who does not answer proves nothing.
    !server.followers.is_empty() && server.receiving() == 0
}
