//! What the checks judge: the servers as they are, what Quorate says about them, and the harness's ledger.
//!
//! Nothing here says what was drawn. A server's filters and delay, for example, are read from the server.

use super::inheritance::Inheritances;
use crate::check::evidence::Event;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// How long after its return a replaced primary may still be reached by clients.
const FENCED_WITHIN_MS: f64 = 2_000.0;

/// The options of a server or a channel, by name.
pub type Options = BTreeMap<String, String>;

/// The cluster at one moment.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// In order of their numbers.
    pub servers: Vec<ServerState>,
    /// The cluster in `quorate status`; `None` if no node responded.
    pub status: Option<Status>,
    pub events: Vec<Event>,
    /// Whether a majority of the nodes runs, and is connected to each other and to the servers.
    pub has_quorum: bool,
    /// Whether the primary that Quorate names has just acknowledged a client's write.
    pub writes_flow: bool,
    /// Whether any server has just acknowledged a client's write.
    pub has_recent_write: bool,
    /// Whether every server and node runs, and no packet filter or lock of the story is left.
    pub is_everything_back: bool,
    /// Whether a connection pool has just written; `None` if there is none.
    pub pool_writes: Option<bool>,
    /// When the newest acknowledged write was sent.
    pub last_write_ms: f64,
    pub requests: Requests,
}

/// What the story's operator has asked of Quorate. A suspension that `status` shows excuses nothing unless it is here.
#[derive(Clone, Debug, Default)]
pub struct Requests {
    /// Whether recoveries stay unacknowledged.
    pub is_unattended: bool,
    pub has_maintenance: bool,
    pub has_disabled_recoveries: bool,
    /// Servers that were put in downtime or drained.
    pub downtimes: BTreeSet<usize>,
    /// The last promotion rule of each server.
    pub rules: BTreeMap<usize, String>,
    /// Servers whose errant transactions were adopted.
    pub adopted: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default)]
pub struct ServerState {
    pub number: usize,
    pub address: String,
    /// Whether it is dead, frozen or cut off from the nodes.
    pub is_down: bool,
    /// `None` if it is down or did not respond.
    pub facts: Option<Facts>,
}

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub is_writable: bool,
    /// Whether it writes what it applies to a binlog.
    pub logs_updates: bool,
    pub logs_only_statements: bool,
    /// How many acknowledgements its commits wait for; 0 without semi-sync.
    pub acks_needed: usize,
    /// Whether the replica side of semi-sync is on.
    pub acknowledges: bool,
    /// Its executed GTIDs; `None` if they are off.
    pub gtids: Option<String>,
    /// Whether it has GTIDs that the primary lacks; `None` if that is unknown.
    pub has_errant_gtids: Option<bool>,
    /// Whether those are only the heartbeats of a replica.
    pub has_only_heartbeats: bool,
    /// Whether it has no channel, and its binlog has only a few row events from the first of those GTIDs.
    pub has_only_extra_rows: bool,
    /// Whether a MariaDB channel has received what the primary lacks, which its binlog need not show.
    pub has_received_more: bool,
    pub channels: Vec<Channel>,
    /// The number of scheduled events that are enabled, if the scheduler runs.
    pub running_events: usize,
    /// Whether an application's change of the table that filters ignore has reached it.
    pub has_filtered_changes: bool,
    /// The servers whose local writes it holds.
    pub local_writes_of: BTreeSet<usize>,
    /// Whether it has every acknowledged write that no earlier failover has lost. Read only while no writes flow.
    pub has_every_write: bool,
    /// The checksum of each table. Read only while the applications are paused.
    pub checksums: BTreeMap<String, String>,
    /// Its global variables. Read only while the applications are paused.
    pub variables: Options,
}

#[derive(Clone, Debug, Default)]
pub struct Channel {
    /// The number of its source; `None` for a server outside the cluster.
    pub source: Option<usize>,
    pub receiver_runs: bool,
    pub receiver_failed: bool,
    pub applier_runs: bool,
    pub applier_failed: bool,
    pub error: String,
    /// How far it has read its source's binlogs.
    pub received: (String, u64),
    /// `Gtid_IO_Pos` on MariaDB.
    pub received_gtids: String,
    pub is_delayed: bool,
    pub ignored_tables: Vec<String>,
    pub options: Options,
}

