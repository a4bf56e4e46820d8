//! Carries out the running drills while this node is the leader.
//!
//! `core::plan::drill` derives each action from the replicated state, so a new leader continues a drill without
//! its client. Only the timer of the current phase starts again.

use std::{collections::BTreeMap, time::Duration};

use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tonic::Status;

use crate::{
    api::{arrange, backend::RoleChange, dispatcher::Dispatcher, drain::is_interruption, lists},
    core::{
        plan::drill::{DrillAction, DrillView, Verification, summarize},
        refusal::format_seconds,
        replicated::{
            Change, RecoveryKind, State,
            drill::{DrillChange, DrillPhase, PhaseResult},
        },
    },
    model::server::{ClusterId, ServerId},
    proto::v1::{
        self as pb,
        arrange_request::{Below, Wish},
    },
};

/// The first and the longest interval between two attempts at a phase.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The timeout of one wait for a recovery or an operation. The leadership is confirmed between waits.
const WAIT_MS: u32 = 2_000;

/// Keeps one task for each running drill as long as this node is the leader.
pub async fn run_drills(dispatcher: Dispatcher) {
    let (mut applied, mut leader) = (dispatcher.applied.clone(), dispatcher.backend.leader());
    let mut tasks: BTreeMap<u64, JoinHandle<()>> = BTreeMap::new();
    loop {
        let mut running: BTreeMap<u64, ClusterId> = BTreeMap::new();
        if *leader.borrow_and_update() == Some(dispatcher.backend.node_id()) {
            running = dispatcher.read_state(|state| {
                state
                    .drills
                    .running
                    .iter()
                    .map(|(cluster, drill)| (drill.record.id, cluster.clone()))
                    .collect()
            });
        }
        tasks.retain(|id, task| {
            if !running.contains_key(id) {
                task.abort();
            }
            running.contains_key(id) && !task.is_finished()
        });
        for (id, cluster) in running {
            let runner = || Runner { dispatcher: dispatcher.clone(), cluster, id };
            tasks.entry(id).or_insert_with(|| tokio::spawn(runner().run()));
        }
        let changed = tokio::select! {
            changed = applied.changed() => changed,
            changed = leader.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// The task of one drill.
struct Runner {
    dispatcher: Dispatcher,
    cluster: ClusterId,
    id: u64,
}

/// The next action, with what is needed to carry it out.
struct Next {
    action: DrillAction,
    phase: Option<DrillPhase>,
    requester: String,
    wait: Duration,
}

/// This leader's attempts at one phase.
struct Attempts {
    phase: Option<DrillPhase>,
    began: Instant,
    backoff: Duration,
    verification: Verification,
}

impl Attempts {
    fn new(phase: Option<DrillPhase>) -> Self {
        Self { phase, began: Instant::now(), backoff: RETRY_MIN, verification: Verification::default() }
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn back_off(&mut self) {
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(RETRY_MAX);
    }
}

impl Runner {
    async fn run(self) {
        let mut attempts = Attempts::new(None);
        let Some(Next { requester, .. }) = self.next() else { return };
        while self.commit(DrillChange::Resume { drill: self.id }, &requester).await.is_err() {
            attempts.back_off().await;
        }
        loop {
            // The barrier makes the state include everything that an earlier attempt or leader has committed.
            if self.dispatcher.backend.barrier().await.is_err() {
                attempts.back_off().await;
                continue;
            }
            let Some(next) = self.next() else { return };
            if next.phase != attempts.phase {
                attempts = Attempts::new(next.phase);
            }
            if let Err(error) = self.act(next, &mut attempts).await {
                tracing::debug!(
                    drill = self.id,
                    error = error.message(),
                    "a step of a drill will be retried"
                );
                attempts.back_off().await;
            }
        }
    }

    /// Calls `read` with the drill, unless it has ended.
    fn view<T>(&self, state: &State, read: impl FnOnce(DrillView<'_>) -> T) -> Option<T> {
        let drill = state.drills.running.get(&self.cluster).filter(|drill| drill.record.id == self.id)?;
        Some(read(DrillView { state, cluster: state.clusters.get(&self.cluster)?, drill }))
    }

    fn next(&self) -> Option<Next> {
        self.dispatcher.read_with_time(|state, now_ms| {
            self.view(state, |view| Next {
                action: view.next_action(now_ms),
                phase: view.current_phase(),
                requester: view.drill.record.requester(),
                wait: Duration::from_millis(view.drill.start.wait_ms),
            })
        })
    }

    async fn act(&self, next: Next, attempts: &mut Attempts) -> Result<(), Status> {
        let Next { action, requester, wait, .. } = next;
        let (phase, obstacle) = match action {
            DrillAction::Wait => {
                let can_continue = |state: &State| {
                    self.view(state, |view| view.next_action(0) != DrillAction::Wait).unwrap_or(true)
                };
                return lists::wait(&self.dispatcher, WAIT_MS, can_continue).await;
            }
            DrillAction::Record(result) => return self.end_phase(result, &requester).await,
            DrillAction::Finish(verdict) => {
                return self.commit(DrillChange::Finish { drill: self.id, verdict }, &requester).await;
            }
            DrillAction::Switch { phase, to } => match self.start_switchover(to, &requester).await {
                Err(error) if !is_interruption(&error) => {
                    let which = if phase == DrillPhase::SwitchBack { "switch back" } else { "switchover" };
                    (phase, Some(format!("the {which} was refused: {}", error.message())))
                }
                result => return result,
            },
            DrillAction::Restore { replicas, below } => {
                match self.start_move(replicas, below, &requester).await {
                    Ok(false) => (DrillPhase::Restore, None),
                    Err(error) if !is_interruption(&error) => (
                        DrillPhase::Restore,
                        Some(format!("the replicas cannot be moved back: {}", error.message())),
                    ),
                    result => return result.map(drop),
                }
            }
            DrillAction::Verify(phase) => (phase, self.verify(phase, &mut attempts.verification, wait).await),
        };
        if obstacle.is_some() && attempts.began.elapsed() < wait {
            attempts.back_off().await;
            return Ok(());
        }
        self.end_phase(PhaseResult::new(phase, attempts.elapsed_ms(), obstacle), &requester).await
    }

    async fn start_switchover(&self, to: ServerId, by: &str) -> Result<(), Status> {
        let (kind, cluster) = (RecoveryKind::Switchover, self.cluster.clone());
        let change = RoleChange { kind, cluster, to: Some(to), waived: vec![], kill_writers: false };
        self.dispatcher.backend.start(&change, by, None).await?;
        Ok(())
    }

    /// Starts the operation that moves the replicas. Returns false if they are already in place.
    async fn start_move(&self, replicas: Vec<ServerId>, below: ServerId, by: &str) -> Result<bool, Status> {
        let servers = replicas.into_iter().map(|server| server.0).collect();
        let request = pb::ArrangeRequest {
            wish: Some(Wish::Below(Below { servers, target: below.0 })),
            request_id: uuid::Uuid::new_v4().to_string(),
            validate_only: false,
            by: by.to_owned(),
        };
        Ok(arrange::arrange(self.dispatcher.clone(), request).await?.id != 0)
    }

    /// Reads the servers, and describes those that are not as expected.
    async fn verify(
        &self,
        phase: DrillPhase,
        verification: &mut Verification,
        wait: Duration,
    ) -> Option<String> {
        let facts = self.dispatcher.backend.facts(&self.cluster).await;
        let findings = self
            .dispatcher
            .read_state(|state| self.view(state, |view| verification.findings(&view, phase, &facts)))?;
        let which = if phase == DrillPhase::Verify { "switchover" } else { "switch back" };
        (!findings.is_empty()).then(|| {
            format!("{} after the {which}, {}", format_seconds(wait.as_secs()), summarize(&findings))
        })
    }

    async fn end_phase(&self, result: PhaseResult, by: &str) -> Result<(), Status> {
        self.commit(DrillChange::EndPhase { drill: self.id, result }, by).await
    }

    /// Commits a change. A refusal means that the drill has ended, which the next action shows.
    async fn commit(&self, change: DrillChange, by: &str) -> Result<(), Status> {
        let change = Change::RecordDrill { cluster: self.cluster.clone(), change: Box::new(change) };
        self.dispatcher.backend.submit(change, by, None).await?;
        Ok(())
    }
}
