//! The result of running one shop.

use super::check::Violation;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShopResult {
    pub findings: Vec<Finding>,
    /// Why the shop or one of its checks could not run.
    pub unchecked: Vec<String>,
    /// Whether Quorate refused the cluster, or did not replace a failed primary in the story's last step.
    pub ended_in_refusal: bool,
    /// Whether Quorate refused the cluster or one of its settings, so that the shop did not run as drawn.
    #[serde(default)]
    pub is_setup_refused: bool,
    /// The number of steps after which a failed primary had not been replaced.
    pub refused_failovers: usize,
    pub commands: usize,
    pub refused_commands: usize,
    pub seconds: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    /// The number of steps that had begun when it was found.
    pub step: usize,
    #[serde(flatten)]
    pub violation: Violation,
}

impl ShopResult {
    /// Returns whether a violation of the same kind was found for the same server.
    pub fn has(&self, violation: &Violation) -> bool {
        let mut found = self.findings.iter().map(|finding| &finding.violation);
        found.any(|it| it.kind == violation.kind && it.server == violation.server)
    }

    pub fn first(&self, kind: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.violation.kind == kind)
    }

    /// Returns the first finding of each kind.
    pub fn distinct(&self) -> impl Iterator<Item = &Finding> {
        self.findings
            .iter()
            .filter(|it| self.first(&it.violation.kind).is_some_and(|first| std::ptr::eq(first, *it)))
    }

    /// Returns 1 after a violation, 2 if something could not run, and otherwise 0.
    pub fn exit_code(&self) -> u8 {
        match (self.findings.is_empty(), self.unchecked.is_empty()) {
            (false, _) => 1,
            (true, false) => 2,
            (true, true) => 0,
        }
    }

    /// Describes the result in one line, followed by one for each violation.
    pub fn describe(&self, name: &str) -> String {
        let verdict = ["passed", "FAILED", "NOT CHECKED"][usize::from(self.exit_code())];
        let refusal = if self.ended_in_refusal { ", ended in a refusal" } else { "" };
        let findings = self
            .distinct()
            .map(|it| format!("\n  step {}: {}: {}", it.step, it.violation.kind, it.violation.text));
        let details: String =
            findings.chain(self.unchecked.iter().map(|why| format!("\n  not checked: {why}"))).collect();
        format!("{name}: {verdict} in {} s{refusal}{details}", self.seconds)
    }
}
