//! Applies the commands about members whose data may have been replaced.

use std::collections::BTreeMap;

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{
        EventKind, State,
        baselines::{Baseline, Replacement},
    },
    structure::{MemberState, rejoin_tasks::RejoinTaskStage},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    pub(super) fn record_baselines(
        &mut self,
        cluster: &ClusterId,
        baselines: &BTreeMap<ServerId, Option<Baseline>>,
    ) -> Result<Applied, Refusal> {
        let members = &self.clusters.get(cluster).ok_or_else(|| unknown("cluster", &cluster.0))?.members;
        for (server, baseline) in baselines.iter().filter(|(server, _)| members.contains_key(*server)) {
            match baseline {
                Some(baseline) => self.baselines.insert(server.clone(), baseline.clone()),
                None => self.baselines.remove(server),
            };
        }
        Ok(Applied::default())
    }

    pub(super) fn quarantine_replaced(
        &mut self,
        context: &mut Context<'_>,
        (id, generation): (&ClusterId, u64),
        server: &ServerId,
        evidence: &Replacement,
    ) -> Result<Applied, Refusal> {
        let cluster = self.cluster_at_generation(id, generation)?;
        if let Some(recovery) = cluster.active_recovery {
            return Err(Refusal::RecoveryLockHeld { what: "recovery".into(), id: recovery });
        }
        let member = cluster.members.get(server).ok_or_else(|| unknown("server", &server.0))?;
        let address = member.address.to_string();
        if cluster.primary.as_ref() == Some(server) || member.is_quarantined() {
            return Err(Refusal::Invalid(format!("{address} is the primary, or is quarantined already")));
        }
        let why = format!(
            "seems to have been restored or reset, because it {evidence}. Start its replication at the position of \
             its data and then run `quorate confirm {address}`, or run `quorate reseed {address}`"
        );
        if let Some(task) = self.rejoin_task_of(server).map(|task| task.id) {
            let stage = RejoinTaskStage::Quarantined { errant: String::new(), why };
            return self.advance_rejoin_task(context, task, &stage);
        }
        let text = format!("{address} is quarantined: it {why}");
        let cluster = self.cluster_mut(id)?;
        let state = MemberState::Quarantined { errant: String::new(), why };
        cluster.members.entry(server.clone()).and_modify(|member| member.state = state);
        cluster.generation += 1;
        self.audit(context, EventKind::Quarantined, Some(id), Some(address), None, text);
        Ok(Applied::default())
    }
}
