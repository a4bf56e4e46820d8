//! Makes sure that no plan leaves a semi-sync primary with fewer acknowledging replicas (ackers) than its
//! commits wait for.

use std::collections::BTreeSet;

use crate::{
    core::{
        plan::arrange::{ClusterTopology, Plan, TopologyEntry},
        refusal::Refusal,
        replicated::{Job, JobKind, State},
        step::ServerCommand,
        structure::{Durability, MemberState, desired::SemiSyncGoal},
    },
    model::{
        facts::{Receiver, SemiSync},
        policy::Ackers,
        server::ServerId,
    },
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
    /// changing is left out.
    pub fn collect(state: &State, topology: &'b ClusterTopology<'a>) -> Self {
        let is_connected = |replica: &&TopologyEntry<'_>| {
            let server = &replica.member.server;
            replica.member.state == MemberState::Normal
                && !replica.member.is_binlog_server()
                && !topology.in_work.contains(server)
                && state.rejoin_task_of(server).is_none()
                && replica.facts.is_some_and(|facts| facts.semi_sync.replica_enabled.is_some())
                && replica.cluster_channel().is_some_and(|channel| channel.receiver == Receiver::Running)
        };
        let direct = topology.cluster.primary.iter().flat_map(|primary| topology.replicas_of(primary));
        let mut all: Vec<&TopologyEntry<'_>> = direct.filter(is_connected).collect();
        all.sort_by_key(|replica| {
            let server = &replica.member.server;
            let is_switched_off = topology.cluster.desired.ackers.get(server) == Some(&false);
            (
                state.downtimes.contains_key(server),
                is_switched_off,
                state.rule_of(server),
                &replica.member.address,
            )
        });
        let acknowledges =
            |replica: &&TopologyEntry<'_>| replica.facts.is_some_and(|facts| is_in_effect(&facts.semi_sync));
        let (acknowledging, silent) = all.into_iter().partition(acknowledges);
        Self { acknowledging, silent }
    }
}

/// Returns whether commits can count on a connected replica: it is not in downtime, and not far behind in
/// receiving.
pub fn is_dependable(state: &State, topology: &ClusterTopology<'_>, replica: &TopologyEntry<'_>) -> bool {
    let backlog = replica
        .facts
        .zip(topology.primary())
        .map(|(own, primary)| own.executed_or_received().count_missing(&primary.executed.position()));
    !state.downtimes.contains_key(&replica.member.server)
        && backlog.is_none_or(|count| count <= RECEIVE_BACKLOG_MAX)
}

