//! Probes one server on a schedule and reports each result as an event. This module makes no judgment: the
//! consumer of the events uses their timestamps to measure how long a server has been silent.
//!
//! Each server has its own task and one persistent connection, so a dead server cannot starve the probes of
//! others. A probe is one round trip on that connection. If the connection closes, that is reported at once,
//! even between probes. The probers of one node share a `ProbeLoad`, which paces their logins and slows
//! the probes of replicas when the node cannot keep up.

mod attempt;
mod connections;
mod event;
mod health;
mod hung;
mod load;
mod prober;
mod sampler;
mod schedule;
mod server_run;
mod urgent;

use std::{sync::Arc, time::Duration};

use tokio::sync::{mpsc, oneshot};

pub use self::event::{Mode, Outcome, Priority, ProbeEvent, ProbeSettings, ProbeTarget, Silence};
pub use self::health::{Exhaustion, ProbeHealth};
pub use self::load::ProbeLoad;
pub use self::sampler::CommitSampler;
pub use self::schedule::ProbeSchedule;
use quorate_model::address::Address;
use quorate_session::{
    Account, FactsReader, Purpose, ReadError, Reading, Session, SessionOptions, keyring::Keyring,
};

/// A request to a prober.
#[derive(Debug)]
enum Command {
    Urgent { timeout: Duration, reply: oneshot::Sender<ProbeEvent> },
    Reprobe,
    Inventory,
    Settings(ProbeSettings),
    Priority(Priority),
    Discard,
    LogInAgain,
}

/// The handle of a prober. Dropping it stops the prober and closes its connection.
#[derive(Debug)]
pub struct ProbeHandle {
    commands: mpsc::Sender<Command>,
}

/// The capacity of a prober's command queue. The prober takes one command per iteration of its loop.
const COMMANDS_MAX: usize = 64;

impl ProbeHandle {
    /// Probes at once, over both a new connection and the persistent one. Resolves with the first response or
    /// refusal, or after `timeout` with what was seen until then ([`Outcome::Silent`] if nothing). Every
    /// event also goes to the prober's event channel.
    pub fn urgent(&self, timeout: Duration) -> oneshot::Receiver<ProbeEvent> {
        let (reply, receiver) = oneshot::channel();
        self.send(Command::Urgent { timeout, reply });
        receiver
    }

    /// Probes now, without waiting for the next interval.
    pub fn reprobe(&self) {
        self.send(Command::Reprobe);
    }

    /// Reads a full inventory now.
    pub fn inventory_now(&self) {
        self.send(Command::Inventory);
    }

    /// Changes the intervals and the mode.
    pub fn set(&self, settings: ProbeSettings) {
        self.send(Command::Settings(settings));
    }

    /// Sets the server's importance when logins, files or CPU time are scarce. Returns whether the prober had
    /// room for the request.
    pub fn set_priority(&self, priority: Priority) -> bool {
        self.commands.try_send(Command::Priority(priority)).is_ok()
    }

    /// Discards the running attempts and starts again. Use this after the node has stalled, which makes their
    /// timings meaningless.
    pub fn discard(&self) {
        self.send(Command::Discard);
    }

    /// Replaces the connection, so that the probes use the current account.
    pub fn log_in_again(&self) {
        self.send(Command::LogInAgain);
    }

    /// Sends a command. It is dropped if the queue is full, because the prober then already has plenty of
    /// immediate work.
    fn send(&self, command: Command) {
        let _ = self.commands.try_send(command);
    }
}

/// Starts probing a server. The prober waits while `events` is full, and stops when `events` is closed.
pub fn spawn(
    target: ProbeTarget,
    account: Arc<Account>,
    node: u64,
    settings: ProbeSettings,
    events: mpsc::Sender<ProbeEvent>,
) -> ProbeHandle {
    spawn_sharing(
        Arc::default(),
        target,
        Keyring::for_reading(Account::clone(&account)),
        node,
        settings,
        events,
    )
}

/// Starts a prober that shares `load` with the node's other probers.
pub fn spawn_sharing(
    load: Arc<ProbeLoad>,
    target: ProbeTarget,
    keyring: Arc<Keyring>,
    node: u64,
    settings: ProbeSettings,
    events: mpsc::Sender<ProbeEvent>,
) -> ProbeHandle {
    let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
    let prober = Box::new(prober::Prober::new(target, keyring, node, load, settings, events, receiver));
    tokio::spawn(prober.run());
    ProbeHandle { commands }
}

/// Reads a server's facts over a one-off connection, for discovery.
pub async fn read_once(
    address: &Address,
    account: &Account,
    node: u64,
    inventory: bool,
    timeout: Duration,
) -> Result<Reading, ReadError> {
    let began = tokio::time::Instant::now();
    let options = SessionOptions { login_within: timeout, ..SessionOptions::new(Purpose::Probe, node) };
    let mut session = Session::open(address, account, &options).await?;
    let mut reader = FactsReader::new(&account.user);
    let remaining = timeout.saturating_sub(began.elapsed());
    let reading = reader.read(&mut session, inventory, remaining).await;
    session.close().await;
    reading
}
