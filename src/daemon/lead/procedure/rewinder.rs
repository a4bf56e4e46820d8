//! Reads a quarantined server until its automatic rewind can start, or is known to be impossible.

use std::{sync::Arc, time::Duration};

use super::{Leading, Procedure, Turn, reseed::readings};
use crate::base::{group::SYSTEM_USER, ports::copier::Copier};
use quorate_core::{
    plan::reseed::rewind::{self, Obstacle},
    replicated::{Change, EventKind},
};

pub(super) struct Rewinder {
    leading: Leading,
    copier: Arc<Copier>,
    task: u64,
    has_reported: bool,
}

impl Rewinder {
    /// Returns `None` if the node's servers have no binlogs to read.
    pub(super) fn new(leading: Leading, task: u64) -> Option<Self> {
        Some(Self { copier: leading.node.ports.servers.copier()?, leading, task, has_reported: false })
    }
}

impl Procedure for Rewinder {
    const MAX_INTERVAL: Duration = Duration::from_secs(5);

    async fn turn(&mut self, interval: Duration) -> Turn {
        let node = &self.leading.node;
        let found = node.read(|state| {
            let task = state.rejoin_tasks.get(&self.task)?;
            let cluster = state.clusters.get(&task.cluster)?;
            let member = cluster
                .members
                .get(&task.target.server)
                .filter(|it| state.reseed_refusal(cluster, it, true).is_none())?;
            Some((cluster.clone(), member.clone(), state.rewind_to_start(task)?.clone()))
        });
        let Some((cluster, member, due)) = found else { return Turn::Waiting };
        let readings =
            readings::read_for_rewind(&*node.ports.servers, &self.copier, &cluster, &member.address).await;
        let plan = node.read(|state| {
            let now = state.clusters.get(&cluster.id).filter(|now| now.epoch == cluster.epoch)?;
            Some(rewind::plan(state, now, &member, &readings, Some(&due)))
        });
        let change = match plan {
            None => return Turn::Waiting,
            Some(Ok(plan)) => Change::StartReseed(Box::new(plan.start)),
            Some(Err(Obstacle::NotNow(why))) => {
                if interval >= Self::MAX_INTERVAL && !self.has_reported {
                    let (server, text) = (
                        Some(member.address.to_string()),
                        format!("the rewind of {} waits: {why}", member.address),
                    );
                    let note = Change::Note {
                        kind: EventKind::Maintenance,
                        cluster: Some(cluster.id),
                        server,
                        text,
                    };
                    self.has_reported = self.leading.commit(note, SYSTEM_USER, None).await.is_ok();
                }
                return Turn::Waiting;
            }
            Some(Err(why)) => Change::DeclineRewind { task: self.task, why: why.to_string() },
        };
        self.leading.commit(change, SYSTEM_USER, None).await.into()
    }

    fn is_due(&self) -> bool {
        false
    }
}
