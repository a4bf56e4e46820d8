//! A fake cluster that carries out every effect of the machine instantly.

pub(super) use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{super::*, dry_run::Comparison};
pub(super) use crate::{
    analysis::Class,
    plan::watermarks::{self, Watermarks},
    refusal::Refusal,
    replicated::{Command, command::StartRecovery, recovery::Revoked},
    samples::{self, dead, id, set},
    step::StepReport,
    structure::{
        Durability, Member, MemberState,
        rejoin_tasks::{RejoinTask, RejoinTaskStage},
    },
};
pub(super) use quorate_model::{
    address::Address,
    facts::{Channel, Receiver, ServerFacts},
    server::{ClusterId, Flavor},
};

pub(super) const OLD: &str = "00000000-0000-0000-0000-000000000001";

pub(super) fn member(n: u32) -> Member {
    samples::member(Flavor::MySql, n)
}

/// Returns the facts of read-only server `n`. Server 1 has no channel. The others have one with a stopped
/// receiver.
pub(super) fn facts(n: u32, executed: &str, received: &str) -> ServerFacts {
    let channel = Channel {
        receiver: Receiver::Stopped,
        received: set(received),
        ..samples::channel(Flavor::MySql, 1)
    };
    let (read_only, super_read_only) = (true, Some(true));
    ServerFacts {
        executed: set(executed),
        channels: if n > 1 { vec![channel] } else { vec![] },
        read_only,
        super_read_only,
        ..samples::facts(Flavor::MySql, n)
    }
}

