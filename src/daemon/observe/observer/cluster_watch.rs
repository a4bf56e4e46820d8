//! The observer's state for one cluster: its servers, their observations, and any suspicion of the primary.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use tokio::sync::oneshot;

use super::{
    catch_up::{Role, ServerRun},
    early_probe::EarlyProbe,
    handle::{ProbeResponses, ProbeSnapshot, SETTLED_MS},
    record::{Assignment, ClusterRecord, MemberStatus, TopologyVersion},
    watch::Watch,
};
use crate::base::ports::Probe;
use quorate_core::{
    analysis::{
        Code, Finding, Verdict,
        lag::Lags,
        observation::{Observation, ProbeResult},
        problem::{NO_SERVERS, View},
        receiver,
    },
    plan::choose::DecisionInputs,
    plan::proof::PrimaryState,
    structure::{Cluster, Target},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    lag::LagBy,
    server::ServerId,
};
use quorate_probe::{Priority, ProbeSettings};

/// A cluster's watch behind its own lock.
#[derive(Clone)]
pub(super) struct SharedWatch(Arc<Mutex<ClusterWatch>>);

/// A reference to a cluster's watch that does not keep its probers running.
pub(super) struct WeakWatch(Weak<Mutex<ClusterWatch>>);

impl SharedWatch {
    pub fn new(watch: ClusterWatch) -> Self {
        Self(Arc::new(Mutex::new(watch)))
    }

    pub fn lock(&self) -> MutexGuard<'_, ClusterWatch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn downgrade(&self) -> WeakWatch {
        WeakWatch(Arc::downgrade(&self.0))
    }
}

impl WeakWatch {
    pub fn upgrade(&self) -> Option<SharedWatch> {
        self.0.upgrade().map(SharedWatch)
    }
}

/// The observer's state for one server, apart from its observation.
pub(super) struct WatchedServer {
    pub watch: Watch,
    pub probe: Box<dyn Probe>,
    pub target: Target,
    pub status: MemberStatus,
    pub settings: ProbeSettings,
    /// The prober's priority while nothing in the cluster is suspected.
    pub priority: Priority,
    /// The log index of the member's last `quorate confirm`.
    pub confirmed: Option<u64>,
    pub is_rebuilt: bool,
    /// The time before which a probe must not have begun, because observations were discarded then.
    pub valid_from_ms: u64,
}

/// The state of the urgent probes of a primary, and of the faster probing while it is suspected.
#[derive(Default)]
pub(super) struct UrgentRound {
    /// When the last urgent probe ended without a response.
    pub silent_ms: Option<u64>,
    /// The requesters that wait for the verdict after the running urgent probe.
    pub waiting: Vec<oneshot::Sender<Option<Verdict>>>,
    /// When the running urgent probe began, shifted by stalls since, and its timeout.
    pub running: Option<(u64, u64)>,
    pub early: EarlyProbe,
    /// Since when the primary has been suspected, if it is.
    pub suspected_since_ms: Option<u64>,
    /// When the replicas were last probed because of the suspicion.
    pub reprobed_ms: u64,
    /// When the replicas that still report a connection were last probed.
    pub hurried_ms: u64,
}

/// The parts of a verdict whose change is reported at once: the epoch, the failure and the strength of its
/// evidence.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct VerdictKey {
    epoch: u64,
    kind: FindingKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FindingKind {
    Healthy,
    Blind,
    Failure { code: Code, hard: bool, urgent_round_done: bool },
}

impl VerdictKey {
    pub fn new(epoch: u64, finding: &Finding) -> Self {
        let kind = match finding {
            Finding::Healthy => FindingKind::Healthy,
            Finding::Blind { .. } => FindingKind::Blind,
            Finding::Failure { code, evidence, .. } => FindingKind::Failure {
                code: *code,
                hard: evidence.hard,
                urgent_round_done: evidence.urgent_round_done,
            },
        };
        Self { epoch, kind }
    }

