//! Replication streams: how transactions, acknowledgements and heartbeats travel between two servers.

mod heartbeats;

use std::sync::Arc;

use quorate_model::{
    address::Address,
    gtid::GtidSet,
    server::{Flavor, Identity},
};

use super::{
    Fleet, Item,
    binlog::Position,
    channel::{Heartbeats, Receiver},
    log::Txn,
    net::{Net, ServerNo},
    pipe::Pipe,
    server::{Dump, Process, SimServer},
    spec::Account,
    statement::code,
};

/// A TCP connection from a replica to its source.
#[derive(Debug)]
pub struct Stream {
    pub id: u64,
    pub source: ServerNo,
    pub replica: ServerNo,
    up: Pipe<Up>,
    down: Pipe<Down>,
    dump_open: bool,
    receiver_open: bool,
}

/// A message from the replica to the source.
#[derive(Debug)]
enum Up {
    Hello(Box<Hello>),
    /// All entries before this one are in the relay log.
    Ack(usize),
    Fin,
}

#[derive(Debug)]
struct Hello {
    identity: Identity,
    reports: Address,
    semi_sync: bool,
    known: GtidSet,
    /// The position that a replica without GTIDs requests.
    position: Option<Position>,
}

/// A message from the source to the replica.
#[derive(Debug)]
enum Down {
    Accepted {
        uuid: Option<String>,
        server_id: u32,
        binlog_number: u32,
        semi_sync: bool,
    },
    /// The connection or the login was refused, with this error.
    TurnedAway(u32, String),
    /// An error that stops the receiver.
    Fatal(u32, String),
    /// An entry of the source's binlog, with its index, and its end if the replica has requested a position.
    Event(usize, Arc<Txn>, Option<Position>),
    /// The first part of a large transaction.
    Part(Arc<Txn>),
    /// The source has gone on to another binlog.
    Rotate(Position),
    Heartbeat,
    Fin,
}

impl Stream {
    /// Returns whether this is an open stream of `source` on which the replica's packets have been blocked
    /// since `since_ms`.
    pub(super) fn was_ack_delayed(&self, source: ServerNo, since_ms: u64) -> bool {
        self.source == source && self.dump_open && self.up.was_held_up(since_ms)
    }
}

impl Fleet {
    fn stream_mut(&mut self, id: u64) -> Option<&mut Stream> {
        self.streams.iter_mut().find(|stream| stream.id == id)
    }

    /// Starts the receivers that are due.
    pub(super) fn dial_sources(&mut self, replica: ServerNo, net: &mut dyn Net) {
        let now = self.now_ms;
        if !self.servers[replica.0].runs() || self.servers[replica.0].process != Process::Up {
            return;
        }
        for at in 0..self.servers[replica.0].channels.len() {
            match self.servers[replica.0].channels[at].receiver {
                Receiver::Waiting(when) if when <= now => self.dial_source(replica, at, net),
                Receiver::Waiting(when) => self.wake(when, Item::Server(replica)),
                _ => {}
            }
        }
    }

    fn dial_source(&mut self, replica: ServerNo, at: usize, net: &mut dyn Net) {
        let now = self.now_ms;
        let server = &mut self.servers[replica.0];
        let flavor = server.flavor();
        let position = server.channels[at].positions.as_ref().map(|positions| positions.read);
        let known = match flavor {
            _ if position.is_some() => GtidSet::empty(flavor),
            Flavor::MySql => {
                let mut all = server.log.executed().clone();
                all.merge(&server.channels[at].received);
                all
            }
            Flavor::MariaDb => server.channels[at].received.clone(),
        };
        let semi_sync = server.spec.has_semi_sync() && server.semi.replica_enabled;
        let hello = Hello {
            identity: server.spec.identity(),
            reports: server.spec.address.clone(),
            semi_sync,
            known,
            position,
        };
        let deadline = now + server.spec.net_timeout_ms;
        let channel = &mut server.channels[at];
        let (source, retry_ms) = (channel.options.source.clone(), channel.options.connect_retry_s * 1000);
        server.facts_stale = true;
        let Some(source) = self.server_at(&source) else {
            self.receiver_fails(replica, at, code::CANNOT_CONNECT, "Unknown host", now + retry_ms);
            return;
        };
        self.last_stream += 1;
        let id = self.last_stream;
        self.servers[replica.0].channels[at].receiver = Receiver::Dialling(id, deadline);
        let mut stream = Stream {
            id,
            source,
            replica,
            up: Pipe::default(),
            down: Pipe::default(),
            dump_open: false,
            receiver_open: true,
        };
        let poll_at = stream.up.push(Up::Hello(Box::new(hello)), now, net.path(replica, source));
        self.streams.push(stream);
        self.wake(poll_at, Item::Stream(id));
        self.wake(deadline, Item::Stream(id));
    }

