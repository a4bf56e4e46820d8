//! What is mended besides a dead primary, as soon as a majority of the nodes sees the same: replicas of a dead source get new places,
//! and a primary that lives the acknowledgements that its commits wait for.

mod starved;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use tokio::sync::mpsc;

use super::{Leader, Message};
use crate::{
    core::{
        agreement::majority,
        analysis::{
            Code,
            ailing::{self, Ailing},
            observation::AttemptEnd,
        },
        plan::{
            arrange::{self, Fleet, Plan, rescue},
            mend, second_step,
            starved::Waiting,
        },
        replicated::{
            Agreement, Change, Course, Operation, State,
            command::{AGREEMENT_LEVEL, MENDING_LEVEL, OPERATIONS_LEVEL, StartOperation},
        },
        structure::{Cluster, Durability},
    },
    model::{
        facts::ServerFacts,
        policy::OnDeadSource,
        server::{ClusterId, ServerId},
    },
    server::{
        group::SELF,
        observer::{ObserverHandle, Seen},
        tools::Tools,
    },
};

/// Pause between two looks, milliseconds.
const PASS_MS: u64 = 200;
/// Bound of asking another node.
const ASK: Duration = Duration::from_millis(500);
/// What was tried for a source is tried again after this long, milliseconds of log time.
const AGAIN_MS: u64 = 15_000;

/// A primary that lives is given this long to get well by itself, milliseconds: a replica that was started anew acknowledges again.
const LASTING_MS: u64 = 1_000;

/// Pause between two looks for a failover's second step, milliseconds.
const STEP_MS: u64 = 1_000;

/// What was seen at the last look, and since when, this node's milliseconds.
type Since = BTreeMap<(ClusterId, Code, ServerId), u64>;

/// When the last look was, and whether one is under way.
#[derive(Default)]
pub struct Rescues {
    last_ms: u64,
    running: bool,
    since: Arc<Mutex<Since>>,
    stepped: Arc<Mutex<BTreeMap<ClusterId, u64>>>,
    waiting: Arc<Mutex<BTreeMap<ClusterId, Waiting>>>,
}

impl Rescues {
    /// It ended.
    pub fn done(&mut self) {
        self.running = false;
    }
}

impl Leader {
    pub(super) fn tend_rescues(&mut self) {
        let now = self.tools.now_ms();
        if self.rescues.running || now.saturating_sub(self.rescues.last_ms) < PASS_MS {
            return;
        }
        self.rescues.last_ms = now;
        let clusters: Vec<ClusterId> = self.tools.read(|state| {
            let all = state.clusters.values();
            let all = all.filter(|cluster| {
                may_repair(state, cluster) || second_step::after(state, cluster, SELF).is_some()
            });
            all.map(|cluster| cluster.id.clone()).collect()
        });
        if clusters.is_empty() {
            return;
        }
        self.rescues.running = true;
        let pass = Pass {
            tools: self.tools.clone(),
            observer: self.observer.clone(),
            term: self.leadership.term,
            since: self.rescues.since.clone(),
            stepped: self.rescues.stepped.clone(),
            waiting: self.rescues.waiting.clone(),
            inbox: self.inbox.clone(),
        };
        let inbox = self.inbox.clone();
        self.work.spawn(self.tools.task(async move {
            for id in clusters {
                pass.feed_starved(&id).await;
                pass.look(id).await;
            }
            let _ = inbox.send(Message::RescuesDone).await;
        }));
    }
}

/// Whether anything of a cluster is mended by itself, and there could be something.
fn may_repair(state: &State, cluster: &Cluster) -> bool {
    let is_below = |source: &ServerId| cluster.primary.as_ref() != Some(source);
    let has_sources = state.policy.on_dead_source == OnDeadSource::Move
        && cluster.members.values().any(|member| member.source.as_ref().is_some_and(is_below));
    let is_tended = state.feature_level >= MENDING_LEVEL
        && (cluster.durability != Durability::Async || ailing::opens(&state.policy));
    (has_sources || is_tended)
        && state.feature_level >= OPERATIONS_LEVEL
        && cluster.slot.is_none()
        && state.recoveries_switch.enabled
        && cluster.recoveries.enabled
        && !state.maintenance.contains_key(&cluster.id)
}

