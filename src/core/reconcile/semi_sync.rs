//! Keeps the semi-sync settings in line with the desired state.

use super::{
    context::{Context, job},
    intent::{AfterStep, Task},
    rules::Finding,
};
use crate::mutant::{Mutant, is_injected};
use crate::{
    plan::{
        acker_placement,
        ackers::{Choice, Occasion, Replica, View},
        arrange::acks::enough::{self, ConnectedReplicas},
    },
    replicated::{Change, Job},
    step::{Action, ServerCommand},
    structure::{
        Durability, Member,
        desired::{self, Desired, SemiSyncGoal},
    },
};
use quorate_model::{
    facts::{SemiSync, ServerFacts, is_same_start},
    gtid::GtidSet,
    policy::Ackers,
    server::ServerId,
};

/// Returns whether the source side of semi-sync was already enabled when the leader first read the server
/// after its last start.
fn started_with_source_side(cx: &Context<'_>, server: &ServerId) -> bool {
    cx.observation(server).and_then(|observation| observation.boot).is_some_and(|boot| boot.semi_sync_source)
}

/// Returns whether the replica side of semi-sync has been enabled at some time since the server's last start;
/// `None` if that start is not known.
fn has_had_replica_side(cx: &Context<'_>, server: &ServerId) -> Option<bool> {
    let boot = cx.observation(server)?.boot?;
    Some(boot.semi_sync_replica || cx.history.acknowledging_runs.get(server) == Some(&boot.started_at_s))
}

/// Finds settings that were made by hand and that add protection, or that the cluster was discovered with.
/// They become the desired state. Anything that weakens protection is left to the rules that repair it.
pub(super) fn adopt(cx: &Context<'_>) -> Vec<Finding> {
    let (Some(before), Some((primary, facts))) = (cx.desired(), cx.primary()) else { return Vec::new() };
    let (mut after, mut why) = (before.clone(), Vec::new());
    let observed = SemiSyncGoal::observed(&facts.semi_sync);
    let is_adopted = match before.semi_sync {
        SemiSyncGoal::Unset | SemiSyncGoal::BestEffort { .. } => true,
        SemiSyncGoal::Off => !started_with_source_side(cx, &primary.server),
        SemiSyncGoal::On { .. } => false,
    };
    if is_adopted && observed.acks().is_some() && observed != before.semi_sync {
        after.semi_sync = observed;
        why.push(format!(
            "semi-sync is {observed} on {}; Quorate maintains this setting from now on",
            primary.address
        ));
    }
    if after.semi_sync.acks().is_some() {
        adopt_ackers(cx, &mut after);
    }
    if let (None, Some(other)) = (&before.pair, cx.cluster.co_primary()) {
        // While an operator reverses the two roles, the record alone looks like a pair.
        let channel = facts.channel_from(&other.identity, &other.address, "");
        let back = cx
            .fresh
            .get(&other.server)
            .and_then(|it| it.channel_from(&primary.identity, &primary.address, ""));
        let is_pair =
            facts.writable() && channel.is_some_and(|channel| channel.replicates()) && back.is_some();
        after.pair = is_pair.then(|| [primary.server.clone(), other.server.clone()]);
    }
    if before.pair.is_some() && before.partner_of(&primary.server).is_none() {
        after.pair = None;
        why.push(format!(
            "the co-primary pair has ended, because the primary {} is not part of it",
            primary.address
        ));
    }
    if after == *before {
        return Vec::new();
    }
    let (cluster, version) = (cx.cluster.id.clone(), after.clone());
    let change = Change::SetDesired {
        cluster,
        before: Box::new(before.clone()),
        after: Box::new(after),
        why: why.join("; "),
    };
    vec![Finding::new(Task::Propose(change)).version(version)]
}

