//! The policy: settings that are replicated to all nodes. Each key is declared once, here, with a safe default.
//!
//! The comments on the keys are user documentation, from which docs/reference/configuration.md is generated. Durations
//! that the replicated state measures are in log time.

mod choices;
mod keys;
mod limits;
mod overrides;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;

use self::limits::*;
pub use self::{
    choices::{
        Ackers, DrainPolicy, OnDeadSource, OnReadOnlyPrimary, OnWritableReplica, PromotionRule,
        ScheduledEvents, SecondStep, TooFewAckers,
    },
    keys::{Key, Scope},
    overrides::{ClusterPolicy, Overrides},
};
use super::{
    address::Address,
    filters::{self, Filter},
    lag::LagSource,
    replication_tls::ReplicationTls,
    sinks::{AskFirst, PreHook, Sink},
};
pub use value::parse_value;

const BREAKER_RECOVERIES: u32 = 5;

// `NAME: TYPE = DEFAULT, LIMITS, SCOPE;`, with `, since LEVEL` at the end if release 0.5.0 lacks the key.
keys::declare! {
    "Failure detection" {
        /// Interval between probes of a primary.
        primary_probe_interval_ms: u64 = 250, millis(50), Cluster;
        /// Interval between probes of any other server.
        replica_probe_interval_ms: u64 = 1_000, millis(100), Cluster;
        /// Interval between full inventories of a server (replicas, process list, semi-sync).
        inventory_interval_ms: u64 = 60_000, millis(1_000), Cluster;
        /// How long a primary must be unresponsive before a node reports it as failed; at least twice
        /// `primary_probe_interval_ms`.
        silence_ms: u64 = 1_200, millis(0), Cluster;
        /// Timeout for probing all servers of a cluster when its primary stops responding.
        urgent_round_ms: u64 = 300, millis(50), Cluster;
        /// How long hard evidence (the primary refuses connections and its replicas have lost it) must persist
        /// before a failover.
        hard_confirm_for_ms: u64 = 0, millis(0), Cluster;
        /// How long soft evidence (the primary does not respond) must persist before a failover, in addition to
        /// `silence_ms`.
        soft_confirm_for_ms: u64 = 0, millis(0), Cluster;
        /// How long the primary must be unresponsive before it is replaced if the cluster has no semi-sync, or
        /// would have none after the failover. [A short pause](../reference/failover.md#how-long-to-wait) then
        /// costs nothing. A primary that refuses connections is replaced at once; 0: no longer than a protected
        /// one.
        unprotected_silence_ms: u64 = 5_000, millis(0), Cluster;
        /// Maximum age at which a node's verdict still counts towards the quorum.
        verdict_fresh_for_ms: u64 = 2_000, millis(200), Group;
        /// Minimum interval between two [canary tests](../adr/0005-a-witness.md) in a cluster, which restart one
        /// replica's IO thread to test an unresponsive primary. At most one runs per outage; 0: no canary tests.
        witness_pause_ms: u64 = 60_000, millis(0), Cluster;
        /// Failure detection ignores a server that has been unreachable for this long; 0: the server counts until
        /// `quorate forget`.
        member_lost_after_ms: u64 = 0, millis(0), Cluster;
        /// Interval of the probe write on an idle primary, which shows whether it can commit; 0: no probe writes.
        write_probe_interval_ms: u64 = 1_000, millis(0), Cluster;
        /// Fail over when the primary's commits have been stalled for this long, by its disk or by replicas that cannot
        /// connect; 0: only raise the problem.
        failover_stalled_commits_ms: u64 = 15_000, millis(0), Cluster;
        /// Lag at which a replica is reported as lagging.
        lag_s: u64 = 10, seconds(0), Cluster;
        /// How lag is measured: `{"table": "percona.heartbeat"}` for a pt-heartbeat table, or `{"query": "SELECT
        /// ..."}` for a query that returns seconds; null: each replica's own figure.
        lag_by: Option<LagSource> = None, lag_source, Cluster;
    }
    "When a recovery may start" {
        /// Filters for the clusters that are failed over automatically.
        failover_clusters: Vec<Filter> = filters::everything(), cluster_filters, Cluster;
        /// Filters for the clusters in which the replicas of a dead intermediate source are moved automatically.
        source_repair_clusters: Vec<Filter> = filters::everything(), cluster_filters, Cluster;
        /// Filters for primaries and intermediate sources whose failure is not repaired automatically.
        never_recover: Vec<Filter> = Vec::new(), server_filters, Cluster;
        /// A proposed recovery is dropped if it cannot start within this time.
        start_within_ms: u64 = 1_000, millis(100), Group;
        /// Cooldown after an automatic failover, during which the cluster is not failed over again unless an
        /// operator acknowledges or waives it; 0: no cooldown.
        block_for_ms: u64 = 1_800_000, millis(0), Cluster;
        /// Backoff after a recovery that did not complete; it doubles with each attempt.
        retry_backoff_ms: u64 = 5_000, millis(0), Cluster;
        /// Maximum backoff between recovery attempts; at least `retry_backoff_ms`.
        retry_backoff_max_ms: u64 = 300_000, millis(0), Cluster;
        /// Maximum number of automatic recoveries across all clusters within `breaker_window_ms`, unless
        /// `breaker_percent` or `breaker_datacenters` allows more.
        breaker_recoveries: u32 = BREAKER_RECOVERIES, count(1), Group;
        /// Time window for `breaker_recoveries`.
        breaker_window_ms: u64 = 600_000, millis(1_000), Group;
        /// Raises the circuit breaker's limit to this percentage of the clusters; null: 10 while
        /// `breaker_recoveries` is 5, and otherwise 0.
        breaker_percent: Option<u32> = None, at_most(100), Group;
        /// Number of lost datacenters within `breaker_window_ms` whose failovers the circuit breaker does not
        /// count; null: 1 while `breaker_recoveries` is 5, and otherwise 0.
        breaker_datacenters: Option<u32> = None, at_most(100), Group;
        /// Maximum number of automatic failovers that run at the same time; further clusters wait in a queue.
        recoveries_at_once: u32 = 32, count(1), Group;
        /// Priority of a cluster in the queue of failovers, usually set per cluster; the highest goes first.
        recovery_priority: i32 = 0, any, Cluster;
    }
    "Choosing the new primary" {
        /// Fail over a cluster that has no semi-sync, or one that can time out, although [confirmed writes can be
        /// lost](../reference/setups.md#asynchronous-replication).
        failover_without_semi_sync: bool = false, any, Cluster, since 14;
        /// Fail over an asynchronous cluster even if transactions are known to be lost.
        allow_known_loss: bool = true, any, Cluster;
        /// Allow promoting a server outside the old primary's datacenter.
        allow_other_datacenter: bool = true, any, Cluster;
        /// Allow promoting a server outside the old primary's region.
        allow_other_region: bool = false, any, Cluster;
        /// [Filters](../reference/orchestrator.md#filters) for servers that are never promoted, whatever their
        /// promotion rule.
        never_promote: Vec<Filter> = Vec::new(), server_filters, Cluster;
        /// Do not fail over to a server whose lag, measured by `lag_by`, exceeds this, unless `loss` is waived; 0:
        /// no limit.
        failover_lag_max_s: u64 = 0, seconds(0), Cluster;
        /// What to do when a preferred server has caught up after a failover promoted another one.
        second_step: SecondStep = SecondStep::SwitchOver, any, Cluster;
    }
    "Failover and switchover" {
        /// Timeout for stopping the replicas' IO threads, and for each attempt to fence the old primary. MySQL
        /// needs 2 s to stop an IO thread that is connecting to an unresponsive host. If no replica could be
        /// promoted otherwise, such stops get another 2500 ms, or 500 ms once the first has finished.
        revoke_deadline_ms: u64 = 1_500, millis(50), Cluster;
        /// How long a failover waits for the old primary to be fenced; after that, fencing continues in the
        /// background. A failover on which all nodes agree does not wait for fences that hang, because each node
        /// has just failed to reach the primary. A stall of the leader does not count.
        fence_deadline_ms: u64 = 100, millis(0), Cluster;
        /// How long a candidate may take to apply its relay log.
        drain_deadline_ms: u64 = 10_000, millis(100), Cluster;
        /// What to do when the candidate misses `drain_deadline_ms`.
        drain_policy: DrainPolicy = DrainPolicy::Wait, any, Cluster;
        /// Maximum total time that one recovery waits for candidates to apply their relay logs; at least
        /// `drain_deadline_ms`.
        drain_max_ms: u64 = 600_000, millis(0), Cluster;
        /// Verify a new primary with a test write in the schema `quorate`.
        verify_by_write: bool = true, any, Cluster;
        /// What to do with scheduled events when the primary changes.
        scheduled_events: ScheduledEvents = ScheduledEvents::Follow, any, Cluster;
        /// Maximum write pause in a switchover; if it is exceeded, the switchover is rolled back. A stall of the
        /// leader does not count.
        switchover_pause_ms: u64 = 2_000, millis(100), Cluster;
        /// A switchover is refused while a write, or a transaction that has changed or locked rows, has been
        /// running on the primary for longer than this.
        switchover_long_statement_ms: u64 = 500, millis(0), Cluster;
        /// [Fail over by binlog file and position](../reference/without-gtid.md) if a replica does not use GTIDs.
        failover_by_position: bool = false, any, Cluster;
        /// [End the applications' sessions](../deploy/applications.md#connection-pools) on a former primary this
        /// long after its demotion. The address that they use must have moved by then; 0: never.
        end_sessions_after_ms: u64 = 3_000, millis(0), Cluster;
        /// `LIKE` patterns for the user names of administrators and backups, whose sessions `end_sessions_after_ms`
        /// leaves alone.
        spared_accounts: Vec<String> =
            ["root", "%admin%", "dba%", "%backup%", "%dump%"].map(str::to_owned).into(), accounts, Cluster;
    }
    "Semi-sync" {
        /// Minimum number of replicas that must acknowledge a commit in a semi-sync cluster.
        semi_sync_acks: u32 = 1, number(1, ACKS_MAX), Cluster;
        /// How Quorate manages which replicas acknowledge semi-sync commits.
        semi_sync_ackers: Ackers = Ackers::Enough, any, Cluster;
        /// What to do when the new primary would have fewer semi-sync replicas than a commit waits for.
        on_too_few_ackers: TooFewAckers = TooFewAckers::PromoteUnprotected, any, Cluster;
        /// [Retire](../reference/semi-sync.md#a-replica-that-is-silent) a semi-sync replica that a majority of the
        /// nodes has not reached for this long, so that it no longer blocks a failover. This adds a risk of data
        /// loss; 0: never.
        retire_silent_ackers_ms: u64 = 0, millis(0), Cluster;
    }
    "Automatic repairs" {
        /// Rejoin a returning old primary as a replica, if it has no transactions that the new primary lacks.
        rejoin: bool = true, any, Cluster;
        /// What to do with the replicas of a dead intermediate source.
        on_dead_source: OnDeadSource = OnDeadSource::Move, any, Cluster;
        /// What to do about a writable server that is not the primary.
        on_writable_replica: OnWritableReplica = OnWritableReplica::Close, any, Cluster;
        /// What to do about a primary that is unexpectedly read-only.
        on_read_only_primary: OnReadOnlyPrimary = OnReadOnlyPrimary::Tell, any, Cluster;
        /// Make a primary writable again that restarted read-only, if it lost nothing and no other server is
        /// writable.
        reopen_restarted_primary: bool = true, any, Cluster;
        /// A node that has had no leader for this long makes a primary read-only if it is [on the same side of a
        /// partition](../deploy/datacenters.md#when-a-datacenter-is-cut-off). `silence_ms` must be at least 500 ms
        /// longer; 0: never.
        demote_isolated_ms: u64 = 0, millis(0), Cluster;
        /// [Rewind](../reference/reseed.md#rewinds) a server that a protected failover has left with extra transactions.
        auto_rewind: bool = true, any, Cluster, since 14;
        /// [Reseed a quarantined old primary automatically](../reference/reseed.md#automatic-reseeds), this long
        /// after announcing it, if it holds no confirmed write that the primary lacks; 0: never.
        auto_reseed_after_ms: u64 = 0, millis(0), Cluster;
        /// How many automatic reseeds may work at a time in the whole group.
        auto_reseeds_at_once: u32 = 1, count(1), Group;
    }
    "Replication and moves" {
        /// Replication heartbeat period that Quorate sets when it re-points a replica.
        heartbeat_ms: u64 = 500, millis(50), Cluster;
        /// Connect retry interval that Quorate sets when it re-points a replica. The default replaces only the
        /// servers' own default of 60 s.
        connect_retry_s: u64 = 1, seconds(1), Cluster;
        /// Replication TLS per cluster name: `preferred`, `required` or `off`. Other clusters use the setting in
        /// the nodes' configuration files.
        replication_tls: BTreeMap<String, ReplicationTls> = BTreeMap::new(), named_clusters, Group;
        /// Maximum number of servers that one operation changes in parallel.
        moves_at_once: u32 = 32, count(1), Cluster;
        /// Interval between [Pseudo-GTID markers](../reference/without-gtid.md#moving-replicas) in the binlog of a primary
        /// whose replicas use file and position; 0: no markers.
        binlog_marks_ms: u64 = 0, millis(0), Cluster;
    }
    "Locations and names" {
        /// Datacenter of each server: `{"HOST": "dc1", "HOST:PORT": "dc2", "db-eu-*": "dc3"}`. A full address takes
        /// precedence over a host, and a host over a pattern.
        datacenters: BTreeMap<String, String> = BTreeMap::new(), names, Group;
        /// Region of each datacenter: `{"dc1": "eu", "dc2": "eu", "dc3": "us"}`.
        regions: BTreeMap<String, String> = BTreeMap::new(), names, Group;
        /// A regular expression whose first group captures the datacenter in a server's host name:
        /// `-(dc[0-9]+)[.]`. It takes precedence over `datacenter_query`, and `datacenters` over both.
        datacenter_pattern: Option<Filter> = None, any, Group;
        /// A regular expression whose first group captures the region of a datacenter in the host names of its
        /// servers. `regions` and `datacenter_query` take precedence.
        region_pattern: Option<Filter> = None, any, Group;
        /// A `SELECT` that returns a server's datacenter and, in a second column, its region. `datacenters` and
        /// `regions` take precedence.
        datacenter_query: Option<String> = None, select, Group;
        /// Aliases for clusters that have none, selected by a filter on the primary: `[["^db-orders", "orders"]]`.
        /// `cluster_alias_query` takes precedence.
        cluster_aliases: Vec<(Filter, String)> = Vec::new(), alias_filters, Cluster;
        /// A `SELECT` that returns a cluster's alias. It runs on the primary of each cluster that has none.
        cluster_alias_query: Option<String> = None, select, Cluster;
        /// A `SELECT` that returns a server's alias, which is stored in its tag `quorate:alias`.
        server_alias_query: Option<String> = None, select, Cluster;
        /// The `HOST:PORT` of servers that [feed a cluster from outside](../reference/setups.md#outside-sources). Discovery
        /// stops below them, and never connects to them.
        outside_sources: Vec<Address> = Vec::new(), any, Cluster;
    }
    "Hooks and history" {
        /// [Hooks, webhooks and key-value stores](../reference/sinks.md) that are notified of events.
        sinks: BTreeMap<String, Sink> = BTreeMap::new(), sink_list, Group;
        /// Commands that [run in order before](../reference/sinks.md#hooks-before-a-change) a failover, a
        /// switchover or a repair.
        pre_hooks: Vec<PreHook> = Vec::new(), hook_list, Cluster;
        /// A [pre-failover hook](../reference/sinks.md#asked-before-a-failover) that can veto an automatic
        /// failover.
        ask_first: Option<AskFirst> = None, veto_hook, Cluster;
        /// Number of audit log entries to keep.
        audit_keep: u64 = 10_000, count(100), Group;
        /// Number of recovery records to keep, in addition to each cluster's last one.
        recoveries_keep: u64 = 500, count(10), Group;
    }
}

