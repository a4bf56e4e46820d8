//! The chaos scenarios: what each one does, what it needs, and which outcomes it accepts.
//!
//! Each module lists its scenarios in `ALL` and is registered below in `MODULES`. Codes such as `N5` in
//! descriptions classify the fault: N network, M machines and processes, S storage, C clocks, D data, H human
//! error.

mod access;
mod ackers;
mod arrange_timing;
mod backups;
mod binlog_server;
mod catch_up;
mod clocks;
mod concurrent_operations;
mod copied_machine;
mod cut_links;
mod datacenter_loss;
mod datacenters;
mod desired_state;
mod disks;
mod drills;
mod floor;
mod frozen;
mod group;
mod haproxy;
mod harmless_partitions;
mod identity;
mod imported;
mod left_behind;
mod maintenance;
mod members;
mod moving;
mod no_failover;
mod no_proof;
mod node_faults;
mod observed;
mod operator_actions;
mod overload;
mod partitions;
mod planned;
mod primary_faults;
mod proxies;
mod proxy_differential;
mod proxy_drivers;
mod proxy_idle;
mod proxy_sessions;
mod proxy_verification;
mod races;
mod random_fault;
mod readiness;
mod real_servers;
mod reboots;
mod remote_ackers;
mod repairs;
mod replica_commands;
mod replica_faults;
mod reseeds;
mod roles;
mod sent_statements;
mod server_configs;
mod server_upgrade;
mod settle;
mod sinks;
mod stalls;
mod steps;
mod stuck_steps;
mod upgrade;
mod without_gtid;

pub use binlog_server::maxscale;
pub use steps::{STEPS, needs_semi_sync};

use crate::{
    client::Workload,
    flavor::Flavor,
    record::Outcome,
    test_env::{Guarantees, TestEnv},
    topology::TopologySpec,
};
use anyhow::Result;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

const MODULES: &[&[Scenario]] = &[
    primary_faults::ALL,
    reboots::ALL,
    floor::ALL,
    random_fault::ALL,
    frozen::ALL,
    readiness::ALL,
    overload::ALL,
    node_faults::ALL,
    operator_actions::ALL,
    no_failover::ALL,
    no_proof::ALL,
    observed::ALL,
    harmless_partitions::ALL,
    partitions::ALL,
    datacenter_loss::ALL,
    replica_faults::ALL,
    members::ALL,
    upgrade::ALL,
    clocks::ALL,
    disks::ALL,
    races::ALL,
    backups::ALL,
    server_configs::ALL,
    left_behind::ALL,
    group::ALL,
    identity::ALL,
    roles::ALL,
    access::ALL,
    proxies::ALL,
    proxy_drivers::ALL,
    proxy_sessions::ALL,
    proxy_differential::ALL,
    proxy_idle::ALL,
    proxy_verification::ALL,
    haproxy::ALL,
    sinks::ALL,
    imported::ALL,
    moving::ALL,
    arrange_timing::ALL,
    concurrent_operations::ALL,
    repairs::ALL,
    without_gtid::ALL,
    replica_commands::ALL,
    binlog_server::ALL,
    stalls::ALL,
    cut_links::ALL,
    catch_up::ALL,
    stuck_steps::ALL,
    real_servers::ALL,
    desired_state::ALL,
    ackers::ALL,
    remote_ackers::ALL,
    copied_machine::ALL,
    maintenance::ALL,
    drills::ALL,
    reseeds::ALL,
    server_upgrade::ALL,
];

/// A named test that injects a fault. By default it has no variants, needs only servers and nodes, runs on
/// the topology given on the command line, and must end in a recovery.
pub struct Scenario {
    /// The name used on the command line and in run records.
    pub name: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// The accepted outcomes. Any other outcome fails the run.
    pub expected_outcomes: &'static [Outcome],
    pub needs: Needs,
    /// The guarantees to clients that are checked after the run.
    pub guarantees: Guarantees,
    /// The only flavor that the scenario applies to, or `None` for both.
    pub flavor: Option<Flavor>,
    /// How long a scenario of variable length runs unless `--seconds` is given; zero for the others.
    pub duration: Duration,
    variants: &'static [&'static str],
    /// A workload other than the standard one, and the reason for it.
    workload: Option<(Workload, &'static str)>,
    /// Adjusts the topology given on the command line.
    shape: fn(&mut TopologySpec),
    /// Runs before the group discovers the servers.
    before: Option<ScenarioFn>,
    body: ScenarioFn,
}

