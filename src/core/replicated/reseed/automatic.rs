//! What the log must show for a reseed that no operator has requested. `plan::reseed::automatic` checks the servers.

use serde::{Deserialize, Serialize};

use super::{Reseed, ReseedEnding, ReseedStage};
use crate::{
    refusal::Refusal,
    replicated::State,
    structure::{
        Cluster,
        rejoin_tasks::{RejoinTask, RejoinTaskStage, Unconfirmed},
    },
};
use quorate_model::server::ServerId;

/// The part of the record that only an automatic reseed has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Automatic {
    pub evidence: Unconfirmed,
    /// The log time until which operators can cancel it before it does anything.
    pub due_ms: u64,
}

/// Why an automatic reseed may not start or go on now.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Hold {
    #[error("the policy no longer allows it")]
    PolicyOff,
    #[error("{0}")]
    Suspended(Box<Refusal>),
    #[error("the server is in downtime")]
    Downtime,
    #[error("the server may hold a confirmed write that the primary lacks")]
    Unproven,
    #[error("reseed {0} of this cluster is running")]
    ClusterBusy(u64),
    #[error("automatic reseed {0} of this cluster has failed, and none has succeeded since")]
    Failed(u64),
    #[error("the group has reached its limit of automatic reseeds (auto_reseeds_at_once)")]
    GroupBusy,
    #[error("a rewind is tried first")]
    RewindFirst,
    #[error("the announced time has not come")]
    NotDue,
}

impl From<Hold> for Refusal {
    fn from(hold: Hold) -> Self {
        Self::Invalid(hold.to_string())
    }
}

impl State {
    /// Returns the evidence with which the server of a rejoin task may be announced for an automatic reseed.
    pub fn check_automatic_start(&self, task: &RejoinTask) -> Result<&Unconfirmed, Hold> {
        let (cluster, server) =
            (self.clusters.get(&task.cluster).ok_or(Hold::Unproven)?, &task.target.server);
        let is_quarantined = matches!(task.stage, RejoinTaskStage::Quarantined { .. })
            && cluster.members.get(server).is_some_and(|m| m.is_quarantined());
        // A node that finds the server writable without semi-sync clears `task.semi_sync`.
        let is_valid = |evidence: &&Unconfirmed| {
            evidence.is_proof() && evidence.task == task.id && task.semi_sync && is_quarantined
        };
        let evidence = cluster.unconfirmed.get(server).filter(is_valid).ok_or(Hold::Unproven)?;
        self.check_automatic_allowed(cluster, server)?;
        if self.due_rewind(task).is_some() {
            return Err(Hold::RewindFirst);
        }
        let reseeds = self.reseeds.values().rev().filter(|reseed| reseed.cluster == cluster.id);
        if let Some(running) = reseeds.clone().find(|reseed| reseed.is_running()) {
            return Err(Hold::ClusterBusy(running.id));
        }
        let mut since_success = reseeds.take_while(|reseed| reseed.ending != Some(ReseedEnding::Done));
        match since_success.find(|r| r.automatic.is_some() && r.ending == Some(ReseedEnding::Failed)) {
            Some(failed) => Err(Hold::Failed(failed.id)),
            None => Ok(evidence),
        }
    }

    /// Checks that an automatic reseed or rewind may take the next step towards its first change of the data. After that,
    /// only finishing helps.
    pub fn check_automatic_step(&self, cluster: &Cluster, reseed: &Reseed, now_ms: u64) -> Result<(), Hold> {
        if reseed.is_automatic_rewind() && reseed.stage <= ReseedStage::Saving {
            return self.check_rewind_allowed(cluster, &reseed.server);
        }
        let Some(automatic) = reseed.automatic.as_ref().filter(|_| reseed.attempts.is_empty()) else {
            return Ok(());
        };
        self.check_automatic_allowed(cluster, &reseed.server)?;
        if reseed.stage > ReseedStage::Isolating {
            return Ok(());
        }
        if now_ms < automatic.due_ms {
            return Err(Hold::NotDue);
        }
        let others = || self.running_reseeds().filter(|other| other.id != reseed.id);
        if let Some(other) = others().find(|other| other.cluster == cluster.id) {
            return Err(Hold::ClusterBusy(other.id));
        }
        let working =
            others().filter(|other| other.automatic.is_some() && other.stage > ReseedStage::Isolating);
        match working.count() < self.policy.auto_reseeds_at_once as usize {
            true => Ok(()),
            false => Err(Hold::GroupBusy),
        }
    }

    fn check_automatic_allowed(&self, cluster: &Cluster, server: &ServerId) -> Result<(), Hold> {
        if self.policy_of(&cluster.id).auto_reseed_after_ms == 0 {
            return Err(Hold::PolicyOff);
        }
        self.check_not_held(cluster, server)
    }

    pub(super) fn check_rewind_allowed(&self, cluster: &Cluster, server: &ServerId) -> Result<(), Hold> {
        match self.rewinds_automatically(cluster) {
            true => self.check_not_held(cluster, server),
            false => Err(Hold::PolicyOff),
        }
    }

    /// Checks that no operator has asked that the server be left alone for now.
    fn check_not_held(&self, cluster: &Cluster, server: &ServerId) -> Result<(), Hold> {
        if self.downtimes.contains_key(server) {
            return Err(Hold::Downtime);
        }
        let refusal = self.suspension_refusal(cluster).or_else(|| self.lock_refusal(cluster, server));
        refusal.map_or(Ok(()), |refusal| Err(Hold::Suspended(Box::new(refusal))))
    }
}
