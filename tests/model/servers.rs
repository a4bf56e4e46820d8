//! A minimal model of three servers: their transactions, their replication sources, and whether they are
//! writable.

use quorate_core::step::{Action, Step, StepEnd, StepReport};
use quorate_model::server::Flavor;

use crate::samples;

/// The number of servers: P, the initial primary, and its replicas A and B.
pub const SERVERS: usize = 3;

/// A GTID set without gaps: the number of transactions from each originating server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct GtidCounts(pub [u8; SERVERS]);

impl GtidCounts {
    pub fn merge(self, other: Self) -> Self {
        Self(std::array::from_fn(|server| self.0[server].max(other.0[server])))
    }

    pub fn contains(self, other: Self) -> bool {
        self.merge(other) == self
    }
}

/// The state of a server's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ProcessState {
    Up,
    /// The server does not respond, and statements sent to it queue up in its sockets.
    Frozen,
    Dead,
}

/// A compact, hashable form of `StepEnd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepResult {
    /// Success, with the server's index and its state at that time.
    Done(usize, Server),
    Refused(&'static str),
    Unknown(&'static str),
}

impl StepResult {
    pub fn is_done(self) -> bool {
        matches!(self, Self::Done(..))
    }

    /// Converts the result to Quorate's type.
    pub fn to_step_end(self) -> StepEnd {
        match self {
            Self::Done(server, was) => {
                let facts = Some(Box::new(samples::facts(server, &was)));
                StepEnd::Done(StepReport { facts, ..StepReport::default() })
            }
            Self::Refused(why) => StepEnd::Refused { why: why.into() },
            Self::Unknown(why) => StepEnd::Unknown { why: why.into() },
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Server {
    pub flavor: Flavor,
    pub life: ProcessState,
    pub read_only: bool,
    /// The server that this one replicates from.
    pub source: Option<usize>,
    /// Whether the IO thread is running.
    pub receives: bool,
    /// Whether the SQL thread is running.
    pub applies: bool,
    pub executed: GtidCounts,
    /// The transactions received from a source, whether or not they have been applied.
    pub received: GtidCounts,
    /// The number of acknowledgements that a commit waits for, if this server is a semi-sync source.
    pub acks: Option<u32>,
    /// Whether `read_only` survives a restart. If not, the server restarts writable.
    pub persists_read_only: bool,
}

pub type Servers = [Server; SERVERS];

impl Server {
    pub fn up(&self) -> bool {
        self.life == ProcessState::Up
    }

    /// Returns whether clients can write to this server now.
    pub fn writable(&self) -> bool {
        self.up() && !self.read_only
    }

    fn applied(&self) -> bool {
        self.executed.contains(self.received)
    }
}

/// Lets every running IO thread fetch its source's transactions. A replica that had applied everything
/// applies them too, unless its SQL thread is stopped.
pub fn replicate(servers: &mut Servers) {
    for _ in 0..SERVERS {
        for server in 0..SERVERS {
            let Some(source) = servers[server].source.filter(|source| servers[*source].up()) else {
                continue;
            };
            let from = servers[source].executed;
            let to = &mut servers[server];
            if to.up() && to.receives && !to.received.contains(from) {
                let caught_up = to.applied();
                to.received = to.received.merge(from);
                if caught_up && to.applies {
                    to.executed = to.executed.merge(to.received);
                }
            }
        }
    }
}

/// Counts the replicas that would acknowledge a commit on `source`.
pub fn ackers(servers: &Servers, source: usize) -> u32 {
    servers.iter().filter(|s| s.up() && s.receives && s.source == Some(source)).count() as u32
}

/// Commits a client's write, and returns whether it was acknowledged.
pub fn write(servers: &mut Servers, server: usize) -> bool {
    servers[server].executed.0[server] += 1;
    let acknowledged = servers[server].acks.is_none_or(|acks| ackers(servers, server) >= acks);
    replicate(servers);
    acknowledged
}

/// Executes a step on a server, mirroring the idempotent steps in `src/executor/actions`.
pub fn carry_out(servers: &mut Servers, server: usize, step: &Step) -> StepResult {
    servers[server].applies |= starts_applier(&servers[server], step);
    let end = match change(servers, server, &step.action) {
        Ok(()) => StepResult::Done(server, servers[server]),
        Err(end) => end,
    };
    replicate(servers);
    end
}

fn starts_applier(server: &Server, step: &Step) -> bool {
    match step.action {
        Action::Drain { .. } | Action::ApplyRelayLog { .. } | Action::Point { .. } => true,
        // MariaDB would delete the relay log of a replica whose threads are both stopped.
        Action::StopReceiver { .. } => {
            server.flavor == Flavor::MariaDb && !server.applied() && !step.keeps_manual_state
        }
        _ => false,
    }
}

fn change(servers: &mut Servers, server: usize, action: &Action) -> Result<(), StepResult> {
    let waits = servers[server].acks.is_some_and(|acks| ackers(servers, server) < acks);
    let this = &mut servers[server];
    match action {
        Action::StopReceiver { .. } => this.receives = false,
        Action::StartReceiver { .. } if this.source.is_none() => {
            return Err(StepResult::Refused("no channel"));
        }
        Action::StartReceiver { .. } => this.receives = true,
        Action::Fence | Action::MakeReadOnly { .. } => this.read_only = true,
        Action::Unfence { must_hold, .. } if this.read_only && !samples::holds(this.executed, must_hold) => {
            return Err(StepResult::Refused("the server has lost transactions"));
        }
        Action::Unfence { semi_sync_acks, .. } => {
            this.read_only = false;
            this.acks = *semi_sync_acks;
        }
        Action::Drain { until, .. } => {
            this.executed = this.executed.merge(this.received);
            if !samples::holds(this.executed, until) {
                return Err(StepResult::Unknown("still applying"));
            }
        }
        Action::ApplyRelayLog { .. } => this.executed = this.executed.merge(this.received),
        Action::Detach { until, .. } => {
            if !samples::holds(this.executed, until) || !this.applied() {
                return Err(StepResult::Refused("not applied yet"));
            }
            (this.source, this.receives) = (None, false);
        }
        Action::Point { options, wait, .. } => {
            this.read_only = true;
            this.executed = this.executed.merge(this.received);
            this.source = Some(samples::server_at(&options.source));
            this.receives = true;
            let source = this.source.expect("set above");
            if *wait && !servers[source].up() {
                return Err(StepResult::Unknown("pointed, but not connected"));
            }
        }
        Action::EnableSemiSyncSource { acks } => this.acks = Some(*acks),
        Action::DisableSemiSyncSource | Action::RestoreSemiSyncSource { .. } => this.acks = None,
        Action::MakeWritable { must_hold } if !samples::holds(this.executed, must_hold) => {
            return Err(StepResult::Refused("the server lacks required transactions"));
        }
        Action::MakeWritable { .. } => this.read_only = false,
        Action::VerifyWrite { .. } if this.read_only => return Err(StepResult::Refused("read only")),
        Action::VerifyWrite { .. } if waits => {
            return Err(StepResult::Unknown("waits for an acknowledgement"));
        }
        // The row is keyed by the recovery, so writing it again adds no transaction.
        Action::VerifyWrite { .. } => this.executed.0[server] = this.executed.0[server].max(1),
        // The one batch does not read the server first, so the model checks nothing here. The invariants
        // show that the earlier reading is enough.
        Action::Promote { test_row, .. } => {
            (this.source, this.receives, this.read_only) = (None, false, false);
            if test_row.is_some() {
                this.executed.0[server] = this.executed.0[server].max(1);
            }
        }
        Action::RestartReceiver { .. }
        | Action::ReadFacts
        | Action::RestoreDelay { .. }
        | Action::SkipPurged { .. }
        | Action::Mark { .. }
        | Action::EnableEvents { .. }
        | Action::Tend(_)
        | Action::ListBlockers { .. }
        | Action::KillWriters
        | Action::KillPredecessors => {}
        Action::ReadPosition | Action::DrainByPosition { .. } | Action::PointByPosition(_) => {
            unreachable!("the modelled servers use GTIDs")
        }
        other => unreachable!("no recovery of the model runs {other:?}"),
    }
    Ok(())
}

/// Returns whether the action would have a lasting effect if it took effect late.
pub fn has_lasting_effect(action: &Action) -> bool {
    !matches!(
        action,
        Action::ReadFacts
            | Action::ListBlockers { .. }
            | Action::KillWriters
            | Action::KillPredecessors
            | Action::Drain { .. }
            | Action::ApplyRelayLog { .. }
            | Action::VerifyWrite { .. }
    )
}
