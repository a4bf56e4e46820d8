//! Makes sure that no plan leaves a semi-sync primary with fewer acknowledging replicas (ackers) than its
//! commits wait for.

use std::collections::BTreeSet;

use crate::{
    plan::{
        acker_placement,
        ackers::{self, Occasion, Replica, View},
        applied::stop_would_strand,
        arrange::{ClusterTopology, Plan, TopologyEntry},
        guard::{self, Chosen, Use},
    },
    refusal::Refusal,
    replicated::{Job, JobKind, State},
    step::ServerCommand,
    structure::{Durability, desired::SemiSyncGoal},
};
use quorate_model::{
    facts::{Receiver, SemiSync},
    server::ServerId,
    text::count,
};

/// A replica that has more transactions than this still to receive would keep commits waiting while it
/// catches up.
const RECEIVE_BACKLOG_MAX: u64 = 10_000;

/// Returns whether the replica side of semi-sync is enabled and in effect. It takes effect when the IO thread
/// connects.
pub fn is_in_effect(semi: &SemiSync) -> bool {
    semi.replica_enabled == Some(true) && semi.replica_status != Some(false)
}

/// The direct replicas of the primary that are connected and have the semi-sync plugin, in order of preference.
pub struct ConnectedReplicas<'a, 'b> {
    /// The connected replicas that acknowledge.
    pub acknowledging: Vec<&'b TopologyEntry<'a>>,
    /// The connected replicas that do not acknowledge.
    pub silent: Vec<&'b TopologyEntry<'a>>,
}

impl<'a, 'b> ConnectedReplicas<'a, 'b> {
    /// Collects the connected replicas. A replica that another operation, a pending fence or a rejoin task is
    /// changing is left out, and so is one that is too close to the primary to acknowledge.
    pub fn collect(state: &State, topology: &'b ClusterTopology<'a>) -> Self {
        Self::select(state, topology, |server| !topology.is_too_close(server))
    }

    fn select(state: &State, topology: &'b ClusterTopology<'a>, include: impl Fn(&ServerId) -> bool) -> Self {
        let may_acknowledge = |replica: &TopologyEntry<'_>, chosen| {
            guard::may(state, topology.cluster, (replica.member, replica.facts), Use::Acknowledge, chosen)
                .is_ok()
        };
        let is_connected = |replica: &&TopologyEntry<'_>| {
            let server = &replica.member.server;
            include(server)
                && may_acknowledge(replica, Chosen::ByOperator)
                && !topology.in_work.contains(server)
                && state.rejoin_task_of(server).is_none()
                && replica.facts.is_some_and(|facts| facts.semi_sync.replica_enabled.is_some())
                && replica.cluster_channel().is_some_and(|channel| {
                    // Just after a failed recovery, the record does not show yet that its ackers have moved.
                    let source = topology.cluster.source_of(channel);
                    channel.receiver == Receiver::Running
                        && source
                            .is_none_or(|source| topology.cluster.primary.as_ref() == Some(&source.server))
                })
        };
        let direct = topology.cluster.primary.iter().flat_map(|primary| topology.replicas_of(primary));
        let mut all: Vec<&TopologyEntry<'_>> = direct.filter(is_connected).collect();
        all.sort_by_key(|replica| {
            let server = &replica.member.server;
            let is_switched_off = topology.cluster.desired.ackers.get(server) == Some(&false);
            (
                topology.is_dead_end(replica),
                state.downtimes.contains_key(server),
                is_switched_off,
                state.rule_of(server),
                &replica.member.address,
            )
        });
        let acknowledges =
            |replica: &&TopologyEntry<'_>| replica.facts.is_some_and(|facts| is_in_effect(&facts.semi_sync));
        let (acknowledging, mut silent): (Vec<_>, Vec<_>) = all.into_iter().partition(acknowledges);
        silent.retain(|replica| may_acknowledge(replica, Chosen::Automatically));
        Self { acknowledging, silent }
    }
}

