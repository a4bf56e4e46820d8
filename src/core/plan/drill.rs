//! Decides whether a cluster is ready for a drill, and what a running drill does next.
//!
//! The next action follows from the replicated state alone, so any leader can continue a drill.

#[cfg(test)]
mod tests;
mod verify;

use std::collections::BTreeMap;

pub use self::verify::{Verification, summarize};
use super::guard::{self, Chosen, Use};
use crate::{
    refusal::format_seconds,
    replicated::{
        Ending, OperationStatus, Recovery, RecoveryKind, State,
        drill::{DrillPhase, DrillVerdict, PhaseResult, RunningDrill},
    },
    structure::Cluster,
};
use quorate_model::{facts::ServerFacts, server::ServerId};

/// The time that a drill may take in addition to its waits. After that it stops where it is, because nobody
/// expects another switchover.
const TIME_LIMIT_MS: u64 = 300_000;
/// The number of phases that may each use up the drill's `wait_ms`.
const WAITING_PHASES: u64 = 5;

/// The next action of a drill.
#[derive(Debug, Clone, PartialEq)]
pub enum DrillAction {
    /// Waits for a running recovery or operation.
    Wait,
    /// Starts the switchover of `phase`.
    Switch {
        phase: DrillPhase,
        to: ServerId,
    },
    /// Verifies the replicas.
    Verify(DrillPhase),
    /// Moves replicas back below the temporary primary.
    Restore {
        replicas: Vec<ServerId>,
        below: ServerId,
    },
    /// Records the result of a phase whose switchover or operation has ended.
    Record(PhaseResult),
    Finish(DrillVerdict),
}

/// Returns the reasons why a drill could not verify every member or switch back, apart from the cluster's
/// problems. `facts` are the members' current facts.
pub fn obstacles(state: &State, cluster: &Cluster, facts: &BTreeMap<ServerId, ServerFacts>) -> Vec<String> {
    let mut found = Vec::new();
    for member in cluster.members.values() {
        let address = &member.address;
        if let Some(downtime) = state.downtimes.get(&member.server) {
            found.push(format!("{address} is in downtime (set by {}): {}", downtime.by, downtime.why));
        } else if !member.is_in_service() {
            found.push(format!("{address} is out of service"));
        } else if !facts.contains_key(&member.server) {
            found.push(format!("{address} does not respond"));
        }
    }
    let Some(primary) = cluster.primary_member() else { return found };
    let Some(facts) = facts.get(&primary.server) else { return found };
    let obstacle = if let Err(hold) =
        guard::may(state, cluster, (primary, Some(facts)), Use::Promote, Chosen::ByOperator)
    {
        hold.to_string()
    } else if !facts.log_replica_updates {
        "log_replica_updates is off".to_owned()
    } else if facts.channels.len() > usize::from(cluster.co_primary().is_some()) {
        "it replicates from another source".to_owned()
    } else {
        return found;
    };
    found.push(format!("the drill could not switch back to {}: {obstacle}", primary.address));
    found
}

/// Returns the delay of each delayed replica, in seconds.
pub fn delays(cluster: &Cluster, facts: &BTreeMap<ServerId, ServerFacts>) -> BTreeMap<ServerId, u64> {
    let delays = cluster.members.values().filter_map(|member| {
        Some((member.server.clone(), cluster.channel_of(member, facts.get(&member.server)?)?.delay_s))
    });
    delays.filter(|(_, delay_s)| *delay_s > 0).collect()
}

/// A running drill with the state that it is part of.
pub struct DrillView<'a> {
    pub state: &'a State,
    pub cluster: &'a Cluster,
    pub drill: &'a RunningDrill,
}

