//! Generates random commands. Each starts as a few random numbers and is then fitted to the current state, so
//! that enough commands succeed to reach deep states.

mod variants;

use std::collections::BTreeMap;
pub use variants::{VARIANTS, variant};

use proptest::prelude::*;
use quorate_core::{
    agreement::DatedVerdict,
    analysis::{Class, Code, Evidence, Finding, PrimaryEvidence, Verdict},
    replicated::{
        Change, Command, Decision, Ending, EventKind, Outcome, Phase, RecoveryKind, State,
        command::{AckScope, StartCanaryCheck, StartRecovery},
        recovery::{Revoked, Waiver},
        state::FEATURE_LEVEL,
    },
    structure::{Cluster, Durability, Member, MemberState, rejoin_tasks::RejoinTaskStage},
};
use quorate_model::{
    gtid::GtidSet,
    policy::{Policy, PromotionRule},
    server::{ClusterId, Flavor, ServerId},
};

use crate::states::{incarnation, member, non_member, server, step};

/// Random numbers from which a log entry is built once the state is known. `kind` selects the command; the
/// meaning of `pick`, `sort` and `extra` depends on it.
#[derive(Debug, Clone)]
pub struct Draw {
    kind: u8,
    pick: u8,
    sort: u8,
    extra: u8,
    step_ms: u32,
    request: u8,
}

impl Arbitrary for Draw {
    type Parameters = ();
    type Strategy = BoxedStrategy<Self>;

    fn arbitrary_with((): ()) -> Self::Strategy {
        any::<(u8, u8, u8, u8, u32, u8)>()
            .prop_map(|(kind, pick, sort, extra, step_ms, request)| Self {
                kind,
                pick,
                sort,
                extra,
                step_ms,
                request,
            })
            .boxed()
    }
}

/// A Raft log entry.
#[derive(Debug, Clone)]
pub enum Entry {
    Command(Command),
    /// A membership change: the incarnation of each voter.
    Voters(BTreeMap<u64, String>),
}

impl Entry {
    /// Applies the entry to `state` at log index `index`.
    pub fn apply(&self, state: &mut State, index: u64) -> Outcome {
        match self {
            Self::Command(command) => state.apply_entry(index, command),
            Self::Voters(voters) => {
                state.set_voters(voters.clone());
                Outcome::None
            }
        }
    }
}

/// Returns a GTID set with the first `count` transactions of one server.
fn gtid_set(flavor: Flavor, count: u8) -> GtidSet {
    let text = match (flavor, count) {
        (_, 0) => String::new(),
        (Flavor::MySql, n) => format!("00000000-0000-0000-0000-000000000001:1-{n}"),
        (Flavor::MariaDb, n) => format!("0-1-{n}"),
    };
    GtidSet::parse(flavor, &text).expect("a set")
}

/// Turns draws into log entries, fitting each to the state produced by those before it.
pub fn log(draws: &[Draw]) -> Vec<Entry> {
    let mut state = State::default();
    let mut log = Vec::new();
    for (at, draw) in draws.iter().enumerate() {
        let index = at as u64 + 1;
        let entry = draw.entry(&state, index);
        entry.apply(&mut state, index);
        log.push(entry);
    }
    log
}

impl Draw {
    /// Builds the entry that this draw stands for in `state`.
    pub fn entry(&self, state: &State, index: u64) -> Entry {
        if state.voters.is_empty() || self.kind == 255 {
            let nodes = 3 + 2 * u64::from(self.sort.is_multiple_of(8));
            return Entry::Voters((1..=nodes).map(|n| (n, incarnation(n, self.extra == 7))).collect());
        }
        // Three logs in four begin as a new group's does. The others are upgraded later, or never.
        let change = match index == 2 && !self.extra.is_multiple_of(4) {
            true => state.raise_level_to(FEATURE_LEVEL),
            false => self.change(state),
        };
        let (node, term) = self.proposer(state, &change);
        // Sometimes the proposer's clock is behind, and sometimes a whole day has passed.
        let at_ms = match self.step_ms % 20 {
            0 => state.log_time_ms.saturating_sub(u64::from(self.step_ms >> 8)),
            1 => state.log_time_ms.saturating_add(86_400_000),
            2..=4 => state.log_time_ms.saturating_add((self.step_ms % 400_000).into()),
            _ => state.log_time_ms.saturating_add((self.step_ms % 2_000).into()),
        };
        let request_id = match self.request {
            0..=39 => Some(format!("r{}", self.request)),
            40..=79 => Some(format!("i{index}")),
            _ => None,
        };
        let by = if self.pick.is_multiple_of(2) { "quorate" } else { "anna" };
        Entry::Command(Command {
            at_ms,
            wall_ms: at_ms.wrapping_add(1_700_000_000_000),
            node,
            term,
            by: by.into(),
            request_id,
            change,
        })
    }

