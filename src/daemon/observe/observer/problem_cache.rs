//! Remembers the problems and the readiness of each cluster, so that a list of a large fleet does not evaluate every problem row
//! and plan a failover for every cluster. No decision reads this cache.
//!
//! An entry is reused while no log entry has touched the cluster and the [`Fingerprint`] of its probe results
//! is the same. A background pass renews the entries, which finds what the fingerprint does not cover, such as
//! errant transactions.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Mutex, MutexGuard, PoisonError},
};

use crate::observe::observer::{ProbeSnapshot, SETTLED_MS, readiness::PeerWatermarks};
use quorate_api::backend::ProblemView;
use quorate_core::{
    analysis::{
        observation::{Observation, ProbeResult},
        receiver,
    },
    plan::readiness::Readiness,
    replicated::Changed,
};
use quorate_model::{
    facts::Receiver,
    policy::Policy,
    server::{ClusterId, ServerId},
};

/// How long the problems of a cluster whose servers all respond and replicate are reused.
const STEADY_AGE_MAX_MS: u64 = 30_000;
/// How long the problems of any other cluster are reused. Their texts contain durations.
const UNSTEADY_AGE_MAX_MS: u64 = 1_000;

/// A digest of the probe results that change when a server fails, lags or is reconfigured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    hash: u64,
    /// Whether all servers respond and replicate without lag.
    is_steady: bool,
}

impl Fingerprint {
    /// Digests a cluster's probe results. Positions and counters are left out.
    pub fn new(snapshot: &ProbeSnapshot, policy: &Policy) -> Self {
        let is_settled =
            !snapshot.settles && snapshot.now_ms.saturating_sub(snapshot.shape_since_ms) >= SETTLED_MS;
        Self::of(&snapshot.observations, &snapshot.moving, is_settled, snapshot.now_ms, policy)
    }

    /// Digests observations that are not part of a snapshot.
    pub(crate) fn of(
        observations: &BTreeMap<ServerId, Observation>,
        moving: &BTreeSet<ServerId>,
        is_settled: bool,
        now_ms: u64,
        policy: &Policy,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        (is_settled, moving, observations.len()).hash(&mut hasher);
        let mut is_steady = is_settled;
        for observation in observations.values() {
            is_steady &= digest_server(observation, now_ms, policy, &mut hasher);
        }
        Self { hash: hasher.finish(), is_steady }
    }
}

/// Adds one server to the hash, and returns whether the server responds and replicates without lag.
fn digest_server(
    observation: &Observation,
    now_ms: u64,
    policy: &Policy,
    hasher: &mut DefaultHasher,
) -> bool {
    let result = observation.last_attempt.as_ref().map(|(_, result)| result);
    let is_overdue = |since_ms: u64| now_ms.saturating_sub(since_ms) >= policy.silence_ms;
    let is_waiting =
        [observation.waiting_since_ms, observation.ack_wait_since_ms].into_iter().flatten().any(is_overdue);
    (result.map(std::mem::discriminant), is_waiting, observation.access.is_some()).hash(hasher);
    let Some(facts) = &observation.facts else { return false };
    let semi_sync = &facts.semi_sync;
    (facts.read_only, facts.super_read_only, facts.offline_mode, facts.channels.len()).hash(hasher);
    (semi_sync.source_enabled, semi_sync.source_status, semi_sync.source_clients).hash(hasher);
    (semi_sync.replica_enabled, semi_sync.replica_status).hash(hasher);
    let mut is_steady = result == Some(&ProbeResult::Answered) && !is_waiting;
    for channel in &facts.channels {
        let signs = [
            channel.receiver != Receiver::Running,
            !channel.applier_running,
            channel.receiver_error.is_some() || channel.applier_error.is_some(),
            channel.lag_s.is_some_and(|lag_s| lag_s.saturating_sub(channel.delay_s) > policy.lag_s),
            receiver::silent_for_ms(observation, channel).is_some(),
        ];
        (signs, channel.source_server_id, channel.delay_s).hash(hasher);
        is_steady &= !signs.contains(&true);
    }
    is_steady
}

/// The last evaluation of the problems of each cluster's members.
#[derive(Default)]
pub struct ProblemCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// The log index up to which the entries of changed clusters have been removed.
    log_index: u64,
    by_cluster: BTreeMap<ClusterId, Evaluation>,
    /// The other voters' watermarks, for the clusters with an acker that this node has not seen caught up.
    peer_watermarks: BTreeMap<ClusterId, PeerWatermarks>,
}

/// The problems of a cluster, and what they were derived from.
pub struct Evaluation {
    pub fingerprint: Fingerprint,
    /// The time of the evaluation, on this node's monotonic clock.
    pub at_ms: u64,
    pub problems: Vec<ProblemView>,
    pub readiness: Readiness,
}

impl ProblemCache {
    /// Removes the entries of the clusters that log entries up to `log_index` have touched. `changed_since`
    /// returns the clusters that changed after a given index.
    pub(crate) fn follow_log(&self, log_index: u64, changed_since: impl FnOnce(u64) -> Changed) {
        let mut entries = self.lock();
        if log_index <= entries.log_index {
            return;
        }
        match changed_since(entries.log_index) {
            Changed::All => entries.by_cluster.clear(),
            Changed::Clusters(ids) => ids.iter().for_each(|id| drop(entries.by_cluster.remove(id))),
        }
        entries.log_index = log_index;
    }

