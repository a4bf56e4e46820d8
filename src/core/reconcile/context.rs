//! The inputs of the rules.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    datacenters::Datacenters,
    intent::{AfterStep, Response, Task},
    memory::History,
};
use crate::{
    agreement::majority,
    analysis::{
        Code,
        observation::{Observation, ProbeResult},
        problem::View,
        receiver,
        repairable::{self, RepairableProblems},
    },
    operation::authorization::Authorization,
    plan::{
        arrange::{ClusterTopology, Plan},
        watermarks::Watermarks,
    },
    replicated::{Agreement, Change, Job, JobKind, State, command::StartOperation},
    step::{Action, ServerCommand, Step},
    structure::{Cluster, Member, desired::Desired, rejoin_tasks::RejoinTask},
};
use quorate_model::{facts::ServerFacts, policy::Policy, server::ServerId};

/// Facts that are older than this are not acted on.
pub(super) const FRESH_MS: u64 = 5_000;
/// A probe that was under way when an operation ended has been followed by a new one after this long.
const REPROBE_MS: u64 = 300;
/// The timeout of a step that changes a setting or writes one statement.
const STEP_TIMEOUT_MS: u64 = 2_000;

/// One cluster as the leader observes it. Times are the leader's monotonic milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct ClusterView<'a> {
    /// The cluster's record.
    pub cluster: &'a Cluster,
    /// The observations of its members.
    pub observations: &'a BTreeMap<ServerId, Observation>,
    /// The GTID watermark of each member.
    pub watermarks: &'a Watermarks,
    /// The members that an operation is changing.
    pub moving: &'a BTreeSet<ServerId>,
    /// When the last recovery or operation ended. Earlier facts do not show its result.
    pub changed_ms: u64,
    /// Whether some facts are still older than `changed_ms`.
    pub is_settling: bool,
    /// The current time.
    pub now_ms: u64,
    /// The leader's node id.
    pub node: u64,
    /// The leader's term.
    pub term: u64,
    /// The name under which Quorate itself acts.
    pub own_name: &'a str,
}

impl ClusterView<'_> {
    fn responding_observations(&self) -> impl Iterator<Item = (&ServerId, &Observation)> {
        self.observations
            .iter()
            .filter(|(_, observation)| matches!(observation.last_attempt, Some((_, ProbeResult::Answered))))
    }

    /// Returns whether a server's last response reflects the last recovery or operation. A slow probe that
    /// began before that ended may not.
    fn is_current(&self, observation: &Observation) -> bool {
        observation.asked_ms.or(observation.answered_ms) >= Some(self.changed_ms)
    }

    /// Returns whether every reachable server has been read since the last recovery or operation. Dead
    /// servers are not waited for.
    pub(super) fn is_settled(&self) -> bool {
        let has_answered = |(_, observation): (_, &Observation)| self.is_current(observation);
        !self.is_settling
            || self.now_ms >= self.changed_ms + REPROBE_MS && self.responding_observations().all(has_answered)
    }

    /// Returns copies of the facts of the members that answered their last probe.
    pub(super) fn answering(&self) -> BTreeMap<ServerId, ServerFacts> {
        self.responding_observations()
            .filter_map(|(server, observation)| Some((server.clone(), observation.facts.as_deref()?.clone())))
            .collect()
    }
}

/// The group as the leader knows it.
#[derive(Debug, Clone, Copy)]
pub struct GroupView<'a> {
    /// The leader's node id.
    pub node: u64,
    /// The ids of the voters.
    pub voters: &'a BTreeSet<u64>,
    /// The datacenter of each node that has one.
    pub datacenters: &'a BTreeMap<u64, String>,
    /// The log time that a proposal would get now; `None` before the term's first proposal.
    pub log_now_ms: Option<u64>,
    /// The leader's monotonic milliseconds.
    pub now_ms: u64,
}

/// The input of a rule about the group.
pub(super) struct GroupContext<'a> {
    pub state: &'a State,
    pub view: &'a GroupView<'a>,
    /// What the leader reaches in each datacenter.
    pub datacenters: &'a Datacenters,
}

