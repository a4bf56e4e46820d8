//! A cluster for the tests of the rules: the MySQL primary 1, whose commits wait for one of the replicas 2
//! and 3. Three Quorate nodes watch it, and node 1 is their leader. A parameter `n` is a server's number.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    analysis::{
        observation::{Observation, ProbeResult},
        repairable::RepairableProblems,
    },
    plan::watermarks::Watermarks,
    reconcile::{
        ClusterView, GroupView, Response, Task,
        context::{Context, GroupContext},
        memory::History,
        rules::{CLUSTER_RULES, GROUP_RULES},
    },
    replicated::{
        Change, Command, Decision, Ending, Outcome, Phase, Recovery, State, returns::ReplicaRecord,
        state::FEATURE_LEVEL,
    },
    samples::{self, id},
    structure::{
        Cluster, Durability, Member, Suspension,
        desired::{Desired, FOREVER_MS, SemiSyncGoal},
        starts::{PrimaryRun, ServerStart, WriteMode},
    },
};
use quorate_model::{
    access::Access,
    address::Address,
    boot::BootObservation,
    facts::{SemiSync, ServerFacts},
    grants::Grants,
    gtid::GtidSet,
    server::{Flavor, ServerId},
    upgrade::Release,
};

pub const NOW_MS: u64 = 100_000;

pub struct World {
    pub state: State,
    pub observations: BTreeMap<ServerId, Observation>,
    pub watermarks: Watermarks,
    pub history: History,
    /// The problems that nodes 2 and 3 report.
    pub peer_problems: RepairableProblems,
    /// Servers that can be read and are not members.
    pub non_members: BTreeMap<Address, ServerFacts>,
    /// The release of each node that responds.
    pub releases: BTreeMap<u64, Release>,
    /// The members that an operation is changing.
    pub moving: BTreeSet<ServerId>,
    /// The transactions before the primary's current binlog.
    pub binlog_start: GtidSet,
    pub has_prepared_xa: bool,
    /// InnoDB's ids of the oldest and the newest unfinished transaction, then `offline_mode` now and at the next start.
    pub unfinished: [u64; 4],
}

/// Returns the primary's transactions 1 to `last`.
pub(crate) fn primary_gtids(last: u32) -> GtidSet {
    samples::set(&format!("{}:1-{last}", id(1)))
}

fn semi_sync(is_primary: bool) -> SemiSync {
    SemiSync {
        source_enabled: Some(is_primary),
        source_status: Some(is_primary),
        source_timeout_ms: Some(FOREVER_MS),
        source_wait_no_replica: Some(true),
        source_wait_for: Some(1),
        source_clients: Some(if is_primary { 2 } else { 0 }),
        source_waiting: Some(0),
        replica_enabled: Some(!is_primary),
        replica_status: Some(!is_primary),
        ..SemiSync::default()
    }
}

impl World {
    pub fn healthy() -> Self {
        let mut cluster = samples::cluster(Flavor::MySql, 3);
        cluster.durability = Durability::SemiSync { acks: 1, ackers: vec![id(2), id(3)] };
        let ackers = (1..=3).map(|n| (id(n), true)).collect();
        cluster.desired = Desired { semi_sync: SemiSyncGoal::On { acks: 1 }, ackers, ..Desired::default() };
        cluster.starts.primary = Some(PrimaryRun { epoch: 1, started_at_s: 1, mode: WriteMode::Writable });
        let mut state = State { group_id: Some("0a".into()), ..samples::state() };
        state.voters = (1..=3).map(|node| (node, String::new())).collect();
        state.policy.write_probe_interval_ms = 0;
        state.clusters.insert(cluster.id.clone(), cluster);
        let mut world = Self {
            state,
            observations: BTreeMap::new(),
            watermarks: Watermarks::new(),
            history: History::default(),
            peer_problems: RepairableProblems::new(),
            non_members: BTreeMap::new(),
            releases: (1..=3)
                .map(|node| (node, Release { version: String::new(), level: FEATURE_LEVEL, holds: false }))
                .collect(),
            moving: BTreeSet::new(),
            binlog_start: primary_gtids(10),
            has_prepared_xa: false,
            unfinished: [0; 4],
        };
        (1..=3).for_each(|n| world.add(n));
        world
    }