    /// Returns a cluster's problems if they may be reused.
    pub fn get(&self, id: &ClusterId, fingerprint: Fingerprint, now_ms: u64) -> Option<Vec<ProblemView>> {
        let age_max_ms = if fingerprint.is_steady { STEADY_AGE_MAX_MS } else { UNSTEADY_AGE_MAX_MS };
        let entries = self.lock();
        let entry = entries.by_cluster.get(id)?;
        let is_valid = entry.fingerprint == fingerprint && now_ms.saturating_sub(entry.at_ms) <= age_max_ms;
        is_valid.then(|| entry.problems.clone())
    }

    /// Returns a cluster's readiness as of its last evaluation.
    pub(crate) fn readiness(&self, id: &ClusterId) -> Option<Readiness> {
        self.lock().by_cluster.get(id).map(|entry| entry.readiness.clone())
    }

    /// Returns the store of the other voters' watermarks for a cluster while it `is_needed`, and drops it afterwards.
    pub(crate) fn peer_watermarks(&self, id: &ClusterId, is_needed: bool) -> Option<PeerWatermarks> {
        let stores = &mut self.lock().peer_watermarks;
        if !is_needed {
            stores.remove(id);
        }
        is_needed.then(|| stores.entry(id.clone()).or_default().clone())
    }

    /// Stores an evaluation of the state at `log_index`. The evaluation is dropped if the cache has followed the
    /// log further, because the cluster may have changed in between.
    pub fn insert(&self, id: ClusterId, log_index: u64, evaluation: Evaluation) {
        let mut entries = self.lock();
        if entries.log_index == log_index {
            entries.by_cluster.insert(id, evaluation);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use quorate_core::samples;
    use quorate_model::{facts::ServerFacts, server::Flavor};

    /// Returns the fingerprint of one replica that has just responded, after `change`.
    fn fingerprint(change: fn(&mut Observation, &mut ServerFacts)) -> Fingerprint {
        let mut facts = samples::facts(Flavor::MySql, 2);
        let mut observation = Observation {
            answered_ms: Some(9_990),
            last_attempt: Some((9_990, ProbeResult::Answered)),
            ..Observation::default()
        };
        change(&mut observation, &mut facts);
        observation.facts = Some(Arc::new(facts));
        let observations = [(samples::id(2), observation)].into();
        Fingerprint::new(
            &ProbeSnapshot { observations, now_ms: 10_000, ..Default::default() },
            &Policy::default(),
        )
    }

    #[test]
    fn failures_change_the_fingerprint_and_progress_does_not() {
        let healthy = fingerprint(|_, _| {});
        assert!(healthy.is_steady);
        assert_eq!(fingerprint(|_, facts| facts.channels[0].read_position.1 += 1), healthy);
        assert_eq!(fingerprint(|observation, _| observation.waiting_since_ms = Some(9_999)), healthy);
        assert_ne!(fingerprint(|_, facts| facts.read_only = !facts.read_only), healthy);
        let failures: [fn(&mut Observation, &mut ServerFacts); 4] = [
            |observation, _| observation.last_attempt = Some((9_995, ProbeResult::Refused)),
            |observation, _| observation.waiting_since_ms = Some(1_000),
            |_, facts| facts.channels[0].applier_running = false,
            |_, facts| facts.channels[0].lag_s = Some(86_400),
        ];
        for failed in failures.map(fingerprint) {
            assert!(failed.hash != healthy.hash && !failed.is_steady);
        }
    }

    #[test]
    fn an_entry_is_reused_until_it_expires_or_its_cluster_changes() {
        let (cache, id) = (ProblemCache::default(), ClusterId("c-1".into()));
        let (healthy, stopped) =
            (fingerprint(|_, _| {}), fingerprint(|_, facts| facts.channels[0].applier_running = false));
        let insert = |log_index, fingerprint| {
            let (problems, readiness) = Default::default();
            cache.insert(id.clone(), log_index, Evaluation { fingerprint, at_ms: 0, problems, readiness });
        };
        let has = |fingerprint, now_ms| cache.get(&id, fingerprint, now_ms).is_some();
        insert(0, stopped);
        assert!(has(stopped, UNSTEADY_AGE_MAX_MS) && !has(stopped, UNSTEADY_AGE_MAX_MS + 1));
        insert(0, healthy);
        assert!(has(healthy, STEADY_AGE_MAX_MS) && !has(healthy, STEADY_AGE_MAX_MS + 1) && !has(stopped, 0));
        cache.follow_log(1, |_| Changed::Clusters([ClusterId("c-2".into())].into()));
        assert!(has(healthy, 0));
        cache.follow_log(2, |_| Changed::Clusters([id.clone()].into()));
        assert!(!has(healthy, 0));
        insert(1, healthy);
        assert!(!has(healthy, 0), "an evaluation of an older state is not stored");
    }
}