    /// Returns whether the verdict reports a failure with hard evidence.
    pub fn is_hard(self) -> bool {
        matches!(self.kind, FindingKind::Failure { hard: true, .. })
    }
}

/// The observer's state for one cluster.
pub(super) struct ClusterWatch {
    /// A number that no other watch of this process has.
    pub serial: u64,
    pub record: Arc<ClusterRecord>,
    pub servers: BTreeMap<ServerId, Box<WatchedServer>>,
    /// The observation of each server. The keys are those of `servers`.
    pub observations: BTreeMap<ServerId, Observation>,
    pub primary: Option<ServerId>,
    pub round: UrgentRound,
    pub topology: Option<TopologyVersion>,
    /// When `topology` last changed in a way that outdates earlier readings.
    pub topology_since_ms: u64,
    /// The key of the last verdict that this node reported, and when it did.
    pub last_report: Option<(VerdictKey, u64)>,
    /// Whether the last verdict was healthy, is outdated, and is not withdrawn yet.
    pub is_withheld: bool,
    /// Whether the probers have the priority of a suspected cluster.
    pub is_alert: bool,
    /// When the newest finished probe of the primary began.
    pub primary_probed_ms: u64,
    /// The time under which the cluster is in the observer's queue.
    pub due_ms: Option<u64>,
    /// Replication lag, measured as the policy's `lag_by` specifies.
    pub lags: Lags,
}

impl ClusterWatch {
    /// Creates a watch without servers.
    pub fn new(record: Arc<ClusterRecord>, serial: u64) -> Self {
        Self {
            serial,
            record,
            servers: BTreeMap::new(),
            observations: BTreeMap::new(),
            primary: None,
            round: UrgentRound::default(),
            topology: None,
            topology_since_ms: 0,
            last_report: None,
            is_withheld: false,
            is_alert: false,
            primary_probed_ms: 0,
            due_ms: None,
            lags: Lags::default(),
        }
    }

    /// Stores the cluster's record, and restarts the measurement of lag if `lag_by` changed.
    pub(crate) fn set_record(&mut self, record: Arc<ClusterRecord>) {
        let lag_by = record.policy.lag_by.as_ref();
        if lag_by != self.record.policy.lag_by.as_ref() {
            self.lags = Lags::default();
            self.servers.values_mut().for_each(|watched| watched.probe.measure(lag_by));
        }
        if record.cluster.primary != self.record.cluster.primary {
            self.last_report = None;
        }
        self.record = record;
    }

    /// Stores the version of the topology. After a new primary or the end of a recovery or operation, earlier
    /// readings are outdated, so all servers are probed at once.
    pub(crate) fn set_topology(&mut self, topology: TopologyVersion, now_ms: u64) {
        if self.topology.as_ref().is_none_or(|before| !topology.only_began_operations(before)) {
            // Treat a server whose GTID set was rebuilt like a restarted one: transactions that it has lost
            // count against it until it has caught up with the primary (P6).
            for (_, server) in
                self.topology.iter().flat_map(|before| topology.rebuilt.difference(&before.rebuilt))
            {
                self.servers.get_mut(server).into_iter().for_each(|watched| watched.watch.life = None);
            }
            // A recovery that starts reads the servers itself, and probes would compete with its first steps.
            if !(topology.is_recovering && self.topology.as_ref().is_some_and(|before| !before.is_recovering))
            {
                self.reprobe();
            }
            self.topology_since_ms = now_ms;
        }
        self.topology = Some(topology);
    }

    /// Starts watching a server with `probe`.
    pub fn begin(&mut self, assignment: Assignment, probe: Box<dyn Probe>, now_ms: u64) {
        let Assignment { target, is_primary, status, settings, priority, confirmed, is_rebuilt } = assignment;
        let server = target.server.clone();
        let (watch, observation) = Watch::begun(now_ms);
        if is_primary {
            self.round = UrgentRound::default();
        }
        self.set_primary(&server, is_primary);
        let watched = WatchedServer {
            watch,
            probe,
            target,
            status,
            settings,
            priority,
            confirmed,
            is_rebuilt,
            valid_from_ms: now_ms,
        };
        self.put(server, (Box::new(watched), observation));
    }

