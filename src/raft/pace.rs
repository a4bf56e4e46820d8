//! Adapts Raft's timeouts to the disks, the CPU and the network that this node finds (`docs/adr/0007`).
//!
//! openraft's timers are fixed, and suit a healthy group. This module measures delays, lengthens the timeouts of calls by them,
//! and says how long openraft's election timer must be held back. None of it affects Raft's safety.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::options::Profile;
use super::runtime;
use super::types::Vote;

/// The longest delay that is allowed for.
const DELAY_MAX: Duration = Duration::from_secs(4);
/// How long a leader that has missed its lease sends nothing, with the profile `lan`.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// The age after which a measured delay no longer counts.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// A longer gap is an outage, and says nothing about the next.
const GAP_MAX: Duration = Duration::from_secs(3);
/// The longest delay that gaps can show. It bounds the time for which a silent leader goes unnoticed.
const GAP_DELAY_MAX: Duration = Duration::from_millis(700);
/// An election has succeeded once its leader has lasted this much longer than the election could take.
const LASTING: Duration = Duration::from_secs(2);
/// The number of failed elections in a row that cause no backoff, because votes also split in a healthy group.
const FREE_FAILURES: u32 = 1;
/// The backoff doubles at most this often.
const DOUBLINGS_MAX: u32 = 3;
/// The limit up to which the timeout of a call doubles while the calls time out.
const DOUBLED_TIMEOUT_MAX: Duration = Duration::from_millis(2_400);

/// The kinds of calls, which take different times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// A call that waits for no disk.
    Heartbeat,
    Append,
    Vote,
}

/// A delay that rises with one slow sample, and falls over several fast ones.
#[derive(Debug, Clone, Copy, Default)]
struct Estimate {
    delay: Duration,
    sampled_at: Option<Instant>,
}

impl Estimate {
    fn add(&mut self, sample: Duration) {
        *self =
            Self { delay: sample.min(DELAY_MAX).max(self.delay * 3 / 4), sampled_at: Some(Instant::now()) };
    }

