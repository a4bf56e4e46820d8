//! The timeline of a run. Its events feed the checkers, are compared between two runs of a seed, and are
//! printed with a violation.

use std::{fmt, sync::Arc};

use quorate_core::{
    replicated::{Change, Command, Outcome, recovery::Decision},
    step::{Step, StepEnd},
};
use quorate_executor::Permit;
use quorate_model::server::ServerId;

use super::{
    fleet::{ServerNo, SessionNo, Statement},
    raft::{Entry, EntryPayload},
    real::Lost,
};

/// The permit under which a node runs a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermitInfo {
    /// The name of the recovery, operation, rejoin task or canary restart.
    pub recovery: String,
    /// Log index of the authorizing entry.
    pub log_index: u64,
    pub term: u64,
}

impl From<&Permit> for PermitInfo {
    fn from(permit: &Permit) -> Self {
        Self { recovery: permit.recovery.clone(), log_index: permit.log_index, term: permit.term }
    }
}

/// An event in a run. Tier B is the mode that runs the real Raft instead of a model.
#[derive(Debug, Clone)]
pub enum Event {
    /// A node's process started.
    NodeStarted(u64),
    /// A node opened its Raft store (tier B).
    NodeOpened(u64),
    NodeKilled(u64),
    /// A node's process was stopped or suspended.
    NodePaused(u64),
    NodeResumed(u64),
    /// A node granted a vote.
    Voted {
        node: u64,
        term: u64,
        for_node: u64,
    },
    /// A proposal was acknowledged as committed (tier B).
    Proposed {
        node: u64,
        /// The log index reported to the proposer.
        index: u64,
        term: u64,
        command: Arc<Command>,
    },
    /// A read barrier was passed (tier B).
    Barrier {
        node: u64,
        /// The highest index that had been acknowledged when the barrier began.
        acknowledged: u64,
        /// The index that the barrier returned.
        index: u64,
        /// The node's applied index.
        applied: u64,
    },
    /// A node's disk lost what was not durable (tier B).
    LostWrites {
        node: u64,
        lost: Lost,
    },
    /// A node became the leader.
    Leads {
        node: u64,
        term: u64,
    },
    /// A leader stepped down because it lost contact with a quorum.
    StepsDown {
        node: u64,
        term: u64,
    },
    /// An entry is committed.
    Committed {
        index: u64,
        entry: Arc<Entry>,
        /// The result of `apply`.
        outcome: Option<Outcome>,
    },
    /// A node's state was compared with the log's.
    Compared {
        node: u64,
        index: u64,
        equal: bool,
    },
    /// A node made a snapshot.
    SnapshotMade {
        node: u64,
        index: u64,
    },
    /// A node's state was replaced by a snapshot.
    SnapshotInstalled {
        node: u64,
        index: u64,
    },
    /// A change of the voters was proposed.
    Membership {
        /// The proposing leader.
        by: u64,
        voters: Vec<u64>,
    },
    /// A node is opening a session for a step.
    Opening {
        node: u64,
        server: ServerId,
    },
    /// A step begins.
    StepBegan {
        /// Executing node.
        node: u64,
        step: Step,
        permit: PermitInfo,
    },
    /// A step ended.
    StepEnded {
        /// Executing node.
        node: u64,
        step: Step,
        permit: PermitInfo,
        end: StepEnd,
    },
    /// Statements of a step were sent.
    Sent {
        node: u64,
        server: ServerNo,
        /// The server's number for the session.
        session: Option<SessionNo>,
        permit: PermitInfo,
        /// Whether the permit was still valid.
        in_time: bool,
        /// The server that the step is meant for.
        target: ServerId,
        /// The step's action.
        action: &'static str,
        statements: Vec<Statement>,
    },
    /// Statements that change a server were sent while a session was opened, or by a reseed.
    SentOutsideStep {
        node: u64,
        server: ServerNo,
        statements: Vec<Statement>,
    },
    /// A client's write was acknowledged.
    Acknowledged {
        client: u32,
        server: ServerNo,
        row: u64,
    },
    /// An operator's request was answered.
    OperatorResponse {
        /// The request id.
        request: String,
        /// Log index, where it took effect.
        index: Option<u64>,
        /// Whether the state machine refused the request.
        refused: bool,
        /// Response time.
        after_ms: u64,
        /// A human-readable description.
        what: String,
    },
    /// A fault was installed.
    Fault {
        /// The fault's number within the run.
        number: usize,
        /// The fault's `Debug` output and duration.
        what: String,
    },
    /// A fault ended.
    FaultOver {
        /// The fault's number within the run.
        number: usize,
        /// Whether it took effect.
        took_effect: bool,
    },
    /// A free-text line in the timeline.
    Message(String),
}

