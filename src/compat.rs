//! The released names of methods that have been renamed, so that programs written against a release keep compiling.
//!
//! Renamed modules, types and functions have a hidden `pub use` in their own module instead.

use crate::{
    api::{BoundedListener, Connections},
    authorization::{Principal, users::Users},
    config::{Config, ConfigError, Secret},
    core::{
        agreement::{DatedVerdict, VoteContext},
        analysis::{
            Class, Code, Verdict,
            checks::{Check, Finding},
            derive::PrimaryView,
            lag::Lags,
            members::server::ServerView,
            observation::Observation,
            orchestrator::ReplicaSummary,
            problem::View,
            repairable::RepairableProblems,
            replica_evidence::ReplicaView,
        },
        operation::authorization::Authorization,
        plan::{
            arrange::{ClusterTopology, TopologyEntry},
            choose::DecisionInputs,
            outage::Site,
            watermarks::{Watermark, Watermarks},
        },
        publish::{Event, Notification, orchestrator::HookVariables},
        refusal::Refusal,
        replicated::{AuditEntry, Change, Decision, Job, Operation, Recovery, RecoveryKind, State},
        step::{ServerCommand, SourceOptions, StepEnd},
        structure::{
            Cluster, Durability, Member,
            recognise::{IdentityHistory, IdentityMatch},
            rejoin_tasks::RejoinTask,
        },
    },
    daemon::{
        context::NodeContext,
        discovery::DiscoveredTopology,
        driver::Driver,
        fencer::Fencer,
        leader::{
            LeaderHandle, Message,
            verdicts::{LoggedSequences, VerdictTable},
        },
        observer::{
            ObserverHandle, ProbeSnapshot, PublishedSnapshot, Snapshots, catch_up::Role, watch::Watch,
        },
        peer::PeerHandler,
        ports::HookResult,
        publisher::SinkEndpoints,
    },
    executor::{ChannelConfig, Executor, Permit, StallDetector},
    model::{
        access::{Access, Login},
        address::Address,
        binlog_transaction::BinlogTransaction,
        facts::{Channel, ServerFacts},
        gtid::{GtidSet, MariaDbGtids, MySqlGtids},
        lag::{LagBy, LagReading},
        ownership::OwnershipMarker,
        policy::Policy,
        replication_tls::ReplicationTls,
        server::{ClusterId, Identity, ServerId},
        sinks::{Primary, Sink},
    },
    orchestrator::{ApiError, ApiRequest},
    probe::{Outcome, ProbeSchedule},
    publish::store::Store,
    raft::{Leadership, Profile, Raft, SnapshotImage, ports::Batch},
    session::{Row, Session, SessionError, TransportHandle, access::AccessCache},
    web::metrics::Phases,
    wire::{Pems, http::HttpResponse, metrics::Scrape},
};
use futures::future::BoxFuture;
use std::{
    collections::BTreeMap,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::Instant;
use tonic::service::Routes;

#[doc(hidden)]
impl Access {
    #[deprecated = "renamed to `rejects_replicas`"]
    pub fn turns_replicas_away(&self) -> bool {
        self.rejects_replicas()
    }
}

#[doc(hidden)]
impl AccessCache {
    #[deprecated = "renamed to `get`"]
    pub fn of(&self, address: &Address) -> Option<Arc<Access>> {
        self.get(address)
    }

    #[deprecated = "renamed to `record`"]
    pub fn note(&self, address: &Address, access: Access, tried: bool) -> Arc<Access> {
        self.record(address, access, tried)
    }
}

#[doc(hidden)]
impl Address {
    #[deprecated = "renamed to `from_reported`"]
    pub fn told(host: &str, port: u16) -> Option<Self> {
        Self::from_reported(host, port)
    }
}

#[doc(hidden)]
impl ApiRequest {
    #[deprecated = "renamed to `parse`"]
    pub fn read(path: &str, query: Vec<(String, String)>) -> Result<Self, ApiError> {
        Self::parse(path, query)
    }

    #[deprecated = "renamed to `parameter`"]
    pub fn said(&self, name: &str) -> &str {
        self.parameter(name)
    }
}

#[doc(hidden)]
impl Authorization {
    #[deprecated = "renamed to `is_valid`"]
    pub fn stands(&self, state: &State) -> bool {
        self.is_valid(state)
    }

    #[deprecated = "renamed to `is_leader_only`"]
    pub fn is_the_leaders(&self) -> bool {
        self.is_leader_only()
    }

    #[deprecated = "renamed to `cancels_on_revoke`"]
    pub fn cuts_its_step(&self) -> bool {
        self.cancels_on_revoke()
    }
}

#[doc(hidden)]
impl Batch {
    #[deprecated = "renamed to `single`"]
    pub fn of(key: &[u8], value: Vec<u8>) -> Self {
        Self::single(key, value)
    }
}

#[doc(hidden)]
impl BoundedListener {
    #[deprecated = "renamed to `connections`"]
    pub fn guests(&self) -> Connections {
        self.connections()
    }

    #[deprecated = "renamed to `track_requests`"]
    pub fn noting(&self, routes: Routes) -> Routes {
        self.track_requests(routes)
    }
}

#[doc(hidden)]
impl Change {
    #[deprecated = "renamed to `starts_server_changes`"]
    pub fn begins_something(&self) -> bool {
        self.starts_server_changes()
    }
}

#[doc(hidden)]
impl ChannelConfig {
    #[deprecated = "renamed to `tls_mode_for`"]
    pub fn wish_for(&self, server: &ServerId) -> ReplicationTls {
        self.tls_mode_for(server)
    }
}

#[doc(hidden)]
impl Check {
    #[deprecated = "renamed to `run`"]
    pub fn look(self, server: &ServerView<'_>) -> Vec<Finding> {
        self.run(server)
    }
}

#[doc(hidden)]
impl Cluster {
    #[deprecated = "renamed to `intermediate_source`"]
    pub fn between(&self, primary: &ServerId, member: &Member) -> Option<&Member> {
        self.intermediate_source(primary, member)
    }
}

#[doc(hidden)]
impl Config {
    #[deprecated = "renamed to `reload_passwords`"]
    pub fn passwords_now(&self) -> Result<(Secret, Secret), ConfigError> {
        self.reload_passwords()
    }
}

#[doc(hidden)]
impl Decision {
    #[deprecated = "renamed to `check_no_further_loss`"]
    pub fn keeps(&self, before: &Self, semi_sync: bool) -> Result<(), String> {
        self.check_no_further_loss(before, semi_sync)
    }
}

#[doc(hidden)]
impl DecisionInputs {
    #[deprecated = "renamed to `record_lock_check`"]
    pub fn hear_of_opening(&mut self, server: &ServerId, end: &StepEnd) {
        self.record_lock_check(server, end)
    }

    #[deprecated = "renamed to `merge_watermarks`"]
    pub fn raise(&mut self, others: Watermarks) {
        self.merge_watermarks(others)
    }
}

#[doc(hidden)]
impl DiscoveredTopology {
    #[deprecated = "renamed to `members_missing_from`"]
    pub fn new_to(&self, state: &State, cluster: &Cluster) -> Vec<Member> {
        self.members_missing_from(state, cluster)
    }
}

#[doc(hidden)]
impl Driver {
    #[deprecated = "renamed to `is_authorized`"]
    pub fn stands(&self) -> bool {
        self.is_authorized()
    }
}

#[doc(hidden)]
impl Durability {
    #[deprecated = "renamed to `with_ackers`"]
    pub fn with(self, more: impl IntoIterator<Item = ServerId>) -> Self {
        self.with_ackers(more)
    }
}

#[doc(hidden)]
impl Event {
    #[deprecated = "renamed to `from_entry`"]
    pub fn of(state: &State, entry: &AuditEntry) -> Self {
        Self::from_entry(state, entry)
    }
}

#[doc(hidden)]
impl Executor {
    #[deprecated = "renamed to `stall_detector`"]
    pub fn pulse(&self) -> Arc<StallDetector> {
        self.stall_detector()
    }
}

#[doc(hidden)]
impl Fencer {
    #[deprecated = "renamed to `on_probe_response`"]
    pub fn answered(&self, server: &ServerId, facts: &ServerFacts) {
        self.on_probe_response(server, facts)
    }
}

#[doc(hidden)]
impl GtidSet {
    #[deprecated = "renamed to `count_missing`"]
    pub fn lacks(&self, other: &Self) -> u64 {
        self.count_missing(other)
    }

    #[deprecated = "renamed to `intersection`"]
    pub fn meet(&self, other: &Self) -> Self {
        self.intersection(other)
    }

    #[deprecated = "renamed to `missing_own_writes`"]
    pub fn lost_of_its_own(&self, identity: &Identity, source: &Self) -> Self {
        self.missing_own_writes(identity, source)
    }

    #[deprecated = "renamed to `at_or_before`"]
    pub fn passed_at(&self, position: &Self) -> Self {
        self.at_or_before(position)
    }
}

#[doc(hidden)]
impl HookVariables {
    #[deprecated = "renamed to `from_entry`"]
    pub fn of(state: &State, entry: &AuditEntry) -> Self {
        Self::from_entry(state, entry)
    }

    #[deprecated = "renamed to `before_failover`"]
    pub fn before(state: &State, cluster: &Cluster, code: Code, event: &Event) -> Self {
        Self::before_failover(state, cluster, code, event)
    }

    #[deprecated = "renamed to `set_node_host`"]
    pub fn on(&mut self, host: &str) {
        self.set_node_host(host)
    }
}

#[doc(hidden)]
impl HttpResponse {
    #[deprecated = "renamed to `into_success_body`"]
    pub fn taken(self) -> Result<Vec<u8>, String> {
        self.into_success_body()
    }

    #[deprecated = "renamed to `error_message`"]
    pub fn no(&self) -> String {
        self.error_message()
    }
}

#[doc(hidden)]
impl Identity {
    #[deprecated = "renamed to `matches_ignoring_uid`"]
    pub fn is_alike(&self, observed: &Identity) -> bool {
        self.matches_ignoring_uid(observed)
    }
}

#[doc(hidden)]
impl IdentityHistory {
    #[deprecated = "renamed to `identify`"]
    pub fn who_answers(&self, bound: &Identity, seen: &ServerFacts) -> IdentityMatch {
        self.identify(bound, seen)
    }
}

#[doc(hidden)]
impl Job {
    #[deprecated = "renamed to `rollback_job`"]
    pub fn undone_by(&self) -> Option<Self> {
        self.rollback_job()
    }

    #[deprecated = "renamed to `involves_source`"]
    pub fn touches(&self, source: &ServerId) -> bool {
        self.involves_source(source)
    }
}

#[doc(hidden)]
impl LagBy {
    #[deprecated = "renamed to `fallback_reason`"]
    pub fn why(&self) -> &str {
        self.fallback_reason()
    }

    #[deprecated = "renamed to `is_default`"]
    pub fn is_usual(&self) -> bool {
        self.is_default()
    }
}

#[doc(hidden)]
impl Lags {
    #[deprecated = "renamed to `record`"]
    pub fn hear(
        &mut self,
        server: &ServerId,
        is_primary: bool,
        reading: Result<LagReading, String>,
        at_ms: u64,
    ) {
        self.record(server, is_primary, reading, at_ms)
    }

    #[deprecated = "renamed to `lag_of`"]
    pub fn of(&self, server: &ServerId, own_s: Option<u64>, now_ms: u64) -> (Option<u64>, LagBy) {
        self.lag_of(server, own_s, now_ms)
    }
}

#[doc(hidden)]
impl LeaderHandle {
    #[deprecated = "renamed to `send`"]
    pub async fn tell(&self, message: Message) {
        self.send(message).await
    }
}

#[doc(hidden)]
impl LoggedSequences {
    #[deprecated = "renamed to `note_logged`"]
    pub fn goes_to_log(&mut self, node: u64, sequence: u64) {
        self.note_logged(node, sequence)
    }
}

#[doc(hidden)]
impl Login {
    #[deprecated = "renamed to `allows_replication`"]
    pub fn serves(&self) -> bool {
        self.allows_replication()
    }
}

#[doc(hidden)]
impl MariaDbGtids {
    #[deprecated = "renamed to `count_missing`"]
    pub fn lacks(&self, other: &Self) -> u64 {
        self.count_missing(other)
    }

    #[deprecated = "renamed to `intersection`"]
    pub fn meet(&self, other: &Self) -> Self {
        self.intersection(other)
    }

    #[deprecated = "renamed to `written_by`"]
    pub fn of_server(&self, server_id: u32) -> Self {
        self.written_by(server_id)
    }

    #[deprecated = "renamed to `restricted_to_pairs_of`"]
    pub fn of_pairs_in(&self, other: &Self) -> Self {
        self.restricted_to_pairs_of(other)
    }

    #[deprecated = "renamed to `at_or_before`"]
    pub fn passed_at(&self, position: &Self) -> Self {
        self.at_or_before(position)
    }
}

#[doc(hidden)]
impl MySqlGtids {
    #[deprecated = "renamed to `written_by`"]
    pub fn of_source(&self, uuid: &str) -> Self {
        self.written_by(uuid)
    }
}

#[doc(hidden)]
impl NodeContext {
    #[deprecated = "renamed to `leadership`"]
    pub fn leads(&self) -> Leadership {
        self.leadership()
    }
}

#[doc(hidden)]
impl ObserverHandle {
    #[deprecated = "renamed to `snapshot`"]
    pub async fn look(&self, cluster: ClusterId) -> Option<ProbeSnapshot> {
        self.snapshot(cluster).await
    }

    #[deprecated = "renamed to `repairable_problems`"]
    pub async fn ailing(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        self.repairable_problems(cluster).await
    }

    #[deprecated = "renamed to `probe_all`"]
    pub async fn ask_all(
        &self,
        context: &NodeContext,
        cluster: &ClusterId,
        timeout: Duration,
    ) -> BTreeMap<ServerId, Arc<ServerFacts>> {
        self.probe_all(context, cluster, timeout).await
    }
}

#[doc(hidden)]
impl Operation {
    #[deprecated = "renamed to `changed_servers`"]
    pub fn holds(&self) -> impl Iterator<Item = &ServerId> {
        self.changed_servers()
    }

    #[deprecated = "renamed to `rebuilt_server`"]
    pub fn rebuilds(&self) -> Option<&ServerId> {
        self.rebuilt_server()
    }

    #[deprecated = "renamed to `conflicting_server`"]
    pub fn collides(&self, other: &Self) -> Option<&ServerId> {
        self.conflicting_server(other)
    }

    #[deprecated = "renamed to `started_stages`"]
    pub fn begun(&self) -> impl Iterator<Item = &Vec<Job>> {
        self.started_stages()
    }
}

#[doc(hidden)]
impl Outcome {
    #[deprecated = "renamed to `server_responded`"]
    pub fn spoke(&self) -> bool {
        self.server_responded()
    }
}

#[doc(hidden)]
impl OwnershipMarker {
    #[deprecated = "renamed to `is_table`"]
    pub fn is_mark(&self) -> bool {
        self.is_table()
    }

    #[deprecated = "renamed to `from_table`"]
    pub fn read(table: &str, comment: &str) -> Option<Self> {
        Self::from_table(table, comment)
    }

    #[deprecated = "renamed to `has_same_owner`"]
    pub fn is(&self, other: &Self) -> bool {
        self.has_same_owner(other)
    }
}

#[doc(hidden)]
impl PeerHandler {
    #[deprecated = "renamed to `watermarks`"]
    pub async fn marks(&self, cluster: ClusterId) -> Option<Watermarks> {
        self.watermarks(cluster).await
    }

    #[deprecated = "renamed to `repairable_problems`"]
    pub async fn ailing(&self, cluster: ClusterId) -> Option<RepairableProblems> {
        self.repairable_problems(cluster).await
    }
}

#[doc(hidden)]
impl Pems {
    #[deprecated = "renamed to `expiry`"]
    pub fn end(&self) -> Option<SystemTime> {
        self.expiry()
    }
}

#[doc(hidden)]
impl Permit {
    #[deprecated = "renamed to `is_unexpired`"]
    pub fn holds(&self, now: Instant) -> bool {
        self.is_unexpired(now)
    }
}

#[doc(hidden)]
impl Phases {
    #[deprecated = "renamed to `record_event`"]
    pub fn hear(&mut self, state: &State, event: &AuditEntry) {
        self.record_event(state, event)
    }

    #[deprecated = "renamed to `write_metrics`"]
    pub fn tell(&self, scrape: &mut Scrape) {
        self.write_metrics(scrape)
    }
}

#[doc(hidden)]
impl Principal {
    #[deprecated = "renamed to `audit_label`"]
    pub fn vouched(&self) -> String {
        self.audit_label()
    }
}

#[doc(hidden)]
impl ProbeSchedule {
    #[deprecated = "renamed to `redial_interval`"]
    pub fn dial_again(&self, now: Instant) -> Duration {
        self.redial_interval(now)
    }
}

#[doc(hidden)]
impl Profile {
    #[deprecated = "renamed to `response_timeout`"]
    pub fn answer_timeout(self) -> Duration {
        self.response_timeout()
    }
}

#[doc(hidden)]
impl Raft {
    #[deprecated = "renamed to `is_responsive`"]
    pub async fn answers(&self) -> bool {
        self.is_responsive().await
    }
}

#[doc(hidden)]
impl Recovery {
    #[deprecated = "renamed to `is_rolling_back`"]
    pub fn undoing(&self) -> bool {
        self.is_rolling_back()
    }
}

#[doc(hidden)]
impl RejoinTask {
    #[deprecated = "renamed to `recovery_id`"]
    pub fn of_recovery(&self) -> Option<u64> {
        self.recovery_id()
    }
}

#[doc(hidden)]
impl ServerCommand {
    #[deprecated = "renamed to `is_idempotent`"]
    pub fn names_an_end(&self) -> bool {
        self.is_idempotent()
    }
}

#[doc(hidden)]
impl ServerFacts {
    #[deprecated = "renamed to `executed_or_received`"]
    pub fn in_hand(&self) -> GtidSet {
        self.executed_or_received()
    }
}

#[doc(hidden)]
impl Session {
    #[deprecated = "renamed to `transport`"]
    pub fn line(&self) -> TransportHandle {
        self.transport()
    }

    #[deprecated = "renamed to `read_transactions`"]
    pub async fn trail(
        self,
        executed: &GtidSet,
        wanted: &GtidSet,
        timeout: Duration,
    ) -> Result<Vec<BinlogTransaction>, SessionError> {
        self.read_transactions(executed, wanted, timeout).await
    }
}

#[doc(hidden)]
impl SinkEndpoints {
    #[deprecated = "renamed to `from_config`"]
    pub fn of(config: &Config) -> Self {
        Self::from_config(config)
    }

    #[deprecated = "renamed to `run_hook`"]
    pub fn ask(&self, name: &str, event: Notification) -> BoxFuture<'static, HookResult> {
        self.run_hook(name, event)
    }
}

