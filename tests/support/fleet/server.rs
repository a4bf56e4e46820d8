//! One simulated server: its process, settings, sessions and channels. It knows no other server, and leaves
//! network activity to the fleet as an [`Effect`].

use std::{collections::BTreeMap, sync::Arc};

use quorate_model::{
    facts::ServerFacts,
    gtid::GtidSet,
    server::{Flavor, Identity},
};

use super::{
    binlog::Position,
    channel::{Channel, Receiver},
    clone::CloneReport,
    log::{Log, Txn, TxnId},
    semi_sync::SemiSync,
    session::Session,
    spec::{Account, ServerSpec},
    statement::{BackupLock, ConnectResult, ServerOutput, SessionNo, Statement, Ticket, code},
};

/// An action that a server requests from the fleet.
#[derive(Debug)]
pub enum Effect {
    /// Send something to a client.
    Send(ServerOutput),
    /// Process this server again at this time.
    Wake(u64),
    /// The receiver closed this stream.
    CloseReceiver(u64),
    /// The dump thread of this stream was killed.
    CloseDump(u64),
}

/// The server's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Process {
    Down,
    /// Starting up until this time.
    Starting(u64),
    Up,
    /// Shutting down. Clients are rejected, and replicas are served until this time.
    Leaving(u64),
}

/// The switches that keep clients from writing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Switches {
    /// `read_only`.
    pub read_only: bool,
    /// `super_read_only` (MySQL).
    pub super_read_only: bool,
    /// `offline_mode` (MySQL).
    pub offline: bool,
}

/// A dump thread: the source's end of a stream.
#[derive(Debug, Clone)]
pub struct Dump {
    /// The stream.
    pub stream: u64,
    /// Connection id.
    pub id: u64,
    /// When the replica connected.
    pub began_ms: u64,
    /// The replica's host.
    pub host: String,
    /// The replica, as it registered.
    pub replica: Identity,
    /// The address that the replica reports.
    pub reports: quorate_model::address::Address,
    /// Whether the replica connected with semi-sync.
    pub semi_sync: bool,
    /// Number of entries sent.
    pub sent: usize,
    /// When the large transaction that is being sent will be complete.
    pub sending_until_ms: Option<u64>,
    /// Number of entries acknowledged.
    pub acked: usize,
    /// The position up to which the binlogs were sent, if the replica has requested one.
    pub position: Option<Position>,
    /// The replica's GTID set when it connected.
    pub known: GtidSet,
    /// Entries from here on are not in `known`.
    pub known_until: usize,
}

/// A simulated MySQL or MariaDB server.
#[derive(Debug)]
pub struct SimServer {
    pub spec: ServerSpec,
    pub process: Process,
    /// SIGSTOP.
    pub frozen: bool,
    /// The machine is off, so connections are not even refused.
    pub machine_off: bool,
    /// The disk blocks writes without an error.
    pub stalled: bool,
    /// When the process started.
    pub started_ms: u64,
    /// The GTID set at each start of the process, by the binlog file that begins with it.
    pub executed_at_start: BTreeMap<u32, GtidSet>,
    /// The number in the name of the current binlog. Each start begins a new one.
    pub binlog_number: u32,
    pub switches: Switches,
    /// `max_connections`, if it has been set since the start.
    pub changed_max_connections: Option<u32>,
    pub semi: SemiSync,
    /// The server's data.
    pub log: Log,
    pub channels: Vec<Channel>,
    /// Sessions by connection id.
    pub sessions: BTreeMap<u64, Session>,
    /// Dump threads.
    pub dumps: Vec<Dump>,
    /// Connections held by clients outside the simulation, to saturate the server.
    pub external_connections: u32,
    /// A row lock blocks the appliers.
    pub applier_held: bool,
    /// A backup lock held from outside the simulated sessions.
    pub backup: Option<BackupLock>,
    /// The statements that executor sessions completed here, if recording is on.
    pub recorded: Option<Vec<Statement>>,
    /// The transactions that statements of executors have removed from this server.
    pub discarded: Vec<(Statement, Arc<Txn>)>,
    /// The variables in `mysqld-auto.cnf`.
    pub persisted: BTreeMap<String, String>,
    /// The last CLONE onto this server.
    pub clone: Option<CloneReport>,
    /// Whether `rpl_stop_replica_timeout` is at its minimum.
    pub(super) has_short_stop_timeout: bool,
    /// The power has failed since the last start, so the unsynced relay log is lost.
    pub(super) power_failed: bool,
    /// When the power last failed.
    pub power_failed_ms: Option<u64>,
    pub(super) next_id: u64,
    pub(super) effects: Vec<Effect>,
    pub(super) facts: Option<Arc<ServerFacts>>,
    pub(super) facts_stale: bool,
}