/// Returns the connected replicas of the primary, as the planner of ackers needs them.
pub(crate) fn view<'a>(state: &'a State, topology: &ClusterTopology<'a>) -> View<'a> {
    let ConnectedReplicas { acknowledging, silent } = ConnectedReplicas::select(state, topology, |_| true);
    let all = acknowledging
        .into_iter()
        .map(|entry| (entry, true))
        .chain(silent.into_iter().filter(|entry| can_restart(entry)).map(|entry| (entry, false)));
    View {
        state,
        cluster: topology.cluster,
        replicas: all.map(|(entry, on)| replica(topology, entry, on)).collect(),
    }
}

/// Returns whether a replica's receiver can be restarted, which enabling or repointing it does.
fn can_restart(entry: &TopologyEntry<'_>) -> bool {
    entry.facts.zip(entry.cluster_channel()).is_none_or(|(facts, it)| stop_would_strand(facts, it).is_none())
}

pub(super) fn replica<'a>(
    topology: &ClusterTopology<'a>,
    entry: &TopologyEntry<'a>,
    acknowledges: bool,
) -> Replica<'a> {
    Replica {
        is_too_close: topology.is_too_close(&entry.member.server),
        is_dead_end: topology.is_dead_end(entry),
        is_behind: is_far_behind(topology, entry),
        is_stalled: topology.stalled.contains(&entry.member.server),
        ..Replica::new(entry.member, acknowledges)
    }
}

/// Returns whether commits can count on a connected replica: it is not in downtime, and not far behind in
/// receiving.
pub fn is_dependable(state: &State, topology: &ClusterTopology<'_>, replica: &TopologyEntry<'_>) -> bool {
    !state.downtimes.contains_key(&replica.member.server) && !is_far_behind(topology, replica)
}

fn is_far_behind(topology: &ClusterTopology<'_>, replica: &TopologyEntry<'_>) -> bool {
    replica.facts.zip(topology.primary()).is_some_and(|(own, primary)| {
        own.executed_or_received().count_missing(&primary.executed.position()) > RECEIVE_BACKLOG_MAX
    })
}

/// Returns the job that switches a replica's acknowledgements on or off.
pub fn acknowledge(replica: &TopologyEntry<'_>, on: bool) -> Job {
    ackers::switch(replica.member, on)
}

/// Returns how many acknowledgements commits wait for without a time limit, now or by the desired state.
fn required(topology: &ClusterTopology<'_>) -> Option<usize> {
    let strict = |goal| if let SemiSyncGoal::On { acks } = goal { Some(acks) } else { None };
    let recorded = match topology.cluster.durability {
        Durability::SemiSync { acks, .. } => Some(acks),
        _ => None,
    };
    let observed = topology.primary().and_then(|facts| strict(SemiSyncGoal::observed(&facts.semi_sync)));
    recorded.max(observed).max(strict(topology.cluster.desired.semi_sync)).map(|acks| acks as usize)
}

/// Returns whether the job's server stops acknowledging for longer than a moment.
fn stops_acknowledging(job: &Job, plan: &Plan) -> bool {
    let starts_again = |later: &Job| {
        later.server == job.server
            && matches!(later.kind, JobKind::Tend { command: ServerCommand::Replicate { on: true, .. }, .. })
    };
    match &job.kind {
        JobKind::Follow { .. } | JobKind::Leave { .. } => true,
        JobKind::Tend { command: ServerCommand::Replicate { on: false, .. }, .. } => {
            !plan.stages.iter().flatten().any(starts_again)
        }
        JobKind::Tend { command, .. } => {
            matches!(
                command,
                ServerCommand::Acknowledge { on: false, .. } | ServerCommand::RebuildWithout { .. }
            )
        }
    }
}