/// The keys of a cluster in `quorate status --json` that the checks read.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Status {
    pub primary: Option<String>,
    pub durability: Durability,
    pub tree: Vec<Member>,
    pub problems: Vec<Problem>,
    pub recovery: Option<u64>,
    pub paused: Vec<Obstacle>,
    pub readiness: Readiness,
    pub assessment: Option<Assessment>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Assessment {
    pub writes: String,
    pub why: Option<String>,
    pub ends_by_itself: bool,
    pub ways_out: Vec<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Durability {
    pub mode: String,
    pub acks: usize,
    pub ackers: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Member {
    pub address: String,
    pub source: Option<String>,
    pub state: String,
    pub promotion_rule: Option<String>,
    pub downtime: Option<Value>,
    pub live: Option<Live>,
    pub replicas: Vec<Member>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Live {
    pub fresh: bool,
    pub receiver: Option<String>,
    pub applier_running: Option<bool>,
    pub gtid_ahead: Option<String>,
    pub gtid_on: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Problem {
    pub code: String,
    pub severity: String,
    pub server: Option<String>,
    pub text: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Readiness {
    pub ready: bool,
    pub obstacles: Vec<Obstacle>,
    pub unmatchable: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
pub struct Obstacle {
    pub reason: String,
    pub severity: Option<String>,
}

/// A time in which a server was dead, frozen or cut off.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    pub server: usize,
    pub from_ms: f64,
    /// Infinite while it lasts.
    pub to_ms: f64,
    /// Whether the process was only stopped.
    pub is_pause: bool,
}

/// A time in which one server took the writes, with or without semi-sync. It lasts until the next one begins.
#[derive(Clone, Copy, Debug)]
pub struct Protection {
    pub server: usize,
    pub from_ms: f64,
    pub is_on: bool,
}

/// The options of the operator's `semi-sync on`.
#[derive(Clone, Copy, Debug)]
pub struct SemiSync {
    pub acks: usize,
    pub across_datacenters: bool,
}

/// What Quorate said just before its primary failed.
#[derive(Clone, Debug)]
pub struct Prediction {
    pub primary: usize,
    pub readiness: Readiness,
}

/// The options that the shop gave to one server.
#[derive(Clone, Debug, Default)]
pub struct GivenOptions {
    pub variables: Options,
    /// Of its channel from another member; `None` for a server that had none.
    pub channel: Option<Options>,
}

/// What the harness has done and seen so far.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The server that writes heartbeats as a replica.
    pub heartbeat_writer: Option<usize>,
    pub is_mariadb: bool,
    /// Whether a replica may notice a silent source only when its connection times out.
    pub has_slow_heartbeats: bool,
    /// Whether the policy has `failover_without_semi_sync=true`.
    pub allows_lossy_failover: bool,
    /// Whether the cluster has been without the operator's semi-sync since the proxy's clients began.
    pub has_been_asynchronous: bool,
    /// Whether the operator has run `quorate failover --waive loss`.
    pub has_waived_loss: bool,
    /// The number of rows that clients of the proxy saw commit, and of those that the primary lacks.
    pub proxy_writes: usize,
    pub proxy_losses: usize,
    /// Whether the policy has `allow_known_loss=false`.
    pub forbids_known_loss: bool,
    /// Whether the servers have `init_rpl_role=SLAVE`.
    pub trims_binlogs: bool,
    /// Whether they have it without `innodb_flush_log_at_trx_commit=3`, so that a crash can trim a confirmed write.
    pub trims_confirmed_writes: bool,
    /// Whether every replica uses GTIDs and every server keeps its commits through a crash. All start read-only.
    pub is_recommended: bool,
    /// The servers that have the production guide's settings.
    pub plain_servers: BTreeSet<usize>,
    /// Whether any replica uses positions.
    pub uses_positions: bool,
    /// Whether an application kills statements or sessions on MariaDB, which confirms a waiting commit.
    pub cancels_commits: bool,
    pub requests: Requests,
    pub inheritances: Inheritances,
    /// Whether the operator changes sources or delays by an explicit command in the current step.
    pub is_rearranging: bool,
    /// Servers with `innodb_flush_log_at_trx_commit=0`.
    pub lazy_redo: BTreeSet<usize>,
    /// Those of them that the harness has killed since they were last rebuilt. Their tables may lack logged commits.
    pub lost_redo: BTreeSet<usize>,
    /// Servers that replicate by position with `relay_log_recovery=ON`.
    pub discard_relay_logs: BTreeSet<usize>,
    /// Whether the operator has run `quorate failover`.
    pub has_forced_failover: bool,
    /// The datacenter of server 1, 2 and so on; empty if the shop has none.
    pub datacenters: &'static [&'static str],
    /// `None` unless the operator has turned semi-sync on.
    pub semi_sync: Option<SemiSync>,
    pub protection: Vec<Protection>,
    /// The number of lost writes that were confirmed under semi-sync.
    pub protected_losses: usize,
    /// Whether a downtime, a stopped replica or another hold of the operator is in force.
    pub has_holds: bool,
    /// Servers whose host is permanently lost, and which the operator has removed.
    pub forgotten: BTreeSet<usize>,
    /// Replicas that were cut off from their source or locked at some time in the current step.
    pub disturbed_in_step: BTreeSet<usize>,
    /// Whether an administrator promotes a replica in the current step.
    pub is_promoted_by_hand: bool,
    /// Whether a replica uses positions although `failover_by_position` is off.
    pub has_forgotten_position: bool,
    /// Whether an application uses temporary tables.
    pub has_temporary_tables: bool,
    /// Whether a failed primary was replaced while no candidate with `binlog_format=STATEMENT` was available.
    pub had_to_promote_row_format: bool,
    /// Whether an applier's account cannot apply Quorate's markers, so that none are written.
    pub has_restricted_applier: bool,
    /// Whether an application takes and releases locks on a replica every few seconds.
    pub has_passing_locks: bool,
    /// When the current step began, and the cluster then.
    pub step_began_ms: f64,
    pub before_step: Snapshot,
    pub prediction: Option<Prediction>,
    /// Whether the failure that `prediction` is about is a shutdown, during which the primary can still be fenced.
    pub is_clean_stop: bool,
    pub outages: Vec<Outage>,
    /// For the last outage of each server, how long the clients had seen no commit when it began.
    pub without_commits_ms: BTreeMap<usize, f64>,
    /// The servers that have been the primary, in that order.
    pub primaries: Vec<usize>,
    /// Each replica with each source that it has had.
    pub edges: BTreeSet<(usize, usize)>,
    /// Replicas that the operator has stopped or detached.
    pub stopped: BTreeSet<usize>,
    /// Those that were stopped or detached in a step that changed the primary.
    pub stopped_in_promotion: BTreeSet<usize>,
    /// Replicas that are cut off from their source.
    pub lagging: BTreeSet<usize>,
    /// Replicas whose applier may wait for the lock of a report or a backup.
    pub locked: BTreeSet<usize>,
    /// Since when the operator wants the primary to be read-only.
    pub read_only_since_ms: Option<f64>,
    /// Whether the operator has set up a co-primary pair.
    pub is_paired: bool,
    /// Servers of which a plan has said that they will use GTIDs instead of positions.
    pub switched_to_gtids: BTreeSet<usize>,
    /// Replicas that had several sources and the replica side of semi-sync when a step began.
    pub multi_source_ackers: BTreeSet<usize>,
    /// The source of each replica that had the replica side of semi-sync when it last responded before a step.
    pub acked_sources: BTreeMap<usize, usize>,
    /// Whether the first primary had a channel from outside the cluster.
    pub is_fed: bool,
    /// Servers on which an administrator has changed rows.
    pub changed_locally: BTreeSet<usize>,
    /// Tables in which an administrator has changed rows without logging it.
    pub drifted_tables: BTreeSet<String>,
    /// Replicas of which Quorate has said that a failover may leave them stopped.
    pub unmatchable: BTreeSet<usize>,
    /// For each recovery, the number of acknowledged writes that its new primary lacks.
    pub losses: BTreeMap<u64, usize>,
    pub given: BTreeMap<usize, GivenOptions>,
    /// The number of scheduled events that the first primary ran.
    pub given_events: usize,
}

impl Ledger {
    /// Returns whether a server has its own transactions, which MariaDB cannot leave out when it passes on the others.
    pub fn would_send_own_writes(&self, server: usize) -> bool {
        self.is_mariadb && (self.heartbeat_writer == Some(server) || self.changed_locally.contains(&server))
    }

    /// Returns whether a server is read-only after a crash that may have cost its tables the last commits.
    pub fn is_held_for_lost_redo(&self, server: &ServerState) -> bool {
        self.lost_redo.contains(&server.number) && server.facts.as_ref().is_some_and(|it| !it.is_writable)
    }

    /// Returns whether a former primary must be rewound: an automatic failover under semi-sync has left it a few rows.
    pub fn must_be_rewound(&self, server: &ServerState) -> bool {
        let last = self.protection.iter().rfind(|it| it.server == server.number);
        self.is_recommended
            && self.plain_servers.contains(&server.number)
            && last.is_some_and(|it| it.is_on)
            && server.facts.as_ref().is_some_and(|it| it.has_only_extra_rows)
            && !(self.has_forced_failover || self.is_promoted_by_hand || self.is_paired || self.has_holds)
            && self.changed_locally.is_empty()
            && self.heartbeat_writer.is_none()
    }

    /// Returns the servers that the operator has not removed.
    pub fn remaining<'a>(&'a self, now: &'a Snapshot) -> impl Iterator<Item = &'a ServerState> {
        now.servers.iter().filter(|server| !self.forgotten.contains(&server.number))
    }

    /// Returns whether the operator's `semi-sync on` lets a server acknowledge the commits of another.
    pub fn may_acknowledge_for(&self, replica: usize, primary: usize) -> bool {
        replica != primary && self.semi_sync.is_some() && !self.is_too_close(replica, primary)
    }

    /// Returns whether `--across-datacenters` keeps a replica from acknowledging for a primary.
    pub fn is_too_close(&self, replica: usize, primary: usize) -> bool {
        self.semi_sync.is_some_and(|it| it.across_datacenters)
            && self.datacenters.get(replica - 1) == self.datacenters.get(primary - 1)
    }

    /// Returns whether the operator has accepted the loss of confirmed writes, by the policy or by a waiver.
    pub fn accepts_loss(&self) -> bool {
        self.has_waived_loss || self.allows_lossy_failover && self.has_been_asynchronous
    }

    /// Returns whether the shop meets the conditions under which semi-sync loses no confirmed write.
    pub fn is_guaranteed(&self) -> bool {
        self.is_recommended && !self.cancels_commits
    }

    /// Returns whether a server had semi-sync on when a write was sent to it. A primary that was cut off keeps its
    /// setting, although the main client has moved on.
    pub fn was_protected(&self, server: usize, sent_ms: f64) -> bool {
        let current = |at_ms: f64| self.protection.iter().rfind(|it| it.from_ms <= at_ms);
        let own = self.protection.iter().rfind(|it| it.server == server && it.from_ms <= sent_ms);
        let was_writer = |at_ms| current(at_ms).is_some_and(|it| it.server == server);
        let was_cut_off = |it: &Outage| {
            it.server == server
                && it.is_pause
                && was_writer(it.from_ms)
                && (it.from_ms..it.to_ms + FENCED_WITHIN_MS).contains(&sent_ms)
        };
        own.is_some_and(|it| it.is_on) && (was_writer(sent_ms) || self.outages.iter().any(was_cut_off))
    }

    /// Returns the last period of each server that lost the writes to another after a fault or a forced failover.
    pub fn failed_writers(&self, final_primary: usize) -> Vec<Protection> {
        let successors = self.protection.iter().skip(1).map(|it| (it.server, it.from_ms));
        let changes = self.protection.iter().zip(successors.chain([(final_primary, f64::INFINITY)]));
        let failed = changes.filter(|(old, (new, from_ms))| {
            let has_failed = self.outages.iter().any(|it| it.server == old.server && it.from_ms < *from_ms);
            old.server != *new && (has_failed || self.has_forced_failover)
        });
        failed.map(|(old, _)| *old).collect()
    }
}

impl Member {
    fn find(&self, address: &str) -> Option<&Member> {
        let below = || self.replicas.iter().find_map(|replica| replica.find(address));
        (self.address == address).then_some(self).or_else(below)
    }

    pub fn is_in_service(&self) -> bool {
        self.state == "normal"
    }
}

impl Channel {
    pub fn runs(&self) -> bool {
        self.receiver_runs && self.applier_runs
    }
}

impl ServerState {
    /// Returns its channel from another member.
    pub fn channel(&self) -> Option<&Channel> {
        self.facts.as_ref()?.channels.iter().find(|channel| channel.source.is_some())
    }

    pub fn source(&self) -> Option<usize> {
        self.channel()?.source
    }

    /// Returns whether its own settings let it pass every transaction on at once.
    pub fn is_full_copy(&self) -> bool {
        self.facts.as_ref().is_some_and(|facts| {
            let is_plain =
                |it: &Channel| it.source.is_some() && !it.is_delayed && it.ignored_tables.is_empty();
            facts.logs_updates && facts.channels.iter().all(is_plain)
        })
    }
}

impl std::fmt::Display for ServerState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "server {}", self.number)
    }
}