    /// Changes how a server is watched.
    pub fn adjust(&mut self, assignment: Assignment, now_ms: u64) {
        let server = assignment.target.server.clone();
        let as_primary = self.primary.as_ref() == Some(&server);
        let (Some(watched), Some(observation)) =
            (self.servers.get_mut(&server), self.observations.get_mut(&server))
        else {
            return;
        };
        if watched.settings != assignment.settings {
            watched.settings = assignment.settings;
            watched.probe.set(assignment.settings);
        }
        watched.target = assignment.target;
        (watched.priority, watched.confirmed) = (assignment.priority, assignment.confirmed);
        watched.is_rebuilt = assignment.is_rebuilt;
        if watched.status != assignment.status {
            // The server was just fenced or rejoined, so the last reading is outdated.
            watched.status = assignment.status;
            watched.probe.reprobe();
        }
        if as_primary != assignment.is_primary {
            watched.watch.reset_interval(observation, now_ms);
            self.round = UrgentRound::default();
            self.set_primary(&server, assignment.is_primary);
        }
    }

    fn set_primary(&mut self, server: &ServerId, is_primary: bool) {
        match is_primary {
            true => {
                self.primary = Some(server.clone());
                let runs = self.servers.values_mut().filter_map(|watched| watched.watch.life.as_mut());
                runs.for_each(ServerRun::forget_goal);
            }
            false => drop(self.primary.take_if(|primary| primary == server)),
        }
    }

    /// Inserts a server with its observation.
    pub fn put(&mut self, server: ServerId, (watched, observation): (Box<WatchedServer>, Observation)) {
        self.observations.insert(server.clone(), observation);
        self.servers.insert(server, watched);
    }

    /// Removes a server and returns it with its observation.
    pub fn take(&mut self, server: &ServerId) -> Option<(Box<WatchedServer>, Observation)> {
        self.primary.take_if(|primary| primary == server);
        self.servers.remove(server).zip(self.observations.remove(server))
    }

    /// Updates the catch-up tracking from a probe response. A response from the primary also sets the other
    /// servers' goals.
    pub(crate) fn track_catch_up(
        &mut self,
        server: &ServerId,
        facts: &ServerFacts,
        receiver: Option<Receiver>,
        (began_ms, at_ms): (u64, u64),
    ) {
        let is_primary = self.primary.as_ref() == Some(server);
        let role = if is_primary { Role::Primary } else { Role::of_replica(receiver) };
        if let Some(watched) = self.servers.get_mut(server) {
            let is_quiet = self.topology.as_ref().is_some_and(|topology| !topology.is_recovering);
            watched.watch.distrust_after_discard(is_quiet.then_some(self.topology_since_ms));
            watched.watch.update_run(facts, role, at_ms);
        }
        if is_primary {
            for (_, watched) in self.servers.iter_mut().filter(|(other, _)| *other != server) {
                let run = watched.watch.life.as_mut();
                if run.is_some_and(|run| run.set_goal(&facts.executed, began_ms)) {
                    watched.probe.reprobe();
                }
            }
        }
    }

    /// Notes that a server's probe failed or used a new connection. `uptime` is what the server reported, in seconds,
    /// with the time of that response.
    pub(crate) fn interrupt_catch_up(&mut self, server: &ServerId, uptime: Option<(u64, u64)>) {
        if let Some(run) = self.servers.get_mut(server).and_then(|watched| watched.watch.life.as_mut())
            && !uptime.is_some_and(|(uptime_s, at_ms)| run.has_lasted(uptime_s, at_ms))
        {
            run.interrupt();
        }
    }

