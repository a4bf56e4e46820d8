//! Applies the commands about transactions that turn out to be missing: those that a primary has lost, those
//! that an old primary accepted behind the fence of a switchover, and those beyond a promotion by position.

use super::{Applied, Context, members::unknown, recoveries::wrong_phase};
use crate::{
    refusal::Refusal,
    replicated::{EventKind, Phase, State, recovery::ByPosition},
    structure::history_losses::HistoryLoss,
};
use quorate_model::{
    gtid::GtidSet,
    server::{ClusterId, ServerId},
};

impl State {
    pub(super) fn record_history_loss(
        &mut self,
        context: &mut Context<'_>,
        (id, generation): (&ClusterId, u64),
        server: &ServerId,
        loss: &HistoryLoss,
    ) -> Result<Applied, Refusal> {
        let member = self.cluster_at_generation(id, generation)?.members.get(server);
        let address = member.ok_or_else(|| unknown("server", &server.0))?.address.to_string();
        let before = self.cluster_mut(id)?.history_losses.insert(server.clone(), loss.clone());
        if loss.is_accepted {
            self.cluster_mut(id)?.drop_settled_history_losses();
        } else if before.is_none_or(|before| before.is_accepted) {
            let text = format!("primary {address} has lost {}, and may reuse these GTIDs", loss.lost);
            self.audit(context, EventKind::Alert, Some(id), Some(address), None, text);
        }
        Ok(Applied::default())
    }

    pub(super) fn record_junction(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        found: &ByPosition,
        (must_hold, lost): (&GtidSet, &GtidSet),
    ) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        let is_open = recovery.phase == Phase::Decided;
        let Some(decision) =
            recovery.decision.as_mut().filter(|d| is_open && d.special.by_position.is_some())
        else {
            return Err(wrong_phase(recovery, "decided by position"));
        };
        decision.special.by_position = Some(Box::new(found.clone()));
        (decision.must_hold, decision.lost) = (must_hold.clone(), lost.clone());
        Ok(Applied { id: Some(id), ..Applied::default() })
    }

    pub(super) fn record_late_writes(
        &mut self,
        context: &mut Context<'_>,
        id: u64,
        late: &GtidSet,
    ) -> Result<Applied, Refusal> {
        let recovery = self.owned_mut(context, id)?;
        if recovery.phase != Phase::Published {
            return Err(wrong_phase(recovery, "published"));
        }
        recovery.decision.iter_mut().for_each(|decision| decision.lost.merge(late));
        let (cluster, address) = (recovery.cluster.clone(), recovery.old_primary.address.to_string());
        let text = format!("{address} accepted {late} although it was read-only; the new primary lacks them");
        self.audit(context, EventKind::Alert, Some(&cluster), Some(address), Some(id), text);
        Ok(Applied { id: Some(id), ..Applied::default() })
    }
}