/// The input of a rule about one cluster.
pub(super) struct Context<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub policy: &'a Policy,
    pub view: &'a ClusterView<'a>,
    pub history: &'a History,
    /// The facts of the members that answered recently, and since the last recovery or operation.
    pub fresh: BTreeMap<ServerId, Arc<ServerFacts>>,
    /// The rejoin tasks of this cluster, by id.
    rejoin_tasks: BTreeMap<u64, RejoinTask>,
    answering: OnceCell<BTreeMap<ServerId, ServerFacts>>,
    problems: OnceCell<RepairableProblems>,
}

impl<'a> Context<'a> {
    pub fn new(state: &'a State, view: &'a ClusterView<'a>, history: &'a History) -> Self {
        let is_recent = |at_ms: u64| view.now_ms.saturating_sub(at_ms) <= FRESH_MS;
        let fresh = view.responding_observations().filter(|(_, observation)| {
            view.is_current(observation) && observation.answered_ms.is_some_and(is_recent)
        });
        Self {
            state,
            cluster: view.cluster,
            policy: state.policy_of(&view.cluster.id),
            view,
            history,
            fresh: fresh
                .filter_map(|(server, observation)| Some((server.clone(), observation.facts.clone()?)))
                .collect(),
            rejoin_tasks: state
                .rejoin_tasks_of(&view.cluster.id)
                .map(|task| (task.id, task.clone()))
                .collect(),
            answering: OnceCell::new(),
            problems: OnceCell::new(),
        }
    }

    /// Returns whether automatic repairs are allowed in this cluster.
    pub(crate) fn may_repair(&self) -> bool {
        self.state.recoveries_switch.enabled
            && self.cluster.recoveries.enabled
            && !self.state.maintenance.contains_key(&self.cluster.id)
    }

    /// Returns whether semi-sync may be set up again on a server that has restarted. Servers start without it,
    /// so that is allowed even while repairs are not, except in observe mode.
    pub(crate) fn may_complete_restarts(&self) -> bool {
        self.may_repair() || !self.state.recoveries_switch.observe && !self.cluster.recoveries.observe
    }

