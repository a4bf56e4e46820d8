//! Simulated MySQL and MariaDB servers. They model everything that Quorate can observe or cause, and every
//! way to lose data.
//!
//! The model is pure, synchronous and free of randomness. The caller supplies the time in milliseconds, and
//! the network through [`Net`]. Statements and faults are queued with their time and processed in
//! [`Fleet::advance`].
//!
//! `tests/live/fleet` compares the model with real servers of both flavors. It does not cover what cannot be
//! produced there on demand: a hanging disk, a power failure, one-way partitions, delays between servers,
//! clean shutdowns, delayed and slow appliers, purged binlogs, `relay_log_recovery`, servers without
//! semi-sync plug-ins, `log_bin` off, incomplete transactions, persisted variables, CLONE, rewinds, positions. Simplifications:
//! - *Data.* Rows are numbers in one table: no conflicting updates, no row locks between clients, no failing DDL.
//! - *Large transactions* arrive in two parts. An applier that has the first part changes only transactional tables.
//! - *Channels.* There may be several, but multi-source replication is not tested. No GTID domains other than 0, no
//!   filters, no tags, no group replication. With GTIDs, positions in files are counts.
//! - *Positions.* A server that replicates by position has binlog files, which can be listed but not dumped. A channel has
//!   one relay log, and its position survives a power failure together with the data. Quorate has `SYSTEM_USER` there.
//! - *Parallel appliers.* There is one per channel. It waits neither for acknowledgements of its own server's replicas nor
//!   behind LOCK TABLES or a global read lock; a switch to read-only does not wait for it.
//! - *Power failures* discard the last milliseconds from binlog and engine alike, and all unapplied relay log.
//! - *Semi-sync.* The wait point is each flavour's default. A replica that connected with semi-sync acknowledges every
//!   transaction. Group commit affects only the reported number of waiting commits.
//! - *TCP.* A cut in the opposite direction never blocks data; retransmission doubles from 200 ms to 120 s.
//! - *Logins* are instantaneous; no `max_connect_errors`, TLS, passwords, name resolution, privileges within an account.
//! - *Numbers.* Ages are exact, not rounded to seconds; `Seconds_Behind_Source` is NULL once all is applied and the
//!   receiver is not connected; InnoDB's list of transactions is always fresh, not cached for 100 ms after each read.
//! - *STOP REPLICA* on MySQL takes 2 s after a failed attempt to connect; the real one 1 to 4.5 s.
//! - *Shutdown* lasts as long as the caller specifies; running commits are dropped at once.

pub mod binlog;
pub mod channel;
pub mod clone;
mod execute;
mod facts;
mod faults;
mod listing;
pub mod log;
pub mod net;
mod persisted;
mod pipe;
pub mod position;
mod queries;
mod replica;
pub mod rewind;
mod semi_sync;
pub mod server;
pub mod session;
pub mod spec;
pub mod sql;
pub mod statement;
mod stream;
mod switches;

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use quorate_model::{address::Address, facts::ServerFacts};

pub use self::{
    faults::Kill,
    net::{Net, OpenNet, ServerNo},
    server::{Process, SimServer},
    spec::{Account, ByPosition, Config, SemiSyncSource, ServerSpec},
    statement::{
        Answer, BackupLock, ChangeSource, ConnectResult, Reply, ServerOutput, SessionNo, SqlError, Statement,
        Thread, Ticket,
    },
};

/// Bits of a session's number that hold the connection id.
const CONNECTION_BITS: u32 = 40;

/// All servers and the streams between them.
#[derive(Debug, Default)]
pub struct Fleet {
    servers: Vec<SimServer>,
    streams: Vec<stream::Stream>,
    now_ms: u64,
    /// Scheduled wake-ups. Stale entries are harmless. This is a set because each wake-up schedules the next
    /// ones again, and duplicates would multiply.
    wake_ups: BTreeSet<(u64, Item)>,
    /// Items to process now.
    due: VecDeque<Item>,
    is_due: BTreeSet<Item>,
    /// Whether to recompute on which streams heartbeats get through.
    heartbeats_stale: bool,
    last_stream: u64,
    last_ticket: u64,
    outputs: Vec<ServerOutput>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Server(ServerNo),
    Stream(u64),
    /// A process whose streams are to be ended.
    Ended(ServerNo),
}

