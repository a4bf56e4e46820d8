//! Applies the command that keeps the records of `replicated::prepared_xa`.

use super::{Applied, Context, members::unknown};
use crate::{
    refusal::Refusal,
    replicated::{EventKind, State, prepared_xa::XaCheck},
};
use quorate_model::server::{ClusterId, ServerId};

impl State {
    pub(super) fn record_xa_check(
        &mut self,
        context: &mut Context<'_>,
        (cluster, server): (&ClusterId, &ServerId),
        check: XaCheck,
    ) -> Result<Applied, Refusal> {
        let member = self.cluster_mut(cluster)?.members.get(server);
        let address = member.ok_or_else(|| unknown("server", &server.0))?.address.to_string();
        let was_offline = self.is_offline_for_xa(server);
        self.xa_checks.insert(server.clone(), check);
        let (kind, text) = match (was_offline, check.held_up_to.is_some()) {
            (false, true) => (
                EventKind::Alert,
                format!(
                    "{address} is kept in offline_mode until the transactions from its time as the primary have ended, \
                     because XA COMMIT succeeds despite read-only. If XA RECOVER lists any, commit them or roll them \
                     back on the present primary"
                ),
            ),
            (true, false) => (EventKind::Maintenance, format!("{address} is no longer kept in offline_mode")),
            _ => return Ok(Applied::default()),
        };
        self.audit(context, kind, Some(cluster), Some(address), None, text);
        Ok(Applied::default())
    }
}