#[doc(hidden)]
impl Site {
    #[deprecated = "renamed to `is_reachable`"]
    pub fn answers(&self) -> bool {
        self.is_reachable()
    }
}

#[doc(hidden)]
impl SnapshotImage {
    #[deprecated = "renamed to `from_state`"]
    pub fn of(state: State, members_ever: BTreeMap<u64, String>) -> Self {
        Self::from_state(state, members_ever)
    }
}

#[doc(hidden)]
impl Snapshots {
    #[deprecated = "renamed to `get`"]
    pub fn of(&self, cluster: &ClusterId) -> Option<Arc<PublishedSnapshot>> {
        self.get(cluster)
    }
}

#[doc(hidden)]
impl SourceOptions {
    #[deprecated = "renamed to `for_address`"]
    pub fn of(source: &Address, policy: &Policy) -> Self {
        Self::for_address(source, policy)
    }

    #[deprecated = "renamed to `for_member`"]
    pub fn to(source: &Member, policy: &Policy) -> Self {
        Self::for_member(source, policy)
    }
}

#[doc(hidden)]
impl StallDetector {
    #[deprecated = "renamed to `heartbeat`"]
    pub fn beat(&self, stalled: bool) {
        self.heartbeat(stalled)
    }

    #[deprecated = "renamed to `since_heartbeat`"]
    pub fn since_beat(&self) -> Option<Duration> {
        self.since_heartbeat()
    }
}