/// All events of a run, with their times.
#[derive(Default)]
pub struct Trace {
    events: Vec<(u64, Event)>,
}

impl Trace {
    pub fn push(&mut self, at: u64, event: Event) {
        self.events.push((at, event));
    }

    /// Returns the last `count` lines.
    pub fn last_lines(&self, count: usize) -> Vec<String> {
        let all: Vec<String> = self.lines().collect();
        all[all.len().saturating_sub(count)..].to_vec()
    }

    /// Returns one line per event.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.events.iter().map(|(at, event)| format!("{:>9.3} s  {event}", *at as f64 / 1_000.0))
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodeStarted(node) => write!(f, "node {node} starts"),
            Self::NodeOpened(node) => write!(f, "node {node} has opened its store"),
            Self::Proposed { node, index, command, .. } => {
                write!(f, "node {node} is told that {} is in the log at {index}", command.change.name())
            }
            Self::Barrier { node, acknowledged, index, .. } => {
                write!(f, "node {node} passes a read barrier at {index} ({acknowledged} were acknowledged)")
            }
            Self::LostWrites { node, lost } => write!(f, "node {node}'s disk lost {lost:?}"),
            Self::NodeKilled(node) => write!(f, "node {node} is killed"),
            Self::NodePaused(node) => write!(f, "node {node} is stopped"),
            Self::NodeResumed(node) => write!(f, "node {node} resumes"),
            Self::Voted { node, term, for_node } => {
                write!(f, "node {node} votes for {for_node} in term {term}")
            }
            Self::Leads { node, term } => write!(f, "node {node} LEADS in term {term}"),
            Self::StepsDown { node, term } => {
                write!(f, "node {node} has lost its quorum and steps down in term {term}")
            }
            Self::Committed { index, entry, outcome } => {
                write!(f, "log {index} (term {}): {}", entry.term, describe_payload(&entry.payload))?;
                match outcome {
                    Some(Outcome::Refused(refusal)) => write!(f, " REFUSED: {refusal}"),
                    _ => Ok(()),
                }
            }
            Self::Compared { node, index, equal } => {
                let relation = if *equal { "equals" } else { "DIFFERS FROM" };
                write!(f, "node {node}'s state {relation} the log's at {index}")
            }
            Self::SnapshotMade { node, index } => write!(f, "node {node} makes a snapshot at {index}"),
            Self::SnapshotInstalled { node, index } => {
                write!(f, "node {node} installs a snapshot at {index}")
            }
            Self::Membership { by, voters } => write!(f, "node {by} proposes the voters {voters:?}"),
            Self::Opening { node, server } => write!(f, "node {node} opens a session to {server}"),
            Self::StepBegan { node, step, permit } => {
                write!(f, "node {node} begins {step} (recovery {}, term {})", permit.recovery, permit.term)
            }
            Self::StepEnded { node, step, end, .. } => write!(f, "node {node} ends {step}: {end}"),
            Self::Sent { node, server, statements, .. }
            | Self::SentOutsideStep { node, server, statements } => {
                write!(f, "node {node} to server {}: {}", server.0, describe_statements(statements))
            }
            Self::Acknowledged { client, server, row } => {
                write!(f, "server {} acknowledges row {row} to client {client}", server.0)
            }
            Self::OperatorResponse { request, index, what, .. } => match index {
                Some(index) => write!(f, "operator ({request}): done at {index}: {what}"),
                None => write!(f, "operator ({request}): {what}"),
            },
            Self::Fault { number, what } => write!(f, "FAULT {number}: {what}"),
            Self::FaultOver { number, took_effect } => {
                write!(f, "fault {number} is over{}", if *took_effect { "" } else { " (it had no effect)" })
            }
            Self::Message(what) => f.write_str(what),
        }
    }
}

