//! The scenarios: what each does, what it needs, and how it must end.
//!
//! A file has one or several in its `ALL`, and is named below as a module and in `FILES`. Letters and numbers
//! before some lines are codes of the kinds of fault: N network, M machines and processes, S storage, C clocks, D data, H people.

mod access;
mod backups;
mod beside_sql;
mod binlog_server;
mod catch_up;
mod chores;
mod clocks;
mod desired_state;
mod disks;
mod frozen;
mod group;
mod identity;
mod imported;
mod islands;
mod left_behind;
mod maintenance;
mod members;
mod mending;
mod moving;
mod nothing;
mod observed;
mod of_nodes;
mod of_operators;
mod of_primaries;
mod of_replicas;
mod overload;
mod places;
mod planned;
mod proxies;
mod published;
mod races;
mod real_servers;
mod rest;
mod roles;
mod sent;
mod shops;
mod side_by_side;
mod sinks;
mod stalls;
mod steps;
mod undisturbed;
mod upgrade;
mod without_gtid;

pub use binlog_server::maxscale;
pub use steps::{STEPS, needs_semi_sync};

use crate::{
    flavor::Flavor,
    record::Outcome,
    stage::{Stage, Terms},
    topology::Shape,
};
use anyhow::Result;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

const FILES: &[&[Scenario]] = &[
    of_primaries::ALL,
    frozen::ALL,
    overload::ALL,
    of_nodes::ALL,
    of_operators::ALL,
    nothing::ALL,
    observed::ALL,
    undisturbed::ALL,
    islands::ALL,
    of_replicas::ALL,
    members::ALL,
    upgrade::ALL,
    clocks::ALL,
    disks::ALL,
    races::ALL,
    backups::ALL,
    shops::ALL,
    left_behind::ALL,
    group::ALL,
    identity::ALL,
    roles::ALL,
    access::ALL,
    proxies::ALL,
    published::ALL,
    sinks::ALL,
    imported::ALL,
    moving::ALL,
    beside_sql::ALL,
    side_by_side::ALL,
    mending::ALL,
    without_gtid::ALL,
    chores::ALL,
    binlog_server::ALL,
    stalls::ALL,
    catch_up::ALL,
    real_servers::ALL,
    desired_state::ALL,
    maintenance::ALL,
];

/// A named story with a fault in it. Unless told otherwise it varies nothing, needs nothing but servers and nodes, plays
/// on the topology that was asked for, and must end in a recovery.
pub struct Scenario {
    /// On the command line and in records.
    pub name: &'static str,
    /// One line about it.
    pub about: &'static str,
    /// How a run may end; any other end is a failure.
    pub ends: &'static [Outcome],
    /// What it needs.
    pub needs: Needs,
    /// What a run may do to the clients.
    pub terms: Terms,
    /// The only flavour that has such a thing; both when absent.
    pub flavor: Option<Flavor>,
    /// How long a scenario of variable length runs unless `--seconds` is given; zero for the others.
    pub duration: Duration,
    variants: &'static [&'static str],
    shape: fn(&mut Shape),
    before: Option<Part>,
    play: Part,
}

/// Something that is done on a stage.
type Part = for<'a, 's> fn(&'a mut Stage<'s>) -> Played<'a>;
type Played<'a> = Pin<Box<dyn Future<Output = Result<()>> + 'a>>;

/// What not every machine and not every binary has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Needs {
    /// Packets must be dropped, or a file system mounted.
    pub namespaces: bool,
    /// The binary must have pause points.
    pub pause_points: bool,
    /// Nodes have clocks and syncs of their own.
    pub dials: bool,
    /// Nodes have an HTTP port.
    pub http: bool,
    /// Nodes run an earlier release first.
    pub previous: bool,
    /// MaxScale takes part.
    pub maxscale: bool,
}

impl Scenario {
    /// `play` is written `|stage| Box::pin(function(stage))`.
    pub const fn new(name: &'static str, about: &'static str, play: Part) -> Scenario {
        Scenario {
            name,
            about,
            ends: &[Outcome::Recovered],
            needs: Needs {
                namespaces: false,
                pause_points: false,
                dials: false,
                http: false,
                previous: false,
                maxscale: false,
            },
            terms: Terms { lossless: false, may_overlap: false },
            flavor: None,
            duration: Duration::ZERO,
            variants: &[],
            shape: |_| (),
            before: None,
            play,
        }
    }

    /// How else a run may end.
    pub const fn ends(mut self, ends: &'static [Outcome]) -> Scenario {
        self.ends = ends;
        self
    }