    fn receiver_fails(&mut self, replica: ServerNo, at: usize, code: u32, why: &str, retry_at_ms: u64) {
        self.receiver_waits(replica, at, retry_at_ms);
        let error = Some((code, format!("Error connecting to source: {why}")));
        self.servers[replica.0].channels[at].receiver_error = error;
    }

    /// Schedules a reconnect. A lost connection sets no error; only a failed connection attempt does.
    fn receiver_waits(&mut self, replica: ServerNo, at: usize, retry_at_ms: u64) {
        let server = &mut self.servers[replica.0];
        let channel = &mut server.channels[at];
        channel.heartbeats.settle(self.now_ms);
        channel.heartbeats.on = false;
        channel.receiver = Receiver::Waiting(retry_at_ms);
        server.semi.replica_on = false;
        server.facts_stale = true;
        self.wake(retry_at_ms, Item::Server(replica));
    }

    /// Processes everything that is due on one stream.
    pub(super) fn process_stream(&mut self, id: u64, net: &mut dyn Net) {
        let now = self.now_ms;
        let Some(stream) = self.stream_mut(id) else { return };
        let (source, replica) = (stream.source, stream.replica);
        let poll_times = [
            stream.up.retry(now, || net.path(replica, source)),
            stream.down.retry(now, || net.path(source, replica)),
        ];
        for poll_at in poll_times.into_iter().flatten() {
            self.wake(poll_at, Item::Stream(id));
        }
        self.deliver_up(id, net);
        self.deliver_down(id, net);
        self.beat(id, net);
        self.check_net_timeout(id, net);
        self.streams.retain(|stream| {
            stream.id != id || stream.dump_open || stream.receiver_open || !stream.up.is_empty()
        });
    }

    fn deliver_up(&mut self, id: u64, net: &mut dyn Net) {
        loop {
            let now = self.now_ms;
            let Some(at) = self.streams.iter().position(|stream| stream.id == id) else { return };
            let source = self.streams[at].source;
            let host = &self.servers[source.0];
            // The kernel buffers packets for a frozen process.
            if host.frozen && !host.machine_off {
                return;
            }
            let Some(message) = self.streams[at].up.next(now) else { return };
            if host.machine_off {
                continue;
            }
            match message {
                Up::Hello(hello) => self.answer_hello(id, *hello, net),
                Up::Ack(until) => {
                    self.servers[source.0].acknowledged(id, until);
                    self.due(Item::Server(source));
                }
                Up::Fin => self.end_dump(id),
            }
        }
    }

