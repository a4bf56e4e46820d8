//! The observer's state for one cluster: its servers, their observations, and any suspicion of the primary.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::sync::oneshot;

use super::{
    catch_up::{Role, ServerRun},
    handle::ProbeResponses,
    handle::{ProbeSnapshot, SETTLED_MS},
    watch::Watch,
};
use crate::{
    core::{
        analysis::{
            Code, Finding, Verdict,
            lag::Lags,
            observation::{Observation, ProbeResult},
            problem::{NO_SERVERS, View},
            receiver,
        },
        plan::choose::DecisionInputs,
        replicated::{Operation, State},
        structure::{
            Cluster, Member, MemberState, Target,
            rejoin_tasks::{RejoinTask, RejoinTaskStage},
        },
    },
    daemon::ports::Probe,
    model::{
        facts::{Receiver, ServerFacts},
        lag::LagBy,
        policy::Policy,
        server::{ClusterId, ServerId},
    },
    probe::{Mode, ProbeSettings},
};

/// The observer's state for one server, apart from its observation.
pub(super) struct WatchedServer {
    pub watch: Watch,
    pub probe: Box<dyn Probe>,
    pub target: Target,
    pub status: MemberStatus,
    pub settings: ProbeSettings,
}

/// How the replicated state requires this node to watch one member.
pub(super) struct Assignment {
    pub cluster: ClusterId,
    pub target: Target,
    pub is_primary: bool,
    pub status: MemberStatus,
    pub settings: ProbeSettings,
}

impl Assignment {
    pub fn new(cluster: &Cluster, member: &Member, state: &State) -> Self {
        let is_primary = cluster.primary.as_ref() == Some(&member.server);
        Self {
            cluster: cluster.id.clone(),
            target: member.target(),
            is_primary,
            status: MemberStatus::of(member, state),
            settings: settings(member, is_primary, state.policy_of(&cluster.id)),
        }
    }
}

/// The state of the urgent probes of a primary, and of the faster probing while it is suspected.
#[derive(Default)]
pub(super) struct UrgentRound {
    /// When the last urgent probe ended without a response.
    pub silent_ms: Option<u64>,
    /// The requesters that wait for the verdict after the running urgent probe.
    pub waiting: Vec<oneshot::Sender<Option<Verdict>>>,
    /// Whether an urgent probe is running.
    pub running: bool,
    /// Since when the primary has been suspected, if it is.
    pub suspected_since_ms: Option<u64>,
    /// When the replicas were last probed because of the suspicion.
    pub reprobed_ms: u64,
}

/// The parts of a cluster's state whose change makes earlier readings outdated.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct TopologyVersion {
    epoch: u64,
    is_recovering: bool,
    /// Members that an operation is changing.
    moving: BTreeSet<ServerId>,
    /// Members whose GTID sets were rebuilt, each with the id of the operation that did it.
    pub rebuilt: BTreeSet<(u64, ServerId)>,
}

impl TopologyVersion {
    /// Returns whether the only change since `before` is that operations began. Earlier readings stay valid
    /// until those end.
    pub fn only_began_operations(&self, before: &Self) -> bool {
        (self.epoch, self.is_recovering, &self.rebuilt)
            == (before.epoch, before.is_recovering, &before.rebuilt)
            && self.moving.is_superset(&before.moving)
    }

    /// Returns the version of a cluster. `unfinished` are the unfinished operations of all clusters, and
    /// `rebuilds` the finished ones that rebuilt a GTID set.
    pub fn new(cluster: &Cluster, unfinished: &[&Operation], rebuilds: &[&Operation]) -> Self {
        let of_cluster = unfinished.iter().filter(|operation| operation.cluster == cluster.id);
        let moving = of_cluster.flat_map(|operation| operation.changed_servers()).cloned().collect();
        let of_cluster = rebuilds.iter().filter(|operation| operation.cluster == cluster.id);
        let rebuilt = of_cluster
            .filter_map(|operation| Some((operation.id, operation.rebuilt_server()?.clone())))
            .collect();
        Self { epoch: cluster.epoch, is_recovering: cluster.slot.is_some(), moving, rebuilt }
    }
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
}

