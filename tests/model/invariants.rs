//! The invariants. Each is checked when it could be violated: when a step is permitted, a log entry is
//! applied, a statement takes effect, or a server becomes writable. The P numbers are the promises in
//! `docs/ARCHITECTURE.md`.

use std::collections::BTreeSet;

use quorate_core::{
    replicated::{
        Change, Command, Ending, Outcome, Phase, Recovery, RecoveryKind, State, command::StartRecovery,
    },
    step::{Action, Step},
};

use crate::{
    samples,
    servers::{self, ProcessState, SERVERS, Server},
    world::{FenceCheck, InFlightStep, Origin, Progress, World},
};

impl World {
    fn recovery(&self, id: u64) -> Option<&Recovery> {
        self.state.value.recoveries.get(&id)
    }

    /// Checks that a step is only permitted under a running recovery, and only to its owner (P1, P4).
    pub fn check_permit(&mut self, node: usize, id: u64, term: u64, step: &Step) {
        let owner = (Self::node_id(node), term);
        let Some(recovery) = self.recovery(id).filter(|r| r.running()) else {
            return self
                .violate(format!("P1: {step} is permitted under recovery {id}, which is not running"));
        };
        if recovery.owner != owner {
            let is = recovery.owner;
            self.violate(format!(
                "P4: {step} is permitted to node {} in term {term}; {is:?} owns recovery {id}",
                owner.0
            ));
        }
    }

    /// Checks a successfully applied entry against the actual state of the servers.
    pub fn check_applied(&mut self, state: &State, change: &Change, outcome: &Outcome) {
        if !matches!(outcome, Outcome::Done { .. }) {
            return;
        }
        match change {
            Change::StartRecovery(_) => self.history.died = false,
            Change::DecidePromotion { recovery, .. } => self.check_decided(state, *recovery),
            Change::RecordIntent { .. } if self.history.fence_check == FenceCheck::MustFail => {
                self.violate(
                    "P5: a switchover goes on although its old primary took a write behind the fence",
                );
            }
            Change::TakeBack { recovery, .. } => self.check_taken_back(&state.recoveries[recovery]),
            Change::Publish { .. } => self.check_published(state),
            Change::FinishRecovery { recovery, ending, reason, .. } => {
                self.check_finished(state, *recovery, *ending, reason);
            }
            _ => {}
        }
    }

    /// Checks that the failover tried to stop every replica's IO thread before it chose a candidate (P5). A
    /// replica that an operator has stopped is exempt, unless it is an acker (P17).
    fn check_decided(&mut self, state: &State, id: u64) {
        let Some(recovery) = state.recoveries.get(&id).filter(|r| r.kind != RecoveryKind::Switchover) else {
            return;
        };
        let tried = |server: usize| self.history.stop_tried.0 == id && self.history.stop_tried.1[server];
        let is_exempt =
            |server: usize| self.scenario.stopped_on(server).is_some() && recovery.semi_sync.is_none();
        let mut revoked = recovery.revoked.iter().map(|r| samples::number(&r.target.server));
        if let Some(server) = revoked.find(|server| !tried(*server) && !is_exempt(*server)) {
            self.violate(format!(
                "P5: recovery {id} chose a candidate without trying to stop the IO thread of {}",
                samples::letter(server)
            ));
        }
    }

    /// Checks that a candidate whose promotion is taken back is read-only and has taken no write (P6).
    fn check_taken_back(&mut self, recovery: &Recovery) {
        let decision = recovery.decision.as_ref().expect("a promotion has a decision");
        let at = samples::number(&decision.candidate.server);
        let (server, name) = (self.servers[at], samples::letter(at));
        if !server.read_only {
            self.violate(format!("P5: the promotion of {name} is taken back, but {name} is not read-only"));
        }
        if server.executed.0[at] > 0 {
            self.violate(format!("P6: the promotion of {name} is taken back, but {name} has taken writes"));
        }
    }

    /// Checks that a switchover names every write that the new primary will never get, or else leaves the old
    /// primary behind for a rejoin task (P15).
    fn check_late_writes(&mut self, recovery: &Recovery) {
        let decision = recovery.decision.as_ref().expect("a promotion has a decision");
        let (old, new) = (&recovery.old_primary.server, samples::number(&decision.candidate.server));
        let (written, new) = (self.servers[samples::number(old)].executed, self.servers[new]);
        let mut accounted = samples::gtid_set(new.flavor, new.executed.merge(new.received));
        accounted.merge(&decision.lost);
        let is_left_behind = recovery.left_behind.iter().any(|(server, _)| server == old);
        if !accounted.contains(&samples::gtid_set(new.flavor, written)) && !is_left_behind {
            self.violate(format!(
                "P15: switchover {} succeeded, and does not name a lost write",
                recovery.id
            ));
        }
    }