/// Returns the fewest dependable ackers that remain after any step that takes an acker away; `None` if no
/// step does.
fn fewest_left(
    state: &State,
    topology: &ClusterTopology<'_>,
    plan: &Plan,
    drained: &[ServerId],
) -> Option<usize> {
    let primary = topology.cluster.primary.as_ref()?;
    let connected = ConnectedReplicas::collect(state, topology).acknowledging;
    let acknowledges =
        |server: &ServerId| topology.source_of(server) == Some(primary) && topology.acknowledges(server);
    let dependable = connected.into_iter().filter(|replica| {
        is_dependable(state, topology, replica) && (can_restart(replica) || !drained.contains(primary))
    });
    let mut left: BTreeSet<&ServerId> = dependable.map(|replica| &replica.member.server).collect();
    let mut counts = Vec::new();
    for stage in &plan.stages {
        let leaving: Vec<&ServerId> =
            stage.iter().filter(|job| stops_acknowledging(job, plan)).map(|job| &job.server).collect();
        left.retain(|server| !leaving.contains(server));
        counts.extend(leaving.into_iter().any(acknowledges).then_some(left.len()));
        let arriving = stage.iter().filter(|job| job.source() == Some(primary)).map(|job| &job.server);
        left.extend(arriving.filter(|server| {
            topology.acknowledges(server)
                && !topology.is_too_close(server)
                && !state.downtimes.contains_key(*server)
        }));
    }
    // The operator is about to shut a drained server down.
    left.retain(|server| !drained.contains(server));
    counts
        .extend(drained.iter().any(|server| server == primary || acknowledges(server)).then_some(left.len()));
    counts.into_iter().min()
}

/// Returns how many replicas could acknowledge from other datacenters once the best placed one has replaced the
/// drained primary.
fn left_after_promotion(state: &State, topology: &ClusterTopology<'_>, drained: &[ServerId]) -> usize {
    let ConnectedReplicas { acknowledging, silent } = ConnectedReplicas::select(state, topology, |server| {
        !drained.contains(server) && topology.cluster.desired.ackers.get(server) != Some(&false)
    });
    let mut replicas = [acknowledging, silent].concat();
    replicas.retain(|replica| is_dependable(state, topology, replica) && can_restart(replica));
    let remote = |successor: &&TopologyEntry<'_>| {
        let others = replicas.iter().filter(|other| other.member.server != successor.member.server);
        others.filter(|other| !acker_placement::may_be_local(state, successor.member, other.member)).count()
    };
    replicas.iter().map(remote).max().unwrap_or(0)
}

/// Checks a plan. If it would leave too few ackers, other replicas are switched on first where policy allows
/// that. Otherwise the plan is refused. `drained` are the servers that the operator takes out of service.
pub fn check(
    state: &State,
    topology: &ClusterTopology<'_>,
    plan: &mut Plan,
    drained: &[ServerId],
) -> Result<(), Refusal> {
    let (Some(acks), Some(left)) = (required(topology), fewest_left(state, topology, plan, drained)) else {
        return Ok(());
    };
    let Some(primary) = topology.cluster.primary_member() else { return Ok(()) };
    // Draining the primary promotes one of the replicas. Across datacenters, that changes which ones count, and
    // the switchover enables them itself.
    let is_relocated = drained.contains(&primary.server) && topology.is_across_datacenters();
    let (left, promoted) = match is_relocated {
        true => (left_after_promotion(state, topology, drained), 0),
        false => (left, usize::from(drained.contains(&primary.server))),
    };
    let missing = (acks + promoted).saturating_sub(left);
    if missing == 0 {
        return Ok(());
    }
    let jobs = || plan.stages.iter().flatten();
    // No job may be inserted before a `RebuildWithout` job (a GTID reset), because such an operation is
    // recognised by its first job.
    let may_enlist = !is_relocated
        && !jobs().any(|job| {
            matches!(job.kind, JobKind::Tend { command: ServerCommand::RebuildWithout { .. }, .. })
        });
    let mut view = view(state, topology);
    view.replicas.retain(|replica| {
        may_enlist && !drained.contains(replica.server()) && jobs().all(|job| job.server != *replica.server())
    });
    let enlisted: Vec<Job> =
        view.choose(Occasion::Leaving { missing }).enable.iter().map(|replica| replica.job(true)).collect();
    if enlisted.len() == missing {
        plan.through.retain(|server| enlisted.iter().all(|job| job.server != *server));
        plan.stages.insert(0, enlisted);
        return Ok(());
    }
    let (left, name) = ((left + enlisted.len()).saturating_sub(promoted), topology.cluster.name());
    let why = format!(
        "commits on {} wait for {}, and {} would be left to \
         acknowledge them. Bring another replica back first, or change the setting: quorate semi-sync \
         {}",
        primary.address,
        count(acks, "acknowledgement"),
        count(left, "server"),
        match (left, topology.is_across_datacenters()) {
            (0, false) => format!("off {name}"),
            (0, true) => format!("on {name} (any replica acknowledges)"),
            (_, false) => format!("on {name} --acks {left}"),
            (_, true) => format!("on {name} --acks {left} --across-datacenters"),
        }
    );
    Err(match drained.is_empty() {
        true => Refusal::CannotFollow { each: vec![why] },
        false => Refusal::DrainLeavesTooFewAckers { why },
    })
}

