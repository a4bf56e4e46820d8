//! Simulated database clients. Each writes uniquely numbered rows to any server that accepts them, and
//! records what was acknowledged. Clients know nothing of Quorate: they try the servers in turn.

use std::{collections::BTreeMap, ops::Range};

use super::{
    fleet::{Account, Answer, ConnectResult, ServerNo, Statement},
    lines::LineNo,
    net::Endpoint,
    trace::Event,
    world::World,
};

/// How long a client waits for a response before it tries the next server.
const CLIENT_TIMEOUT_MS: u64 = 1_500;

struct Client {
    server: usize,
    /// The servers of its cluster.
    servers: Range<usize>,
    connection: Option<LineNo>,
    /// Attempt counter. A response to an older attempt is recorded but has no other effect.
    attempt: u64,
    pause_ms: u64,
}

/// A row that was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The server that acknowledged the row.
    pub server: ServerNo,
    /// When the client received the acknowledgement, in simulated milliseconds.
    pub at: u64,
}

/// All clients.
#[derive(Default)]
pub struct Clients {
    clients: BTreeMap<u32, Client>,
    next_row: u64,
    /// Acknowledged rows, by row number.
    pub rows: BTreeMap<u64, Row>,
}

impl Clients {
    /// Returns when a server last acknowledged a write.
    pub fn last_ack_at(&self, server: ServerNo) -> Option<u64> {
        self.rows.values().rev().find(|row| row.server == server).map(|row| row.at)
    }
}

impl World {
    /// Starts a client that tries these servers in turn and waits `pause_ms` between writes.
    pub fn start_client(&mut self, number: u32, servers: Range<usize>, pause_ms: u64) {
        let client = Client { server: servers.start, servers, connection: None, attempt: 0, pause_ms };
        self.clients.clients.insert(number, client);
        self.client_attempt(number, 0);
    }

    fn client(&mut self, number: u32, attempt: u64) -> Option<&mut Client> {
        self.clients.clients.get_mut(&number).filter(|client| client.attempt == attempt)
    }

    /// Writes a row, connecting first if necessary.
    fn client_attempt(&mut self, number: u32, attempt: u64) {
        let Some(client) = self.client(number, attempt) else { return };
        client.attempt += 1;
        let (attempt, server, line) = (client.attempt, ServerNo(client.server), client.connection);
        match line {
            Some(line) => self.client_writes(number, attempt, line),
            None => {
                let from = Endpoint::Client(number);
                let line = self.dial(from, None, server, Account::App, move |world, end| {
                    let Some(client) = world.client(number, attempt) else { return };
                    let Some(line) = client.connection else { return };
                    match end {
                        ConnectResult::Greeted(_) => world.client_writes(number, attempt, line),
                        _ => world.client_tries_next_server(number, attempt),
                    }
                });
                if let Some(client) = self.client(number, attempt) {
                    client.connection = Some(line);
                }
            }
        }
        self.after(CLIENT_TIMEOUT_MS, move |world| world.client_tries_next_server(number, attempt));
    }

    fn client_writes(&mut self, number: u32, attempt: u64, line: LineNo) {
        self.clients.next_row += 1;
        let row = self.clients.next_row;
        let server = ServerNo(self.clients.clients[&number].server);
        self.query(line, vec![Statement::Insert(row)], move |world, answer| match answer {
            Ok(Answer { error: None, .. }) => {
                world.clients.rows.insert(row, Row { server, at: world.now });
                world.record_event(Event::Acknowledged { client: number, server, row });
                let Some(client) = world.client(number, attempt) else { return };
                let pause = client.pause_ms;
                // A new attempt number cancels this attempt's timeout.
                client.attempt += 1;
                let attempt = client.attempt;
                world.after(pause, move |world| world.client_attempt(number, attempt));
            }
            // The server is read-only or closed the connection.
            _ => world.client_tries_next_server(number, attempt),
        });
    }

    /// Switches the client to the next server after an error or a timeout.
    fn client_tries_next_server(&mut self, number: u32, attempt: u64) {
        let Some(client) = self.client(number, attempt) else { return };
        client.attempt += 1;
        client.server = Some(client.server + 1)
            .filter(|next| client.servers.contains(next))
            .unwrap_or(client.servers.start);
        let (attempt, pause) = (client.attempt, client.pause_ms);
        if let Some(line) = client.connection.take() {
            self.close_connection(line);
        }
        self.after(pause.min(100), move |world| world.client_attempt(number, attempt));
    }
}
