//! The policy: settings that are replicated to all nodes. The defaults are safe, and are defined only here and in
//! the module `added`.

mod choices;
mod environment;
mod overrides;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::choices::{
    Ackers, DrainPolicy, OnDeadSource, OnReadOnlyPrimary, OnWritableReplica, PromotionRule, ScheduledEvents,
    SecondStep, TooFewAckers,
};
pub use self::environment::{EnvironmentPolicy, WholePolicy};
pub use self::overrides::{ClusterPolicy, GROUP_WIDE_KEYS, Overrides};
use super::{
    filters::{self, Filter},
    lag::LagSource,
    replication_tls::ReplicationTls,
    sinks::{AskFirst, PreHook, Sink},
};

/// Returns whether a key has its default value and is therefore not serialized. See [`OPTIONAL_KEYS`].
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_one(count: &u32) -> bool {
    *count == 1
}

fn is_default_moves_at_once(moves: &u32) -> bool {
    *moves == MOVES_AT_ONCE
}

/// Default of `moves_at_once`.
const MOVES_AT_ONCE: u32 = 32;

fn is_default_write_probe_interval(interval_ms: &u64) -> bool {
    *interval_ms == WRITE_PROBE_INTERVAL_MS
}

/// Default of `write_probe_interval_ms`.
const WRITE_PROBE_INTERVAL_MS: u64 = 1_000;

fn is_default_stalled_commits_delay(delay_ms: &u64) -> bool {
    *delay_ms == STALLED_COMMITS_DELAY_MS
}

/// Default of `failover_stalled_commits_ms`.
const STALLED_COMMITS_DELAY_MS: u64 = 15_000;

fn is_default_recoveries_at_once(recoveries: &u32) -> bool {
    *recoveries == RECOVERIES_AT_ONCE
}

/// Default of `recoveries_at_once`.
const RECOVERIES_AT_ONCE: u32 = 32;

/// Default of `breaker_recoveries`.
const BREAKER_RECOVERIES: u32 = 5;

fn is_true(value: &bool) -> bool {
    *value
}

