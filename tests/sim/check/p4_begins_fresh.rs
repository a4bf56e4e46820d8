//! P4: an automatic recovery with no side effect in the log yet is executed only by the process that proposed
//! it, and only soon after the proposal. After a late commit or a leader change, fresh verdicts are gathered
//! first.

use std::collections::BTreeMap;

use quorate_core::replicated::{Change, RecoveryKind};

use super::{Check, account::applied_command};
use crate::{trace::Event, world::World};

/// Allowance on top of `start_within` for clock drift, and for the leadership check between the commit and
/// the first step.
const MARGIN_MS: u64 = 150;

struct StartedRecovery {
    proposer: u64,
    /// Time from proposal to commit, in simulated milliseconds.
    commit_delay_ms: u64,
    /// Whether the check no longer applies: a takeover supplied fresh verdicts, a side effect is in the log,
    /// or the recovery supersedes another.
    is_exempt: bool,
}

#[derive(Default)]
pub struct BeginsFresh {
    begun: BTreeMap<u64, StartedRecovery>,
}

impl Check for BeginsFresh {
    fn id(&self) -> &'static str {
        "P4 a late start rechecks the verdicts"
    }

    fn on_event(&mut self, at: u64, event: &Event, world: &World) -> Result<(), String> {
        if let Event::StepBegan { node, step, permit, .. } = event
            && step.action.name() == "stop_receiver"
        {
            return self.check_first_step(*node, permit.recovery.parse().unwrap_or(0), world);
        }
        let Some((index, command, id)) = applied_command(event) else { return Ok(()) };
        match &command.change {
            // A recovery that supersedes another waits for that one's last step.
            Change::StartRecovery(start) if id == index && start.kind == RecoveryKind::Failover => {
                let proposed = world.proposed.get(&(command.node, command.term, command.at_ms));
                let supersedes =
                    world.group.state.recoveries.get(&id).is_some_and(|r| r.supersedes.is_some());
                let proposed = proposed.copied().unwrap_or(at);
                let begun = StartedRecovery {
                    proposer: command.node,
                    commit_delay_ms: at - proposed,
                    is_exempt: supersedes,
                };
                self.begun.insert(id, begun);
            }
            Change::TakeOver { recovery, evidence } if !evidence.is_empty() => self.exempt(*recovery),
            Change::RecordSteps { recovery, .. } | Change::DecidePromotion { recovery, .. } => {
                self.exempt(*recovery);
            }
            _ => {}
        }
        Ok(())
    }
}

impl BeginsFresh {
    fn check_first_step(&self, node: u64, id: u64, world: &World) -> Result<(), String> {
        let Some(begun) = self.begun.get(&id).filter(|begun| !begun.is_exempt) else { return Ok(()) };
        if begun.proposer != node {
            return Err(format!("node {node} begins recovery {id}, which node {} proposed", begun.proposer));
        }
        match begun.commit_delay_ms > world.group.state.policy.start_within_ms + MARGIN_MS {
            true => Err(format!(
                "node {node} begins recovery {id}, committed {} ms after it was proposed",
                begun.commit_delay_ms
            )),
            false => Ok(()),
        }
    }

    fn exempt(&mut self, recovery: u64) {
        if let Some(begun) = self.begun.get_mut(&recovery) {
            begun.is_exempt = true;
        }
    }
}