/// An async function that acts on the test environment.
type ScenarioFn = for<'a, 's> fn(&'a mut TestEnv<'s>) -> ScenarioFuture<'a>;
type ScenarioFuture<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// Requirements that not every machine or binary meets.
#[derive(Clone, Copy, Debug, Default)]
pub struct Needs {
    /// Network and mount namespaces, to drop packets or mount a file system.
    pub namespaces: bool,
    /// A binary that was built with pause points.
    pub pause_points: bool,
    /// Fault injection into each node's clocks and fsync calls.
    pub preload: bool,
    /// An HTTP port on each node.
    pub http: bool,
    /// The binary of an earlier release, which the nodes run first.
    pub previous: bool,
    /// A MaxScale binary.
    pub maxscale: bool,
    /// Both versions of `ServerVersion::upgrade_path`. The servers start on the older one.
    pub server_upgrade: bool,
    /// Several clusters, and a network delay between datacenters.
    pub datacenters: bool,
    /// The CLONE plugin on MySQL, and a copy command for MariaDB.
    pub reseeds: bool,
}

impl Scenario {
    /// Creates a scenario with the defaults. Pass its body as `|env| Box::pin(function(env))`.
    pub const fn new(name: &'static str, about: &'static str, body: ScenarioFn) -> Scenario {
        Scenario {
            name,
            about,
            expected_outcomes: &[Outcome::Recovered],
            needs: Needs {
                namespaces: false,
                pause_points: false,
                preload: false,
                http: false,
                previous: false,
                maxscale: false,
                server_upgrade: false,
                datacenters: false,
                reseeds: false,
            },
            guarantees: Guarantees { lossless: false, may_overlap: false },
            flavor: None,
            duration: Duration::ZERO,
            variants: &[],
            workload: None,
            shape: |_| (),
            before: None,
            body,
        }
    }

    /// Sets the accepted outcomes.
    pub const fn with_outcomes(mut self, outcomes: &'static [Outcome]) -> Scenario {
        self.expected_outcomes = outcomes;
        self
    }

