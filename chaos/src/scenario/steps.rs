//! The steps of a failover at which the leader can be held (see `pause_point.rs` in the product).

/// The steps in order of execution, though some run concurrently.
///
/// The two sides of `start` are before its log entry is proposed and after it is committed. `ackers` and
/// `acker` occur only with semi-sync: they enable the semi-sync source side on the candidate and point
/// replicas at it.
pub const STEPS: [&str; 14] = [
    "start", "revoke", "fence", "decide", "drain", "ackers", "acker", "detach", "intent", "writable",
    "verify", "publish", "repoint", "finish",
];

/// The pause points before and after each step. Any fourteen consecutive entries cover every step, on
/// alternating sides.
#[rustfmt::skip]
pub const PAUSE_POINTS: [&str; 28] = [
    "start:before", "revoke:after", "fence:before", "decide:after", "drain:before", "ackers:after", "acker:before",
    "detach:after", "intent:before", "writable:after", "verify:before", "publish:after", "repoint:before", "finish:after",
    "start:after", "revoke:before", "fence:after", "decide:before", "drain:after", "ackers:before", "acker:after",
    "detach:before", "intent:after", "writable:before", "verify:after", "publish:before", "repoint:after", "finish:before",
];

/// Returns whether the step that `variant` starts with occurs only with semi-sync.
pub fn needs_semi_sync(variant: &str) -> bool {
    variant.starts_with("ackers:") || variant.starts_with("acker:")
}
