//! Policy: replicated settings, the same on all nodes. Defaults are safe and stand here only.

mod overrides;
#[cfg(test)]
mod tests;
mod validation;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use self::overrides::{ClusterPolicy, GROUP_WIDE_KEYS, Overrides};
use super::{
    filters::{self, Filter},
    lag::LagSource,
    replication_tls::ReplicationTls,
    sinks::{AskFirst, PreHook, Sink},
};

/// Who is preferred when a new primary is chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionRule {
    /// Chosen before every other where it is complete enough.
    Must,
    /// Chosen before neutral ones.
    Prefer,
    /// No preference.
    #[default]
    Neutral,
    /// Chosen only when nobody else is there.
    PreferNot,
    /// Never chosen.
    MustNot,
}

impl PromotionRule {
    /// Every rule, the most preferred first.
    pub const ALL: [Self; 5] = [Self::Must, Self::Prefer, Self::Neutral, Self::PreferNot, Self::MustNot];

    /// Its stable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Must => "must",
            Self::Prefer => "prefer",
            Self::Neutral => "neutral",
            Self::PreferNot => "prefer_not",
            Self::MustNot => "must_not",
        }
    }

    /// The rule of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|rule| rule.name() == name)
    }
}

impl std::fmt::Display for PromotionRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// What to do when the best candidate has not applied all it received by the deadline.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainPolicy {
    /// Wait up to `drain_max_ms`, then give up.
    #[default]
    Wait,
    /// Take another that holds as much (semi-sync: all that it had to; else: nothing more is lost), else wait.
    NextCandidate,
    /// Give up at once.
    Refuse,
}

/// What to do when fewer ackers would follow the new primary of a semi-sync cluster than a commit waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TooFewAckers {
    /// Promote without semi-sync; plan, alert and record (`unprotected`) say so.
    #[default]
    PromoteUnprotected,
    /// Promote nobody (`TOO_FEW_ACKERS`), unless `loss` is waived.
    Refuse,
}

/// What to do about a server that takes clients' writes and is not the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnWritableReplica {
    /// Make it read-only at once.
    #[default]
    Close,
    /// Only show it.
    Tell,
}

/// What to do about the replicas of a source that is dead and not the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDeadSource {
    /// Give them another source.
    #[default]
    Move,
    /// Only show it.
    Tell,
}

/// Who of a semi-sync primary's replicas acknowledges, where commits wait for a number of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ackers {
    /// Where too few do, others are switched on, none off.
    #[default]
    Enough,
    /// Just as many as a commit waits for, the preferred first.
    Exact,
    /// Whoever was set up to.
    AsTheyAre,
}

/// What to do about a primary that refuses writes though nobody asked it to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnReadOnlyPrimary {
    /// Only show it.
    #[default]
    Tell,
    /// Open it, where it lacks nothing and nobody else takes writes.
    Open,
}

/// What to do after a failover that promoted the most complete server, where a preferred one has caught up since.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecondStep {
    /// Switch over to it.
    #[default]
    SwitchOver,
    /// Leave it.
    Leave,
}

/// What becomes of scheduled events when the primary changes. They arrive on replicas disabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduledEvents {
    /// Those that ran on the old one run on the new one only.
    #[default]
    Follow,
    /// Leave them.
    Leave,
}