impl Policy {
    /// Validates a policy that is to replace `before`, and returns its new filters. The error names the key.
    pub fn check_change<'a>(&'a self, before: &Self) -> Result<Vec<&'a Filter>, String> {
        self.check().and_then(|()| new_filters(self, before))
    }

    /// Returns how long a switchover waits for the old primary to become read-only. If writers may be killed
    /// afterwards, half of the write pause is kept for that and for the candidate to catch up.
    pub fn read_only_wait_ms(&self, may_kill_writers: bool) -> u64 {
        if may_kill_writers { self.switchover_pause_ms / 2 } else { self.switchover_pause_ms }
    }

    /// Returns `breaker_percent` and `breaker_datacenters` as they are in force. Their defaults never loosen
    /// a limit that an operator has chosen.
    pub fn breaker_allowances(&self) -> (u32, u32) {
        let (percent, datacenters) =
            if self.breaker_recoveries == BREAKER_RECOVERIES { (10, 1) } else { (0, 0) };
        (self.breaker_percent.unwrap_or(percent), self.breaker_datacenters.unwrap_or(datacenters))
    }

    /// Returns whether the policy assigns datacenters to servers.
    pub fn knows_datacenters(&self) -> bool {
        !self.datacenters.is_empty() || self.datacenter_query.is_some()
    }
}
