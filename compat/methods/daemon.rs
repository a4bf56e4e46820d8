//! The released names of methods of `quorate_daemon`. Only that crate can define them, so it compiles this file.

use crate::{
    act::{fencer::Fencer, publisher::SinkEndpoints},
    base::{context::NodeContext, ports::HookResult},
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
};
use futures::future::BoxFuture;
use quorate_config::Config;
use quorate_core::{
    agreement::DatedVerdict,
    analysis::{Verdict, observation::Observation, repairable::RepairableProblems},
    plan::watermarks::Watermark,
    publish::Notification,
    replicated::State,
    structure::{Cluster, Member},
};
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

#[doc(hidden)]
impl DiscoveredTopology {
    #[deprecated = "renamed to `members_missing_from`"]
    pub fn new_to(&self, state: &State, cluster: &Cluster) -> Vec<Member> {
        self.members_missing_from(state, cluster)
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
        context: impl Into<NodeContext>,
        cluster: &ClusterId,
        timeout: Duration,
    ) -> BTreeMap<ServerId, Arc<ServerFacts>> {
        self.probe_all(context, cluster, timeout).await
    }
}

impl ObserverHandle {
    /// Probes all servers of a cluster at once. `context` is a reference to the released `NodeContext`.
    pub async fn probe_all(
        &self,
        context: impl Into<NodeContext>,
        cluster: &ClusterId,
        timeout: Duration,
    ) -> BTreeMap<ServerId, Arc<ServerFacts>> {
        self.probe_cluster(&context.into(), cluster, timeout).await
    }
}

impl crate::lead::leader::ProposalTime {
    /// Returns the present time. `C` is the released `NodeContext`.
    pub fn now<C: Clone + Into<NodeContext>>(context: &C) -> Self {
        Self::current(&context.clone().into())
    }
}

impl From<crate::act::driver::StepError> for quorate_core::released::Outcome {
    fn from(error: crate::act::driver::StepError) -> Self {
        Self::of_failure(error)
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
impl Snapshots {
    #[deprecated = "renamed to `get`"]
    pub fn of(&self, cluster: &ClusterId) -> Option<Arc<PublishedSnapshot>> {
        self.get(cluster)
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
