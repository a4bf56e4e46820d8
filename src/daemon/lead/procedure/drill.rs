//! Carries out a drill. `core::plan::drill` decides. A new leader starts the timer of the current phase again.

use std::time::Duration;

use super::{Leading, Procedure, Turn};
use quorate_api::backend::{Failure, RoleChange};
use quorate_core::{
    plan::{
        arrange::{MoveRequest, change_request::ChangeRequest},
        drill::{DrillAction, DrillView, Verification, summarize},
    },
    refusal::format_seconds,
    replicated::{
        Change, RecoveryKind,
        drill::{DrillChange, DrillPhase, PhaseResult},
    },
};
use quorate_model::server::{ClusterId, ServerId};

pub(super) struct Runner {
    leading: Leading,
    cluster: ClusterId,
    id: u64,
    /// `None` until this leader has recorded that it continues the drill.
    attempts: Option<Attempts>,
}

/// This leader's attempts at one phase.
#[derive(Default)]
struct Attempts {
    phase: Option<DrillPhase>,
    began_ms: u64,
    verification: Verification,
}

/// The next action, with what is needed to carry it out.
struct Next {
    action: DrillAction,
    phase: Option<DrillPhase>,
    epoch: u64,
    requester: String,
    wait_ms: u64,
}

impl Runner {
    pub(super) fn new(leading: Leading, cluster: ClusterId, id: u64) -> Self {
        Self { leading, cluster, id, attempts: None }
    }

    /// Calls `read` with the drill, unless it has ended.
    fn view<T>(&self, read: impl FnOnce(DrillView<'_>) -> T) -> Option<T> {
        self.leading.node.read(|state| {
            let drill = state.drills.running.get(&self.cluster).filter(|drill| drill.record.id == self.id)?;
            Some(read(DrillView { state, cluster: state.clusters.get(&self.cluster)?, drill }))
        })
    }

    fn next(&self) -> Option<Next> {
        self.view(|view| Next {
            action: view.next_action(self.leading.log_now_ms(view.state)),
            phase: view.current_phase(),
            epoch: view.cluster.epoch,
            requester: view.drill.record.requester(),
            wait_ms: view.drill.start.wait_ms,
        })
    }

    async fn act(&self, next: Next, attempts: &mut Attempts) -> Turn {
        let Next { action, epoch, requester, wait_ms, .. } = next;
        let (phase, obstacle) = match action {
            DrillAction::Wait => return Turn::Waiting,
            DrillAction::Record(result) => return self.end_phase(result, &requester).await,
            DrillAction::Finish(verdict) => {
                return self.commit(DrillChange::Finish { drill: self.id, verdict }, &requester).await;
            }
            DrillAction::Switch { phase, to } => {
                let (kind, cluster) = (RecoveryKind::Switchover, self.cluster.clone());
                let request = RoleChange {
                    kind,
                    cluster,
                    to: Some(to),
                    shown: None,
                    waived: vec![],
                    kill_writers: false,
                };
                match self.leading.changes.start(&request, Some(epoch), &requester, None).await {
                    Err(Failure::Refused(refusal)) => {
                        let which =
                            if phase == DrillPhase::SwitchBack { "switch back" } else { "switchover" };
                        (phase, Some(format!("the {which} was refused: {refusal}")))
                    }
                    result => return result.map(drop).into(),
                }
            }
            DrillAction::Restore { replicas, below } => {
                match self.start_move(replicas, below, &requester).await {
                    Ok(false) => (DrillPhase::Restore, None),
                    Err(Failure::Refused(refusal)) => {
                        (DrillPhase::Restore, Some(format!("the replicas cannot be moved back: {refusal}")))
                    }
                    result => return result.map(drop).into(),
                }
            }
            DrillAction::Verify(phase) => {
                (phase, self.verify(phase, &mut attempts.verification, wait_ms).await)
            }
        };
        let elapsed_ms = self.leading.node.now_ms().saturating_sub(attempts.began_ms);
        if obstacle.is_some() && elapsed_ms < wait_ms {
            return Turn::Retry;
        }
        self.end_phase(PhaseResult::new(phase, elapsed_ms, obstacle), &requester).await
    }

    /// Starts the operation that moves the replicas. Returns false if they are already in place.
    async fn start_move(&self, servers: Vec<ServerId>, target: ServerId, by: &str) -> Result<bool, Failure> {
        let reading = self.leading.read_servers(&self.cluster).await?;
        let request = ChangeRequest::Edges(MoveRequest::Below { servers, target });
        let (start, _) = self.leading.start_operation(&reading, &request, by, None).await?;
        Ok(!start.stages.is_empty())
    }

    /// Reads the servers, and describes those that are not as expected.
    async fn verify(
        &self,
        phase: DrillPhase,
        verification: &mut Verification,
        wait_ms: u64,
    ) -> Option<String> {
        let facts = self.leading.facts(&self.cluster).await;
        let findings = self.view(|view| verification.findings(&view, phase, &facts))?;
        let which = if phase == DrillPhase::Verify { "switchover" } else { "switch back" };
        (!findings.is_empty()).then(|| {
            format!("{} after the {which}, {}", format_seconds(wait_ms / 1_000), summarize(&findings))
        })
    }

    async fn end_phase(&self, result: PhaseResult, by: &str) -> Turn {
        self.commit(DrillChange::EndPhase { drill: self.id, result }, by).await
    }

    async fn commit(&self, change: DrillChange, by: &str) -> Turn {
        let change = Change::RecordDrill { cluster: self.cluster.clone(), change: Box::new(change) };
        self.leading.commit(change, by, None).await.into()
    }
}

impl Procedure for Runner {
    async fn turn(&mut self, _: Duration) -> Turn {
        let Some(next) = self.next() else { return Turn::Ended };
        let (phase, began_ms) = (next.phase, self.leading.node.now_ms());
        let fresh = Attempts { phase, began_ms, ..Attempts::default() };
        let Some(attempts) = self.attempts.take() else {
            let turn = self.commit(DrillChange::Resume { drill: self.id }, &next.requester).await;
            self.attempts = matches!(turn, Turn::Progressed).then_some(fresh);
            return turn;
        };
        let mut attempts = if attempts.phase == phase { attempts } else { fresh };
        let turn = self.act(next, &mut attempts).await;
        self.attempts = Some(attempts);
        turn
    }

    fn is_due(&self) -> bool {
        self.next().is_none_or(|next| next.action != DrillAction::Wait)
    }
}