/// The observer's state for one cluster.
#[derive(Default)]
pub(super) struct ClusterWatch {
    pub servers: BTreeMap<ServerId, WatchedServer>,
    /// The observation of each server.
    pub observations: BTreeMap<ServerId, Observation>,
    pub primary: Option<ServerId>,
    pub round: UrgentRound,
    pub topology: Option<TopologyVersion>,
    /// When `topology` last changed in a way that outdates earlier readings.
    pub topology_since_ms: u64,
    /// The key of the last verdict that this node reported, and when it did.
    pub last_report: Option<(VerdictKey, u64)>,
    /// When a snapshot was last published. `None` makes the next one due at once.
    pub published_ms: Option<u64>,
    /// Replication lag, measured as the policy's `lag_by` specifies.
    pub lags: Lags,
    /// The cluster's policy as of the last applied entry.
    pub policy: Policy,
}

impl ClusterWatch {
    /// Stores the cluster's policy, and restarts the measurement of lag if `lag_by` changed.
    pub fn set_policy(&mut self, policy: Policy) {
        if policy.lag_by != self.policy.lag_by {
            self.lags = Lags::default();
            self.servers.values_mut().for_each(|watched| watched.probe.measure(policy.lag_by.as_ref()));
        }
        self.policy = policy;
    }

    /// Returns whether a member is already watched as the state requires.
    pub fn is_watched_correctly(&self, cluster: &Cluster, member: &Member, state: &State) -> bool {
        let is_primary = cluster.primary.as_ref() == Some(&member.server);
        let as_primary = self.primary.as_ref() == Some(&member.server);
        self.servers.get(&member.server).is_some_and(|w| {
            is_primary == as_primary
                && w.target.address == member.address
                && w.target.identity == member.identity
                && w.status == MemberStatus::of(member, state)
                && w.settings == settings(member, is_primary, state.policy_of(&cluster.id))
        })
    }