/// Whether a key has its default, which is then left out: see [`ADDED`].
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The same of `moves_at_once`.
fn is_usual_moves(moves: &u32) -> bool {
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

fn is_true(value: &bool) -> bool {
    *value
}

/// Keys that came after the first feature level, with their defaults in JSON. Nodes that do not know them refuse a policy that
/// names them: so each is written only where it differs from its default, and setting it needs the level that brought it.
const ADDED: &[(&str, &str, u32)] = &[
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
];

/// All times in milliseconds; log time where the replicated state measures them. The comments are the reference of the keys:
/// docs/configuration.md is made from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// Time between probes of a primary. Default 250.
    pub primary_probe_interval_ms: u64,
    /// Time between probes of another server. Default 1000.
    pub replica_probe_interval_ms: u64,
    /// Time between full inventories (replicas, processes, semi-sync). Default 60000.
    pub inventory_interval_ms: u64,
    /// Silence of a primary after which a node gives a verdict; at least twice `primary_probe_interval_ms`. Default 1200.
    pub silence_ms: u64,
    /// Longest wait when a node asks every server about a silent primary. Default 300.
    pub urgent_round_ms: u64,
    /// How long hard evidence must last. Default 0.
    pub hard_confirm_for_ms: u64,
    /// How long soft evidence must last, on top of the silence. Default 0.
    pub soft_confirm_for_ms: u64,
    /// Age up to which a verdict counts. Default 2000.
    pub verdict_fresh_for_ms: u64,
    /// A recovery begins within this time of its proposal, or not at all. Default 1000.
    pub start_within_ms: u64,
    /// No failover of a cluster for so long after a completed one, unless acknowledged or waived; 0: none. Default 1800000.
    pub block_for_ms: u64,
    /// Pause after a recovery that did not complete; doubles with each. Default 5000.
    pub retry_backoff_ms: u64,
    /// Longest such pause; at least `retry_backoff_ms`. Default 300000.
    pub retry_backoff_max_ms: u64,
    /// Most automatic recoveries of the fleet within `breaker_window_ms`. Default 5.
    pub breaker_recoveries: u32,
    /// Window of that. Default 600000.
    pub breaker_window_ms: u64,
    /// Deadline for stopping receivers, and of each fence attempt. Where nobody could be promoted otherwise, slow stops (MySQL,
    /// while it connects to a silent host: 2 s) get 2500 ms more, after the first of them 500 ms. Default 1500.
    pub revoke_deadline_ms: u64,
    /// Wait for the old primary's fence; then a standing order sees to it. Default 100.
    pub fence_deadline_ms: u64,
    /// How long a candidate may take to apply what it received. Default 10000.
    pub drain_deadline_ms: u64,
    /// What to do when it did not. Default wait.
    pub drain_policy: DrainPolicy,
    /// Longest such wait of a recovery, all candidates together; at least `drain_deadline_ms`. Default 600000.
    pub drain_max_ms: u64,
    /// Fail an asynchronous cluster over though loss is known. Default true.
    pub allow_known_loss: bool,
    /// Prove a new primary by a write in the schema `quorate`. Default true.
    pub verify_by_write: bool,
    /// Promote in another datacenter than the old primary's. Default true.
    pub allow_other_datacenter: bool,
    /// Heartbeat of replicas that Quorate points. Default 500.
    pub heartbeat_ms: u64,
    /// Their connect retry. Default 1.
    pub connect_retry_s: u64,
    /// Rejoin a returned primary that holds nothing of its own. Default true.
    pub rejoin: bool,
    /// Longest pause of writes in a switchover; then it is undone. Default 2000.
    pub switchover_pause_ms: u64,
    /// A statement that has run for longer makes a switchover refuse. Default 500.
    pub switchover_long_statement_ms: u64,
    /// A member unreachable for so long counts no more for judging; 0: until `quorate forget` it does. Default 0.
    pub member_lost_after_ms: u64,
    /// Shortest time between two [witnesses](adr/0005-a-witness.md) on a cluster, one at most while a primary stays silent; 0:
    /// none. Default 60000.
    pub witness_pause_ms: u64,
    /// Lag from which a replica counts as lagging. Default 10.
    pub lag_s: u64,
    /// Audit entries kept. Default 10000.
    pub audit_keep: u64,
    /// Recoveries kept. Default 500.
    pub recoveries_keep: u64,
    /// Fewest acknowledgements of a semi-sync cluster. Default 1.
    pub semi_sync_acks: u32,
    /// Semi-sync: fewer ackers would follow the new primary than a commit waits for. Default promote_unprotected.
    pub on_too_few_ackers: TooFewAckers,
    /// Datacenter of each server: `{"HOST": "dc1", "HOST:PORT": "dc2", "db-eu-*": "dc3"}`; the full address first, a pattern last.
    /// Default empty.
    pub datacenters: BTreeMap<String, String>,
    /// A server that is not the primary takes clients' writes. Default close.
    #[serde(skip_serializing_if = "is_default")]
    pub on_writable_replica: OnWritableReplica,
    /// Encryption of single clusters' channels, by name: `preferred`, `required` or `off`; else the nodes' files decide. Default
    /// empty.
    #[serde(skip_serializing_if = "is_default")]
    pub replication_tls: BTreeMap<String, ReplicationTls>,
    /// Scheduled events when the primary changes. Default follow.
    #[serde(skip_serializing_if = "is_default")]
    pub scheduled_events: ScheduledEvents,
    /// [Who is told](publishing.md) of what happens. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub sinks: BTreeMap<String, Sink>,
    /// Replicas of a source that is dead and not the primary. Default move.
    #[serde(skip_serializing_if = "is_default")]
    pub on_dead_source: OnDeadSource,
    /// Servers that one operation changes at the same time. Default 32.
    #[serde(skip_serializing_if = "is_usual_moves")]
    pub moves_at_once: u32,
    /// A program that is [asked](publishing.md#asked-before-a-failover) before an automatic failover. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub ask_first: Option<AskFirst>,
    /// Who acknowledges a semi-sync primary's commits. Default enough.
    #[serde(skip_serializing_if = "is_default")]
    pub semi_sync_ackers: Ackers,
    /// A primary refuses writes though nobody asked it to. Default tell.
    #[serde(skip_serializing_if = "is_default")]
    pub on_read_only_primary: OnReadOnlyPrimary,
    /// Region of each datacenter: `{"dc1": "eu", "dc2": "eu", "dc3": "us"}`. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub regions: BTreeMap<String, String>,
    /// Promote in another region than the old primary's. Default false.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_other_region: bool,
    /// The preferred server has caught up after a failover to another. Default switch_over.
    #[serde(skip_serializing_if = "is_default")]
    pub second_step: SecondStep,
    /// A node without a leader for so long closes a primary that is [cut off with it](failover.md#who-is-promoted); `silence_ms`
    /// must be longer by half a second; 0: never. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub demote_isolated_ms: u64,
    /// Time between two [marks](moving.md#without-gtid) in the binlogs of primaries whose replicas replicate by file and position;
    /// 0: none. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub binlog_marks_ms: u64,
    /// By what lag is measured: `{"table": "percona.heartbeat"}`, written by pt-heartbeat, or `{"query": "SELECT ..."}` of one number,
    /// seconds; null: what the servers say themselves. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_by: Option<LagSource>,
    /// A `SELECT` of a server's datacenter and, in a second column, its region; `datacenters` and `regions` come first. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub datacenter_query: Option<String>,
    /// No failover to a server that lags more by `lag_by`, unless `loss` is waived; 0: any lag. Default 0.
    #[serde(skip_serializing_if = "is_default")]
    pub failover_lag_max_s: u64,
    /// Interval of the probe write on an idle primary, which shows whether it can commit; 0: no probe writes. Default 1000.
    #[serde(skip_serializing_if = "is_default_write_probe_interval")]
    pub write_probe_interval_ms: u64,
    /// Fail over when the primary's commits have been stalled for this long; 0: only raise the problem. A group that is upgraded
    /// from a release without this key starts with 0. Default 15000.
    #[serde(skip_serializing_if = "is_default_stalled_commits_delay")]
    pub failover_stalled_commits_ms: u64,
    /// Make a primary writable again that restarted read-only, if it lost nothing and no other server is writable. Default true.
    #[serde(skip_serializing_if = "is_true")]
    pub reopen_restarted_primary: bool,
    /// Commands that [run in order before](publishing.md#hooks-before-a-change) a failover, a switchover or a repair. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub pre_hooks: Vec<PreHook>,
    /// [Filters](coming-from.md#filters) for servers that are never promoted, whatever their promotion rule. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub never_promote: Vec<Filter>,
    /// Filters for primaries and intermediate sources whose failure is not repaired automatically. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub never_recover: Vec<Filter>,
    /// Filters for the clusters that are failed over automatically. Default `["*"]`.
    #[serde(skip_serializing_if = "filters::is_everything")]
    pub failover_clusters: Vec<Filter>,
    /// Filters for the clusters in which the replicas of a dead intermediate source are moved automatically. Default `["*"]`.
    #[serde(skip_serializing_if = "filters::is_everything")]
    pub source_repair_clusters: Vec<Filter>,
    /// A `SELECT` that the primary of a cluster without an alias answers with that alias. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_alias_query: Option<String>,
    /// Aliases for clusters that have none, by a filter for the primary: `[["^db-orders", "orders"]]`; `cluster_alias_query` comes
    /// first. Default empty.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_aliases: Vec<(Filter, String)>,
    /// A `SELECT` of a server's alias, which becomes its tag `quorate:alias`. Default null.
    #[serde(skip_serializing_if = "is_default")]
    pub server_alias_query: Option<String>,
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
            breaker_recoveries: 5,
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
        }
    }
}

