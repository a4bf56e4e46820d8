//! Decides to which servers this node keeps executor sessions open, within its budget of files. Does no I/O.
//!
//! Any node can become the leader during a failover, and a login then costs several round trips. So every
//! node keeps sessions to as many servers as it can afford, the most important first, and opens the others
//! when their cluster becomes suspected.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::structure::Target;
use quorate_executor::Demand;
use quorate_model::server::ServerId;
use quorate_probe::Priority;
use quorate_session::FileUsage;

/// The files that a node may spend on each server.
const FILES_PER_SERVER: usize = 2;
/// The files that a node may spend on servers however few there are.
const FILES_MIN: usize = 1_024;

/// A server's place in the ranking: its role, and then the order of arrival, which keeps the members of a
/// cluster together.
type Rank = (Priority, u64);

struct Server {
    rank: Rank,
    is_suspected: bool,
    /// Whether a second connection reads the server's lag.
    measures_lag: bool,
    /// The server's address and identity, once a session has been requested.
    target: Option<Target>,
    /// The demand that the executor was last given.
    demand: Demand,
}

/// The ranking of all watched servers.
#[derive(Default)]
pub(super) struct WarmSessions {
    servers: BTreeMap<ServerId, Server>,
    arrivals: u64,
    lag_readers: usize,
    /// The servers that have a session, and those that must go without. All of `warm` rank before all of `cold`.
    warm: BTreeSet<(Rank, ServerId)>,
    cold: BTreeSet<(Rank, ServerId)>,
    /// The servers whose demand may have changed.
    touched: Vec<ServerId>,
}

impl WarmSessions {
    /// Returns the number of watched servers.
    pub(super) fn server_count(&self) -> usize {
        self.servers.len()
    }

    /// Requests a session to the server.
    pub(super) fn request(&mut self, target: &Target) {
        // The executor must be told again, because the address may be new.
        self.update(&target.server, |server| {
            (server.target, server.demand) = (Some(target.clone()), Demand::None)
        });
    }

    pub(super) fn set_priority(&mut self, id: &ServerId, priority: Priority) {
        self.update(id, |server| {
            server.is_suspected = priority == Priority::Suspected;
            if !server.is_suspected {
                server.rank.0 = priority;
            }
        });
    }

    pub(super) fn set_measures_lag(&mut self, id: &ServerId, measures_lag: bool) {
        self.update(id, |server| server.measures_lag = measures_lag);
    }

    pub(super) fn remove(&mut self, id: &ServerId) {
        self.take(id);
    }

    fn take(&mut self, id: &ServerId) -> Option<Server> {
        let server = self.servers.remove(id)?;
        let key = (server.rank, id.clone());
        self.warm.remove(&key);
        self.cold.remove(&key);
        self.lag_readers -= usize::from(server.measures_lag);
        Some(server)
    }

    fn update(&mut self, id: &ServerId, change: impl FnOnce(&mut Server)) {
        let mut server = self.take(id).unwrap_or_else(|| {
            self.arrivals += 1;
            let rank = (Priority::default(), self.arrivals);
            Server { rank, is_suspected: false, measures_lag: false, target: None, demand: Demand::None }
        });
        change(&mut server);
        if server.target.is_some() {
            let key = (server.rank, id.clone());
            match self.warm.last().is_some_and(|last| key < *last) {
                true => self.warm.insert(key),
                false => self.cold.insert(key),
            };
        }
        self.lag_readers += usize::from(server.measures_lag);
        self.servers.insert(id.clone(), server);
        self.touched.push(id.clone());
    }

    /// Returns how many sessions may be kept. A second reserve stays free for the sessions of suspected
    /// clusters.
    fn budget(&self, files: FileUsage) -> usize {
        let allowed = (self.servers.len() * FILES_PER_SERVER).max(FILES_MIN);
        let available = files.limit.saturating_sub(2 * files.reserve());
        allowed.min(available).saturating_sub(self.servers.len() + self.lag_readers)
    }