    /// Starts watching a server with `probe`.
    pub fn begin(&mut self, assignment: Assignment, probe: Box<dyn Probe>, now_ms: u64) {
        let Assignment { target, is_primary, status, settings, .. } = assignment;
        let server = target.server.clone();
        let (watch, observation) = Watch::begun(now_ms);
        if is_primary {
            self.round = UrgentRound::default();
        }
        self.set_primary(&server, is_primary);
        self.put(server, (WatchedServer { watch, probe, target, status, settings }, observation));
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
    pub fn put(&mut self, server: ServerId, (watched, observation): (WatchedServer, Observation)) {
        self.observations.insert(server.clone(), observation);
        self.servers.insert(server, watched);
    }

    /// Removes a server and returns it with its observation.
    pub fn take(&mut self, server: &ServerId) -> Option<(WatchedServer, Observation)> {
        self.primary.take_if(|primary| primary == server);
        self.servers.remove(server).zip(self.observations.remove(server))
    }

    /// Updates the catch-up tracking from a probe response. A response from the primary also sets the other
    /// servers' goals.
    pub fn track_catch_up(
        &mut self,
        server: &ServerId,
        facts: &ServerFacts,
        receiver: Option<Receiver>,
        (began_ms, at_ms): (u64, u64),
    ) {
        let is_primary = self.primary.as_ref() == Some(server);
        let role = if is_primary { Role::Primary } else { Role::of_replica(receiver) };
        if let Some(watched) = self.servers.get_mut(server) {
            watched.watch.update_run(facts, role, at_ms);
        }
        if is_primary {
            for watched in self.servers.values_mut() {
                let run = watched.watch.life.as_mut();
                if run.is_some_and(|run| run.set_goal(&facts.executed, began_ms)) {
                    watched.probe.reprobe();
                }
            }
        }
    }

    /// Notes that a server's probe failed or used a new connection.
    pub fn interrupt_catch_up(&mut self, server: &ServerId) {
        if let Some(run) = self.servers.get_mut(server).and_then(|watched| watched.watch.life.as_mut()) {
            run.interrupt();
        }
    }

    /// Records whether a replica that has just answered lacks transactions that it should have received.
    pub fn compare_with_upstream(&mut self, cluster: &Cluster, server: &ServerId, at_ms: u64) {
        let idle = self.observations.get(server).and_then(|observation| observation.receiver_idle);
        // A receiver that has just got something needs no comparison.
        let (Some(mut idle), Some(member)) =
            (idle.filter(|idle| idle.since_ms < at_ms), cluster.members.get(server))
        else {
            return;
        };
        let is_missing = receiver::misses_transactions(cluster, &self.observations, member);
        idle.missing_since_ms = is_missing.then(|| idle.missing_since_ms.unwrap_or(at_ms));
        self.observations
            .entry(server.clone())
            .and_modify(|observation| observation.receiver_idle = Some(idle));
    }

    /// Returns the primary's observation.
    pub fn primary_observation(&self) -> Option<&Observation> {
        self.observations.get(self.primary.as_ref()?)
    }

    pub fn primary_probe(&self) -> Option<&dyn Probe> {
        self.servers.get(self.primary.as_ref()?).map(|w| w.probe.as_ref())
    }

    /// Probes all servers now.
    pub fn reprobe(&self) {
        self.servers.values().for_each(|w| w.probe.reprobe());
    }

    /// Probes all servers except the primary now.
    pub fn reprobe_replicas(&self) {
        let replicas = self.servers.iter().filter(|(server, _)| self.primary.as_ref() != Some(*server));
        replicas.for_each(|(_, w)| w.probe.reprobe());
    }

    /// Discards the observations and running probes after a stall of this node, and probes all servers again.
    pub fn discard(&mut self, now_ms: u64) {
        for (server, watched) in &mut self.servers {
            if let Some(observation) = self.observations.get_mut(server) {
                watched.watch.discard(observation, now_ms);
            }
            watched.probe.discard();
            watched.probe.reprobe();
        }
        self.round = UrgentRound::default();
    }

    /// Returns whether the primary refused or closed the last probe's connection, or is shutting down.
    pub fn primary_gone(&self) -> bool {
        let last = self.primary_observation().and_then(|observation| observation.last_attempt.as_ref());
        matches!(last, Some((_, ProbeResult::Refused | ProbeResult::ShuttingDown | ProbeResult::Closed)))
    }

    /// Returns whether some server's last response predates the latest topology change. Its role and source
    /// may be outdated, and must not be reported as a problem. The wait is limited, because a dead server
    /// never responds.
    fn is_settling(&self, now_ms: u64) -> bool {
        is_settling(now_ms, self.topology_since_ms, self.servers.values().filter_map(|w| w.watch.asked_ms))
    }

    /// Returns the input of the analysis at `now_ms`.
    pub fn view<'a>(&'a self, cluster: &'a Cluster, state: &'a State, now_ms: u64) -> View<'a> {
        View {
            cluster,
            observations: &self.observations,
            policy: state.policy_of(&cluster.id),
            downtimes: &state.downtimes,
            orders: &state.orders,
            now_ms,
            urgent_round_done_ms: self.round.silent_ms,
            recoveries_running: cluster.slot.is_some() || self.is_settling(now_ms),
            moving: self.topology.as_ref().map_or(&NO_SERVERS, |topology| &topology.moving),
        }
    }

    /// Returns the servers, other than the primary, that responded recently but failed their last probe.
    pub fn recently_failed(&self, now_ms: u64) -> impl Iterator<Item = (&ServerId, &WatchedServer)> {
        let failed = self.observations.iter().filter(move |(server, observation)| {
            !matches!(observation.last_attempt, Some((_, ProbeResult::Answered)))
                && observation.answered_ms.is_some_and(|at| now_ms.saturating_sub(at) < SETTLED_MS)
                && self.primary.as_ref() != Some(*server)
        });
        failed.filter_map(|(server, _)| Some((server, self.servers.get(server)?)))
    }

    /// Returns the responses to probes that began at `since_ms` or later.
    pub fn responses_since(&self, since_ms: u64) -> ProbeResponses {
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
        let watermarks =
            self.servers.iter().filter_map(|(server, w)| Some((server.clone(), w.watch.watermark()?)));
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
                marks: watermarks.collect(),
                unlogged: unlogged.collect(),
                lags: lags.collect(),
                passing_all: passing_all.map(|(server, _)| server.clone()).collect(),
            },
        }
    }
}

