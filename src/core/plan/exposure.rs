//! Collects the evidence of `analysis::exposure` from the probes, the other voters and the log.

use std::collections::BTreeMap;

use super::{durability, watermarks::Watermarks};
use crate::{
    analysis::{
        exposure::{Exposure, LastReading, Tracker},
        observation::{Observation, ProbeResult},
    },
    replicated::State,
    structure::{
        Cluster, Durability,
        desired::waits_without_ackers,
        starts::{PrimaryRun, ServerStart, WriteMode},
    },
};
use quorate_model::{
    facts::{ServerFacts, is_same_start},
    gtid::GtidSet,
    server::ServerId,
};

/// How long a commit must have waited for an acker that is connected, before the wait is more than a round trip.
const WAITING_AFTER_MS: u64 = 1_000;
/// A MySQL primary that shuts down keeps its replicas for 8 s. One that drops them within this time has crashed.
const CRASH_WITHIN_MS: u64 = 2_000;

impl State {
    /// Returns what the log and the voters' watermarks show about the present primary.
    pub fn exposure(&self, cluster: &Cluster, watermarks: &Watermarks) -> Option<Exposure> {
        let seen = watermarks.get(cluster.primary.as_ref()?).and_then(|it| it.exposure.as_ref());
        let all =
            seen.filter(|it| it.epoch == cluster.epoch).into_iter().chain(self.recorded_exposure(cluster));
        all.cloned().reduce(|mut all, more| {
            all.merge(more);
            all
        })
    }
}

impl Observation {
    /// Takes account of a new reading of the primary, whose previous one was `before`.
    pub fn track_exposure(&mut self, cluster: &Cluster, before: Option<&ServerFacts>) {
        let (Some(facts), tracker) = (self.facts.as_deref(), &mut self.exposure) else { return };
        let is_protected = matches!(cluster.durability, Durability::SemiSync { .. });
        let is_continued = is_protected && tracker.epoch == cluster.epoch;
        if !is_continued {
            *tracker = Tracker::default();
        }
        if !is_protected {
            return;
        }
        let (semi, before) = (&facts.semi_sync, before.filter(|_| is_continued));
        let waited_ms =
            self.ack_wait_since_ms.zip(self.answered_ms).map(|(since, now)| now.saturating_sub(since));
        let now = if facts.writable() && durability::weakness(semi).is_some() {
            LastReading::Weakened
        } else if waited_ms.is_some_and(|ms| ms >= WAITING_AFTER_MS || waits_without_ackers(semi)) {
            LastReading::Waiting
        } else {
            LastReading::Sound
        };
        let starts = before.and_then(|before| before.started_at_s.zip(facts.started_at_s));
        let has_restarted = starts.is_some_and(|(before, now)| !is_same_start(before, now));
        // The count begins at 0, and nobody may have been watching.
        let counted =
            before.filter(|_| !has_restarted).map_or(Some(0), |before| before.unacknowledged_commits);
        let counts = counted.zip(facts.unacknowledged_commits);
        // A recovery stops the ackers itself, and its fence disconnects the clients before it ends their commits.
        let is_recovering = cluster.active_recovery.is_some();
        let has_released = match tracker.last {
            _ if was_open_during_recovery(cluster, facts) => true,
            LastReading::Weakened => true,
            LastReading::Waiting if has_restarted => true,
            _ => !is_recovering && counts.is_some_and(|(before, now)| before != now),
        };
        if std::mem::replace(&mut tracker.has_just_released, has_released) || has_released {
            tracker.released = Some(facts.executed.written_by(&facts.identity));
        } else if let Some(released) = tracker.released.as_mut().filter(|_| has_restarted) {
            *released = released.intersection(&facts.executed);
        }
        tracker.epoch = cluster.epoch;
        if !is_recovering || now == LastReading::Sound {
            tracker.last = now;
        }
    }

    /// Returns this node's evidence, if the server is the primary of a protected cluster.
    pub fn exposure(&self, cluster: &Cluster) -> Option<Exposure> {
        let (facts, Tracker { epoch, last, released, .. }) = (self.facts.as_deref()?, &self.exposure);
        (*epoch == cluster.epoch).then(|| Exposure {
            epoch: *epoch,
            last: *last,
            written: facts.executed.written_by(&facts.identity),
            released: released.clone().unwrap_or_else(|| GtidSet::empty(facts.identity.flavor)),
        })
    }
}

/// Returns whether the primary may have taken writes without semi-sync while a recovery ran. After a restart, that recovery's
/// fence can come before any probe.
fn was_open_during_recovery(cluster: &Cluster, facts: &ServerFacts) -> bool {
    let is_recovering = cluster.active_recovery.is_some();
    let may_have_started_writable = |run: PrimaryRun| {
        let start = cluster.primary.as_ref().and_then(|primary| cluster.starts.servers.get(primary));
        (is_recovering || run.mode == WriteMode::LeftReadOnly)
            && facts.started_at_s.is_some_and(|now| !is_same_start(run.started_at_s, now))
            && !start.is_some_and(ServerStart::starts_read_only)
    };
    (is_recovering && facts.writable() || cluster.primary_run().is_some_and(may_have_started_writable))
        && durability::weakness(&facts.semi_sync).is_some()
}

/// Rules out a shutdown of a primary whose commits were waiting, if its ackers have lost it too soon for that.
pub fn note_crash(cluster: &Cluster, observations: &mut BTreeMap<ServerId, Observation>) -> Option<()> {
    let primary = cluster.primary.as_ref()?;
    let seen = observations.get(primary).filter(|seen| seen.exposure.last == LastReading::Waiting)?;
    let (facts, read_ms) = (seen.facts.as_deref()?, seen.answered_ms?);
    let has_just_lost_it = |acker: &ServerId| {
        let lost_ms = observations.get(acker).and_then(|seen| seen.source_lost_ms);
        lost_ms.is_some_and(|at_ms| (read_ms + 1..=read_ms + CRASH_WITHIN_MS).contains(&at_ms))
    };
    let has_crashed = matches!(seen.last_attempt, Some((_, ProbeResult::Refused)))
        && facts.identity.flavor.can_fence_while_stopping(&facts.version)
        && !waits_without_ackers(&facts.semi_sync)
        && cluster.durability.ackers().iter().all(has_just_lost_it);
    observations.get_mut(primary).filter(|_| has_crashed)?.exposure.last = LastReading::Crashed;
    Some(())
}