/// One look at everything.
pub(super) struct Pass {
    pub(super) tools: Tools,
    observer: ObserverHandle,
    term: u64,
    since: Arc<Mutex<Since>>,
    /// When a second step was last looked for, this node's milliseconds.
    stepped: Arc<Mutex<BTreeMap<ClusterId, u64>>>,
    waiting: Arc<Mutex<BTreeMap<ClusterId, Waiting>>>,
    pub(super) inbox: mpsc::Sender<Message>,
}

impl Pass {
    async fn look(&self, id: ClusterId) {
        let mut ailing = self.observer.ailing(id.clone()).await.unwrap_or_default();
        // That a server is away is told, and mended by nobody.
        ailing.retain(|(code, _)| *code != Code::UnreachableReplica);
        let mut ailing = self.lasting(&id, ailing);
        let is_dead = |code: &Code| *code == Code::DeadIntermediateSource;
        let now_ms = self.log_now_ms();
        let was_tried = |state: &State, server: &ServerId| was_tried(state, server, now_ms);
        self.tools.read(|state| ailing.retain(|(code, server)| !(is_dead(code) && was_tried(state, server))));
        let agreed = if ailing.is_empty() { Vec::new() } else { self.agreed(&id, ailing).await };
        let steps = self.may_step(&id);
        if agreed.is_empty() && !steps {
            return;
        }
        let Some(seen) = self.observer.look(id.clone()).await else { return };
        let facts = answering(&seen);
        if steps && agreed.is_empty() && !seen.settles {
            return self.take_second_step(&id, &facts).await;
        }
        let (dead, others): (Vec<_>, Vec<_>) = agreed.into_iter().partition(|agreed| is_dead(&agreed.code));
        let starts: Vec<StartOperation> = self.tools.read(|state| {
            let Some(cluster) = state.clusters.get(&id) else { return Vec::new() };
            let mended =
                others.into_iter().filter_map(|agreed| mended(state, cluster, agreed, &facts, now_ms));
            rescued(state, cluster, dead, &facts).into_iter().chain(mended).collect()
        });
        self.start(&id, starts).await;
    }

    async fn start(&self, id: &ClusterId, starts: Vec<StartOperation>) {
        for start in starts {
            tracing::warn!(cluster = %id, wish = start.wish, "something is mended");
            let change = Change::StartOperation(Box::new(start));
            if let Err(error) = self.tools.group.propose(self.term, change, SELF, None).await {
                tracing::warn!(cluster = %id, %error, "it is not mended yet");
            }
        }
    }

    /// A calm log stands still, and its time with it.
    fn log_now_ms(&self) -> u64 {
        let applied_ms = || self.tools.read(|state| state.log_time_ms);
        self.tools.group.log_now_ms(self.term).unwrap_or_else(applied_ms)
    }

    /// Whether a failover's second step may be due, and was not looked for a moment ago.
    fn may_step(&self, id: &ClusterId) -> bool {
        let due = |state: &State| {
            state.clusters.get(id).is_some_and(|cluster| second_step::after(state, cluster, SELF).is_some())
        };
        if !self.tools.read(due) {
            return false;
        }
        let now_ms = self.tools.now_ms();
        let mut stepped = self.stepped.lock().unwrap_or_else(PoisonError::into_inner);
        let last_ms = stepped.get(id).copied();
        let is_time = last_ms.is_none_or(|at| now_ms.saturating_sub(at) >= STEP_MS);
        if is_time {
            stepped.insert(id.clone(), now_ms);
        }
        is_time
    }

    /// What has lasted for as long as it must.
    fn lasting(&self, id: &ClusterId, ailing: Ailing) -> Ailing {
        let now_ms = self.tools.now_ms();
        let mut since = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        since.retain(|(cluster, code, server), _| cluster != id || ailing.contains(&(*code, server.clone())));
        let lasts = |(code, server): &(Code, ServerId)| {
            let began_ms = *since.entry((id.clone(), *code, server.clone())).or_insert(now_ms);
            *code == Code::DeadIntermediateSource || now_ms.saturating_sub(began_ms) >= LASTING_MS
        };
        ailing.into_iter().filter(lasts).collect()
    }

