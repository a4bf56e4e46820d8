//! Ending other nodes' sessions on the servers ahead of need. What an earlier leader had under way there is over with them, and
//! whoever stops, starts or points a receiver must have seen them gone: once in a term, and better not while a primary is dead.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;

use super::upkeep::Pass;
use crate::{
    core::{
        operation::warrant::Warrant,
        step::{Action, Step},
        structure::{Cluster, Target},
    },
    model::server::{ClusterId, ServerId},
    server::driver::Driver,
};

/// Bound of one server, its session included. Who does not answer now is seen to when a recovery needs it.
const WITHIN: Duration = Duration::from_secs(1);

/// Where it was tried, and in which term.
#[derive(Default)]
pub struct Tried(Mutex<(u64, BTreeSet<ServerId>)>);

impl Tried {
    /// Whether it is due there; it is not any more.
    fn take(&self, term: u64, server: &ServerId) -> bool {
        let mut tried = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if tried.0 != term {
            *tried = (term, BTreeSet::new());
        }
        tried.1.insert(server.clone())
    }
}

impl Pass {
    /// Does it on all members of a cluster that is at rest.
    pub(super) async fn be_alone(&self, cluster: &Cluster) {
        let due = cluster.members.values().filter(|member| self.alone.take(self.term, &member.server));
        join_all(due.map(|member| self.be_alone_on(&cluster.id, member.target()))).await;
    }

    async fn be_alone_on(&self, cluster: &ClusterId, target: Target) {
        let driver =
            Driver::new(&self.tools, self.term, Warrant::Member(cluster.clone(), target.server.clone()));
        let step = Step::new(target, Action::KillPredecessors);
        let Ok(end) = driver.step(step.clone(), WITHIN).await else { return };
        tracing::debug!(%step, %end, "ahead of need");
    }
}