/// Returns the job that switches a replica's acknowledgements on or off.
pub fn acknowledge(replica: &TopologyEntry<'_>, on: bool) -> Job {
    let chore = ServerCommand::Acknowledge { channel: replica.member.channel.clone(), on };
    Job { server: replica.member.server.clone(), deed: JobKind::Tend { chore, back: None } }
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
            && matches!(later.deed, JobKind::Tend { chore: ServerCommand::Replicate { on: true, .. }, .. })
    };
    match &job.deed {
        JobKind::Follow { .. } | JobKind::Leave { .. } => true,
        JobKind::Tend { chore: ServerCommand::Replicate { on: false, .. }, .. } => {
            !plan.stages.iter().flatten().any(starts_again)
        }
        JobKind::Tend { chore, .. } => {
            matches!(
                chore,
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
    let dependable = connected.into_iter().filter(|replica| is_dependable(state, topology, replica));
    let mut left: BTreeSet<&ServerId> = dependable.map(|replica| &replica.member.server).collect();
    let mut counts = Vec::new();
    for stage in &plan.stages {
        let leaving: Vec<&ServerId> =
            stage.iter().filter(|job| stops_acknowledging(job, plan)).map(|job| &job.server).collect();
        left.retain(|server| !leaving.contains(server));
        counts.extend(leaving.into_iter().any(acknowledges).then_some(left.len()));
        let arriving = stage.iter().filter(|job| job.source() == Some(primary)).map(|job| &job.server);
        left.extend(
            arriving.filter(|server| topology.acknowledges(server) && !state.downtimes.contains_key(*server)),
        );
    }
    // A drained server keeps acknowledging, but the operator is about to shut it down.
    left.retain(|server| !drained.contains(server));
    counts
        .extend(drained.iter().any(|server| server == primary || acknowledges(server)).then_some(left.len()));
    counts.into_iter().min()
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
    // Draining the primary promotes one of the replicas.
    let promoted = usize::from(drained.contains(&primary.server));
    let missing = (acks + promoted).saturating_sub(left);
    if missing == 0 {
        return Ok(());
    }
    let jobs = || plan.stages.iter().flatten();
    // No job may be inserted before a `RebuildWithout` job (a GTID reset), because such an operation is
    // recognised by its first job.
    let may_enlist = state.policy_of(&topology.cluster.id).semi_sync_ackers != Ackers::AsTheyAre
        && !jobs()
            .any(|job| matches!(job.deed, JobKind::Tend { chore: ServerCommand::RebuildWithout { .. }, .. }));
    let is_spare = |replica: &&TopologyEntry<'_>| {
        let server = &replica.member.server;
        may_enlist
            && is_dependable(state, topology, replica)
            && replica.member.channels <= 1
            && topology.cluster.desired.ackers.get(server) != Some(&false)
            && !drained.contains(server)
            && jobs().all(|job| job.server != *server)
    };
    let spare = ConnectedReplicas::collect(state, topology).silent.into_iter().filter(is_spare);
    let enlisted: Vec<Job> = spare.take(missing).map(|replica| acknowledge(replica, true)).collect();
    if enlisted.len() == missing {
        plan.through.retain(|server| enlisted.iter().all(|job| job.server != *server));
        plan.stages.insert(0, enlisted);
        return Ok(());
    }
    let (left, name) = ((left + enlisted.len()).saturating_sub(promoted), topology.cluster.name());
    let why = format!(
        "commits on {} wait for {acks} acknowledgements, and {left} servers would be left to \
         acknowledge them. Bring another replica back first, or change the setting: quorate semi-sync \
         {}",
        primary.address,
        if left == 0 { format!("off {name}") } else { format!("on {name} --acks {left}") }
    );
    Err(match drained.is_empty() {
        true => Refusal::CannotFollow { each: vec![why] },
        false => Refusal::DrainLeavesTooFewAckers { why },
    })
}

/// Checks a plan that makes commits wait for `acks` replicas. If that is more than now, at least `acks`
/// replicas must be ready to acknowledge. They are added to `plan.through`, so that no other operation takes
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
    if acks <= current_acks {
        return Ok(());
    }
    let is_ready = |replica: &&TopologyEntry<'_>| {
        replica.member.state == MemberState::Normal
            && !replica.member.is_binlog_server()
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

/// Adds the jobs that let servers which return from a drain acknowledge again, so that the next server can be
/// drained right away.
pub fn restore(state: &State, topology: &ClusterTopology<'_>, plan: &mut Plan, returning: &[ServerId]) {
    let desired = &topology.cluster.desired;
    let is_exact = state.policy_of(&topology.cluster.id).semi_sync_ackers == Ackers::Exact;
    if is_exact || desired.semi_sync.acks().is_none() {
        return;
    }
    let is_due = |server: &ServerId| returning.contains(server) && desired.ackers.get(server) == Some(&true);
    let silent = ConnectedReplicas::collect(state, topology)
        .silent
        .into_iter()
        .filter(|replica| is_due(&replica.member.server));
    let jobs: Vec<Job> = silent.map(|replica| acknowledge(replica, true)).collect();
    if !jobs.is_empty() {
        plan.stages.insert(0, jobs);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        core::{
            plan::arrange::{
                MoveRequest, ServerRequest,
                change_request::{self, ChangeRequest, ClusterReading},
            },
            samples::{self, id},
            structure::Suspension,
        },
        model::{facts::ServerFacts, server::Flavor},
    };

    type Facts = BTreeMap<ServerId, ServerFacts>;

    /// Plans on a cluster whose commits wait for two of the three replicas 2, 3 and 4. Returns the first
    /// stage or the refusal, as text.
    fn plan_as_text(request: &ChangeRequest, change: fn(&mut State, &mut Facts)) -> String {
        let mut cluster = samples::cluster(Flavor::MySql, 4);
        cluster.desired.semi_sync = SemiSyncGoal::On { acks: 2 };
        cluster.desired.ackers = (2..=4).map(|n| (id(n), true)).collect();
        let mut facts: Facts = (1..=4).map(|n| (id(n), samples::facts(Flavor::MySql, n))).collect();
        facts.values_mut().for_each(|facts| facts.semi_sync.replica_enabled = Some(true));
        let mut reading = ClusterReading::begin(&cluster);
        let mut state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..State::default() };
        change(&mut state, &mut facts);
        reading.facts = facts;
        match change_request::start(&state, &reading, request) {
            Ok((start, _)) => format!("planned {:?}", start.stages.first()),
            Err(refusal) => refusal.to_string(),
        }
    }

    fn facts_of_server_4(facts: &mut Facts) -> &mut ServerFacts {
        facts.get_mut(&id(4)).unwrap()
    }

    fn requests_that_remove_an_acker() -> [ChangeRequest; 5] {
        [
            ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(3)] }),
            ChangeRequest::Edges(MoveRequest::Below { servers: vec![id(3)], target: id(2) }),
            ChangeRequest::Detach(vec![id(3)]),
            ChangeRequest::Tend(id(3), ServerRequest::Stop),
            ChangeRequest::Tend(id(3), ServerRequest::Acknowledge(false)),
        ]
    }

    #[test]
    fn no_command_counts_on_a_replica_that_is_down_stopped_drained_or_far_behind() {
        let cases: [fn(&mut State, &mut Facts); 4] = [
            |_, facts| drop(facts.remove(&id(4))),
            |_, facts| facts_of_server_4(facts).channels[0].receiver = Receiver::Stopped,
            |state, _| {
                drop(
                    state
                        .downtimes
                        .insert(id(4), Suspension { by: "t".into(), why: "t".into(), until_ms: 9 }),
                )
            },
            |_, facts| {
                let all = samples::set("00000000-0000-0000-0000-000000000001:1-50000");
                (1..=3).for_each(|n| facts.get_mut(&id(n)).unwrap().executed = all.clone());
            },
        ];
        assert!(plan_as_text(&ChangeRequest::SemiSync(3), |_, _| {}).starts_with("planned"));
        for (n, change) in cases.into_iter().enumerate() {
            let result = plan_as_text(&ChangeRequest::SemiSync(3), change);
            assert!(result.contains("would wait for 3 acknowledgements"), "{n}: {result}");
        }
        for request in requests_that_remove_an_acker() {
            assert!(plan_as_text(&request, |_, _| {}).starts_with("planned"), "{request:?}");
            for (n, change) in cases.into_iter().enumerate() {
                let result = plan_as_text(&request, change);
                assert!(
                    result.contains("2 acknowledgements, and 1 servers would be left"),
                    "{request:?} {n}: {result}"
                );
            }
        }
    }

    #[test]
    fn a_spare_replica_is_switched_on_first_unless_policy_forbids_it() {
        for request in requests_that_remove_an_acker() {
            let result = plan_as_text(&request, |_, facts| {
                facts_of_server_4(facts).semi_sync.replica_enabled = Some(false)
            });
            assert!(result.contains(&id(4).0) && result.contains("on: true"), "{request:?}: {result}");
            let result = plan_as_text(&request, |state, facts| {
                state.policy.semi_sync_ackers = Ackers::AsTheyAre;
                facts_of_server_4(facts).semi_sync.replica_enabled = Some(false);
            });
            assert!(result.contains("would be left"), "{request:?}: {result}");
        }
    }

    #[test]
    fn draining_the_primary_needs_one_more_replica_for_the_promotion() {
        let request = ChangeRequest::Edges(MoveRequest::Drain { servers: vec![id(1)] });
        assert!(!plan_as_text(&request, |_, _| {}).contains("would be left"));
        assert!(
            plan_as_text(&request, |_, facts| drop(facts.remove(&id(4)))).contains("1 servers would be left")
        );
    }

    #[test]
    fn a_returning_server_acknowledges_again() {
        let request = ChangeRequest::Edges(MoveRequest::Return { servers: vec![id(4)] });
        assert_eq!(plan_as_text(&request, |_, _| {}), "planned None");
        assert!(
            plan_as_text(&request, |_, facts| facts_of_server_4(facts).semi_sync.replica_enabled =
                Some(false))
            .contains("on: true")
        );
    }
}