/// Updates the desired replica-side settings from what the members have enabled.
fn adopt_ackers(cx: &Context<'_>, desired: &mut Desired) {
    let policy = cx.policy.semi_sync_ackers;
    for (member, facts) in cx.members() {
        let (server, is_enabled) = (&member.server, facts.semi_sync.replica_enabled == Some(true));
        // The primary is listed too, so that it acknowledges if it becomes a replica.
        if is_enabled || cx.is_primary(server) && desired.lists_primaries(policy) {
            desired.ackers.entry(server.clone()).or_insert(true);
        }
        if policy == Ackers::AsTheyAre
            && !desired.across_datacenters
            && has_had_replica_side(cx, server) == Some(true)
            && !is_enabled
            && desired.ackers.get(server) == Some(&true)
        {
            // It was switched off by hand, which this policy accepts.
            desired.ackers.remove(server);
        }
    }
}

/// Finds a primary whose source side of semi-sync differs from the desired state.
pub(super) fn source_side(cx: &Context<'_>) -> Vec<Finding> {
    if is_injected(Mutant::SemiSyncNotRestored) {
        return Vec::new();
    }
    let (Some(desired), Some((primary, facts))) = (cx.desired(), cx.primary()) else { return Vec::new() };
    let goal = desired.semi_sync;
    if goal.is_met_by(&facts.semi_sync) {
        return Vec::new();
    }
    let command = match goal {
        SemiSyncGoal::On { acks } => ServerCommand::WaitForAcks { acks },
        SemiSyncGoal::BestEffort { acks, timeout_ms } => {
            ServerCommand::WaitForAcksBestEffort { acks, timeout_ms }
        }
        SemiSyncGoal::Off if started_with_source_side(cx, &primary.server) => {
            ServerCommand::WaitForAcks { acks: 0 }
        }
        SemiSyncGoal::Off | SemiSyncGoal::Unset => return Vec::new(),
    };
    // A protected primary that restarted read-only gets its settings back before it accepts a write.
    // Otherwise the settings return only when that makes no commit hang.
    let is_still_protected =
        !facts.writable() && matches!(cx.cluster.durability, Durability::SemiSync { .. });
    if !(cx.may_repair() || is_still_protected && goal.acks().is_some()) {
        return Vec::new();
    }
    let topology = cx.topology();
    let connected = ConnectedReplicas::collect(cx.state, &topology).acknowledging.into_iter();
    let ready = connected.filter(|replica| {
        cx.fresh.contains_key(&replica.member.server) && enough::is_dependable(cx.state, &topology, replica)
    });
    if !is_still_protected && ready.count() < goal.acks().unwrap_or(0) as usize {
        return Vec::new();
    }
    let description = format!("set semi-sync on {} back to {goal}", primary.address);
    vec![
        Finding::new(cx.repair_with(vec![job(&primary.server, command)], description, Vec::new()))
            .version(cx.reachability_version()),
    ]
}

/// Returns whether a replica that should acknowledge is left off while the others suffice. As a recorded acker it
/// would block a failover: a drained one once it is shut down, and a restarted one until it has caught up.
pub(super) fn is_held_back(cx: &Context<'_>, server: &ServerId) -> bool {
    let started_at_s = cx.fresh.get(server).and_then(|facts| facts.started_at_s);
    let has_caught_up =
        cx.view.watermarks.get(server).zip(started_at_s).is_some_and(|(watermark, started)| {
            watermark.caught_up.iter().any(|caught_up| is_same_start(*caught_up, started))
        });
    let is_protected = matches!(cx.cluster.durability, Durability::SemiSync { .. });
    is_protected && !has_caught_up || acker_placement::is_drained(cx.state, cx.cluster, server)
}

/// Returns whether a replica is left off while the others suffice, because no failover could use its copy of a commit.
pub(super) fn is_useless(cx: &Context<'_>, server: &ServerId, acks: usize) -> bool {
    let view = view(cx, acks);
    view.replicas.iter().any(|replica| replica.server() == server && view.is_useless(replica))
}

