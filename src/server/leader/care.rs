//! The marks that say whose a cluster is: made on the primary of each one in this group's care, and looked at ever after.
//! Where another group's mark took the place of this one's, that group has it: two that fail the same servers over would end
//! with two primaries.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use super::upkeep::Pass;
use crate::{
    core::{
        operation::warrant::Warrant,
        replicated::{Change, State},
        step::{Action, Step},
        structure::{
            Cluster, Member,
            care::{self, Care},
        },
    },
    model::{claim::Claim, facts::ServerFacts, server::ClusterId},
    server::{driver::Driver, tools::Tools},
};

/// Bound of making a mark; a commit may have to wait for its acknowledgement.
const MARK: Duration = Duration::from_secs(3);
/// Pause after one that was made or refused, milliseconds: what the server shows is read anew with the next inventory.
const AGAIN_MS: u64 = 30_000;
/// Another group's mark counts once it has stood alone for this long, milliseconds: this group's may be under way.
const LASTING_MS: u64 = 5_000;

/// What is remembered between two passes.
#[derive(Default)]
pub struct Marks {
    tried_ms: Mutex<BTreeMap<ClusterId, u64>>,
    anothers_since_ms: Mutex<BTreeMap<ClusterId, u64>>,
}

/// What this group calls one of its clusters on the servers; `None` before the group has an id.
pub fn own_claim(state: &State, cluster: &ClusterId) -> Option<Claim> {
    let says = state.clusters.get(cluster).map_or("", |c| c.name());
    Some(Claim { group: state.group_id.clone()?, cluster: cluster.clone(), says: format!("cluster {says}") })
}

/// Puts this group's mark on a primary, and takes others off it. The cluster's record allows it, as a read barrier confirms.
pub async fn mark(
    tools: &Tools,
    primary: &Member,
    claim: Option<Claim>,
    instead_of: Vec<Claim>,
) -> Result<(), String> {
    let cluster = tools.read(|state| state.cluster_of(&primary.server).map(|cluster| cluster.id.clone()));
    let cluster = cluster.ok_or_else(|| format!("{} is no member any more", primary.address))?;
    let driver = Driver::new(tools, tools.leads().term, Warrant::Primary(cluster, primary.server.clone()));
    let step = Step::new(primary.target(), Action::Mark { claim, instead_of });
    let end = driver.step(step.clone(), MARK).await.map_err(|why| why.to_string())?;
    tracing::info!(step = %step, end = %end, "a mark of whose this data is");
    match end.is_done() {
        true => Ok(()),
        false => Err(format!("{step}: {end}")),
    }
}

impl Pass {
    /// Sees to the marks on `primary`, by what it says.
    pub(super) async fn tend_marks(&self, cluster: &Cluster, primary: &Member, facts: &ServerFacts) {
        let Some(claims) = &facts.claims else { return };
        let Some(own) = self.tools.read(|state| own_claim(state, &cluster.id)) else { return };
        match care::of(&own.group, &cluster.id, claims) {
            Care::Own => {
                lock(&self.marks.anothers_since_ms).remove(&cluster.id);
            }
            Care::Unmarked if may_be_marked(facts) && self.is_due(&cluster.id) => {
                if let Err(why) = mark(&self.tools, primary, Some(own), Vec::new()).await {
                    tracing::info!(cluster = %cluster.id, why, "its primary is not marked yet");
                }
                self.observer.inventory(vec![primary.server.clone()]).await;
            }
            Care::Unmarked => {}
            Care::Anothers(other) => self.give_way(cluster, primary, &other).await,
        }
    }

    fn is_due(&self, cluster: &ClusterId) -> bool {
        let now_ms = self.tools.now_ms();
        let mut tried = lock(&self.marks.tried_ms);
        let due = tried.get(cluster).is_none_or(|at| now_ms.saturating_sub(*at) >= AGAIN_MS);
        if due {
            tried.insert(cluster.clone(), now_ms);
        }
        due
    }

    /// Nothing is recovered automatically where another group has taken a cluster over.
    async fn give_way(&self, cluster: &Cluster, primary: &Member, other: &Claim) {
        let now_ms = self.tools.now_ms();
        let since_ms = *lock(&self.marks.anothers_since_ms).entry(cluster.id.clone()).or_insert(now_ms);
        if !cluster.recoveries.enabled || now_ms.saturating_sub(since_ms) < LASTING_MS {
            return;
        }
        // What is remembered of an inventory may be a minute old.
        let claims = self.read(primary).await.and_then(|facts| facts.claims).unwrap_or_default();
        let own = self.tools.read(|state| state.group_id.clone()).unwrap_or_default();
        let Some(other) = claims.iter().find(|claim| claim.is(other)) else {
            self.observer.inventory(vec![primary.server.clone()]).await;
            return;
        };
        let why = format!(
            "{} is marked as another group's ({}; group {}): that one recovers it. `quorate forget {}` ends the care of \
             this group, {own}; `quorate take-over {}` takes it back",
            primary.address,
            other.says,
            other.group,
            cluster.name(),
            primary.address
        );
        self.commit(Change::SetRecoveries { cluster: Some(cluster.id.clone()), enabled: false, why }).await;
    }
}

/// A commit that waits for an acknowledgement nobody can give would stay behind with its locks; and what replicates by itself is
/// left to its group.
fn may_be_marked(facts: &ServerFacts) -> bool {
    let semi = &facts.semi_sync;
    let waits = semi.source_status == Some(true) && semi.source_clients < semi.source_wait_for.or(Some(1));
    facts.writable() && !waits && facts.alliance.is_none()
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
