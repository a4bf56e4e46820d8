//! The traits through which the node's tasks reach the outside world: the log, the other nodes, the database
//! servers and the process. The daemon implements them with Raft, gRPC, MySQL sessions and the machine's
//! clocks. The simulation has its own implementations and runs the same tasks.
//!
//! No method has a default body, so each implementation states what it does not support.
//!
//! Given the same ports, a task behaves deterministically: it reads no other clock, spawns no task elsewhere,
//! takes ids from [`Host::unique`], and polls its futures in a fixed order.

pub mod copier;
pub mod fleet_thread;
mod heartbeats;
pub mod host;
mod inspector;
pub mod log;
pub mod peers;
pub mod servers;
pub(crate) mod sinks;

use std::{ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration};

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::Instant,
};

use quorate_config::Config;
use quorate_core::{
    analysis::{Verdict, repairable::RepairableProblems},
    plan::{
        sessions::{Listing, Selection},
        watermarks::Watermarks,
    },
    publish::Notification,
    replicated::{Change, Command, Outcome, State},
    step::{Coordinates, Step, StepEnd},
    structure::Target,
};
use quorate_executor::{OpenError, Permit};
use quorate_model::{
    access::Access,
    address::Address,
    binlog_export::{ExportPart, ExportSelection, ExportSummary},
    binlog_transaction::BinlogTransaction,
    errant::Examination,
    facts::ServerFacts,
    gtid::GtidSet,
    lag::LagSource,
    server::{ClusterId, ServerId},
    sinks::Destination,
    upgrade::Release,
};
use quorate_probe::{Priority, ProbeEvent, ProbeHealth, ProbeSettings, ProbeTarget};
use quorate_raft::{Committed, Leadership, Membership, ProposeError, ReadError};
use quorate_session::{self as session, BinlogError, SessionError};
use quorate_web::metrics::Gauge;

/// One node's view of the replicated log and its state machine.
pub trait Log: Send + Sync + 'static {
    /// Returns this node's id.
    fn node_id(&self) -> u64;
    /// Returns the random id of this node's data directory (P9).
    fn incarnation(&self) -> &str;
    /// Calls `reader` once with the applied state. No entry is applied meanwhile, so `reader` must not call
    /// any port.
    fn with_state(&self, reader: &mut dyn FnMut(&State));
    /// Returns a channel with the index of the last applied entry. Only one task may wait on each receiver:
    /// waiters on one `watch` channel wake in no fixed order, so the simulation creates a channel for each
    /// call.
    fn applied(&self) -> watch::Receiver<u64>;
    /// Returns a channel with the current leadership. As with `applied`, only one task may wait on each
    /// receiver.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// Returns the group's nodes and voters.
    fn membership(&self) -> Membership;
    /// Proposes a command if this node is the leader in `term`, and waits until it is committed and applied
    /// locally.
    fn propose(&self, term: u64, command: Command) -> BoxFuture<'_, Result<Committed, ProposeError>>;
    /// Waits until everything committed before the call is applied locally. Each call is confirmed by a
    /// quorum.
    fn read_barrier(&self) -> BoxFuture<'_, Result<u64, ReadError>>;

    /// Returns the current leadership, as far as this node knows.
    fn leadership_now(&self) -> Leadership;

    /// Returns the index of the last applied entry.
    fn applied_now(&self) -> u64;
}

impl dyn Log {
    /// Calls `reader` with the applied state and returns its result.
    pub fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        let (mut reader, mut result) = (Some(reader), None);
        self.with_state(&mut |state| result = reader.take().map(|reader| reader(state)));
        result.expect("`Log::with_state` calls its reader")
    }
}

/// A step of a committed recovery that the leader asks another node to run.
#[derive(Debug, Clone, PartialEq)]
pub struct Delegation {
    /// The recovery's id, which is also the log index of its start.
    pub recovery: u64,
    /// The term of the requesting leader.
    pub term: u64,
    pub step: Step,
    /// The time from receipt within which the step must begin and end.
    pub within: Duration,
}

