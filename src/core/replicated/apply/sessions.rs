//! Keeps the record of the former primaries whose sessions are still to be ended.

use super::Context;
use crate::replicated::{EventKind, State};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    /// Notes that a server has been replaced as the primary, if the policy has its sessions ended.
    pub(super) fn record_demotion(&mut self, cluster: &ClusterId, server: &ServerId) {
        if self.policy_of(cluster).end_sessions_after_ms > 0 {
            self.demoted.insert(server.clone(), self.log_time_ms);
        }
    }

    pub(super) fn settle_sessions(
        &mut self,
        context: &mut Context<'_>,
        server: &ServerId,
        demoted_ms: u64,
        text: &str,
    ) {
        if self.demoted.get(server) != Some(&demoted_ms) {
            return;
        }
        self.demoted.remove(server);
        if let Some(cluster) = self.cluster_of(server).filter(|_| !text.is_empty()) {
            let (id, address) = (cluster.id.clone(), cluster.members[server].address.to_string());
            self.audit(context, EventKind::Maintenance, Some(&id), Some(address), None, text.to_owned());
        }
    }
}