    /// Records whether a replica that has just answered lacks transactions that it should have received.
    pub(crate) fn compare_with_upstream(&mut self, cluster: &Cluster, server: &ServerId, at_ms: u64) {
        let idle = self.observations.get(server).and_then(|observation| observation.receiver_idle);
        // A receiver that has just got something needs no comparison.
        let (Some(mut idle), Some(member)) =
            (idle.filter(|idle| idle.since_ms < at_ms), cluster.members.get(server))
        else {
            return;
        };
        let is_missing = receiver::misses_transactions(cluster, &self.observations, member);
        idle.missing_since_ms = is_missing.then(|| idle.missing_since_ms.unwrap_or(at_ms));
        if let Some(observation) = self.observations.get_mut(server) {
            observation.receiver_idle = Some(idle);
        }
    }

    /// Returns the primary's observation.
    pub(crate) fn primary_observation(&self) -> Option<&Observation> {
        self.observations.get(self.primary.as_ref()?)
    }

    pub(crate) fn primary_probe(&self) -> Option<&dyn Probe> {
        self.servers.get(self.primary.as_ref()?).map(|w| w.probe.as_ref())
    }

    /// Probes all servers now.
    pub fn reprobe(&self) {
        self.servers.values().for_each(|w| w.probe.reprobe());
    }

    /// Probes all servers except the primary now.
    pub(crate) fn reprobe_replicas(&self) {
        let replicas = self.servers.iter().filter(|(server, _)| self.primary.as_ref() != Some(*server));
        replicas.for_each(|(_, w)| w.probe.reprobe());
    }

    /// Returns whether some server's last response predates the latest topology change. Its role and source
    /// may be outdated, and must not be reported as a problem. The wait is limited, because a dead server
    /// never responds.
    fn is_settling(&self, now_ms: u64) -> bool {
        is_settling(now_ms, self.topology_since_ms, self.servers.values().filter_map(|w| w.watch.asked_ms))
    }

