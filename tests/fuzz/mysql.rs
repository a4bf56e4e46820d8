//! A fake MySQL server that replays recorded responses, which is enough for probes and steps. It can be
//! scripted to misbehave from a given packet on.

pub mod packets;
pub mod responses;

use std::{net::SocketAddr, sync::Arc};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::AbortHandle,
};

use crate::{
    corrupt::Corruption,
    mysql::{
        packets::{column, end_of_rows, greeting, header, ok, push_length_encoded_int, row},
        responses::{Table, table},
    },
};

const MORE_RESULTS: u16 = 8;

/// Misbehaviour that replaces one packet.
#[derive(Debug, Clone)]
pub enum Fault {
    /// Sends the packet with a corrupted payload.
    Corrupt(Vec<Corruption>),
    /// Sends this payload instead.
    Payload(Vec<u8>),
    /// Sends these payloads instead, waiting for a packet from the client between them.
    Payloads(Vec<Vec<u8>>),
    /// Sends these bytes without a packet header, then stays silent.
    Raw(Vec<u8>),
    /// Sends half of the packet, then closes the connection.
    Half,
    /// Sends half of the packet, then stays silent.
    HalfAndSilence,
    /// Closes the connection.
    Close,
    /// Keeps the connection open and sends nothing more.
    Silence,
    /// Repeats this payload forever.
    Endless(Vec<u8>),
}

/// The behaviour of a fake server.
#[derive(Debug, Clone)]
pub struct Script {
    /// The version string in the greeting.
    pub version: String,
    /// The recorded responses, in the format of `tests/answers`.
    pub answers: String,
    /// The number of the packet, counted per connection, at which the fault occurs. The greeting is packet 0.
    pub fault_at: usize,
    /// The fault to inject, if any.
    pub fault: Option<Fault>,
    /// Cells to overwrite in every response: the cell's index and its new value.
    pub cells: Vec<(usize, Option<Vec<u8>>)>,
    /// `(n, count)`: from query `n` of a connection on, the last `count` results of each multi-statement
    /// query are omitted.
    pub results_missing: (usize, usize),
    /// The number of the first connection that is served without faults; later ones are too.
    pub healthy_from: usize,
}

impl Script {
    /// Creates a script without faults.
    pub fn healthy(version: &str, answers: &str) -> Self {
        Self {
            version: version.to_owned(),
            answers: answers.to_owned(),
            fault_at: 0,
            fault: None,
            cells: Vec::new(),
            results_missing: (0, 0),
            healthy_from: usize::MAX,
        }
    }

    /// Adds a fault at the given packet.
    pub fn with_fault(self, from: usize, fault: Fault) -> Self {
        Self { fault_at: from, fault: Some(fault), ..self }
    }
}

/// A running fake server. Dropping it stops the listener.
pub struct Server {
    pub address: SocketAddr,
    task: AbortHandle,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    pub async fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let script = Arc::new(script);
        let task = tokio::spawn(async move {
            let mut number = 0;
            while let Ok((stream, _)) = listener.accept().await {
                let mut script = Script::clone(&script);
                if number >= script.healthy_from {
                    script = Script { fault: None, cells: Vec::new(), results_missing: (0, 0), ..script };
                }
                number += 1;
                tokio::spawn(async move {
                    let _gone = Connection { stream, script, sent: 0, queries: 0, sequence: 0 }.serve().await;
                });
            }
        })
        .abort_handle();
        Self { address, task }
    }
}

struct Connection {
    stream: TcpStream,
    script: Script,
    sent: usize,
    queries: usize,
    sequence: u8,
}

type IoResult = std::io::Result<()>;

impl Connection {
    async fn serve(mut self) -> IoResult {
        self.send(greeting(&self.script.version)).await?;
        self.receive().await?;
        self.send(ok(0)).await?;
        loop {
            let command = self.receive().await?;
            match command.split_first() {
                Some((0x01, _)) => return Ok(()),
                Some((0x03, sql)) => self.answer(&String::from_utf8_lossy(sql)).await?,
                _ => self.send(ok(0)).await?,
            }
        }
    }