fn describe_payload(payload: &EntryPayload) -> String {
    let command = match payload {
        EntryPayload::Blank => return "a new leader's blank entry".into(),
        EntryPayload::Config(config) => {
            return format!("voters {:?}", config.voters.keys().collect::<Vec<_>>());
        }
        EntryPayload::Command(command) => command,
    };
    let details = match &command.change {
        Change::StartRecovery(start) => {
            let verdicts: Vec<String> = start
                .evidence
                .iter()
                .map(|t| format!("node {} {} ({} ms)", t.verdict.node, t.verdict.label(), t.age_ms))
                .collect();
            format!(" {:?} of {} epoch {}: {}", start.kind, start.subject.0, start.epoch, verdicts.join(", "))
        }
        Change::DecidePromotion { recovery, decision } => {
            format!(" recovery {recovery}: {}", describe_decision(decision))
        }
        Change::NextCandidate { recovery, decision, .. } => {
            format!(" recovery {recovery}: {}", describe_decision(decision))
        }
        Change::BeginUndo { recovery, why, .. } | Change::TakeBack { recovery, why } => {
            format!(" recovery {recovery}: {why}")
        }
        Change::RecordIntent { recovery }
        | Change::Publish { recovery }
        | Change::TakeOver { recovery, .. } => {
            format!(" recovery {recovery}")
        }
        Change::FinishRecovery { recovery, ending, reason, .. } => {
            format!(" recovery {recovery}: {ending:?}: {reason}")
        }
        Change::AdvanceRejoinTask { task: order, stage } => format!(" order {order}: {stage:?}"),
        Change::ReportVerdict { verdict } => format!(" node {} reports {}", verdict.node, verdict.label()),
        Change::RecordPrimaryRun { run, .. } => format!(" {run:?}"),
        Change::SetDurability { durability, .. } => format!(" {durability:?}"),
        Change::UpdateReseed { update, .. } => format!(" {update:?}"),
        Change::UpdateDrain { drain, update } => format!(" drain {drain}: {update:?}"),
        Change::RecordDrill { change, .. } => format!(" {change:?}"),
        Change::StartOperation(start) => format!(" {}", start.description),
        Change::UpdateMembers { why, .. } => format!(" {why}"),
        Change::Note { text, .. } | Change::NoteAbout { text, .. } => format!(" {text}"),
        _ => String::new(),
    };
    format!("{} by {} (log time {}){details}", command.change.name(), command.by, command.at_ms)
}

fn describe_statements(statements: &[Statement]) -> String {
    let shown: Vec<String> =
        statements.iter().filter(|s| s.changes_server()).map(|s| format!("{s:?}")).collect();
    if shown.is_empty() { "(reads only)".into() } else { shown.join("; ") }
}

/// Describes a decision: the candidate, the lost transactions, and why each other replica was not chosen.
fn describe_decision(decision: &Decision) -> String {
    let passed = decision.considered.iter().filter(|considered| !considered.chosen);
    let passed: Vec<String> = passed.map(|other| format!("; {}: {}", other.address, other.why)).collect();
    format!("{}, lost {}{}", decision.candidate.address, decision.lost, passed.concat())
}