impl SimServer {
    /// Creates an empty, freshly started server.
    pub fn new(spec: ServerSpec) -> Self {
        let mut server = Self {
            process: Process::Up,
            frozen: false,
            machine_off: false,
            stalled: false,
            started_ms: 0,
            executed_at_start: [(1, GtidSet::empty(spec.flavor))].into(),
            switches: Switches::default(),
            semi: SemiSync::default(),
            log: Log::new(&spec),
            channels: Vec::new(),
            sessions: BTreeMap::new(),
            dumps: Vec::new(),
            external_connections: 0,
            applier_held: false,
            backup: None,
            recorded: None,
            discarded: Vec::new(),
            persisted: BTreeMap::new(),
            clone: None,
            has_short_stop_timeout: false,
            changed_max_connections: None,
            power_failed: false,
            power_failed_ms: None,
            binlog_number: 1,
            next_id: 10,
            effects: Vec::new(),
            facts: None,
            facts_stale: true,
            spec,
        };
        server.configure();
        server
    }

    pub fn flavor(&self) -> Flavor {
        self.spec.flavor
    }

    /// Returns whether the process is up and not frozen.
    pub fn runs(&self) -> bool {
        matches!(self.process, Process::Up | Process::Leaving(_)) && !self.frozen && !self.machine_off
    }

    /// Resets the settings to those of the configuration file.
    fn configure(&mut self) {
        let config = &self.boot_config();
        self.switches = Switches {
            read_only: config.read_only || config.super_read_only,
            super_read_only: config.super_read_only,
            offline: false,
        };
        self.semi = SemiSync { source: self.boot_source_settings(), ..SemiSync::configured(config) };
        (self.has_short_stop_timeout, self.changed_max_connections) = (false, None);
    }

    /// Returns whether the server has a transaction, in its data or in a relay log.
    pub fn holds(&self, id: TxnId) -> bool {
        self.log.entries().iter().rev().any(|entry| entry.txn.id == id)
            || self.channels.iter().flat_map(|channel| &channel.relay).any(|(_, txn)| txn.id == id)
    }

    /// Returns whether a backup holds this lock.
    pub fn is_locked_for_backup(&self, lock: BackupLock) -> bool {
        self.backup == Some(lock) || self.sessions.values().any(|session| session.backup == Some(lock))
    }

    /// Allocates a new connection id.
    pub(super) fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub fn max_connections(&self) -> u32 {
        self.changed_max_connections.unwrap_or(self.spec.max_connections)
    }

    /// Returns the number of connections that count against `max_connections`.
    pub fn connected(&self) -> u32 {
        self.external_connections + (self.sessions.len() + self.dumps.len()) as u32
    }

    /// Handles a connection attempt.
    pub fn dial(&mut self, no: SessionNo, account: Account, host: &str, now_ms: u64) -> ConnectResult {
        if let Some(failure) = self.login_failure(account) {
            return failure;
        }
        let id = self.id();
        self.sessions.insert(id, Session::new(id, no, account, host, now_ms));
        self.facts_stale = true;
        ConnectResult::Greeted(no)
    }

    /// Returns why a login with this account would fail now, if it would.
    pub fn login_failure(&self, account: Account) -> Option<ConnectResult> {
        match self.process {
            _ if self.machine_off => return Some(ConnectResult::Silent),
            Process::Down | Process::Starting(_) => return Some(ConnectResult::Refused),
            _ if self.frozen => return Some(ConnectResult::Silent),
            Process::Leaving(_) => return Some(ConnectResult::ShuttingDown),
            Process::Up => {}
        }
        if self.login_hangs() {
            return Some(ConnectResult::Silent);
        }
        let room = self.max_connections() + u32::from(account.is_privileged());
        if self.connected() >= room {
            return Some(ConnectResult::TooManyConnections);
        }
        (self.switches.offline && !account.is_privileged()).then_some(ConnectResult::OfflineMode)
    }