impl Snapshot {
    pub fn server(&self, number: usize) -> &ServerState {
        &self.servers[number - 1]
    }

    pub fn at(&self, address: &str) -> Option<&ServerState> {
        self.servers.iter().find(|server| server.address == address)
    }

    /// Returns the server that Quorate names as the primary.
    pub fn primary(&self) -> Option<&ServerState> {
        self.at(self.status.as_ref()?.primary.as_ref()?)
    }

    pub fn is_primary(&self, server: &ServerState) -> bool {
        self.primary().is_some_and(|primary| primary.number == server.number)
    }

    /// Returns all servers but the primary.
    pub fn replicas(&self) -> impl Iterator<Item = &ServerState> {
        self.servers.iter().filter(|server| !self.is_primary(server))
    }

    pub fn member(&self, server: &ServerState) -> Option<&Member> {
        self.status.as_ref()?.tree.iter().find_map(|root| root.find(&server.address))
    }

    pub fn is_in_service(&self, server: &ServerState) -> bool {
        self.member(server).is_some_and(Member::is_in_service)
    }

    pub fn is_in_downtime(&self, server: &ServerState) -> bool {
        self.requests.downtimes.contains(&server.number)
            && self.member(server).is_some_and(|member| member.downtime.is_some())
    }

    /// Returns whether a server is the primary, or replicates from it through running channels. The primary
    /// itself may be down.
    pub fn follows_primary(&self, server: &ServerState) -> bool {
        let source =
            |server: &&ServerState| Some(self.server(server.channel().filter(|it| it.runs())?.source?));
        std::iter::successors(Some(server), source).take(self.servers.len()).any(|it| self.is_primary(it))
    }