    /// Returns the proposing node and its term. Usually that is the recovery's owner, so that the recovery
    /// makes progress.
    fn proposer(&self, state: &State, change: &Change) -> (u64, u64) {
        let owner_of = |id: &u64| state.recoveries.get(id).map(|r| r.owner);
        let owner = match change {
            Change::DecidePromotion { recovery, .. }
            | Change::NextCandidate { recovery, .. }
            | Change::BeginUndo { recovery, .. }
            | Change::RecordIntent { recovery }
            | Change::Publish { recovery }
            | Change::TakeBack { recovery, .. }
            | Change::FinishRecovery { recovery, .. } => owner_of(recovery),
            Change::AdvanceOperation { operation, .. }
            | Change::UndoOperation { operation, .. }
            | Change::FinishOperation { operation, .. } => {
                state.operations.get(operation).map(|operation| operation.owner)
            }
            _ => None,
        };
        let other = (u64::from(self.extra % 4) + 1, u64::from(self.extra % 5) + 1);
        match owner {
            Some(owner) if !self.extra.is_multiple_of(16) => owner,
            _ => other,
        }
    }

    fn change(&self, state: &State) -> Change {
        let Some(cluster) = self.cluster(state) else { return self.adopt() };
        match self.step_ms >> 24 {
            0..64 => variants::generate(self, state, cluster),
            _ => self.common_change(state, cluster),
        }
    }

    /// Builds one of the commands that lead to a recovery and through it.
    fn common_change(&self, state: &State, cluster: &Cluster) -> Change {
        match self.kind {
            0..=9 => self.adopt(),
            10..=29 => {
                Change::ReportVerdict { verdict: self.verdict(state, cluster, u64::from(self.sort % 4) + 1) }
            }
            30..=54 => Change::StartRecovery(Box::new(self.start(state, cluster, RecoveryKind::Failover))),
            55..=60 => Change::StartRecovery(Box::new(self.start(state, cluster, RecoveryKind::Forced))),
            61..=66 => Change::StartRecovery(Box::new(self.start(state, cluster, RecoveryKind::Switchover))),
            67..=134 => self.drive(state, cluster),
            135..=139 => self.canary(state, cluster),
            140..=144 => Change::TakeOver {
                recovery: self.recovery(state, cluster),
                evidence: self.start(state, cluster, RecoveryKind::Failover).evidence,
            },
            145..=164 => self.order(state),
            165..=174 => self.acknowledge(state, cluster),
            175..=214 => self.operator_command(state, cluster),
            215..=234 => self.topology_change(state, cluster),
            235..=244 => self.invalid_command(state, cluster),
            _ => Change::Tick,
        }
    }