    /// Sets the values of `record.variant`. Successive runs cycle through them, starting at an index that the
    /// seed chooses. A variant whose name starts with `semi-sync` runs with semi-sync enabled.
    pub const fn with_variants(mut self, variants: &'static [&'static str]) -> Scenario {
        self.variants = variants;
        self
    }

    /// Replaces the standard workload.
    pub const fn with_workload(mut self, workload: Workload, reason: &'static str) -> Scenario {
        assert!(!reason.is_empty(), "another workload needs a reason");
        self.workload = Some((workload, reason));
        self
    }

    /// Gives each server and node its own address and network namespace, so that packets can be dropped.
    pub const fn in_namespaces(mut self) -> Scenario {
        self.needs.namespaces = true;
        self
    }

    /// Runs as many clusters as `--clusters` says, in namespaces and with a network delay.
    pub const fn across_datacenters(mut self) -> Scenario {
        self.needs.datacenters = true;
        self.in_namespaces()
    }

    /// Lets the scenario hold the leader at a recovery step. The first word of the variant names the pause
    /// point.
    pub const fn with_pause_points(mut self) -> Scenario {
        self.needs.pause_points = true;
        self
    }

    /// Enables fault injection into each node's clocks and fsync calls.
    pub const fn with_preload(mut self) -> Scenario {
        self.needs.preload = true;
        self
    }

    /// Prepares the servers and the nodes for `quorate reseed`.
    pub const fn with_reseeds(mut self) -> Scenario {
        self.needs.reseeds = true;
        self
    }

    /// Gives each node an HTTP port.
    pub const fn with_http(mut self) -> Scenario {
        self.needs.http = true;
        self
    }

    /// Starts the nodes on the earlier release that `QUORATE_CHAOS_PREVIOUS` points to.
    pub const fn starting_on_previous_release(mut self) -> Scenario {
        self.needs.previous = true;
        self
    }

    /// Requires the MaxScale binary that `QUORATE_MAXSCALE` points to.
    pub const fn with_maxscale(mut self) -> Scenario {
        self.needs.maxscale = true;
        self
    }

    /// Starts the servers on the older version of `ServerVersion::upgrade_path`.
    pub const fn upgrading_servers(mut self) -> Scenario {
        self.needs.server_upgrade = true;
        self
    }

    /// Requires that no acknowledged write is lost, whatever the durability mode.
    pub const fn losing_nothing(mut self) -> Scenario {
        self.guarantees.lossless = true;
        self
    }

    /// Allows two writable servers for a while, because the old primary keeps running unreachable or comes
    /// back writable.
    pub const fn with_two_writers(mut self) -> Scenario {
        self.guarantees.may_overlap = true;
        self
    }

    /// Restricts the scenario to one flavor.
    pub const fn only_on(mut self, flavor: Flavor) -> Scenario {
        self.flavor = Some(flavor);
        self
    }

    /// Makes the scenario run for `env.duration`, which is `default` unless `--seconds` is given.
    pub const fn with_duration(mut self, default: Duration) -> Scenario {
        self.duration = default;
        self
    }

    /// Sets a function that adjusts the topology given on the command line.
    pub const fn with_topology(mut self, shape: fn(&mut TopologySpec)) -> Scenario {
        self.shape = shape;
        self
    }

    /// Sets a step that runs after replication is set up and before the group discovers the servers.
    pub const fn before_discovery(mut self, before: ScenarioFn) -> Scenario {
        self.before = Some(before);
        self
    }

    /// Returns all scenarios.
    pub fn all() -> impl Iterator<Item = &'static Scenario> {
        MODULES.iter().copied().flatten()
    }

    /// Looks up a scenario by name.
    pub fn named(name: &str) -> Option<&'static Scenario> {
        Scenario::all().find(|scenario| scenario.name == name)
    }

    /// Returns the variant of the given run, or an empty string if the scenario has no variants.
    pub fn variant(&self, seed: u64, run: u64) -> String {
        let index = seed.wrapping_add(run) as usize;
        let count = self.variants.len();
        if count == 0 { String::new() } else { self.variants[index % count].to_owned() }
    }

    /// Returns what the clients send, and the reason if that is not the mixed workload.
    pub fn workload(&self) -> (Workload, Option<&'static str>) {
        match self.workload {
            Some((workload, reason)) => (workload, Some(reason)),
            None if !self.expected_outcomes.contains(&Outcome::Recovered) => {
                (Workload::SingleRows, Some("the scenario does not end in a recovery"))
            }
            None if self.guarantees.lossless => {
                (Workload::NothingLarge, Some("a lossless change of the primary needs replicas that keep up"))
            }
            None => (Workload::Mixed, None),
        }
    }

    /// Returns the number of runs that cover every variant.
    pub fn variant_count(&self) -> usize {
        self.variants.len().max(1)
    }

    /// Returns the name of the pause point for a variant. Only meaningful for scenarios that use pause
    /// points.
    pub fn pause_point(&self, variant: &str) -> String {
        variant.split(' ').next().unwrap_or_default().to_owned()
    }

    /// Returns the topology to run on, derived from the one given on the command line.
    pub fn shape(&self, requested: &TopologySpec, variant: &str) -> TopologySpec {
        let mut shape = requested.clone();
        if variant.starts_with("semi-sync") || needs_semi_sync(variant) {
            shape.enable_semi_sync();
        }
        shape.settings.general_log |= self.expected_outcomes == [Outcome::Nothing];
        (self.shape)(&mut shape);
        shape
    }

    /// Runs the step that precedes discovery, if the scenario has one.
    pub async fn prepare(&self, env: &mut TestEnv<'_>) -> Result<()> {
        match self.before {
            Some(before) => before(env).await,
            None => Ok(()),
        }
    }

    /// Runs the body of the scenario.
    pub async fn run(&self, env: &mut TestEnv<'_>) -> Result<()> {
        (self.body)(env).await
    }
}

impl fmt::Debug for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for Scenario {
    fn eq(&self, other: &Scenario) -> bool {
        self.name == other.name
    }
}

impl Eq for Scenario {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn fourteen_runs_cover_every_step_and_twenty_eight_both_sides() {
        let scenario = Scenario::named("kill-leader-mid-recovery").unwrap();
        for seed in 0..20 {
            let steps = |runs: u64| -> BTreeSet<String> {
                (1..=runs).map(|run| scenario.variant(seed, run)).collect()
            };
            let of_fourteen: BTreeSet<String> =
                steps(14).iter().filter_map(|v| Some(v.split_once(':')?.0.to_string())).collect();
            assert_eq!(of_fourteen.len(), 14);
            assert_eq!(steps(28).len(), 28);
        }
    }

    #[test]
    fn every_scenario_has_a_unique_name_and_a_description() {
        let names: BTreeSet<&str> = Scenario::all().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), Scenario::all().count());
        for scenario in Scenario::all() {
            assert!(!scenario.about.is_empty(), "{scenario:?}");
        }
    }

    #[test]
    fn every_scenario_in_the_ci_list_exists() {
        let list = std::fs::read_to_string(crate::paths::root().join("scripts/chaos.list")).unwrap();
        for line in list.lines().filter_map(|line| line.strip_prefix("run ")) {
            let name = line.split(' ').next().unwrap();
            assert!(Scenario::named(name).is_some(), "{name}");
        }
    }
}