#[doc(hidden)]
impl State {
    #[deprecated = "renamed to `sink_selects`"]
    pub fn concerns(&self, sink: &Sink, entry: &AuditEntry) -> bool {
        self.sink_selects(sink, entry)
    }

    #[deprecated = "renamed to `sink_covers_cluster`"]
    pub fn of_its_clusters(&self, sink: &Sink, cluster: Option<&ClusterId>) -> bool {
        self.sink_covers_cluster(sink, cluster)
    }

    #[deprecated = "renamed to `names_match_cluster`"]
    pub fn is_among(&self, names: &[String], cluster: Option<&ClusterId>) -> bool {
        self.names_match_cluster(names, cluster)
    }

    #[deprecated = "renamed to `canary_refusal`"]
    pub fn witness_allowed(&self, cluster: &Cluster, log_now_ms: u64) -> Option<Refusal> {
        self.canary_refusal(cluster, log_now_ms)
    }

    #[deprecated = "renamed to `check_canary_replica`"]
    pub fn witness_fits(
        &self,
        cluster: &Cluster,
        replica: &ServerId,
        candidate: &ServerId,
    ) -> Result<(), String> {
        self.check_canary_replica(cluster, replica, candidate)
    }

    #[deprecated = "renamed to `member_by_short_address`"]
    pub fn member_called(&self, address: &Address) -> Option<(&Cluster, &Member)> {
        self.member_by_short_address(address)
    }

