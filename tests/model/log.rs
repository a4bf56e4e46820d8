//! A model of the Raft log (commits, lost entries, elections) and of how the leader starts and takes over
//! recoveries (`daemon::leader::recoveries`).

use quorate_core::{
    analysis::Class,
    replicated::{
        Change, Outcome, Phase, Recovery, RecoveryKind,
        command::{AckScope, StartRecovery},
        recovery::{Revoked, Waiver},
    },
    structure::MemberState,
};

use crate::{
    memo::{self, Interned, RunningRecovery},
    samples,
    servers::ProcessState,
    world::{Pending, Proposer, World},
};

/// The request id of the operator's request.
const REQUEST: &str = "r1";

impl World {
    /// Commits the leader's oldest pending proposal.
    pub fn commit(&mut self) {
        let pending = self.pending.remove(0);
        let outcome = self.apply(pending.node, pending.term, &pending.change, pending.request_id);
        self.notify_proposer(&pending, &outcome);
    }

    /// Reports a committed proposal to its proposer, if that node is still the leader.
    fn notify_proposer(&mut self, pending: &Pending, outcome: &Outcome) {
        if !self.is_confirmed_leader(pending.node) {
            return;
        }
        match (&pending.sender, outcome) {
            (Proposer::Driver, _) => self.on_commit(pending.node, outcome),
            (Proposer::Start, Outcome::Done { id, .. }) => self.begin(pending.node, *id, pending.since_ms),
            (Proposer::TakeOver { cancel }, Outcome::Done { id, .. }) => {
                let state = self.state.clone();
                if let Some(recovery) = state.value.recoveries.get(id).filter(|r| r.running()) {
                    self.drive(pending.node, recovery, true, *cancel);
                }
            }
            _ => {}
        }
    }

    /// Starts driving a recovery whose start has just committed, unless it is an automatic failover that
    /// committed too late.
    fn begin(&mut self, node: usize, id: u64, proposed_ms: u64) {
        let drives = self.nodes[node].driver.as_ref().is_some_and(|driver| driver.recovery == id);
        let state = self.state.clone();
        let ours = |r: &&Recovery| r.driven_by(Self::node_id(node), self.term);
        let recovery = state.value.recoveries.get(&id).filter(ours);
        let Some(recovery) = recovery.filter(|_| !drives) else { return };
        let late = self.now_ms - proposed_ms > state.value.policy.start_within_ms;
        if !(late && recovery.kind == RecoveryKind::Failover) {
            self.drive(node, recovery, false, false);
        }
    }

    /// Applies an entry on every node that is not partitioned.
    pub fn apply(
        &mut self,
        node: usize,
        term: u64,
        change: &Interned<Change>,
        request_id: Option<&str>,
    ) -> Outcome {
        self.index += 1;
        let applied = memo::apply(self.index, &self.state, change, node, term, request_id, self.now_ms);
        if let Some(broken) = &applied.violation {
            self.violate(broken.clone());
        }
        self.check_applied(&applied.state.value, &change.value, &applied.outcome);
        if matches!(applied.outcome, Outcome::Done { .. }) {
            self.note_milestones(&applied.state.value, &change.value);
        }
        self.state = applied.state.clone();
        for node in self.nodes.iter_mut().filter(|node| !node.cut_off) {
            node.applied = self.state.clone();
        }
        applied.outcome.clone()
    }

    /// Starts a new term with `node` as the leader. The first `kept` pending proposals of the previous leader
    /// commit, and the rest are lost.
    pub fn elect(&mut self, node: usize, kept: usize) {
        let old = std::mem::take(&mut self.pending);
        for pending in old.into_iter().take(kept) {
            self.apply(pending.node, pending.term, &pending.change, pending.request_id);
        }
        self.step_down(node);
        self.term += 1;
        self.leader = Some(node);
        self.nodes[node].leader_term = Some(self.term);
    }

    /// Makes a node learn that its term is over, which stops its driver and its rejoins.
    pub fn step_down(&mut self, node: usize) {
        self.stop_driving(node);
        self.stop_rejoining(node);
        self.nodes[node].leader_term = None;
        self.nodes[node].cut_off = false;
        self.nodes[node].applied = self.state.clone();
    }

    /// Returns the running recovery if the leader is neither driving it nor about to.
    pub fn orphan(&self) -> Option<RunningRecovery> {
        let leader = self.leader?;
        let starting = |p: &Pending| matches!(p.sender, Proposer::Start | Proposer::TakeOver { .. });
        let recovery = self.summary().running?;
        let drives = self.nodes[leader].driver.as_ref().is_some_and(|d| d.recovery == recovery.id);
        (!drives && !self.pending.iter().any(starting)).then_some(recovery)
    }

