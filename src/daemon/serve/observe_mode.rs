//! Observe mode: the leader records the failover that it would have performed, and what another tool did
//! instead. It changes no server.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::timeout;

use crate::base::group::SYSTEM_USER;
use quorate_api::backend::{Backend, Failure, PlanView, RoleChange, read_state};
use quorate_core::{
    agreement,
    analysis::{Code, observation::ProbeResult},
    refusal::Refusal,
    replicated::{
        Change, Changed, RecoveryKind, State,
        observation::{ObservedFailure, successor},
    },
    structure::Cluster,
};
use quorate_model::{
    facts::ServerFacts,
    server::{ClusterId, ServerId},
};

/// Polling interval while a failure is being observed.
const ACTIVE_INTERVAL: Duration = Duration::from_millis(250);
/// Polling interval otherwise. It can be long, because every failure begins with a log entry.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Records observations until the future is dropped. With `always`, all clusters are observed, whatever their
/// recovery settings.
pub async fn observe(node: Arc<dyn Backend>, always: bool) {
    let mut applied = node.applied();
    let mut candidates = Candidates::default();
    loop {
        let is_leader = *node.leader().borrow() == Some(node.node_id());
        let clusters = if is_leader {
            read_state(node.as_ref(), |state| clusters_to_observe(state, candidates.update(state), always))
        } else {
            Vec::new()
        };
        let interval = if clusters.is_empty() { IDLE_INTERVAL } else { ACTIVE_INTERVAL };
        for cluster in clusters {
            if let Err(why) = update_observation(node.as_ref(), &cluster).await {
                tracing::debug!(cluster = %cluster.id, %why, "could not record the observe-mode result; will retry");
            }
        }
        if timeout(interval, applied.changed()).await.is_ok_and(|changed| changed.is_err()) {
            return;
        }
    }
}

/// The clusters that have an open observation or a failure verdict, as of a log index.
#[derive(Default)]
struct Candidates {
    followed_index: Option<u64>,
    clusters: BTreeSet<ClusterId>,
}

impl Candidates {
    /// Reads the clusters that have changed since the last call, and returns the candidates.
    fn update(&mut self, state: &State) -> &BTreeSet<ClusterId> {
        let before = self.followed_index.replace(state.last_change_index());
        match before.map_or(Changed::All, |index| state.changed_since(index)) {
            Changed::Clusters(ids) => self.clusters.extend(ids),
            Changed::All => self.clusters = state.clusters.keys().cloned().collect(),
        }
        self.clusters.retain(|id| {
            let mut verdicts = state.verdicts.get(id).into_iter().flat_map(BTreeMap::values);
            verdicts.any(|verdict| verdict.failure().is_some()) || state.open_observation(id).is_some()
        });
        &self.clusters
    }
}

/// Returns the candidates that have an open observation, or that are in observe mode.
fn clusters_to_observe(state: &State, candidates: &BTreeSet<ClusterId>, always: bool) -> Vec<Cluster> {
    let wanted = |cluster: &&Cluster| {
        let open = state.open_observation(&cluster.id).is_some();
        open || (always || state.is_observed(cluster)) && cluster.active_recovery.is_none()
    };
    candidates.iter().filter_map(|id| state.clusters.get(id)).filter(wanted).cloned().collect()
}

async fn update_observation(node: &dyn Backend, cluster: &Cluster) -> Result<(), Failure> {
    let open = read_state(node, |state| state.open_observation(&cluster.id).cloned());
    let change = match open {
        None => record(node, cluster).await?,
        Some(open) if cluster.epoch > open.seen.epoch => {
            let now = cluster.primary_member().map(|member| member.address.to_string()).unwrap_or_default();
            let what = format!("{now} was made the primary of {} outside Quorate", cluster.name());
            Some(Change::EndObservation { observation: open.id, primary: cluster.primary.clone(), what })
        }
        Some(open) => detect_outcome(node, cluster, open.id).await,
    };
    if let Some(change) = change {
        node.submit(change, SYSTEM_USER, None).await?;
    }
    Ok(())
}