/// Checks a plan that makes commits wait for `acks` replicas. If that is more than now, or local replicas no
/// longer count, at least `acks` replicas must be ready to acknowledge. They are added to `plan.through`, so that no other operation takes
/// them away meanwhile.
pub fn check_raise(
    state: &State,
    topology: &ClusterTopology<'_>,
    plan: &mut Plan,
    acks: u32,
) -> Result<(), Refusal> {
    let Some((primary, facts)) = topology.cluster.primary_member().zip(topology.primary()) else {
        return Ok(());
    };
    let current_acks =
        if let SemiSyncGoal::On { acks } = SemiSyncGoal::observed(&facts.semi_sync) { acks } else { 0 };
    let excludes_local = topology.is_across_datacenters() && !topology.cluster.desired.across_datacenters;
    if acks <= current_acks && !excludes_local {
        return Ok(());
    }
    let is_ready = |replica: &&TopologyEntry<'_>| {
        guard::in_service(replica.member).is_ok()
            && !replica.member.is_binlog_server()
            && !topology.is_too_close(&replica.member.server)
            && replica.cluster_channel().is_some_and(|channel| channel.receiver == Receiver::Running)
            && is_dependable(state, topology, replica)
    };
    let ready: Vec<&ServerId> = topology
        .replicas_of(&primary.server)
        .filter(is_ready)
        .map(|replica| &replica.member.server)
        .collect();
    if ready.len() < acks as usize {
        return Err(Refusal::Invalid(format!(
            "commits on {} would wait for {acks} acknowledgements, and only {} replicas are ready to \
             acknowledge. A replica that is stopped, in downtime or far behind does not count",
            primary.address,
            ready.len()
        )));
    }
    let is_untouched = |server: &&ServerId| plan.stages.iter().flatten().all(|job| job.server != **server);
    let kept: Vec<ServerId> = ready.into_iter().filter(is_untouched).cloned().collect();
    plan.through.extend(kept);
    Ok(())
}

/// Adds the jobs that make drained replicas stop acknowledging. They then leave the record of ackers, and no
/// longer block a failover while they are down. [`check`] must have accepted the plan.
pub(crate) fn release_drained(
    state: &State,
    topology: &ClusterTopology<'_>,
    plan: &mut Plan,
    drained: &[ServerId],
) {
    let is_released = |server: &&ServerId| {
        topology.cluster.durability.ackers().contains(server)
            && acker_placement::leaves_when_drained(state, topology.cluster, server)
    };
    let servers: Vec<ServerId> = drained.iter().filter(is_released).cloned().collect();
    let choice = view(state, topology).choose(Occasion::Drained { servers: &servers, acks: 0 });
    let jobs: Vec<Job> = choice.disable.iter().map(|replica| replica.job(false)).collect();
    if !jobs.is_empty() {
        plan.through.retain(|server| jobs.iter().all(|job| job.server != *server));
        plan.stages.push(jobs);
    }
}

/// Adds the jobs that let servers which return from a drain acknowledge again, so that the next server can be
/// drained right away.
pub fn restore(state: &State, topology: &ClusterTopology<'_>, plan: &mut Plan, returning: &[ServerId]) {
    if topology.cluster.desired.semi_sync.acks().is_none() {
        return;
    }
    let choice = view(state, topology).choose(Occasion::Returning { servers: returning });
    let jobs: Vec<Job> = choice.enable.iter().map(|replica| replica.job(true)).collect();
    if !jobs.is_empty() {
        plan.stages.insert(0, jobs);
    }
}

#[cfg(test)]
mod tests;