impl Policy {
    /// Every key with its value, those left out of the log included.
    pub fn keys(&self) -> Map<String, Value> {
        let Ok(Value::Object(mut keys)) = serde_json::to_value(self) else {
            unreachable!("a policy is a plain struct")
        };
        for (key, default, _) in ADDED {
            let default = || serde_json::from_str(default).expect("tested");
            keys.entry(*key).or_insert_with(default);
        }
        keys
    }

    /// The feature level that every voter needs to understand it.
    pub fn level(&self) -> u32 {
        let written = serde_json::to_value(self).unwrap_or_default();
        let added = ADDED.iter().filter(|(key, ..)| written.get(key).is_some());
        let of_sinks = self.sinks.values().any(Sink::uses_hook_selection).then_some(8);
        added.map(|(.., level)| *level).chain(of_sinks).max().unwrap_or(1)
    }

    /// Whether servers have datacenters.
    pub fn knows_datacenters(&self) -> bool {
        !self.datacenters.is_empty() || self.datacenter_query.is_some()
    }

    /// The keys whose value differs in `to`, in words: `lag_s 10 -> 30`.
    pub fn changes(&self, to: &Self) -> Vec<String> {
        let (before, after) = (self.keys(), to.keys());
        let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
        changed
            .map(|(key, value)| {
                let was = before.get(key).cloned().unwrap_or_default();
                format!("{key} {was} -> {value}")
            })
            .collect()
    }
}
