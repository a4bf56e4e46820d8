//! P5: the phases of a recovery happen in order. Receivers are stopped and the fence is attempted before
//! the decision. The candidate catches up before the point of no return, and has its semi-sync replicas
//! before it becomes writable. A test write precedes the publication, which precedes repointing the other
//! replicas. In a switchover the old primary is read-only before the decision.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::{
    replicated::{Change, Phase, Recovery, RecoveryKind},
    step::{Action, Step, StepEnd, StepReport},
};
use quorate_model::facts::Receiver;
use quorate_model::{gtid::GtidSet, server::ServerId};

use super::{Check, account::applied_command};
use crate::{
    fleet::{ServerNo, Statement},
    trace::{Event, PermitInfo},
    world::World,
};

/// A set of (recovery, step name, server).
type Steps = BTreeSet<(u64, &'static str, ServerId)>;

#[derive(Default)]
pub struct Barriers {
    /// Steps that have started. Each either completes or has an unknown outcome at its deadline.
    begun: Steps,
    /// For each recovery, the newest term in which a leader began to end its predecessors' sessions.
    clearing_term: BTreeMap<u64, u64>,
    /// The times at which a node tried to open a session to a server for a step that has not started. Every
    /// step first opens its session, and gets no further if the server is unreachable. A later step, such as
    /// one of a rollback that overtakes the commit of the decision, removes only its own attempt.
    connect_attempts: BTreeMap<(u64, ServerId), Vec<u64>>,
    /// Start time of each recovery.
    started: BTreeMap<u64, u64>,
    /// By recovery: the servers that were on record as stopped by an operator when it started.
    stopped_at_start: BTreeSet<(u64, ServerId)>,
    /// Steps that were done.
    done: Steps,
    /// By recovery and server: the executed set, if the stop of the receiver found the relay log applied and no
    /// lock that blocks writes.
    drained_at_stop: BTreeMap<(u64, ServerId), GtidSet>,
    /// By recovery: the servers whose applier was found waiting for the rest of a transaction.
    incomplete: BTreeSet<(u64, ServerId)>,
    /// By recovery: the servers that were read with their receivers already stopped.
    found_stopped: BTreeSet<(u64, ServerId)>,
    /// By recovery: the servers whose last `point` began while they were ackers of the decision.
    pointed_as_acker: BTreeSet<(u64, ServerId)>,
    /// Servers that were repointed, by recovery.
    repointed: BTreeMap<u64, BTreeSet<ServerId>>,
}

impl Check for Barriers {
    fn id(&self) -> &'static str {
        "P5 barriers in order"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        match event {
            Event::Opening { node, server } => {
                self.connect_attempts.entry((*node, server.clone())).or_default().push(at);
            }
            Event::StepBegan { node, step, permit } => self.on_step_began(world, *node, step, permit),
            Event::StepEnded { step, permit, end: StepEnd::Done(report), .. } => {
                self.on_step_done(step, permit, report)
            }
            Event::Sent { node, server, permit, action, target, statements, .. } => {
                let recovery = permit.recovery.parse().ok();
                if let Some(recovery) = recovery.and_then(|id| world.group.state.recoveries.get(&id)) {
                    let sent = self.check_statements(world, recovery, *server, (*action, target), statements);
                    let context = || format!("node {node}, recovery {}, server {}", recovery.id, server.0);
                    return sent.map_err(|why| format!("{}: {why}", context()));
                }
            }
            _ => {}
        }
        let Some((_, command, id)) = applied_command(event) else { return Ok(()) };
        let change = &command.change;
        if let Change::StartRecovery(start) = change {
            let stopped = world.group.state.clusters[&start.cluster].desired.stopped.keys();
            self.stopped_at_start.extend(stopped.map(|server| (id, server.clone())));
            self.started.entry(id).or_insert(at);
        }
        let (Change::DecidePromotion { recovery, .. }
        | Change::RecordIntent { recovery }
        | Change::Publish { recovery }) = change
        else {
            return Ok(());
        };
        let Some(recovery) = world.group.state.recoveries.get(recovery) else { return Ok(()) };
        let passed = match change {
            // A node that was removed from the group fences nothing itself, and its request to the others may
            // have been lost.
            Change::DecidePromotion { .. } if !world.group.state.voters.contains_key(&command.node) => Ok(()),
            Change::DecidePromotion { .. } => self.check_decision(recovery, world),
            Change::RecordIntent { .. } => self.check_drained(recovery),
            // A candidate that needs the old primary as its acker is published read-only.
            _ if recovery.decision.as_ref().is_some_and(|decision| {
                decision.semi_sync_acks.is_some_and(|acks| decision.ackers.len() < acks as usize)
            }) =>
            {
                self.check_done_on_candidate(recovery, "enable_semi_sync_source")
            }
            _ if world.group.state.policy.verify_by_write => {
                self.check_done_on_candidate(recovery, "verify_write")
            }
            _ => Ok(()),
        };
        passed.map_err(|why| format!("{} of recovery {}: {why}", change.name(), recovery.id))
    }
}

