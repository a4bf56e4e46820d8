//! Runs one step as SQL on one server. The executor makes no decisions and keeps no history. A step is *done*
//! (confirmed on the same session), *refused* (nothing was changed) or *unknown* (it may still take effect).
//!
//! Steps use sessions that were opened in advance, because new logins tend to hang exactly when they are
//! needed: a commit that waits for a semi-sync acknowledgement can hold a lock that a login needs. Each
//! session holds a user-level lock (the *session lock*), so that other nodes, or this one after a restart,
//! can find and kill it.

mod actions;
mod admin;
mod batch;
mod binlog;
mod copy;
mod environment;
mod hung_reads;
mod inspect;
mod keepalive;
mod open_transactions;
mod permit;
mod records;
mod rewind;
mod session_cache;
mod session_lock;
mod stall_detector;
mod start_lock;
mod write_blockers;
mod write_probe;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{runtime::Handle, time::Instant};

pub use self::environment::Environment;
pub use self::write_probe::is_releasing_write;
pub use self::{
    actions::applications::{may_log_temporary_tables, replicated_temporary_tables},
    binlog::{
        checkpoints::MarkerPolicyLookup,
        heartbeats::{HeartbeatTableLookup, OwnWrites},
    },
    keepalive::Demand,
};
use self::{
    batch::StepRun,
    environment::{ExecutorContext, System},
    keepalive::{Keepalive, LoginPacers},
    session_cache::SessionCache,
    write_probe::{WriteProbe, WriteProbes},
};
pub use self::{
    copy::{CloneSession, CloneTrial},
    inspect::ChannelConfig,
    permit::Permit,
    session_cache::OpenError,
    stall_detector::StallDetector,
};
use quorate_core::{
    plan::sessions::{Listing, Selection},
    step::{Action, ServerCommand, Step, StepEnd, StepReport},
    structure::Target,
};
use quorate_model::{address::Address, server::ServerId};
use quorate_session::{Account, keyring::Keyring};

/// The configuration of this node's executor.
#[derive(Debug, Clone)]
pub struct ExecutorOptions {
    /// The name of the Raft group.
    pub group: String,
    /// This node's id.
    pub node: u64,
    /// The account that the executor logs in with.
    pub account: Account,
    /// The account that replicas are given when they are pointed at a source.
    pub replication: Account,
    /// The TLS settings of replication channels, and what is known about access to each server.
    pub channels: ChannelConfig,
    /// The ids of all nodes that may have sessions on servers, including this one.
    pub nodes: Vec<u64>,
}

/// Runs steps. Steps on one server run in order, and steps on different servers in parallel.
#[derive(Debug)]
pub struct Executor {
    options: Mutex<Arc<ExecutorContext>>,
    stall_detector: Arc<StallDetector>,
    sessions: Mutex<Sessions>,
    pacers: Arc<LoginPacers>,
    write_probes: WriteProbes,
}

/// The session caches of all servers.
#[derive(Debug, Default)]
struct Sessions {
    by_server: BTreeMap<ServerId, Arc<SessionCache>>,
    by_address: BTreeSet<(Address, ServerId)>,
}

impl Sessions {
    fn remove(&mut self, server: &ServerId) {
        if let Some(cache) = self.by_server.remove(server) {
            self.by_address.remove(&(cache.address().clone(), server.clone()));
            cache.close();
        }
    }

    fn at<'a>(&'a self, address: &'a Address) -> impl Iterator<Item = &'a Arc<SessionCache>> {
        let from_address = self.by_address.range((address.clone(), ServerId(String::new()))..);
        from_address
            .take_while(move |(at, _)| at == address)
            .filter_map(|(_, server)| self.by_server.get(server))
    }
}

/// The `expect` message for this module's mutexes, which are never held across an await or a panic.
const NOT_POISONED: &str = "no code panics while it holds this lock";

