//! Runs single steps and step sequences outside a promotion. Each step that changes a server follows a read
//! barrier, and runs only while its authorization is valid.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::{context::NodeContext, group::SYSTEM_USER};
use quorate_core::{
    operation::{
        authorization::Authorization,
        sequence::{ActionFailure, ActionResult, NextAction, Sequence, SequenceContext},
    },
    replicated::{Change, Outcome},
    step::{Action, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_executor::Permit;

/// Interval at which a running step's authorization is rechecked.
const AUTHORIZATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a step or sequence did not complete.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StepError {
    /// The cause is on this node: it stalled, has no quorum, or the authorization was revoked. The server may
    /// be fine, and the work can be resumed.
    #[error("{0}")]
    Here(String),
    /// The cause is the server or the connection to it.
    #[error("{0}")]
    There(String),
}

/// Runs steps under one authorization.
#[derive(Clone)]
pub struct Driver {
    context: NodeContext,
    term: u64,
    authorization: Authorization,
}

impl Driver {
    /// Creates a driver. `term` is the term in which this node must be the leader, if the authorization
    /// requires leadership.
    pub fn new(context: &NodeContext, term: u64, authorization: Authorization) -> Self {
        Self { context: context.clone(), term, authorization }
    }

    /// Returns whether the authorization is valid in this node's applied state.
    pub fn is_authorized(&self) -> bool {
        self.context.read(|state| self.authorization.is_valid(state))
    }

    /// Runs a sequence to its end and returns its summary.
    pub async fn run(&self, sequence: &mut dyn Sequence) -> Result<String, StepError> {
        let (mut last, mut is_local_failure) = (Ok(StepReport::default()), false);
        loop {
            let ms = self.context.now_ms();
            last = match self.context.read(|state| sequence.next(last, &SequenceContext { state, ms })) {
                Ok(NextAction::Run(step, within_ms)) => {
                    self.run_sequence_step(step, Duration::from_millis(within_ms), &mut is_local_failure)
                        .await
                }
                Ok(NextAction::Commit(change)) => match self.commit(change).await {
                    Ok(()) => Ok(StepReport::default()),
                    Err(why) => Err(ActionFailure { why, may_land: true }),
                },
                Ok(NextAction::Pause(pause_ms)) => {
                    self.context.sleep(Duration::from_millis(pause_ms)).await;
                    Ok(StepReport::default())
                }
                Ok(NextAction::Done(note)) => return Ok(note),
                Err(why) if is_local_failure => return Err(StepError::Here(why)),
                Err(why) => return Err(StepError::There(why)),
            };
        }
    }

    /// Runs one step of a sequence. Sets `is_local_failure` if the step failed because of this node and may
    /// be retried.
    async fn run_sequence_step(
        &self,
        step: Step,
        timeout: Duration,
        is_local_failure: &mut bool,
    ) -> ActionResult {
        let began = Instant::now();
        let end = self.step(step.clone(), timeout).await.map_err(|error| {
            *is_local_failure |=
                matches!(error, StepError::Here(_)) || !self.context.ports.host.ran_since(began);
            ActionFailure { why: error.to_string(), may_land: false }
        })?;
        if step.action.changes() {
            let (cluster, server) = (self.context.cluster_of(&step.target.server), &step.target.address);
            tracing::info!(cluster, %server, part_of = %self.authorization, %step, %end, "step finished");
        }
        if let StepEnd::Done(report) = end {
            return Ok(report);
        }
        let may_take_effect = matches!(end, StepEnd::Unknown { .. });
        let (why, is_repeatable) = match &step.action {
            // The job's record already names the command.
            Action::Tend(command) => match &end {
                StepEnd::Unknown { why } if command.is_idempotent() => (why.clone(), true),
                StepEnd::Unknown { why } => (format!("{why}; the command may have taken effect"), false),
                _ => (end.to_string(), true),
            },
            _ => (format!("{step}: {end}"), true),
        };
        *is_local_failure |= is_repeatable && !self.context.ports.host.ran_since(began);
        Err(ActionFailure { why, may_land: may_take_effect })
    }

    /// Runs one step. An error means that nothing was sent to the server.
    pub async fn step(&self, step: Step, within: Duration) -> Result<StepEnd, StepError> {
        self.context
            .ports
            .servers
            .open_for(&step, within)
            .await
            .map_err(|error| StepError::There(error.to_string()))?;
        let permit = self.confirm_permit(step.action.changes(), within).await?;
        let end = self.context.ports.servers.run(permit, step, within);
        Ok(tokio::select! {
            biased;
            end = end => end,
            () = self.wait_until_revoked(), if self.authorization.cancels_on_revoke() => StepEnd::Unknown { why: self.revocation_message() },
        })
    }

    /// Returns a permit for changes that are not an ordinary step.
    pub(crate) async fn permit_to_change(
        &self,
        target: &Target,
        within: Duration,
    ) -> Result<Permit, StepError> {
        self.context
            .ports
            .servers
            .open(target, within)
            .await
            .map_err(|error| StepError::There(error.to_string()))?;
        self.confirm_permit(true, within).await
    }

    /// Confirms leadership. The session must be open by then. In the other order, a node that stalls
    /// between the two could connect after the next leader has verified that none of this node's sessions
    /// remain on the server.
    async fn confirm_permit(&self, changes: bool, within: Duration) -> Result<Permit, StepError> {
        let log = &self.context.ports.log;
        let confirmed = Instant::now();
        if changes {
            log.read_barrier().await.map_err(|error| StepError::Here(error.to_string()))?;
        }
        let leadership = self.context.leadership();
        if self.authorization.is_leader_only() && !(leadership.is_leader && leadership.term == self.term) {
            return Err(StepError::Here(format!("this node is no longer the leader of term {}", self.term)));
        }
        if !self.is_authorized() {
            return Err(StepError::Here(self.revocation_message()));
        }
        let index = self.authorization.entry().unwrap_or_else(|| log.applied_now());
        Ok(Permit::new(self.authorization.to_string(), index, leadership.term, confirmed, within))
    }

    async fn wait_until_revoked(&self) {
        while self.is_authorized() {
            self.context.sleep(AUTHORIZATION_POLL_INTERVAL).await;
        }
    }

    fn revocation_message(&self) -> String {
        format!(
            "{} is no longer authorized: it has ended, the primary has changed, or the cluster is \
             being recovered",
            self.authorization
        )
    }

    /// Commits a change. Fails if the change was refused or its outcome is unknown.
    pub async fn commit(&self, change: Change) -> Result<(), String> {
        let committed = self.context.group.propose(self.term, change, SYSTEM_USER, None).await;
        match committed.map_err(|error| error.to_string())?.outcome {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }
}