/// A timestamp on the leader's clock. The leader returns one for each report and the node dates later
/// verdicts by it, so the leader knows a verdict's age even if it was delayed by a broken connection or a
/// frozen process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderTimestamp {
    /// The leader's term, or the [`Host::clock_id`] of a node that was not the leader yet. A timestamp from
    /// another term or process is meaningless.
    pub term: u64,
    /// Milliseconds of the leader's CLOCK_BOOTTIME. Its monotonic clock stops while the machine is suspended,
    /// which would make old verdicts seem fresh.
    pub at_ms: u64,
}

/// The lowest [`Host::clock_id`]. No term is that high.
pub const FIRST_CLOCK_ID: u64 = 1 << 63;

/// A lower bound of the time at which a verdict was reached, on the leader's clock: `stamp` plus `since_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerdictTime {
    /// The latest leader timestamp that the node had received.
    pub stamp: LeaderTimestamp,
    /// Milliseconds of the node's CLOCK_BOOTTIME from receiving the timestamp to reaching the verdict.
    /// Negative if the verdict came first.
    pub since_ms: i64,
}

impl VerdictTime {
    /// Returns the time on the leader's clock, capped at `now`. Returns `None` if the timestamp is from
    /// another term.
    pub fn at_ms(&self, now: LeaderTimestamp) -> Option<u64> {
        let at_ms = self.stamp.at_ms.saturating_add_signed(self.since_ms);
        (self.stamp.term == now.term).then_some(at_ms.min(now.at_ms))
    }
}

/// The verdicts that a node sends to the leader in one message. An empty batch only requests a timestamp.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct VerdictBatch {
    /// The verdicts, each with its time if the sender has a timestamp of the leader.
    pub verdicts: Vec<(Verdict, Option<VerdictTime>)>,
    /// The sender's statement that its healthy verdicts with these sequence numbers still held at that time.
    /// It takes effect after `verdicts`.
    pub renewal: Option<(RangeInclusive<u64>, VerdictTime)>,
}

/// The response to a [`VerdictBatch`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BatchReceipt {
    /// Whether the receiver is the leader and has accepted the verdicts.
    pub is_accepted: bool,
    /// The receiver's time. A node that is not the leader returns it too, so that verdicts can be dated as
    /// soon as that node is elected.
    pub stamp: Option<LeaderTimestamp>,
}

/// Why a request to another node has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No usable response arrived. The node may or may not have acted.
    #[error("{0}")]
    NoAnswer(String),
    /// The node responded with this error.
    #[error("{0}")]
    Failed(String),
}

impl PeerError {
    /// Returns the error of a request that its caller has given up.
    pub fn timed_out() -> Self {
        Self::NoAnswer("the request timed out".to_owned())
    }
}

/// Requests to the other nodes. Callers apply their own timeouts.
pub trait Peers: Send + Sync + 'static {
    /// Sends verdicts to the leader in one message.
    fn report_batch(
        &self,
        node: u64,
        batch: VerdictBatch,
    ) -> BoxFuture<'static, Result<BatchReceipt, PeerError>>;
    /// Asks a node to probe a cluster's primary at once, within the timeout `bound_ms`, and returns its
    /// verdict.
    fn urgent(
        &self,
        node: u64,
        cluster: ClusterId,
        bound_ms: u64,
    ) -> BoxFuture<'static, Result<Verdict, PeerError>>;
    /// Asks a node to run a step.
    fn delegate(&self, node: u64, delegation: Delegation) -> BoxFuture<'static, Result<StepEnd, PeerError>>;
    /// Returns a node's GTID watermarks for a cluster's members (P6).
    fn watermarks(&self, node: u64, cluster: ClusterId) -> BoxFuture<'static, Result<Watermarks, PeerError>>;
    /// Returns the automatically repairable problems that a node sees, other than a failed primary.
    fn repairable_problems(
        &self,
        node: u64,
        cluster: ClusterId,
    ) -> BoxFuture<'static, Result<RepairableProblems, PeerError>>;
    /// Returns the release that a node runs, and whether it holds an upgrade.
    fn release(&self, node: u64) -> BoxFuture<'static, Result<Release, PeerError>>;
    /// Forwards a change to the leader.
    fn submit(
        &self,
        node: u64,
        change: Change,
        by: String,
        request_id: Option<String>,
    ) -> BoxFuture<'static, Result<(u64, Outcome), PeerError>>;
    /// Asks a node to make its proxies hold the clients of a cluster's primary, and returns whether all of
    /// them confirmed.
    fn hold_clients(
        &self,
        node: u64,
        cluster: ClusterId,
        recovery: u64,
        expires_in_ms: u64,
    ) -> BoxFuture<'static, Result<bool, PeerError>>;
}

