//! What the readings of a semi-sync primary show about commits that clients may have seen without an acknowledgement.
//!
//! Semi-sync fails open: however a commit's wait ends, its client sees success. A `KILL` on MariaDB ends it, and so
//! does a shutdown on either flavour. The server counts such *released* commits, but nobody can read the count after a
//! shutdown.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::observation::{Observation, ProbeResult};
use crate::{
    plan::{durability, watermarks::Watermarks},
    replicated::State,
    structure::{Cluster, Durability, desired::waits_without_ackers},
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

/// The state of semi-sync at the last reading. Of two readings at the same position, the greater one counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastReading {
    /// The primary was writable, and its commits could end without an acknowledgement.
    Weakened,
    #[default]
    Sound,
    /// Commits were waiting for an acknowledgement.
    Waiting,
    /// They were waiting, and the primary has since ended without a shutdown.
    Crashed,
}

/// The evidence of one node, of several, or of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exposure {
    pub epoch: u64,
    pub last: LastReading,
    /// The primary's own transactions at that reading.
    pub written: GtidSet,
    /// Those of them that it had when it may last have released a commit.
    pub released: GtidSet,
}

impl Exposure {
    /// Adds other evidence. The reading with more transactions is the later one.
    pub fn merge(&mut self, other: Self) {
        if other.epoch > self.epoch {
            *self = other;
        } else if other.epoch == self.epoch {
            self.released.merge(&other.released);
            match (self.written.contains(&other.written), other.written.contains(&self.written)) {
                (true, false) => {}
                (false, true) => (self.last, self.written) = (other.last, other.written),
                _ => self.last = self.last.max(other.last),
            }
        }
    }
}

impl State {
    /// Returns the recorded evidence about the present primary.
    pub(crate) fn recorded_exposure(&self, cluster: &Cluster) -> Option<&Exposure> {
        self.exposures.get(&cluster.id).filter(|it| it.epoch == cluster.epoch)
    }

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

/// Follows one node's readings of a primary.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tracker {
    epoch: u64,
    last: LastReading,
    released: Option<GtidSet>,
    /// Whether the last reading has shown a release. MySQL lists such a commit only after it has counted it.
    has_just_released: bool,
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
        let counts =
            before.and_then(|before| before.unacknowledged_commits.zip(facts.unacknowledged_commits));
        // A recovery stops the ackers itself, and its fence disconnects the clients before it ends their commits.
        let is_recovering = cluster.active_recovery.is_some();
        let has_released = match tracker.last {
            LastReading::Weakened => true,
            LastReading::Waiting if has_restarted => true,
            _ => !has_restarted && !is_recovering && counts.is_some_and(|(before, now)| before != now),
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