    fn check_published(&mut self, state: &State) {
        let primary = samples::cluster(state).primary.as_ref().map(samples::number).expect("a primary");
        if self.servers[primary].up() && self.servers[primary].read_only {
            self.violate(format!(
                "P5: {} is published as the primary and is read-only",
                samples::letter(primary)
            ));
        }
    }

    /// Checks that a cancelled recovery is fully rolled back, and that a recovery only fails if a server went
    /// down (P4, P7).
    fn check_finished(&mut self, state: &State, id: u64, ending: Ending, reason: &str) {
        let recovery = &state.recoveries[&id];
        match ending {
            Ending::Succeeded if recovery.kind == RecoveryKind::Switchover => {
                self.check_late_writes(recovery)
            }
            Ending::Succeeded => {}
            Ending::Failed => {
                let candidate = recovery.decision.as_ref().map(|d| samples::number(&d.candidate.server));
                let all_up = candidate.is_some_and(|c| self.servers[c].up()) && !self.history.died;
                if all_up {
                    self.violate(format!(
                        "P4: recovery {id} failed although no server went down: {}",
                        reason
                    ));
                }
            }
            Ending::Cancelled => self.check_rolled_back(recovery, reason),
        }
    }

    fn check_rolled_back(&mut self, recovery: &Recovery, reason: &str) {
        let old = samples::number(&recovery.old_primary.server);
        let server = self.servers[old];
        if server.life != ProcessState::Dead && server.read_only {
            self.violate(format!(
                "P4: recovery {} is cancelled, but its old primary is still fenced",
                recovery.id
            ));
        }
        let may_fence = |f: &InFlightStep| {
            f.server == old
                && f.permitted_by == recovery.id
                && !f.cleared
                && matches!(f.step.action, Action::Fence | Action::MakeReadOnly { .. })
                && (f.progress == Progress::Sent
                    || f.progress == Progress::Permitted && f.permitted(self.now_ms))
        };
        if server.life != ProcessState::Dead && self.flights.iter().any(may_fence) {
            self.violate(format!(
                "P4: recovery {} is cancelled while a fence may still take effect",
                recovery.id
            ));
        }
        for revoked in &recovery.revoked {
            let at = samples::number(&revoked.target.server);
            let named = reason.contains(&revoked.target.address.to_string());
            let stays_stopped = self.scenario.stopped_on(at).is_some_and(|threads| threads.receiver);
            let restored =
                (self.servers[at].receives || stays_stopped) && self.servers[at].source == Some(old);
            if self.servers[at].up() && !restored && !named {
                let name = samples::letter(at);
                self.violate(format!(
                    "P7: recovery {} is cancelled, but replication on {name} was not restored and the \
                     reason does not mention it: {}",
                    recovery.id, reason
                ));
            }
        }
    }

    /// Checks that a statement is allowed to take effect now.
    pub fn check_landing(&mut self, flight: &InFlightStep) {
        if flight.cleared {
            return self.violate(format!(
                "P5: {} of node {} (term {}) takes effect after another node verified that its \
                 sessions were gone",
                flight.step,
                Self::node_id(flight.node),
                flight.term
            ));
        }
        if matches!(flight.origin, Origin::Task { .. } | Origin::Rejoin { .. }) {
            return;
        }
        let Some(recovery) = self.recovery(flight.permitted_by).cloned() else { return };
        let reads_old_primary = flight.step.action == Action::ReadFacts && flight.server == 0;
        if reads_old_primary && self.history.fence_check == FenceCheck::Pending {
            self.history.fence_check = FenceCheck::Over;
        }
        if recovery.ending == Some(Ending::Cancelled) {
            self.check_after_cancel(flight, &recovery);
        }
        let Server { executed, received, .. } = self.servers[flight.server];
        if matches!(flight.step.action, Action::Promote { .. }) && !executed.contains(received) {
            self.violate(format!("P5: {} discards relay log that is not applied", flight.step));
        }
        if let Action::MakeWritable { .. } | Action::Promote { .. } = flight.step.action {
            self.check_writable(flight.server, &recovery);
        }
    }