impl Barriers {
    fn on_step_began(&mut self, world: &World, node: u64, step: &Step, permit: &PermitInfo) {
        self.connect_attempts.entry((node, step.target.server.clone())).or_default().pop();
        if let Ok(recovery) = permit.recovery.parse() {
            if step.action.name() == "kill_predecessors" {
                let term = self.clearing_term.entry(recovery).or_default();
                *term = permit.term.max(*term);
                // Each new leader must verify again that the old sessions are gone.
                self.done.remove(&(recovery, step.action.name(), step.target.server.clone()));
            }
            if step.action.name() == "point" {
                let key = (recovery, step.target.server.clone());
                match world.group.state.recoveries.get(&recovery).is_some_and(|it| is_acker(it, &key.1)) {
                    true => self.pointed_as_acker.insert(key),
                    false => self.pointed_as_acker.remove(&key),
                };
            }
            self.begun.insert((recovery, step.action.name(), step.target.server.clone()));
        }
    }

    /// Returns whether the step started on the server, or connecting to the server was attempted and failed.
    fn tried(&self, recovery: u64, step: &'static str, server: &ServerId) -> bool {
        let since = self.started.get(&recovery).copied().unwrap_or(0);
        let connect_failed = self
            .connect_attempts
            .iter()
            .any(|((_, target), times)| target == server && times.last() >= Some(&since));
        connect_failed || self.begun.contains(&(recovery, step, server.clone()))
    }

    fn on_step_done(&mut self, step: &Step, permit: &PermitInfo, report: &StepReport) {
        let Ok(recovery) = permit.recovery.parse() else { return };
        // A deposed leader's late success tells its successor nothing.
        if step.action.name() == "kill_predecessors" && self.clearing_term.get(&recovery) > Some(&permit.term)
        {
            return;
        }
        let key = || (recovery, step.target.server.clone());
        self.incomplete.extend(report.incomplete_transaction.is_some().then(key));
        let is_stopped = report
            .facts
            .as_ref()
            .is_some_and(|facts| facts.channels.iter().all(|channel| channel.receiver == Receiver::Stopped));
        self.found_stopped.extend(is_stopped.then(key));
        match (&step.action, &report.facts) {
            (Action::Promote { test_row: Some(_), .. }, _) => {
                self.done.insert((recovery, "verify_write", step.target.server.clone()));
            }
            (Action::StopReceiver { .. }, Some(facts))
                if report.held_off.is_none()
                    && facts.channels.iter().all(|channel| facts.executed.contains(&channel.received)) =>
            {
                self.drained_at_stop.insert((recovery, step.target.server.clone()), facts.executed.clone());
            }
            _ => {}
        }
        self.done.insert((recovery, step.action.name(), step.target.server.clone()));
        if step.action.name() == "point" {
            self.repointed.entry(recovery).or_default().insert(step.target.server.clone());
        }
    }

