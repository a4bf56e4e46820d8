//! The record of a run: one JSON object with stable keys.

use crate::{evidence_level::EvidenceLevel, flavor::Flavor};
use serde::Serialize;

/// How a run ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// A failover or switchover produced a new primary.
    Recovered,
    /// No failover or switchover happened.
    Nothing,
    /// Quorate refused and gave a reason.
    Refused,
    /// A recovery began and was cancelled.
    Cancelled,
    /// A recovery failed, or an expected recovery did not happen.
    Failed,
    /// This machine lacks something that the scenario needs.
    Skipped,
    /// The harness itself failed, so the run says nothing about Quorate.
    RigFailed,
}

/// The result of one run. Times are milliseconds since the fault, and null if the event did not occur.
#[derive(Clone, Debug, Serialize)]
pub struct Record {
    /// Scenario name.
    pub scenario: String,
    /// Server family.
    pub flavor: Flavor,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of the run, from 1.
    pub run: u64,
    /// Whether the harness confirmed that the fault took effect.
    pub fault_installed: bool,
    pub outcome: Outcome,
    /// When a node first reported the failure.
    pub detected_ms: Option<f64>,
    /// When the start of the recovery was committed.
    pub started_ms: Option<f64>,
    /// When another server first became writable (polled every 5 ms).
    pub writable_ms: Option<f64>,
    /// The client's first acknowledged write on another server; for `switchover` its longest gap.
    pub first_write_ms: Option<f64>,
    /// When all other surviving servers replicated from the new primary.
    pub repointed_ms: Option<f64>,
    /// Acknowledged writes.
    pub acked_writes: usize,
    /// Acknowledged writes that are missing on the final primary.
    pub lost_acked_writes: usize,
    /// How long two servers acknowledged writes at the same time.
    pub double_primary_ms: f64,
    /// How long two servers committed writes at the same time according to their binlogs, including
    /// unacknowledged writes.
    pub double_binlog_ms: f64,
    /// Number of recoveries that the group recorded.
    pub recoveries: usize,
    /// Descriptions of the broken promises.
    pub violations: Vec<String>,
    /// The run failed because something did not happen in time.
    pub deadline_missed: bool,
    /// Explanation of the outcome.
    pub reason: String,
    /// Which of the scenario's variants this was, e.g. the step at which the leader died.
    pub variant: String,
    /// Lost writes that an old primary acknowledged after the new one had acknowledged its first.
    pub stray_acked_writes: usize,
    /// From the return of the old primary to the last write it acknowledged.
    pub returned_acks_ms: Option<f64>,
    /// The seed that repeats this run's choices.
    pub seed: u64,
    /// Options of the first primary, except for its identity and address.
    pub server_options: Vec<String>,
    /// Commit of the quorate binary.
    pub commit: String,
    /// Cargo profile of the binary.
    pub profile: String,
    /// How much evidence was collected.
    pub evidence: EvidenceLevel,
    /// Whether the nodes had TLS on both ports.
    pub tls: bool,
    /// The round trip between hosts, if the network was delayed.
    pub rtt_ms: Option<u64>,
    /// Checks that could not run, and why. Any entry fails the run.
    pub unchecked: Vec<String>,
    /// Observations that are not violations.
    pub notes: Vec<String>,
    /// Peak resident memory of any node.
    pub node_rss_mib: u64,
    /// Directory of the run's artefacts, relative to the file of records.
    pub artefacts: Option<String>,
}

impl Record {
    /// Returns the record of a run that has not ended yet.
    pub fn begin(scenario: &str, flavor: Flavor, nodes: u64, run: u64, seed: u64) -> Record {
        Record {
            scenario: scenario.to_string(),
            flavor,
            nodes,
            run,
            fault_installed: false,
            outcome: Outcome::RigFailed,
            detected_ms: None,
            started_ms: None,
            writable_ms: None,
            first_write_ms: None,
            repointed_ms: None,
            acked_writes: 0,
            lost_acked_writes: 0,
            double_primary_ms: 0.0,
            double_binlog_ms: 0.0,
            recoveries: 0,
            violations: Vec::new(),
            deadline_missed: false,
            reason: String::new(),
            variant: String::new(),
            stray_acked_writes: 0,
            returned_acks_ms: None,
            seed,
            server_options: Vec::new(),
            commit: String::new(),
            profile: String::new(),
            evidence: EvidenceLevel::Full,
            tls: false,
            rtt_ms: None,
            unchecked: Vec::new(),
            notes: Vec::new(),
            node_rss_mib: 0,
            artefacts: None,
        }
    }

    /// Returns the outcome as it is spelled in JSON.
    pub fn outcome_name(&self) -> String {
        let name = serde_json::to_value(self.outcome).ok();
        name.and_then(|v| v.as_str().map(str::to_string)).unwrap_or_default()
    }

    /// Returns the result line, followed by any violations.
    pub fn line(&self) -> String {
        let ms =
            |name: &str, t: Option<f64>| t.map_or_else(|| format!("{name} -"), |t| format!("{name} {t:.0}"));
        let outcome = self.outcome_name();
        let variant = if self.variant.is_empty() { String::new() } else { format!(" [{}]", self.variant) };
        let mut line = format!(
            "{} {} nodes={} run={}{variant}: {outcome} | {} | {} | {} | {} | {} ms | acked {} lost {} double {:.0} ms",
            self.scenario,
            self.flavor,
            self.nodes,
            self.run,
            ms("detected", self.detected_ms),
            ms("started", self.started_ms),
            ms("writable", self.writable_ms),
            ms("first write", self.first_write_ms),
            ms("repointed", self.repointed_ms),
            self.acked_writes,
            self.lost_acked_writes,
            self.double_primary_ms,
        );
        if let Some(ms) = self.returned_acks_ms {
            line += &format!(" | returned acks {} in {ms:.0} ms", self.stray_acked_writes);
        }
        if !self.reason.is_empty() {
            line += &format!(" | {}", self.reason);
        }
        for violation in &self.violations {
            line += &format!("\n  VIOLATION: {violation}");
        }
        for check in &self.unchecked {
            line += &format!("\n  NOT CHECKED: {check}");
        }
        line
    }
}
