//! A model of the Raft log (commits, lost entries, elections) and of how the leader starts and takes over
//! recoveries (`daemon::leader::recoveries`).

use quorate::core::{
    analysis::Class,
    replicated::{
        Change, Kind, Outcome, Phase, Recovery,
        command::{AckScope, StartRecovery},
        recovery::{Revoked, Waiver},
    },
    structure::MemberState,
};

use crate::{
    memo::{self, Kept, Running},
    samples,
    servers::Life,
    world::{Pending, Sender, World},
};

/// The request id of the operator's request.
const REQUEST: &str = "r1";

impl World {
    /// Commits the leader's oldest pending proposal.
    pub fn commit(&mut self) {
        let pending = self.pending.remove(0);
        let outcome = self.apply(pending.node, pending.term, &pending.change, pending.request_id);
        self.hear(&pending, &outcome);
    }

    /// Reports a committed proposal to its proposer, if that node is still the leader.
    fn hear(&mut self, pending: &Pending, outcome: &Outcome) {
        if !self.confirms(pending.node) {
            return;
        }
        match (&pending.sender, outcome) {
            (Sender::Driver, _) => self.hear_commit(pending.node, outcome),
            (Sender::Start, Outcome::Done { id, .. }) => self.begin(pending.node, *id, pending.since_ms),
            (Sender::TakeOver { cancel }, Outcome::Done { id, .. }) => {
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
        if !(late && recovery.kind == Kind::Failover) {
            self.drive(node, recovery, false, false);
        }
    }

    /// Applies an entry on every node that is not partitioned.
    pub fn apply(
        &mut self,
        node: usize,
        term: u64,
        change: &Kept<Change>,
        request_id: Option<&str>,
    ) -> Outcome {
        self.index += 1;
        let applied = memo::apply(self.index, &self.state, change, node, term, request_id, self.now_ms);
        if let Some(broken) = &applied.broken {
            self.breaks(broken.clone());
        }
        self.check_applied(&applied.state.value, &change.value, &applied.outcome);
        self.state = applied.state.clone();
        for node in self.nodes.iter_mut().filter(|node| !node.cut_off) {
            node.seen = self.state.clone();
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
        self.nodes[node].believes = Some(self.term);
    }

    /// Makes a node learn that its term is over, which stops its driver and its rejoins.
    pub fn step_down(&mut self, node: usize) {
        self.stop_driving(node);
        self.stop_rejoining(node);
        self.nodes[node].believes = None;
        self.nodes[node].cut_off = false;
        self.nodes[node].seen = self.state.clone();
    }

    /// Returns the running recovery if the leader is neither driving it nor about to.
    pub fn orphan(&self) -> Option<Running> {
        let leader = self.leader?;
        let starting = |p: &Pending| matches!(p.sender, Sender::Start | Sender::TakeOver { .. });
        let recovery = self.brief().running?;
        let drives = self.nodes[leader].driver.as_ref().is_some_and(|d| d.recovery == recovery.id);
        (!drives && !self.pending.iter().any(starting)).then_some(recovery)
    }

    /// Proposes to take over the orphaned recovery. `agreed` says whether a majority still has fresh
    /// verdicts, in case they are needed.
    pub fn take_over(&mut self, agreed: bool) {
        let Some(recovery) = self.orphan() else { return };
        let (mut evidence, mut cancel) = (Vec::new(), false);
        if recovery.unproven {
            match agreed {
                true => {
                    evidence = [1, 2].map(|node| samples::dead(node, self.epoch(), recovery.old)).to_vec()
                }
                false => cancel = true,
            }
        } else {
            cancel = recovery.kind == Kind::Switchover && recovery.phase < Phase::Intent;
        }
        let change = Change::TakeOver { recovery: recovery.id, evidence };
        self.lead(change, None, Sender::TakeOver { cancel });
    }

    fn epoch(&self) -> u64 {
        samples::cluster(&self.state.value).epoch
    }

    /// Makes a proposal on behalf of the leader's task.
    fn lead(&mut self, change: Change, request_id: Option<&'static str>, sender: Sender) {
        let leader = self.leader.expect("the event is only enabled with a leader");
        self.propose(leader, self.term, memo::change(change), request_id, sender);
    }

    /// Proposes a recovery: one of the scenario's kind, or an automatic failover of a dead primary.
    pub fn start(&mut self, kind: Kind) {
        let change = Change::StartRecovery(Box::new(self.start_of(kind)));
        self.lead(change, (kind != Kind::Failover).then_some(REQUEST), Sender::Start);
    }

    fn start_of(&self, kind: Kind) -> StartRecovery {
        let (cluster, primary) = (samples::cluster(&self.state.value), self.brief().primary);
        let revoked: Vec<Revoked> = cluster
            .replicas_of(&samples::id(primary))
            .filter(|member| member.state == MemberState::Normal)
            .map(|member| Revoked { target: member.target(), channel: member.channel.clone() })
            .collect();
        let ackers = revoked.iter().map(|r| r.target.server.clone()).collect();
        let evidence = match kind {
            Kind::Failover => [1, 2].map(|node| samples::dead(node, cluster.epoch, primary)).to_vec(),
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
            waived: if kind == Kind::Forced { vec![Waiver::Verdict] } else { Vec::new() },
            to: None,
            kill_writers: true,
        }
    }

    /// Returns whether a recovery of this kind can be proposed now. A failover needs an unresponsive primary,
    /// and an operator makes only one request.
    pub fn may_start(&self, kind: Kind) -> bool {
        let brief = self.brief();
        let starting = self.pending.iter().any(|p| p.sender == Sender::Start);
        let free = brief.running.is_none_or(|holder| holder.undoing && kind != Kind::Switchover);
        let silent = self.servers[brief.primary].life != Life::Up;
        let fits = match kind {
            Kind::Failover => silent,
            Kind::Forced => silent && !brief.asked,
            Kind::Switchover => !silent && !brief.asked,
        };
        self.leader.is_some() && self.starts > 0 && !starting && free && fits
    }

    /// Returns whether the client can repeat an operator's request that has already been applied.
    pub fn may_ask_again(&self) -> bool {
        let starting = self.pending.iter().any(|p| p.sender == Sender::Start);
        self.leader.is_some() && self.term > 1 && self.asks > 0 && self.brief().asked && !starting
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
