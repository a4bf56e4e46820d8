//! A replica that its binlog server feeds no more connects anew. It keeps its source, so the leader's own look is enough.

use std::sync::PoisonError;

use super::{Pass, answering, is_recent, may_repair, repair};
use crate::{
    core::{
        plan::arrange::{Fleet, Want, chores},
        replicated::{State, command::StartOperation},
        structure::Member,
    },
    model::server::ClusterId,
};

impl Pass {
    pub(super) async fn feed_starved(&self, id: &ClusterId) {
        let is_concerned = |state: &State| {
            let cluster = state.clusters.get(id).filter(|cluster| may_repair(state, cluster));
            cluster.is_some_and(|cluster| cluster.members.values().any(Member::is_binlog_server))
        };
        if !self.tools.read(is_concerned) {
            return;
        }
        let Some(seen) = self.observer.look(id.clone()).await else { return };
        let (facts, now_ms) = (answering(&seen), self.log_now_ms());
        let starts: Vec<StartOperation> = self.tools.read(|state| {
            let Some(cluster) = state.clusters.get(id) else { return Vec::new() };
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            let starved = waiting.entry(id.clone()).or_default().starved(cluster, &facts, seen.now_ms);
            let fleet = Fleet::new(cluster, &facts).by(state);
            let restart = |(server, source)| {
                let (plan, words) = chores::plan(state, &fleet, &server, &Want::Restart).ok()?;
                let wish = format!("{words}: binlog server {} sends it nothing", fleet.name(&source));
                let was_tried = state.operations.values().any(|o| o.wish == wish && is_recent(o, now_ms));
                (!was_tried).then(|| repair(state, cluster, (plan, wish), Vec::new()))
            };
            starved.into_iter().filter_map(restart).collect()
        });
        self.start(id, starts).await;
    }
}
