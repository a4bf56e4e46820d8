//! Computes where a listener's new connections go, and which existing connections stay open.

use super::{
    facts::{ClusterView, Replica},
    spec::Target,
};
use quorate_model::address::Address;

/// The routing decision for one listener.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    /// Servers for new connections, grouped by priority. A group is used only if all servers of the earlier
    /// groups fail.
    pub groups: Vec<Vec<Address>>,
    /// The servers whose existing connections stay open. `None` means all servers.
    keep_open: Option<Vec<Address>>,
    /// The replicas that are in service, but lag, do not replicate or are drained.
    unfit: Vec<Address>,
    /// The server that is being promoted, to which waiting clients connect in advance.
    pub candidate: Option<Address>,
    /// Connections are closed as soon as their running statement has been answered.
    pub draining: bool,
}

impl Route {
    /// Computes the route to a target from the current view of its cluster.
    pub fn compute(view: &ClusterView, target: &Target) -> Self {
        match target {
            Target::Primary => to_primary(view),
            Target::Replicas { max_lag_s, datacenter, or_primary } => {
                to_replicas(view, *max_lag_s, datacenter.as_deref(), *or_primary)
            }
        }
    }

    /// Returns whether new connections may go to this server.
    pub(crate) fn routes_to(&self, server: &Address) -> bool {
        self.groups.iter().flatten().any(|address| address == server)
    }

    /// Returns whether another server is the primary, or is about to be.
    pub(crate) fn has_primary_other_than(&self, old: &Address) -> bool {
        self.draining || self.groups.iter().flatten().chain(&self.candidate).any(|address| address != old)
    }

    /// Returns whether existing connections to this server stay open.
    pub(crate) fn keeps_connections_to(&self, server: &Address) -> bool {
        self.keep_open.as_ref().is_none_or(|servers| servers.contains(server))
    }

    /// Returns whether connections to this server are closed before their next statement.
    pub(crate) fn is_unfit(&self, server: &Address) -> bool {
        self.unfit.contains(server)
    }

    /// Returns the server with the fewest connections in the first group that has a server not in `failed`.
    pub fn choose(&self, failed: &[Address], connections: impl Fn(&Address) -> usize) -> Option<Address> {
        let remaining =
            self.groups.iter().map(|group| group.iter().filter(|address| !failed.contains(address)));
        remaining.into_iter().find_map(|group| group.min_by_key(|address| connections(address))).cloned()
    }
}

fn to_primary(view: &ClusterView) -> Route {
    if view.is_promoting() {
        return Route {
            keep_open: Some(Vec::new()),
            candidate: view.candidate().cloned(),
            ..Route::default()
        };
    }
    // No single primary is known, so existing connections stay open and new ones wait.
    let Some(primary) = &view.primary else { return Route::default() };
    let draining = view.is_held();
    let groups = if draining { Vec::new() } else { vec![vec![primary.clone()]] };
    Route { groups, keep_open: Some(vec![primary.clone()]), draining, ..Route::default() }
}

