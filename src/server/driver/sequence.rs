//! Steps under a warrant, single or as a sequence: each that changes a server follows a read barrier, and runs only while the warrant
//! stands.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    core::{
        operation::{
            sequence::{Ended, NotDone, Now, Sequence, Turn},
            warrant::Warrant,
        },
        replicated::{Change, Outcome},
        step::{Action, Step, StepEnd, StepReport},
    },
    executor::Permit,
    server::{group::SELF, tools::Tools},
};

/// How often a step under way is asked whether its warrant still stands.
const ASK: Duration = Duration::from_millis(100);

/// Why something was not done.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Hindered {
    /// This node may do nothing now: it paused, reaches no majority, or the warrant fell. That says nothing of the server, and whoever
    /// may goes on.
    #[error("{0}")]
    Here(String),
    /// By the server, or on the way to it.
    #[error("{0}")]
    There(String),
}

/// Acts on one warrant.
#[derive(Clone)]
pub struct Driver {
    tools: Tools,
    term: u64,
    warrant: Warrant,
}

impl Driver {
    /// `term`: in which this node leads, where the warrant is the leader's.
    pub fn new(tools: &Tools, term: u64, warrant: Warrant) -> Self {
        Self { tools: tools.clone(), term, warrant }
    }

    /// Whether the warrant stands, by what is applied here.
    pub fn stands(&self) -> bool {
        self.tools.read(|state| self.warrant.stands(state))
    }

    /// Runs a sequence to its end: what it did, in its own words.
    pub async fn run(&self, sequence: &mut dyn Sequence) -> Result<String, Hindered> {
        let (mut last, mut held_up) = (Ok(StepReport::default()), false);
        loop {
            let ms = self.tools.now_ms();
            last = match self.tools.read(|state| sequence.next(last, &Now { state, ms })) {
                Ok(Turn::Run(step, within_ms)) => {
                    self.turn(step, Duration::from_millis(within_ms), &mut held_up).await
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
                Err(why) if held_up => return Err(Hindered::Here(why)),
                Err(why) => return Err(Hindered::There(why)),
            };
        }
    }

    /// A step of a sequence. Sets `held_up` where it failed for a reason of this node's, and may be begun again.
    async fn turn(&self, step: Step, within: Duration, held_up: &mut bool) -> Ended {
        let began = Instant::now();
        let end = self.step(step.clone(), within).await.map_err(|hindered| {
            *held_up |= matches!(hindered, Hindered::Here(_)) || !self.tools.ports.host.ran_since(began);
            NotDone { why: hindered.to_string(), may_land: false }
        })?;
        if step.action.changes() {
            tracing::info!(warrant = %self.warrant, %step, %end, "step");
        }
        if let StepEnd::Done(report) = end {
            return Ok(report);
        }
        let may_land = matches!(end, StepEnd::Unknown { .. });
        let (why, is_repeatable) = match &step.action {
            // The chore itself stands beside it.
            Action::Tend(chore) => (end.to_string(), chore.names_an_end() || !may_land),
            _ => (format!("{step}: {end}"), true),
        };
        *held_up |= is_repeatable && !self.tools.ports.host.ran_since(began);
        Err(NotDone { why, may_land })
    }

    /// One step; an error where nothing of it was sent.
    pub async fn step(&self, step: Step, within: Duration) -> Result<StepEnd, Hindered> {
        let permit = self.permit(&step, within).await?;
        let end = self.tools.ports.servers.run(permit, step, within);
        Ok(tokio::select! {
            biased;
            end = end => end,
            () = self.fallen(), if self.warrant.cuts_its_step() => StepEnd::Unknown { why: self.why_fallen() },
        })
    }

    /// The barrier stands behind the session's opening: else a node that was held up between them would come back to a server from
    /// which its successor has seen it gone.
    async fn permit(&self, step: &Step, within: Duration) -> Result<Permit, Hindered> {
        let log = &self.tools.ports.log;
        self.tools.ports.servers.open(&step.target, within).await.map_err(Hindered::There)?;
        let confirmed = Instant::now();
        if step.action.changes() {
            log.read_barrier().await.map_err(|error| Hindered::Here(error.to_string()))?;
        }
        let leadership = self.tools.leads();
        if self.warrant.is_the_leaders() && !(leadership.is_leader && leadership.term == self.term) {
            return Err(Hindered::Here(format!("this node leads no more in term {}", self.term)));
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
        format!("{}: it is over, the primary has changed, or a recovery of the cluster runs", self.warrant)
    }

    /// Writes into the log; a sentence where that was refused, or its fate is open.
    pub async fn commit(&self, change: Change) -> Result<(), String> {
        let committed = self.tools.group.propose(self.term, change, SELF, None).await;
        match committed.map_err(|error| error.to_string())?.outcome {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(()),
        }
    }
}
