//! Where new connections of a listener go, and which of the old ones may stay.

use super::{
    facts::{Known, Replica},
    wish::To,
};
use crate::model::address::Address;

/// The way of a listener's connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Route {
    /// Servers for new connections: any of the first group, and of the next where none of the first takes one.
    pub groups: Vec<Vec<Address>>,
    /// Servers whose connections live on; `None`: all do.
    stay: Option<Vec<Address>>,
    /// The server that is being promoted, to which waiting clients connect in advance.
    pub candidate: Option<Address>,
    /// Connections are closed as soon as their running statement has been answered.
    pub draining: bool,
}

impl Route {
    /// For such a listener, as far as is known.
    pub fn of(known: &Known, to: &To) -> Self {
        match to {
            To::Primary => to_primary(known),
            To::Replicas { max_lag_s, datacenter, or_primary } => {
                to_replicas(known, *max_lag_s, datacenter.as_deref(), *or_primary)
            }
        }
    }

    /// Whether new connections may go there.
    pub fn leads_to(&self, server: &Address) -> bool {
        self.groups.iter().flatten().any(|one| one == server)
    }

    /// Whether old ones live on there.
    pub fn lets_stay(&self, server: &Address) -> bool {
        self.stay.as_ref().is_none_or(|stay| stay.contains(server))
    }

    /// The next to be tried: of the first group that has one, the one with the fewest connections.
    pub fn choose(&self, failed: &[Address], connections: impl Fn(&Address) -> usize) -> Option<Address> {
        let left = self.groups.iter().map(|group| group.iter().filter(|one| !failed.contains(one)));
        left.into_iter().find_map(|group| group.min_by_key(|one| connections(one))).cloned()
    }
}

fn to_primary(known: &Known) -> Route {
    if known.is_between() {
        return Route { stay: Some(Vec::new()), candidate: known.candidate().cloned(), ..Route::default() };
    }
    // Two or none are seen: where the old ones are is as good as anywhere.
    let Some(primary) = &known.primary else { return Route::default() };
    let draining = known.is_held();
    let groups = if draining { Vec::new() } else { vec![vec![primary.clone()]] };
    Route { groups, stay: Some(vec![primary.clone()]), candidate: None, draining }
}

fn to_replicas(known: &Known, max_lag_s: Option<u64>, datacenter: Option<&str>, or_primary: bool) -> Route {
    let in_time = |replica: &Replica| match max_lag_s {
        Some(most) => replica.lag_s.is_some_and(|lag| lag <= most),
        None => replica.in_time,
    };
    let in_service = || known.replicas.iter().filter(|one| one.in_service && !known.is_dead(one));
    let (full, fit): (Vec<&Replica>, Vec<&Replica>) =
        in_service().filter(|one| one.replicates && in_time(one)).partition(|one| one.full);
    let (near, far): (Vec<&Replica>, Vec<&Replica>) =
        fit.into_iter().partition(|one| datacenter.is_none_or(|wished| one.datacenter == wished));
    let addresses = |some: Vec<&Replica>| some.into_iter().map(|one| one.address.clone()).collect::<Vec<_>>();
    let last = known.primary.iter().filter(|_| or_primary && !known.is_between()).cloned().collect();
    // A full replica may have room again by now, so it is better than none.
    let groups = [addresses(near), addresses(far), last, addresses(full)];
    let stay = in_service().map(|one| &one.address).chain(&known.primary).cloned().collect();
    Route {
        groups: groups.into_iter().filter(|group| !group.is_empty()).collect(),
        stay: (!known.cluster.is_empty()).then_some(stay),
        ..Route::default()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::facts::{Reading, Told},
        *,
    };

    fn db(port: u16) -> Address {
        Address::new("db", port)
    }

    fn replica(port: u16, datacenter: &str, lag_s: u64) -> Replica {
        let (address, datacenter) = (db(port), datacenter.to_owned());
        Replica {
            address,
            datacenter,
            in_service: true,
            answers: true,
            full: false,
            replicates: true,
            in_time: lag_s <= 10,
            lag_s: Some(lag_s),
        }
    }

    fn known(replicas: Vec<Replica>) -> Known {
        let mut known = Known::default();
        let (cluster, primary) = ("c".to_owned(), Some(db(1)));
        known.read(
            Reading { index: 1, cluster, epoch: 1, primary, idle: true, hears_primary: true, replicas },
            None,
        );
        known
    }

    #[test]
    fn nobody_stays_with_a_primary_that_was_replaced() {
        let mut known = known(vec![replica(2, "", 0)]);
        let before = Route::of(&known, &To::Primary);
        assert!(before.leads_to(&db(1)) && before.lets_stay(&db(1)) && !before.lets_stay(&db(2)));
        known.hear(2, Told::Promoting(None));
        let between = Route::of(&known, &To::Primary);
        assert!(between.groups.is_empty() && !between.lets_stay(&db(1)));
        known.hear(3, Told::Promoted(db(2)));
        let after = Route::of(&known, &To::Primary);
        assert!(after.leads_to(&db(2)) && !after.lets_stay(&db(1)));
    }

    #[test]
    fn where_no_primary_is_seen_connections_stay_and_new_ones_wait() {
        let route = Route::of(&Known::default(), &To::Primary);
        assert!(route.groups.is_empty() && route.lets_stay(&db(1)));
    }

    #[test]
    fn replicas_are_chosen_by_lag_then_datacenter_then_connections() {
        let known =
            known(vec![replica(2, "a", 0), replica(3, "b", 3), replica(4, "b", 7), replica(5, "b", 60)]);
        let wish = |max_lag_s, datacenter: Option<&str>, or_primary| {
            let to = To::Replicas { max_lag_s, datacenter: datacenter.map(str::to_owned), or_primary };
            Route::of(&known, &to).groups
        };
        assert_eq!(wish(None, None, false), [vec![db(2), db(3), db(4)]]);
        assert_eq!(wish(Some(5), Some("b"), false), [vec![db(3)], vec![db(2)]]);
        assert_eq!(wish(Some(5), Some("c"), true), [vec![db(2), db(3)], vec![db(1)]]);
        let route = Route { groups: wish(Some(10), Some("b"), true), ..Route::default() };
        let busy = |one: &Address| if *one == db(3) { 2 } else { 1 };
        assert_eq!(route.choose(&[], busy), Some(db(4)));
        assert_eq!(route.choose(&[db(4)], busy), Some(db(3)));
        assert_eq!(route.choose(&[db(4), db(3)], busy), Some(db(2)));
        assert_eq!(route.choose(&[db(4), db(3), db(2)], busy), Some(db(1)));
    }

    #[test]
    fn a_replica_that_lags_keeps_its_connections_and_one_that_was_put_aside_does_not() {
        let aside = Replica { in_service: false, ..replica(3, "", 0) };
        let route = Route::of(
            &known(vec![replica(2, "", 60), aside]),
            &To::Replicas { max_lag_s: None, datacenter: None, or_primary: false },
        );
        assert!(route.groups.is_empty());
        assert!(route.lets_stay(&db(1)) && route.lets_stay(&db(2)) && !route.lets_stay(&db(3)));
    }
}
