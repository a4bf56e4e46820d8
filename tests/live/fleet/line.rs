//! The script language. A script is a list of lines, and it runs unchanged on simulated and on real servers.

use std::fmt;

use quorate_core::step::ServerCommand;
use quorate_model::{facts::Receiver, server::Flavor};

use test_support::fleet::{Account, Statement, Thread};

/// A scenario that runs on both simulated and real servers.
pub struct Script {
    /// A sentence that describes the behaviour under test.
    pub name: &'static str,
    /// The flavors on which the script runs.
    pub flavors: &'static [Flavor],
    /// The number of servers needed. Servers are numbered from 1.
    pub servers: usize,
    /// Builds the script's lines for a flavor.
    pub lines: fn(Flavor) -> Vec<Line>,
}

/// One instruction of a script. A `usize` is a server number, and a `&str` names a client. Everything that a
/// line records is compared between the simulated and the real run.
#[derive(Debug, Clone)]
pub enum Line {
    /// Logs a client in and records the result.
    Login(&'static str, usize, Account),
    /// Sends a batch of statements from a client, without waiting for the response.
    Sends(&'static str, Vec<Statement>),
    /// Waits for the client's response and records it.
    Response(&'static str),
    /// Records whether the client is still waiting for its response.
    NoResponseYet(&'static str),
    /// Drops the client's connection abruptly.
    Disconnects(&'static str),
    /// Runs statements as an operator and records the result.
    RunSql(usize, Vec<Statement>),
    /// Points the first server's default channel at the second server. The flag adds `SOURCE_AUTO_POSITION=1`
    /// on MySQL.
    ChangeSource(usize, usize, bool),
    /// Kills a client's connection (`true`) or only its query (`false`).
    Kills(usize, &'static str, bool),
    /// Applies a fault or a setup action to a server.
    Fault(usize, Fault),
    /// Waits for a condition on a server and records whether it became true.
    Until(usize, Condition),
    /// Records a server's facts.
    RecordFacts(usize),
    /// Records the rows that are visible to readers on a server.
    Rows(usize),
    /// Runs a step on node 1's executor with a timeout in milliseconds, and records its outcome and the
    /// reported facts.
    Step(usize, ScriptAction, u64),
    /// Like `Step`, but records only the outcome, because the facts depend on timing.
    StepOutcome(usize, ScriptAction, u64),
    /// Like `Step`, but runs on node 2's executor.
    OtherStep(usize, ScriptAction, u64),
    /// Replaces node 1's executor and leaves the old one's session open, as after a crash.
    NewExecutor,
}

/// A fault or a setup action on one server.
#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// Restarts the server and waits until it accepts logins.
    Boot,
    /// SIGSTOP.
    Freeze,
    /// SIGCONT.
    Thaw,
    /// Makes the server a replica of the given server.
    Follow(usize),
    /// Writes the given row as an errant transaction, bypassing `read_only`.
    Errant(u64),
    /// Writes the given row without logging it in the binlog.
    Unlogged(u64),
    /// Blocks the applier with a lock on the given row.
    HoldApplier(u64),
    /// Releases the lock that `HoldApplier` took.
    LetApplierGo,
    /// Uses up all of the server's connections.
    Saturate,
    /// Waits for the given number of milliseconds.
    Rest(u64),
}

/// A condition on a server that a script can wait for.
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// The server has applied everything that the given server has executed.
    HasApplied(usize),
    /// The server has received or applied everything that the given server has executed.
    HasReceived(usize),
    /// The receiver is in the given state.
    Receiver(Receiver),
    /// The receiver reports any error.
    ReceiverFailed,
    /// The receiver reports the given error code.
    ReceiverError(u32),
    ApplierStopped,
    /// At least one commit is waiting for a semi-sync acknowledgement.
    CommitsWait,
    /// Exactly this many client statements are running.
    Busy(usize),
    /// Exactly this many semi-sync replicas are connected.
    Ackers(u32),
    ReadOnly,
    /// The receiver has received a heartbeat since it started.
    Heartbeat,
    /// The source side of semi-sync is active (`true`) or inactive (`false`).
    SemiSync(bool),
}

/// An executor action that refers to servers by number instead of by address or GTID set.
#[derive(Debug, Clone)]
pub enum ScriptAction {
    StopReceiver,
    StartReceiver,
    RestartReceiver,
    ReadFacts,
    Fence,
    Unfence(Option<u32>),
    /// Applies the relay log up to the GTID set that was last read from the given server.
    Drain(Option<usize>),
    Detach(Option<usize>),
    /// The fields are the source, the semi-sync replica setting, whether to wait for the connection, and
    /// whether to set MariaDB's `gtid_slave_pos` to the source's executed set.
    Point(usize, Option<bool>, bool, bool),
    EnableSemiSync(u32),
    DisableSemiSync,
    MakeWritable,
    /// Promotes a server that must hold the GTID set that was last read from the given server.
    Promote(Option<usize>),
    MakeReadOnly(u64),
    VerifyWrite(u64),
    ListBlockers(u64),
    KillWriters,
    KillPredecessors,
    Tend(ServerCommand),
    /// `ReadFacts` that expects the identity of another server, and must therefore be refused.
    ReadFactsOf(usize),
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Login(client, server, account) => {
                write!(f, "{client} logs in to server {server} as {}", account.user())
            }
            Self::Sends(client, statements) => write!(f, "{client} sends {statements:?}"),
            Self::Response(client) => write!(f, "{client} hears"),
            Self::NoResponseYet(client) => write!(f, "{client} has heard nothing"),
            Self::Disconnects(client) => write!(f, "{client} hangs up"),
            Self::RunSql(server, statements) => {
                write!(f, "on server {server} an operator says {statements:?}")
            }
            Self::ChangeSource(server, to, _) => write!(f, "server {server} is told to follow server {to}"),
            Self::Kills(server, client, true) => {
                write!(f, "server {server} is told KILL CONNECTION of {client}")
            }
            Self::Kills(server, client, false) => write!(f, "server {server} is told KILL QUERY of {client}"),
            Self::Fault(server, fault) => write!(f, "to server {server} happens {fault:?}"),
            Self::Until(server, fact) => write!(f, "server {server} comes to {fact:?}"),
            Self::RecordFacts(server) => write!(f, "server {server} says"),
            Self::Rows(server) => write!(f, "server {server} has rows"),
            Self::Step(server, action, _) => write!(f, "the executor does {action:?} on server {server}"),
            Self::StepOutcome(server, action, _) => {
                write!(f, "the executor ends {action:?} on server {server}")
            }
            Self::OtherStep(server, action, _) => {
                write!(f, "another node's executor does {action:?} on server {server}")
            }
            Self::NewExecutor => f.write_str("a new executor takes the place of the first"),
        }
    }
}

/// Returns a batch that inserts one row.
pub fn insert(row: u64) -> Vec<Statement> {
    vec![Statement::Insert(row)]
}

/// Returns a batch that stops threads of the default channel.
pub fn stop(thread: Thread) -> Vec<Statement> {
    vec![Statement::Stop(String::new(), thread)]
}

/// Returns a batch that starts threads of the default channel.
pub fn start(thread: Thread) -> Vec<Statement> {
    vec![Statement::Start(String::new(), thread)]
}