    /// Returns the delay, or zero if it was not measured recently.
    fn recent(self) -> Duration {
        if self.sampled_at.is_some_and(|at| at.elapsed() < KEPT_FOR) { self.delay } else { Duration::ZERO }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct CallTimes {
    took: Estimate,
    timeouts_in_a_row: u32,
}

/// The elections since a leader last lasted.
#[derive(Debug, Default)]
struct Elections {
    count: u32,
    /// The longest time that a vote has taken, on this node's disk or as a call.
    slowest_vote: Duration,
    /// When the leader of the latest term was first seen at work.
    led_since: Option<Instant>,
}

struct Measured {
    term: u64,
    /// When this node last voted, or saw a leader at work.
    progress_at: Instant,
    is_saving_vote: bool,
    /// The random share of the wait in this term, in thousandths.
    jitter: u32,
    elections: Elections,
    sync: Estimate,
    calls: BTreeMap<(u64, Call), CallTimes>,
    /// The last message from a leader, and whether that leader had a quorum.
    last_message: Option<(Vote, Instant, bool)>,
    /// The recent gaps between two messages of one leader, or in this node's own work as the leader, as their ends and the delays that they show.
    gaps: Vec<(Instant, Duration)>,
    has_quorum: bool,
}

/// The delays that this node has measured.
pub struct Pace {
    profile: Profile,
    measured: Mutex<Measured>,
    /// Notified when the saving of a vote begins or ends.
    pub voting: Notify,
}

impl Pace {
    pub fn new(profile: Profile) -> Self {
        let measured = Measured {
            term: 0,
            progress_at: Instant::now(),
            is_saving_vote: false,
            jitter: random_jitter(),
            elections: Elections::default(),
            sync: Estimate::default(),
            calls: BTreeMap::new(),
            last_message: None,
            gaps: Vec::new(),
            has_quorum: true,
        };
        Self { profile, measured: Mutex::new(measured), voting: Notify::new() }
    }

    pub fn profile(&self) -> Profile {
        self.profile
    }

    /// Runs the saving of a vote, and measures it.
    pub(crate) async fn save_vote<T>(&self, vote: &Vote, save: impl Future<Output = T>) -> T {
        let began = Instant::now();
        {
            let mut measured = self.lock();
            measured.is_saving_vote = true;
            if std::mem::replace(&mut measured.term, vote.leader_id.term) != vote.leader_id.term {
                measured.elections.count = measured.elections.count.saturating_add(1);
                (measured.elections.led_since, measured.jitter) = (None, random_jitter());
            }
        }
        self.voting.notify_one();
        let saved = save.await;
        let mut measured = self.lock();
        (measured.is_saving_vote, measured.progress_at) = (false, Instant::now());
        measured.sync.add(began.elapsed());
        measured.elections.slowest_vote = measured.elections.slowest_vote.max(began.elapsed());
        self.voting.notify_one();
        saved
    }

    /// Records how long this node took to store entries.
    pub(crate) fn record_sync(&self, took: Duration) {
        self.lock().sync.add(took);
    }

    /// Records a message from a leader. One without a quorum must not hold back the election of its successor.
    pub(crate) fn record_message(&self, vote: Vote, has_quorum: bool) {
        let (mut measured, now) = (self.lock(), Instant::now());
        let previous = measured.last_message.replace((vote, now, has_quorum));
        if let Some((_, at, _)) = previous.filter(|(leader, at, _)| *leader == vote && now - *at <= GAP_MAX) {
            self.add_gap(&mut measured, (now - at).saturating_sub(self.profile.heartbeat_interval()));
        }
        if has_quorum {
            self.record_leader_at_work(&mut measured);
        }
    }

    /// Records by how much a timer of this node was late. Its heartbeats are as late if it leads.
    pub(crate) fn record_lateness(&self, late: Duration) {
        if late <= GAP_MAX {
            self.add_gap(&mut self.lock(), late);
        }
    }

    fn add_gap(&self, measured: &mut Measured, late: Duration) {
        if self.is_slow(late / 2) {
            measured.gaps.retain(|(at, _)| at.elapsed() < KEPT_FOR);
            measured.gaps.push((Instant::now(), (late / 2).min(GAP_DELAY_MAX)));
        }
    }

    /// Records whether this node is a leader that a majority has acknowledged recently.
    pub(crate) fn set_has_quorum(&self, is_leader: bool, has_quorum: bool) {
        let mut measured = self.lock();
        measured.has_quorum = has_quorum || !is_leader;
        if is_leader && has_quorum {
            self.record_leader_at_work(&mut measured);
        }
    }

    /// Returns `false` while this node leads without a quorum.
    pub fn has_quorum(&self) -> bool {
        self.lock().has_quorum
    }

    /// Returns the leader whose heartbeats arrive, if it has a quorum.
    pub fn heard_leader(&self) -> Option<u64> {
        let measured = self.lock();
        let (vote, at, has_quorum) = measured.last_message?;
        let limit = self.profile.election_timeout_max() + self.patience_of(&measured);
        (has_quorum && at.elapsed() < limit).then_some(vote.leader_id.voted_for)
    }

    fn record_leader_at_work(&self, measured: &mut Measured) {
        measured.progress_at = Instant::now();
        let led_since = *measured.elections.led_since.get_or_insert(measured.progress_at);
        if led_since.elapsed() > LASTING + self.allowance(measured.elections.slowest_vote) {
            measured.elections = Elections { led_since: Some(led_since), ..Elections::default() };
        }
    }

    /// Records the duration of a call that got a response, or with `None` that the call has timed out.
    pub(crate) fn record_call(&self, peer: u64, call: Call, took: Option<Duration>) {
        let mut measured = self.lock();
        let times = measured.calls.entry((peer, call)).or_default();
        times.timeouts_in_a_row = if took.is_some() { 0 } else { times.timeouts_in_a_row.saturating_add(1) };
        let Some(took) = took else { return };
        times.took.add(took);
        if call == Call::Vote && measured.elections.led_since.is_none() {
            measured.elections.slowest_vote = measured.elections.slowest_vote.max(took);
        }
    }

    /// Returns the timeout of a call, for which `usual` is enough in a healthy group.
    pub(crate) fn call_timeout(&self, peer: u64, call: Call, usual: Duration) -> Duration {
        let measured = self.lock();
        let times = measured.calls.get(&(peer, call)).copied().unwrap_or_default();
        let expected = times.took.delay.max(match call {
            // A heartbeat that always times out is never measured, but the peer's vote was.
            Call::Heartbeat if times.timeouts_in_a_row > 0 => {
                measured.calls.get(&(peer, Call::Vote)).map_or(Duration::ZERO, |votes| votes.took.recent())
            }
            Call::Heartbeat => Duration::ZERO,
            // A peer's disk is probably like this node's. It may have to finish another sync first.
            Call::Append | Call::Vote => measured.sync.recent(),
        });
        let doubled = usual.saturating_mul(2_u32.saturating_pow(times.timeouts_in_a_row));
        (usual + expected * 2).max(doubled.min(DOUBLED_TIMEOUT_MAX))
    }

    /// Returns the time that a heartbeat to a peer takes, if that is too long for the leader's lease.
    pub(crate) fn slow_round_trip(&self, peer: u64) -> Option<Duration> {
        let took = self.lock().calls.get(&(peer, Call::Heartbeat))?.took.recent();
        self.is_slow(took).then_some(took)
    }

    /// Returns the longest time that such a call takes to any peer.
    pub fn slowest(&self, call: Call) -> Duration {
        let measured = self.lock();
        let of_kind = measured.calls.iter().filter(|((_, kind), _)| *kind == call);
        of_kind.map(|(_, times)| times.took.recent()).max().unwrap_or_default()
    }

    /// Returns the time that this node's disk takes for a sync.
    pub(crate) fn sync_time(&self) -> Duration {
        self.lock().sync.recent()
    }

    /// Returns the timeout of a proposal or a read barrier.
    pub fn response_timeout(&self) -> Duration {
        let delay = self.slowest(Call::Append).max(self.sync_time());
        self.profile.response_timeout() + if self.is_slow(delay) { delay * 4 } else { Duration::ZERO }
    }

    /// Returns how much longer than in a healthy group this node waits for a leader's next message.
    pub fn patience(&self) -> Duration {
        self.patience_of(&self.lock())
    }

    fn patience_of(&self, measured: &Measured) -> Duration {
        let recent = measured.gaps.iter().filter(|(at, _)| at.elapsed() < KEPT_FOR);
        let mut gaps: Vec<Duration> = recent.map(|(_, delay)| *delay).collect();
        gaps.sort_unstable();
        // One gap may be an accident.
        let gap = gaps.iter().rev().nth(1).copied().unwrap_or_default();
        let usual = self.profile.election_timeout_max();
        let backoff = match measured.elections.count.checked_sub(FREE_FAILURES + 2) {
            Some(doublings) => (usual * (1 << doublings.min(DOUBLINGS_MAX))).min(DELAY_MAX),
            None => Duration::ZERO,
        };
        self.allowance(gap.max(measured.elections.slowest_vote)) + backoff
    }

    /// Returns for how much longer this node must not start an election on a timeout.
    pub(crate) fn election_hold(&self) -> Duration {
        let measured = self.lock();
        let (patience, usual) = (self.patience_of(&measured), self.profile.election_timeout_max());
        if measured.is_saving_vote {
            return usual;
        }
        if patience.is_zero() {
            return Duration::ZERO;
        }
        let jitter = usual.min(QUIET_PERIOD).max(patience / 4) * measured.jitter / 1_000;
        (patience + jitter).saturating_sub(measured.progress_at.elapsed())
    }

    /// Returns the wait that a delay requires. An election takes three delays, after which the winner has missed its first
    /// lease, as has a leader that is late by that much.
    fn allowance(&self, delay: Duration) -> Duration {
        if self.is_slow(delay) { QUIET_PERIOD + delay.min(DELAY_MAX) * 3 } else { Duration::ZERO }
    }

    /// Returns whether a delay is more than the profile's timeouts allow for.
    fn is_slow(&self, delay: Duration) -> bool {
        delay >= self.profile.election_timeout_max() / 4
    }

    fn lock(&self) -> MutexGuard<'_, Measured> {
        self.measured.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn random_jitter() -> u32 {
    (runtime::random_u64() % 1_000) as u32
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    async fn vote(pace: &Pace, term: u64, sync_ms: u64) {
        pace.save_vote(&Vote::new(term, 1), sleep(ms(sync_ms))).await;
    }

    async fn hear(pace: &Pace, gaps_ms: impl IntoIterator<Item = u64>, has_quorum: bool) {
        for gap_ms in gaps_ms {
            advance(ms(gap_ms)).await;
            pace.record_message(Vote::new_committed(9, 2), has_quorum);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_repeated_failures_back_off_and_a_lasting_leader_ends_that() {
        let pace = Pace::new(Profile::Lan);
        for (term, expected_ms) in (1..).zip([0, 0, 400, 800, 1_600, 3_200, 3_200]) {
            vote(&pace, term, 5).await;
            assert_eq!(pace.patience(), ms(expected_ms), "term {term}");
        }
        hear(&pace, [100; 23], true).await;
        assert_eq!(pace.election_hold(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_lengthens_an_election_but_not_the_wait_for_a_silent_leader() {
        let pace = Pace::new(Profile::Lan);
        vote(&pace, 1, 300).await;
        assert!(pace.election_hold() >= ms(1_900));
        hear(&pace, [100; 50], true).await;
        assert_eq!(pace.election_hold(), Duration::ZERO);
        assert!(pace.call_timeout(2, Call::Append, ms(400)) >= ms(1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_gaps_make_a_follower_patient_only_with_a_leader_that_has_a_quorum() {
        let pace = Pace::new(Profile::Lan);
        hear(&pace, [100, 500, 100, 30_000, 100], true).await;
        assert_eq!(pace.patience(), Duration::ZERO);
        hear(&pace, [500], true).await;
        assert!(pace.election_hold() >= ms(1_600));
        hear(&pace, [100; 21], false).await;
        assert_eq!((pace.election_hold(), pace.heard_leader()), (Duration::ZERO, None));
        hear(&pace, [100; 600], true).await;
        assert_eq!((pace.patience(), pace.heard_leader()), (Duration::ZERO, Some(2)));
    }

    #[test]
    fn a_timeout_doubles_until_a_call_is_measured() {
        let pace = Pace::new(Profile::Lan);
        for expected_ms in [150, 300, 600, 1_200, 2_400, 2_400] {
            pace.record_call(2, Call::Heartbeat, None);
            assert_eq!(pace.call_timeout(2, Call::Heartbeat, ms(75)), ms(expected_ms));
        }
        pace.record_call(2, Call::Heartbeat, Some(ms(200)));
        assert_eq!(pace.call_timeout(2, Call::Heartbeat, ms(75)), ms(475));
        assert_eq!((pace.slow_round_trip(2), pace.slow_round_trip(3)), (Some(ms(200)), None));
    }
}
