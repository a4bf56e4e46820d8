//! The part of a reseed's record that only a rewind has, and what the log must show for an automatic one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Reseed;
use crate::{
    replicated::State,
    structure::{
        Cluster,
        rejoin_tasks::{DueRewind, RejoinCause, RejoinTask, RejoinTaskStage},
    },
};
use quorate_model::{rewind::Tail, server::ServerId};

/// The feature level of rewinds.
pub const LEVEL: u32 = 14;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rewind {
    /// Whether the policy started it, and no operator.
    pub is_automatic: bool,
    /// What is undone. It is final from the stage `Rewinding` on.
    pub tail: Box<Tail>,
    /// The other members that may have its errant transactions too.
    pub holders: BTreeSet<ServerId>,
}

impl Reseed {
    pub fn is_automatic_rewind(&self) -> bool {
        self.rewind.as_ref().is_some_and(|rewind| rewind.is_automatic)
    }
}

impl State {
    pub(super) fn rewinds_automatically(&self, cluster: &Cluster) -> bool {
        let policy = self.policy_of(&cluster.id);
        policy.auto_rewind && policy.rejoin
    }

    /// Returns the evidence with which the server of a rejoin task is to be rewound, as soon as nothing holds it.
    pub fn due_rewind(&self, task: &RejoinTask) -> Option<&DueRewind> {
        let (cluster, server) = (self.clusters.get(&task.cluster)?, &task.target.server);
        cluster.due_rewinds.get(server).filter(|due| {
            due.task == task.id
                && (task.semi_sync || task.cause == RejoinCause::LeftBehind)
                && matches!(task.stage, RejoinTaskStage::Quarantined { .. })
                && cluster.members.get(server).is_some_and(|member| member.is_quarantined())
                && self.rewinds_automatically(cluster)
        })
    }

    /// Like [`Self::due_rewind`], unless an operator has asked that the server be left alone for now.
    pub fn rewind_to_start(&self, task: &RejoinTask) -> Option<&DueRewind> {
        let (cluster, server) = (self.clusters.get(&task.cluster)?, &task.target.server);
        self.due_rewind(task).filter(|_| self.check_rewind_allowed(cluster, server).is_ok())
    }

    /// Returns whether a server is being rewound, or is about to be without an operator.
    pub fn is_rewinding(&self, server: &ServerId) -> bool {
        self.running_reseeds().any(|reseed| reseed.server == *server && reseed.rewind.is_some())
            || self.rejoin_task_of(server).is_some_and(|task| self.rewind_to_start(task).is_some())
    }
}
