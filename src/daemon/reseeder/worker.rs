//! The leader's loop for one reseed: reads the servers, asks the state machine, and carries out its action.

use std::time::Duration;

use super::{ReseedContext, attempt, readings};
use crate::{
    core::{
        operation::{
            authorization::Authorization,
            reseed::{self, NextAction, ReseedMachine, ReseedStep},
        },
        replicated::{
            Change, Outcome,
            reseed::{CopyStart, Reseed, ReseedStage, ReseedUpdate},
        },
        step::{Step, StepEnd},
        structure::{Cluster, Member},
    },
    daemon::{driver::Driver, group::SYSTEM_USER, pause_point},
    model::{gtid::GtidSet, server::Flavor},
};

const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// The first interval between two turns that make no progress. It doubles up to the maximum.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval from which on the cause of a delay is recorded for operators.
const REPORTED_INTERVAL: Duration = Duration::from_millis(400);

struct Worker {
    context: ReseedContext,
    driver: Driver,
    term: u64,
}

/// Works on the reseed until it has ended. The caller aborts the task at the end of `term`.
pub(super) async fn run(context: ReseedContext, term: u64) {
    let driver = Driver::new(&context.node, term, Authorization::Reseed(context.id));
    let (worker, node) = (Worker { context: context.clone(), driver, term }, &context.node);
    // Decide nothing before the entries of earlier terms are applied.
    while node.ports.log.read_barrier().await.is_err() {
        node.sleep(POLL_INTERVAL).await;
    }
    let (mut machine, mut interval, mut previous) = (ReseedMachine::default(), POLL_INTERVAL, None);
    while let Some(reseed) = context.record() {
        pause_point::hold(node.node_id(), &format!("reseed_{}", reseed.stage.name()), "before").await;
        let Some((cluster, action)) = worker.decide(&mut machine, &reseed).await else { continue };
        let is_repeated = previous.replace(action.clone()).as_ref() == Some(&action);
        let delay = match action {
            NextAction::Wait(why) => why,
            action => {
                let result = worker.perform(&cluster, &reseed, action).await;
                machine.on_result(result.clone());
                if result.is_ok() && !is_repeated {
                    interval = POLL_INTERVAL;
                    continue;
                }
                result.err().map(|why| format!("retrying after an error: {why}")).unwrap_or_default()
            }
        };
        let mut revision = reseed.revision;
        if interval >= REPORTED_INTERVAL && !delay.is_empty() && delay != reseed.message {
            tracing::info!(reseed = reseed.id, why = delay, "the reseed is waiting");
            revision = worker.commit(ReseedUpdate::Status { message: delay }).await.unwrap_or(revision);
        }
        node.within(interval, context.wait_for(|now| now.revision > revision)).await;
        interval = (interval * 2).min(MAX_POLL_INTERVAL);
    }
}

impl Worker {
    /// Reads the servers and returns the next action, or `None` if the readings became outdated meanwhile.
    async fn decide(&self, machine: &mut ReseedMachine, reseed: &Reseed) -> Option<(Cluster, NextAction)> {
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
        let readings = readings::read(&*node.ports.servers, copier, &cluster, addresses, scope).await;
        let now_ms = node.now_ms();
        let action = node.read(|state| {
            let is_current = state.reseeds.get(id).is_some_and(|now| now.revision == reseed.revision)
                && state.clusters.get(&cluster.id).is_none_or(|now| now.epoch == cluster.epoch);
            is_current.then(|| machine.next(state, reseed, &readings, now_ms))
        })?;
        Some((cluster, action))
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
                self.begin_copy(cluster, member()?, start, executed).await
            }
            NextAction::Wait(_) => Ok(()),
        }
    }

    async fn run_reseed_step(&self, member: &Member, step: ReseedStep) -> Result<(), String> {
        let target = member.target();
        let permit = self.driver.permit_to_change(&target, STEP_TIMEOUT).await.map_err(|e| e.to_string())?;
        let before = self.context.node.read(|state| state.settings_before_clone(&member.server).cloned());
        let executor = &self.context.copier.executor;
        let end = executor.run_restoring_step(&permit, &target, (step, before.as_ref()), STEP_TIMEOUT).await;
        self.finish_step(&format!("{} on {}", step.name(), target.address), end)
    }

    fn finish_step(&self, step: &str, end: StepEnd) -> Result<(), String> {
        tracing::info!(warrant = %Authorization::Reseed(self.context.id), %step, %end, "step finished");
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
                let permit = self
                    .driver
                    .permit_to_change(&recipient, STEP_TIMEOUT)
                    .await
                    .map_err(|e| e.to_string())?;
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