/// Returns the connected replicas that have fresh facts, with what the leader remembers of them.
fn view<'a>(cx: &'a Context<'_>, acks: usize) -> View<'a> {
    let mut view = enough::view(cx.state, &cx.topology());
    view.replicas.retain(|replica| cx.fresh.contains_key(replica.server()));
    let is_stuck =
        |replica: &Replica<'_>| cx.history.stuck_appliers.contains(replica.server(), cx.view.now_ms);
    let applies = |replica: &Replica<'_>| {
        cx.fresh[replica.server()]
            .channels
            .iter()
            .all(|channel| channel.applier_running && channel.delay_s == 0)
    };
    let has_better =
        view.ackers().filter(|it| !it.is_dead_end && !is_stuck(it) && applies(it)).count() >= acks;
    for replica in &mut view.replicas {
        replica.is_dead_end |= has_better && is_stuck(replica);
        replica.is_held_back = is_held_back(cx, replica.server());
        replica.has_had_replica_side = has_had_replica_side(cx, replica.server());
    }
    view
}

/// Finds replicas that should acknowledge and do not, or the reverse. The number of ackers that a primary
/// lacks because of a failure is repaired by another rule, with the agreement of a majority.
pub(super) fn replica_side(cx: &Context<'_>) -> Vec<Finding> {
    let (Some(desired), Some((_, primary_facts))) = (cx.desired(), cx.primary()) else { return Vec::new() };
    let Some(acks) = desired.semi_sync.acks().map(|acks| acks as usize) else { return Vec::new() };
    let (source, may_repair) = (&primary_facts.semi_sync, cx.may_repair());
    let (is_waiting, is_goal_met) =
        (source.source_enabled == Some(true), desired.semi_sync.is_met_by(source));
    switch_replica_side(
        cx,
        &view(cx, acks).choose(Occasion::Steady { acks, may_repair, is_waiting, is_goal_met }),
    )
}

/// Finds drained replicas that acknowledge although the others suffice, as after commits have needed them for a
/// while. They would block a failover once their hosts are switched off.
pub(super) fn drained_ackers(cx: &Context<'_>) -> Vec<Finding> {
    let Some(acks) = cx.desired().and_then(|desired| desired.semi_sync.acks()) else { return Vec::new() };
    let is_drained = |server: &&ServerId| acker_placement::is_drained(cx.state, cx.cluster, server);
    if cx.primary().is_none() || !cx.cluster.durability.ackers().iter().any(|server| is_drained(&server)) {
        return Vec::new();
    }
    let servers: Vec<ServerId> = cx.cluster.members.keys().filter(is_drained).cloned().collect();
    switch_replica_side(
        cx,
        &view(cx, acks as usize).choose(Occasion::Drained { servers: &servers, acks: acks as usize }),
    )
}

/// Returns the finding that carries out a choice of ackers, unless that changes nothing.
fn switch_replica_side(cx: &Context<'_>, choice: &Choice<'_>) -> Vec<Finding> {
    let (replicas, enable) = match (&choice.enable[..], &choice.disable[..]) {
        ([], []) => return Vec::new(),
        ([], disable) => (disable, false),
        (enable, _) => (enable, true),
    };
    let names: Vec<String> = replicas.iter().map(|replica| replica.member.address.to_string()).collect();
    let verb = if enable { "enable" } else { "disable" };
    let description =
        format!("{verb} the replica side of semi-sync on {} to match the desired state", names.join(", "));
    let jobs: Vec<Job> = replicas.iter().map(|replica| replica.job(enable)).collect();
    let mut task = cx.repair_with(jobs, description, Vec::new());
    if let (false, Task::Propose(Change::StartOperation(start))) = (enable, &mut task) {
        // No other operation may take the remaining ackers away at the same time.
        start.through = choice.kept.iter().map(|replica| replica.server().clone()).collect();
    }
    vec![Finding::new(task).version((cx.reachability_version(), names))]
}

