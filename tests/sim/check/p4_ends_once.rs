//! P4: every recovery that started ends exactly once, and the audit log records its end exactly once.
//! `converges` checks that none is left running.

use std::collections::BTreeMap;

use quorate_core::replicated::{Change, EventKind, Phase};

use super::{Check, account::applied_command};
use crate::{trace::Event, world::World};

#[derive(Default)]
pub struct EndsOnce {
    /// Whether each recovery that started has ended, by id.
    ended: BTreeMap<u64, bool>,
}

impl Check for EndsOnce {
    fn id(&self) -> &'static str {
        "P4 a recovery ends once"
    }

    fn on_event(&mut self, _: u64, event: &Event, world: &World) -> Result<(), String> {
        let Some((index, command, id)) = applied_command(event) else { return Ok(()) };
        match &command.change {
            Change::StartRecovery(_) if id == index => {
                if let Some(superseded) = world.group.state.recoveries.get(&id).and_then(|r| r.supersedes) {
                    self.record_end(superseded)?;
                }
                self.ended.insert(id, false);
            }
            Change::FinishRecovery { recovery, .. } => self.record_end(*recovery)?,
            Change::BeginUndo { recovery, .. }
            | Change::RecordIntent { recovery }
            | Change::Publish { recovery }
            | Change::DecidePromotion { recovery, .. }
                if self.ended.get(recovery) != Some(&false) =>
            {
                return Err(format!(
                    "{} for recovery {recovery}, which is not running",
                    command.change.name()
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn end(&mut self, world: &World) -> Result<(), String> {
        for (id, ended) in &self.ended {
            let logged = world.group.state.audit.iter();
            let logged =
                logged.filter(|e| e.kind == EventKind::RecoveryEnded && e.recovery == Some(*id)).count();
            if logged != usize::from(*ended) {
                return Err(format!("the audit log records the end of recovery {id} {logged} times"));
            }
            let record = world.group.state.recoveries.get(id);
            if record.is_some_and(|record| (record.phase == Phase::Ended) != *ended) {
                return Err(format!(
                    "the record of recovery {id} disagrees with the log about whether it ended"
                ));
            }
        }
        Ok(())
    }
}

impl EndsOnce {
    fn record_end(&mut self, id: u64) -> Result<(), String> {
        match self.ended.insert(id, true) {
            Some(false) => Ok(()),
            Some(true) => Err(format!("recovery {id} ends a second time")),
            None => Err(format!("recovery {id} ends and never started")),
        }
    }
}