/// A member's status in its cluster, as far as it affects how the member is watched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberStatus {
    InService,
    /// In service with a pending fence. The flag says whether the server has been seen read-only since.
    FenceRequested(bool),
    /// A replaced primary that has not been reached since.
    Replaced,
    /// A replaced primary that has come back and was fenced.
    Fenced,
    Quarantined,
}

impl MemberStatus {
    fn of(member: &Member, state: &State) -> Self {
        let waits = |task: &RejoinTask| task.stage == RejoinTaskStage::Waiting;
        match member.state {
            MemberState::Normal | MemberState::Changed { .. } => state
                .rejoin_task_of(&member.server)
                .map_or(Self::InService, |task| Self::FenceRequested(!waits(task))),
            MemberState::Replaced => {
                match state.rejoin_task_of(&member.server).is_some_and(|task| !waits(task)) {
                    true => Self::Fenced,
                    false => Self::Replaced,
                }
            }
            MemberState::Quarantined { .. } => Self::Quarantined,
        }
    }

    /// Returns whether the server may have a pending fence, so that each of its responses must go to the
    /// fencer.
    pub fn may_need_fence(self) -> bool {
        self != Self::InService
    }
}

fn settings(member: &Member, is_primary: bool, policy: &Policy) -> ProbeSettings {
    ProbeSettings {
        interval: Duration::from_millis(match is_primary {
            true => policy.primary_probe_interval_ms,
            false => policy.replica_probe_interval_ms,
        }),
        inventory_interval: Duration::from_millis(policy.inventory_interval_ms),
        mode: if member.state == MemberState::Replaced { Mode::Suspected } else { Mode::Steady },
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
    use crate::{core::samples, model::server::Flavor};

    /// A reading from before a fence is outdated, so each stage must have its own status, which triggers a
    /// new probe.
    #[test]
    fn a_server_that_was_fenced_is_looked_at_anew() {
        let mut member = samples::member(Flavor::MySql, 1);
        let mut state = State::default();
        let mut statuses = vec![MemberStatus::of(&member, &state)];
        let task = RejoinTask {
            id: 7,
            cluster: ClusterId("c".into()),
            target: member.target(),
            epoch: 1,
            recovery: 6,
            semi_sync: false,
            stage: RejoinTaskStage::Waiting,
            since_ms: 0,
            cause: Default::default(),
        };
        state.orders.insert(7, task);
        member.state = MemberState::Replaced;
        statuses.push(MemberStatus::of(&member, &state));
        state.orders.get_mut(&7).expect("the order").stage = RejoinTaskStage::Fenced;
        statuses.push(MemberStatus::of(&member, &state));
        assert!(statuses.windows(2).all(|two| two[0] != two[1]));
        assert_eq!(
            statuses.iter().map(|status| status.may_need_fence()).collect::<Vec<_>>(),
            [false, true, true]
        );
    }

    #[test]
    fn responses_from_before_a_role_change_are_tolerated_for_a_limited_time() {
        let settles = |now_ms, asked_ms: &[u64]| is_settling(now_ms, 10_000, asked_ms.iter().copied());
        assert!(settles(10_050, &[10_020, 9_990]));
        assert!(!settles(10_050, &[10_020, 10_030]), "all servers have responded since");
        assert!(!settles(10_000 + SETTLED_MS, &[9_990]), "dead servers are not awaited forever");
    }
}
