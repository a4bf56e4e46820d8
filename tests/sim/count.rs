//! Coverage counters: how often runs reached each interesting state. A batch that misses a state has not
//! tested all that it should.

use std::{borrow::Cow, collections::BTreeMap};

use quorate_core::{
    analysis::{Code, observation::ProbeResult},
    replicated::{
        Change, Command, Ending, Outcome, RecoveryKind,
        command::StartRecovery,
        drain::DrainUpdate,
        drill::DrillChange,
        reseed::{ReseedEnding, ReseedUpdate},
    },
};
use serde::{Deserialize, Serialize};

use super::{
    check::account::{applied_change, applied_command},
    fault::Point,
    raft::EntryPayload,
    trace::Event,
    world::World,
};

/// The state that shows that a batch has tested the previous feature level.
pub const HELD_PROMOTION: &str = "promotion at the previous feature level";

/// Every counted state, in the order they are shown.
pub const STATES: &[&str] = &[
    "failover succeeded",
    "promoted in one step",
    "failover cancelled",
    "forced failover",
    "switchover succeeded",
    "switchover cancelled",
    "recovery superseded",
    "recovery taken over",
    "taken over after start",
    "taken over after decision",
    "taken over after intent",
    "taken over after publication",
    "leader lost while a recovery ran",
    "start refused",
    "start committed late",
    "two candidates tied",
    "next candidate",
    "promotion with known loss",
    "promotion under semi-sync",
    "promotion on MariaDB",
    "snapshot installed",
    "snapshot installed mid-recovery",
    "membership changed",
    "membership changed mid-recovery",
    "a predecessor's session still alive",
    "step with unknown outcome",
    "old primary fenced",
    "old primary rejoined",
    "old primary quarantined",
    "canary replica restarted",
    "proposal with unknown outcome",
    "operator's request sent twice",
    "recovery while a node had no probe results",
    "old primary lost its own transactions",
    "stopped acker retired",
    HELD_PROMOTION,
];

/// States that only tier A reaches. Only there is a recovery start delayed on its way to Raft (as in the
/// multi-threaded daemon), and only there do server identities change and procedures run.
pub const MODEL_STATES: &[&str] = &[
    "verdict withdrawn while a start was proposed",
    "identity changed",
    "identity changed mid-recovery",
    "primary lost permanently",
    "drain done",
    "drain failed",
    "drain taken over",
    "drill ended",
    "reseed done",
    "automatic reseed announced",
    "errant transactions saved",
    "server rewound",
    "stalled primary replaced",
    "history loss recorded",
    "datacenter exempt",
    "upgrade finished mid-recovery",
];

/// States that only tier B reaches, or that mean something else in tier A.
pub const RAFT_STATES: &[&str] = &[
    "unsynced entries lost",
    "unsynced vote lost",
    "high-water mark write torn",
    "node stopped by a failing disk",
    "node stopped by a full disk",
    "node refused to start: disk full",
    "learner added",
    "voter added",
    "node removed",
    "node replaced",
    "leadership transferred",
    "leadership transfer failed",
    "read barrier not passed in time",
    "append pipelined",
    "leader's port refused two followers",
];

/// How often each state was reached.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(BTreeMap<Cow<'static, str>, u64>);

impl Counts {
    /// Increments a state's counter.
    pub fn record(&mut self, state: &'static str) {
        let mut all = STATES.iter().chain(MODEL_STATES).chain(RAFT_STATES);
        debug_assert!(all.any(|known| *known == state), "{state} is not a counted state");
        *self.0.entry(state.into()).or_default() += 1;
    }

    /// Returns how often a state was reached.
    pub fn count_of(&self, state: &str) -> u64 {
        self.0.get(state).copied().unwrap_or(0)
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (state, count) in &other.0 {
            *self.0.entry(state.clone()).or_default() += count;
        }
    }
}