    /// Ends the process abruptly. Its sockets are closed unless the machine is off.
    pub fn die(&mut self) {
        if self.process == Process::Down {
            return;
        }
        self.process = Process::Down;
        self.frozen = false;
        self.backup = None;
        let sockets_close = !self.machine_off;
        for session in std::mem::take(&mut self.sessions)
            .into_values()
            .filter(|session| !session.killed && sockets_close)
        {
            self.send_closed(session.no, "the server's process ended: end of stream");
        }
        self.dumps.clear();
        for channel in &mut self.channels {
            channel.receiver = Receiver::Stopped;
            channel.applier_running = false;
            channel.apply_at = None;
            channel.heartbeats = Default::default();
            (channel.incomplete, channel.gives_up_ms) = (None, None);
        }
        self.facts_stale = true;
    }

    /// Starts the process: crash recovery, configuration, replication threads.
    pub fn start(&mut self, now_ms: u64) {
        self.process = Process::Up;
        self.started_ms = now_ms;
        let power_failed = std::mem::take(&mut self.power_failed);
        self.log.recover();
        self.binlog_number += 1;
        self.executed_at_start.insert(self.binlog_number, self.log.executed_as_read());
        self.configure();
        let (flavor, config) = (self.spec.flavor, self.boot_config());
        self.clone.iter_mut().for_each(|report| report.is_restarted = true);
        let applied = self.log.slave_pos().clone();
        for channel in &mut self.channels {
            channel.receiver_error = None;
            channel.applier_error = None;
            match flavor {
                Flavor::MariaDb if channel.positions.is_none() => channel.discard_relay(applied.clone()),
                _ if config.relay_log_recovery || power_failed => {
                    channel.discard_relay(GtidSet::empty(flavor))
                }
                _ => {}
            }
            channel.positions.iter_mut().for_each(|positions| positions.until = None);
            if !config.skip_replica_start {
                channel.receiver = Receiver::Waiting(now_ms);
                channel.applier_running = true;
            }
        }
        self.effects.push(Effect::Wake(now_ms));
        self.facts_stale = true;
    }

    /// Disconnects every client.
    pub fn close_clients(&mut self, why: &str) {
        let ids: Vec<u64> = self.sessions.keys().copied().collect();
        for id in ids {
            if let Some(session) = self.sessions.remove(&id)
                && !session.killed
            {
                self.send_closed(session.no, why);
            }
        }
        self.facts_stale = true;
    }

    pub(super) fn send_closed(&mut self, session: SessionNo, why: &str) {
        self.effects.push(Effect::Send(ServerOutput::Closed { session, why: why.to_owned() }));
    }

    pub(super) fn send_response(
        &mut self,
        session: SessionNo,
        ticket: Ticket,
        answer: super::statement::Answer,
    ) {
        self.effects.push(Effect::Send(ServerOutput::Answered { session, ticket, answer }));
    }

    pub fn channel(&self, name: &str) -> Option<&Channel> {
        self.channels.iter().find(|channel| channel.name.eq_ignore_ascii_case(name))
    }

    pub(super) fn channel_mut(&mut self, name: &str) -> Option<&mut Channel> {
        self.facts_stale = true;
        self.channels.iter_mut().find(|channel| channel.name.eq_ignore_ascii_case(name))
    }

    /// Returns the receiver's error code for a failed login.
    pub(super) fn login_error_code(dialled: &ConnectResult) -> u32 {
        match dialled {
            ConnectResult::TooManyConnections => u32::from(code::TOO_MANY_CONNECTIONS),
            ConnectResult::ShuttingDown => u32::from(code::SHUTTING_DOWN),
            ConnectResult::OfflineMode => u32::from(code::OFFLINE),
            _ => code::CANNOT_CONNECT,
        }
    }
}