    /// The run's `record.variant`: one after the other, from a place that the seed chooses. One that begins with
    /// `semi-sync` is played with it.
    pub const fn varying(mut self, variants: &'static [&'static str]) -> Scenario {
        self.variants = variants;
        self
    }

    /// Each server and node has an address and a network of its own; packets can be dropped.
    pub const fn in_namespaces(mut self) -> Scenario {
        self.needs.namespaces = true;
        self
    }

    /// Nodes can be held at a step of a recovery: the first word of the variant.
    pub const fn with_pause_points(mut self) -> Scenario {
        self.needs.pause_points = true;
        self
    }

    /// Nodes have clocks and syncs of their own.
    pub const fn with_dials(mut self) -> Scenario {
        self.needs.dials = true;
        self
    }

    /// Nodes have an HTTP port.
    pub const fn with_http(mut self) -> Scenario {
        self.needs.http = true;
        self
    }

    /// Nodes run an earlier release first, which `QUORATE_CHAOS_PREVIOUS` names.
    pub const fn beginning_with_previous(mut self) -> Scenario {
        self.needs.previous = true;
        self
    }

    /// MaxScale takes part, which `QUORATE_MAXSCALE` names.
    pub const fn with_maxscale(mut self) -> Scenario {
        self.needs.maxscale = true;
        self
    }

    /// No acknowledged write may be lost, whatever the durability mode.
    pub const fn losing_nothing(mut self) -> Scenario {
        self.terms.lossless = true;
        self
    }

    /// The old primary lives on out of reach, or comes back writable.
    pub const fn with_two_writers(mut self) -> Scenario {
        self.terms.may_overlap = true;
        self
    }

    /// Played on this flavour alone.
    pub const fn only_on(mut self, flavor: Flavor) -> Scenario {
        self.flavor = Some(flavor);
        self
    }

    /// Makes the scenario run for `stage.duration`, which is `default` unless `--seconds` is given.
    pub const fn lasting(mut self, default: Duration) -> Scenario {
        self.duration = default;
        self
    }

    /// Changes the topology that was asked for.
    pub const fn on(mut self, shape: fn(&mut Shape)) -> Scenario {
        self.shape = shape;
        self
    }

    /// What is done to servers that replicate before the group hears of them.
    pub const fn after(mut self, before: Part) -> Scenario {
        self.before = Some(before);
        self
    }

    /// Every one.
    pub fn all() -> impl Iterator<Item = &'static Scenario> {
        FILES.iter().copied().flatten()
    }

    /// The one of that name.
    pub fn named(name: &str) -> Option<&'static Scenario> {
        Scenario::all().find(|scenario| scenario.name == name)
    }

    /// What this run varies, by name.
    pub fn variant(&self, seed: u64, run: u64) -> String {
        let place = seed.wrapping_add(run) as usize;
        let count = self.variants.len();
        if count == 0 { String::new() } else { self.variants[place % count].to_owned() }
    }

    /// Where nodes pause, as they know it; of scenarios that need it.
    pub fn pause_point(&self, variant: &str) -> String {
        variant.split(' ').next().unwrap_or_default().to_owned()
    }

    /// The topology it plays on, from what the command line asks for.
    pub fn shape(&self, asked: &Shape, variant: &str) -> Shape {
        let mut shape = asked.clone();
        if variant.starts_with("semi-sync") || needs_semi_sync(variant) {
            shape.wait_for_acks();
        }
        shape.settings.general_log |= self.ends == [Outcome::Nothing];
        (self.shape)(&mut shape);
        shape
    }

    /// What comes before the group hears of the servers.
    pub async fn prepare(&self, stage: &mut Stage<'_>) -> Result<()> {
        match self.before {
            Some(before) => before(stage).await,
            None => Ok(()),
        }
    }

    /// Plays it.
    pub async fn play(&self, stage: &mut Stage<'_>) -> Result<()> {
        (self.play)(stage).await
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
    fn every_scenario_has_a_name_of_its_own_and_a_line_about_it() {
        let names: BTreeSet<&str> = Scenario::all().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), Scenario::all().count());
        for scenario in Scenario::all() {
            assert!(!scenario.about.is_empty(), "{scenario:?}");
        }
    }

    /// What is played by name exists: the gate's list.
    #[test]
    fn the_gate_plays_scenarios_that_exist() {
        let list = std::fs::read_to_string(crate::paths::root().join("scripts/chaos.list")).unwrap();
        for line in list.lines().filter_map(|line| line.strip_prefix("run ")) {
            let name = line.split(' ').next().unwrap();
            assert!(Scenario::named(name).is_some(), "{name}");
        }
    }
}
