//! The replica's side of replication: one channel with its receiver, its relay log and its applier.

use std::{collections::VecDeque, sync::Arc};

use quorate_model::gtid::GtidSet;

use super::{log::Txn, position::Positions, statement::ChangeSource};

/// A replication channel.
#[derive(Debug)]
pub struct Channel {
    /// The channel's name, `""` for the default channel.
    pub name: String,
    /// The source and the connection options.
    pub options: ChangeSource,
    /// Configured delay, milliseconds.
    pub delay_ms: u64,
    /// The source as last seen: `server_uuid` and `server_id`.
    pub source_identity: Option<(Option<String>, u32)>,
    /// The number of the source's binlog at the last connection; `None` before the first to this source.
    pub source_binlog: Option<u32>,
    pub receiver: Receiver,
    /// The receiver's last error.
    pub receiver_error: Option<(u32, String)>,
    /// Whether the applier runs.
    pub applier_running: bool,
    /// The applier's last error.
    pub applier_error: Option<(u32, String)>,
    /// Transactions received but not applied, each with its arrival time.
    pub relay: VecDeque<(u64, Arc<Txn>)>,
    /// MySQL: `Retrieved_Gtid_Set`. MariaDB: `Gtid_IO_Pos`.
    pub received: GtidSet,
    /// When the transaction at the head of the relay log will have been applied.
    pub apply_at: Option<u64>,
    /// Read position, counted in entries of the source's binlog.
    pub read: usize,
    /// Present if the channel replicates by binlog file and position.
    pub positions: Option<Positions>,
    /// The GTID of a transaction of which the relay log has only the first part.
    pub incomplete: Option<GtidSet>,
    /// When an applier that was told to stop gives up waiting for the rest of that transaction (MySQL).
    pub gives_up_ms: Option<u64>,
    /// Whether semi-sync was enabled when the receiver connected.
    pub semi_sync: bool,
    /// Heartbeat state of the stream.
    pub heartbeats: Heartbeats,
}

/// The receiver thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receiver {
    /// Not running.
    Stopped,
    /// Waiting to connect at this time.
    Waiting(u64),
    /// Connecting, with the stream number and the deadline.
    Dialling(u64, u64),
    /// Connected over this stream.
    Running(u64),
}

impl Receiver {
    /// Returns the stream number, if connecting or connected.
    pub fn stream(self) -> Option<u64> {
        match self {
            Self::Dialling(stream, _) | Self::Running(stream) => Some(stream),
            _ => None,
        }
    }
}

/// The heartbeats of a stream, computed on demand rather than scheduled. While `on` is set, one arrives every
/// period after the last event.
#[derive(Debug, Clone, Default)]
pub struct Heartbeats {
    /// Whether heartbeats currently get through.
    pub on: bool,
    /// Period, milliseconds.
    pub period_ms: u64,
    /// When the next heartbeat arrives.
    pub next_ms: u64,
    /// Heartbeats received since the receiver started.
    pub count: u64,
    /// When the last one came.
    pub last_ms: Option<u64>,
    /// When the last event or heartbeat arrived.
    pub last_received_ms: u64,
}

impl Heartbeats {
    /// Records a new connection.
    pub fn connected(&mut self, now_ms: u64, period_ms: u64) {
        self.period_ms = period_ms;
        self.on_event(now_ms);
    }

    /// Records an event, which restarts the source's heartbeat timer.
    pub fn on_event(&mut self, now_ms: u64) {
        self.settle(now_ms);
        self.last_received_ms = now_ms;
        self.next_ms = now_ms + self.period_ms;
    }

    /// Records a heartbeat.
    pub fn beat(&mut self, now_ms: u64) {
        self.on_event(now_ms);
        self.count += 1;
        self.last_ms = Some(now_ms);
    }

    /// Counts the heartbeats until now.
    pub fn settle(&mut self, now_ms: u64) {
        if !self.on || self.period_ms == 0 || now_ms < self.next_ms {
            return;
        }
        let beats = 1 + (now_ms - self.next_ms) / self.period_ms;
        self.count += beats;
        let last = self.next_ms + (beats - 1) * self.period_ms;
        self.last_ms = Some(last);
        self.last_received_ms = last;
        self.next_ms = last + self.period_ms;
    }
}

impl Channel {
    /// Creates a stopped channel, as `CHANGE REPLICATION SOURCE` does.
    pub fn new(name: &str, options: ChangeSource, empty_set: GtidSet) -> Self {
        Self {
            name: name.to_owned(),
            positions: options.position.map(Positions::new),
            options,
            delay_ms: 0,
            source_identity: None,
            source_binlog: None,
            receiver: Receiver::Stopped,
            receiver_error: None,
            applier_running: false,
            applier_error: None,
            relay: VecDeque::new(),
            received: empty_set,
            apply_at: None,
            read: 0,
            incomplete: None,
            gives_up_ms: None,
            semi_sync: false,
            heartbeats: Heartbeats::default(),
        }
    }

    /// Returns whether both threads are stopped.
    pub fn is_stopped(&self) -> bool {
        self.receiver == Receiver::Stopped && !self.applier_running
    }

    /// Returns whether the applier has begun the incomplete transaction.
    pub fn is_inside_incomplete(&self) -> bool {
        self.applier_running && self.relay.is_empty() && self.incomplete.is_some()
    }

    /// Throws the relay log away: what was received and not applied is gone from this server.
    pub fn discard_relay(&mut self, received: GtidSet) {
        self.read -= self.relay.len();
        self.relay.clear();
        self.apply_at = None;
        self.received = received;
        self.incomplete = None;
        self.positions.iter_mut().for_each(Positions::discard_relay_log);
    }
}
