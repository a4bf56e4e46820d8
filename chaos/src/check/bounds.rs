//! Checks that no node exceeds its memory or disk limit during a run.
//!
//! These are limits of the test, not of the product. With the `dev` profile, a node that watches one cluster
//! for a few minutes uses about 45 MiB of resident memory and 0.5 to 1 MiB of data. The limits are well above
//! normal variation, and far below what a longer run would reach if a message or log entry leaked per probe.

use super::{Verdict, evidence::Evidence};

/// Maximum resident memory of a node, in KiB.
const RSS_KIB: u64 = 128 * 1024;
/// Maximum size of a node's data directory, in KiB.
const DISK_KIB: u64 = 16 * 1024;

pub fn check(evidence: &Evidence) -> Verdict {
    if evidence.usage.values().all(|usage| usage.rss_kib == 0) {
        return Verdict::unread("no node was measured");
    }
    let mut violations = Vec::new();
    for (node, usage) in &evidence.usage {
        for (what, used, limit) in
            [("resident memory", usage.rss_kib, RSS_KIB), ("data", usage.disk_kib, DISK_KIB)]
        {
            if used > limit {
                violations.push(format!(
                    "node {node} used {} MiB of {what}; the limit is {} MiB",
                    used / 1024,
                    limit / 1024
                ));
            }
        }
    }
    violations.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::evidence::Usage;

    #[test]
    fn exceeding_a_limit_is_a_violation() {
        let with = |node, usage| {
            let mut evidence = Evidence::quiet();
            evidence.usage.insert(node, usage);
            check(&evidence).violations
        };
        assert_eq!(with(2, Usage { rss_kib: RSS_KIB, disk_kib: DISK_KIB }), Vec::<String>::new());
        assert_eq!(with(2, Usage { rss_kib: RSS_KIB + 1, disk_kib: 0 }).len(), 1);
        assert_eq!(with(1, Usage { rss_kib: 1, disk_kib: DISK_KIB + 1 }).len(), 1);
    }

    #[test]
    fn missing_measurements_do_not_pass() {
        let mut evidence = Evidence::quiet();
        evidence.usage.clear();
        assert!(check(&evidence).unread.is_some());
    }
}
