//! What the servers' configuration files say about semi-sync. A restart resets the runtime settings to the
//! file's, so the reconciler must restore them. The files have a random generator of their own, which keeps
//! the rest of a seed unchanged.

use super::{
    fleet::{Config, SemiSyncSource},
    regressions::is_known,
    rng::Rng,
    scenario::Scenario,
};

/// The longest semi-sync timeout that MySQL and MariaDB accept, in milliseconds.
pub const TIMEOUT_MAX_MS: u64 = 4_294_967_295;

/// The semi-sync lines of one server's configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SemiSyncLines {
    /// The side that the server has when the run begins: the source side on the first primary, the replica
    /// side elsewhere.
    FirstRole,
    /// None: semi-sync was enabled at runtime only.
    Absent,
    /// The replica side only.
    ReplicaSide,
    /// Both sides, without a time limit.
    BothSides,
    /// Both sides, with the server's default timeout of 10 s.
    BothSidesDefaultTimeout,
}

impl SemiSyncLines {
    /// Sets the semi-sync part of a configuration, for a cluster whose commits wait for `acks` replicas.
    pub fn configure(self, config: &mut Config, acks: u32, is_first_primary: bool) {
        let unlimited = SemiSyncSource { timeout_ms: TIMEOUT_MAX_MS, wait_no_replica: true, wait_for: acks };
        (config.semi_sync_source, config.semi_sync_replica) = match self {
            Self::FirstRole => (is_first_primary.then_some(unlimited), !is_first_primary),
            Self::Absent => (None, false),
            Self::ReplicaSide => (None, true),
            Self::BothSides => (Some(unlimited), true),
            Self::BothSidesDefaultTimeout => {
                (Some(SemiSyncSource { wait_for: acks, ..SemiSyncSource::default() }), true)
            }
        };
    }
}

/// Varies the files in two runs of three, and lets only other datacenters acknowledge in some of those. Regression
/// seeds keep the settings with which they found their bug.
pub fn vary(seed: u64, scenario: &mut Scenario) {
    use SemiSyncLines::{Absent, BothSides, BothSidesDefaultTimeout, FirstRole, ReplicaSide};
    let mut rng = Rng::new(seed, "configuration files");
    if is_known(seed) || rng.chance(33) {
        return;
    }
    for server in &mut scenario.servers {
        server.semi_sync_lines =
            *rng.pick(&[FirstRole, Absent, Absent, ReplicaSide, BothSides, BothSidesDefaultTimeout]);
    }
    // Half of these clusters are configured as the production guide says.
    if rng.chance(50) {
        scenario.servers.iter_mut().for_each(|server| server.semi_sync_lines = Absent);
    }
    let home = scenario.servers[0].datacenter;
    let remote =
        scenario.servers.iter().filter(|plan| plan.source == Some(0) && plan.datacenter != home).count();
    scenario.across_datacenters =
        scenario.semi_sync.is_some_and(|acks| remote >= acks as usize) && rng.chance(40);
}