    /// Adds a healthy member. It is not recorded as an acker.
    pub fn add(&mut self, n: u32) {
        let facts = ServerFacts {
            semi_sync: semi_sync(n == 1),
            executed: primary_gtids(10),
            ..samples::facts(Flavor::MySql, n)
        };
        let checkpoint = crate::replicated::returns::Checkpoint::of(&facts);
        let observation = Observation {
            watched_since_ms: Some(0),
            answered_ms: Some(NOW_MS),
            last_attempt: Some((NOW_MS, ProbeResult::Answered)),
            source_heard_ms: Some(NOW_MS),
            boot: BootObservation::update(None, None, &facts),
            facts: Some(Arc::new(facts)),
            ..Observation::default()
        };
        self.observations.insert(id(n), observation);
        self.watermarks.extend(samples::caught_up([n]));
        *self.replica_record(n) = ReplicaRecord {
            applied_in: (n != 1).then_some(1),
            caught_up_in: Some(1),
            keeps_up: n != 1,
            checkpoint,
            relay: Some(Default::default()),
            ..Default::default()
        };
        self.cluster().members.insert(id(n), samples::member(Flavor::MySql, n));
        self.cluster().starts.servers.insert(
            id(n),
            ServerStart { started_at_s: 1, replica_side: Some(false), ..ServerStart::default() },
        );
    }

    pub fn cluster(&mut self) -> &mut Cluster {
        self.state.clusters.values_mut().next().unwrap()
    }

    pub fn member(&mut self, n: u32) -> &mut Member {
        self.cluster().members.get_mut(&id(n)).unwrap()
    }

    pub fn start(&mut self, n: u32) -> &mut ServerStart {
        self.cluster().starts.servers.get_mut(&id(n)).unwrap()
    }

    pub fn replica_record(&mut self, n: u32) -> &mut ReplicaRecord {
        self.state.replica_record_mut(&id(n))
    }

    pub fn apply(&mut self, change: Change) {
        let command =
            Command { at_ms: 1, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change };
        assert!(matches!(self.state.apply_entry(1, &command), Outcome::Done { .. }));
    }

    pub fn observation(&mut self, n: u32) -> &mut Observation {
        self.observations.get_mut(&id(n)).unwrap()
    }

    pub fn facts(&mut self, n: u32) -> &mut ServerFacts {
        Arc::make_mut(self.observation(n).facts.as_mut().unwrap())
    }

    pub(crate) fn semi_sync_of(&mut self, n: u32) -> &mut SemiSync {
        &mut self.facts(n).semi_sync
    }

    /// Makes the server refuse connections.
    pub fn kill(&mut self, n: u32) {
        (self.observation(n).answered_ms, self.observation(n).last_attempt) =
            (Some(0), Some((NOW_MS, ProbeResult::Refused)));
        self.history.unreachable.insert(id(n));
        self.history.hung_up.push(id(n));
    }

    /// Puts the server into a downtime that expires at [`NOW_MS`].
    pub fn downtime(&mut self, n: u32) {
        self.state.downtimes.insert(id(n), Suspension { by: "t".into(), why: "t".into(), until_ms: NOW_MS });
    }

    pub fn set_read_only(&mut self, n: u32, on: bool) {
        (self.facts(n).read_only, self.facts(n).super_read_only) = (on, Some(on));
    }

    /// Switches the source side of semi-sync on or off.
    pub(crate) fn set_semi_sync_source(&mut self, n: u32, on: bool) {
        (self.semi_sync_of(n).source_enabled, self.semi_sync_of(n).source_status) = (Some(on), Some(on));
    }

    /// Switches a replica's acknowledgements off, and removes it from the primary's count.
    pub(crate) fn disable_acks(&mut self, n: u32) {
        (self.semi_sync_of(n).replica_enabled, self.semi_sync_of(n).replica_status) =
            (Some(false), Some(false));
        self.semi_sync_of(1).source_clients = self.semi_sync_of(1).source_clients.map(|clients| clients - 1);
    }