    /// Checks that no late statement redoes what was rolled back. A late fence is allowed if the recovery was
    /// superseded, because its successor inherits the fence.
    fn check_after_cancel(&mut self, flight: &InFlightStep, recovery: &Recovery) {
        let superseded = self.state.value.recoveries.values().any(|r| r.supersedes == Some(recovery.id));
        let old = samples::number(&recovery.old_primary.server);
        let forward = match &flight.step.action {
            Action::Fence | Action::MakeReadOnly { .. } => !superseded,
            Action::StopReceiver { .. }
            | Action::Detach { .. }
            | Action::MakeWritable { .. }
            | Action::Promote { .. } => true,
            Action::Point { options, .. } => samples::server_at(&options.source) != old,
            _ => false,
        };
        if forward {
            self.violate(format!(
                "P4: {} takes effect after recovery {} was cancelled",
                flight.step, recovery.id
            ));
        }
    }

    /// Checks that a server may be made writable (P5, P6). It must be the chosen candidate and have every
    /// required transaction, the recovery must be past its point of no return and have tried the fence, and
    /// the old primary must be unable to get semi-sync acknowledgements.
    fn check_writable(&mut self, server: usize, recovery: &Recovery) {
        let name = samples::letter(server);
        let Some(decision) = &recovery.decision else {
            return self.violate(format!("P5: {name} is made writable before a candidate was chosen"));
        };
        let old = samples::number(&recovery.old_primary.server);
        let running = recovery.running();
        if samples::number(&decision.candidate.server) != server {
            return self.violate(format!(
                "P5: {name} is made writable, but the candidate is {}",
                decision.candidate.address
            ));
        }
        if running && recovery.phase < Phase::Intent {
            self.violate(format!("P5: {name} is made writable in phase {:?}", recovery.phase));
        }
        if !samples::holds(self.servers[server].executed, &decision.must_hold) {
            self.violate(format!("P5: {name} is made writable before it has caught up"));
        }
        if self.history.fence_tried != recovery.id {
            self.violate(format!("P5: {name} is made writable without an attempt to fence the old primary"));
        }
        if recovery.kind == RecoveryKind::Switchover && self.servers[old].writable() {
            self.violate(format!("P5: {name} is made writable while {} is writable", samples::letter(old)));
        }
        let of_owner = (self.history.stopped.0, self.history.stopped.1) == (recovery.id, recovery.owner.1);
        let stopped = |at: &usize| of_owner && self.history.stopped.2[*at];
        let follows = |at: &usize| {
            self.servers[*at].up() && self.servers[*at].receives && self.servers[*at].source == Some(old)
        };
        if running
            && recovery.kind != RecoveryKind::Switchover
            && let Some(at) = (0..SERVERS).find(|at| stopped(at) && follows(at))
        {
            return self.violate(format!(
                "P5: {name} is made writable while {} replicates from the old primary again",
                samples::letter(at)
            ));
        }
        if let Some((acks, _)) = &recovery.semi_sync
            && recovery.kind != RecoveryKind::Switchover
            && servers::ackers(&self.servers, old) >= *acks
        {
            self.violate(format!(
                "P6: {name} is made writable while the old primary can get {acks} acknowledgements"
            ));
        }
        let held = self.servers[server].executed.merge(self.servers[server].received);
        if recovery.semi_sync.is_some() && !held.contains(self.history.acknowledged) {
            self.violate(format!("P6: {name} is made writable, but lacks acknowledged writes"));
        }
    }

    /// Checks that every writable server is the recorded primary, a candidate past the point of no return, or
    /// due to be fenced by a rejoin task.
    pub fn check_servers(&mut self) {
        let (brief, servers) = (self.summary(), self.servers);
        self.check_stopped_replica();
        self.check_no_loop();
        for server in (0..SERVERS).filter(|server| servers[*server].writable() && *server != brief.primary) {
            let ordered = brief.rejoin_tasks.iter().any(|(_, of)| *of == server);
            if !ordered && !self.is_candidate(server) {
                self.violate(format!(
                    "I11: {} is writable, but is not the primary or the candidate, and has no \
                     pending fence",
                    samples::letter(server)
                ));
            }
        }
    }