    /// Checks the steps that must precede the decision.
    fn check_decision(&self, recovery: &Recovery, world: &World) -> Result<(), String> {
        let (id, old) = (recovery.id, &recovery.old_primary);
        if recovery.kind == RecoveryKind::Switchover {
            return match self.done.contains(&(id, "make_read_only", old.server.clone())) {
                true => Ok(()),
                false => Err(format!("{} was not seen read-only", old.address)),
            };
        }
        if !self.tried(id, "fence", &old.server) {
            return Err(format!("no node tried to fence {}", old.address));
        }
        // A new leader does not touch a server on which a predecessor's session may still exist, because its
        // effect is unknown.
        let barred = |server: &ServerId| {
            let cleared = (id, "kill_predecessors", server.clone());
            self.begun.contains(&cleared) && !self.done.contains(&cleared)
        };
        // A server that an operator has set aside is read first.
        let is_unread = |server: &ServerId| {
            self.tried(id, "read_facts", server) && !self.done.contains(&(id, "read_facts", server.clone()))
        };
        // P17 forbids touching it, and it can neither acknowledge a write nor be promoted.
        let is_set_aside = |server: &ServerId| {
            let cluster = &world.group.state.clusters[&recovery.cluster];
            let has_own_writes = cluster.starts.servers.get(server).is_some_and(|start| start.has_own_writes);
            (cluster.desired.stopped.contains_key(server)
                || self.stopped_at_start.contains(&(id, server.clone()))
                || has_own_writes)
                && recovery.semi_sync.as_ref().is_none_or(|(_, ackers)| !ackers.contains(server))
                && recovery.decision.as_ref().is_some_and(|decision| decision.candidate.server != *server)
        };
        let missed = |server: &ServerId| {
            !self.tried(id, "stop_receiver", server)
                && !barred(server)
                && !is_unread(server)
                && !is_set_aside(server)
                && !self.found_stopped.contains(&(id, server.clone()))
        };
        match recovery.revoked.iter().find(|revoked| missed(&revoked.target.server)) {
            None => Ok(()),
            Some(missed) => Err(format!("the receiver of {} was never stopped", missed.target.address)),
        }
    }

    /// Checks that a drain, or the reading after the stop of its receiver, showed the candidate as caught up.
    fn check_drained(&self, recovery: &Recovery) -> Result<(), String> {
        let was_drained_at_stop = recovery.decision.as_ref().is_some_and(|decision| {
            let executed = self.drained_at_stop.get(&(recovery.id, decision.candidate.server.clone()));
            executed.is_some_and(|executed| executed.contains(&decision.must_hold))
        });
        if was_drained_at_stop { Ok(()) } else { self.check_done_on_candidate(recovery, "drain") }
    }

    /// Checks that `step` was completed on the candidate.
    fn check_done_on_candidate(&self, recovery: &Recovery, step: &'static str) -> Result<(), String> {
        let Some(decision) = &recovery.decision else { return Err("there is no decision".into()) };
        let candidate = &decision.candidate;
        match self.done.contains(&(recovery.id, step, candidate.server.clone())) {
            true => Ok(()),
            false => Err(format!("{step} was never done on {}", candidate.address)),
        }
    }

    /// Checks that statements which make a server writable or repoint it are not sent too early.
    fn check_statements(
        &self,
        world: &World,
        recovery: &Recovery,
        server: ServerNo,
        (action, target): (&str, &ServerId),
        statements: &[Statement],
    ) -> Result<(), String> {
        match action {
            "make_writable" | "promote"
                if statements.iter().any(|s| matches!(s, Statement::ReadOnly(false))) =>
            {
                check_may_become_writable(world, recovery, server, target)?;
                self.check_ackers_attached(recovery)
            }
            "point" if statements.iter().any(|s| matches!(s, Statement::ChangeSource(..))) => {
                let cluster = world.group.state.clusters.get(&recovery.cluster);
                let intermediate = cluster.and_then(|c| {
                    c.intermediate_source(&recovery.old_primary.server, c.members.get(target)?)
                });
                let previous_source =
                    intermediate.map_or(&recovery.old_primary.address, |source| &source.address);
                let points_back = |s: &Statement| match s {
                    Statement::ChangeSource(_, change) => {
                        [previous_source, &recovery.old_primary.address].contains(&&change.source)
                    }
                    _ => false,
                };
                // A rollback may point the replica back to its previous source.
                if statements.iter().any(points_back) {
                    Ok(())
                } else {
                    self.check_may_be_repointed(recovery, target)
                }
            }
            _ => Ok(()),
        }
    }

