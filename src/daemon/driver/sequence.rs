//! Runs single steps and step sequences outside a promotion. Each step that changes a server follows a read
//! barrier, and runs only while its authorization is valid.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    core::{
        operation::{
            authorization::Warrant,
            sequence::{Ended, NotDone, Now, Sequence, Turn},
        },
        replicated::{Change, Outcome},
        step::{Action, Step, StepEnd, StepReport},
    },
    daemon::{context::Tools, group::SELF},
    executor::Permit,
};

/// Interval at which a running step's authorization is rechecked.
const ASK: Duration = Duration::from_millis(100);

/// The reason why a step or sequence did not complete.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Hindered {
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
    tools: Tools,
    term: u64,
    warrant: Warrant,
}

impl Driver {
    /// Creates a driver. `term` is the term in which this node must be the leader, if the authorization
    /// requires leadership.
    pub fn new(context: &Tools, term: u64, authorization: Warrant) -> Self {
        Self { tools: context.clone(), term, warrant: authorization }
    }

    /// Returns whether the authorization is valid in this node's applied state.
    pub fn stands(&self) -> bool {
        self.tools.read(|state| self.warrant.stands(state))
    }

    /// Runs a sequence to its end and returns its summary.
    pub async fn run(&self, sequence: &mut dyn Sequence) -> Result<String, Hindered> {
        let (mut last, mut is_local_failure) = (Ok(StepReport::default()), false);
        loop {
            let ms = self.tools.now_ms();
            last = match self.tools.read(|state| sequence.next(last, &Now { state, ms })) {
                Ok(Turn::Run(step, within_ms)) => {
                    self.turn(step, Duration::from_millis(within_ms), &mut is_local_failure).await
                }
                Ok(Turn::Commit(change)) => match self.commit(change).await {
                    Ok(()) => Ok(StepReport::default()),
                    Err(why) => Err(NotDone { why, may_land: true }),
                },
                Ok(Turn::Pause(pause_ms)) => {
                    self.tools.sleep(Duration::from_millis(pause_ms)).await;
                    Ok(StepReport::default())
                }
                Ok(Turn::Done(note)) => return Ok(note),
                Err(why) if is_local_failure => return Err(Hindered::Here(why)),
                Err(why) => return Err(Hindered::There(why)),
            };
        }
    }

    /// Runs one step of a sequence. Sets `is_local_failure` if the step failed because of this node and may
    /// be retried.
    async fn turn(&self, step: Step, timeout: Duration, is_local_failure: &mut bool) -> Ended {
        let began = Instant::now();
        let end = self.step(step.clone(), timeout).await.map_err(|error| {
            *is_local_failure |=
                matches!(error, Hindered::Here(_)) || !self.tools.ports.host.ran_since(began);
            NotDone { why: error.to_string(), may_land: false }
        })?;
        if step.action.changes() {
            tracing::info!(authorization = %self.warrant, %step, %end, "step finished");
        }
        if let StepEnd::Done(report) = end {
            return Ok(report);
        }
        let may_land = matches!(end, StepEnd::Unknown { .. });
        let (why, is_repeatable) = match &step.action {
            // The job's record already names the command.
            Action::Tend(command) => (end.to_string(), command.names_an_end() || !may_land),
            _ => (format!("{step}: {end}"), true),
        };
        *is_local_failure |= is_repeatable && !self.tools.ports.host.ran_since(began);
        Err(NotDone { why, may_land })
    }

    /// Runs one step. An error means that nothing was sent to the server.
    pub async fn step(&self, step: Step, within: Duration) -> Result<StepEnd, Hindered> {
        let permit = self.permit(&step, within).await?;
        let end = self.tools.ports.servers.run(permit, step, within);
        Ok(tokio::select! {
            biased;
            end = end => end,
            () = self.fallen(), if self.warrant.cuts_its_step() => StepEnd::Unknown { why: self.why_fallen() },
        })
    }

    /// Opens the session first and confirms leadership afterwards. In the other order, a node that stalls
    /// between the two could connect after the next leader has verified that none of this node's sessions
    /// remain on the server.
    async fn permit(&self, step: &Step, within: Duration) -> Result<Permit, Hindered> {
        let log = &self.tools.ports.log;
        self.tools.ports.servers.open(&step.target, within).await.map_err(Hindered::There)?;
        let confirmed = Instant::now();
        if step.action.changes() {
            log.read_barrier().await.map_err(|error| Hindered::Here(error.to_string()))?;
        }
        let leadership = self.tools.leads();
        if self.warrant.is_the_leaders() && !(leadership.is_leader && leadership.term == self.term) {
            return Err(Hindered::Here(format!("this node is no longer the leader of term {}", self.term)));
        }
        if !self.stands() {
            return Err(Hindered::Here(self.why_fallen()));
        }
        let index = self.warrant.entry().unwrap_or_else(|| log.applied_now());
        Ok(Permit::new(self.warrant.to_string(), index, leadership.term, confirmed, within))
    }

    async fn fallen(&self) {
        while self.stands() {
            self.tools.sleep(ASK).await;
        }
    }

    fn why_fallen(&self) -> String {
        format!(
            "{} is no longer authorized: it has ended, the primary has changed, or the cluster is \
             being recovered",
            self.warrant
        )
    }

    /// Commits a change. Fails if the change was refused or its outcome is unknown.
    pub async fn commit(&self, change: Change) -> Result<(), String> {
        let committed = self.tools.group.propose(self.term, change, SELF, None).await;
        match committed.map_err(|error| error.to_string())?.outcome {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }
}
