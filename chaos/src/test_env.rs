//! The test environment of one run: servers, the group that monitors them, the clients, the poller and the
//! run's record.

use crate::{
    check::evidence::{Event, Thawed},
    client::{Client, Workload},
    evidence_level::EvidenceLevel,
    flavor::Flavor,
    gather::usage::Meter,
    group::{Group, Recovery},
    harness_error::HarnessError,
    install::Install,
    my_cnf,
    net::Net,
    node::NodeSpec,
    record::{Outcome, Record},
    run_dir::RunDir,
    server::Server,
    test_case::TestCase,
    topology::{Topology, TopologySpec},
    wait, wall,
    watch::Watch,
};
use anyhow::{Context, Result, anyhow};
use futures::future::try_join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The parameters from which a test environment is created.
pub struct Setup<'a> {
    /// This process's directory.
    pub run_dir: &'a RunDir,
    /// The server installation.
    pub install: &'a Install,
    /// Loopback or namespaces.
    pub net: &'a Net,
    /// The binary and configuration of the nodes.
    pub node_spec: NodeSpec,
    /// The topology.
    pub shape: TopologySpec,
    /// Number of nodes.
    pub nodes: u64,
    /// Prefix of directory names.
    pub name: String,
    /// Seed of this run.
    pub seed: u64,
    /// Directory through which paused nodes and the harness signal each other.
    pub pause_dir: Option<PathBuf>,
    /// How much evidence is collected.
    pub evidence_level: EvidenceLevel,
    /// The test case; `None` for interactive use.
    pub test_case: Option<TestCase>,
}

/// What clients are guaranteed in a run, in any durability mode.
#[derive(Clone, Copy, Debug, Default)]
pub struct Guarantees {
    /// No acknowledged write may be lost.
    pub lossless: bool,
    /// The old primary may take writes while the new one does.
    pub may_overlap: bool,
}

/// A cluster that is not the current one. The fields mean the same as in [`TestEnv`].
struct OtherCluster {
    topology: Topology,
    client: Option<Client>,
    watch: Option<Watch>,
    primary: usize,
}

/// The test environment of one run.
///
/// Most runs have one cluster. If there are several, the fields and methods are about the current one, and
/// [`TestEnv::next_cluster`] moves on.
pub struct TestEnv<'a> {
    /// This process's directory.
    pub run_dir: &'a RunDir,
    /// Loopback or namespaces.
    pub net: &'a Net,
    /// Voters of the group when the run began.
    pub voters: usize,
    /// The servers.
    pub topology: Topology,
    /// The nodes.
    pub group: Group,
    /// Source of the run's random choices.
    pub rng: StdRng,
    /// The run's result so far.
    pub record: Record,
    /// The clients, while they write.
    pub client: Option<Client>,
    /// The poller of the servers, once the clients have started.
    pub watch: Option<Watch>,
    /// The moment of the fault.
    pub fault_at: Option<Instant>,
    /// Whether semi-sync is enabled, in which case no acknowledged write may be lost.
    pub semi_sync: bool,
    /// Number (from 1) of the server that clients should be writing to at the end.
    pub primary: usize,
    /// Directory through which paused nodes and the harness signal each other.
    pub pause_dir: Option<PathBuf>,
    /// How much evidence is collected.
    pub evidence_level: EvidenceLevel,
    /// What clients are guaranteed in this run.
    pub guarantees: Guarantees,
    /// Watches the nodes' memory and disk.
    pub meter: Meter,
    /// Servers that were cut off with the old primary.
    pub cut_off: Vec<usize>,
    /// Nodes that were frozen and resumed.
    pub thawed: Vec<Thawed>,
    /// The harness's actions, with their times in Unix milliseconds.
    pub actions: Vec<(f64, String)>,
    /// How long a scenario of variable length runs.
    pub duration: Duration,
    other_clusters: VecDeque<OtherCluster>,
}

/// Timeout of a recovery. It is generous, because the tests assert results and not durations.
pub const RECOVER_WITHIN: Duration = Duration::from_secs(60);