    /// Proposes to take over the orphaned recovery. `agreed` says whether a majority still has fresh
    /// verdicts, in case they are needed.
    pub fn take_over(&mut self, agreed: bool) {
        let Some(recovery) = self.orphan() else { return };
        let (mut evidence, mut cancel) = (Vec::new(), false);
        if recovery.needs_verdicts {
            match agreed {
                true => {
                    evidence = [1, 2]
                        .map(|node| samples::dead_primary_verdict(node, self.epoch(), recovery.old_primary))
                        .to_vec()
                }
                false => cancel = true,
            }
        } else {
            cancel = recovery.kind == RecoveryKind::Switchover && recovery.phase < Phase::Intent;
        }
        let change = Change::TakeOver { recovery: recovery.id, evidence };
        self.propose_as_leader(change, None, Proposer::TakeOver { cancel });
    }

    fn epoch(&self) -> u64 {
        samples::cluster(&self.state.value).epoch
    }

    /// Makes a proposal on behalf of the leader's task.
    fn propose_as_leader(&mut self, change: Change, request_id: Option<&'static str>, sender: Proposer) {
        let leader = self.leader.expect("the event is only enabled with a leader");
        self.propose(leader, self.term, memo::change(change), request_id, sender);
    }

    /// Proposes a recovery: one of the scenario's kind, or an automatic failover of a dead primary.
    pub fn start(&mut self, kind: RecoveryKind) {
        let change = Change::StartRecovery(Box::new(self.start_of(kind)));
        self.propose_as_leader(change, (kind != RecoveryKind::Failover).then_some(REQUEST), Proposer::Start);
    }

    fn start_of(&self, kind: RecoveryKind) -> StartRecovery {
        let (cluster, primary) = (samples::cluster(&self.state.value), self.summary().primary);
        let revoked: Vec<Revoked> = cluster
            .replicas_of(&samples::id(primary))
            .filter(|member| member.state == MemberState::Normal)
            .map(|member| Revoked { target: member.target(), channel: member.channel.clone() })
            .collect();
        let ackers = revoked.iter().map(|r| r.target.server.clone()).collect();
        let evidence = match kind {
            RecoveryKind::Failover => {
                [1, 2].map(|node| samples::dead_primary_verdict(node, cluster.epoch, primary)).to_vec()
            }
            _ => Vec::new(),
        };
        StartRecovery {
            kind,
            cluster: cluster.id.clone(),
            class: Class::Primary,
            code: None,
            epoch: cluster.epoch,
            generation: cluster.generation,
            subject: samples::id(primary),
            evidence,
            revoked,
            semi_sync: self.servers[primary].acks.map(|acks| (acks, ackers)),
            waived: if kind == RecoveryKind::Forced { vec![Waiver::Verdict] } else { Vec::new() },
            to: None,
            shown: None,
            kill_writers: true,
        }
    }

    /// Returns whether a recovery of this kind can be proposed now. A failover needs an unresponsive primary,
    /// and an operator makes only one request.
    pub fn may_start(&self, kind: RecoveryKind) -> bool {
        let brief = self.summary();
        let starting = self.pending.iter().any(|p| p.sender == Proposer::Start);
        let free = brief.running.is_none_or(|holder| holder.undoing && kind != RecoveryKind::Switchover);
        let silent = self.servers[brief.primary].life != ProcessState::Up;
        let fits = match kind {
            RecoveryKind::Failover => silent,
            RecoveryKind::Forced => silent && !brief.request_applied,
            RecoveryKind::Switchover => !silent && !brief.request_applied,
        };
        self.leader.is_some() && self.starts > 0 && !starting && free && fits
    }

    /// Returns whether the client can repeat an operator's request that has already been applied.
    pub fn may_ask_again(&self) -> bool {
        let starting = self.pending.iter().any(|p| p.sender == Proposer::Start);
        self.leader.is_some()
            && self.term > 1
            && self.retries > 0
            && self.summary().request_applied
            && !starting
    }

    /// Applies an operator's command: disabling recoveries, or else acknowledging them all.
    pub fn operator(&mut self, switches_off: bool) {
        let change = match switches_off {
            true => Change::SetRecoveries { cluster: None, enabled: false, why: "model".into() },
            false => Change::Acknowledge { scope: AckScope::All, comment: "model".into() },
        };
        let leader = self.leader.expect("the event is only enabled with a leader");
        self.apply(leader, self.term, &memo::change(change), None);
    }
}
