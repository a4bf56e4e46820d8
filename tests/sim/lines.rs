//! TCP connections ("lines") from nodes and clients to database servers. Packets arrive in order and are
//! retransmitted until they do. A statement held up by a partition is executed when the partition heals, even
//! if its sender has died.

use std::collections::{BTreeMap, VecDeque};

use super::{
    fleet::{Account, Answer, ConnectResult, ServerNo, ServerOutput, SessionNo, Statement, Ticket},
    net::Endpoint,
    world::World,
};

/// Initial and maximum retransmission interval.
const RETRANSMIT_MS: u64 = 200;
const RETRANSMIT_MAX_MS: u64 = 1_600;
/// Time after which retransmission stops.
const TCP_TIMEOUT_MS: u64 = 60_000;
/// Polling interval of a connection that waits for a frozen server's greeting.
const GREETING_MS: u64 = 40;

/// Identifies a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineNo(u64);

/// Callback for a response, or for the reason why none will come.
type OnAnswer = Box<dyn FnOnce(&mut World, Result<Answer, String>) + Send>;
/// Callback for the result of a connection attempt.
type OnDialled = Box<dyn FnOnce(&mut World, ConnectResult) + Send>;
/// Callback for when the server closes the connection.
type OnClosed = Box<dyn FnOnce(&mut World, String) + Send>;
type Packet = Box<dyn FnOnce(&mut World) + Send>;

struct Line {
    from: Endpoint,
    /// The (node, boot) of the process that opened the connection; `None` for a client.
    owner: Option<(u64, u64)>,
    server: ServerNo,
    account: Account,
    session: Option<SessionNo>,
    /// The client's side is open.
    open: bool,
    dialled: Option<OnDialled>,
    closed: Option<OnClosed>,
    waiting: BTreeMap<Ticket, OnAnswer>,
    /// Packets queued for the server.
    out: VecDeque<Packet>,
    /// The first queued packet was dropped and awaits retransmission.
    stuck: bool,
    /// Arrival time of the last packet at the server, and at the client.
    server_arrival: u64,
    client_arrival: u64,
}

/// All connections.
#[derive(Default)]
pub struct Lines {
    lines: BTreeMap<LineNo, Line>,
    by_session: BTreeMap<SessionNo, LineNo>,
    next: u64,
}

impl World {
    /// Connects to a server. `dialled` gets the result, and is not called while the server is silent. `owner`
    /// is (node, boot).
    pub fn dial(
        &mut self,
        from: Endpoint,
        owner: Option<(u64, u64)>,
        server: ServerNo,
        account: Account,
        dialled: impl FnOnce(&mut World, ConnectResult) + Send + 'static,
    ) -> LineNo {
        self.lines.next += 1;
        let no = LineNo(self.lines.next);
        let line = Line {
            from,
            owner,
            server,
            account,
            session: None,
            open: true,
            dialled: Some(Box::new(dialled)),
            closed: None,
            waiting: BTreeMap::new(),
            out: VecDeque::new(),
            stuck: false,
            server_arrival: 0,
            client_arrival: 0,
        };
        self.lines.lines.insert(no, line);
        self.send_to_server(no, move |world| world.on_connect_request(no, 0));
        no
    }

    /// Handles a connection request that has arrived at the server.
    fn on_connect_request(&mut self, no: LineNo, retries: u32) {
        let Some(line) = self.lines.lines.get(&no).filter(|line| line.open) else { return };
        let (server, account, from, is_node) = (line.server, line.account, line.from, line.owner.is_some());
        match self.connect_server(server, account, from) {
            // The request waits in the listen backlog until the server thaws.
            ConnectResult::Silent => {
                self.after(GREETING_MS, move |world| world.on_connect_request(no, retries))
            }
            // A node's login takes turns on the reserved connection, as in `Session::open`.
            ConnectResult::TooManyConnections if is_node && retries < 5 => {
                let pause_ms = self.rng.range(15, 45);
                self.after(pause_ms, move |world| world.on_connect_request(no, retries + 1));
            }
            end => {
                if let ConnectResult::Greeted(session) = end {
                    self.lines.lines.get_mut(&no).expect("looked at above").session = Some(session);
                    self.lines.by_session.insert(session, no);
                }
                self.send_to_client(no, move |world| {
                    let line = world.lines.lines.get_mut(&no);
                    if let Some(dialled) = line.filter(|line| line.open).and_then(|line| line.dialled.take())
                    {
                        dialled(world, end);
                    }
                });
            }
        }
    }

    /// Sets the callback for when the server closes the connection. It is not called if the client closes
    /// first.
    pub fn on_closed(&mut self, no: LineNo, closed: impl FnOnce(&mut World, String) + Send + 'static) {
        if let Some(line) = self.lines.lines.get_mut(&no) {
            line.closed = Some(Box::new(closed));
        }
    }

    /// Sends statements in one round trip. `answered` gets the response or the connection error.
    pub fn query(
        &mut self,
        no: LineNo,
        statements: Vec<Statement>,
        answered: impl FnOnce(&mut World, Result<Answer, String>) + Send + 'static,
    ) {
        if !self.is_open(no) {
            return answered(self, Err("the connection has ended".into()));
        }
        let answered: OnAnswer = Box::new(answered);
        self.send_to_server(no, move |world| {
            let Some(line) = world.lines.lines.get(&no) else { return };
            let Some(session) = line.session else { return };
            let ticket = world.send_to_session(session, statements);
            let line = world.lines.lines.get_mut(&no).expect("looked at above");
            line.waiting.insert(ticket, answered);
        });
    }