    fn answer_hello(&mut self, id: u64, hello: Hello, net: &mut dyn Net) {
        let Some((source, replica)) = self.stream_mut(id).map(|stream| (stream.source, stream.replica))
        else {
            return;
        };
        if let Some(failure) = self.servers[source.0].login_failure(Account::Replication) {
            let code = SimServer::login_error_code(&failure);
            // A hanging login is never answered.
            if failure != super::statement::ConnectResult::Silent {
                self.send_down(id, Down::TurnedAway(code, format!("{failure:?}")), net);
            }
            return;
        }
        let flavor = self.servers[source.0].flavor();
        let log = &self.servers[source.0].log;
        let begins = hello.position.map_or_else(|| log.start_of(&hello.known), |at| log.start_at(at));
        let begins = match begins {
            _ if hello.identity.server_id == self.servers[source.0].spec.server_id => {
                Err((equal_ids(flavor), "source and replica have equal server ids".to_owned()))
            }
            _ if !self.servers[source.0].spec.log_bin => {
                Err((fatal(flavor), "Binary log is not open".to_owned()))
            }
            Err(why) => Err((fatal(flavor), why)),
            Ok(from) => Ok(from),
        };
        let from = match begins {
            Ok(from) => from,
            Err((code, why)) => return self.send_down(id, Down::Fatal(code, why), net),
        };
        let host = self.servers[replica.0].spec.address.host.clone();
        self.end_zombies(source, &hello.identity);
        let server = &mut self.servers[source.0];
        let accepted = Down::Accepted {
            uuid: server.spec.uuid.clone(),
            server_id: server.spec.server_id,
            binlog_number: server.binlog_number,
            semi_sync: server.spec.has_semi_sync(),
        };
        let until = server.log.entries().len();
        let number = server.id();
        server.facts_stale = true;
        server.dumps.push(Dump {
            stream: id,
            id: number,
            began_ms: self.now_ms,
            host,
            replica: hello.identity,
            reports: hello.reports,
            semi_sync: hello.semi_sync,
            sent: from,
            sending_until_ms: None,
            // The replica already has all earlier entries.
            acked: from,
            position: hello.position,
            known: hello.known,
            known_until: until,
        });
        if let Some(stream) = self.stream_mut(id) {
            stream.dump_open = true;
        }
        self.send_down(id, accepted, net);
        self.due(Item::Server(source));
        self.servers[source.0].acknowledged(id, from);
    }

    /// Ends the zombie dump threads of a replica that has reconnected.
    fn end_zombies(&mut self, source: ServerNo, replica: &Identity) {
        let left: Vec<u64> = self.servers[source.0]
            .dumps
            .iter()
            .filter(|dump| dump.replica == *replica)
            .map(|dump| dump.stream)
            .collect();
        left.into_iter().for_each(|stream| self.end_dump(stream));
    }

    /// Closes the source's end without notifying the replica.
    pub(super) fn end_dump(&mut self, id: u64) {
        let Some(stream) = self.stream_mut(id) else { return };
        stream.dump_open = false;
        let source = stream.source;
        let server = &mut self.servers[source.0];
        server.dumps.retain(|dump| dump.stream != id);
        server.facts_stale = true;
        server.fall_back_if_too_few();
        self.heartbeats_stale = true;
        self.due(Item::Server(source));
    }

    /// Closes the source's end and notifies the replica.
    pub(super) fn close_dump(&mut self, id: u64, net: &mut dyn Net) {
        self.end_dump(id);
        self.send_down(id, Down::Fin, net);
    }

    /// Closes the replica's end and notifies the source. An undelivered login is dropped instead: a real
    /// login takes several round trips, and delivering it late would end the next connection's dump thread.
    pub(super) fn close_receiver(&mut self, id: u64, net: &mut dyn Net) {
        let now = self.now_ms;
        let Some(stream) = self.stream_mut(id) else { return };
        stream.receiver_open = false;
        stream.down.clear();
        if stream.up.holds(|message| matches!(message, Up::Hello(_))) {
            stream.up.clear();
            return self.due(Item::Stream(id));
        }
        let poll_at = stream.up.push(Up::Fin, now, net.path(stream.replica, stream.source));
        self.wake(poll_at, Item::Stream(id));
    }

    fn send_down(&mut self, id: u64, message: Down, net: &mut dyn Net) {
        let now = self.now_ms;
        let Some(stream) = self.stream_mut(id) else { return };
        let poll_at = stream.down.push(message, now, net.path(stream.source, stream.replica));
        self.wake(poll_at, Item::Stream(id));
    }