    /// Returns the desired state if it can be compared with the facts: the group has one, no running
    /// operation is about to change it, and the facts show the result of the last one. The repair of a replica changes only
    /// that replica, which the planners leave out meanwhile.
    pub fn desired(&self) -> Option<&'a Desired> {
        let changes_settings = |job: &Job| {
            let JobKind::Tend { command, .. } = &job.kind else { return false };
            matches!(
                command,
                ServerCommand::Acknowledge { .. }
                    | ServerCommand::WaitForAcks { .. }
                    | ServerCommand::WaitForAcksBestEffort { .. }
                    | ServerCommand::ReadOnly { .. }
                    | ServerCommand::Pair { .. }
                    | ServerCommand::Unpair { .. }
            )
        };
        let mut running = self.state.active_operations(&self.cluster.id);
        let is_comparable = self.view.is_settled()
            && !running.any(|operation| {
                let jobs = operation.stages.iter().flatten();
                jobs.filter(|job| !operation.each || self.is_primary(&job.server)).any(changes_settings)
            });
        is_comparable.then_some(&self.cluster.desired)
    }

    /// Returns the primary with its fresh facts.
    pub fn primary(&self) -> Option<(&'a Member, &ServerFacts)> {
        let primary = self.cluster.primary_member()?;
        Some((primary, self.fresh.get(&primary.server)?))
    }

    /// Returns the members that have fresh facts, with those facts.
    pub fn members(&self) -> impl Iterator<Item = (&'a Member, &ServerFacts)> {
        self.cluster.members.values().filter_map(|member| Some((member, &**self.fresh.get(&member.server)?)))
    }

    pub fn is_primary(&self, server: &ServerId) -> bool {
        self.cluster.primary.as_ref() == Some(server)
    }

    pub fn observation(&self, server: &ServerId) -> Option<&'a Observation> {
        self.view.observations.get(server)
    }

    /// Returns whether a server trims its binlog after a crash, and was read-only when it was first read after its start.
    pub(crate) fn has_restarted_trimming(&self, server: &ServerId) -> bool {
        self.trims_binlog(server)
            && self.observation(server).and_then(|seen| seen.boot).is_some_and(|boot| boot.read_only)
    }

    pub fn trims_binlog(&self, server: &ServerId) -> bool {
        self.observation(server)
            .and_then(|seen| seen.access.as_ref())
            .is_some_and(|access| access.trims_binlog())
    }

    /// Returns the facts of the members that answered their last probe, however long ago.
    pub(crate) fn answering(&self) -> &BTreeMap<ServerId, ServerFacts> {
        self.answering.get_or_init(|| self.view.answering())
    }

    /// Returns the topology for planning an operation.
    pub fn topology(&self) -> ClusterTopology<'_> {
        let mut topology = ClusterTopology::new(self.cluster, self.answering()).with_state(self.state);
        let is_stalled = |server: &&ServerId| self.observation(server).is_some_and(receiver::may_be_stalled);
        topology.stalled = self.cluster.members.keys().filter(is_stalled).collect();
        topology
    }

    /// Returns the input of the problem analysis.
    pub fn analysis(&self) -> View<'_> {
        View {
            cluster: self.cluster,
            observations: self.view.observations,
            policy: self.policy,
            downtimes: &self.state.downtimes,
            rejoin_tasks: &self.rejoin_tasks,
            now_ms: self.view.now_ms,
            urgent_round_done_ms: None,
            recoveries_running: self.view.is_settling,
            moving: self.view.moving,
        }
    }

    /// Returns the servers on which the leader itself sees a repairable problem with this code.
    pub(crate) fn servers_with_problem(&self, code: Code) -> impl Iterator<Item = &ServerId> {
        let problems = self.problems.get_or_init(|| repairable::find(&self.analysis()));
        problems.iter().filter(move |(found, _)| *found == code).map(|(_, server)| server)
    }

    /// Returns the task that asks the other nodes for the problems they see in this cluster.
    pub(crate) fn ask_nodes(&self) -> Task {
        Task::AskProblems(vec![self.cluster.id.clone()])
    }

    /// Returns the problems with this code that a majority of the voters, including the leader, reports (P2).
    pub fn agreed(&self, code: Code, response: &Response) -> Vec<Agreement> {
        let Response::Problems(others) = response else { return Vec::new() };
        let agreement = |subject: &ServerId| {
            let seeing = others.iter().filter(|(_, problems)| problems.contains(&(code, subject.clone())));
            let nodes = seeing.map(|(node, _)| *node).chain([self.view.node]);
            Agreement {
                code,
                subject: subject.clone(),
                nodes: nodes.filter(|node| self.state.voters.contains_key(node)).collect(),
            }
        };
        self.servers_with_problem(code)
            .map(agreement)
            .filter(|agreed| agreed.nodes.len() >= majority(self.state.voters.len()))
            .collect()
    }

    /// Returns an automatic operation. A server that fails in it does not hold the others back.
    pub fn repair(&self, (plan, description): (Plan, String), agreed: Vec<Agreement>) -> StartOperation {
        StartOperation { each: true, agreed, ..plan.into_operation(self.cluster, description) }
    }

    /// Returns the task that starts an automatic operation of these jobs.
    pub(crate) fn repair_with(&self, jobs: Vec<Job>, description: String, agreed: Vec<Agreement>) -> Task {
        let plan = Plan { stages: vec![jobs], ..Plan::default() };
        self.repair((plan, description), agreed).into()
    }

    /// Returns the task that runs one action on a member, outside any operation.
    pub fn run(&self, member: &Member, action: Action, then: AfterStep) -> Task {
        let (cluster, server) = (self.cluster.id.clone(), member.server.clone());
        let authorization = match self.is_primary(&server) {
            true => Authorization::Primary(cluster, server),
            false => Authorization::Replica(cluster, server),
        };
        Task::Run {
            warrant: authorization,
            step: Step::new(member.target(), action),
            timeout_ms: STEP_TIMEOUT_MS,
            then,
        }
    }

    /// Returns a value for `Finding::version` that changes when the primary changes, or when a member becomes
    /// reachable or unreachable or restarts. A failed repair is then retried at once.
    pub(crate) fn reachability_version(&self) -> String {
        let run = |observation: &Observation| observation.boot.map(|boot| boot.started_at_s);
        let runs: Vec<_> = self
            .view
            .responding_observations()
            .map(|(server, observation)| (server, run(observation)))
            .collect();
        format!("{} {runs:?}", self.cluster.epoch)
    }
}

impl From<StartOperation> for Task {
    fn from(start: StartOperation) -> Self {
        Self::Propose(Change::StartOperation(Box::new(start)))
    }
}

/// Returns a job that runs the command on a server and is never rolled back.
pub(super) fn job(server: &ServerId, command: ServerCommand) -> Job {
    Job { server: server.clone(), kind: JobKind::Tend { command, back: None } }
}
