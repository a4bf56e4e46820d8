//! The description of a run: topology, policy, faults and operator requests. `generate` derives these plain
//! values from a seed.

use quorate_model::{policy::Policy, server::Flavor};
use std::ops::Range;

use super::{
    config_files::SemiSyncLines, fault::PlannedFault, fleet::ByPosition, operator::Operation, raft::Timing,
    real::Tier,
};

/// The kind of scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// All kinds of fault, mixed.
    Storm,
    /// Faults affect only the nodes' view, or one direction of a link, and the replicas always receive from
    /// the primary. No failover may happen.
    Observers,
    /// One link flaps throughout. At most one promotion may happen.
    Flap,
    /// Several clusters fail at once, against the queue and the circuit breaker.
    Fleet,
    /// The primary is changed, and the candidate or an acker fails during that recovery.
    SecondFault,
    /// Hosts of the recommended setup reboot or lose power, and no operator helps.
    Reboots,
}

impl Kind {
    /// Parses a name from the command line.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Storm, Self::Observers, Self::Flap, Self::Fleet, Self::SecondFault, Self::Reboots]
            .into_iter()
            .find(|kind| kind.name() == name)
    }

    /// Returns the name used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Storm => "storm",
            Self::Observers => "observers",
            Self::Flap => "flap",
            Self::Fleet => "fleet",
            Self::SecondFault => "second-fault",
            Self::Reboots => "reboots",
        }
    }
}

/// The value of `--kind` that makes every group hold the previous feature level. It can be given beside another.
pub const HELD: &str = "held";
/// The value of `--kind` that makes every cluster replicate by position. It can be given beside another.
pub const BY_POSITION: &str = "by-position";

/// The options that, together with a seed, determine a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScenarioOptions {
    pub tier: Tier,
    /// A fixed kind, or `None` to let `generate` choose.
    pub kind: Option<Kind>,
    /// Whether the group holds the previous feature level. Otherwise the seed decides.
    pub holds_upgrade: bool,
    /// Whether the cluster replicates by position. Otherwise the seed decides.
    pub by_position: bool,
}

impl ScenarioOptions {
    /// Returns the command-line arguments that select these options.
    pub fn args(self) -> Vec<&'static str> {
        let kind = self.kind.into_iter().flat_map(|kind| ["--kind", kind.name()]);
        let held = self.holds_upgrade.then_some(["--kind", HELD]).into_iter().flatten();
        let by_position = self.by_position.then_some(["--kind", BY_POSITION]).into_iter().flatten();
        ["--tier", self.tier.name()].into_iter().chain(kind).chain(held).chain(by_position).collect()
    }
}

/// A node.
#[derive(Debug, Clone)]
pub struct NodePlan {
    pub datacenter: u8,
    /// Parts per million by which its clock is fast.
    pub drift: i64,
    /// Maximum delay between committing and applying an entry.
    pub apply_lag_ms: u64,
    /// Maximum time to sync an entry to disk.
    pub sync_ms: u64,
}

/// A server.
#[derive(Debug, Clone)]
pub struct ServerPlan {
    pub datacenter: u8,
    /// Index of the initial source. A server without one is the primary of a cluster, and its members follow it.
    pub source: Option<usize>,
    /// Time that the applier needs per transaction.
    pub apply_ms: u64,
    /// Whether its configuration file makes it read-only.
    pub read_only: bool,
    /// What its configuration file says about semi-sync, if the cluster uses it.
    pub semi_sync_lines: SemiSyncLines,
    /// `sync_binlog`.
    pub sync_binlog: u32,
}

/// Everything that defines a run.
#[derive(Debug, Clone)]
pub struct Scenario {
    pub kind: Kind,
    /// Which Raft implementation the nodes use.
    pub tier: Tier,
    /// Nodes, numbered from 1.
    pub nodes: Vec<NodePlan>,
    pub flavor: Flavor,
    /// Servers; the first is the primary.
    pub servers: Vec<ServerPlan>,
    /// Acknowledgements a commit waits for.
    pub semi_sync: Option<u32>,
    /// Whether only replicas outside the primary's datacenter acknowledge.
    pub across_datacenters: bool,
    /// How long every third transaction takes to reach a replica, milliseconds.
    pub large_transaction_ms: u64,
    /// Whether Quorate may persist settings (MySQL).
    pub persists: bool,
    /// The servers' `max_connections`.
    pub max_connections: u32,
    /// The retry interval of the channels with which the run begins.
    pub connect_retry_s: u64,
    pub skips_replica_start: bool,
    pub policy: Policy,
    /// Timings of the group.
    pub timing: Timing,
    /// One-way latency within a datacenter, latency between datacenters, and maximum jitter.
    pub latencies_ms: (u64, u64, u64),
    /// Number of entries between snapshots, and number kept after one.
    pub snapshot_every: (usize, usize),
    /// When all faults end, in simulated milliseconds.
    pub faulty_until: u64,
    /// When the run ends.
    pub end: u64,
    pub faults: Vec<PlannedFault>,
    /// Operator requests, with their times.
    pub operations: Vec<(u64, Operation)>,
    /// Each client's interval between writes, in milliseconds.
    pub clients: Vec<u64>,
    /// Whether the sentences in the results of steps are replaced by others.
    pub rewords: bool,
    /// Whether the group begins at the previous feature level, and its nodes have `hold_upgrade`.
    pub holds_upgrade: bool,
    /// Present if the servers replicate by binlog file and position.
    pub by_position: Option<ByPosition>,
}

impl Scenario {
    /// Returns the servers of each cluster.
    pub fn clusters(&self) -> Vec<Range<usize>> {
        let primaries = (0..self.servers.len()).filter(|at| self.servers[*at].source.is_none());
        let bounds: Vec<usize> = primaries.chain([self.servers.len()]).collect();
        bounds.windows(2).map(|pair| pair[0]..pair[1]).collect()
    }
}
