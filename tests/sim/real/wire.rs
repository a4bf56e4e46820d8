//! Connections between nodes. Packets arrive in order and are retransmitted until they do. A connection that
//! is silent for too long is closed (HTTP/2 keep-alive) and reopened on demand. A partition goes unnoticed on
//! an idle connection until it is used.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use tokio::sync::oneshot;

use crate::{net::Endpoint, world::World};

/// Initial and maximum retransmission interval.
const RETRANSMIT_MS: u64 = 200;
const RETRANSMIT_MAX_MS: u64 = 1_600;
/// Interval and timeout of keep-alive pings.
const KEEP_ALIVE_MS: u64 = 500;

/// Identifies a connection.
pub type ConnNo = u64;

/// A direction on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the node that connected.
    Request,
    /// To the node that connected.
    Response,
}

type Packet = Box<dyn FnOnce(&mut World) + Send>;

/// One direction of a connection.
#[derive(Default)]
struct Lane {
    /// When the last packet arrives.
    last_at: u64,
    /// Packets queued for sending.
    out: VecDeque<Packet>,
    /// The first queued packet was dropped and awaits retransmission.
    stuck: bool,
}

struct Conn {
    from: (u64, u64),
    to: (u64, u64),
    requests: Lane,
    responses: Lane,
    /// Whether the keep-alive timeout is running.
    keep_alive_pending: bool,
}

/// All connections between nodes.
#[derive(Default)]
pub struct Wires {
    conns: BTreeMap<ConnNo, Conn>,
    next: ConnNo,
}

impl Conn {
    fn lane(&mut self, direction: Direction) -> &mut Lane {
        match direction {
            Direction::Request => &mut self.requests,
            Direction::Response => &mut self.responses,
        }
    }

    /// Returns the sender and the receiver, each as (node, boot).
    fn ends(&self, direction: Direction) -> ((u64, u64), (u64, u64)) {
        match direction {
            Direction::Request => (self.from, self.to),
            Direction::Response => (self.to, self.from),
        }
    }
}

impl World {
    /// Connects to a node and sends the result to `result`. Nothing is sent while no response arrives.
    pub(super) fn dial_node(
        &mut self,
        from: (u64, u64),
        to: u64,
        result: oneshot::Sender<Result<ConnNo, io::ErrorKind>>,
    ) {
        let on_syn = move |world: &mut World| {
            let process = world.nodes.get(&to).and_then(|entry| entry.process.as_ref());
            let there = process.filter(|process| process.member.is_some()).map(|process| process.boot);
            let end = match there {
                Some(boot) => Ok(world.open_conn(from, (to, boot))),
                None => Err(io::ErrorKind::ConnectionRefused),
            };
            let greet = move |world: &mut World| {
                world.as_process(from.0, from.1, move |_| {
                    // The caller may have timed out.
                    let _ = result.send(end);
                });
            };
            world.send_with_retries(Endpoint::Node(to), Endpoint::Node(from.0), 0, Box::new(greet));
        };
        self.send_with_retries(Endpoint::Node(from.0), Endpoint::Node(to), 0, Box::new(on_syn));
    }

    /// Retransmits a packet that belongs to no connection until it arrives, for up to half a minute.
    fn send_with_retries(&mut self, from: Endpoint, to: Endpoint, tries: u32, packet: Packet) {
        match self.net.delay_with_retries(from, to, &mut self.rng) {
            Some(delay) => self.after(delay, packet),
            None if tries < 20 => {
                self.after(retransmit_ms(tries), move |world| {
                    world.send_with_retries(from, to, tries + 1, packet)
                });
            }
            None => {}
        }
    }

    fn open_conn(&mut self, from: (u64, u64), to: (u64, u64)) -> ConnNo {
        self.wires.next += 1;
        let (requests, responses) = (Lane::default(), Lane::default());
        self.wires
            .conns
            .insert(self.wires.next, Conn { from, to, requests, responses, keep_alive_pending: false });
        self.wires.next
    }

    /// Returns whether a connection has not been closed yet.
    pub(super) fn conn_open(&self, no: ConnNo) -> bool {
        self.wires.conns.contains_key(&no)
    }