    /// Returns whether an operator's choice forbids automatic recoveries.
    pub fn is_suspended(&self) -> bool {
        let requests = &self.requests;
        requests.has_disabled_recoveries && self.is_paused_for("RECOVERIES_DISABLED")
            || requests.has_maintenance && self.is_paused_for("MAINTENANCE")
            || self.primary().is_some_and(|it| self.is_in_downtime(it)) && self.is_paused_for("DOWNTIME")
    }

    /// Returns whether earlier recoveries forbid the automatic replacement of another server.
    pub fn is_in_cooldown(&self) -> bool {
        self.requests.is_unattended && self.is_paused_for("CLUSTER_BLOCKED")
            || self.is_paused_for("FLEET_BREAKER")
    }

    fn is_paused_for(&self, reason: &str) -> bool {
        self.status.iter().flat_map(|status| &status.paused).any(|it| it.reason == reason)
    }

    /// Returns whether the manual's conditions let a replica be promoted ("Who is promoted").
    pub fn may_be_promoted(&self, server: &ServerState, ledger: &Ledger) -> bool {
        let is_barred = self.requests.rules.get(&server.number).is_some_and(|rule| rule == "must-not");
        // A drain sets that rule together with its downtime.
        let is_drained =
            |it: &Member| self.is_in_downtime(server) && it.promotion_rule.as_deref() == Some("must_not");
        let is_allowed = |it: &Member| it.is_in_service() && !is_barred && !is_drained(it);
        // A recovery that is stuck may have changed the channel.
        let sources = [self, &ledger.before_step].map(|it| it.servers.get(server.number - 1)?.source());
        server.is_full_copy()
            && self.primary().is_some_and(|primary| sources.contains(&Some(primary.number)))
            && server.channel().is_none_or(|channel| !channel.applier_failed)
            && self.member(server).is_some_and(is_allowed)
            && !ledger.stopped.contains(&server.number)
            && !ledger.lost_redo.contains(&server.number)
            && !ledger.before_step.has_errant_row(server.number)
            && !self.has_errant_row(server.number)
    }