    /// Returns the input of the analysis at `now_ms`.
    pub fn view(&self, now_ms: u64) -> View<'_> {
        let ClusterRecord { cluster, downtimes, rejoin_tasks, .. } = &*self.record;
        View {
            cluster,
            observations: &self.observations,
            policy: self.record.policy_for(self.primary_observation()),
            downtimes,
            rejoin_tasks,
            now_ms,
            urgent_round_done_ms: self.round.silent_ms,
            recoveries_running: cluster.active_recovery.is_some() || self.is_settling(now_ms),
            moving: self.topology.as_ref().map_or(&NO_SERVERS, |topology| &topology.moving),
        }
    }

    /// Returns the servers, other than the primary, that responded recently but failed their last probe.
    pub(crate) fn recently_failed(&self, now_ms: u64) -> impl Iterator<Item = (&ServerId, &WatchedServer)> {
        let failed = self.observations.iter().filter(move |(server, observation)| {
            !matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
                && observation.answered_ms.is_some_and(|at| now_ms.saturating_sub(at) < SETTLED_MS)
                && self.primary.as_ref() != Some(*server)
        });
        failed.filter_map(|(server, _)| Some((server, &**self.servers.get(server)?)))
    }

    /// Returns the responses to probes that began at `since_ms` or later.
    pub(crate) fn responses_since(&self, since_ms: u64) -> ProbeResponses {
        let mut responses = ProbeResponses { is_whole: true, ..ProbeResponses::default() };
        for (server, observation) in &self.observations {
            let asked_ms = self.servers.get(server).and_then(|watched| watched.watch.asked_ms);
            match (&observation.last_attempt, &observation.facts) {
                (Some((_, ProbeResult::Answered)), Some(facts)) if asked_ms >= Some(since_ms) => {
                    responses.facts.insert(server.clone(), facts.clone());
                }
                (Some((ended_ms, end)), _) if *end != ProbeResult::Answered && *ended_ms >= since_ms => {}
                _ => responses.is_whole = false,
            }
        }
        responses
    }

    /// Returns a snapshot of all observations at `now_ms`.
    pub fn snapshot(&self, now_ms: u64) -> ProbeSnapshot {
        let cluster = &self.record.cluster;
        let watermarks = self.servers.iter().filter_map(|(server, watched)| {
            let mut watermark = watched.watch.watermark()?;
            // The record may be older than this node's watermark, which then cannot show a discarded relay log.
            let access = self.observations.get(server).and_then(|seen| seen.access.as_ref());
            let has_kept_relay_log = access.is_some_and(|access| !access.has_unused_relay_log);
            watermark.caught_up.extend(self.record.caught_up.get(server).filter(|_| has_kept_relay_log));
            if self.primary.as_ref() == Some(server) {
                watermark.exposure = self.primary_observation().and_then(|seen| seen.exposure(cluster));
            }
            Some((server.clone(), watermark))
        });
        let responding = self.primary_observation().filter(|seen| {
            matches!(seen.last_attempt, Some((_, ProbeResult::Answered)))
                && seen.waiting_since_ms.is_none_or(|at_ms| now_ms < at_ms + self.record.policy.silence_ms)
        });
        let primary_facts = self.primary_observation().and_then(|observation| observation.facts.as_ref());
        let unlogged = self.observations.iter().filter_map(|(server, observation)| {
            let inventory = observation.facts.as_ref()?.routine.as_ref()?;
            (!inventory.unlogged.is_empty()).then(|| (server.clone(), inventory.unlogged.clone()))
        });
        let lags = self.observations.iter().filter_map(|(server, observation)| {
            let mut channels = observation.facts.as_ref()?.channels.iter();
            let measured = channels.find(|c| matches!(c.lag_by, LagBy::Heartbeat | LagBy::Query))?;
            Some((server.clone(), measured.lag_s?))
        });
        let passing_all = self.observations.iter().filter(|(_, observation)| {
            observation.facts.as_ref().is_some_and(|facts| {
                facts.log_replica_updates && matches!(&facts.channels[..], [only] if !only.filtered)
            })
        });
        ProbeSnapshot {
            observations: self.observations.clone(),
            now_ms,
            shape_since_ms: self.topology_since_ms,
            settles: self.is_settling(now_ms),
            epoch: self.topology.as_ref().map_or(0, |topology| topology.epoch),
            is_recovering: self.topology.as_ref().is_some_and(|topology| topology.is_recovering),
            moving: self.topology.as_ref().map(|topology| topology.moving.clone()).unwrap_or_default(),
            sets: DecisionInputs {
                held_off: BTreeMap::new(),
                facts: BTreeMap::new(),
                old_primary: primary_facts.map(|facts| facts.executed.clone()),
                primary: PrimaryState::of(cluster, responding.and_then(|seen| seen.facts.as_deref())),
                purged: primary_facts.and_then(|facts| facts.purged.clone()),
                beside_heartbeats: quorate_core::analysis::heartbeats::writers(&self.observations),
                marks: watermarks.collect(),
                unlogged: unlogged.collect(),
                lags: lags.collect(),
                passing_all: passing_all.map(|(server, _)| server.clone()).collect(),
            },
        }
    }
}

/// Returns whether any response is from a probe that began before the topology changed, and newer ones are
/// still expected.
fn is_settling(now_ms: u64, changed_ms: u64, mut probe_starts_ms: impl Iterator<Item = u64>) -> bool {
    now_ms.saturating_sub(changed_ms) < SETTLED_MS && probe_starts_ms.any(|at| at < changed_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_from_before_a_role_change_are_tolerated_for_a_limited_time() {
        let settles = |now_ms, asked_ms: &[u64]| is_settling(now_ms, 10_000, asked_ms.iter().copied());
        assert!(settles(10_050, &[10_020, 9_990]));
        assert!(!settles(10_050, &[10_020, 10_030]), "all servers have responded since");
        assert!(!settles(10_000 + SETTLED_MS, &[9_990]), "dead servers are not awaited forever");
    }
}