    /// Returns the (node, boot) at the receiving end of a direction.
    pub(super) fn receiver(&self, no: ConnNo, direction: Direction) -> Option<(u64, u64)> {
        self.wires.conns.get(&no).map(|conn| conn.ends(direction).1)
    }

    /// Queues a packet, which runs in the receiver's process unless the connection breaks first.
    pub(super) fn send_over(
        &mut self,
        no: ConnNo,
        direction: Direction,
        packet: impl FnOnce(&mut World) + Send + 'static,
    ) {
        let Some(conn) = self.wires.conns.get_mut(&no) else { return };
        conn.lane(direction).out.push_back(Box::new(packet));
        if !conn.lane(direction).stuck {
            self.flush_lane(no, direction, 0);
        }
    }

    /// Sends the queued packets of one direction until the network drops one.
    fn flush_lane(&mut self, no: ConnNo, direction: Direction, tries: u32) {
        loop {
            let Some(conn) = self.wires.conns.get_mut(&no) else { return };
            let (from, to) = conn.ends(direction);
            if conn.lane(direction).out.is_empty() {
                conn.lane(direction).stuck = false;
                return;
            }
            let Some(delay) =
                self.net.delay_with_retries(Endpoint::Node(from.0), Endpoint::Node(to.0), &mut self.rng)
            else {
                conn.lane(direction).stuck = true;
                self.after(retransmit_ms(tries), move |world| world.flush_lane(no, direction, tries + 1));
                return self.start_keep_alive_timeout(no);
            };
            let lane = conn.lane(direction);
            let packet = lane.out.pop_front().expect("it is not empty");
            lane.last_at = lane.last_at.max(self.now + delay);
            let at = lane.last_at;
            self.at(at, move |world| world.arrive(no, to, packet));
        }
    }

    fn arrive(&mut self, no: ConnNo, to: (u64, u64), packet: Packet) {
        if !self.conn_open(no) {
            return;
        }
        match self.is_alive(to.0, to.1) {
            true => self.as_process(to.0, to.1, packet),
            // The receiving process is gone.
            false => self.start_keep_alive_timeout(no),
        }
    }

    /// Starts the keep-alive timeout after an undelivered packet. The connection is closed unless it recovers
    /// in time.
    fn start_keep_alive_timeout(&mut self, no: ConnNo) {
        let Some(conn) = self.wires.conns.get_mut(&no) else { return };
        if std::mem::replace(&mut conn.keep_alive_pending, true) {
            return;
        }
        let timeout_ms = KEEP_ALIVE_MS + self.rng.range(0, KEEP_ALIVE_MS);
        self.after(timeout_ms, move |world| {
            let Some(conn) = world.wires.conns.get_mut(&no) else { return };
            conn.keep_alive_pending = false;
            let to = conn.to;
            if conn.requests.stuck || conn.responses.stuck || !world.is_alive(to.0, to.1) {
                world.break_conn(no);
            }
        });
    }

    /// Closes a connection and fails its pending calls.
    fn break_conn(&mut self, no: ConnNo) {
        self.wires.conns.remove(&no);
        self.calls_lost(no);
    }

    /// Handles the connections of a dead process. If its machine is up, the kernel closes them. If it is
    /// `silent`, the peers notice when their keep-alive times out.
    pub fn close_wires_of(&mut self, node: u64, boot: u64, silent: bool) {
        let own: Vec<ConnNo> = self.conns_where(|conn| conn.from == (node, boot));
        for no in own {
            self.break_conn(no);
        }
        for no in self.conns_where(|conn| conn.to == (node, boot)) {
            let other = self.wires.conns[&no].from.0;
            if silent {
                self.start_keep_alive_timeout(no);
                continue;
            }
            self.send_with_retries(
                Endpoint::Node(node),
                Endpoint::Node(other),
                0,
                Box::new(move |world| world.break_conn(no)),
            );
        }
    }

    fn conns_where(&self, which: impl Fn(&Conn) -> bool) -> Vec<ConnNo> {
        self.wires.conns.iter().filter(|(_, conn)| which(conn)).map(|(no, _)| *no).collect()
    }
}

fn retransmit_ms(tries: u32) -> u64 {
    (RETRANSMIT_MS << tries.min(3)).min(RETRANSMIT_MAX_MS)
}
