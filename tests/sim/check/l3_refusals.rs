//! Liveness check L3: a refusal is reported within two seconds. An operator gets a response, and if a majority
//! of verdicts calls for a failover that does not start, the log records why.
//!
//! This is checked only while the group is stable: no network fault is active, every voter runs, and the
//! leader is unchanged. A delay caused by a partition or a stalled node is not a refusal.

use quorate_core::{
    analysis::{Class, Finding, PrimaryEvidence, Verdict},
    replicated::{Change, EventKind},
    structure::Cluster,
};

use super::Check;
use crate::{fleet::Process, raft::EntryPayload, trace::Event, world::World};

/// Time limit for reporting a refusal.
const REFUSAL_LIMIT_MS: u64 = 2_000;
/// How long the plan of a procedure waits for newer probes before it refuses.
const PLAN_WAIT_MS: u64 = 3_000;

#[derive(Default)]
pub struct Refusals {
    /// The leader, and since when the group has been stable.
    stable: Option<(u64, u64)>,
    /// Since when a stable majority has called for a failover of a primary that is down or shutting down.
    failover_due_since: Option<u64>,
    /// Whether this failure has led to a recovery or a logged refusal. It is reset when the primary is back,
    /// a node reports it healthy, and no majority disagrees. A stale verdict from a node that was stalled
    /// does not reset it.
    handled: bool,
}

impl Check for Refusals {
    fn id(&self) -> &'static str {
        "L3 refusals are reported in time"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        self.update_stability(at, event, world);
        let failure_over = is_healthy_verdict(event)
            && !is_primary_down(world)
            && !is_majority(world, reports_primary_failure);
        self.handled = is_start_or_refusal(event) || (self.handled && !failure_over);
        if let Event::OperatorResponse { request, after_ms, refused: true, what, .. } = event
            && *after_ms > REFUSAL_LIMIT_MS + if what.starts_with("Procedure") { PLAN_WAIT_MS } else { 0 }
            && self.stable.is_some_and(|(_, since)| at - since >= *after_ms)
        {
            return Err(format!("{request} was refused only after {after_ms} ms: {what}"));
        }
        if !is_primary_down(world) || self.handled || self.stable.is_none() || !is_failover_due(world) {
            self.failover_due_since = None;
            return Ok(());
        }
        let waited_ms = at - *self.failover_due_since.get_or_insert(at);
        if waited_ms <= REFUSAL_LIMIT_MS {
            return Ok(());
        }
        self.handled = true;
        Err(format!(
            "a majority has called for a failover for {waited_ms} ms, but none started and no reason was logged"
        ))
    }
}

impl Refusals {
    fn update_stability(&mut self, at: u64, event: &Event, world: &World) {
        // A partition may have started and ended since the previous event.
        if matches!(event, Event::Fault { .. } | Event::FaultOver { .. }) {
            (self.stable, self.failover_due_since) = (None, None);
        }
        let runs = world.group.state.voters.keys().all(|node| world.runs(*node));
        let leader = world.leader().filter(|_| runs && world.net.is_healthy());
        self.stable = match (leader, self.stable) {
            (Some(leader), Some((same, since))) if leader == same => Some((same, since)),
            (leader, _) => leader.map(|leader| (leader, at)),
        };
    }
}

/// Returns whether the event commits a verdict that the primary is healthy.
fn is_healthy_verdict(event: &Event) -> bool {
    let Event::Committed { entry, .. } = event else { return false };
    let EntryPayload::Command(command) = &entry.payload else { return false };
    matches!(&command.change, Change::ReportVerdict { verdict } if verdict.finding == Finding::Healthy)
}

/// Returns whether the event commits a recovery start (even a rejected one) or a refusal.
fn is_start_or_refusal(event: &Event) -> bool {
    let Event::Committed { entry, .. } = event else { return false };
    let EntryPayload::Command(command) = &entry.payload else { return false };
    matches!(
        command.change,
        Change::StartRecovery(_)
            | Change::Note { kind: EventKind::RecoveryRefused, .. }
            | Change::NoteAbout { kind: EventKind::RecoveryRefused, .. }
    )
}

/// Returns whether the primary is down or shutting down. Nodes notice a shutdown and may log a refusal before
/// the process exits.
fn is_primary_down(world: &World) -> bool {
    let gone = |no| matches!(world.fleet.server(no).process, Process::Down | Process::Leaving(_));
    world.primary().is_some_and(gone)
}

/// Returns whether the log has conclusive failure verdicts from a majority, no verdict holds them up, and no
/// recovery is running.
fn is_failover_due(world: &World) -> bool {
    let idle = world.group.state.clusters.values().any(|cluster| cluster.active_recovery.is_none());
    let doubted = voter_verdicts(world).iter().any(|verdict| contradicts_failure(verdict))
        && !is_majority(world, is_hard);
    idle && is_majority(world, calls_for_failover) && !doubted
}

/// Returns whether the verdict calls for a failover with hard evidence (such as a refused connection, as
/// opposed to a timeout). Contradicting verdicts of other nodes cannot delay such a failover.
fn is_hard(verdict: &Verdict, cluster: &Cluster) -> bool {
    calls_for_failover(verdict, cluster) && verdict.failure().is_some_and(|(_, _, evidence)| evidence.hard)
}

/// Returns whether the verdict contradicts a failure: the node reaches the primary, or cannot connect but
/// knows a replica that still receives from it. Such a verdict delays a failover that rests on timeouts until
/// the replica's next heartbeat is overdue. That delay is not a refusal.
fn contradicts_failure(verdict: &Verdict) -> bool {
    match &verdict.finding {
        Finding::Healthy => true,
        Finding::Failure { class: Class::None, evidence, .. } => {
            !(evidence.urgent_round_done && matches!(evidence.primary, PrimaryEvidence::Silent { .. }))
        }
        _ => false,
    }
}

/// Returns whether a majority of the voters' verdicts satisfies `predicate`.
fn is_majority(world: &World, predicate: fn(&Verdict, &Cluster) -> bool) -> bool {
    let state = &world.group.state;
    let Some(cluster) = state.clusters.values().next() else { return false };
    let number = voter_verdicts(world).iter().filter(|verdict| predicate(verdict, cluster)).count();
    number > state.voters.len() / 2
}

/// Returns the voters' verdicts on the cluster.
fn voter_verdicts(world: &World) -> Vec<&Verdict> {
    let state = &world.group.state;
    let verdicts = state.clusters.keys().next().and_then(|cluster| state.verdicts.get(cluster));
    let verdict_of = |(node, incarnation): (&u64, &String)| {
        verdicts?.get(node).filter(|verdict| &verdict.incarnation == incarnation)
    };
    state.voters.iter().filter_map(verdict_of).collect()
}

/// Returns whether the verdict reports a failure of the current primary.
fn reports_primary_failure(verdict: &Verdict, cluster: &Cluster) -> bool {
    let about = verdict.epoch == cluster.epoch && Some(&verdict.subject) == cluster.primary.as_ref();
    about && verdict.failure().is_some_and(|(class, ..)| class == Class::Primary)
}

/// Returns whether the verdict reports a failure of the primary with conclusive evidence.
fn calls_for_failover(verdict: &Verdict, cluster: &Cluster) -> bool {
    let enough =
        verdict.failure().is_some_and(|(_, _, evidence)| evidence.hard || evidence.urgent_round_done);
    reports_primary_failure(verdict, cluster) && enough
}