impl Executor {
    /// Creates an executor with no open sessions.
    pub fn new(options: ExecutorOptions) -> Self {
        Self::in_environment(options, Arc::new(System(Handle::try_current().ok())))
    }

    pub fn in_environment(options: ExecutorOptions, environment: Arc<dyn Environment>) -> Self {
        Self {
            options: Mutex::new(Arc::new(ExecutorContext::new(options, environment))),
            stall_detector: Arc::default(),
            sessions: Mutex::default(),
            pacers: Arc::default(),
            write_probes: WriteProbes::default(),
        }
    }

    /// Takes each server's accounts and TLS settings from `keyring` instead of the options.
    pub fn with_keyring(self, keyring: Arc<Keyring>) -> Self {
        let options = ExecutorContext { keyring, ..ExecutorContext::clone(&self.options()) };
        Self { options: Mutex::new(Arc::new(options)), ..self }
    }

    /// Returns the stall detector, which the node must keep updated. A stall of this process invalidates all
    /// earlier permits.
    pub fn stall_detector(&self) -> Arc<StallDetector> {
        self.stall_detector.clone()
    }

    /// Opens a session to the server in the background, and keeps it alive by pinging and reconnecting. If
    /// the server's address has changed, the session is replaced.
    pub fn prepare(&self, target: &Target) {
        self.set_demand(target, Demand::Background);
    }

    /// Sets whether a session to the server is kept open between steps.
    pub fn set_demand(&self, target: &Target, demand: Demand) {
        self.session_cache(target).set_demand(demand);
    }

    /// Closes the session to a server and stops reconnecting.
    pub fn forget(&self, server: &ServerId) {
        let (checkpoints, mut sessions) =
            (self.options().checkpoints.clone(), self.sessions.lock().expect(NOT_POISONED));
        if let Some(cache) = sessions.by_server.get(server) {
            checkpoints.forget(cache.address());
        }
        sessions.remove(server);
    }

    /// Drops every session after this node has stalled, because the permits of earlier statements are no
    /// longer valid. Running steps end as *unknown*. The sessions are reopened in the background.
    pub fn drop_all(&self) {
        for cache in self.sessions.lock().expect(NOT_POISONED).by_server.values() {
            cache.disconnect();
        }
    }

    /// Drops the sessions that are running a step, which ends as *unknown*. Called when this node becomes
    /// leader, because permits from an earlier term are not valid. Idle sessions are kept, as they will be
    /// needed soon.
    pub fn drop_busy(&self) {
        for cache in
            self.sessions.lock().expect(NOT_POISONED).by_server.values().filter(|cache| cache.is_busy())
        {
            cache.disconnect();
        }
    }

    /// Notes that a server has answered a probe, which is the best moment to ping its session. After a restart of the
    /// server's host that session is dead, and would leave the next step unanswered.
    pub fn note_response(&self, server: &ServerId, has_restarted: bool) {
        if let Some(cache) = self.sessions.lock().expect(NOT_POISONED).by_server.get(server) {
            cache.note_response(has_restarted);
        }
    }

    /// Sets the ids of the nodes whose sessions may have to be found and killed.
    pub fn set_nodes(&self, nodes: Vec<u64>) {
        let mut options = self.options.lock().expect(NOT_POISONED);
        *options = Arc::new(ExecutorContext { nodes, ..ExecutorContext::clone(&options) });
    }

    /// Opens a session to the server unless there is one, and returns when it was opened. Only a permit that
    /// is confirmed after that time covers the session ([`Permit::confirmed`]).
    pub async fn open(&self, target: &Target, deadline: Duration) -> Result<Instant, OpenError> {
        let until = Instant::now() + deadline;
        self.session_cache(target).ready(&self.options(), &target.identity, true, until).await
    }