    /// Returns whether the client considers the connection open.
    pub fn is_open(&self, no: LineNo) -> bool {
        self.lines.lines.get(&no).is_some_and(|line| line.open)
    }

    /// Returns the connection's server session, once it has one.
    pub fn session_of(&self, no: LineNo) -> Option<SessionNo> {
        self.lines.lines.get(&no).and_then(|line| line.session)
    }

    /// Closes the client's side. Packets already sent still reach the server.
    pub fn close_connection(&mut self, no: LineNo) {
        let Some(line) = self.lines.lines.get_mut(&no).filter(|line| line.open) else { return };
        line.open = false;
        line.dialled = None;
        line.closed = None;
        line.owner = None;
        for answer in line.waiting.values_mut() {
            *answer = Box::new(|_, _| {});
        }
        self.send_to_server(no, move |world| {
            let Some(line) = world.lines.lines.remove(&no) else { return };
            if let Some(session) = line.session {
                world.lines.by_session.remove(&session);
                world.end_session(session);
            }
        });
    }

    /// Closes all connections of a dead process, as its kernel would.
    pub fn close_sessions_of(&mut self, node: u64, boot: u64) {
        let owned = |(no, line): (&LineNo, &Line)| (line.owner == Some((node, boot))).then_some(*no);
        let lines: Vec<LineNo> = self.lines.lines.iter().filter_map(owned).collect();
        for line in lines {
            self.close_connection(line);
        }
    }

    /// Forwards a server's response or disconnect to the client.
    pub fn on_server_output(&mut self, output: ServerOutput) {
        match output {
            ServerOutput::Answered { session, ticket, answer } => {
                let Some(no) = self.lines.by_session.get(&session).copied() else { return };
                let line = self.lines.lines.get_mut(&no).expect("both maps agree");
                let Some(answered) = line.waiting.remove(&ticket) else { return };
                self.send_to_client(no, move |world| answered(world, Ok(answer)));
            }
            ServerOutput::Closed { session, why } => {
                let Some(no) = self.lines.by_session.remove(&session) else { return };
                self.send_to_client(no, move |world| {
                    let Some(line) = world.lines.lines.remove(&no) else { return };
                    if let Some(closed) = line.closed {
                        closed(world, why.clone());
                    }
                    for answered in line.waiting.into_values() {
                        answered(world, Err(why.clone()));
                    }
                });
            }
        }
    }

    /// Queues a packet for the server.
    fn send_to_server(&mut self, no: LineNo, packet: impl FnOnce(&mut World) + Send + 'static) {
        let Some(line) = self.lines.lines.get_mut(&no) else { return };
        line.out.push_back(Box::new(packet));
        if !line.stuck {
            self.flush_to_server(no, RETRANSMIT_MS, self.now);
        }
    }

    /// Sends the queued packets until the network drops one.
    fn flush_to_server(&mut self, no: LineNo, retransmit_ms: u64, since: u64) {
        let Some(line) = self.lines.lines.get(&no) else { return };
        let (from, to) = (line.from, Endpoint::Server(line.server.0));
        while let Some(line) = self.lines.lines.get_mut(&no) {
            if line.out.is_empty() {
                line.stuck = false;
                return;
            }
            let Some(delay) = self.net.delay(from, to, &mut self.rng) else { break };
            let line = self.lines.lines.get_mut(&no).expect("looked at above");
            let packet = line.out.pop_front().expect("not empty");
            line.server_arrival = line.server_arrival.max(self.now + delay);
            let at = line.server_arrival;
            self.at(at, packet);
        }
        if self.now >= since + TCP_TIMEOUT_MS {
            return self.abort_connection(no);
        }
        self.lines.lines.get_mut(&no).expect("it is there").stuck = true;
        let next = (retransmit_ms * 2).min(RETRANSMIT_MAX_MS);
        self.after(retransmit_ms, move |world| world.flush_to_server(no, next, since));
    }

    fn abort_connection(&mut self, no: LineNo) {
        let Some(line) = self.lines.lines.remove(&no) else { return };
        if let Some(session) = line.session {
            self.lines.by_session.remove(&session);
            self.end_session(session);
        }
        if let Some(closed) = line.closed {
            closed(self, "the connection timed out".into());
        }
        for answered in line.waiting.into_values() {
            answered(self, Err("the connection timed out".into()));
        }
    }

    /// Sends a packet to the client, to be handled in its process.
    fn send_to_client(&mut self, no: LineNo, packet: impl FnOnce(&mut World) + Send + 'static) {
        self.try_to_client(no, Box::new(packet), RETRANSMIT_MS, self.now);
    }

    fn try_to_client(&mut self, no: LineNo, packet: Packet, retransmit_ms: u64, since: u64) {
        let Some(line) = self.lines.lines.get(&no) else { return };
        let (from, to, owner) = (Endpoint::Server(line.server.0), line.from, line.owner);
        let Some(delay) = self.net.delay(from, to, &mut self.rng) else {
            if self.now < since + TCP_TIMEOUT_MS {
                let next = (retransmit_ms * 2).min(RETRANSMIT_MAX_MS);
                self.after(retransmit_ms, move |world| world.try_to_client(no, packet, next, since));
            }
            return;
        };
        let line = self.lines.lines.get_mut(&no).expect("looked at above");
        line.client_arrival = line.client_arrival.max(self.now + delay);
        let at = line.client_arrival;
        self.at(at, move |world| match owner {
            Some((node, boot)) => world.as_process(node, boot, packet),
            None => packet(world),
        });
    }
}