    #[deprecated = "renamed to `vote_context`"]
    pub fn question<'a>(
        &'a self,
        cluster: &'a ClusterId,
        epoch: u64,
        subject: &'a ServerId,
    ) -> VoteContext<'a> {
        self.vote_context(cluster, epoch, subject)
    }

    #[deprecated = "renamed to `active_operations`"]
    pub fn open_operations<'a>(&'a self, cluster: &'a ClusterId) -> impl Iterator<Item = &'a Operation> {
        self.active_operations(cluster)
    }

    #[deprecated = "renamed to `rejoin_task_of`"]
    pub fn order_of(&self, server: &ServerId) -> Option<&RejoinTask> {
        self.rejoin_task_of(server)
    }

    #[deprecated = "renamed to `suspension_refusal`"]
    pub fn automatic_pause(&self, cluster: &Cluster) -> Option<Refusal> {
        self.suspension_refusal(cluster)
    }

    #[deprecated = "renamed to `recovery_lock_refusal`"]
    pub fn slot_refusal(&self, cluster: &Cluster, kind: RecoveryKind) -> Option<Refusal> {
        self.recovery_lock_refusal(cluster, kind)
    }

    #[deprecated = "renamed to `automatic_rate_refusal`"]
    pub fn automatic_rate(&self, cluster: &Cluster, class: Class) -> Option<Refusal> {
        self.automatic_rate_refusal(cluster, class)
    }
}