impl World {
    /// Counts the states that an event reaches, and triggers the faults that wait for it.
    pub fn count(&mut self, event: &Event) {
        if let Some(point) = point(event) {
            self.point_reached(point);
        }
        if matches!(point(event), Some(Point::Step("promote"))) {
            self.counts.record("promoted in one step");
            for part in ["drain", "detach", "make_writable", "verify_write"] {
                self.point_reached(Point::Step(part));
            }
        }
        let running = self.is_recovery_running();
        if let Some((_, command, _)) = applied_command(event) {
            self.count_change(event, &command.change);
            self.procedure_state(command).into_iter().for_each(|state| self.counts.record(state));
        }
        let reached = match event {
            Event::Committed { entry, outcome: Some(Outcome::Refused(_)), .. } => match &entry.payload {
                EntryPayload::Command(command) if matches!(command.change, Change::StartRecovery(_)) => {
                    "start refused"
                }
                _ => return,
            },
            Event::SnapshotInstalled { .. } => {
                self.counts.record("snapshot installed");
                if !running {
                    return;
                }
                "snapshot installed mid-recovery"
            }
            Event::Committed { entry, index, .. }
                if *index > 1 && matches!(entry.payload, EntryPayload::Config(_)) =>
            {
                self.counts.record("membership changed");
                if !running {
                    return;
                }
                "membership changed mid-recovery"
            }
            Event::NodeKilled(node) | Event::NodePaused(node)
                if running && self.recovery_owner() == Some(*node) =>
            {
                "leader lost while a recovery ran"
            }
            Event::Committed { .. } if self.start_is_late(event) => "start committed late",
            Event::Sent { statements, .. }
                if statements.iter().any(|s| matches!(s, crate::fleet::Statement::KillConnection(_)))
                    && matches!(event, Event::Sent { action: "kill_predecessors", .. }) =>
            {
                "a predecessor's session still alive"
            }
            Event::OperatorResponse { request, .. } if !self.answered.insert(request.clone()) => {
                "operator's request sent twice"
            }
            Event::StepEnded { end: quorate_core::step::StepEnd::Unknown { .. }, .. } => {
                "step with unknown outcome"
            }
            _ => return,
        };
        self.counts.record(reached);
    }

    /// Returns whether the event commits a recovery start more than `start_within` after it was proposed.
    fn start_is_late(&self, event: &Event) -> bool {
        let Some((index, command, id)) = applied_command(event) else { return false };
        let proposed = self.proposed.get(&(command.node, command.term, command.at_ms));
        let within = self.group.state.policy.start_within_ms;
        matches!(command.change, Change::StartRecovery(_))
            && index == id
            && proposed.is_some_and(|at| self.now > at + within)
    }

    fn is_recovery_running(&self) -> bool {
        self.group.state.clusters.values().any(|cluster| cluster.active_recovery.is_some())
    }

    fn recovery_owner(&self) -> Option<u64> {
        let active_recovery =
            self.group.state.clusters.values().find_map(|cluster| cluster.active_recovery)?;
        self.group.state.recoveries.get(&active_recovery).map(|recovery| recovery.owner.0)
    }

