//! The warnings of `check`: limits of a failover that apply to a cluster although nothing is misconfigured.

use super::NodeBackend;
use crate::{
    api::backend::CheckFinding,
    core::{
        analysis::{
            checks::{self, Check, Finding},
            members::server::ServerView,
            problem::View,
        },
        plan::acker_placement,
    },
    model::server::{ClusterId, ServerId},
};

impl NodeBackend {
    /// Returns the warnings about a cluster, or about one server of it, from this node's observations.
    pub(super) async fn warnings(&self, id: &ClusterId, only: Option<&ServerId>) -> Vec<CheckFinding> {
        let Ok(cluster) = self.cluster(id) else { return Vec::new() };
        let snapshot = self.observer.snapshot(id.clone()).await.unwrap_or_default();
        let node = self.raft.node_id();
        self.raft.read(|state| {
            let view = View {
                cluster: &cluster,
                observations: &snapshot.observations,
                policy: state.policy_of(id),
                downtimes: &state.downtimes,
                orders: &state.orders,
                now_ms: snapshot.now_ms,
                urgent_round_done_ms: None,
                recoveries_running: cluster.slot.is_some(),
                moving: &snapshot.moving,
            };
            let mut warnings = Vec::new();
            for member in
                cluster.members.values().filter(|member| only.is_none_or(|only| *only == member.server))
            {
                let server = ServerView::new(&view, None, member);
                let mut limits = checks::limits(&server);
                let advice = server.is_primary.then(|| acker_placement::standing_advice(state, &cluster));
                limits.extend(advice.flatten().map(|(what, mend)| Finding {
                    check: Check::Durability,
                    what,
                    mend,
                }));
                warnings.extend(limits.into_iter().map(|limit| CheckFinding {
                    check: limit.check.name().to_owned(),
                    server: member.address.to_string(),
                    text: limit.what,
                    mend: limit.mend,
                    nodes: [node].into(),
                }));
            }
            warnings
        })
    }
}
