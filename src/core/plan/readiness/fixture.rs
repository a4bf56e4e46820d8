//! A cluster with its probes, for tests of readiness.

use super::{outlook::Outlook, *};
use crate::{
    analysis::observation::ProbeResult,
    plan::watermarks::Watermark,
    samples::{self, id},
    structure::Durability,
};
use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{ClusterId, Flavor},
};
use std::sync::Arc;

pub const NOW_MS: u64 = 100_000;

/// A healthy cluster in which every server has the primary's first ten transactions.
pub struct Fixture {
    pub state: State,
    pub probes: Probes,
}

/// Returns the first transactions of server 1.
pub fn written(flavor: Flavor, count: u64) -> GtidSet {
    let text = match flavor {
        Flavor::MySql => format!("{}:1-{count}", id(1)),
        Flavor::MariaDb => format!("0-1-{count}"),
    };
    GtidSet::parse(flavor, &text).expect("the fixture is well formed")
}

impl Fixture {
    pub fn new(flavor: Flavor, servers: u32) -> Self {
        let cluster = samples::cluster(flavor, servers);
        let state = State {
            voters: (1..=3).map(|n| (n, format!("i{n}"))).collect(),
            clusters: [(cluster.id.clone(), cluster)].into(),
            ..samples::state()
        };
        let mut fixture = Self { state, probes: Probes { now_ms: NOW_MS, ..Probes::default() } };
        for n in 1..=servers {
            let observation = Observation {
                answered_ms: Some(NOW_MS - 100),
                last_attempt: Some((NOW_MS - 100, ProbeResult::Answered)),
                facts: Some(Arc::new(samples::facts(flavor, n))),
                ..Observation::default()
            };
            fixture.probes.observations.insert(id(n), observation);
            fixture.probes.known.passing_all.insert(id(n));
            fixture.set_position(n, 10);
        }
        fixture
    }

    /// Returns a MySQL cluster in which a commit waits for one of the replicas.
    pub fn semi_sync(servers: u32) -> Self {
        let mut fixture = Self::new(Flavor::MySql, servers);
        fixture.cluster_mut().durability =
            Durability::SemiSync { acks: 1, ackers: (2..=servers).map(id).collect() };
        (2..=servers).for_each(|n| fixture.facts(n).semi_sync.replica_enabled = Some(true));
        fixture
    }

    pub fn cluster(&self) -> &Cluster {
        self.state.clusters.values().next().expect("the fixture is well formed")
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut Cluster {
        self.state.clusters.values_mut().next().expect("the fixture is well formed")
    }

    pub fn facts(&mut self, n: u32) -> &mut ServerFacts {
        Arc::make_mut(
            self.probes
                .observations
                .get_mut(&id(n))
                .expect("the fixture is well formed")
                .facts
                .as_mut()
                .expect("the fixture is well formed"),
        )
    }

    /// Lets the last probe of server `n` show this many transactions.
    pub fn set_position(&mut self, n: u32, count: u64) {
        let held = written(self.cluster().flavor, count);
        let facts = self.facts(n);
        facts.executed = held.clone();
        facts.channels.iter_mut().for_each(|channel| channel.received = held.clone());
        if n == 1 {
            self.probes.known.old_primary = Some(held.clone());
        }
        self.probes.known.marks.insert(id(n), Watermark::new(held, [1].into()));
    }

    pub fn kill(&mut self, n: u32) {
        self.probes.observations.get_mut(&id(n)).expect("the fixture is well formed").last_attempt =
            Some((NOW_MS, ProbeResult::Refused));
    }

    /// Puts the servers into these datacenters, in order.
    pub fn place(&mut self, datacenters: &[&str]) {
        let placed = (1..).zip(datacenters).map(|(n, name)| (format!("db{n}"), (*name).to_owned()));
        self.state.policy.datacenters = placed.collect();
    }

    pub fn readiness(&self) -> Readiness {
        evaluate(self.view())
    }

    pub fn view(&self) -> crate::plan::view::ClusterView<'_> {
        crate::plan::view::ClusterView { state: &self.state, cluster: self.cluster(), probes: &self.probes }
    }

    pub fn warning(&self, plan: impl FnOnce(&mut Outlook)) -> String {
        let mut outlook = Outlook::new(&self.state, &ClusterId("c".into()), self.probes.clone())
            .expect("the fixture is well formed");
        plan(&mut outlook);
        outlook.warnings().concat()
    }
}