impl DrillView<'_> {
    /// Returns the next action. `now_ms` is the log time.
    pub fn next_action(&self, now_ms: u64) -> DrillAction {
        let Some(phase) = self.current_phase() else { return self.finish(None) };
        let RunningDrill { record, resumed_wall_ms, .. } = self.drill;
        let elapsed_ms = now_ms
            .saturating_sub(record.started_ms)
            .max(resumed_wall_ms.saturating_sub(record.started_wall_ms));
        let limit_ms = TIME_LIMIT_MS.saturating_add(self.drill.start.wait_ms.saturating_mul(WAITING_PHASES));
        if elapsed_ms > limit_ms {
            return self.finish(Some(format!("it did not end within {}", format_seconds(limit_ms / 1_000))));
        }
        // Waiting for any recovery lets the verdict name the server that is the primary afterwards.
        if self.cluster.active_recovery.is_some() {
            return DrillAction::Wait;
        }
        if let Some(result) = self.unrecorded_switchover(phase) {
            return DrillAction::Record(result);
        }
        if let Some(why) = self.interruption(phase) {
            return self.finish(Some(why));
        }
        match phase {
            DrillPhase::SwitchOver => {
                DrillAction::Switch { phase, to: self.drill.start.temporary_primary.clone() }
            }
            DrillPhase::SwitchBack => DrillAction::Switch { phase, to: self.drill.primary.clone() },
            DrillPhase::Restore => self.restore(),
            DrillPhase::Check | DrillPhase::Verify | DrillPhase::VerifyAgain => DrillAction::Verify(phase),
        }
    }

    /// Returns the phase that follows the recorded ones, or `None` if the drill has nothing left to do.
    ///
    /// A failed verification does not stop the drill. If a replica cannot replicate from the temporary
    /// primary, switching back is what repairs it.
    pub fn current_phase(&self) -> Option<DrillPhase> {
        let last = self.drill.record.phases.last()?;
        match (last.phase, last.failure.is_some()) {
            (DrillPhase::Verify, _) => Some(DrillPhase::SwitchBack),
            (DrillPhase::VerifyAgain, _) | (_, true) => None,
            (DrillPhase::Check, _) => Some(DrillPhase::SwitchOver),
            (DrillPhase::SwitchOver, _) => Some(DrillPhase::Verify),
            (DrillPhase::SwitchBack, _) if self.own_replicas().next().is_some() => Some(DrillPhase::Restore),
            (DrillPhase::SwitchBack | DrillPhase::Restore, _) => Some(DrillPhase::VerifyAgain),
        }
    }

    /// Returns the replicas that the temporary primary had at the start, and that are still members.
    fn own_replicas(&self) -> impl Iterator<Item = &ServerId> {
        let RunningDrill { sources, start, primary, .. } = self.drill;
        let below = sources.iter().filter(|(_, source)| **source == start.temporary_primary);
        below
            .map(|(server, _)| server)
            .filter(move |server| *server != primary && self.cluster.members.contains_key(*server))
    }

    fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.state.recoveries_of(&self.cluster.id).filter(|recovery| recovery.id > self.drill.record.id)
    }

    fn is_own(&self, recovery: &Recovery) -> bool {
        recovery.kind == RecoveryKind::Switchover
            && recovery.requested_by == Some(self.drill.record.requester())
    }

    /// Returns the result of the phase if it is a switchover that has ended.
    fn unrecorded_switchover(&self, phase: DrillPhase) -> Option<PhaseResult> {
        let to = match phase {
            DrillPhase::SwitchOver => &self.drill.start.temporary_primary,
            DrillPhase::SwitchBack => &self.drill.primary,
            _ => return None,
        };
        let recovery = self.recoveries().find(|own| self.is_own(own) && own.to.as_ref() == Some(to))?;
        let failure = (recovery.ending? != Ending::Succeeded).then(|| {
            format!("switchover {} to {} did not succeed: {}", recovery.id, self.address(to), recovery.reason)
        });
        Some(PhaseResult {
            phase,
            took_ms: recovery.ended_ms?.saturating_sub(recovery.started_ms),
            recovery: Some(recovery.id),
            write_pause_ms: write_pause_ms(recovery),
            failure,
        })
    }

    /// Returns the reason why the drill must stop changing the cluster, if there is one.
    fn interruption(&self, phase: DrillPhase) -> Option<String> {
        if let Some(other) = self.recoveries().find(|recovery| !self.is_own(recovery)) {
            let kind = if other.kind == RecoveryKind::Switchover { "switchover" } else { "failover" };
            return Some(format!("{kind} {} of {} interrupted it", other.id, other.old_primary.address));
        }
        if self.cluster.primary.as_ref() != Some(self.primary_during(phase)) {
            return Some("the primary was changed outside Quorate".into());
        }
        if let Some(refusal) = self.state.drill_suspension(self.cluster) {
            return Some(format!("it was stopped because {refusal}"));
        }
        // A switchover promotes the server that it names even in downtime, and ends that downtime.
        let next_primary = match phase {
            DrillPhase::SwitchOver => &self.drill.start.temporary_primary,
            _ => &self.drill.primary,
        };
        let downtime = self.state.downtimes.get(next_primary)?;
        Some(format!("it was stopped because {} put {} in downtime", downtime.by, self.address(next_primary)))
    }

    /// Returns the server that is the primary when `phase` begins.
    fn primary_during(&self, phase: DrillPhase) -> &ServerId {
        match phase {
            DrillPhase::Verify | DrillPhase::SwitchBack => &self.drill.start.temporary_primary,
            _ => &self.drill.primary,
        }
    }

    fn restore(&self) -> DrillAction {
        let requester = self.drill.record.requester();
        let mut operations = self.state.operations_of(&self.cluster.id);
        let Some(operation) = operations.find(|own| own.id > self.drill.record.id && own.by == requester)
        else {
            let below = self.drill.start.temporary_primary.clone();
            return DrillAction::Restore { replicas: self.own_replicas().cloned().collect(), below };
        };
        let Some(ended_ms) = operation.ended_ms else { return DrillAction::Wait };
        let failure = (operation.status != OperationStatus::Done).then(|| {
            format!("operation {} did not move the replicas back: {}", operation.id, operation.status.why())
        });
        let took_ms = ended_ms.saturating_sub(operation.started_ms);
        DrillAction::Record(PhaseResult::new(DrillPhase::Restore, took_ms, failure))
    }

    fn finish(&self, interruption: Option<String>) -> DrillAction {
        let failed = self.drill.record.phases.iter().filter_map(|phase| phase.failure.clone());
        let reasons: Vec<String> = failed.chain(interruption).collect();
        DrillAction::Finish(match reasons.is_empty() {
            true => DrillVerdict::default(),
            false => {
                DrillVerdict { failure: Some(reasons.join("; ")), restore_commands: self.restore_commands() }
            }
        })
    }

    /// Returns the commands that restore the original primary and the temporary primary's replicas.
    fn restore_commands(&self) -> Vec<String> {
        let RunningDrill { primary, start, record, .. } = self.drill;
        let mut commands = Vec::new();
        if self.cluster.primary.as_ref() != Some(primary) {
            commands.push(format!("quorate switchover {} --to {}", self.cluster.name(), record.primary));
        }
        let is_temporary_primary = self.cluster.primary.as_ref() == Some(&start.temporary_primary);
        let must_move = |server: &&ServerId| {
            is_temporary_primary
                || self.cluster.members[*server].source.as_ref() != Some(&start.temporary_primary)
        };
        let replicas: Vec<String> =
            self.own_replicas().filter(must_move).map(|id| self.address(id)).collect();
        if !replicas.is_empty() {
            commands.push(format!(
                "quorate move {} --below {}",
                replicas.join(" "),
                record.temporary_primary
            ));
        }
        commands
    }

    /// Returns the address of a member, or its id if it has been forgotten.
    pub fn address(&self, server: &ServerId) -> String {
        self.cluster.members.get(server).map_or_else(|| server.0.clone(), |member| member.address.to_string())
    }
}

/// Returns the time from the statement that made the old primary read-only to the response to the one that made
/// the new primary writable. Step times of different leaders cannot be compared, so a switchover that changed
/// its leader has no result.
fn write_pause_ms(recovery: &Recovery) -> Option<u64> {
    let first = recovery.steps.iter().find(|step| step.step == "make_read_only")?;
    let last = recovery.steps.iter().rfind(|step| step.step == "make_writable")?;
    let is_comparable = recovery.steps.iter().all(|step| step.node == first.node);
    (last.at_ms + last.took_ms).checked_sub(first.at_ms).filter(|_| is_comparable)
}
