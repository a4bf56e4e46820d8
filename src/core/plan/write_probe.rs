//! Decides whether the leader may commit a probe write on a primary.

use crate::core::analysis::problem::View;

/// Returns whether a probe write is needed and safe now. The reconciler spaces the writes by `write_probe_interval_ms`.
pub fn is_wanted(_view: &View<'_>) -> bool {
    false
}