    /// Sends each replica the binlog entries that it lacks.
    pub(super) fn dump_binlog(&mut self, source: ServerNo, net: &mut dyn Net) {
        if !self.servers[source.0].runs() {
            return;
        }
        let end = self.servers[source.0].log.entries().len();
        for at in 0..self.servers[source.0].dumps.len() {
            self.send_rotation(source, at, net);
            while self.servers[source.0].dumps[at].sent < end {
                let server = &mut self.servers[source.0];
                let dump = &mut server.dumps[at];
                let index = dump.sent;
                let entry = &server.log.entries()[index];
                let known = index < dump.known_until && dump.known.contains(&entry.txn.gtid);
                if known || !entry.logged {
                    dump.sent += 1;
                    continue;
                }
                let (stream, txn) = (dump.stream, entry.txn.clone());
                // A replica that catches up reads faster, or it might never succeed.
                let is_large =
                    txn.sequence % 3 == 0 && index + 1 == end && server.spec.large_transaction_ms > 0;
                match dump.sending_until_ms {
                    Some(until) if until > self.now_ms => break,
                    None if is_large => {
                        let until =
                            *dump.sending_until_ms.insert(self.now_ms + server.spec.large_transaction_ms);
                        self.wake(until, Item::Server(source));
                        self.send_down(stream, Down::Part(txn), net);
                        break;
                    }
                    _ => (dump.sent, dump.sending_until_ms) = (index + 1, None),
                }
                dump.position = dump.position.and(server.log.binlogs()).map(|files| files.end_of(index));
                let event = Down::Event(index, txn, dump.position);
                self.send_down(stream, event, net);
                self.send_rotation(source, at, net);
            }
        }
    }

    /// Tells a replica without GTIDs that the next transaction is in another file.
    fn send_rotation(&mut self, source: ServerNo, at: usize, net: &mut dyn Net) {
        let server = &mut self.servers[source.0];
        let dump = &mut server.dumps[at];
        let next = dump.position.and(server.log.binlogs()).map(|files| files.start_of(dump.sent));
        if let Some(next) = next.filter(|next| dump.position.replace(*next) != Some(*next)) {
            let stream = dump.stream;
            self.send_down(stream, Down::Rotate(next), net);
        }
    }

    fn deliver_down(&mut self, id: u64, net: &mut dyn Net) {
        loop {
            let now = self.now_ms;
            let Some(at) = self.streams.iter().position(|stream| stream.id == id) else { return };
            let replica = self.streams[at].replica;
            let host = &self.servers[replica.0];
            let waits = (host.frozen || host.stalled) && !host.machine_off;
            if waits || !self.streams[at].receiver_open {
                return;
            }
            let Some(message) = self.streams[at].down.next(now) else { return };
            if !host.machine_off && !self.on_source_message(id, replica, message, net) {
                return;
            }
        }
    }

    /// Handles a message from the source, and returns whether the stream stays open.
    fn on_source_message(&mut self, id: u64, replica: ServerNo, message: Down, net: &mut dyn Net) -> bool {
        let now = self.now_ms;
        let server = &mut self.servers[replica.0];
        let Some(at) = server.channels.iter().position(|c| c.receiver.stream() == Some(id)) else {
            return false;
        };
        let retry_ms = server.channels[at].options.connect_retry_s * 1000;
        match message {
            Down::Accepted { uuid, server_id, binlog_number, semi_sync } => {
                server.facts_stale = true;
                let semi_sync = semi_sync && server.spec.has_semi_sync() && server.semi.replica_enabled;
                server.semi.replica_on = semi_sync;
                let channel = &mut server.channels[at];
                channel.semi_sync = semi_sync;
                channel.receiver = Receiver::Running(id);
                channel.receiver_error = None;
                channel.source_binlog = Some(binlog_number);
                channel.source_identity = Some((uuid, server_id));
                channel.heartbeats.connected(now, channel.options.heartbeat_ms);
                // The header of the source's binlog makes the applier roll an incomplete transaction back.
                if channel.incomplete.take().is_some() {
                    self.due(Item::Server(replica));
                }
                self.heartbeats_stale = true;
            }
            Down::TurnedAway(code, why) => {
                self.close_receiver(id, net);
                self.receiver_fails(replica, at, code, &why, now + retry_ms);
                return false;
            }
            Down::Fatal(code, why) => {
                self.close_receiver(id, net);
                let server = &mut self.servers[replica.0];
                server.facts_stale = true;
                server.semi.replica_on = false;
                server.channels[at].receiver = Receiver::Stopped;
                server.channels[at].receiver_error = Some((code, why));
                return false;
            }
            Down::Event(index, txn, end) => self.receive(id, replica, at, (index, end), &txn, net),
            Down::Part(txn) => {
                server.facts_stale = true;
                let is_new = !server.spec.has_gtids() || !server.log.executed().contains(&txn.gtid);
                let channel = &mut server.channels[at];
                channel.incomplete = is_new.then(|| txn.gtid.clone());
                channel.positions.iter_mut().for_each(|positions| positions.part = Some(txn.clone()));
            }
            Down::Rotate(next) => {
                server.facts_stale = true;
                server.channels[at].positions.iter_mut().for_each(|positions| positions.receive(None, next));
                self.due(Item::Server(replica));
            }
            Down::Heartbeat => {
                server.channels[at].heartbeats.beat(now);
                self.heartbeats_stale = true;
            }
            // The receiver reconnects at once, and then at its retry interval.
            Down::Fin => {
                self.close_receiver(id, net);
                self.receiver_waits(replica, at, now);
                return false;
            }
        }
        true
    }