    fn procedure_state(&self, command: &Command) -> Option<&'static str> {
        let state = &self.group.state;
        Some(match &command.change {
            Change::UpdateDrain { drain, update } => match &**update {
                DrainUpdate::End { .. } if state.drains.get(drain)?.term < command.term => "drain taken over",
                DrainUpdate::End { failure: None, .. } => "drain done",
                DrainUpdate::End { .. } => "drain failed",
                _ => return None,
            },
            Change::RecordDrill { change, .. } if matches!(**change, DrillChange::Finish { .. }) => {
                "drill ended"
            }
            Change::StartAutomaticReseed(_) => "automatic reseed announced",
            Change::UpdateReseed { update, .. } => match **update {
                ReseedUpdate::End { ending: ReseedEnding::Done, .. } => "reseed done",
                ReseedUpdate::Rewound => "server rewound",
                ReseedUpdate::Saved { .. } => "errant transactions saved",
                _ => return None,
            },
            Change::Publish { recovery }
                if state.recoveries.get(recovery)?.code == Some(Code::PrimaryCannotCommit) =>
            {
                "stalled primary replaced"
            }
            Change::RaiseLevel { .. } if self.is_recovery_running() => "upgrade finished mid-recovery",
            Change::RecordHistoryLoss { .. } => "history loss recorded",
            Change::RecordOutage { .. } => "datacenter exempt",
            _ => return None,
        })
    }

    /// Returns whether a node whose verdict calls the primary dead in `start` reaches that primary again. The leader
    /// logs no verdict ahead of a start, so the recovery begins and has to deal with the withdrawal.
    fn is_verdict_withdrawn(&self, start: &StartRecovery) -> bool {
        let last_probe = |node| {
            let actors = self.nodes.get(&node)?.process.as_ref()?.actors.as_ref()?;
            actors.observer.latest(&start.cluster)?.observations.remove(&start.subject)?.last_attempt
        };
        start.evidence.iter().map(|dated| &dated.verdict).any(|verdict| {
            verdict.failure().is_some_and(|(_, code, evidence)| code == Code::DeadPrimary && evidence.hard)
                && matches!(last_probe(verdict.node), Some((_, ProbeResult::Answered)))
        })
    }

    fn count_change(&mut self, event: &Event, change: &Change) {
        use quorate_core::{replicated::Phase, structure::rejoin_tasks::RejoinTaskStage};
        let recovery = |id: &u64| self.group.state.recoveries.get(id);
        let reached: Vec<&'static str> = match change {
            Change::StartRecovery(start) => {
                let superseded = applied_command(event)
                    .and_then(|(_, _, id)| recovery(&id))
                    .is_some_and(|recovery| recovery.supersedes.is_some());
                let mut reached = Vec::new();
                if self.is_verdict_withdrawn(start) {
                    reached.push("verdict withdrawn while a start was proposed");
                }
                if superseded {
                    reached.push("recovery superseded");
                }
                if start.kind == RecoveryKind::Forced {
                    reached.push("forced failover");
                }
                let blind = |t: &quorate_core::agreement::DatedVerdict| t.verdict.label() == "blind";
                if start.evidence.iter().any(blind) {
                    reached.push("recovery while a node had no probe results");
                }
                reached
            }
            Change::TakeOver { recovery: id, .. } => match recovery(id).map(|r| r.phase) {
                Some(Phase::Started) => vec!["recovery taken over", "taken over after start"],
                Some(Phase::Decided) => vec!["recovery taken over", "taken over after decision"],
                Some(Phase::Intent) => vec!["recovery taken over", "taken over after intent"],
                Some(Phase::Published) => vec!["recovery taken over", "taken over after publication"],
                _ => vec![],
            },
            Change::DecidePromotion { recovery: id, decision } => {
                let mut reached = Vec::new();
                if !decision.lost.is_empty() {
                    reached.push("promotion with known loss");
                }
                if recovery(id).is_some_and(|r| r.semi_sync.is_some()) {
                    reached.push("promotion under semi-sync");
                }
                // The product gives this reason for a replica that lost only on the tie-breakers.
                if decision.considered.iter().any(|c| c.why.starts_with("it has received as much;")) {
                    reached.push("two candidates tied");
                }
                if decision.must_hold.flavor() == quorate_model::server::Flavor::MariaDb {
                    reached.push("promotion on MariaDB");
                }
                reached
            }
            Change::NextCandidate { .. } => vec!["next candidate"],
            Change::Publish { .. }
                if self.group.state.feature_level == quorate_core::migrate::OLDEST_LEVEL =>
            {
                vec![HELD_PROMOTION]
            }
            Change::FinishRecovery { recovery: id, ending, .. } => {
                match (recovery(id).map(|r| r.kind), ending) {
                    (Some(RecoveryKind::Failover), Ending::Succeeded) => vec!["failover succeeded"],
                    (Some(RecoveryKind::Failover), Ending::Cancelled) => vec!["failover cancelled"],
                    (Some(RecoveryKind::Switchover), Ending::Succeeded) => vec!["switchover succeeded"],
                    (Some(RecoveryKind::Switchover), Ending::Cancelled) => vec!["switchover cancelled"],
                    _ => vec![],
                }
            }
            Change::AdvanceRejoinTask { stage, .. } => match stage {
                RejoinTaskStage::Fenced => vec!["old primary fenced"],
                RejoinTaskStage::Rejoined => vec!["old primary rejoined"],
                RejoinTaskStage::Quarantined { errant, .. } if errant.is_empty() => {
                    vec!["old primary quarantined", "old primary lost its own transactions"]
                }
                RejoinTaskStage::Quarantined { .. } => vec!["old primary quarantined"],
                _ => vec![],
            },
            Change::StartCanary(_) => vec!["canary replica restarted"],
            Change::RetireAcker { .. } => vec!["stopped acker retired"],
            _ => vec![],
        };
        for state in reached {
            self.counts.record(state);
        }
    }
}

/// Returns the point in a recovery that the event marks, if any.
fn point(event: &Event) -> Option<Point> {
    if let Event::StepBegan { step, .. } = event {
        return Some(Point::Step(step.action.name()));
    }
    match applied_change(event)?.0 {
        Change::StartRecovery(_) => Some(Point::Started),
        Change::DecidePromotion { .. } => Some(Point::Decided),
        Change::RecordIntent { .. } => Some(Point::Intent),
        Change::Publish { .. } => Some(Point::Published),
        _ => None,
    }
}