/// The keys added after feature level 1, each with its default in JSON and its level. (The feature level is
/// the version of the replicated data format that all voters support.) Older nodes reject a policy that has
/// unknown keys. So these keys are serialized only if they differ from their default, and setting one
/// requires its feature level.
const OPTIONAL_KEYS: &[(&str, &str, u32)] = &[
    ("semi_sync_ackers", r#""enough""#, 4),
    ("on_read_only_primary", r#""tell""#, 4),
    ("regions", "{}", 4),
    ("allow_other_region", "false", 4),
    ("second_step", r#""switch_over""#, 4),
    ("demote_isolated_ms", "0", 4),
    ("binlog_marks_ms", "0", 5),
    ("lag_by", "null", 5),
    ("datacenter_query", "null", 6),
    ("failover_lag_max_s", "0", 6),
    ("moves_at_once", "32", 3),
    ("on_dead_source", r#""move""#, 3),
    ("on_writable_replica", r#""close""#, 2),
    ("replication_tls", "{}", 2),
    ("scheduled_events", r#""follow""#, 2),
    ("sinks", "{}", 3),
    ("ask_first", "null", 3),
    ("write_probe_interval_ms", "1000", 8),
    ("failover_stalled_commits_ms", "15000", 8),
    ("reopen_restarted_primary", "true", 8),
    ("pre_hooks", "[]", 8),
    ("never_promote", "[]", 8),
    ("never_recover", "[]", 8),
    ("failover_clusters", r#"["*"]"#, 8),
    ("source_repair_clusters", r#"["*"]"#, 8),
    ("cluster_alias_query", "null", 8),
    ("cluster_aliases", "[]", 8),
    ("server_alias_query", "null", 8),
    ("recoveries_at_once", "32", 9),
    ("recovery_priority", "0", 9),
    ("breaker_percent", "null", 9),
    ("breaker_datacenters", "null", 9),
    ("retire_silent_ackers_ms", "0", 11),
    ("auto_reseed_after_ms", "0", 11),
    ("auto_reseeds_at_once", "1", 11),
    ("failover_by_position", "false", 11),
];

/// The policy keys. Durations that the replicated state measures are in log time. The field comments are user
/// documentation: docs/reference/configuration.md is generated from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Interval between probes of a primary. Default 250.
    pub primary_probe_interval_ms: u64,
    /// Interval between probes of any other server. Default 1000.
    pub replica_probe_interval_ms: u64,
    /// Interval between full inventories of a server (replicas, process list, semi-sync). Default 60000.
    pub inventory_interval_ms: u64,
    /// How long a primary must be unresponsive before a node reports it as failed; at least twice
    /// `primary_probe_interval_ms`. Default 1200.
    pub silence_ms: u64,
    /// Timeout for probing all servers of a cluster when its primary stops responding. Default 300.
    pub urgent_round_ms: u64,
    /// How long hard evidence (the primary refuses connections and its replicas have lost it) must persist
    /// before a failover. Default 0.
    pub hard_confirm_for_ms: u64,
    /// How long soft evidence (the primary does not respond) must persist before a failover, in addition to
    /// `silence_ms`. Default 0.
    pub soft_confirm_for_ms: u64,
    /// Maximum age at which a node's verdict still counts towards the quorum. Default 2000.
    pub verdict_fresh_for_ms: u64,
    /// A proposed recovery is dropped if it cannot start within this time. Default 1000.
    pub start_within_ms: u64,
    /// Cooldown after an automatic failover, during which the cluster is not failed over again unless an
    /// operator acknowledges or waives it; 0: no cooldown. Default 1800000.
    pub block_for_ms: u64,
    /// Backoff after a recovery that did not complete; it doubles with each attempt. Default 5000.
    pub retry_backoff_ms: u64,
    /// Maximum backoff between recovery attempts; at least `retry_backoff_ms`. Default 300000.
    pub retry_backoff_max_ms: u64,
    /// Maximum number of automatic recoveries across all clusters within `breaker_window_ms`, unless
    /// `breaker_percent` or `breaker_datacenters` allows more. Default 5.
    pub breaker_recoveries: u32,
    /// Time window for `breaker_recoveries`. Default 600000.
    pub breaker_window_ms: u64,
    /// Timeout for stopping the replicas' IO threads, and for each attempt to fence the old primary. MySQL
    /// needs 2 s to stop an IO thread that is connecting to an unresponsive host. If no replica could be
    /// promoted otherwise, such stops get another 2500 ms, or 500 ms once the first has finished. Default
    /// 1500.
    pub revoke_deadline_ms: u64,
    /// How long a failover waits for the old primary to be fenced; after that, fencing continues in the
    /// background. A failover on which all nodes agree does not wait for fences that hang, because each node
    /// has just failed to reach the primary. A stall of the leader does not count. Default 100.
    pub fence_deadline_ms: u64,
    /// How long a candidate may take to apply its relay log. Default 10000.
    pub drain_deadline_ms: u64,
    /// What to do when the candidate misses `drain_deadline_ms`. Default wait.
    pub drain_policy: DrainPolicy,
    /// Maximum total time that one recovery waits for candidates to apply their relay logs; at least
    /// `drain_deadline_ms`. Default 600000.
    pub drain_max_ms: u64,
    /// Fail over an asynchronous cluster even if transactions are known to be lost. Default true.
    pub allow_known_loss: bool,
    /// Verify a new primary with a test write in the schema `quorate`. Default true.
    pub verify_by_write: bool,
    /// Allow promoting a server outside the old primary's datacenter. Default true.
    pub allow_other_datacenter: bool,
    /// Replication heartbeat period that Quorate sets when it re-points a replica. Default 500.
    pub heartbeat_ms: u64,
    /// Connect retry interval that Quorate sets when it re-points a replica. The default replaces only the servers' own
    /// default of 60 s. Default 1.
    pub connect_retry_s: u64,
    /// Rejoin a returning old primary as a replica, if it has no transactions that the new primary lacks.
    /// Default true.
    pub rejoin: bool,
    /// Maximum write pause in a switchover; if it is exceeded, the switchover is rolled back. A stall of the
    /// leader does not count. Default 2000.
    pub switchover_pause_ms: u64,
    /// A switchover is refused while a write, or a transaction that has changed or locked rows, has been running on the
    /// primary for longer than this. Default 500.
    pub switchover_long_statement_ms: u64,
    /// Failure detection ignores a server that has been unreachable for this long; 0: the server counts until
    /// `quorate forget`. Default 0.
    pub member_lost_after_ms: u64,
    /// Minimum interval between two [canary tests](../adr/0005-a-witness.md) in a cluster, which restart one
    /// replica's IO thread to test an unresponsive primary. At most one runs per outage; 0: no canary tests.
    /// Default 60000.
    pub witness_pause_ms: u64,
    /// Lag at which a replica is reported as lagging. Default 10.
    pub lag_s: u64,
    /// Number of audit log entries to keep. Default 10000.
    pub audit_keep: u64,
    /// Number of recovery records to keep, in addition to each cluster's last one. Default 500.
    pub recoveries_keep: u64,
    /// Minimum number of replicas that must acknowledge a commit in a semi-sync cluster. Default 1.
    pub semi_sync_acks: u32,
    /// What to do when the new primary would have fewer semi-sync replicas than a commit waits for. Default
    /// promote_unprotected.
    pub on_too_few_ackers: TooFewAckers,
    /// Datacenter of each server: `{"HOST": "dc1", "HOST:PORT": "dc2", "db-eu-*": "dc3"}`. A full address
    /// takes precedence over a host, and a host over a pattern. Default empty.
    pub datacenters: BTreeMap<String, String>,
    /// What to do about a writable server that is not the primary. Default close.
    #[serde(skip_serializing_if = "is_default")]
    pub on_writable_replica: OnWritableReplica,
    /// Replication TLS per cluster name: `preferred`, `required` or `off`. Other clusters use the setting in
    /// the nodes' configuration files. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub replication_tls: BTreeMap<String, ReplicationTls>,
    /// What to do with scheduled events when the primary changes. Default follow.
    #[serde(skip_serializing_if = "is_default")]
    pub scheduled_events: ScheduledEvents,
    /// [Hooks, webhooks and key-value stores](../deploy/publishing.md) that are notified of events. Default
    /// empty.
    #[serde(skip_serializing_if = "is_default")]
    pub sinks: BTreeMap<String, Sink>,
    /// What to do with the replicas of a dead intermediate source. Default move.
    #[serde(skip_serializing_if = "is_default")]
    pub on_dead_source: OnDeadSource,
    /// Maximum number of servers that one operation changes in parallel. Default 32.
    #[serde(skip_serializing_if = "is_default_moves_at_once")]
    pub moves_at_once: u32,
    /// A [pre-failover hook](../deploy/publishing.md#asked-before-a-failover) that can veto an automatic
    /// failover. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub ask_first: Option<AskFirst>,
    /// How Quorate manages which replicas acknowledge semi-sync commits. Default enough.
    #[serde(skip_serializing_if = "is_default")]
    pub semi_sync_ackers: Ackers,
    /// What to do about a primary that is unexpectedly read-only. Default tell.
    #[serde(skip_serializing_if = "is_default")]
    pub on_read_only_primary: OnReadOnlyPrimary,
    /// Region of each datacenter: `{"dc1": "eu", "dc2": "eu", "dc3": "us"}`. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub regions: BTreeMap<String, String>,
    /// Allow promoting a server outside the old primary's region. Default false.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_other_region: bool,
    /// What to do when a preferred server has caught up after a failover promoted another one. Default
    /// switch_over.
    #[serde(skip_serializing_if = "is_default")]
    pub second_step: SecondStep,
    /// A node that has had no leader for this long makes a primary read-only if it is [on the same side of a
    /// partition](../deploy/datacenters.md#when-a-datacenter-is-cut-off). `silence_ms` must be at least 500 ms longer; 0: never.
    /// Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub demote_isolated_ms: u64,
    /// Interval between [Pseudo-GTID markers](../operate/moving.md#without-gtid) in the binlog of a primary
    /// whose replicas use file and position; 0: no markers. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub binlog_marks_ms: u64,
    /// How lag is measured: `{"table": "percona.heartbeat"}` for a pt-heartbeat table, or `{"query": "SELECT
    /// ..."}` for a query that returns seconds; null: each replica's own figure. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_by: Option<LagSource>,
    /// A `SELECT` that returns a server's datacenter and, in a second column, its region. `datacenters` and
    /// `regions` take precedence. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter_query: Option<String>,
    /// Do not fail over to a server whose lag, measured by `lag_by`, exceeds this, unless `loss` is waived;
    /// 0: no limit. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub failover_lag_max_s: u64,
    /// Interval of the probe write on an idle primary, which shows whether it can commit; 0: no probe writes.
    /// Default 1000.
    #[serde(skip_serializing_if = "is_default_write_probe_interval")]
    pub write_probe_interval_ms: u64,
    /// Fail over when the primary's commits have been stalled for this long; 0: only raise the problem. A
    /// group that is upgraded from a release without this key starts with 0. Default 15000.
    #[serde(skip_serializing_if = "is_default_stalled_commits_delay")]
    pub failover_stalled_commits_ms: u64,
    /// Make a primary writable again that restarted read-only, if it lost nothing and no other server is
    /// writable. Default true.
    #[serde(skip_serializing_if = "is_true")]
    pub reopen_restarted_primary: bool,
    /// Commands that [run in order before](../deploy/publishing.md#hooks-before-a-change) a failover, a
    /// switchover or a repair. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_hooks: Vec<PreHook>,
    /// [Filters](../deploy/coming-from.md#filters) for servers that are never promoted, whatever their
    /// promotion rule. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub never_promote: Vec<Filter>,
    /// Filters for primaries and intermediate sources whose failure is not repaired automatically. Default
    /// empty.
    #[serde(skip_serializing_if = "is_default")]
    pub never_recover: Vec<Filter>,
    /// Filters for the clusters that are failed over automatically. Default `["*"]`.
    #[serde(skip_serializing_if = "filters::is_everything")]
    pub failover_clusters: Vec<Filter>,
    /// Filters for the clusters in which the replicas of a dead intermediate source are moved automatically.
    /// Default `["*"]`.
    #[serde(skip_serializing_if = "filters::is_everything")]
    pub source_repair_clusters: Vec<Filter>,
    /// A `SELECT` that returns a cluster's alias. It runs on the primary of each cluster that has none.
    /// Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_alias_query: Option<String>,
    /// Aliases for clusters that have none, selected by a filter on the primary: `[["^db-orders",
    /// "orders"]]`. `cluster_alias_query` takes precedence. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_aliases: Vec<(Filter, String)>,
    /// A `SELECT` that returns a server's alias, which is stored in its tag `quorate:alias`. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub server_alias_query: Option<String>,
    /// Maximum number of automatic failovers that run at the same time; further clusters wait in a queue.
    /// Default 32.
    #[serde(skip_serializing_if = "is_default_recoveries_at_once")]
    pub recoveries_at_once: u32,
    /// Priority of a cluster in the queue of failovers, usually set per cluster; the highest goes first.
    /// Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub recovery_priority: i32,
    /// Raises the circuit breaker's limit to this percentage of the clusters; null: 10 while
    /// `breaker_recoveries` is 5, and otherwise 0. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub breaker_percent: Option<u32>,
    /// Number of lost datacenters within `breaker_window_ms` whose failovers the circuit breaker does not
    /// count; null: 1 while `breaker_recoveries` is 5, and otherwise 0. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub breaker_datacenters: Option<u32>,
    /// [Retire](../operate/semi-sync.md#a-replica-that-is-silent) a semi-sync replica that a majority of the
    /// nodes has not reached for this long, so that it no longer blocks a failover. This adds a risk of data
    /// loss; 0: never. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub retire_silent_ackers_ms: u64,
    /// [Reseed a quarantined old primary automatically](../operate/reseed.md#automatic-reseeds), this long after
    /// announcing it, if it holds no confirmed write that the primary lacks; 0: never. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub auto_reseed_after_ms: u64,
    /// How many automatic reseeds may work at a time in the whole group. Default 1.
    #[serde(skip_serializing_if = "is_one")]
    pub auto_reseeds_at_once: u32,
    /// [Fail over by binlog file and position](../operate/without-gtid.md) if a replica does not use GTIDs. Default
    /// false.
    #[serde(skip_serializing_if = "is_default")]
    pub failover_by_position: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            primary_probe_interval_ms: 250,
            replica_probe_interval_ms: 1_000,
            inventory_interval_ms: 60_000,
            silence_ms: 1_200,
            urgent_round_ms: 300,
            hard_confirm_for_ms: 0,
            soft_confirm_for_ms: 0,
            verdict_fresh_for_ms: 2_000,
            start_within_ms: 1_000,
            block_for_ms: 1_800_000,
            retry_backoff_ms: 5_000,
            retry_backoff_max_ms: 300_000,
            breaker_recoveries: BREAKER_RECOVERIES,
            breaker_window_ms: 600_000,
            revoke_deadline_ms: 1_500,
            fence_deadline_ms: 100,
            drain_deadline_ms: 10_000,
            drain_policy: DrainPolicy::Wait,
            drain_max_ms: 600_000,
            allow_known_loss: true,
            verify_by_write: true,
            allow_other_datacenter: true,
            heartbeat_ms: 500,
            connect_retry_s: 1,
            rejoin: true,
            switchover_pause_ms: 2_000,
            switchover_long_statement_ms: 500,
            member_lost_after_ms: 0,
            witness_pause_ms: 60_000,
            lag_s: 10,
            audit_keep: 10_000,
            recoveries_keep: 500,
            semi_sync_acks: 1,
            on_too_few_ackers: TooFewAckers::PromoteUnprotected,
            datacenters: BTreeMap::new(),
            on_writable_replica: OnWritableReplica::Close,
            replication_tls: BTreeMap::new(),
            scheduled_events: ScheduledEvents::Follow,
            sinks: BTreeMap::new(),
            on_dead_source: OnDeadSource::Move,
            moves_at_once: MOVES_AT_ONCE,
            ask_first: None,
            semi_sync_ackers: Ackers::Enough,
            on_read_only_primary: OnReadOnlyPrimary::Tell,
            regions: BTreeMap::new(),
            allow_other_region: false,
            second_step: SecondStep::SwitchOver,
            demote_isolated_ms: 0,
            binlog_marks_ms: 0,
            lag_by: None,
            datacenter_query: None,
            failover_lag_max_s: 0,
            write_probe_interval_ms: WRITE_PROBE_INTERVAL_MS,
            failover_stalled_commits_ms: STALLED_COMMITS_DELAY_MS,
            reopen_restarted_primary: true,
            pre_hooks: Vec::new(),
            never_promote: Vec::new(),
            never_recover: Vec::new(),
            failover_clusters: filters::everything(),
            source_repair_clusters: filters::everything(),
            cluster_alias_query: None,
            cluster_aliases: Vec::new(),
            server_alias_query: None,
            recoveries_at_once: RECOVERIES_AT_ONCE,
            recovery_priority: 0,
            breaker_percent: None,
            breaker_datacenters: None,
            retire_silent_ackers_ms: 0,
            auto_reseed_after_ms: 0,
            auto_reseeds_at_once: 1,
            failover_by_position: false,
        }
    }
}

impl Policy {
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

    /// Returns every key with its value, including the defaults that are not serialized.
    pub fn keys(&self) -> Map<String, Value> {
        let Ok(Value::Object(mut keys)) = serde_json::to_value(self) else {
            unreachable!("a policy is a plain struct")
        };
        for (key, default, _) in OPTIONAL_KEYS {
            let default =
                || serde_json::from_str(default).expect("the defaults of added keys are valid JSON");
            keys.entry(*key).or_insert_with(default);
        }
        keys
    }

    /// Returns the feature level that every voter needs in order to read this policy.
    pub fn level(&self) -> u32 {
        let written = serde_json::to_value(self).unwrap_or_default();
        let added = OPTIONAL_KEYS.iter().filter(|(key, ..)| written.get(key).is_some());
        // Hook lists, the selection by kind or outcome, and this event were added to `sinks` at feature level 8.
        let is_new = |sink: &Sink| {
            sink.uses_hook_selection() || sink.events.iter().any(|kind| kind == "failure_detected")
        };
        let sinks_level = self.sinks.values().any(is_new).then_some(8);
        added.map(|(.., level)| *level).chain(sinks_level).max().unwrap_or(1)
    }

    /// Returns the feature level that introduced a key.
    pub fn level_of_key(key: &str) -> u32 {
        let otherwise = EnvironmentPolicy::level_of_key(key).unwrap_or(1);
        OPTIONAL_KEYS.iter().find(|(added, ..)| *added == key).map_or(otherwise, |(.., level)| *level)
    }

    /// Returns whether the policy assigns datacenters to servers.
    pub fn knows_datacenters(&self) -> bool {
        !self.datacenters.is_empty() || self.datacenter_query.is_some()
    }

    /// Describes each key whose value differs in `to`, such as `lag_s 10 -> 30`.
    pub fn changes(&self, to: &Self) -> Vec<String> {
        describe_changes(&self.keys(), &to.keys())
    }
}

fn describe_changes(before: &Map<String, Value>, after: &Map<String, Value>) -> Vec<String> {
    let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
    changed
        .map(|(key, value)| {
            let was = before.get(key).cloned().unwrap_or_default();
            format!("{key} {was} -> {value}")
        })
        .collect()
}