/// Finds read-only replicas whose own source side makes the applier wait for acknowledgements that no server
/// gives. A writable replica is fenced first, which releases its applier too.
pub(super) fn source_side_on_replica(cx: &Context<'_>) -> Vec<Finding> {
    if !cx.view.is_settled() || cx.cluster.primary.is_none() {
        return Vec::new();
    }
    let applies = |(member, facts): &(&Member, &ServerFacts)| {
        !cx.is_primary(&member.server)
            && facts.read_only
            && !facts.channels.is_empty()
            && desired::waits_without_ackers(&without_unreachable_ackers(cx, member, facts))
    };
    let finding = |(member, _): (&Member, _)| {
        let task = cx.run(member, Action::Tend(ServerCommand::DisableSourceSide), AfterStep::Refresh);
        Finding::new(task).about(&member.address).version(cx.reachability_version())
    };
    cx.members().filter(applies).map(finding).collect()
}

/// Returns a source's semi-sync facts without its unreachable replicas. A frozen replica stays connected, and
/// acknowledges nothing.
fn without_unreachable_ackers(cx: &Context<'_>, source: &Member, facts: &ServerFacts) -> SemiSync {
    let is_unreachable = |member: &&Member| {
        member.source.as_ref() == Some(&source.server) && cx.history.unreachable.contains(&member.server)
    };
    let unreachable = cx.cluster.members.values().filter(is_unreachable).count() as u32;
    let source_clients = facts.semi_sync.source_clients.map(|clients| clients.saturating_sub(unreachable));
    SemiSync { source_clients, ..facts.semi_sync.clone() }
}

/// Returns whether a MariaDB primary may be losing its replicas' acknowledgements, because none has connected around the start of
/// the wait. A release would count as a commit without an acknowledgement, and forbid the failover if the link is cut. The
/// restart of the receivers shows that first.
fn may_be_cut_off(cx: &Context<'_>, primary: &Member) -> bool {
    const CONNECTED_BEFORE_MS: u64 = 1_500;
    const RESTARTED_WITHIN_MS: u64 = 8_000;
    let times = cx
        .observation(&primary.server)
        .and_then(|seen| seen.ack_wait_since_ms.zip(seen.replica_connected_ms));
    times.is_some_and(|(since_ms, connected_ms)| {
        connected_ms + CONNECTED_BEFORE_MS < since_ms && cx.view.now_ms < since_ms + RESTARTED_WITHIN_MS
    })
}

/// Finds commits that wait although enough replicas acknowledge. A replica that received them before it began
/// to acknowledge never confirms them, and they would wait until the application commits again.
pub(super) fn waiting_commits(cx: &Context<'_>) -> Vec<Finding> {
    let Some((primary, facts)) = cx.primary() else {
        return Vec::new();
    };
    let semi = &facts.semi_sync;
    let acks = semi.source_wait_for.unwrap_or(1);
    if semi.source_waiting.unwrap_or(0) == 0
        || semi.source_clients < Some(acks)
        || may_be_cut_off(cx, primary)
    {
        return Vec::new();
    }
    let (topology, position) = (cx.topology(), facts.executed.position());
    let connected = ConnectedReplicas::collect(cx.state, &topology).acknowledging.into_iter();
    let recorded = connected.filter(|replica| {
        !matches!(cx.cluster.durability, Durability::SemiSync { .. })
            || cx.cluster.durability.ackers().contains(&replica.member.server)
    });
    let held = recorded
        .filter_map(|replica| cx.fresh.get(&replica.member.server))
        .map(|facts| facts.executed_or_received());
    let held: Vec<GtidSet> = held.filter(|held| held.contains(&position)).collect();
    if held.len() < acks as usize {
        return Vec::new();
    }
    let task = cx.run(
        primary,
        Action::Tend(ServerCommand::ReleaseCommits { held: position.clone() }),
        AfterStep::Nothing,
    );
    // The waiting time starts over whenever a commit completes.
    vec![Finding::new(task).version(position.to_string())]
}