/// A handle to the prober of one server. Dropping it stops the prober.
pub trait Probe: Send + Sync + 'static {
    /// Probes at once over a new connection. Resolves with the first response or refusal, or with a timeout
    /// after `bound`.
    fn urgent(&self, bound: Duration) -> oneshot::Receiver<ProbeEvent>;
    /// Probes now instead of at the next scheduled time.
    fn reprobe(&self);
    /// Probes now and reads an inventory: the full set of facts, which regular probes read only occasionally.
    fn inventory_now(&self);
    /// Like [`Self::inventory_now`], but does not inspect grants and logins.
    fn inventory_without_inspection(&self);
    /// Inspects grants, logins and the options of channels now.
    fn inspect_now(&self);
    /// Changes the probe intervals and mode.
    fn set(&self, settings: ProbeSettings);
    /// Sets the server's importance when logins, files or CPU time are scarce.
    fn set_priority(&self, priority: Priority);
    /// Discards the probes in progress.
    fn discard(&self);
    /// Replaces the connection, so that the probes use the current account.
    fn log_in_again(&self);
    /// Returns how long ago the server closed this node's idle executor session in order.
    fn hung_up_ago(&self) -> Option<Duration>;
    /// Sets the heartbeat table or query from which lag is measured. `None` stops the measurement.
    fn measure(&mut self, source: Option<&LagSource>);
}