    /// Checks that a replica which an operator has stopped keeps its source and its stopped threads (P17).
    fn check_stopped_replica(&mut self) {
        for at in 0..SERVERS {
            let (Some(stopped), server) = (self.scenario.stopped_on(at), self.servers[at]) else { continue };
            if stopped.receiver && server.receives
                || stopped.applier && server.applies
                || server.source != Some(0)
            {
                self.violate(format!(
                    "P17: {} was stopped by an operator, and is now {server:?}",
                    samples::letter(at)
                ));
            }
        }
    }

    /// Checks that the replicas never receive from each other, as a candidate and its donor or its acker might.
    fn check_no_loop(&mut self) {
        let receives_from = |at: usize| self.servers[at].source.filter(|_| self.servers[at].receives);
        if receives_from(1) == Some(2) && receives_from(2) == Some(1) {
            self.violate("P5: A and B replicate from each other");
        }
    }

    fn is_candidate(&self, server: usize) -> bool {
        let chosen = |r: &Recovery| {
            r.decision.as_ref().is_some_and(|d| samples::number(&d.candidate.server) == server)
        };
        let past = |r: &Recovery| matches!(r.phase, Phase::Intent | Phase::Published);
        self.state.value.recoveries.values().any(|r| past(r) && chosen(r))
    }
}

/// Checks the invariants that involve only the replicated state. `ended` lists the recoveries whose end this
/// entry added to the audit log.
pub fn check_log_entry(
    before: &State,
    after: &State,
    command: &Command,
    outcome: &Outcome,
    ended: Vec<u64>,
) -> Result<(), String> {
    ends_once(before, after, &ended)?;
    check_recovery_lock(after)?;
    match (&command.change, outcome) {
        (_, Outcome::Refused(_)) => refusal_changes_nothing(before, after, outcome),
        (Change::StartRecovery(start), _) if after.recoveries.len() > before.recoveries.len() => {
            check_start_allowed(before, start)
        }
        _ => Ok(()),
    }
}

/// Checks that an automatic failover has a majority's verdicts, and that recoveries are enabled and not
/// blocked (P2, P3).
fn check_start_allowed(before: &State, start: &StartRecovery) -> Result<(), String> {
    if start.kind != RecoveryKind::Failover {
        return Ok(());
    }
    let nodes: BTreeSet<u64> = start.evidence.iter().map(|t| t.verdict.node).collect();
    let blocked = before.cooldowns.values().any(|block| block.lifted.is_none());
    match (nodes.len() < 2, blocked, before.recoveries_switch.enabled) {
        (true, _, _) => Err("P2: a failover started without verdicts from a majority".into()),
        (_, true, _) => Err("P3: a failover started while the cluster was blocked".into()),
        (_, _, false) => Err("I7: a failover started while recoveries were disabled".into()),
        _ => Ok(()),
    }
}

/// Checks that a recovery's result is final and is audited exactly once (P4).
fn ends_once(before: &State, after: &State, audited: &[u64]) -> Result<(), String> {
    for (id, recovery) in &after.recoveries {
        let was = before.recoveries.get(id).and_then(|r| r.ending);
        let ended = usize::from(was.is_none() && recovery.ending.is_some());
        if was.is_some() && was != recovery.ending {
            return Err(format!("P4: recovery {id} ended {was:?}, and then {:?}", recovery.ending));
        }
        let count = audited.iter().filter(|of| *of == id).count();
        if count != ended {
            return Err(format!("P4: the end of recovery {id} is audited {count} times"));
        }
    }
    Ok(())
}

/// Checks that at most one recovery runs, and that it holds the recovery lock (P3).
fn check_recovery_lock(state: &State) -> Result<(), String> {
    let running: Vec<u64> = state.recoveries.values().filter(|r| r.running()).map(|r| r.id).collect();
    let active_recovery = samples::cluster(state).active_recovery;
    match running.len() <= 1 && running.first().copied() == active_recovery {
        true => Ok(()),
        false => Err(format!(
            "P3: recoveries {running:?} are running, but the recovery lock is held by {active_recovery:?}"
        )),
    }
}

/// Checks that a refused command changes no cluster, recovery, rejoin task or block (P7).
fn refusal_changes_nothing(before: &State, after: &State, outcome: &Outcome) -> Result<(), String> {
    let same = before.clusters == after.clusters
        && before.recoveries == after.recoveries
        && before.rejoin_tasks == after.rejoin_tasks
        && before.cooldowns == after.cooldowns;
    if same { Ok(()) } else { Err(format!("P7: a refused command changed something: {outcome:?}")) }
}
