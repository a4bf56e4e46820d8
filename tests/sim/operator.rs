//! Simulated operators, who send requests to Quorate while faults are active. Each request has an id, and
//! some are sent twice.

use std::{sync::Arc, time::Duration};

use quorate_core::{
    plan::revoked,
    replicated::{
        Change, Outcome, RecoveryKind,
        command::{AckScope, StartRecovery},
        recovery::Waiver,
        state::FEATURE_LEVEL,
    },
};
use quorate_daemon::{
    actors::Actors,
    lead::leader::{Message, StartError, start},
};
use tokio::{sync::oneshot, time::Instant};

use super::{
    host::Tasks,
    procedures::{self, Procedure},
    topology_changes::{TopologyChange, plan_change},
    trace::Event,
    world::{Sim, World},
};

/// How long an operator waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(12);

/// An operator's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// A switchover to the replica that Quorate chooses.
    Switchover,
    /// A failover without a majority's verdict.
    Force,
    /// All recoveries are acknowledged.
    Acknowledge,
    /// Automatic recoveries off, or on again.
    Recoveries(bool),
    /// Downtime for the primary, in milliseconds. 0 ends it.
    Downtime(u64),
    /// Maintenance for the cluster, in milliseconds. 0 ends it.
    Maintenance(u64),
    /// Replicas are moved.
    Arrange(TopologyChange),
    Procedure(Procedure),
    /// `quorate nodes finish-upgrade`.
    FinishUpgrade,
}

impl World {
    /// Sends an operator's request through a random running node.
    pub fn operate(&mut self, operation: Operation, send_twice: bool) {
        let running: Vec<u64> = self.nodes.keys().copied().filter(|id| self.runs(*id)).collect();
        if running.is_empty() {
            return;
        }
        self.operations += 1;
        let request = format!("request-{}", self.operations);
        for _ in 0..=u32::from(send_twice) {
            let node = *self.rng.pick(&running);
            // The API forwards these to the leader.
            let node = match operation {
                Operation::Switchover | Operation::Force | Operation::Procedure(_) => {
                    self.leader().unwrap_or(node)
                }
                _ => node,
            };
            let Some(process) = self.process(node) else { continue };
            let (tasks, Some(actors)) = (process.tasks.clone(), process.actors.clone()) else { continue };
            let sim = self.handle.clone();
            let request = request.clone();
            self.handle.start(send_request(sim, tasks, actors, operation, request));
        }
    }
}

/// The state machine's response to a request.
enum Answer {
    /// The log index at which the request took effect, and a description.
    Done(Option<u64>, String),
    /// The reason for the refusal.
    Refused(String),
}

async fn send_request(sim: Sim, tasks: Arc<Tasks>, actors: Actors, operation: Operation, request: String) {
    let Some(sent_at) = sim.try_with(|world| world.now) else { return };
    let work = async {
        match operation {
            Operation::Switchover => role_change(&sim, &actors, RecoveryKind::Switchover, &request).await,
            Operation::Force => role_change(&sim, &actors, RecoveryKind::Forced, &request).await,
            _ => change(&sim, &actors, operation, &request).await,
        }
    };
    let answer = tasks.serve(work).await.unwrap_or_else(|| Err("the connection was lost".into()));
    let refused = matches!(answer, Ok(Answer::Refused(_)));
    let (index, description) = match answer {
        Ok(Answer::Done(index, description)) => (index, description),
        Ok(Answer::Refused(description)) => (None, format!("refused: {description}")),
        Err(description) => (None, description),
    };
    sim.try_with(|world| {
        let (description, after_ms) = (format!("{operation:?}: {description}"), world.now - sent_at);
        world.record_event(Event::OperatorResponse { request, index, refused, after_ms, what: description });
    });
}