#[doc(hidden)]
impl Store {
    #[deprecated = "renamed to `publish`"]
    pub async fn keep(&self, primary: &Primary) -> Result<bool, String> {
        self.publish(primary).await
    }
}

#[doc(hidden)]
impl TopologyEntry<'_> {
    #[deprecated = "renamed to `cluster_channel`"]
    pub fn receives(&self) -> Option<&Channel> {
        self.cluster_channel()
    }
}

#[doc(hidden)]
impl TransportHandle {
    #[deprecated = "renamed to `abort`"]
    pub fn cut(&self) {
        self.abort()
    }

    #[deprecated = "renamed to `close_reason`"]
    pub fn why(&self) -> Option<String> {
        self.close_reason()
    }
}

#[doc(hidden)]
impl Users {
    #[deprecated = "renamed to `verify_cached`"]
    pub fn remembers(&self, name: &str, password: &str) -> io::Result<Option<bool>> {
        self.verify_cached(name, password)
    }

    #[deprecated = "renamed to `verify`"]
    pub fn compare(&self, name: &str, password: &str) -> io::Result<bool> {
        self.verify(name, password)
    }
}

#[doc(hidden)]
impl VerdictTable {
    #[deprecated = "renamed to `insert`"]
    pub fn take(&mut self, verdict: Verdict, judged_ms: Option<u64>) {
        self.insert(verdict, judged_ms)
    }