    /// Simulates a restart of mysqld: the server's current facts become the first reading after the start.
    pub fn restart(&mut self, n: u32) {
        (self.facts(n).started_at_s, self.facts(n).uptime_s) = (Some(500), Some(1));
        self.observation(n).boot = BootObservation::update(None, None, self.facts(n));
    }

    /// Makes server `n` replicate from `source`, both in its facts and in the recorded topology.
    pub fn follow(&mut self, n: u32, source: u32) {
        self.facts(n).channels = vec![samples::channel(Flavor::MySql, source)];
        self.member(n).source = Some(id(source));
    }

    /// Gives a server the result of an access check, with Quorate's global `grants` and the server's
    /// `settings`.
    pub fn inspect(&mut self, n: u32, grants: &str, settings: &[(&str, &str)]) {
        let access = Access {
            grants: Some(Grants::parse([format!("GRANT {grants} ON *.* TO `quorate`@`%`").as_str()])),
            settings: settings.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
            ..Access::new(Flavor::MySql, self.facts(n).version.clone())
        };
        self.observation(n).access = Some(Arc::new(access));
    }

    /// Returns the result of [`Self::inspect`], to change it.
    pub fn access(&mut self, n: u32) -> &mut Access {
        Arc::make_mut(self.observation(n).access.as_mut().expect("the server was inspected"))
    }

    /// Like [`Self::inspect`], for a server that has persisted `variable=ON`.
    pub fn inspect_persisted(&mut self, n: u32, grants: &str, variable: &str) {
        self.inspect(n, grants, &[]);
        self.access(n).persisted = vec![(variable.to_owned(), "ON".to_owned())];
    }

    /// Records that failover 5 replaced server 3 by the current primary.
    pub fn after_failover(&mut self) -> &mut Recovery {
        self.cluster().epoch = 2;
        let decision = serde_json::json!({
            "candidate": samples::member(Flavor::MySql, 1).target(), "channel": "", "must_hold": primary_gtids(1), "lost": primary_gtids(1),
            "semi_sync_acks": null, "ackers": [], "siblings": [], "considered": [],
        });
        let recovery = Recovery {
            id: 5,
            old_primary: samples::member(Flavor::MySql, 3).target(),
            phase: Phase::Ended,
            ending: Some(Ending::Succeeded),
            ended_ms: Some(0),
            decision: Some(serde_json::from_value::<Decision>(decision).unwrap()),
            ..samples::recovery(Flavor::MySql)
        };
        self.state.recoveries.entry(5).or_insert(recovery)
    }

    /// Gives a replica relay log that it has not applied, and lets the leader see that from `since_ms` on.
    pub(crate) fn block_applier(&mut self, n: u32, since_ms: u64) {
        self.facts(n).channels[0].received = primary_gtids(9_000);
        let mut history = std::mem::take(&mut self.history);
        history.stuck_appliers.update(&self.view(since_ms));
        self.history = history;
    }

