//! The commands that start work on servers. Each carries all the evidence that authorizes it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    agreement::DatedVerdict,
    analysis::{Class, Code},
    replicated::{
        operation::{Agreement, Job},
        recovery::{RecoveryKind, Revoked, Waiver},
    },
};
use quorate_model::server::{ClusterId, ServerId};

/// The command that starts a failover or switchover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartRecovery {
    pub kind: RecoveryKind,
    pub cluster: ClusterId,
    /// The class of the agreed problem.
    pub class: Class,
    /// The code of the agreed problem; `None` for a switchover.
    pub code: Option<Code>,
    /// The primary epoch that the verdicts refer to.
    pub epoch: u64,
    /// The structure generation that the recovery was planned on.
    pub generation: u64,
    /// The primary to replace.
    pub subject: ServerId,
    /// The verdicts that form the quorum.
    pub evidence: Vec<DatedVerdict>,
    /// The replicas whose IO threads will be stopped.
    pub revoked: Vec<Revoked>,
    /// The number of acknowledgements that a commit waits for, and the semi-sync replicas; `None` without
    /// semi-sync.
    pub semi_sync: Option<(u32, Vec<ServerId>)>,
    pub waived: Vec<Waiver>,
    /// The candidate that the operator requested.
    pub to: Option<ServerId>,
    /// The candidate of the plan that an operator has confirmed. It wins among equals, and overrides nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shown: Option<ServerId>,
    /// Whether a switchover may kill sessions that are writing.
    pub kill_writers: bool,
}

/// The command that starts a canary check.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartCanaryCheck {
    pub cluster: ClusterId,
    /// The primary epoch that the verdicts refer to.
    pub epoch: u64,
    /// The structure generation that the check was planned on.
    pub generation: u64,
    /// The unresponsive primary.
    pub subject: ServerId,
    /// The verdicts that form the quorum.
    pub evidence: Vec<DatedVerdict>,
    /// The canary replica, whose IO thread is restarted.
    pub replica: ServerId,
    /// The server that a failover would promote. It is never used as the canary.
    pub candidate: ServerId,
}

/// The command that starts an operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartOperation {
    pub cluster: ClusterId,
    /// The primary epoch that the operation was planned in.
    pub epoch: u64,
    /// A human-readable description of the request.
    #[serde(rename = "wish")]
    pub description: String,
    /// The jobs, grouped in stages.
    pub stages: Vec<Vec<Job>>,
    /// Servers that the changed servers replicate through. Their source must not change during the operation.
    pub through: BTreeSet<ServerId>,
    /// Servers that the operation drains.
    pub drained: BTreeSet<ServerId>,
    /// Whether the jobs are independent: a failure on one server does not roll back the others.
    #[serde(default)]
    pub each: bool,
    /// The evidence for an automatic repair; empty if an operator requested the operation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agreed: Vec<Agreement>,
    /// The choice of ackers that becomes the desired state when the operation is done: whether only replicas
    /// outside the primary's datacenter acknowledge. `None` leaves it unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub across_datacenters: Option<bool>,
}
