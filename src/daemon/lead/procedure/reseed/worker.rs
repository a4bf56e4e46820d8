//! The leader's turn at one reseed: reads the servers, asks the state machine, and carries out its action.

use std::time::Duration;

use super::{ReseedContext, attempt, readings};
use crate::{
    act::driver::Driver,
    base::{group::SYSTEM_USER, pause_point},
    lead::procedure::{Procedure, Turn},
};
use quorate_core::{
    operation::{
        authorization::Authorization,
        reseed::{self, NextAction, ReseedMachine, ReseedStep},
    },
    replicated::{
        Change, Outcome,
        reseed::{CopyStart, Reseed, ReseedEnding, ReseedStage, ReseedUpdate},
    },
    step::{Step, StepEnd},
    structure::{Cluster, Member, Target},
};
use quorate_executor::Permit;
use quorate_model::{
    gtid::GtidSet,
    rewind::{RewindEnd, Tail, TailError, Undo},
    server::Flavor,
};

const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const REWIND_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval from which on the cause of a delay is recorded for operators.
const REPORTED_INTERVAL: Duration = Duration::from_millis(400);

pub(crate) struct Worker {
    context: ReseedContext,
    driver: Driver,
    term: u64,
    machine: ReseedMachine,
    previous: Option<NextAction>,
    /// Whether the copy tool's checks have passed in this term.
    has_passed_trial: bool,
    /// The revision of the record after the last turn.
    revision: u64,
}

impl Procedure for Worker {
    const MAX_INTERVAL: Duration = Duration::from_secs(1);

    async fn turn(&mut self, interval: Duration) -> Turn {
        let Some(reseed) = self.context.record() else { return Turn::Ended };
        pause_point::hold(self.context.node.node_id(), &format!("reseed_{}", reseed.stage.name()), "before")
            .await;
        let Some((cluster, action)) = self.decide(&reseed).await else { return Turn::Progressed };
        let is_repeated = self.previous.replace(action.clone()).as_ref() == Some(&action);
        let delay = match action {
            NextAction::Wait(why) => why,
            action => {
                let result = match self.needs_trial(&reseed, &action) {
                    true => self.run_trial(&cluster, &reseed).await,
                    false => self.perform(&cluster, &reseed, action).await,
                };
                self.machine.on_result(result.clone());
                if result.is_ok() && !is_repeated {
                    return Turn::Progressed;
                }
                result.err().map(|why| format!("retrying after an error: {why}")).unwrap_or_default()
            }
        };
        self.revision = reseed.revision;
        if interval >= REPORTED_INTERVAL && !delay.is_empty() && delay != reseed.message {
            tracing::info!(reseed = reseed.id, why = delay, "the reseed is waiting");
            self.revision =
                self.commit(ReseedUpdate::Status { message: delay }).await.unwrap_or(self.revision);
        }
        Turn::Waiting
    }

    fn is_due(&self) -> bool {
        self.context.record().is_none_or(|reseed| reseed.revision > self.revision)
    }
}

impl Worker {
    pub(crate) fn new(context: ReseedContext, term: u64) -> Self {
        let driver = Driver::new(&context.node, term, Authorization::Reseed(context.id));
        Self {
            context,
            driver,
            term,
            machine: ReseedMachine::default(),
            previous: None,
            has_passed_trial: false,
            revision: 0,
        }
    }

    /// Reads the servers and returns the next action, or `None` if the readings became outdated meanwhile.
    async fn decide(&mut self, reseed: &Reseed) -> Option<(Cluster, NextAction)> {
        let ReseedContext { node, copier, id } = &self.context;
        let (cluster, scope) = node.read(|state| {
            let missing = || Cluster::new(reseed.cluster.clone(), reseed.donor.identity.flavor);
            (
                state.clusters.get(&reseed.cluster).cloned().unwrap_or_else(missing),
                reseed::read_scope(state, reseed),
            )
        });
        let address = cluster.members.get(&reseed.server).map_or(&reseed.address, |member| &member.address);
        let addresses = (address, Some(&reseed.donor.address));
        let mut readings = readings::read(&*node.ports.servers, copier, &cluster, addresses, scope).await;
        if reseed::needs_tail(&cluster, reseed, &readings) {
            readings::add_tail(copier, &cluster, address, &mut readings).await;
        }
        let now_ms = node.now_ms();
        let action = node.read(|state| {
            let is_current = state.reseeds.get(id).is_some_and(|now| now.revision == reseed.revision)
                && state.clusters.get(&cluster.id).is_none_or(|now| now.epoch == cluster.epoch);
            is_current.then(|| self.machine.next(state, reseed, &readings, now_ms))
        })?;
        Some((cluster, action))
    }

