//! The checks that judge a run. Each promise is one file with one function over plain values.
//!
//! A check touches no processes or files (`gather` reads those), so its unit tests can show that it detects
//! an injected violation. A check that cannot read its evidence fails the run, and the record names that
//! check.

mod atomicity;
mod audit;
mod blocks;
mod bounds;
pub mod lost;
mod majority;
pub mod one_writer;
pub mod permits;
mod same_state;

pub mod evidence;

use evidence::Evidence;
use serde::Serialize;

/// The result of one check, with its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Name of the checker.
    pub check: &'static str,
    /// Violations, each a sentence.
    pub violations: Vec<String>,
    /// Why the check could not run, or ran only in part.
    pub unread: Option<String>,
    /// Observations that are not violations.
    pub notes: Vec<String>,
}

/// A check: it returns the violations in the evidence, or why it could not run.
type Check = fn(&Evidence) -> Verdict;

/// The result of one check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    violations: Vec<String>,
    /// Why the check could not run, or ran only in part.
    unread: Option<String>,
    notes: Vec<String>,
}

impl Verdict {
    /// Returns the result of a check that could not run.
    fn unread(why: impl Into<String>) -> Verdict {
        Verdict { unread: Some(why.into()), ..Verdict::default() }
    }
}

impl From<Vec<String>> for Verdict {
    fn from(violations: Vec<String>) -> Verdict {
        Verdict { violations, ..Verdict::default() }
    }
}

/// All checks: name, the property checked, and function.
pub const CHECKS: [(&str, &str, Check); 9] = [
    ("lost-writes", "no acknowledged write is lost beyond what the durability mode allows", lost::check),
    ("atomicity", "no server holds a part of a transaction", atomicity::check),
    ("one-writer", "two servers never take writes at once where that is promised", one_writer::check),
    ("majority", "each automatic recovery has a majority's fresh verdicts in its log entry", majority::check),
    ("blocks", "no automatic recovery starts within a block", blocks::check),
    (
        "permits",
        "every statement that changes a server is authorized by the log and sent by an authorized node",
        permits::check,
    ),
    ("audit", "each recovery began once and ended once", audit::check),
    ("same-state", "all nodes hold the same state at the same log index", same_state::check),
    ("bounds", "no node exceeds its memory or disk limit", bounds::check),
];

/// Runs all checks.
pub fn all(evidence: &Evidence) -> Vec<Finding> {
    let judged = CHECKS.iter().map(|(name, _, check)| {
        let Verdict { violations, unread, notes } = check(evidence);
        Finding { check: name, violations, unread, notes }
    });
    judged.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_run_passes_every_check() {
        for finding in all(&Evidence::quiet()) {
            assert_eq!(finding.violations, Vec::<String>::new(), "{}", finding.check);
            assert_eq!(finding.unread, None, "{}", finding.check);
        }
    }
}
