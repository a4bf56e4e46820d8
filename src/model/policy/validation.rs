//! Validation of a policy: the bounds of each value, and the values against each other.

use super::Policy;
use crate::{
    filters,
    lag::LagSource,
    query,
    sinks::{self, AskFirst},
};

/// The longest duration in a policy: 366 days.
pub(super) const TIME_MS_MAX: u64 = 366 * 86_400_000;
/// The upper bound of the keys that count records, recoveries or moves.
const COUNT_MAX: u64 = 100_000;
/// The upper bound of `semi_sync_acks` (MySQL 8.4 manual, `rpl_semi_sync_source_wait_for_replica_count`).
const ACKS_MAX: u64 = 65_535;
/// The maximum number of entries in `datacenters`, `regions` and `replication_tls`.
const SERVERS_MAX: usize = 10_000;
/// The longest key or value in those maps.
const NAME_MAX: usize = 300;

impl Policy {
    /// Validates each value and the constraints between values. The error message names the key.
    pub fn check(&self) -> Result<(), String> {
        let at_least = |key: &str, value: u64, least: u64| match value >= least {
            true => Ok(()),
            false => Err(format!("policy key `{key}` is {value}; it must be at least {least}")),
        };
        self.check_upper_bounds()?;
        sinks::check(&self.sinks)?;
        self.ask_first.as_ref().map_or(Ok(()), AskFirst::check)?;
        self.lag_by.as_ref().map_or(Ok(()), LagSource::check)?;
        sinks::check_pre_hooks(&self.pre_hooks)?;
        self.check_queries_and_filters()?;
        at_least("primary_probe_interval_ms", self.primary_probe_interval_ms, 50)?;
        at_least("replica_probe_interval_ms", self.replica_probe_interval_ms, 100)?;
        at_least("inventory_interval_ms", self.inventory_interval_ms, 1_000)?;
        at_least("silence_ms", self.silence_ms, 2 * self.primary_probe_interval_ms)?;
        if self.demote_isolated_ms > 0 {
            at_least("demote_isolated_ms", self.demote_isolated_ms, 500)?;
            at_least("silence_ms", self.silence_ms, self.demote_isolated_ms.saturating_add(500))?;
        }
        at_least("urgent_round_ms", self.urgent_round_ms, 50)?;
        at_least("verdict_fresh_for_ms", self.verdict_fresh_for_ms, 200)?;
        at_least("start_within_ms", self.start_within_ms, 100)?;
        at_least("retry_backoff_max_ms", self.retry_backoff_max_ms, self.retry_backoff_ms)?;
        at_least("breaker_recoveries", self.breaker_recoveries.into(), 1)?;
        at_least("breaker_window_ms", self.breaker_window_ms, 1_000)?;
        at_least("revoke_deadline_ms", self.revoke_deadline_ms, 50)?;
        at_least("drain_deadline_ms", self.drain_deadline_ms, 100)?;
        at_least("drain_max_ms", self.drain_max_ms, self.drain_deadline_ms)?;
        at_least("heartbeat_ms", self.heartbeat_ms, 50)?;
        at_least("connect_retry_s", self.connect_retry_s, 1)?;
        at_least("switchover_pause_ms", self.switchover_pause_ms, 100)?;
        at_least("audit_keep", self.audit_keep, 100)?;
        at_least("recoveries_keep", self.recoveries_keep, 10)?;
        at_least("recoveries_at_once", self.recoveries_at_once.into(), 1)?;
        at_least("auto_reseeds_at_once", self.auto_reseeds_at_once.into(), 1)?;
        at_least("moves_at_once", self.moves_at_once.into(), 1)?;
        at_least("semi_sync_acks", self.semi_sync_acks.into(), 1)
    }

    fn check_queries_and_filters(&self) -> Result<(), String> {
        let query = |sql: &Option<String>| sql.as_deref().map_or(Ok(()), query::check).map_err(str::to_owned);
        let results = [
            ("datacenter_query", query(&self.datacenter_query)),
            ("cluster_alias_query", query(&self.cluster_alias_query)),
            ("server_alias_query", query(&self.server_alias_query)),
            ("never_promote", filters::check_for_servers(&self.never_promote)),
            ("never_recover", filters::check_for_servers(&self.never_recover)),
            ("failover_clusters", filters::check(self.failover_clusters.iter())),
            ("source_repair_clusters", filters::check(self.source_repair_clusters.iter())),
            ("cluster_aliases", filters::check(self.cluster_aliases.iter().map(|(filter, _)| filter))),
        ];
        results
            .into_iter()
            .try_for_each(|(key, result)| result.map_err(|why| format!("policy key `{key}` {why}")))
    }

