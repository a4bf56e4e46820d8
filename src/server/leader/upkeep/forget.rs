//! A new primary whose old source could not be forgotten at its promotion (a backup's lock held that off, or a grant was
//! missing) forgets it as soon as it can: started anew it would replicate from there again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::Pass;
use crate::{
    core::{
        operation::warrant::Warrant,
        replicated::recovery::Ending,
        step::{Action, Step},
        structure::Cluster,
    },
    model::{
        facts::{Receiver, ServerFacts},
        server::ServerId,
    },
    server::driver::Driver,
};

/// Bound of the attempt; the next pass makes another.
const WITHIN: Duration = Duration::from_secs(2);

impl Pass {
    pub(super) async fn forget_source(
        &self,
        cluster: &Cluster,
        facts: &BTreeMap<ServerId, Arc<ServerFacts>>,
    ) {
        let Some(facts) = cluster.primary.as_ref().and_then(|primary| facts.get(primary)) else { return };
        let Some((recovery, step)) = self.left_over(cluster, facts) else { return };
        let driver = Driver::new(&self.tools, self.term, Warrant::Promoted(recovery));
        let Ok(end) = driver.step(step.clone(), WITHIN).await else { return };
        tracing::info!(recovery, step = %step, end = %end, "the source of before its promotion");
    }

    /// What is left to do there of the recovery that made it the primary, which allows it still.
    fn left_over(&self, cluster: &Cluster, facts: &ServerFacts) -> Option<(u64, Step)> {
        self.tools.read(|state| {
            let now = state.clusters.get(&cluster.id).filter(|now| now.slot.is_none())?;
            let primary = now.primary_member()?;
            let made = state.recoveries.values().rev().find(|recovery| {
                recovery.cluster == now.id
                    && recovery.ending == Some(Ending::Succeeded)
                    && recovery.epoch + 1 == now.epoch
            })?;
            let decision = made.decision.as_ref().filter(|d| d.candidate.server == primary.server)?;
            let left = facts.channels.iter().find(|channel| {
                channel.name.eq_ignore_ascii_case(&decision.channel)
                    && channel.receiver == Receiver::Stopped
                    && channel.is_from(&made.old_primary.identity, &made.old_primary.address)
            })?;
            let action = Action::Detach { channel: left.name.clone(), until: decision.must_hold.clone() };
            Some((made.id, Step::new(primary.target(), action)))
        })
    }
}
