//! Records a lost datacenter for the circuit breaker.

use super::{Applied, Context};
use crate::{
    refusal::Refusal,
    replicated::{
        EventKind, Recovery, RecoveryKind, State,
        breaker::{EXEMPT_FOR_MS, Outage, UnreachableServers},
    },
};

impl State {
    pub(super) fn record_outage(
        &mut self,
        context: &mut Context<'_>,
        datacenter: &str,
        unreachable: &UnreachableServers,
    ) -> Result<Applied, Refusal> {
        self.check_outage(datacenter, unreachable)?;
        let (now, before) = (self.log_time_ms, self.outages.get(datacenter).cloned());
        let counted_since_ms = match &before {
            Some(before) => before.confirmed_ms.saturating_add(EXEMPT_FOR_MS),
            None => now.saturating_sub(EXEMPT_FOR_MS),
        };
        self.uncount_failovers(datacenter, counted_since_ms);
        let acknowledged = before.as_ref().is_some_and(|before| before.acknowledged);
        self.outages.insert(datacenter.to_owned(), Outage { confirmed_ms: now, acknowledged });
        if before.is_none() {
            let text = format!(
                "a majority of the nodes cannot reach the servers of datacenter {datacenter}; the circuit \
                 breaker does not count failovers out of it"
            );
            self.audit(context, EventKind::Alert, None, None, None, text);
        }
        Ok(Applied::default())
    }

    /// Takes the failovers that started before the loss of their datacenter was agreed out of the breaker's
    /// count, so that an unrelated failure can still be repaired.
    fn uncount_failovers(&mut self, datacenter: &str, since_ms: u64) {
        let is_caused = |recovery: &&Recovery| {
            let cluster = self.clusters.get(&recovery.cluster);
            let old_primary = cluster.and_then(|cluster| cluster.members.get(&recovery.old_primary.server));
            recovery.kind == RecoveryKind::Failover
                && old_primary.and_then(|member| self.datacenter_of_member(member)).as_deref()
                    == Some(datacenter)
        };
        let recent = self.recoveries.values().rev().take_while(|recovery| recovery.started_ms >= since_ms);
        let started: Vec<u64> = recent.filter(is_caused).map(|recovery| recovery.started_ms).collect();
        for at_ms in started {
            if let Ok(position) = self.starts.binary_search(&at_ms) {
                self.starts.remove(position);
            }
        }
    }
}
