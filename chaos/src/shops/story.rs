//! The steps of a shop's story, and their text: `lag replica-1; kill primary; at decided: kill candidate`.

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The alias of a shop's cluster.
pub const CLUSTER: &str = "shop";
const POWER_CUT: &str = "power-cut";

/// Actions that follow each other closely. The checks run after each step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Step {
    pub actions: Vec<Action>,
    /// A fault in the middle of the recovery that the last action causes.
    pub second_fault: Option<(Moment, Action)>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A fault of one or several targets at once.
    Fault(Fault, Vec<Target>),
    /// The targets lose power together, and start again in this order.
    PowerCut(Vec<Target>),
    /// The arguments of a `quorate` command. A word that names a [`Target`] stands for its address.
    Command(Vec<String>),
    /// Starts or resumes every server and node that is down.
    Revive,
    /// Reverses the operator's commands that hold something, such as a downtime or a stopped replica.
    Release,
}

/// Something that happens to a server or node without Quorate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// SIGKILL, until `revive`
    Kill,
    /// A clean shutdown, until `revive`
    Shutdown,
    /// SIGKILL, and a start at once
    Restart,
    /// A clean shutdown, and a start after 8 s
    Reboot,
    /// A replica's host is permanently lost, and `forget` removes the replica
    Discard,
    /// SIGSTOP, until `revive`
    Freeze,
    /// SIGSTOP for 3 s
    Pause,
    /// All packets are dropped during the step
    Isolate,
    /// A firewall answers all packets with a reset during the step
    Reject,
    /// Only clients can reach the server during the step
    Partition,
    /// As `partition`, when the first commits to hang are all autocommit statements
    LatePartition,
    /// A replica is cut off from its source during the step
    Lag,
    /// A source drops the connection of a replica, which does not notice
    HalfOpen,
    /// An administrator restarts a replica's IO thread
    Reconnect,
    /// Packets between a node and the servers are dropped during the step
    Blind,
    /// The server's wall clock steps back by 3 s
    StepClock,
    /// An administrator inserts a row on a replica
    Write,
    /// An administrator deletes a row from a replica without logging it
    Drift,
    /// A report holds a table during the step, and the primary alters it
    Report,
    /// A backup holds the global read lock during the step
    Backup,
    /// A replica that does not log what it applies is restarted, and does so from then on
    LogUpdates,
    /// The replica is promoted by hand, and `set-primary` records that
    Promote,
}

/// A server or node, by the role that it has when the action begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Target {
    Primary,
    /// The choice of the running recovery, or else that of `plan`
    Candidate,
    /// The previous primary
    Former,
    /// An intermediate source
    Source,
    /// The first of the servers other than the primary, by number
    #[value(name = "replica-1")]
    Replica1,
    #[value(name = "replica-2")]
    Replica2,
    #[value(name = "replica-3")]
    Replica3,
    /// All servers but the primary
    Replicas,
    /// The leading node
    Leader,
    /// One other node
    Follower,
    /// All nodes but the leader
    Followers,
    /// All nodes
    Nodes,
}

/// The event of a recovery that triggers a second fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Moment {
    Started,
    Decided,
    Intent,
    Published,
}

impl Moment {
    /// Returns the event's `kind` in the audit log.
    pub fn event_kind(self) -> String {
        if self == Moment::Started { "recovery_started".into() } else { name(&self) }
    }
}

impl Target {
    pub fn parse(word: &str) -> Option<Target> {
        Target::from_str(word, false).ok()
    }

    pub fn is_node(self) -> bool {
        matches!(self, Target::Leader | Target::Follower | Target::Followers | Target::Nodes)
    }
}

impl Fault {
    fn applies_to(self, target: Target) -> bool {
        match self {
            Fault::Kill | Fault::Restart | Fault::Isolate => true,
            Fault::Blind => target.is_node(),
            _ => !target.is_node(),
        }
    }
}

/// Returns the word that stands for a value in a shop's file.
pub fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|word| word.get_name().to_owned()).unwrap_or_default()
}