    /// Checks the upper bounds, so that adding a value to a timestamp cannot overflow.
    fn check_upper_bounds(&self) -> Result<(), String> {
        let within = |key: &str, value: u64, max: u64| match value <= max {
            true => Ok(()),
            false => Err(format!("policy key `{key}` is {value}; it must be at most {max}")),
        };
        for (key, value) in self.times_ms() {
            within(key, value, TIME_MS_MAX)?;
        }
        within("connect_retry_s", self.connect_retry_s, TIME_MS_MAX / 1_000)?;
        within("lag_s", self.lag_s, TIME_MS_MAX / 1_000)?;
        within("failover_lag_max_s", self.failover_lag_max_s, TIME_MS_MAX / 1_000)?;
        within("breaker_recoveries", self.breaker_recoveries.into(), COUNT_MAX)?;
        within("semi_sync_acks", self.semi_sync_acks.into(), ACKS_MAX)?;
        within("moves_at_once", self.moves_at_once.into(), COUNT_MAX)?;
        within("recoveries_at_once", self.recoveries_at_once.into(), COUNT_MAX)?;
        within("auto_reseeds_at_once", self.auto_reseeds_at_once.into(), COUNT_MAX)?;
        within("breaker_percent", self.breaker_percent.unwrap_or(0).into(), 100)?;
        within("breaker_datacenters", self.breaker_datacenters.unwrap_or(0).into(), 100)?;
        within("audit_keep", self.audit_keep, COUNT_MAX)?;
        within("recoveries_keep", self.recoveries_keep, COUNT_MAX)?;
        let long = |(address, name): (&String, &String)| address.len() > NAME_MAX || name.len() > NAME_MAX;
        if self.replication_tls.len() > SERVERS_MAX
            || self.replication_tls.keys().any(|name| name.len() > NAME_MAX)
        {
            return Err(format!(
                "policy key `replication_tls` allows at most {SERVERS_MAX} entries, with names of at \
                 most {NAME_MAX} characters"
            ));
        }
        for (key, names) in [("datacenters", &self.datacenters), ("regions", &self.regions)] {
            if names.len() > SERVERS_MAX || names.iter().any(long) {
                return Err(format!(
                    "policy key `{key}` allows at most {SERVERS_MAX} entries, with keys and values \
                     of at most {NAME_MAX} characters"
                ));
            }
        }
        Ok(())
    }

    fn times_ms(&self) -> [(&'static str, u64); 28] {
        [
            ("primary_probe_interval_ms", self.primary_probe_interval_ms),
            ("replica_probe_interval_ms", self.replica_probe_interval_ms),
            ("inventory_interval_ms", self.inventory_interval_ms),
            ("silence_ms", self.silence_ms),
            ("urgent_round_ms", self.urgent_round_ms),
            ("hard_confirm_for_ms", self.hard_confirm_for_ms),
            ("soft_confirm_for_ms", self.soft_confirm_for_ms),
            ("verdict_fresh_for_ms", self.verdict_fresh_for_ms),
            ("start_within_ms", self.start_within_ms),
            ("block_for_ms", self.block_for_ms),
            ("retry_backoff_ms", self.retry_backoff_ms),
            ("retry_backoff_max_ms", self.retry_backoff_max_ms),
            ("breaker_window_ms", self.breaker_window_ms),
            ("revoke_deadline_ms", self.revoke_deadline_ms),
            ("fence_deadline_ms", self.fence_deadline_ms),
            ("drain_deadline_ms", self.drain_deadline_ms),
            ("drain_max_ms", self.drain_max_ms),
            ("heartbeat_ms", self.heartbeat_ms),
            ("switchover_pause_ms", self.switchover_pause_ms),
            ("switchover_long_statement_ms", self.switchover_long_statement_ms),
            ("member_lost_after_ms", self.member_lost_after_ms),
            ("witness_pause_ms", self.witness_pause_ms),
            ("demote_isolated_ms", self.demote_isolated_ms),
            ("binlog_marks_ms", self.binlog_marks_ms),
            ("write_probe_interval_ms", self.write_probe_interval_ms),
            ("failover_stalled_commits_ms", self.failover_stalled_commits_ms),
            ("retire_silent_ackers_ms", self.retire_silent_ackers_ms),
            ("auto_reseed_after_ms", self.auto_reseed_after_ms),
        ]
    }
}
