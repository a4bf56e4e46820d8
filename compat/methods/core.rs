//! The released names of methods of `quorate_core`. Only that crate can define them, so it compiles this file.

use crate::{
    agreement::VoteContext,
    analysis::{
        Class, Code,
        checks::{Check, Finding},
        derive::PrimaryView,
        lag::Lags,
        members::server::ServerView,
        orchestrator::ReplicaSummary,
        problem::View,
        replica_evidence::ReplicaView,
    },
    operation::authorization::Authorization,
    plan::{
        arrange::{ClusterTopology, TopologyEntry},
        choose::DecisionInputs,
        outage::Site,
        watermarks::Watermarks,
    },
    publish::{Event, orchestrator::HookVariables},
    refusal::Refusal,
    replicated::{AuditEntry, Decision, Job, Operation, Recovery, RecoveryKind, State},
    step::{ServerCommand, SourceOptions, StepEnd},
    structure::{
        Cluster, Durability, Member,
        recognise::{IdentityHistory, IdentityMatch},
        rejoin_tasks::RejoinTask,
    },
};
use quorate_model::{
    address::Address,
    facts::{Channel, ServerFacts},
    gtid::GtidSet,
    lag::{LagBy, LagReading},
    policy::Policy,
    server::{ClusterId, Identity, ServerId},
    sinks::Sink,
};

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
impl Site {
    #[deprecated = "renamed to `is_reachable`"]
    pub fn answers(&self) -> bool {
        self.is_reachable()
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
impl TopologyEntry<'_> {
    #[deprecated = "renamed to `cluster_channel`"]
    pub fn receives(&self) -> Option<&Channel> {
        self.cluster_channel()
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