    /// Writes a transaction to the relay log and, with semi-sync, acknowledges it.
    fn receive(
        &mut self,
        id: u64,
        replica: ServerNo,
        at: usize,
        (index, end): (usize, Option<Position>),
        txn: &Arc<Txn>,
        net: &mut dyn Net,
    ) {
        let now = self.now_ms;
        let server = &mut self.servers[replica.0];
        let flavor = server.flavor();
        let own = txn.server_id == server.spec.server_id;
        let had = server.log.skips(txn);
        let channel = &mut server.channels[at];
        channel.heartbeats.on_event(now);
        (channel.read, channel.incomplete) = (channel.read + 1, None);
        match flavor {
            _ if own || had => {}
            Flavor::MySql => channel.received.merge(&txn.gtid),
            Flavor::MariaDb => channel.received = txn.gtid.clone(),
        }
        if !own && !had {
            channel.relay.push_back((now, txn.clone()));
        }
        if let Some((positions, end)) = channel.positions.as_mut().zip(end) {
            positions.receive((!own && !had).then_some(txn), end);
        }
        let acks = channel.semi_sync;
        server.facts_stale = true;
        self.due(Item::Server(replica));
        if acks && let Some(stream) = self.stream_mut(id) {
            let path = net.path(stream.replica, stream.source);
            let poll_at = stream.up.push(Up::Ack(index + 1), now, path);
            self.wake(poll_at, Item::Stream(id));
        }
    }

    /// Closes the stream ends of a process that has exited.
    pub(super) fn end_streams_of(&mut self, server: ServerNo, net: &mut dyn Net) {
        let machine_off = self.servers[server.0].machine_off;
        let ends: Vec<(u64, bool, bool)> = self
            .streams
            .iter()
            .map(|s| (s.id, s.source == server && s.dump_open, s.replica == server && s.receiver_open))
            .collect();
        for (id, dump, receiver) in ends {
            match (dump, receiver, machine_off) {
                (true, _, false) => self.close_dump(id, net),
                (true, _, true) => {
                    self.end_dump(id);
                    self.stream_mut(id).into_iter().for_each(|stream| stream.down.give_up());
                }
                (_, true, false) => self.close_receiver(id, net),
                (_, true, true) => {
                    if let Some(stream) = self.stream_mut(id) {
                        stream.receiver_open = false;
                        stream.down.clear();
                        // The sender is gone, so nothing is retransmitted.
                        stream.up.clear();
                    }
                }
                _ => {}
            }
        }
    }

    /// Schedules all streams of this server for processing.
    pub(super) fn schedule_streams_of(&mut self, server: ServerNo) {
        let ids: Vec<u64> =
            self.streams.iter().filter(|s| s.source == server || s.replica == server).map(|s| s.id).collect();
        ids.into_iter().for_each(|id| self.due(Item::Stream(id)));
    }
}

/// Returns the error code of a fatal receiver error. MySQL has its own code for it, distinct from the
/// source's.
fn fatal(flavor: Flavor) -> u32 {
    match flavor {
        Flavor::MySql => 13_114,
        Flavor::MariaDb => u32::from(code::SOURCE_FATAL),
    }
}

fn equal_ids(flavor: Flavor) -> u32 {
    match flavor {
        Flavor::MySql => 13_117,
        Flavor::MariaDb => 1593,
    }
}