    #[deprecated = "renamed to `persisted_for`"]
    pub fn lasting(&self, cluster: &ClusterId, now_ms: u64, for_ms: u64) -> Vec<DatedVerdict> {
        self.persisted_for(cluster, now_ms, for_ms)
    }
}

#[doc(hidden)]
impl Watch {
    #[deprecated = "renamed to `reset_interval`"]
    pub fn begin_rhythm(&mut self, observation: &mut Observation, now_ms: u64) {
        self.reset_interval(observation, now_ms)
    }

    #[deprecated = "renamed to `update_run`"]
    pub fn live(&mut self, facts: &ServerFacts, role: Role, at_ms: u64) {
        self.update_run(facts, role, at_ms)
    }

    #[deprecated = "renamed to `watermark`"]
    pub fn mark(&self) -> Option<Watermark> {
        self.watermark()
    }

    #[deprecated = "renamed to `shift_timestamps`"]
    pub fn postpone(&mut self, observation: &mut Observation, by_ms: u64, now_ms: u64) {
        self.shift_timestamps(observation, by_ms, now_ms)
    }

    #[deprecated = "renamed to `overlaps_stall`"]
    pub fn was_away(&self, began_ms: u64) -> bool {
        self.overlaps_stall(began_ms)
    }
}

#[doc(hidden)]
impl<'a> ClusterTopology<'a> {
    #[deprecated = "renamed to `with_observed_sources`"]
    pub fn as_they_say(self) -> Self {
        self.with_observed_sources()
    }