    async fn answer(&mut self, sql: &str) -> IoResult {
        let statements: Vec<&str> = sql.split("; ").collect();
        let (from, missing) = self.script.results_missing;
        let missing = if self.queries < from { 0 } else { missing.min(statements.len() - 1) };
        let answered = statements.len() - missing;
        self.queries += 1;
        let mut cell = 0;
        for (n, statement) in statements.iter().take(answered).enumerate() {
            let more = if n + 1 < answered { MORE_RESULTS } else { 0 };
            match table(&self.script.answers, statement) {
                None => self.send(ok(more)).await?,
                Some(mut table) => {
                    for value in table.rows.iter_mut().flatten() {
                        if let Some((_, odd)) = self.script.cells.iter().find(|(number, _)| *number == cell) {
                            value.clone_from(odd);
                        }
                        cell += 1;
                    }
                    self.table(&table, more).await?;
                }
            }
        }
        Ok(())
    }

    async fn table(&mut self, table: &Table, more: u16) -> IoResult {
        let mut head = Vec::new();
        push_length_encoded_int(&mut head, table.columns.len() as u64);
        self.send(head).await?;
        for name in &table.columns {
            self.send(column(name)).await?;
        }
        for row in &table.rows {
            self.send(self::row(row)).await?;
        }
        self.send(end_of_rows(more)).await
    }

    /// Sends one packet, or injects the script's fault instead.
    async fn send(&mut self, payload: Vec<u8>) -> IoResult {
        let index = self.sent;
        self.sent += 1;
        match self.script.fault.clone() {
            Some(fault) if index == self.script.fault_at => self.misbehave(fault, payload).await,
            Some(Fault::Corrupt(corruptions)) if index > self.script.fault_at && index.is_multiple_of(3) => {
                self.misbehave(Fault::Corrupt(corruptions), payload).await
            }
            _ => self.packet(&payload).await,
        }
    }

    async fn misbehave(&mut self, fault: Fault, mut payload: Vec<u8>) -> IoResult {
        let close = || std::io::Error::other("closed by the script");
        match fault {
            Fault::Corrupt(corruptions) => {
                corruptions.iter().for_each(|corruption| corruption.apply(&mut payload));
                self.packet(&payload).await
            }
            Fault::Payload(other) => self.packet(&other).await,
            Fault::Payloads(others) => {
                for (n, other) in others.iter().enumerate() {
                    if n > 0 {
                        self.receive().await?;
                    }
                    self.packet(other).await?;
                }
                Ok(())
            }
            Fault::Raw(bytes) => {
                self.stream.write_all(&bytes).await?;
                self.silence().await
            }
            Fault::Half | Fault::HalfAndSilence => {
                let mut bytes = header(payload.len() + 10, self.sequence);
                bytes.extend_from_slice(&payload[..payload.len() / 2]);
                self.stream.write_all(&bytes).await?;
                match fault {
                    Fault::Half => Err(close()),
                    _ => self.silence().await,
                }
            }
            Fault::Close => Err(close()),
            Fault::Silence => self.silence().await,
            Fault::Endless(payload) => loop {
                self.packet(&payload).await?;
            },
        }
    }

    /// Keeps the connection open and discards all input.
    async fn silence(&mut self) -> IoResult {
        let mut buffer = [0; 4096];
        while self.stream.read(&mut buffer).await? > 0 {}
        Ok(())
    }

    async fn packet(&mut self, payload: &[u8]) -> IoResult {
        let mut bytes = header(payload.len().min(0xff_fffe), self.sequence);
        bytes.extend_from_slice(&payload[..payload.len().min(0xff_fffe)]);
        self.sequence = self.sequence.wrapping_add(1);
        self.stream.write_all(&bytes).await
    }

    async fn receive(&mut self) -> std::io::Result<Vec<u8>> {
        let mut header = [0; 4];
        self.stream.read_exact(&mut header).await?;
        let length = u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize;
        self.sequence = header[3].wrapping_add(1);
        let mut payload = vec![0; length];
        self.stream.read_exact(&mut payload).await?;
        Ok(payload)
    }
}