    /// Returns whether GTIDs show that a server has a local write which the primary lacks.
    pub fn has_errant_row(&self, number: usize) -> bool {
        let of_primary = self.primary().and_then(|it| Some(&it.facts.as_ref()?.local_writes_of));
        let facts = self.servers.get(number - 1).and_then(|it| it.facts.as_ref());
        facts.zip(of_primary).is_some_and(|(facts, of_primary)| {
            facts.has_errant_gtids == Some(true) && !facts.local_writes_of.is_subset(of_primary)
        })
    }

    /// Returns the replicas of which readiness says that a failover may leave them stopped.
    pub fn unmatchable(&self) -> impl Iterator<Item = usize> {
        let addresses = self.status.iter().flat_map(|status| &status.readiness.unmatchable);
        addresses.filter_map(|address| Some(self.at(address)?.number))
    }

    /// Returns the events of one kind that are about a server.
    pub fn events_about<'a>(
        &'a self,
        server: &'a ServerState,
        kind: &'a str,
    ) -> impl Iterator<Item = &'a Event> {
        self.events.iter().filter(move |it| it.kind == kind && it.server.as_ref() == Some(&server.address))
    }
}

impl Ledger {
    pub fn last_outage(&self, server: usize) -> Option<&Outage> {
        self.outages.iter().rfind(|outage| outage.server == server)
    }
}