impl Action {
    pub fn parse(text: &str) -> Result<Action> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (verb, targets) = match words[..] {
            [] => bail!("an action is empty"),
            ["revive"] => return Ok(Action::Revive),
            ["release"] => return Ok(Action::Release),
            ["quorate", _, ..] => {
                return Ok(Action::Command(words[1..].iter().map(|&it| it.into()).collect()));
            }
            [verb, ..] => (verb, words[1..].concat()),
        };
        let fault = Fault::from_str(verb, false).ok();
        ensure!(
            fault.is_some() || verb == POWER_CUT,
            "unknown action `{verb}`; see `cargo chaos shops --list`"
        );
        ensure!(!targets.is_empty(), "`{verb}` needs a target, as in `kill primary`");
        let target = |word: &str| {
            let target = Target::parse(word).with_context(|| format!("unknown target `{word}`"))?;
            ensure!(fault.is_none_or(|it| it.applies_to(target)), "`{verb}` does not apply to `{word}`");
            Ok(target)
        };
        let targets = targets.split('+').map(target).collect::<Result<_>>()?;
        Ok(match fault {
            Some(fault) => Action::Fault(fault, targets),
            None => Action::PowerCut(targets),
        })
    }

    /// Returns whether two actions differ at most in which replica they name.
    pub fn resembles(&self, other: &Action) -> bool {
        let outline = |action: &Action| action.to_string().replace(|c: char| c.is_ascii_digit(), "");
        outline(self) == outline(other)
    }

    /// Returns whether the operator explicitly changes a replica's source, role or delay.
    pub fn rearranges(&self) -> bool {
        const VERBS: [&str; 7] = ["move", "swap", "regroup", "pair", "arrange", "reseed", "delay"];
        let Action::Command(words) = self else { return false };
        VERBS.contains(&words[0].as_str()) || words.iter().any(|word| word == "--to")
    }

    /// Returns the action without its targets and options, such as `kill` or `quorate replica`.
    pub fn kind(&self) -> String {
        match self {
            Action::Fault(fault, _) => name(fault),
            Action::PowerCut(_) => POWER_CUT.into(),
            Action::Command(words) => format!("quorate {}", words[0]),
            Action::Revive | Action::Release => self.to_string(),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Fault(_, targets) | Action::PowerCut(targets) => {
                write!(f, "{} {}", self.kind(), targets.iter().map(name).collect::<Vec<_>>().join("+"))
            }
            Action::Command(words) => write!(f, "quorate {}", words.join(" ")),
            Action::Revive => f.write_str("revive"),
            Action::Release => f.write_str("release"),
        }
    }
}

impl Step {
    pub fn of(action: Action) -> Step {
        Step { actions: vec![action], second_fault: None }
    }

    /// Returns the actions, and last the second fault.
    pub fn all_actions(&self) -> impl Iterator<Item = &Action> {
        self.actions.iter().chain(self.second_fault.iter().map(|(_, action)| action))
    }
}

impl TryFrom<String> for Step {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Step> {
        let mut step = Step { actions: Vec::new(), second_fault: None };
        for part in text.split(';').map(str::trim) {
            ensure!(step.second_fault.is_none(), "`at MOMENT: FAULT` must be the last part of a step");
            let Some((moment, fault)) = part.strip_prefix("at ").and_then(|rest| rest.split_once(':')) else {
                step.actions.push(Action::parse(part)?);
                continue;
            };
            ensure!(!step.actions.is_empty(), "`{part}` must follow the action that causes the recovery");
            let known = Moment::from_str(moment.trim(), false).ok();
            let known = known.with_context(|| format!("unknown moment `{moment}`"))?;
            let fault = Action::parse(fault)?;
            ensure!(matches!(fault, Action::Fault(..)), "only a fault may follow `at {moment}:`");
            step.second_fault = Some((known, fault));
        }
        Ok(step)
    }
}

impl From<Step> for String {
    fn from(step: Step) -> String {
        step.to_string()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let second = self.second_fault.iter().map(|(moment, fault)| format!("at {}: {fault}", name(moment)));
        f.write_str(&self.actions.iter().map(Action::to_string).chain(second).collect::<Vec<_>>().join("; "))
    }
}
