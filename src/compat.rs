//! The released names of methods that have been renamed, so that programs written against a release keep compiling.
//!
//! Renamed modules, types and functions have a hidden `pub use` in their own module instead.

use crate::{
    api::{BoundedListener, Connections},
    authorization::{Principal, users::Users},
    config::{Config, ConfigError, Secret},
    core::{
        agreement::DatedVerdict,
        analysis::{Verdict, observation::Observation, repairable::RepairableProblems},
        plan::watermarks::{Watermark, Watermarks},
        publish::Notification,
        replicated::{AuditEntry, State},
        structure::{Cluster, Member},
    },
    daemon::{
        act::{driver::Driver, fencer::Fencer, publisher::SinkEndpoints},
        base::{context::NodeContext, ports::HookResult},
        exchange::peer::PeerHandler,
        lead::leader::{
            LeaderHandle, Message,
            verdicts::{LoggedSequences, VerdictTable},
        },
        observe::{
            discovery::DiscoveredTopology,
            observer::{
                ObserverHandle, ProbeSnapshot, PublishedSnapshot, Snapshots, catch_up::Role, watch::Watch,
            },
        },
    },
    executor::{ChannelConfig, Executor, Permit, StallDetector},
    model::{
        access::Access,
        address::Address,
        binlog_transaction::BinlogTransaction,
        facts::ServerFacts,
        gtid::GtidSet,
        replication_tls::ReplicationTls,
        server::{ClusterId, ServerId},
        sinks::Primary,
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
impl ChannelConfig {
    #[deprecated = "renamed to `tls_mode_for`"]
    pub fn wish_for(&self, server: &ServerId) -> ReplicationTls {
        self.tls_mode_for(server)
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
impl Outcome {
    #[deprecated = "renamed to `server_responded`"]
    pub fn spoke(&self) -> bool {
        self.server_responded()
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
impl Store {
    #[deprecated = "renamed to `publish`"]
    pub async fn keep(&self, primary: &Primary) -> Result<bool, String> {
        self.publish(primary).await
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