/// Returns a record of the failover that would run now, if a majority agrees that one is due.
async fn record(node: &dyn Backend, cluster: &Cluster) -> Result<Option<Change>, Failure> {
    let Some(code) = agreed_failure(node, cluster).await else { return Ok(None) };
    let request = RoleChange {
        kind: RecoveryKind::Failover,
        cluster: cluster.id.clone(),
        to: None,
        waived: Vec::new(),
        shown: None,
        kill_writers: false,
    };
    let plan = node.plan(&request).await?;
    Ok(Some(Change::RecordObservation(Box::new(observed(cluster, code, plan)))))
}

async fn agreed_failure(node: &dyn Backend, cluster: &Cluster) -> Option<Code> {
    let verdicts = node.dated_verdicts(&cluster.id).await;
    read_state(node, |state| {
        let vote_context = state.vote_context(&cluster.id, cluster.epoch, cluster.primary.as_ref()?);
        let agreed = agreement::agree(&vote_context, &verdicts).ok()?;
        let stalled_for_ms = state.policy_of(&cluster.id).failover_stalled_commits_ms;
        agreement::is_failover_due(&agreed, state.voters.len(), &verdicts, stalled_for_ms)
            .then_some(agreed.code)
    })
}

fn observed(cluster: &Cluster, code: Code, plan: PlanView) -> ObservedFailure {
    let address = |server: &ServerId| cluster.members.get(server).map(|member| member.address.to_string());
    // Leave out the refusal that observe mode itself causes.
    let refusals =
        plan.refused_by.iter().filter(|refusal| !matches!(refusal, Refusal::RecoveriesDisabled { .. }));
    let why: Vec<String> = refusals.map(ToString::to_string).chain(plan.warnings.iter().cloned()).collect();
    ObservedFailure {
        cluster: cluster.id.clone(),
        epoch: cluster.epoch,
        code,
        old_primary: address(&plan.old_primary).unwrap_or_default(),
        candidate: plan.candidate.as_ref().and_then(address),
        why: why.join("; "),
        lost: plan.lost.filter(|lost| !lost.is_empty()).map(|lost| lost.to_string()).unwrap_or_default(),
        considered: plan.considered,
    }
}

/// Returns the change that ends an observation, if another tool has replaced the primary or the primary has
/// come back.
async fn detect_outcome(node: &dyn Backend, cluster: &Cluster, observation: u64) -> Option<Change> {
    let facts = facts_of_responding_servers(node, &cluster.id);
    if let Some(primary) = successor(cluster, &facts) {
        let address = &cluster.members[primary].address;
        let why = format!("{address} was made the primary outside Quorate: it is writable and has replicas");
        let (cluster, generation) = (cluster.id.clone(), cluster.generation);
        return Some(Change::FollowPrimary { cluster, generation, primary: primary.clone(), why });
    }
    let is_writable_again =
        cluster.primary.as_ref().and_then(|primary| facts.get(primary)).is_some_and(ServerFacts::writable);
    let healthy = is_writable_again && agreed_failure(node, cluster).await.is_none();
    let what = || format!("the primary of {} is responding again and was not replaced", cluster.name());
    healthy.then(|| Change::EndObservation { observation, primary: None, what: what() })
}

fn facts_of_responding_servers(node: &dyn Backend, cluster: &ClusterId) -> BTreeMap<ServerId, ServerFacts> {
    let live = node.live(cluster).into_iter();
    let responding = live.filter(|(_, status)| {
        status.last_attempt.as_ref().is_none_or(|(end, _)| *end == ProbeResult::Answered)
    });
    responding.filter_map(|(server, status)| Some((server, ServerFacts::clone(&status.facts?.0)))).collect()
}