    /// What of it a majority of the voters sees.
    async fn agreed(&self, id: &ClusterId, ailing: Ailing) -> Vec<Agreement> {
        let voters = self.tools.ports.log.membership().voters;
        let asked = voters.iter().map(async |node| match *node == self.tools.node_id() {
            true => Some((*node, ailing.clone())),
            false => Some((
                *node,
                self.tools.within(ASK, self.tools.ports.peers.ailing(*node, id.clone())).await?.ok()?,
            )),
        });
        let said: Vec<(u64, Ailing)> = join_all(asked).await.into_iter().flatten().collect();
        let agreement = |one: (Code, ServerId)| {
            let nodes =
                said.iter().filter(|(_, words)| words.contains(&one)).map(|(node, _)| *node).collect();
            Agreement { code: one.0, subject: one.1, nodes }
        };
        ailing
            .into_iter()
            .map(agreement)
            .filter(|agreed| agreed.nodes.len() >= majority(voters.len()))
            .collect()
    }
}

/// Whether it runs, or ended a moment ago. What a recovery interrupted was not tried.
fn is_recent(operation: &Operation, now_ms: u64) -> bool {
    let was_tried = !matches!(operation.course, Course::Undone { .. });
    !operation.course.ended() || was_tried && now_ms.saturating_sub(operation.started_ms) < AGAIN_MS
}

/// Whether its replicas are being moved, or were a moment ago.
fn was_tried(state: &State, server: &ServerId, now_ms: u64) -> bool {
    let mut recent = state.operations.values().filter(|operation| is_recent(operation, now_ms));
    recent.any(|operation| operation.drained.contains(server))
}

fn answering(seen: &Seen) -> BTreeMap<ServerId, ServerFacts> {
    let answered =
        seen.observations.iter().filter(|(_, o)| matches!(o.last_attempt, Some((_, AttemptEnd::Answered))));
    answered.filter_map(|(server, o)| Some((server.clone(), o.facts.as_deref()?.clone()))).collect()
}

/// An operation that nobody asked for: what one server cannot do keeps no other one back.
fn repair(
    state: &State,
    cluster: &Cluster,
    (plan, wish): (Plan, String),
    agreed: Vec<Agreement>,
) -> StartOperation {
    let agreed = if state.feature_level >= AGREEMENT_LEVEL { agreed } else { Vec::new() };
    StartOperation { each: true, agreed, ..plan.into_operation(cluster, wish) }
}

/// What is to be done about a primary that lives; nothing where that was tried a moment ago.
fn mended(
    state: &State,
    cluster: &Cluster,
    agreed: Agreement,
    facts: &BTreeMap<ServerId, ServerFacts>,
    now_ms: u64,
) -> Option<StartOperation> {
    let (jobs, wish) = mend::plan(state, &Fleet::new(cluster, facts), agreed.code)?;
    let mut recent = state.operations.values().filter(|operation| is_recent(operation, now_ms));
    let was_tried = recent.any(|operation| operation.wish == wish);
    let plan = Plan { stages: vec![jobs], ..Plan::default() };
    (!was_tried).then(|| repair(state, cluster, (plan, wish), vec![agreed]))
}

/// New places for the replicas of the sources that are agreed to be dead.
fn rescued(
    state: &State,
    cluster: &Cluster,
    agreed: Vec<Agreement>,
    facts: &BTreeMap<ServerId, ServerFacts>,
) -> Option<StartOperation> {
    let dead: BTreeSet<ServerId> = agreed.iter().map(|agreed| agreed.subject.clone()).collect();
    let fleet = Fleet::new(cluster, facts).by(state);
    let found = rescue::plan(&fleet, &dead, |address| state.datacenter_of(address));
    found.left.iter().for_each(
        |why| tracing::warn!(cluster = %cluster.id, why, "a replica of a dead source stays behind"),
    );
    let plan = arrange::plan(&fleet, &found.edges).inspect_err(|why| tracing::warn!(%why, "no plan")).ok()?;
    let names: Vec<String> = dead.iter().map(|server| fleet.name(server)).collect();
    let replicas = if found.edges.len() == 1 { "its replica" } else { "the replicas" };
    let wish = format!("{} is dead: give {replicas} another source", names.join(", "));
    (!plan.stages.is_empty())
        .then(|| StartOperation { drained: dead, ..repair(state, cluster, (plan, wish), agreed) })
}
