//! Checks that no node exceeds its memory or disk limit during a run.
//!
//! These are limits of the test, not of the product. A node that watches one cluster for a few minutes allocates
//! about 17 MiB of memory and stores 0.5 to 1 MiB of data. The limits are well above normal variation, and far below
//! what a longer run would reach if a message or log entry leaked per probe.
//!
//! The pages of the executable do not count. They belong to the page cache, the kernel decides how many it maps, and
//! with the `dev` profile they are five times what the node allocates.

use super::{Verdict, evidence::Evidence};

/// Maximum memory that a node has allocated, in KiB.
const MEMORY_KIB: u64 = 48 * 1024;
/// Maximum size of a node's data directory, in KiB.
const DISK_KIB: u64 = 16 * 1024;

pub fn check(evidence: &Evidence) -> Verdict {
    if evidence.usage.values().all(|usage| usage.allocated_kib == 0) {
        return Verdict::unread("no node was measured");
    }
    let mut violations = Vec::new();
    for (node, usage) in &evidence.usage {
        for (what, used, limit) in
            [("memory", usage.allocated_kib, MEMORY_KIB), ("data", usage.disk_kib, DISK_KIB)]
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
        let with = |node, allocated_kib, disk_kib| {
            let mut evidence = Evidence::quiet();
            evidence.usage.insert(node, Usage { allocated_kib, disk_kib, ..Usage::default() });
            check(&evidence).violations
        };
        assert_eq!(with(2, MEMORY_KIB, DISK_KIB), Vec::<String>::new());
        assert_eq!(with(2, MEMORY_KIB + 1, 0).len(), 1);
        assert_eq!(with(1, 1, DISK_KIB + 1).len(), 1);
    }

    #[test]
    fn missing_measurements_do_not_pass() {
        let mut evidence = Evidence::quiet();
        evidence.usage.clear();
        assert!(check(&evidence).unread.is_some());
    }
}