    /// Returns whether the action would begin to take a recipient out of service before the copy tool has checked it.
    fn needs_trial(&self, reseed: &Reseed, action: &NextAction) -> bool {
        !self.has_passed_trial
            && reseed.rewind.is_none()
            && reseed.stage == ReseedStage::LeavingSemiSync
            && matches!(action, NextAction::Run(_) | NextAction::Commit(ReseedUpdate::Isolate))
    }

    /// Lets the copy tool make its checks with the planned donor, and ends the reseed if one fails.
    async fn run_trial(&mut self, cluster: &Cluster, reseed: &Reseed) -> Result<(), String> {
        let recipient =
            cluster.members.get(&reseed.server).ok_or("the server is no longer a member")?.target();
        let obstacle = match cluster.flavor {
            Flavor::MySql => {
                let mut trial = self.context.copier.executor.open_clone_trial(&recipient).await?;
                let obstacle = trial.run(&self.permit(&recipient).await?, &reseed.donor.address).await?;
                trial.finish(&self.permit(&recipient).await?).await?;
                obstacle
            }
            Flavor::MariaDb => {
                self.permit(&recipient).await?;
                attempt::try_command(
                    &self.context,
                    cluster.name().to_owned(),
                    reseed.donor.clone(),
                    recipient,
                )
                .await
            }
        };
        // The operator may have cancelled the trial, which is no failure.
        if let Some(why) =
            obstacle.filter(|_| self.context.record().is_some_and(|now| now.cancelled_by.is_none()))
        {
            let why = format!("a copy from {} would not succeed: {why}", reseed.donor.address);
            return self.commit(ReseedUpdate::End { ending: ReseedEnding::Failed, why }).await.map(drop);
        }
        // The time of the trial does not count towards the stage's limit.
        (self.has_passed_trial, self.machine, self.previous) = (true, ReseedMachine::default(), None);
        Ok(())
    }

    async fn permit(&self, target: &Target) -> Result<Permit, String> {
        self.driver.permit_to_change(target, STEP_TIMEOUT).await.map_err(|error| error.to_string())
    }

    async fn perform(&self, cluster: &Cluster, reseed: &Reseed, action: NextAction) -> Result<(), String> {
        let member = || cluster.members.get(&reseed.server).ok_or("the server is no longer a member");
        match action {
            NextAction::Run(action) => {
                let step = Step::new(member()?.target(), action);
                let end =
                    self.driver.step(step.clone(), STEP_TIMEOUT).await.map_err(|error| error.to_string())?;
                self.finish_step(&step.to_string(), end)
            }
            NextAction::Change(step) => self.run_reseed_step(member()?, step).await,
            NextAction::Commit(update) => {
                let expired = reseed.check_not_expired(self.context.node.ports.host.wall_ms()).err();
                let update = match expired.filter(|_| matches!(update, ReseedUpdate::BeginRewind { .. })) {
                    Some(refusal) => {
                        ReseedUpdate::End { ending: ReseedEnding::Failed, why: refusal.to_string() }
                    }
                    None => update,
                };
                let is_cloning = reseed.stage == ReseedStage::Copying && cluster.flavor == Flavor::MySql;
                let stops_copy = matches!(update, ReseedUpdate::End { .. } | ReseedUpdate::CopyFailed { .. });
                if let (true, Ok(member)) = (is_cloning && stops_copy, member()) {
                    // If the recipient is unreachable, it stays quarantined, and the next attempt stops the CLONE.
                    let _ = self.run_reseed_step(member, ReseedStep::StopClone).await;
                }
                self.commit(update).await.map(drop)
            }
            NextAction::Rebind(identity) => {
                let member = Member { identity, ..member()?.clone() };
                let why = format!("{} has the identity {} after its copy", member.address, member.identity);
                let (cluster, generation) = (cluster.id.clone(), cluster.generation);
                self.driver
                    .commit(Change::UpdateMembers { cluster, generation, members: vec![member], why })
                    .await
            }
            NextAction::Copy { start, executed } => {
                if let Err(refusal) = reseed.check_not_expired(self.context.node.ports.host.wall_ms()) {
                    let end = ReseedUpdate::End { ending: ReseedEnding::Failed, why: refusal.to_string() };
                    return self.commit(end).await.map(drop);
                }
                self.begin_copy(cluster, member()?, start, executed).await
            }
            NextAction::Rewind { give_up } => {
                let update = self.rewind(reseed, &member()?.target(), give_up).await?;
                self.commit(update).await.map(drop)
            }
            NextAction::Wait(_) => Ok(()),
        }
    }

