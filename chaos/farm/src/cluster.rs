//! The state of a simulated cluster, and how its GTID sets advance.

use crate::layout::{Layout, MEMBERS};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Instant;

/// Transactions per second on a writable server.
const WRITES_PER_SECOND: f64 = 20.0;

/// For each member, the number of its transactions that a server has executed.
type Executed = [u64; MEMBERS];

pub struct Server {
    pub server_id: usize,
    pub host: String,
    pub uuid: String,
    /// The id of the listening socket, while the server runs.
    pub listener: Option<usize>,
    pub started: Instant,
    pub read_only: bool,
    pub super_read_only: bool,
    pub offline_mode: bool,
    /// The member from which the server replicates.
    pub source: Option<usize>,
    pub io_thread: bool,
    pub sql_thread: bool,
    /// Named locks, each with the connection that holds it.
    pub locks: BTreeMap<String, usize>,
    pub connections: BTreeSet<usize>,
    pub was_probed: bool,
    /// The executed transactions at [`Cluster::checkpoint_at`].
    executed: Executed,
}

impl Server {
    pub fn is_running(&self) -> bool {
        self.listener.is_some()
    }

    pub fn is_writable(&self) -> bool {
        self.is_running() && !self.read_only
    }
}

pub struct Cluster {
    pub number: usize,
    pub servers: [Server; MEMBERS],
    /// The names of the ownership markers, which all members have at once.
    pub markers: BTreeSet<String>,
    checkpoint_at: Instant,
}

impl Cluster {
    /// Returns a cluster whose servers are not running yet.
    pub fn new(layout: Layout, number: usize) -> Cluster {
        let server = |member| {
            let (server_id, is_replica) = (number * MEMBERS + member + 1, member > 0);
            Server {
                server_id,
                host: layout.address(number, member).ip().to_string(),
                uuid: format!("{server_id:08x}-fa12-11f1-8000-{server_id:012x}"),
                listener: None,
                started: Instant::now(),
                read_only: is_replica,
                super_read_only: is_replica,
                offline_mode: false,
                source: is_replica.then_some(0),
                io_thread: is_replica,
                sql_thread: is_replica,
                locks: BTreeMap::new(),
                connections: BTreeSet::new(),
                was_probed: false,
                executed: [1_000, 0, 0, 0, 0],
            }
        };
        let servers = std::array::from_fn(server);
        Cluster { number, servers, markers: BTreeSet::new(), checkpoint_at: Instant::now() }
    }

    /// Returns whether a member's IO thread is connected to its source.
    pub fn is_receiving(&self, member: usize) -> bool {
        let server = &self.servers[member];
        server.is_running()
            && server.io_thread
            && server.source.is_some_and(|source| self.servers[source].is_running())
    }

    /// Returns the servers that receive from a member.
    pub fn replicas_of(&self, source: usize) -> impl Iterator<Item = &Server> {
        (0..MEMBERS)
            .filter(move |member| self.servers[*member].source == Some(source) && self.is_receiving(*member))
            .map(|member| &self.servers[member])
    }

    /// Returns whether exactly one server is writable and all other running members replicate from it.
    pub fn is_healthy(&self) -> bool {
        let mut writable = (0..MEMBERS).filter(|member| self.servers[*member].is_writable());
        let (Some(primary), None) = (writable.next(), writable.next()) else { return false };
        let running = self.servers.iter().filter(|server| server.is_running()).count();
        self.replicas_of(primary).filter(|replica| replica.sql_thread).count() == running - 1
    }

    /// Returns a member's `gtid_executed`.
    pub fn gtid_executed(&self, member: usize) -> String {
        let mut text = String::new();
        for (server, last) in self.servers.iter().zip(self.executed(member, Instant::now(), MEMBERS)) {
            if last > 0 {
                let separator = if text.is_empty() { "" } else { ",\n" };
                let _ = write!(text, "{separator}{}:1-{last}", server.uuid);
            }
        }
        text
    }

    /// Returns the number of transactions that a member has executed.
    pub fn transaction_count(&self, member: usize) -> u64 {
        self.executed(member, Instant::now(), MEMBERS).iter().sum()
    }

    /// Records what each server has executed. It must be called before roles or replication change.
    pub fn checkpoint(&mut self) {
        let now = Instant::now();
        let executed: [Executed; MEMBERS] = std::array::from_fn(|member| self.executed(member, now, MEMBERS));
        for (server, executed) in self.servers.iter_mut().zip(executed) {
            server.executed = executed;
        }
        self.checkpoint_at = now;
    }

    /// Commits one transaction on a member.
    pub fn write(&mut self, member: usize) {
        self.checkpoint();
        self.servers[member].executed[member] += 1;
    }

    /// Returns what a member has executed by `now`. `depth` ends the recursion in a replication loop.
    fn executed(&self, member: usize, now: Instant, depth: usize) -> Executed {
        let server = &self.servers[member];
        let mut executed = server.executed;
        if let Some(source) =
            server.source.filter(|_| depth > 0 && server.sql_thread && self.is_receiving(member))
        {
            let of_source = self.executed(source, now, depth - 1);
            executed = std::array::from_fn(|origin| executed[origin].max(of_source[origin]));
        }
        if server.is_writable() {
            executed[member] += ((now - self.checkpoint_at).as_secs_f64() * WRITES_PER_SECOND) as u64;
        }
        executed
    }
}

#[cfg(test)]
impl Cluster {
    /// Returns a cluster in which all servers count as running.
    pub fn running() -> Cluster {
        let mut cluster = Cluster::new(Layout { primaries_in_first: 0 }, 0);
        cluster.servers.iter_mut().for_each(|server| server.listener = Some(0));
        cluster
    }
}
