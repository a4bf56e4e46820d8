//! Decides when work that keeps failing or waiting deserves an alert. Fences, the steps of recoveries, the jobs
//! of operations and the reconciler's tasks all report their attempts here.

use std::collections::BTreeMap;

use quorate_model::server::ClusterId;

/// How long work may fail or wait before it is reported.
pub const ALERT_AFTER_MS: u64 = 10_000;
/// The number of quick failures that count as a streak. Fewer may be unrelated.
const MIN_FAILURES: u32 = 3;
/// A streak ends if the work is not attempted for this long. It exceeds the longest backoff.
const EXPIRY_MS: u64 = 90_000;

/// A piece of work that is attempted until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Activity {
    pub cluster: Option<ClusterId>,
    /// The server that the work concerns, if there is one.
    pub server: Option<String>,
    /// What is attempted. It completes the sentence "cannot ...".
    pub goal: String,
}

#[derive(Debug)]
struct Streak {
    since_ms: u64,
    last_ms: u64,
    failures: u32,
    /// The total duration of the failed attempts.
    waited_ms: u64,
    is_reported: bool,
}

/// The activities whose last attempt failed. All times are monotonic milliseconds.
#[derive(Debug, Default)]
pub struct FailureStreaks {
    streaks: BTreeMap<Activity, Streak>,
    pruned_ms: u64,
}

impl FailureStreaks {
    /// Records a failed attempt. Returns the length of the streak if it has reached `limit_ms` and has not
    /// been reported.
    pub fn on_failure(
        &mut self,
        activity: &Activity,
        (began_ms, now_ms): (u64, u64),
        limit_ms: u64,
    ) -> Option<u64> {
        let is_current = |streak: &Streak| began_ms.saturating_sub(streak.last_ms) < EXPIRY_MS;
        if now_ms.saturating_sub(self.pruned_ms) >= EXPIRY_MS {
            self.streaks.retain(|_, streak| is_current(streak));
            self.pruned_ms = now_ms;
        }
        let new =
            Streak { since_ms: began_ms, last_ms: now_ms, failures: 0, waited_ms: 0, is_reported: false };
        let mut streak = self.streaks.remove(activity).filter(is_current).unwrap_or(new);
        streak.last_ms = now_ms;
        streak.failures = streak.failures.saturating_add(1);
        streak.waited_ms += now_ms.saturating_sub(began_ms);
        let length_ms = now_ms.saturating_sub(streak.since_ms);
        let has_lasted =
            streak.waited_ms >= limit_ms || streak.failures >= MIN_FAILURES && length_ms >= limit_ms;
        let is_due = has_lasted && !streak.is_reported;
        streak.is_reported |= is_due;
        self.streaks.insert(activity.clone(), streak);
        is_due.then_some(length_ms)
    }

    /// Ends the activity's streak.
    pub fn on_success(&mut self, activity: &Activity) {
        self.streaks.remove(activity);
    }

    /// Sets whether the activity's streak counts as reported.
    pub fn set_reported(&mut self, activity: &Activity, is_reported: bool) {
        if let Some(streak) = self.streaks.get_mut(activity) {
            streak.is_reported = is_reported;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence() -> Activity {
        Activity { cluster: None, server: Some("db1:3306".into()), goal: "fence db1:3306".into() }
    }

    /// Returns the end times, in seconds, of the failed attempts that raise an alert.
    fn alerts(streaks: &mut FailureStreaks, attempts_s: &[(u64, u64)]) -> Vec<u64> {
        let mut is_due = |(began, ended): &(u64, u64)| {
            streaks.on_failure(&fence(), (began * 1_000, ended * 1_000), ALERT_AFTER_MS).is_some()
        };
        attempts_s.iter().filter(|attempt| is_due(attempt)).map(|(_, ended)| *ended).collect()
    }

    #[test]
    fn repeated_failures_and_long_waits_are_reported_once() {
        type Attempts = &'static [(u64, u64)];
        let cases: [(Attempts, &[u64]); 5] = [
            (&[(0, 0), (1, 1), (2, 2), (9, 9)], &[]),
            (&[(0, 0), (4, 4), (10, 10), (20, 20)], &[10]),
            (&[(0, 10), (10, 20)], &[10]),
            (&[(0, 0), (60, 60)], &[]),
            (&[(0, 10), (200, 201), (201, 210)], &[10, 210]),
        ];
        for (attempts_s, expected) in cases {
            assert_eq!(alerts(&mut FailureStreaks::default(), attempts_s), expected, "{attempts_s:?}");
        }
    }

    #[test]
    fn a_success_ends_the_streak_and_a_lost_alert_is_repeated() {
        let mut streaks = FailureStreaks::default();
        assert!(alerts(&mut streaks, &[(0, 9)]).is_empty());
        streaks.on_success(&fence());
        assert_eq!(alerts(&mut streaks, &[(10, 15), (15, 20)]), [20]);
        streaks.set_reported(&fence(), false);
        assert_eq!(alerts(&mut streaks, &[(20, 21), (21, 22)]), [21]);
    }
}