async fn change(sim: &Sim, actors: &Actors, operation: Operation, request: &str) -> Result<Answer, String> {
    let none = "there is no cluster yet";
    let cluster = sim.try_with(World::cluster_id).flatten().ok_or(none)?;
    let planned = match operation {
        Operation::Arrange(requested) => plan_change(actors, &cluster, requested).await,
        Operation::Procedure(requested) => procedures::plan(actors, &cluster, requested).await,
        _ => Ok(Some(sim.try_with(|world| world.change_of(operation)).flatten().ok_or(none)?)),
    };
    let requested = match planned {
        Err(refusal) => return Ok(Answer::Refused(refusal.to_string())),
        Ok(None) => return Ok(Answer::Done(None, "nothing to do".into())),
        Ok(Some(change)) => change,
    };
    let submitted = actors.context.group.submit(requested, "operator", Some(request.to_owned()));
    let until = Instant::now() + RESPONSE_TIMEOUT;
    let submitted = sim.clock().timeout_at(until, submitted).await.ok_or("no response")?;
    match submitted.map_err(|error| error.to_string())? {
        (_, Outcome::Refused(refusal)) => Ok(Answer::Refused(refusal.to_string())),
        // A repeated request is answered with the first one's outcome.
        (_, Outcome::Done { id, .. }) => Ok(Answer::Done(Some(id), "done".into())),
        (_, Outcome::None) => Ok(Answer::Done(None, "nothing".into())),
    }
}

async fn role_change(
    sim: &Sim,
    actors: &Actors,
    kind: RecoveryKind,
    request: &str,
) -> Result<Answer, String> {
    let evidence = match sim.try_with(World::cluster_id).flatten() {
        Some(cluster) if kind == RecoveryKind::Forced => actors.leader.evidence(&cluster).await,
        _ => Vec::new(),
    };
    let start = actors.context.read(|state| {
        let cluster = state.clusters.values().next()?;
        let waived = match kind {
            RecoveryKind::Forced => vec![Waiver::Verdict, Waiver::Block, Waiver::Loss],
            _ => Vec::new(),
        };
        Some(StartRecovery {
            kind,
            cluster: cluster.id.clone(),
            class: quorate_core::analysis::Class::Primary,
            code: None,
            epoch: cluster.epoch,
            generation: cluster.generation,
            subject: cluster.primary.clone()?,
            revoked: revoked::by_verdicts(cluster, &evidence),
            evidence,
            semi_sync: start::semi_sync(cluster),
            waived,
            to: None,
            shown: None,
            kill_writers: true,
        })
    });
    let start = Box::new(start.ok_or("there is no cluster yet")?);
    let (reply, answer) = oneshot::channel();
    let message = Message::Operator { start, by: "operator".into(), request_id: Some(request.into()), reply };
    actors.leader.send(message).await;
    match sim.clock().timeout_at(Instant::now() + RESPONSE_TIMEOUT, answer).await {
        Some(Ok(Ok(id))) => Ok(Answer::Done(Some(id), format!("recovery {id}"))),
        Some(Ok(Err(StartError::Refused(refusal)))) => Ok(Answer::Refused(refusal.to_string())),
        Some(Ok(Err(error @ StartError::NotCommitted(_)))) => Err(error.to_string()),
        _ => Err("no response: the node is no longer the leader".into()),
    }
}

impl World {
    /// Returns the id of the run's cluster, once it is adopted.
    pub fn cluster_id(&mut self) -> Option<quorate_model::server::ClusterId> {
        self.group.state.clusters.keys().next().cloned()
    }

    fn change_of(&mut self, operation: Operation) -> Option<Change> {
        let cluster = self.group.state.clusters.values().next()?;
        let why = "because".to_owned();
        Some(match operation {
            Operation::Acknowledge => Change::Acknowledge { scope: AckScope::All, comment: why },
            Operation::Recoveries(enabled) => {
                Change::SetRecoveries { cluster: Some(cluster.id.clone()), enabled, why }
            }
            Operation::Downtime(for_ms) => Change::SetDowntime {
                server: cluster.primary.clone()?,
                for_ms: Some(for_ms).filter(|ms| *ms > 0),
                why,
            },
            Operation::Maintenance(for_ms) => Change::SetMaintenance {
                cluster: cluster.id.clone(),
                for_ms: Some(for_ms).filter(|ms| *ms > 0),
                why,
            },
            Operation::FinishUpgrade => match self.seed % 5 {
                3 => self.group.state.raise_level_to(FEATURE_LEVEL),
                _ => self.group.state.raise_level_keeping_failovers(FEATURE_LEVEL),
            },
            Operation::Switchover | Operation::Force | Operation::Arrange(_) | Operation::Procedure(_) => {
                return None;
            }
        })
    }
}
