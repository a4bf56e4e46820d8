//! A failover promoted the most complete server, and another one is preferred: that takes over once it has caught up, by an ordinary
//! switchover (`core::plan::second_step`).

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use super::{Message, rescue::Pass, start};
use crate::{
    core::{
        analysis::Class,
        plan::{revoked, second_step},
        replicated::{Kind, State, command::StartRecovery},
    },
    model::{
        facts::ServerFacts,
        server::{ClusterId, ServerId},
    },
    server::group::SELF,
};

impl Pass {
    /// Looks for that server, and lets it take over.
    pub(super) async fn take_second_step(&self, id: &ClusterId, facts: &BTreeMap<ServerId, ServerFacts>) {
        let Some((start, wish)) = self.tools.read(|state| planned(state, id, facts)) else { return };
        tracing::info!(cluster = %id, wish, "second step of a failover");
        let (reply, answer) = oneshot::channel();
        let message =
            Message::Operator { start: Box::new(start), by: SELF.to_owned(), request_id: None, reply };
        if self.inbox.send(message).await.is_ok()
            && let Ok(Err(why)) = answer.await
        {
            tracing::info!(cluster = %id, ?why, "the second step is not taken");
        }
    }
}

fn planned(
    state: &State,
    id: &ClusterId,
    facts: &BTreeMap<ServerId, ServerFacts>,
) -> Option<(StartRecovery, String)> {
    let cluster = state.clusters.get(id)?;
    let failover = second_step::after(state, cluster, SELF)?;
    if state.automatic_pause(cluster).is_some() || state.open_operations(id).next().is_some() {
        return None;
    }
    let among: BTreeSet<&ServerId> = failover.revoked.iter().map(|revoked| &revoked.target.server).collect();
    let better = second_step::better(state, cluster, &failover.old_primary.address, &among, facts)?;
    let wish = format!("{} is preferred as the primary, and has caught up", better.address);
    let start = StartRecovery {
        kind: Kind::Switchover,
        cluster: id.clone(),
        class: Class::Primary,
        code: None,
        epoch: cluster.epoch,
        generation: cluster.generation,
        subject: cluster.primary.clone()?,
        evidence: Vec::new(),
        revoked: revoked::of(cluster, |_| false),
        semi_sync: start::semi_sync(cluster),
        waived: Vec::new(),
        to: Some(better.server.clone()),
        kill_writers: false,
    };
    Some((start, wish))
}
