//! A node that is cut off from the others together with a primary closes that, where policy asks for it (`demote_isolated_ms`): the
//! others will promote another one, and clients on this side would write on what nobody keeps.
//!
//! The one change of a server that no log entry allows: there is nobody to commit one. What allows it is policy as it was applied last,
//! and a lease that has run out: the last moment at which a majority was heard of. Whoever leads when the nodes meet again opens the
//! primary, where nobody was promoted meanwhile.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use tokio::time::Instant;

use crate::{
    core::{
        analysis::observation::{AttemptEnd, Observation},
        replicated::State,
        structure::{Cluster, Target},
    },
    model::server::{ClusterId, ServerId},
    server::{
        driver,
        observer::{ObserverHandle, Seen},
        tools::Tools,
    },
};

/// How often a majority is asked for.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Starts it.
pub fn watch(tools: Tools, observer: ObserverHandle) {
    let isolation = Isolation { tools: tools.clone(), observer };
    tools.start(isolation.run());
}

struct Isolation {
    tools: Tools,
    observer: ObserverHandle,
}

impl Isolation {
    async fn run(self) {
        let mut applied = self.tools.ports.log.applied();
        let mut heard = Instant::now();
        loop {
            let after_ms = self.tools.read(shortest_delay_ms);
            if after_ms == 0 {
                if applied.changed().await.is_err() {
                    return;
                }
                heard = Instant::now();
                continue;
            }
            let after = Duration::from_millis(after_ms);
            let asked = Instant::now();
            let left = (heard + after).saturating_duration_since(asked).max(ASK_EVERY);
            let barrier = self.tools.within(left, self.tools.ports.log.read_barrier()).await;
            match barrier {
                Some(Ok(_)) => heard = asked,
                _ if heard.elapsed() >= after => self.close_primaries(heard.elapsed()).await,
                _ => {}
            }
            self.tools.sleep(ASK_EVERY).await;
        }
    }

    async fn close_primaries(&self, cut_off_for: Duration) {
        let ids: Vec<ClusterId> = self.tools.read(|state| {
            let is_due = |id: &&ClusterId| {
                (1..=cut_off_for.as_millis()).contains(&state.policy_of(id).demote_isolated_ms.into())
            };
            state.clusters.keys().filter(is_due).cloned().collect()
        });
        join_all(ids.into_iter().map(|id| self.close_primary(id))).await;
    }

    async fn close_primary(&self, id: ClusterId) {
        let Some(seen) = self.observer.look(id.clone()).await else { return };
        let Some(primary) = self.tools.read(|state| isolated(state, state.clusters.get(&id)?, &seen)) else {
            return;
        };
        let server = primary.address.clone();
        match driver::demote(&self.tools, primary).await {
            Ok(end) => {
                tracing::warn!(cluster = %id, %server, %end, "cut off from the others together with a primary: closed it")
            }
            Err(why) => tracing::warn!(%server, why, "it is cut off with this node, and cannot be closed"),
        }
    }
}

/// Returns the shortest `demote_isolated_ms` of any cluster, or 0 if no policy sets it.
fn shortest_delay_ms(state: &State) -> u64 {
    let policies = state.cluster_policies.values().map(|own| &own.effective).chain([&state.policy]);
    policies.map(|policy| policy.demote_isolated_ms).filter(|delay_ms| *delay_ms > 0).min().unwrap_or(0)
}

/// The primary that takes writes, where this node reaches it and at most half of its replicas: the others are on the other side.
fn isolated(state: &State, cluster: &Cluster, seen: &Seen) -> Option<Target> {
    let primary = cluster.primary_member()?;
    let answers = |o: &Observation| matches!(o.last_attempt, Some((_, AttemptEnd::Answered)));
    let policy = state.policy_of(&cluster.id);
    let fresh_ms = policy.silence_ms.max(policy.replica_probe_interval_ms * 2);
    let is_reached = |server: &ServerId| {
        seen.observations.get(server).is_some_and(|o| {
            let age_ms = o.answered_ms.map(|at| seen.now_ms.saturating_sub(at));
            answers(o) && age_ms.is_some_and(|age| age < fresh_ms)
        })
    };
    let takes_writes = seen.observations.get(&primary.server)?.facts.as_ref()?.writable();
    let others: BTreeSet<&ServerId> =
        cluster.members.keys().filter(|server| **server != primary.server).collect();
    let reached = others.iter().filter(|server| is_reached(server)).count();
    let is_cut_off = !others.is_empty() && reached * 2 <= others.len();
    (is_cut_off && takes_writes && is_reached(&primary.server)).then(|| primary.target())
}
