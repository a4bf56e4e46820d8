//! The test case that a run executes: a scenario, or a case of the kill matrix.

use crate::{
    client::Workload,
    flavor::Flavor,
    install::version::ServerVersion,
    kill_matrix::Case,
    record::Outcome,
    scenario::Scenario,
    test_env::{Guarantees, TestEnv},
    topology::TopologySpec,
};
use anyhow::Result;
use std::time::Duration;

/// The test case that a run executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestCase {
    /// A named scenario.
    Scenario(&'static Scenario),
    /// A case of the kill matrix.
    Kill(Case),
}

impl TestCase {
    /// Returns the record's `scenario`.
    pub fn name(self) -> String {
        match self {
            TestCase::Scenario(scenario) => scenario.name.into(),
            TestCase::Kill(_) => "kill-matrix".into(),
        }
    }

    /// Returns the record's `variant`.
    pub fn variant(self, seed: u64, run: u64) -> String {
        match self {
            TestCase::Scenario(scenario) => scenario.variant(seed, run),
            TestCase::Kill(case) => case.to_string(),
        }
    }

    /// Returns the outcomes with which a run passes.
    pub fn expected_outcomes(self) -> &'static [Outcome] {
        match self {
            TestCase::Scenario(scenario) => scenario.expected_outcomes,
            TestCase::Kill(_) => &[Outcome::Recovered],
        }
    }

    /// Returns the guarantees that clients have in this run.
    pub fn guarantees(self) -> Guarantees {
        match self {
            TestCase::Scenario(scenario) => scenario.guarantees,
            TestCase::Kill(_) => Guarantees::default(),
        }
    }

    /// Returns what the clients send, and the reason if that is not the mixed workload.
    pub fn workload(self) -> (Workload, Option<&'static str>) {
        match self {
            TestCase::Scenario(scenario) => scenario.workload(),
            TestCase::Kill(_) => (Workload::Mixed, None),
        }
    }

    /// Returns how long a scenario of variable length runs, given the value of `--seconds`; zero for all
    /// others.
    pub fn duration(self, requested: Option<Duration>) -> Duration {
        match self {
            TestCase::Scenario(scenario) if !scenario.duration.is_zero() => {
                requested.unwrap_or(scenario.duration)
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns whether the case can run on `flavor`.
    pub fn runs_on(self, flavor: Flavor) -> bool {
        match self {
            TestCase::Scenario(scenario) => scenario.flavor.is_none_or(|only| only == flavor),
            TestCase::Kill(_) => true,
        }
    }

    /// Returns whether the case drops packets or mounts a file system.
    pub fn needs_namespaces(self) -> bool {
        match self {
            TestCase::Scenario(scenario) => scenario.needs.namespaces,
            TestCase::Kill(case) => case.needs_namespaces(),
        }
    }

    /// Returns whether the case runs several clusters across datacenters.
    pub fn spans_datacenters(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.datacenters)
    }

    /// Returns whether the binary must have pause points.
    pub fn needs_pause_points(self) -> bool {
        match self {
            TestCase::Scenario(scenario) => scenario.needs.pause_points,
            TestCase::Kill(_) => true,
        }
    }

    /// Returns whether the nodes need an HTTP port.
    pub fn needs_http(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.http)
    }

    /// Returns whether the case reseeds a server.
    pub fn needs_reseeds(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.reseeds)
    }

    /// Returns whether the case needs an earlier release.
    pub fn needs_previous(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.previous)
    }

    /// Returns whether the case needs MaxScale.
    pub fn needs_maxscale(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.maxscale)
    }

    /// Returns the server versions that the case needs instead of the default one, in the order of their use.
    pub fn server_versions(self, flavor: Flavor) -> Vec<ServerVersion> {
        match self {
            TestCase::Scenario(scenario) if scenario.needs.server_upgrade => {
                ServerVersion::upgrade_path(flavor).to_vec()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether the case manipulates the nodes' clocks or syncs.
    pub fn needs_preload(self) -> bool {
        matches!(self, TestCase::Scenario(scenario) if scenario.needs.preload)
    }

    /// Returns the pause point, as the value of `QUORATE_PAUSE`.
    pub fn pause_point(self, variant: &str) -> String {
        match self {
            TestCase::Scenario(scenario) => scenario.pause_point(variant),
            TestCase::Kill(case) => case.point(),
        }
    }

    /// Returns the topology for this case, starting from the one requested on the command line.
    pub fn shape(self, requested: &TopologySpec, variant: &str) -> TopologySpec {
        match self {
            TestCase::Scenario(scenario) => scenario.shape(requested, variant),
            TestCase::Kill(case) => case.shape(requested),
        }
    }

    /// Prepares the servers before the group discovers them.
    pub async fn prepare(self, env: &mut TestEnv<'_>) -> Result<()> {
        match self {
            TestCase::Scenario(scenario) => scenario.prepare(env).await,
            TestCase::Kill(_) => Ok(()),
        }
    }

    /// Runs the test case.
    pub async fn run(self, env: &mut TestEnv<'_>) -> Result<()> {
        match self {
            TestCase::Scenario(scenario) => scenario.run(env).await,
            TestCase::Kill(case) => case.run(env).await,
        }
    }
}