impl Fleet {
    /// Creates empty, freshly started servers.
    pub fn new(specs: impl IntoIterator<Item = ServerSpec>) -> Self {
        Self { servers: specs.into_iter().map(SimServer::new).collect(), ..Self::default() }
    }

    pub fn servers(&self) -> &[SimServer] {
        &self.servers
    }

    pub fn server(&self, no: ServerNo) -> &SimServer {
        &self.servers[no.0]
    }

    /// Returns all facts of a server, without a session.
    pub fn read(&mut self, no: ServerNo, now_ms: u64) -> Arc<ServerFacts> {
        self.servers[no.0].read_facts(true, now_ms)
    }

    /// Returns the server at an address.
    pub fn server_at(&self, address: &Address) -> Option<ServerNo> {
        self.servers.iter().position(|server| server.spec.address == *address).map(ServerNo)
    }

    /// Sets a server up as a read-only replica of `source`, with both threads started.
    pub fn follow(&mut self, replica: ServerNo, source: ServerNo, heartbeat_ms: u64, connect_retry_s: u64) {
        let source = &self.servers[source.0];
        let (position, source) = (source.log.binlogs().map(|it| it.start_of(0)), source.spec.address.clone());
        let sets_auto_position = position.is_none();
        let change = ChangeSource { source, heartbeat_ms, connect_retry_s, sets_auto_position, position };
        let now = self.now_ms;
        let server = &mut self.servers[replica.0];
        server.change_source("", &change);
        server.start_replica("", Thread::Both, now);
        server.switches.read_only = true;
        server.switches.super_read_only = server.spec.flavor == quorate_model::server::Flavor::MySql;
        server.facts_stale = true;
        self.due(Item::Server(replica));
    }

    /// Returns when the next event is due.
    pub fn next_ms(&self) -> Option<u64> {
        if self.heartbeats_stale || !self.due.is_empty() {
            return Some(self.now_ms);
        }
        self.wake_ups.first().map(|(at, _)| *at)
    }

    /// Processes all events that are due up to `now_ms`.
    pub fn advance(&mut self, now_ms: u64, net: &mut dyn Net) {
        loop {
            if self.heartbeats_stale {
                self.update_heartbeats(net);
            } else if let Some(item) = self.due.pop_front() {
                self.is_due.remove(&item);
                self.process(item, net);
            } else {
                match self.wake_ups.first().copied() {
                    Some((at, item)) if at <= now_ms => {
                        self.now_ms = self.now_ms.max(at);
                        self.wake_ups.pop_first();
                        self.due(item);
                    }
                    _ => break,
                }
            }
        }
        self.now_ms = self.now_ms.max(now_ms);
    }

    /// Returns what the servers have sent to clients since the last call.
    pub fn take_outputs(&mut self) -> Vec<ServerOutput> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns whether [`Self::take_outputs`] has anything to return.
    pub fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    /// Records that the results of [`Net::path`] may have changed.
    pub fn paths_changed(&mut self, now_ms: u64) {
        self.set_time(now_ms);
        self.heartbeats_stale = true;
    }

    /// Connects to a server and logs in, instantaneously.
    pub fn connect(&mut self, server: ServerNo, host: &str, account: Account, now_ms: u64) -> ConnectResult {
        self.set_time(now_ms);
        let target = &mut self.servers[server.0];
        let no = SessionNo(((server.0 as u64) << CONNECTION_BITS) | (target.next_id + 1));
        target.dial(no, account, host, now_ms)
    }

