//! Finds the safety features that releases up to 0.5.0 have left switched off in an upgraded group.

use crate::replicated::{EventKind, State};

/// The keys that such a group has at 0 although their default is not.
const KEYS: [&str; 3] = ["end_sessions_after_ms", "failover_stalled_commits_ms", "unprotected_silence_ms"];

/// Returns those of the keys that are 0 in the group's policy, unless an operator is known to have chosen that.
///
/// Only an event's sentence shows who set a value, and sentences may differ between nodes. So the leader decides, and
/// its command carries the result.
pub(crate) fn inherited_zeros(state: &State) -> Vec<String> {
    let values = state.policy.keys();
    let is_chosen = |key: &str| {
        let changes = state.audit.iter().filter(|it| it.kind == EventKind::Policy && it.cluster.is_none());
        changes.rev().find_map(|change| new_value(&change.text, key)) == Some(0)
    };
    KEYS.into_iter().filter(|key| values[*key] == 0 && !is_chosen(key)).map(str::to_owned).collect()
}

/// Returns the value that a sentence such as `policy version 3: lag_s 10 -> 30, rejoin true -> false` gives to `key`.
fn new_value(sentence: &str, key: &str) -> Option<u64> {
    let (_, changes) = sentence.split_once(": ")?;
    changes.split(", ").find_map(|change| change.strip_prefix(key)?.split_once(" -> ")?.1.parse().ok())
}