/// Access to the database servers, for probing and for running steps.
pub trait Servers: Send + Sync + 'static {
    /// Starts probing a server and sends the results to `events`.
    fn watch(
        &self,
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> Box<dyn Probe>;
    /// Returns whether the probers keep up, and whether this node lacks files or ports.
    fn probe_health(&self) -> ProbeHealth;
    /// Reads all facts of a server over a new connection.
    fn read(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>>;
    /// Reads a server without an inventory. Unlike all other readings, this one includes the outside channel.
    fn read_all_channels(&self, address: &Address) -> BoxFuture<'_, Result<ServerFacts, session::ReadError>>;
    /// Returns whether this node has the set of credentials `name`.
    fn has_credentials(&self, name: &str) -> bool;
    /// Tests whether a server can be read with that set. Returns `None` if this node lacks it.
    fn read_as<'a>(
        &'a self,
        address: &'a Address,
        name: &'a str,
    ) -> BoxFuture<'a, Option<Result<(), session::ReadError>>>;
    /// Tests the grants and logins that a failover needs on a server, over new connections. Returns `None` if
    /// the implementation cannot test them.
    fn inspect(&self, address: &Address) -> BoxFuture<'_, Result<Option<Arc<Access>>, SessionError>>;
    /// Returns the transactions of `wanted` that are in the server's binlogs. `executed` is the server's executed GTID
    /// set; on MariaDB, only its part before the wanted transactions.
    fn read_transactions(
        &self,
        address: &Address,
        executed: GtidSet,
        wanted: GtidSet,
    ) -> BoxFuture<'_, Result<Vec<BinlogTransaction>, SessionError>>;
    /// Reads from the server's binlogs what the selected transactions change.
    fn examine_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxFuture<'static, Result<Examination, BinlogError>>;
    /// Returns the selected transactions from the server's binlogs, as the parts of a binlog file. The work
    /// happens on the thread that polls the stream.
    fn export_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
    ) -> BoxStream<'static, Result<ExportPart, BinlogError>>;
    /// Saves the selected transactions in a binlog file that only this node's user may read. The file replaces
    /// `path` once it is complete, and is not written if no transaction was found.
    fn save_transactions(
        &self,
        address: &Address,
        selection: ExportSelection,
        path: PathBuf,
    ) -> BoxFuture<'static, Result<ExportSummary, BinlogError>>;
    /// Runs an operator-defined query over a new connection and returns its first row.
    fn query<'a>(
        &'a self,
        address: &'a Address,
        sql: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Option<String>>, SessionError>>;
    /// Returns the end of each of a server's binlogs, oldest first.
    fn list_binlogs<'a>(
        &'a self,
        address: &'a Address,
    ) -> BoxFuture<'a, Result<Vec<Coordinates>, BinlogError>>;
    /// Remembers which GTIDs a MariaDB server holds although its own GTID state may not name them, as after a
    /// restore from a backup.
    fn set_inherited(&self, target: &Target, inherited: GtidSet);
    /// Adds to the result of a MariaDB probe what only other servers show: the inherited GTIDs, and whether a channel is
    /// encrypted. [`Self::read`] and [`Self::run`] do that themselves.
    fn complete(&self, address: &Address, facts: &mut ServerFacts);
    /// Keeps an executor session to the server open from now on, as far as the limit on files allows.
    fn prepare(&self, target: &Target);
    /// Closes the executor session to a server and stops reopening it.
    fn forget(&self, server: &ServerId);
    /// Closes all executor sessions. Called after a long stall of this node or a suspension of its machine.
    fn drop_all(&self);
    /// Closes the executor sessions that are running a step. Called when this node becomes the leader.
    fn drop_busy(&self);
    /// Reports that a primary, or a server that has restarted, has answered a probe.
    fn note_response(&self, server: &ServerId, has_restarted: bool);
    /// Sets the nodes that may have sessions on the servers.
    fn set_nodes(&self, nodes: Vec<u64>);
    /// Opens the executor session to a server if needed, and returns when that session was established.
    fn open(&self, target: &Target, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>>;
    /// Like `open`, but waits only for what this step needs.
    fn open_for(&self, step: &Step, deadline: Duration) -> BoxFuture<'static, Result<Instant, OpenError>>;
    /// Returns the means to copy data between servers, or `None` if the implementation cannot reseed them.
    fn copier(&self) -> Option<Arc<copier::Copier>>;
    /// Returns whether this node refuses every step that would change a server (`--observe-only`).
    fn only_observed(&self) -> bool;
    /// Returns whether this node could resolve the server's host name earlier, and no longer can.
    fn has_stopped_resolving(&self, address: &Address) -> bool;
    /// Runs one step within `deadline`, over a session that `permit` covers.
    fn run(&self, permit: Permit, step: Step, deadline: Duration) -> BoxFuture<'static, StepEnd>;
    /// Lists the sessions of applications on a former primary, and ends the selected ones. `spared` are patterns of
    /// user names. Returns `None` if the implementation has no such sessions.
    fn end_sessions<'a>(
        &'a self,
        on: (&'a Permit, &'a Target),
        which: (&'a [String], &'a Selection),
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Option<Listing>, StepEnd>>;
}

/// The result of a hook that can veto a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HookResult {
    /// The hook succeeded and allows the change.
    Yes,
    /// The hook failed and vetoes the change, with the reason.
    No(String),
    /// The hook could not be run or timed out, with the reason.
    Nothing(String),
}