fn to_replicas(
    view: &ClusterView,
    max_lag_s: Option<u64>,
    datacenter: Option<&str>,
    or_primary: bool,
) -> Route {
    let in_time = |replica: &Replica| match max_lag_s {
        Some(limit) => replica.lag_s.is_some_and(|lag| lag <= limit),
        None => replica.lag_within_limit,
    };
    let in_service = || view.replicas.iter().filter(|server| server.in_service && !view.is_dead(server));
    let (full, eligible): (Vec<&Replica>, Vec<&Replica>) = in_service()
        .filter(|server| server.replicates && in_time(server))
        .partition(|server| server.at_max_connections);
    let (local, remote): (Vec<&Replica>, Vec<&Replica>) = eligible
        .into_iter()
        .partition(|server| datacenter.is_none_or(|preferred| server.datacenter == preferred));
    let addresses = |replicas: Vec<&Replica>| {
        replicas.into_iter().map(|server| server.address.clone()).collect::<Vec<_>>()
    };
    let fallback = view.primary.iter().filter(|_| or_primary && !view.is_promoting()).cloned().collect();
    // A replica at `max_connections` may have room again by now, so it is the last resort.
    let groups = [addresses(local), addresses(remote), fallback, addresses(full)];
    // A node that cannot reach a replica knows nothing against it.
    let is_unfit = |server: &&Replica| {
        server.is_reachable && !(server.replicates && in_time(server) || view.is_promoting())
    };
    // Unless the listener has a limit of its own, old rows are better than none.
    let closes_unfit = max_lag_s.is_some() || groups.iter().any(|group| !group.is_empty());
    let unfit = in_service()
        .filter(|server| closes_unfit && is_unfit(server))
        .map(|server| server.address.clone())
        .collect();
    let kept = in_service().map(|server| &server.address).chain(&view.primary).cloned().collect();
    Route {
        groups: groups.into_iter().filter(|group| !group.is_empty()).collect(),
        keep_open: (!view.cluster.is_empty()).then_some(kept),
        unfit,
        ..Route::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        facts::PrimaryEvent,
        fixtures::{db, replica, view_with},
    };

    #[test]
    fn connections_to_a_replaced_primary_are_closed() {
        let mut view = view_with(vec![replica(2, "", 0)]);
        let before = Route::compute(&view, &Target::Primary);
        assert!(
            before.routes_to(&db(1))
                && before.keeps_connections_to(&db(1))
                && !before.keeps_connections_to(&db(2))
        );
        view.apply_event(11, PrimaryEvent::Promoting(None));
        let between = Route::compute(&view, &Target::Primary);
        assert!(between.groups.is_empty() && !between.keeps_connections_to(&db(1)));
        view.apply_event(12, PrimaryEvent::Promoted(db(2)));
        let after = Route::compute(&view, &Target::Primary);
        assert!(after.routes_to(&db(2)) && !after.keeps_connections_to(&db(1)));
    }

    #[test]
    fn without_a_known_primary_connections_stay_and_new_ones_wait() {
        let route = Route::compute(&ClusterView::default(), &Target::Primary);
        assert!(route.groups.is_empty() && route.keeps_connections_to(&db(1)));
    }

    #[test]
    fn replicas_are_chosen_by_lag_then_datacenter_then_connections() {
        let view =
            view_with(vec![replica(2, "a", 0), replica(3, "b", 3), replica(4, "b", 7), replica(5, "b", 60)]);
        let groups_for = |max_lag_s, datacenter: Option<&str>, or_primary| {
            let to = Target::Replicas { max_lag_s, datacenter: datacenter.map(str::to_owned), or_primary };
            Route::compute(&view, &to).groups
        };
        assert_eq!(groups_for(None, None, false), [vec![db(2), db(3), db(4)]]);
        assert_eq!(groups_for(Some(5), Some("b"), false), [vec![db(3)], vec![db(2)]]);
        assert_eq!(groups_for(Some(5), Some("c"), true), [vec![db(2), db(3)], vec![db(1)]]);
        let route = Route { groups: groups_for(Some(10), Some("b"), true), ..Route::default() };
        let busy = |server: &Address| if *server == db(3) { 2 } else { 1 };
        assert_eq!(route.choose(&[], busy), Some(db(4)));
        assert_eq!(route.choose(&[db(4)], busy), Some(db(3)));
        assert_eq!(route.choose(&[db(4), db(3)], busy), Some(db(2)));
        assert_eq!(route.choose(&[db(4), db(3), db(2)], busy), Some(db(1)));
    }

    #[test]
    fn lagging_replicas_may_finish_a_statement_but_out_of_service_replicas_may_not() {
        let out_of_service = Replica { in_service: false, ..replica(3, "", 0) };
        let route = Route::compute(
            &view_with(vec![replica(2, "", 60), out_of_service]),
            &Target::Replicas { max_lag_s: None, datacenter: None, or_primary: false },
        );
        assert!(route.groups.is_empty() && !route.is_unfit(&db(2)));
        for (max_lag_s, or_primary) in [(Some(5), false), (None, true)] {
            let target = Target::Replicas { max_lag_s, datacenter: None, or_primary };
            let route = Route::compute(&view_with(vec![replica(2, "", 60)]), &target);
            assert!(route.is_unfit(&db(2)) && !route.is_unfit(&db(1)), "{target:?}");
        }
        assert!(
            route.keeps_connections_to(&db(1))
                && route.keeps_connections_to(&db(2))
                && !route.keeps_connections_to(&db(3))
        );
    }
}