    pub fn view(&self, now_ms: u64) -> ClusterView<'_> {
        ClusterView {
            cluster: self.state.clusters.values().next().unwrap(),
            observations: &self.observations,
            watermarks: &self.watermarks,
            moving: &self.moving,
            changed_ms: 10,
            is_settling: false,
            now_ms,
            node: 1,
            term: 1,
            own_name: "quorate",
        }
    }

    fn read(&self, address: &Address) -> Result<ServerFacts, String> {
        let member = self
            .view(NOW_MS)
            .cluster
            .member_at(address)
            .filter(|m| !self.history.unreachable.contains(&m.server));
        let of_member = || self.observations[&member?.server].facts.as_deref();
        self.non_members
            .get(address)
            .or_else(of_member)
            .cloned()
            .ok_or_else(|| "connection refused".to_owned())
    }

    /// Takes the GTIDs from the primary, and puts its replicas at the end of its binlog.
    pub(crate) fn without_gtids(&mut self) {
        self.facts(1).gtid_on = false;
        (2..=3).for_each(|n| self.facts(n).channels[0].read_position = ("binlog.2".into(), 900));
    }

    /// Answers a task that only reads.
    fn respond(&self, task: &Task) -> Option<Response> {
        Some(match task {
            Task::Read(batches) => {
                let read =
                    batches.iter().flatten().map(|address| (address.clone(), self.read(address))).collect();
                Response::Facts { read, unique: "u".into() }
            }
            Task::Examine(_, selection) => {
                use quorate_model::errant::{Effect, Examination, ExaminedTransaction};
                let (gtid, none) = (selection.wanted.clone(), samples::set(""));
                let transactions =
                    vec![ExaminedTransaction { gtid, after: none.clone(), effect: Effect::Data }];
                Response::Examined(Ok(Examination { transactions, missing: none }))
            }
            Task::ListBinlogs(_) => {
                Response::Binlogs(Ok(vec![("binlog.1".into(), 500), ("binlog.2".into(), 900)]))
            }
            Task::Query { addresses, sql } => {
                let row = || {
                    if sql.starts_with("SHOW") {
                        let start = self.binlog_start.to_string();
                        let columns = match sql.starts_with("SHOW BINLOG EVENTS") {
                            true => vec!["binlog.2", "126", "Previous_gtids", "1", "197", &start],
                            false => vec!["binlog.2", "900", "", "", ""],
                        };
                        return Ok(columns.into_iter().map(|column| Some(column.to_owned())).collect());
                    }
                    if sql.contains("MAX(trx_id+0)") {
                        let columns = if sql.contains("@@offline_mode") { 4 } else { 2 };
                        return Ok(self.unfinished[..columns]
                            .iter()
                            .map(|it| Some(it.to_string()))
                            .collect());
                    }
                    if sql == crate::step::SESSIONLESS_TRANSACTIONS && !self.has_prepared_xa {
                        return Ok(Vec::new());
                    }
                    sql.strip_prefix("SELECT ")
                        .map(|value| vec![Some(value.to_owned())])
                        .ok_or("syntax error".to_owned())
                };
                Response::Rows(addresses.iter().map(|address| (address.clone(), row())).collect())
            }
            Task::AskProblems(_) => {
                Response::Problems([(2, self.peer_problems.clone()), (3, self.peer_problems.clone())].into())
            }
            Task::AskReleases => Response::Releases(self.releases.clone()),
            _ => return None,
        })
    }

    /// Runs the named rule and returns the task of its first finding. Tasks that only read are answered,
    /// until the rule produces another kind.
    pub(crate) fn task_of(&self, name: &str) -> Option<Task> {
        if let Some(rule) = CLUSTER_RULES.iter().find(|rule| rule.pacing.name == name) {
            let view = self.view(NOW_MS);
            let cx = Context::new(&self.state, &view, &self.history);
            let found = (rule.find)(&cx).into_iter().next().filter(|_| rule.gate.is_open(&cx))?;
            let (mut task, mut responses) = (found.task, Vec::new());
            while let Some(response) = self.respond(&task) {
                responses.push(response);
                task = rule.resume(&cx, &found.subject, &responses)?;
            }
            return Some(task);
        }
        let rule = GROUP_RULES
            .iter()
            .find(|rule| rule.pacing.name == name)
            .unwrap_or_else(|| panic!("no rule `{name}`"));
        let (voters, datacenters) = ([1, 2, 3].into(), BTreeMap::new());
        let view = GroupView {
            node: 1,
            voters: &voters,
            datacenters: &datacenters,
            log_now_ms: Some(NOW_MS),
            now_ms: NOW_MS,
        };
        let mut reached = crate::reconcile::datacenters::Datacenters::default();
        reached.update(&self.state, self.view(NOW_MS).cluster, &self.history.unreachable);
        let cx = GroupContext { state: &self.state, view: &view, datacenters: &reached };
        let found = (rule.find)(&cx).into_iter().next()?;
        match self.respond(&found.task) {
            Some(response) => rule.resume.unwrap()(&cx, &found.subject, response),
            None => Some(found.task),
        }
    }
}