/// The process in which the node's tasks run: its clocks, timers and task spawning.
///
/// [`Instant`] is read from tokio, whose clock is monotonic and may be virtual.
pub trait Host: Send + Sync + 'static {
    /// Returns this process's monotonic time in milliseconds. It starts at 1,000, so that one second ago is
    /// always representable.
    fn now_ms(&self) -> u64;
    /// Returns CLOCK_BOOTTIME in milliseconds, which keeps running while the machine is suspended (P10).
    fn boottime_ms(&self) -> u64;
    /// Returns Unix time in milliseconds. It may jump, so no timeout or age depends on it.
    fn wall_ms(&self) -> u64;
    /// Returns the configuration in force and the node's own metrics, for a support bundle.
    fn report_sources(&self) -> Option<(Config, Gauge)>;
    /// Returns a number that identifies this process's CLOCK_BOOTTIME to other nodes. It is at least
    /// [`FIRST_CLOCK_ID`], and differs after every restart.
    fn clock_id(&self) -> Option<u64>;
    /// Returns a unique id (a random UUID).
    fn unique(&self) -> String;
    /// Reports the fleet thread's stalls: periods in which the process was not scheduled, or the thread was
    /// too busy to react.
    ///
    /// Returns a channel with the total milliseconds for which the thread has stalled while the monotonic
    /// clock ran. It is updated shortly after each stall. Very short stalls are not counted.
    fn pauses(&self) -> watch::Receiver<u64>;
    /// Returns the length of a stall that has just ended and is not yet included in `pauses`.
    fn pausing_ms(&self) -> u64;
    /// Returns the total milliseconds for which the control thread has stalled, including a stall that has
    /// just ended. Callers subtract two readings, so that a deadline does not count time in which this node
    /// could not act.
    fn stalled_ms(&self) -> u64;
    /// Returns whether the process has run without a stall since `since`. A permit from before a stall is
    /// invalid.
    fn ran_since(&self, since: Instant) -> bool;
    /// Returns a future that completes `duration` after this call, or at once if `duration` is zero.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    /// Runs the command that this node's configuration file defines under the name `program`, as a hook.
    fn ask(&self, program: &str, input: Notification) -> BoxFuture<'static, HookResult>;
    /// Returns whether this node's file defines a command, webhook or store.
    fn defines(&self, destination: &Destination) -> bool;
    /// Returns whether this node is configured to keep the feature level from rising automatically.
    fn holds_upgrade(&self) -> bool;
    /// Wraps `task` before it is spawned. The simulation uses the wrapper to suspend and kill a node's tasks.
    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Spawns `task`, which [`Self::task`] has wrapped, on the fleet thread. A host without such a thread
    /// spawns an ordinary task.
    fn spawn_on_fleet_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()>;
    /// Spawns `task`, which [`Self::task`] has wrapped, on the control thread.
    fn spawn_on_control_thread(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()>;
}

/// All ports of one node.
#[derive(Clone)]
pub struct Ports {
    /// The replicated log.
    pub log: Arc<dyn Log>,
    /// The other nodes.
    pub peers: Arc<dyn Peers>,
    /// The database servers.
    pub servers: Arc<dyn Servers>,
    /// The process.
    pub host: Arc<dyn Host>,
}

impl Ports {
    /// Wraps `work` for spawning; see [`Host::task`].
    pub fn task(&self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        self.host.task(Box::pin(work))
    }

    /// Returns the output of `work`, or `None` if it does not complete within `limit` from this call.
    pub fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let timer = self.host.sleep(limit);
        async move {
            tokio::select! {
                biased;
                output = work => Some(output),
                () = timer => None,
            }
        }
    }

    /// Spawns a task of this node on the caller's thread.
    pub fn start(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        tokio::spawn(self.task(work))
    }

    /// Spawns a task of this node on the fleet thread, which does all work in proportion to the number of
    /// servers. The tasks and sockets that `work` creates belong to that thread too.
    pub fn start_on_fleet_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.host.spawn_on_fleet_thread(self.task(work))
    }

    /// Spawns a task of this node on the control thread, which runs Raft and the recoveries.
    pub fn start_on_control_thread(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.host.spawn_on_control_thread(self.task(work))
    }
}