/// The replicated state, the machine and the fake servers. Tests choose how individual steps end.
pub(super) struct World {
    pub(super) state: State,
    pub(super) machine: PromotionMachine,
    pub(super) known: DecisionInputs,
    pub(super) fencers: BTreeSet<u64>,
    pub(super) now_ms: u64,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) node: u64,
    pub(super) facts: BTreeMap<ServerId, ServerFacts>,
    /// Step results by action name and server. All other steps succeed.
    pub(super) ends: BTreeMap<(&'static str, ServerId), StepEnd>,
    pub(super) fence: StepEnd,
    /// Servers on which a lock blocks writes, as reported by the steps that check for locks.
    pub(super) blocked_by_lock: BTreeSet<ServerId>,
    /// If set, only steps with this name report the lock, as if it had been taken later.
    pub(super) lock_reported_by: Option<&'static str>,
    /// Whether the reading after a stop shows a running applier, which a direct promotion requires.
    pub(super) applier_runs_at_stop: bool,
    /// All steps and commands that were carried out, in order.
    pub(super) trace: Vec<String>,
    /// The action, server and timeout of each step that `run` has carried out, in order.
    pub(super) timeouts: Vec<(&'static str, ServerId, u64)>,
    /// Other nodes' GTID watermarks, which arrive after the recovery has started.
    pub(super) late_watermarks: Option<Watermarks>,
    /// The name of the step or command before which the leader dies.
    pub(super) dies_before: Option<&'static str>,
    /// Effects that are still to be carried out, for tests that stop part of the way.
    pub(super) pending_effects: VecDeque<Effect>,
    /// The dry run, while nothing has happened that it could not know.
    pub(super) dry_run: Option<Comparison>,
}

impl World {
    pub(super) fn new(kind: RecoveryKind, semi_sync: Option<(u32, Vec<ServerId>)>) -> Self {
        let voters = (1..=3).map(|n| (n, format!("i{n}"))).collect();
        let mut state = State { voters, ..samples::state() };
        let cluster = samples::cluster(Flavor::MySql, 4);
        state.clusters.insert(cluster.id.clone(), cluster);
        let mut world = World {
            machine: PromotionMachine::new(samples::recovery(Flavor::MySql), Policy::default(), 0),
            state,
            known: DecisionInputs {
                old_primary: Some(set(&format!("{OLD}:1-10"))),
                marks: samples::caught_up(2..=4),
                ..DecisionInputs::default()
            },
            fencers: BTreeSet::from([1, 2, 3]),
            now_ms: 10_000,
            index: 10,
            term: 1,
            node: 1,
            facts: (1..=4)
                .map(|n| (id(n), facts(n, &format!("{OLD}:1-10"), &format!("{OLD}:1-10"))))
                .collect(),
            ends: BTreeMap::new(),
            fence: StepEnd::Refused { why: "connection refused".into() },
            blocked_by_lock: BTreeSet::new(),
            lock_reported_by: None,
            applier_runs_at_stop: false,
            trace: Vec::new(),
            timeouts: Vec::new(),
            late_watermarks: None,
            dies_before: None,
            pending_effects: VecDeque::new(),
            dry_run: None,
        };
        let evidence = if kind == RecoveryKind::Switchover { vec![] } else { vec![dead(1), dead(2)] };
        let revoked =
            (2..=4).map(|n| Revoked { target: member(n).target(), channel: String::new() }).collect();
        let outcome = world.commit(Change::StartRecovery(Box::new(StartRecovery {
            kind,
            cluster: ClusterId("c".into()),
            class: Class::Primary,
            code: None,
            epoch: 1,
            generation: 1,
            subject: id(1),
            evidence,
            revoked,
            semi_sync,
            waived: vec![],
            to: None,
            shown: None,
            kill_writers: false,
        })));
        let Outcome::Done { id, .. } = outcome else { panic!("{outcome:?}") };
        world.machine =
            PromotionMachine::new(world.state.recoveries[&id].clone(), Policy::default(), world.now_ms);
        world
    }

    pub(super) fn commit(&mut self, change: Change) -> Outcome {
        self.index += 1;
        let command = Command {
            at_ms: self.now_ms,
            wall_ms: 0,
            node: self.node,
            term: self.term,
            by: "t".into(),
            request_id: None,
            change,
        };
        self.state.apply_entry(self.index, &command)
    }

    pub(super) fn feed(&mut self, event: Event) -> Vec<Effect> {
        if matches!(event, Event::Begin { .. }) && self.late_watermarks.is_none() {
            self.dry_run = Some(Comparison::begin(self));
        }
        self.dry_run.take_if(|_| !Comparison::foresees(&event, &self.machine));
        let context = Context {
            state: &self.state,
            known: &self.known,
            node: self.node,
            fencers: &self.fencers,
            now_ms: self.now_ms,
        };
        let effects = self.machine.advance(event, &context);
        self.dry_run.iter_mut().for_each(|dry_run| dry_run.follow(&effects, &self.machine.recovery));
        effects
    }

    /// Runs the recovery to its end. Returns `false` if the leader died first (`dies_before`).
    pub(super) fn run(&mut self, resumed: bool) -> bool {
        let mut queue: VecDeque<Effect> = self.feed(Event::Begin { resumed }).into();
        self.known.merge_watermarks(self.late_watermarks.take().unwrap_or_default());
        for _ in 0..1_000 {
            let Some(effect) = queue.pop_front() else {
                if self.machine.stage() == Stage::Over {
                    return true;
                }
                self.now_ms += 50;
                queue.extend(self.feed(Event::Tick));
                continue;
            };
            match effect {
                Effect::Run { id, step, deadline_ms } => {
                    if self.dies(step.action.name()) {
                        return false;
                    }
                    self.timeouts.push((step.action.name(), step.target.server.clone(), deadline_ms));
                    let end = self.end_of(&step);
                    self.trace.push(format!("{} {}", step.action.name(), step.target.address.host));
                    let began_ms = self.now_ms;
                    self.now_ms += 1;
                    queue.extend(self.feed(Event::StepEnded { id, end, began_ms }));
                }
                Effect::FenceEverywhere { .. } => {
                    for node in [1, 2, 3] {
                        let end = self.fence.clone();
                        queue.extend(self.feed(Event::FenceEnded { node, end }));
                    }
                }
                Effect::Propose(change) => {
                    if self.dies(change.name()) {
                        return false;
                    }
                    self.trace.push(change.name().into());
                    let outcome = self.commit(change);
                    queue.extend(self.feed(Event::Committed { outcome }));
                }
                Effect::Record(_) => {}
                Effect::Over => return true,
            }
        }
        panic!("the recovery never ended: {:?}, {:?}", self.machine.stage(), self.trace);
    }

    /// Carries out `effects` and all that follow from them, without advancing the clock.
    pub(super) fn settle(&mut self, effects: Vec<Effect>) {
        let mut queue: VecDeque<Effect> = effects.into();
        while let Some(effect) = queue.pop_front() {
            let effects = self.carry_out(effect);
            queue.extend(effects);
        }
    }

    /// Carries out one effect and returns the effects that follow from it.
    pub(super) fn carry_out(&mut self, effect: Effect) -> Vec<Effect> {
        match effect {
            Effect::Run { id, step, .. } => {
                let end = self.end_of(&step);
                self.trace.push(format!("{} {}", step.action.name(), step.target.address.host));
                let began_ms = self.now_ms;
                self.feed(Event::StepEnded { id, end, began_ms })
            }
            Effect::FenceEverywhere { .. } => {
                let end = self.fence.clone();
                [1, 2, 3]
                    .into_iter()
                    .flat_map(|node| self.feed(Event::FenceEnded { node, end: end.clone() }))
                    .collect()
            }
            Effect::Propose(change) => {
                self.trace.push(change.name().into());
                let outcome = self.commit(change);
                self.feed(Event::Committed { outcome })
            }
            Effect::Record(_) | Effect::Over => Vec::new(),
        }
    }

    pub(super) fn wait(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(50) {
            self.now_ms += 50;
            let effects = self.feed(Event::Tick);
            self.settle(effects);
        }
    }

    pub(super) fn dies(&self, at: &str) -> bool {
        self.dies_before == Some(at)
    }

    pub(super) fn end_of(&mut self, step: &Step) -> StepEnd {
        let server = &step.target.server;
        if let Some(end) = self.ends.get(&(step.action.name(), server.clone())) {
            self.dry_run = None;
            return end.clone();
        }
        let mut facts = self.facts[server].clone();
        if let Action::Unfence { must_hold, .. } = &step.action
            && let Some(why) = watermarks::reason_to_stay_read_only(&facts, must_hold)
        {
            return StepEnd::Refused { why };
        }
        if let Action::Drain { .. } = step.action {
            facts.executed = facts.executed_or_received();
            self.facts.insert(server.clone(), facts.clone());
        }
        match &step.action {
            Action::ApplyRelayLog { until, .. } if !facts.executed.contains(until) => {
                (facts.executed, facts.channels[0].delay_s) = (facts.executed_or_received(), 0);
                self.facts.insert(server.clone(), facts.clone());
            }
            Action::RestoreDelay { seconds, .. } => {
                facts.channels[0].delay_s = *seconds;
                self.facts.insert(server.clone(), facts.clone());
            }
            // A candidate that is pointed at its donor receives everything that the donor has executed.
            Action::Point { options, .. } if self.machine.stage() == Stage::Drain => {
                let donor = (1..=4).find(|n| samples::address(*n) == options.source).unwrap();
                facts.channels[0].received.merge(&self.facts[&id(donor)].executed);
                self.facts.insert(server.clone(), facts.clone());
            }
            _ => {}
        }
        if let Action::Detach { .. } | Action::Promote { .. } = step.action {
            facts.channels.clear();
            self.facts.insert(server.clone(), facts.clone());
        }
        if let Action::MakeWritable { .. } | Action::Promote { .. } = step.action {
            facts.read_only = false;
            facts.super_read_only = Some(false);
        }
        if matches!(step.action, Action::StopReceiver { .. }) && !self.applier_runs_at_stop {
            facts.channels.iter_mut().for_each(|channel| channel.applier_running = false);
        }
        let name = step.action.name();
        let checks_for_locks = matches!(name, "stop_receiver" | "read_facts" | "drain");
        let finds_lock = checks_for_locks
            && self.lock_reported_by.is_none_or(|only| only == name)
            && self.blocked_by_lock.contains(server);
        let held_off = finds_lock.then(|| "a lock blocks writes".to_owned());
        StepEnd::Done(StepReport { facts: Some(Box::new(facts)), held_off, ..StepReport::default() })
    }

    pub(super) fn recovery(&self) -> &Recovery {
        self.state.recoveries.values().next().unwrap()
    }

    pub(super) fn position(&self, what: &str) -> usize {
        self.trace
            .iter()
            .position(|t| t.starts_with(what))
            .unwrap_or_else(|| panic!("no {what} in {:?}", self.trace))
    }

    pub(super) fn last(&self, what: &str) -> usize {
        self.trace
            .iter()
            .rposition(|t| t.starts_with(what))
            .unwrap_or_else(|| panic!("no {what} in {:?}", self.trace))
    }
}