    /// Like [`Executor::open`], but a step that ends the wait of commits does not insist on the session lock. Its holder
    /// may be a write of this node that hangs behind those commits and cannot be killed. The step's changes then run only
    /// while that session still holds the lock, by which other nodes see that this one may be at work. Only a
    /// release, which is harmless when late, goes on after that.
    pub async fn open_for(&self, step: &Step, deadline: Duration) -> Result<Instant, OpenError> {
        let (until, target) = (Instant::now() + deadline, &step.target);
        let ends_waits = match step.action {
            Action::Tend(ServerCommand::ReleaseCommits { .. } | ServerCommand::WaitForAcks { acks: 0 }) => {
                true
            }
            // It admits an acker to a full primary.
            Action::SetConnectionLimit { from, to } => to > from,
            _ => false,
        };
        self.session_cache(target).ready(&self.options(), &target.identity, !ends_waits, until).await
    }

    /// Runs one step on the open session, within `deadline`. Before every statement it checks that the permit
    /// is valid and that this process has not stalled since the permit was confirmed. The session must be
    /// older than the permit.
    pub async fn execute(&self, permit: &Permit, step: &Step, deadline: Duration) -> StepEnd {
        let until = Instant::now() + deadline;
        let options = self.options();
        let write = self.write_probes.write_of(step);
        let is_own_write = write.is_some() || matches!(step.action, Action::Tend(ServerCommand::Mark { .. }));
        if is_own_write && let Some(obstacle) = options.write_obstacle(&step.target.address) {
            return StepEnd::Refused { why: format!("a replica might fail to apply it: {obstacle}") };
        }
        if let Some(write) = write {
            let probe = WriteProbe {
                write,
                options: &options,
                target: &step.target,
                permit,
                stall_detector: &self.stall_detector,
                until,
            };
            return self.write_probes.run(probe).await;
        }
        let cache = self.session_cache(&step.target);
        let session = match cache.lend(&options, permit, &self.stall_detector, until).await {
            Ok(session) => session,
            Err(end) => return end,
        };
        let mut run = StepRun::new(session, options, permit, &self.stall_detector, step, until);
        let end = actions::run(&mut run, &step.action).await;
        run.finish(end)
    }

    /// Lists the sessions of applications on a former primary and ends the selected ones, under the rules of a step.
    pub async fn end_sessions(
        &self,
        (permit, target): (&Permit, &Target),
        (spared, selection): (&[String], &Selection),
        deadline: Duration,
    ) -> Result<Listing, StepEnd> {
        let (until, options, cache) = (Instant::now() + deadline, self.options(), self.session_cache(target));
        let session = cache.lend(&options, permit, &self.stall_detector, until).await?;
        let step = Step::new(target.clone(), Action::KillWriters);
        let mut run = StepRun::new(session, options, permit, &self.stall_detector, &step, until);
        let listing = actions::applications::end(&mut run, spared, selection).await;
        run.finish(listing.as_ref().err().cloned().unwrap_or_else(|| StepEnd::Done(StepReport::default())));
        listing
    }

    fn options(&self) -> Arc<ExecutorContext> {
        self.options.lock().expect(NOT_POISONED).clone()
    }

    /// Returns how long ago the server closed the idle session in order, unless another has been opened since.
    pub fn hung_up_ago(&self, server: &ServerId) -> Option<Duration> {
        let cache = self.sessions.lock().expect(NOT_POISONED).by_server.get(server)?.clone();
        cache.hung_up_at.lock().expect(NOT_POISONED).map(|at| at.elapsed())
    }

    fn session_cache(&self, target: &Target) -> Arc<SessionCache> {
        let mut sessions = self.sessions.lock().expect(NOT_POISONED);
        let known = sessions.by_server.get(&target.server);
        if let Some(cache) = known.filter(|cache| *cache.address() == target.address) {
            return cache.clone();
        }
        sessions.remove(&target.server);
        let keepalive = Keepalive::new(self.options(), self.pacers.clone());
        let cache = SessionCache::start(target.address.clone(), keepalive, &*self.options().environment);
        sessions.by_server.insert(target.server.clone(), cache.clone());
        sessions.by_address.insert((target.address.clone(), target.server.clone()));
        cache
    }
}