    /// Completes or undoes what the record says, and returns the result.
    async fn rewind(
        &self,
        reseed: &Reseed,
        target: &Target,
        give_up: Option<String>,
    ) -> Result<ReseedUpdate, String> {
        let tail = &reseed.rewind.as_ref().ok_or("it is no rewind")?.tail;
        let mut end = self.run_rewind_step(reseed, target, tail, None).await?;
        if end == RewindEnd::NotBegun && give_up.is_none() {
            end =
                match self.context.copier.tails.clone().undo(target.address.clone(), Tail::clone(tail)).await
                {
                    Ok(undo) => self.run_rewind_step(reseed, target, tail, Some(&undo)).await?,
                    Err(TailError::Inexact(why)) => RewindEnd::Untouched(why.to_string()),
                    Err(unread) => return Err(unread.to_string()),
                };
        }
        tracing::info!(part_of = %Authorization::Reseed(self.context.id), server = %target.address, ?end, "rewind finished");
        Ok(match end {
            RewindEnd::Rewound => ReseedUpdate::Rewound,
            RewindEnd::NotBegun => ReseedUpdate::RewindRefused { why: give_up.unwrap_or_default() },
            RewindEnd::Untouched(why) => ReseedUpdate::RewindRefused { why },
            RewindEnd::Diverged => ReseedUpdate::End {
                ending: ReseedEnding::Failed,
                why: "it has taken a write during the rewind".into(),
            },
        })
    }

    async fn run_rewind_step(
        &self,
        reseed: &Reseed,
        target: &Target,
        tail: &Tail,
        undo: Option<&Undo>,
    ) -> Result<RewindEnd, String> {
        // The start time keeps the mark unique if the group is ever rebuilt.
        let mark = format!("{}-{}", reseed.id, reseed.started_wall_ms);
        let permit =
            self.driver.permit_to_change(target, REWIND_TIMEOUT).await.map_err(|error| error.to_string())?;
        let end =
            self.context.copier.executor.rewind(&permit, target, (&mark, tail, undo), REWIND_TIMEOUT).await;
        end.map_err(|end| end.to_string())
    }

    async fn run_reseed_step(&self, member: &Member, step: ReseedStep) -> Result<(), String> {
        let target = member.target();
        let permit = self.permit(&target).await?;
        let before = self.context.node.read(|state| state.settings_before_clone(&member.server).cloned());
        let executor = &self.context.copier.executor;
        let end = executor.run_restoring_step(&permit, &target, (step, before.as_ref()), STEP_TIMEOUT).await;
        self.finish_step(&format!("{} on {}", step.name(), target.address), end)
    }

    fn finish_step(&self, step: &str, end: StepEnd) -> Result<(), String> {
        tracing::info!(part_of = %Authorization::Reseed(self.context.id), %step, %end, "step finished");
        if end.is_done() { Ok(()) } else { Err(format!("{step}: {end}")) }
    }

    /// Commits an attempt and starts it. If this node fails in between, the attempt times out.
    async fn begin_copy(
        &self,
        cluster: &Cluster,
        member: &Member,
        start: CopyStart,
        executed: GtidSet,
    ) -> Result<(), String> {
        let (context, recipient, donor) = (self.context.clone(), member.target(), start.donor.clone());
        let session = match cluster.flavor {
            Flavor::MySql => Some(context.copier.executor.open_clone(&recipient).await?),
            Flavor::MariaDb => None,
        };
        let token = self.commit(ReseedUpdate::BeginCopy(start)).await?;
        tracing::info!(reseed = context.id, token, donor = %donor.address, recipient = %recipient.address, "starting the copy");
        let node = &self.context.node;
        match session {
            Some(session) => {
                let permit = self.permit(&recipient).await?;
                let clone = async move { session.run(&permit, &donor.address, &executed).await };
                node.start(attempt::run_clone(context, token, clone))
            }
            None => {
                node.start(attempt::run_command(context, token, cluster.name().to_owned(), donor, recipient))
            }
        };
        Ok(())
    }

    /// Commits an update as the leader of this worker's term, and returns its log index.
    async fn commit(&self, update: ReseedUpdate) -> Result<u64, String> {
        let committed =
            self.context.node.group.propose(self.term, self.context.change(update), SYSTEM_USER, None).await;
        let committed = committed.map_err(|error| error.to_string())?;
        match committed.outcome {
            Outcome::Refused(refusal) => Err(refusal.to_string()),
            _ => Ok(committed.index),
        }
    }
}