/// The time within which the first large transaction begins. Most scenarios inject their fault in the same period.
const FIRST_LARGE_WITHIN: Duration = Duration::from_secs(2);

/// Interval at which the primary is polled for the ownership marker.
const MARKER_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl<'a> TestEnv<'a> {
    /// Starts servers and nodes, lets the group adopt the topology, and begins the load.
    pub async fn start(setup: Setup<'a>, record: &mut Record) -> Result<TestEnv<'a>> {
        let Setup { run_dir, install, net, shape, name, test_case, .. } = &setup;
        let (flavor, test_case): (Flavor, _) = (install.flavor, *test_case);
        let further = (2..=shape.clusters).map(|number| format!("{name}-c{number}"));
        let names: Vec<String> = [name.clone()].into_iter().chain(further).collect();
        let topologies =
            try_join_all(names.iter().map(|name| Topology::start(run_dir, install, net, shape, name)))
                .await
                .context(HarnessError::Failed(format!("the {flavor} topology did not start")))?;
        let mut env = TestEnv::assemble(setup, topologies, record).await?;
        env.get_ready(test_case).await?;
        Ok(env)
    }

    /// Starts the nodes beside running topologies, without forming a group yet.
    pub async fn assemble(
        setup: Setup<'a>,
        mut topologies: Vec<Topology>,
        record: &mut Record,
    ) -> Result<TestEnv<'a>> {
        let Setup {
            run_dir,
            install,
            net,
            node_spec,
            shape,
            nodes,
            name,
            seed,
            pause_dir,
            evidence_level,
            test_case,
        } = setup;
        let topology = topologies.remove(0);
        record.server_options =
            [my_cnf::shared_machine_options(install.release), topology.server(1).settings_as_options()]
                .concat();
        let other_cluster = |topology| OtherCluster { topology, client: None, watch: None, primary: 1 };
        let group = Group::start(run_dir, net, node_spec, nodes, &name).await?;
        let meter = Meter::start(&group);
        Ok(TestEnv {
            run_dir,
            net,
            voters: group.nodes.len(),
            topology,
            group,
            rng: StdRng::seed_from_u64(seed),
            record: record.clone(),
            client: None,
            watch: None,
            fault_at: None,
            semi_sync: shape.settings.semi_sync.is_some(),
            primary: 1,
            pause_dir,
            evidence_level,
            guarantees: test_case.map(TestCase::guarantees).unwrap_or_default(),
            meter,
            cut_off: Vec::new(),
            thawed: Vec::new(),
            actions: Vec::new(),
            duration: Duration::ZERO,
            other_clusters: topologies.into_iter().map(other_cluster).collect(),
        })
    }

    async fn get_ready(&mut self, test_case: Option<TestCase>) -> Result<()> {
        self.group.init().await.context("the group did not form")?;
        if !self.semi_sync {
            self.group.allow_failovers_without_semi_sync().await?;
        }
        if let Some(test_case) = test_case {
            test_case.prepare(self).await.context("preparing the servers before discovery")?;
        }
        for _ in 0..self.cluster_count() {
            // Discover through a random server. Starting at a replica shows that discovery goes both up and
            // down.
            let seed_address =
                self.topology.servers[self.rng.random_range(0..self.topology.servers.len())].address();
            self.group
                .discover(&self.topology, &seed_address)
                .await
                .context("the topology was not adopted")?;
            self.next_cluster();
        }
        for _ in 0..self.cluster_count() {
            self.start_clients(test_case).await?;
            self.next_cluster();
        }
        for _ in 0..self.cluster_count() {
            wait::until("the client's first 100 writes", Duration::from_secs(30), async || {
                (self.client().count() >= 100).then_some(())
            })
            .await?;
            self.next_cluster();
        }
        // Let the fault fall at a random point of the nodes' probe cycle.
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..1000))).await;
        Ok(())
    }

    async fn start_clients(&mut self, test_case: Option<TestCase>) -> Result<()> {
        if self.semi_sync {
            // Until the group knows about semi-sync, a recovery would follow the rules for asynchronous
            // replication.
            self.group.wait_durability("semi_sync").await?;
            self.group.wait_ackers_known(&self.primary().address()).await?;
        }
        if self.evidence_level == EvidenceLevel::Light {
            self.wait_for_ownership_marker().await;
        }
        let mut workload = Workload::SingleRows;
        if let Some(test_case) = test_case.filter(|_| self.evidence_level == EvidenceLevel::Full) {
            let reason;
            (workload, reason) = test_case.workload();
            self.record
                .notes
                .extend(reason.map(|reason| format!("the workload is {workload:?}, because {reason}")));
        }
        self.start_load(workload);
        Ok(())
    }

    /// Starts the clients and the poller.
    pub fn start_load(&mut self, workload: Workload) {
        let mut client = Client::start(&self.topology, self.evidence_level);
        let first_large = match workload {
            Workload::Mixed => Some(self.rng.random_range(Duration::ZERO..FIRST_LARGE_WITHIN)),
            Workload::LargeOnRequest => Some(Duration::MAX),
            Workload::NothingLarge | Workload::SingleRows => None,
        };
        if workload != Workload::SingleRows {
            client.add_mixed_sessions(&self.topology, first_large, &self.group.long_transactions);
        }
        self.client = Some(client);
        self.watch = Some(Watch::start(&self.topology, self.evidence_level));
    }

    pub fn cluster_count(&self) -> usize {
        1 + self.other_clusters.len()
    }

    /// Returns the topologies of all clusters, starting with the current one.
    pub fn topologies(&self) -> impl Iterator<Item = &Topology> {
        [&self.topology].into_iter().chain(self.other_clusters.iter().map(|other| &other.topology))
    }

    /// Makes the next cluster the current one. After the last comes the first again.
    pub fn next_cluster(&mut self) {
        let Some(mut other) = self.other_clusters.pop_front() else { return };
        std::mem::swap(&mut self.topology, &mut other.topology);
        std::mem::swap(&mut self.client, &mut other.client);
        std::mem::swap(&mut self.watch, &mut other.watch);
        std::mem::swap(&mut self.primary, &mut other.primary);
        self.other_clusters.push_back(other);
    }

    /// Waits until the primary has the group's ownership marker, so that timings are not measured right after
    /// adoption.
    async fn wait_for_ownership_marker(&self) {
        const MARKER_EXISTS: &str = "SELECT COUNT(*)>0 FROM information_schema.TABLES WHERE TABLE_SCHEMA='quorate' \
            AND TABLE_NAME LIKE 'in_care_of_%'";
        let mut primary = self.primary().root(Duration::from_secs(5));
        let marked =
            wait::every(MARKER_POLL_INTERVAL, "the ownership marker", MARKER_POLL_INTERVAL * 5, async || {
                (primary.value(MARKER_EXISTS).await.ok()?.as_deref() == Some("1")).then_some(())
            });
        let _ = marked.await;
    }

    /// Returns the running clients.
    pub fn client(&self) -> &Client {
        self.client.as_ref().expect("the clients run from setup until the run is judged")
    }

    /// Throttles the clients until a replica has caught up with the primary, or for `within`.
    pub async fn let_catch_up(&self, number: usize, within: Duration) {
        let Some(client) = self.client.as_ref().map(Client::handle) else { return };
        let (primary, replica) = (self.primary(), [self.topology.server(number)]);
        drop(client.throttle_during(self.topology.wait_equal(&primary, &replica, within)).await);
    }

    /// Returns the poller of the servers.
    pub fn watch(&self) -> &Watch {
        self.watch.as_ref().expect("the poller is started during setup")
    }

    /// Returns the server that clients should be writing to now.
    pub fn primary(&self) -> Arc<Server> {
        self.topology.server(self.primary)
    }

    /// Marks the moment of the fault: all times count from here.
    pub fn mark_fault(&mut self) -> Instant {
        self.set_fault_time(Instant::now())
    }

    /// Sets the time of a fault that takes a while to inject, starting at `begun`. The time is that of the
    /// server's last acknowledged write, which precedes the fault by about 5 ms at most, or `begun` if that
    /// is later.
    pub fn mark_fault_at_last_ack(&mut self, server: usize, begun: Instant) -> Instant {
        let acks = self.client().acks();
        let last = acks.into_iter().filter(|ack| ack.server == server).map(|ack| ack.at).max();
        self.set_fault_time(last.map_or(begun, |last| last.max(begun)))
    }

    fn set_fault_time(&mut self, at: Instant) -> Instant {
        self.fault_at = Some(at);
        self.actions.push((wall::unix_ms(at), "the fault".into()));
        at
    }

    /// Records an action of the harness for the report.
    pub fn log_action(&mut self, what: impl Into<String>) {
        self.actions.push((wall::now(), what.into()));
    }

    /// Records that the fault was confirmed to be in effect.
    pub fn confirm_fault(&mut self) {
        self.record.fault_installed = true;
    }

    /// Returns the milliseconds since the fault.
    fn since_fault(&self, at: Instant) -> Option<f64> {
        Some(millis(at.saturating_duration_since(self.fault_at?)))
    }

    /// Waits for the recovery of a primary that failed at `since`: the client writes to another server, the
    /// surviving replicas replicate from it, and the group reports success. `gone` lists the numbers of the
    /// servers that are not expected to replicate. The result is stored in the record, and the first call
    /// also fills in the record's times.
    pub async fn await_recovery(&mut self, gone: &[usize], since: Instant) -> Result<()> {
        let before = self.primary;
        let recovered = self.observe_recovery(gone, since).await;
        match recovered {
            Ok(()) => self.record.outcome = Outcome::Recovered,
            Err(error) => {
                let newest = self.group.recoveries().await.ok().and_then(|list| list.into_iter().next());
                self.record.outcome = match newest.as_ref().map(|r| r.state.as_str()) {
                    Some("cancelled") => Outcome::Cancelled,
                    _ => Outcome::Failed,
                };
                // A recovery that failed or was cancelled was not merely slow. One that never ends is a
                // violation later.
                self.record.deadline_missed = error.is::<wait::DeadlineMissed>()
                    && newest.as_ref().is_none_or(|r| r.state == "succeeded" || r.state == "running");
                let status = newest.map_or_else(
                    || "no recovery is recorded".to_string(),
                    |r| format!("{}: {}", r.state, r.reason),
                );
                self.record.reason = format!("{error:#}; {status}");
                self.primary = before;
            }
        }
        Ok(())
    }

    async fn observe_recovery(&mut self, gone: &[usize], since: Instant) -> Result<()> {
        let deadline = Instant::now() + RECOVER_WITHIN;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let old = self.primary;
        let write = wait::until("a client write on another server", remaining(), async || {
            self.client().first_elsewhere(old, since)
        })
        .await;
        let is_first = self.record.repointed_ms.is_none();
        let seen_writable = self.watch().first_writable_elsewhere(old, since).map(|c| c.at);
        if is_first {
            self.record.writable_ms = seen_writable.and_then(|at| self.since_fault(at));
        }
        let write = write?;
        if is_first {
            self.record.first_write_ms = self.since_fault(write.at);
            // The poller runs every 5 ms, so a write may be acknowledged before it notices.
            self.record.writable_ms = self.since_fault(seen_writable.map_or(write.at, |at| at.min(write.at)));
        }
        self.primary = write.server;

        let new = self.primary();
        for replica in
            self.topology.servers.iter().filter(|s| s.number != new.number && !gone.contains(&s.number))
        {
            // A second-tier replica may stay under its source, unless that source is gone or is a former
            // primary (server 1 is the first primary).
            let original_source = self.topology.initial_source(replica.number);
            let stays =
                ![1, old].contains(&original_source.number) && !gone.contains(&original_source.number);
            let sources: Vec<String> =
                [new.address()].into_iter().chain(stays.then(|| original_source.address())).collect();
            self.topology.wait_follows_one_of(replica, &sources, remaining()).await?;
        }
        if is_first {
            self.record.repointed_ms = self.since_fault(Instant::now());
        }
        let address = new.address();
        wait::every(Duration::from_millis(50), "the group to end its recovery", remaining(), async || {
            let recoveries = self.group.recoveries().await.ok()?;
            let is_done = |r: &Recovery| r.state == "succeeded" && r.new_primary.as_deref() == Some(&address);
            (recoveries.iter().all(|r| r.state != "running") && recoveries.iter().any(is_done)).then_some(())
        })
        .await
    }

    /// Watches for `during` in a scenario in which no failover may happen, and fails the run if another
    /// server becomes writable. Recoveries are checked when the run is judged.
    pub async fn assert_no_recovery_for(&mut self, during: Duration) -> Result<()> {
        let since = self.fault_at.unwrap_or_else(Instant::now);
        let end = Instant::now() + during;
        while Instant::now() < end {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if let Some(change) = self.watch().first_writable_elsewhere(self.primary, since) {
                self.record.violations.push(format!("server {} became writable", change.server));
                self.record.outcome = Outcome::Failed;
                return Ok(());
            }
        }
        self.record.outcome = Outcome::Nothing;
        Ok(())
    }

    /// Brings the old primary back with `action`, and checks that it is fenced and then rejoined or
    /// quarantined. `action` returns when the server became reachable, if that differs from when the action
    /// began.
    pub async fn old_primary_returns(
        &mut self,
        old: usize,
        action: impl AsyncFnOnce(&TestEnv) -> Result<Option<Instant>>,
    ) -> Result<()> {
        // A client that missed the failover keeps trying it.
        self.client().pin(old);
        let returned_at = Instant::now();
        let returned_at = action(self).await?.unwrap_or(returned_at);
        let new = self.primary().address();
        let server = self.topology.server(old);
        let mut last_status = String::new();
        let settled = wait::every(
            Duration::from_millis(20),
            &format!("{server} to be fenced and rejoined or quarantined"),
            RECOVER_WITHIN,
            async || {
                let fenced = server.is_read_only().await;
                let status = server.replica_status().await;
                last_status = format!("read only {fenced:?}, replication {status:?}");
                let rejoined = status.is_some_and(|s| s.source == new && s.is_running());
                (fenced? && (rejoined || self.is_quarantined(&server).await)).then_some(())
            },
        )
        .await;
        let responding_at = self.watch().responding_since(old, returned_at).unwrap_or(returned_at);
        let last_ack = self
            .client()
            .acks()
            .into_iter()
            .filter(|a| a.server == old && a.at > returned_at)
            .map(|a| a.at)
            .max();
        self.record.returned_acks_ms =
            Some(last_ack.map_or(0.0, |at| millis(at.saturating_duration_since(responding_at))));
        if self.semi_sync && last_ack.is_some() {
            self.record
                .violations
                .push("the old primary acknowledged writes in semi-sync mode after it came back".into());
        }
        if let Err(error) = settled {
            self.record.violations.push(format!("{error:#}; {last_status}"));
        }
        Ok(())
    }

    /// Returns whether the group has quarantined a server.
    pub async fn is_quarantined(&self, server: &Server) -> bool {
        let address = server.address();
        let events = self.group.events().await.unwrap_or_default();
        events.iter().any(|e| e["kind"] == "quarantined" && e["server"] == address.as_str())
    }

    /// Records the times of the first verdict and of the first recovery start after the fault, from the
    /// group's events.
    pub fn read_event_times(&mut self, events: &[Event]) {
        let Some(fault) = self.fault_at else { return };
        // The nodes' times are whole milliseconds.
        let fault = wall::unix_ms(fault).floor();
        let first = |kind: &str| {
            let times = events.iter().filter(|e| e.kind == kind).map(|e| e.time_ms);
            times.filter(|at| *at >= fault).min_by(f64::total_cmp).map(|at| at - fault)
        };
        self.record.detected_ms = first("verdict");
        self.record.started_ms = first("recovery_started");
    }

    /// Takes the clients, so that the caller can stop them.
    pub fn take_client(&mut self) -> Result<Client> {
        self.client.take().ok_or_else(|| anyhow!("the clients were already stopped"))
    }
}

/// Converts a duration to fractional milliseconds.
pub fn millis(d: Duration) -> f64 {
    (d.as_secs_f64() * 1_000_000.0).round() / 1000.0
}