    /// Fits the sessions to the budget, and returns the demands that have changed since the last call.
    pub(super) fn changes(&mut self, files: FileUsage) -> Vec<(Target, Demand)> {
        let budget = self.budget(files);
        while self.warm.len() != budget {
            let (moved, into) = match self.warm.len() > budget {
                true => (self.warm.pop_last(), &mut self.cold),
                false => (self.cold.pop_first(), &mut self.warm),
            };
            let Some(key) = moved else { break };
            self.touched.push(key.1.clone());
            into.insert(key);
        }
        let changed = |id: ServerId| {
            let server = self.servers.get_mut(&id)?;
            let target = server.target.as_ref()?;
            let demand = match (server.is_suspected, self.warm.contains(&(server.rank, id))) {
                (true, _) => Demand::Urgent,
                (false, true) => Demand::Background,
                (false, false) => Demand::None,
            };
            (std::mem::replace(&mut server.demand, demand) != demand).then(|| (target.clone(), demand))
        };
        std::mem::take(&mut self.touched).into_iter().filter_map(changed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::samples;
    use quorate_model::{address::Address, server::Flavor};

    /// A ranking, and the demands that it has passed on.
    #[derive(Default)]
    struct Fleet {
        sessions: WarmSessions,
        demands: BTreeMap<ServerId, Demand>,
        limit: usize,
    }

    fn id(number: usize) -> ServerId {
        ServerId(format!("s{number}"))
    }

    impl Fleet {
        /// Creates clusters of a primary, two candidates and two other replicas.
        fn new(servers: usize, limit: usize) -> Self {
            let (mut fleet, identity) =
                (Self { limit, ..Self::default() }, samples::facts(Flavor::MySql, 1).identity);
            for number in 0..servers {
                let role =
                    [Priority::Primary, Priority::Candidate, Priority::Replica][(number % 5).div_ceil(2)];
                fleet.sessions.set_priority(&id(number), role);
                let address = Address::new("db", 3306);
                fleet.sessions.request(&Target { server: id(number), identity: identity.clone(), address });
                fleet.settle();
            }
            fleet
        }

        fn settle(&mut self) {
            let changes = self.sessions.changes(FileUsage { used: 0, limit: self.limit });
            self.demands.extend(changes.into_iter().map(|(target, demand)| (target.server, demand)));
        }

        /// Returns how many servers have a session, by their position in the cluster.
        fn warm(&self) -> [usize; 5] {
            let is_warm = |number: &usize| self.demands.get(&id(*number)) == Some(&Demand::Background);
            [0, 1, 2, 3, 4]
                .map(|first| (first..self.sessions.arrivals as usize).step_by(5).filter(is_warm).count())
        }
    }

    #[test]
    fn all_servers_get_a_session_if_files_allow_and_otherwise_the_most_important() {
        assert_eq!(Fleet::new(1_000, 20_000).warm(), [200; 5]);
        assert_eq!(Fleet::new(1_000, 2_000).warm(), [200, 150, 150, 0, 0]);
        assert_eq!(Fleet::new(1_000, 1_024).warm(), [0; 5]);
    }

    #[test]
    fn a_suspected_server_gets_a_session_beyond_the_budget_and_a_promoted_one_keeps_it() {
        let mut fleet = Fleet::new(1_000, 2_000);
        fleet.sessions.set_priority(&id(999), Priority::Suspected);
        fleet.settle();
        assert_eq!((fleet.demands[&id(999)], fleet.warm()), (Demand::Urgent, [200, 150, 150, 0, 0]));
        fleet.sessions.set_priority(&id(999), Priority::Primary);
        fleet.settle();
        assert_eq!(fleet.warm(), [200, 150, 149, 0, 1]);
    }

    #[test]
    fn lag_readers_take_the_place_of_sessions_only_in_a_large_fleet() {
        for (servers, expected) in [(100, [20; 5]), (1_000, [0; 5])] {
            let mut fleet = Fleet::new(servers, 20_000);
            (0..servers).for_each(|number| fleet.sessions.set_measures_lag(&id(number), true));
            fleet.settle();
            assert_eq!(fleet.warm(), expected);
        }
    }
}
