//! Proposes changes to the Raft group. This is the only place where commands get their log time, wall time,
//! proposer and term.

mod confirmation;
mod log_clock;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicUsize},
    time::Duration,
};

use tokio::time::Instant;

pub(crate) use self::log_clock::Reading;
use self::{confirmation::Confirmations, log_clock::LogClock};
use crate::base::ports::Ports;
use quorate_core::{
    mutant::{Mutant, is_injected},
    refusal::Refusal,
    replicated::{Change, Command, Outcome},
};
use quorate_raft::{Committed, ProposeError};

/// The user name recorded for changes that Quorate makes automatically.
pub const SYSTEM_USER: &str = quorate_core::replicated::SYSTEM_USER;

/// How long a leader that has just started waits for the other nodes' log times, and how often it looks.
const LOG_TIME_WAIT: Duration = Duration::from_millis(2_500);
const LOG_TIME_POLL: Duration = Duration::from_millis(10);
/// How long a request waits for the first leader to raise the feature level.
const LEVEL_WAIT: Duration = Duration::from_secs(5);

/// This node's interface for proposing changes to the group.
pub struct Group {
    ports: Ports,
    clock: Mutex<LogClock>,
    confirmations: Mutex<Confirmations>,
    /// The number of recoveries on this node that are working towards a writable primary.
    pub(crate) promotions: AtomicUsize,
}

/// Why a submission has no outcome.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubmitError {
    /// No leader is known.
    #[error("no leader is known: the nodes have no quorum, or an election is in progress")]
    NoLeader,
    /// The change was not proposed.
    #[error("{0}")]
    Refused(ProposeError),
    /// The change may or may not have been committed.
    #[error("{0}")]
    Unknown(String),
}

impl From<ProposeError> for SubmitError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NoLeader,
            ProposeError::Unknown { what } => Self::Unknown(what),
            other => Self::Refused(other),
        }
    }
}

impl Group {
    pub fn new(ports: Ports) -> Self {
        Self {
            ports,
            clock: Mutex::default(),
            confirmations: Mutex::default(),
            promotions: AtomicUsize::new(0),
        }
    }

    /// Proposes a change as the leader of `term`. Fails if this node is not that leader.
    pub async fn propose(
        &self,
        term: u64,
        change: Change,
        by: &str,
        request_id: Option<String>,
    ) -> Result<Committed, ProposeError> {
        if !matches!(change, Change::RaiseLevel { .. }) {
            self.await_level().await;
        }
        let refused = self.feature_level_refusal(&change).or_else(|| self.observe_only_refusal(&change));
        if let Some(outcome) = refused {
            return Ok(Committed { index: self.ports.log.applied_now(), term, outcome });
        }
        let command = self.stamp(term, change, by, request_id).await?;
        let began = Instant::now();
        let committed = self.ports.log.propose(term, command).await?;
        self.note_confirmed(term, began);
        Ok(committed)
    }

    /// Gives the leader of a new or an old group a moment to raise the feature level to one at which nodes act.
    pub async fn await_level(&self) {
        let is_operational = || self.ports.log.read(|state| state.is_operational());
        if is_operational() {
            return;
        }
        let mut applied = self.ports.log.applied();
        let raised = async { while !is_operational() && applied.changed().await.is_ok() {} };
        tokio::select! {
            biased;
            () = raised => {}
            () = self.ports.host.sleep(LEVEL_WAIT) => {}
        }
    }

    /// Refuses a change that needs a higher feature level than the group has.
    fn feature_level_refusal(&self, change: &Change) -> Option<Outcome> {
        let (needs, has) = (change.level(), self.ports.log.read(|state| state.feature_level));
        (needs > has).then_some(Outcome::Refused(Refusal::FeatureLevel { needs, has }))
    }

    /// Refuses a change that would modify servers, if this node runs with `--observe-only`.
    fn observe_only_refusal(&self, change: &Change) -> Option<Outcome> {
        let refused = self.ports.servers.only_observed() && change.starts_server_changes();
        refused.then_some(Outcome::Refused(Refusal::OnlyObserves))
    }