    /// Checks, with semi-sync, that the candidate has the source side enabled and as many replicas as a
    /// commit waits for.
    fn check_ackers_attached(&self, recovery: &Recovery) -> Result<(), String> {
        let Some(decision) = &recovery.decision else { return Ok(()) };
        let Some(acks) = decision.semi_sync_acks else { return Ok(()) };
        let followers = self.repointed.get(&recovery.id);
        let ready = decision
            .ackers
            .iter()
            .filter(|acker| followers.is_some_and(|all| all.contains(&acker.target.server)));
        let ready = ready.count();
        if ready < acks as usize {
            return Err(format!("writable with {ready} ackers, and a commit waits for {acks}"));
        }
        self.check_done_on_candidate(recovery, "enable_semi_sync_source")
    }
}

fn is_acker(recovery: &Recovery, server: &ServerId) -> bool {
    recovery.decision.iter().flat_map(|decision| &decision.ackers).any(|acker| acker.target.server == *server)
}

/// Checks that only the candidate is made writable, after the point of no return and with all required
/// transactions.
fn check_may_become_writable(
    world: &World,
    recovery: &Recovery,
    server: ServerNo,
    target: &ServerId,
) -> Result<(), String> {
    if !world.fleet.server(server).runs() || world.impostors.since(server).is_some() {
        // The statement reaches either no server (which may have lost data by now) or an impostor, which
        // rejects it (P11).
        return Ok(());
    }
    let Some(decision) = &recovery.decision else { return Err("writable before a decision".into()) };
    if &decision.candidate.server != target {
        return Err(format!("writable, and the candidate is {}", decision.candidate.address));
    }
    if recovery.phase < Phase::Intent {
        return Err(format!("writable in phase {:?}", recovery.phase));
    }
    let executed = world.fleet.server(server).log.executed_as_read();
    match executed.contains(&decision.must_hold) {
        true => Ok(()),
        false => Err(format!("writable with {executed}, and must hold {}", decision.must_hold)),
    }
}

impl Barriers {
    /// Checks that a replica is repointed only after the publication or in a rollback. Semi-sync replicas and the
    /// recipients of a catch-up may be repointed as soon as the candidate is chosen. So may a candidate with an
    /// incomplete transaction, which is rolled back when its receiver reaches another source.
    fn check_may_be_repointed(&self, recovery: &Recovery, target: &ServerId) -> Result<(), String> {
        let acker =
            is_acker(recovery, target) || self.pointed_as_acker.contains(&(recovery.id, target.clone()));
        let is_incomplete = self.incomplete.contains(&(recovery.id, target.clone()))
            && recovery.decision.as_ref().is_some_and(|decision| decision.candidate.server == *target);
        let published = recovery.phase >= Phase::Published;
        let is_rolling_back = recovery.undo.is_some();
        let mut catch_ups = recovery.decision.iter().flat_map(|decision| &decision.special.catch_ups);
        let catches_up = catch_ups.any(|catch_up| &catch_up.recipient == target)
            || recovery.decision.as_ref().is_some_and(|decision| {
                let has_donor = decision.special.by_position.as_ref().is_some_and(|it| it.donor.is_some());
                has_donor && decision.candidate.server == *target
            });
        match published
            || is_rolling_back
            || ((acker || catches_up || is_incomplete) && recovery.phase >= Phase::Decided)
        {
            true => Ok(()),
            false => Err(format!("re-pointed in phase {:?}", recovery.phase)),
        }
    }
}