    /// Delivers statements to a session, which runs them in order until one fails. A frozen server runs them
    /// when it thaws. A closed session never responds.
    pub fn send(&mut self, session: SessionNo, statements: Vec<Statement>, now_ms: u64) -> Ticket {
        self.set_time(now_ms);
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        let (server, id) = split_session_no(session);
        if let Some(session) =
            self.servers[server.0].sessions.get_mut(&id).filter(|session| session.takes_statements())
        {
            session.inbox.push_back((ticket, statements));
            self.due(Item::Server(server));
        }
        ticket
    }

    /// Returns whether the session still accepts statements.
    pub fn accepts_statements(&self, session: SessionNo) -> bool {
        let (server, id) = split_session_no(session);
        self.servers[server.0].sessions.get(&id).is_some_and(session::Session::takes_statements)
    }

    /// Marks the client as disconnected. Statements that it sent earlier are still executed.
    pub fn hang_up(&mut self, session: SessionNo, now_ms: u64) {
        self.set_time(now_ms);
        let (server, id) = split_session_no(session);
        if let Some(session) = self.servers[server.0].sessions.get_mut(&id) {
            session.hung_up = true;
            self.due(Item::Server(server));
        }
    }

    /// Returns whether the session still exists on its server.
    pub fn is_there(&self, session: SessionNo) -> bool {
        let (server, id) = split_session_no(session);
        self.servers[server.0].sessions.contains_key(&id)
    }

    /// Returns a session's connection id.
    pub fn connection_id(session: SessionNo) -> u64 {
        split_session_no(session).1
    }

    /// Returns a session's server.
    pub fn server_of(session: SessionNo) -> ServerNo {
        split_session_no(session).0
    }

    fn process(&mut self, item: Item, net: &mut dyn Net) {
        match item {
            Item::Stream(id) => self.process_stream(id, net),
            Item::Ended(server) => self.end_streams_of(server, net),
            Item::Server(no) => self.process_server(no, net),
        }
    }

    fn process_server(&mut self, no: ServerNo, net: &mut dyn Net) {
        let now = self.now_ms;
        let server = &mut self.servers[no.0];
        match server.process {
            Process::Starting(at) if at <= now && !server.machine_off => {
                server.start(now);
                self.heartbeats_stale = true;
            }
            Process::Starting(at) => return self.wake(at, Item::Server(no)),
            Process::Leaving(at) if at <= now => return self.end_process(no),
            Process::Leaving(at) => self.wake(at, Item::Server(no)),
            _ => {}
        }
        let server = &mut self.servers[no.0];
        server.run_appliers(now);
        server.run_sessions(now);
        self.apply_effects(no, net);
        self.copy_data(no, net);
        self.dial_sources(no, net);
        self.dump_binlog(no, net);
    }

    fn apply_effects(&mut self, no: ServerNo, net: &mut dyn Net) {
        for effect in std::mem::take(&mut self.servers[no.0].effects) {
            match effect {
                server::Effect::Send(happened) => self.outputs.push(happened),
                server::Effect::Wake(at) => self.wake(at, Item::Server(no)),
                server::Effect::CloseReceiver(stream) => self.close_receiver(stream, net),
                server::Effect::CloseDump(stream) => self.close_dump(stream, net),
            }
        }
    }

    /// Advances the time without processing events. The caller has already processed those that were due.
    fn set_time(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
    }

    fn due(&mut self, item: Item) {
        if self.is_due.insert(item) {
            self.due.push_back(item);
        }
    }

    fn wake(&mut self, at_ms: u64, item: Item) {
        match at_ms <= self.now_ms {
            true => self.due(item),
            false => drop(self.wake_ups.insert((at_ms, item))),
        }
    }
}

fn split_session_no(session: SessionNo) -> (ServerNo, u64) {
    (ServerNo((session.0 >> CONNECTION_BITS) as usize), session.0 & ((1 << CONNECTION_BITS) - 1))
}