    /// Submits a change: proposes it if this node is the leader, and otherwise forwards it to the leader.
    pub async fn submit(
        &self,
        change: Change,
        by: &str,
        request_id: Option<String>,
    ) -> Result<(u64, Outcome), SubmitError> {
        let leadership = self.ports.log.leadership_now();
        if leadership.is_leader {
            let committed = self.propose(leadership.term, change, by, request_id).await?;
            return Ok((committed.index, committed.outcome));
        }
        let leader = leadership.leader.ok_or(SubmitError::NoLeader)?;
        let request_id = request_id.filter(|_| !is_injected(Mutant::RequestIdNotForwarded));
        let response = self.ports.peers.submit(leader, change, by.to_owned(), request_id).await;
        response.map_err(|error| SubmitError::Unknown(error.to_string()))
    }

    /// Starts the log clock of a term, unless it is running. That takes a round trip, so a new leader does it
    /// while it waits for the nodes' verdicts.
    pub(crate) async fn start_log_clock(&self, term: u64) -> Result<(), ProposeError> {
        if self.log_now_ms(term).is_some() {
            return Ok(());
        }
        // The last log time is known only after all entries of earlier terms are applied.
        self.ports.log.read_barrier().await.map_err(|_| ProposeError::NoQuorum)?;
        self.record_last_entry();
        let (voters, began) = (self.voters(), Instant::now());
        while !self.knows_log_time() && began.elapsed() < LOG_TIME_WAIT {
            self.ports.host.sleep(LOG_TIME_POLL).await;
        }
        self.clock().start(term, &voters, self.ports.host.boottime_ms());
        Ok(())
    }

    /// Measures the time since the last entry, for the day that this node leads. Returns when the log stops.
    pub(crate) async fn follow_log(self: Arc<Self>) {
        let mut applied = self.ports.log.applied();
        self.record_last_entry();
        while applied.changed().await.is_ok() {
            self.record_last_entry();
        }
    }

    fn record_last_entry(&self) {
        let entry_ms = self.ports.log.read(|state| state.log_time_ms);
        self.clock().record_entry(entry_ms, self.ports.host.boottime_ms());
    }

    pub(crate) fn log_time_reading(&self) -> Reading {
        self.clock().reading(self.ports.host.boottime_ms())
    }

    /// Records the log time that this node presumes after its start.
    pub(crate) fn presume_log_time(&self, presumed_ms: u64) {
        self.clock().presume(presumed_ms, self.ports.host.boottime_ms());
    }

    pub(crate) fn record_log_time_of(&self, node: u64, reading: Reading) {
        self.clock().record_peer(node, reading, self.ports.host.boottime_ms());
    }

    /// Returns whether this node has heard enough about the log time to lead.
    pub(crate) fn knows_log_time(&self) -> bool {
        let voters = self.voters();
        self.clock().is_informed(&voters)
    }

    fn voters(&self) -> Vec<u64> {
        self.ports.log.read(|state| state.voters.keys().copied().collect())
    }

    fn clock(&self) -> MutexGuard<'_, LogClock> {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds the command for a change by adding the log time, the wall time, the proposer and the term.
    async fn stamp(
        &self,
        term: u64,
        change: Change,
        by: &str,
        request_id: Option<String>,
    ) -> Result<Command, ProposeError> {
        self.start_log_clock(term).await?;
        let wall_ms = self.ports.host.wall_ms();
        let log_now_ms = match is_injected(Mutant::LogTimeFromWallClock) {
            true => Some(wall_ms),
            false => self.log_now_ms(term),
        };
        Ok(Command {
            at_ms: log_now_ms.ok_or(ProposeError::NotLeader { leader: None })?,
            wall_ms,
            node: self.ports.log.node_id(),
            term,
            by: by.to_owned(),
            request_id,
            change,
        })
    }

    /// Returns the current log time as the leader of `term` would stamp it, or `None` before that leader has
    /// started its log clock.
    pub fn log_now_ms(&self, term: u64) -> Option<u64> {
        self.clock().now_ms(term, self.ports.host.boottime_ms())
    }
}