    #[deprecated = "renamed to `with_state`"]
    pub fn by(self, state: &'a State) -> Self {
        self.with_state(state)
    }

    #[deprecated = "renamed to `entry`"]
    pub fn seat(&self, server: &ServerId) -> Result<&TopologyEntry<'a>, Refusal> {
        self.entry(server)
    }
}

#[doc(hidden)]
impl<'a> PrimaryView<'a> {
    #[deprecated = "renamed to `new`"]
    pub fn of(view: &View<'a>) -> Option<Self> {
        Self::new(view)
    }

    #[deprecated = "renamed to `replica_summary`"]
    pub fn below(&self) -> ReplicaSummary {
        self.replica_summary()
    }

    #[deprecated = "renamed to `replicas_missing_own_writes`"]
    pub fn lost_their_own(&self) -> Vec<(&ReplicaView<'a>, GtidSet)> {
        self.replicas_missing_own_writes()
    }

    #[deprecated = "renamed to `is_unreachable`"]
    pub fn unreached(&self) -> bool {
        self.is_unreachable()
    }

    #[deprecated = "renamed to `is_silence_confirmed`"]
    pub fn silent_long(&self) -> bool {
        self.is_silence_confirmed()
    }

    #[deprecated = "renamed to `has_hard_evidence`"]
    pub fn hard(&self) -> bool {
        self.has_hard_evidence()
    }

    #[deprecated = "renamed to `needs_canary`"]
    pub fn needs_witness(&self) -> bool {
        self.needs_canary()
    }
}

#[doc(hidden)]
impl<'a> Row<'a> {
    #[deprecated = "renamed to `non_empty`"]
    pub fn filled(&self, name: &str) -> Option<&'a str> {
        self.non_empty(name)
    }

    #[deprecated = "renamed to `sanitized`"]
    pub fn words(&self, name: &str, max_chars: usize) -> String {
        self.sanitized(name, max_chars)
    }
}

#[doc(hidden)]
impl<'a> ServerView<'a> {
    #[deprecated = "renamed to `new`"]
    pub fn of(view: &View<'a>, nobody: Option<&'a Refusal>, member: &'a Member) -> Self {
        Self::new(view, nobody, member)
    }

    #[deprecated = "renamed to `replica_summary`"]
    pub fn below(&self) -> ReplicaSummary {
        self.replica_summary()
    }
}