    fn cluster<'a>(&self, state: &'a State) -> Option<&'a Cluster> {
        let count = state.clusters.len();
        (count > 0).then(|| state.clusters.values().nth(usize::from(self.pick) % count)).flatten()
    }

    fn adopt(&self) -> Change {
        let number = self.pick % 4;
        let servers = 1 + self.sort % 4;
        let members: Vec<Member> = (0..servers).map(|n| member(number, n, (n > 0).then_some(0))).collect();
        let flavor = if number.is_multiple_of(2) { Flavor::MySql } else { Flavor::MariaDb };
        let alias = match self.extra % 4 {
            0 => None,
            1 => Some("orders".to_owned()),
            2 if self.extra < 64 => Some("no good".to_owned()),
            2 => Some(format!("c{}", self.extra % 4)),
            _ => Some(format!("alias{number}")),
        };
        let primary = (!self.sort.is_multiple_of(5)).then(|| members[0].server.clone());
        let durability = self.durability(&member(number, 1, None).server);
        Change::AdoptCluster {
            cluster: ClusterId(format!("c{number}")),
            alias,
            flavor,
            primary,
            members,
            durability,
        }
    }

    fn verdict(&self, state: &State, cluster: &Cluster, node: u64) -> Verdict {
        let newest = state.verdicts.get(&cluster.id).and_then(|all| all.get(&node)).map_or(0, |v| v.sequence);
        let hard = self.extra.is_multiple_of(2);
        let evidence = Evidence {
            primary: if hard {
                PrimaryEvidence::Gone { how: "refused".into() }
            } else {
                PrimaryEvidence::Silent { for_ms: 1_300 }
            },
            replicas: vec![],
            hard,
            urgent_round_done: !self.extra.is_multiple_of(3),
            needs_canary: self.sort % 32 == 3,
            text: "silent".into(),
        };
        let finding = match self.sort % 32 {
            0 | 1 => Finding::Healthy,
            2 => Finding::Blind { why: "own pause".into() },
            3 => Finding::Failure { class: Class::None, code: Code::UnreachablePrimary, evidence },
            _ => Finding::Failure { class: Class::Primary, code: Code::DeadPrimary, evidence },
        };
        Verdict {
            node,
            incarnation: incarnation(node, false),
            sequence: newest + u64::from(self.extra % 3),
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            subject: cluster.primary.clone().unwrap_or_else(|| server(9, 9)),
            finding,
        }
    }

    /// Builds a `StartRecovery` whose evidence is usually sufficient.
    fn start(&self, state: &State, cluster: &Cluster, kind: RecoveryKind) -> StartRecovery {
        let nodes = if self.sort.is_multiple_of(6) { 1 } else { 3 };
        let dissenting = Draw { sort: self.request % 4, ..self.clone() };
        let evidence = (1..=nodes).map(|node| {
            let drawn = Draw { sort: self.sort | 4, ..self.clone() };
            let source = if node == 3 && self.request.is_multiple_of(7) { &dissenting } else { &drawn };
            DatedVerdict { verdict: source.verdict(state, cluster, node), age_ms: u64::from(self.extra) * 9 }
        });
        let waivers = [Waiver::Verdict, Waiver::Disabled, Waiver::Block, Waiver::Loss];
        let waived = waivers.into_iter().take(usize::from(self.extra % 5));
        StartRecovery {
            kind,
            cluster: cluster.id.clone(),
            class: if self.request == 255 { Class::Settings } else { Class::Primary },
            code: (kind != RecoveryKind::Switchover).then_some(Code::DeadPrimary),
            epoch: cluster.epoch + u64::from(self.request == 254),
            generation: cluster.generation + u64::from(self.request == 253),
            subject: cluster.primary.clone().unwrap_or_else(|| server(9, 9)),
            evidence: evidence.collect(),
            revoked: vec![],
            semi_sync: self.extra.is_multiple_of(4).then(|| (1, vec![])),
            waived: if kind == RecoveryKind::Forced || self.request >= 248 {
                waived.collect()
            } else {
                vec![]
            },
            to: None,
            shown: None,
            kill_writers: false,
        }
    }

    /// Builds a command that starts a canary check on the nodes' verdicts, or finishes the running one.
    fn canary(&self, state: &State, cluster: &Cluster) -> Change {
        if let Some(open) = cluster.canary.as_ref().filter(|w| !w.settled && self.extra.is_multiple_of(2)) {
            let said = "started".into();
            return Change::SettleCanary { cluster: cluster.id.clone(), canary: open.id, said };
        }
        let needs_canary = Draw { sort: 3, extra: 1, ..self.clone() };
        let nodes = if self.sort.is_multiple_of(6) { 1 } else { 3 };
        let evidence = (1..=nodes).map(|node| DatedVerdict {
            verdict: needs_canary.verdict(state, cluster, node),
            age_ms: u64::from(self.extra) * 9,
        });
        let member_at = |at: u8| {
            let member = cluster.members.keys().nth(usize::from(at) % cluster.members.len().max(1));
            member.cloned().unwrap_or_else(|| server(9, 9))
        };
        Change::StartCanary(Box::new(StartCanaryCheck {
            cluster: cluster.id.clone(),
            epoch: cluster.epoch,
            generation: cluster.generation + u64::from(self.request == 253),
            subject: cluster.primary.clone().unwrap_or_else(|| server(9, 9)),
            evidence: evidence.collect(),
            replica: member_at(self.extra),
            candidate: member_at(self.request),
        }))
    }

    fn recovery(&self, state: &State, cluster: &Cluster) -> u64 {
        cluster
            .active_recovery
            .or_else(|| state.recoveries.keys().next_back().copied())
            .unwrap_or(u64::from(self.extra))
    }

    /// Builds a plausible next command for the cluster's running recovery.
    fn drive(&self, state: &State, cluster: &Cluster) -> Change {
        let id = self.recovery(state, cluster);
        let Some(running) = state.recoveries.get(&id) else { return Change::Tick };
        match (running.phase, self.sort % 12) {
            (_, 0) => Change::TakeOver { recovery: id, evidence: vec![] },
            (_, 1) => self.finish(cluster, id),
            (_, 3) if self.extra.is_multiple_of(2) => Change::BeginUndo {
                recovery: id,
                why: "so".into(),
                fence_unknown: self.extra.is_multiple_of(4),
            },
            (_, 2) => Change::RecordSteps { recovery: id, steps: vec![step()] },
            (Phase::Started, _) => Change::DecidePromotion {
                recovery: id,
                decision: Box::new(self.decision(cluster, &running.old_primary.server)),
            },
            (Phase::Decided, 4..=8) => Change::NextCandidate {
                recovery: id,
                why: "slow".into(),
                decision: Box::new(self.decision(cluster, &running.old_primary.server)),
            },
            (Phase::Decided, _) => Change::RecordIntent { recovery: id },
            (Phase::Intent, _) => Change::Publish { recovery: id },
            _ => self.finish(cluster, id),
        }
    }

    fn decision(&self, cluster: &Cluster, old_primary: &ServerId) -> Decision {
        let others: Vec<&Member> = cluster.members.values().filter(|m| m.server != *old_primary).collect();
        let candidate = match others.get(usize::from(self.extra) % others.len().max(1)) {
            Some(member) if self.request != 200 => member.target(),
            _ => non_member(),
        };
        Decision {
            candidate,
            channel: String::new(),
            must_hold: gtid_set(cluster.flavor, self.request % 3),
            lost: gtid_set(cluster.flavor, self.request % 2),
            semi_sync_acks: None,
            unprotected: None,
            ackers: vec![],
            siblings: others.iter().map(|m| Revoked { target: m.target(), channel: String::new() }).collect(),
            considered: vec![],
            special: Default::default(),
        }
    }

    fn finish(&self, cluster: &Cluster, recovery: u64) -> Change {
        let ending = match self.extra % 8 {
            0 => Ending::Failed,
            1 => Ending::Cancelled,
            _ => Ending::Succeeded,
        };
        let mut repointed: Vec<ServerId> = cluster.members.keys().cloned().collect();
        if self.extra.is_multiple_of(2) {
            repointed.clear();
        }
        Change::FinishRecovery {
            recovery,
            ending,
            reason: "so".into(),
            left_behind: vec![],
            repointed,
            candidate_open: self.extra.is_multiple_of(3),
        }
    }

    fn order(&self, state: &State) -> Change {
        let ids: Vec<u64> = state.rejoin_tasks.keys().copied().collect();
        let order = ids.get(usize::from(self.pick) % ids.len().max(1)).copied().unwrap_or(9);
        let stage = match self.sort % 6 {
            0 => RejoinTaskStage::Waiting,
            1 | 2 => RejoinTaskStage::Fenced,
            3 => RejoinTaskStage::Rejoining,
            4 => RejoinTaskStage::Rejoined,
            _ => RejoinTaskStage::Quarantined { errant: "x:1".into(), why: "unacknowledged".into() },
        };
        Change::AdvanceRejoinTask { task: order, stage }
    }

    fn acknowledge(&self, state: &State, cluster: &Cluster) -> Change {
        let scope = match self.sort % 4 {
            0 => AckScope::All,
            1 => AckScope::Cluster(cluster.id.clone()),
            _ => AckScope::Recovery(self.recovery(state, cluster)),
        };
        Change::Acknowledge { scope, comment: if self.extra == 0 { " ".into() } else { "seen".into() } }
    }

    /// Builds a command that an operator would send.
    fn operator_command(&self, state: &State, cluster: &Cluster) -> Change {
        let target = cluster.members.keys().nth(usize::from(self.extra) % cluster.members.len().max(1));
        let target = target.cloned().unwrap_or_else(|| server(9, 9));
        let for_ms = (!self.extra.is_multiple_of(3)).then(|| u64::from(self.step_ms % 50_000));
        let (why, enabled) = ("works".to_owned(), !self.extra.is_multiple_of(4));
        match self.sort % 12 {
            0 => Change::SetRecoveries { cluster: None, enabled, why },
            1 => Change::SetRecoveries { cluster: Some(cluster.id.clone()), enabled, why },
            2 => Change::SetDowntime { server: target, for_ms, why },
            3 => Change::SetMaintenance { cluster: cluster.id.clone(), for_ms, why },
            4 => Change::SetPromotionRule { server: target, rule: PromotionRule::Prefer, for_ms },
            5 => self.policy(state),
            6 => Change::SetAlias {
                cluster: cluster.id.clone(),
                alias: enabled.then(|| format!("alias{}", self.extra % 5)),
            },
            7 => Change::SetDurability { cluster: cluster.id.clone(), durability: self.durability(&target) },
            8 => Change::ConfirmMember { cluster: cluster.id.clone(), server: target },
            9 => Change::SetTag {
                servers: [target].into(),
                clusters: self.extra.is_multiple_of(2).then(|| cluster.id.clone()).into_iter().collect(),
                tag: format!("tag{}", self.extra % 3),
                value: enabled.then_some(why),
            },
            10 => Change::ObserveRecoveries { cluster: enabled.then(|| cluster.id.clone()), why },
            _ => Change::Note { kind: EventKind::Alert, cluster: None, server: None, text: "look".into() },
        }
    }

    fn policy(&self, state: &State) -> Change {
        let policy = Policy {
            audit_keep: 100 + u64::from(self.extra),
            recoveries_keep: 10,
            block_for_ms: if self.extra.is_multiple_of(5) { 0 } else { u64::from(self.extra) * 10_000 },
            breaker_recoveries: 1 + u32::from(self.extra % 3),
            silence_ms: if self.extra == 3 { 1 } else { 1_200 },
            ..Policy::default()
        };
        Change::SetPartOfPolicy {
            version: state.policy_version + u64::from(self.request == 9),
            policy: Box::new(quorate_core::migrate::FirstPart(policy)),
        }
    }

    fn durability(&self, acker: &ServerId) -> Durability {
        match self.extra % 3 {
            0 => Durability::Async,
            1 => Durability::SemiSync { acks: 1, ackers: vec![acker.clone()] },
            _ => Durability::Unprotected { why: "time-out 10 s".into() },
        }
    }

    /// Builds a command that changes the topology: a discovery, a new primary, or forgetting a server or
    /// cluster.
    fn topology_change(&self, state: &State, cluster: &Cluster) -> Change {
        let number = cluster.id.0.bytes().last().unwrap_or(b'0') - b'0';
        let foreign = if self.extra == 1 { (number + 1) % 4 } else { number };
        let mut changed = member(foreign, self.extra % 6, (!self.extra.is_multiple_of(6)).then_some(0));
        if self.request.is_multiple_of(5) {
            changed.state = MemberState::Changed { what: "server_id 1 was 2".into() };
        }
        let target = server(number, self.extra % 5);
        match self.sort % 10 {
            0..=4 => Change::UpdateMembers {
                cluster: cluster.id.clone(),
                generation: cluster.generation + u64::from(self.extra == 2),
                members: vec![changed],
                why: "a new replica".into(),
            },
            6 => Change::FollowPrimary {
                cluster: cluster.id.clone(),
                generation: cluster.generation,
                primary: target,
                why: "by hand".into(),
            },
            5 => Change::SetPrimary {
                cluster: cluster.id.clone(),
                generation: cluster.generation,
                durability: self.durability(&target),
                primary: target,
            },
            7 | 8 => Change::ForgetServer { cluster: cluster.id.clone(), server: target },
            _ if state.clusters.len() > 2 => Change::ForgetCluster { cluster: cluster.id.clone() },
            _ => Change::Tick,
        }
    }

    /// Builds a command that names something nonexistent or arrives in the wrong phase.
    fn invalid_command(&self, state: &State, cluster: &Cluster) -> Change {
        let id = u64::from(self.extra);
        let any =
            state.recoveries.keys().nth(usize::from(self.extra) % state.recoveries.len().max(1)).copied();
        let recovery = any.unwrap_or(id);
        match self.sort % 8 {
            0 => Change::Publish { recovery },
            1 => Change::RecordIntent { recovery },
            2 => self.finish(cluster, recovery),
            3 => Change::RecordSteps { recovery, steps: vec![step(); 90] },
            4 => Change::ForgetCluster { cluster: ClusterId("c9".into()) },
            5 => Change::AdvanceRejoinTask { task: id, stage: RejoinTaskStage::Rejoined },
            6 => state.raise_level_to(u32::from(self.extra % 4)),
            _ => Change::SetDowntime { server: server(9, 9), for_ms: Some(u64::MAX), why: String::new() },
        }
    }
}
