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
    corrupt::Spoil,
    mysql::{
        packets::{column, end, greeting, header, number, ok, row},
        responses::{Table, table},
    },
};

const MORE_RESULTS: u16 = 8;

/// Misbehaviour that replaces one packet.
#[derive(Debug, Clone)]
pub enum What {
    /// Sends the packet with a corrupted payload.
    Spoilt(Vec<Spoil>),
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
    pub from: usize,
    /// The fault to inject, if any.
    pub what: Option<What>,
    /// Cells to overwrite in every response: the cell's index and its new value.
    pub cells: Vec<(usize, Option<Vec<u8>>)>,
    /// `(n, count)`: from query `n` of a connection on, the last `count` results of each multi-statement
    /// query are omitted.
    pub answers_missing: (usize, usize),
    /// The number of the first connection that is served without faults; later ones are too.
    pub well_from: usize,
}

impl Script {
    /// Creates a script without faults.
    pub fn honest(version: &str, answers: &str) -> Self {
        Self {
            version: version.to_owned(),
            answers: answers.to_owned(),
            from: 0,
            what: None,
            cells: Vec::new(),
            answers_missing: (0, 0),
            well_from: usize::MAX,
        }
    }

    /// Adds a fault at the given packet.
    pub fn but(self, from: usize, fault: What) -> Self {
        Self { from, what: Some(fault), ..self }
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
                if number >= script.well_from {
                    script = Script { what: None, cells: Vec::new(), answers_missing: (0, 0), ..script };
                }
                number += 1;
                tokio::spawn(async move {
                    let _gone = Connection { stream, script, sent: 0, asked: 0, sequence: 0 }.serve().await;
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
    asked: usize,
    sequence: u8,
}

type Done = std::io::Result<()>;

impl Connection {
    async fn serve(mut self) -> Done {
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

    async fn answer(&mut self, sql: &str) -> Done {
        let statements: Vec<&str> = sql.split("; ").collect();
        let (from, missing) = self.script.answers_missing;
        let missing = if self.asked < from { 0 } else { missing.min(statements.len() - 1) };
        let answered = statements.len() - missing;
        self.asked += 1;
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

    async fn table(&mut self, table: &Table, more: u16) -> Done {
        let mut head = Vec::new();
        number(&mut head, table.columns.len() as u64);
        self.send(head).await?;
        for name in &table.columns {
            self.send(column(name)).await?;
        }
        for row in &table.rows {
            self.send(self::row(row)).await?;
        }
        self.send(end(more)).await
    }

    /// Sends one packet, or injects the script's fault instead.
    async fn send(&mut self, payload: Vec<u8>) -> Done {
        let index = self.sent;
        self.sent += 1;
        match self.script.what.clone() {
            Some(fault) if index == self.script.from => self.misbehave(fault, payload).await,
            Some(What::Spoilt(corruptions)) if index > self.script.from && index.is_multiple_of(3) => {
                self.misbehave(What::Spoilt(corruptions), payload).await
            }
            _ => self.packet(&payload).await,
        }
    }

    async fn misbehave(&mut self, fault: What, mut payload: Vec<u8>) -> Done {
        let close = || std::io::Error::other("closed by the script");
        match fault {
            What::Spoilt(corruptions) => {
                corruptions.iter().for_each(|corruption| corruption.apply(&mut payload));
                self.packet(&payload).await
            }
            What::Payload(other) => self.packet(&other).await,
            What::Payloads(others) => {
                for (n, other) in others.iter().enumerate() {
                    if n > 0 {
                        self.receive().await?;
                    }
                    self.packet(other).await?;
                }
                Ok(())
            }
            What::Raw(bytes) => {
                self.stream.write_all(&bytes).await?;
                self.silence().await
            }
            What::Half | What::HalfAndSilence => {
                let mut bytes = header(payload.len() + 10, self.sequence);
                bytes.extend_from_slice(&payload[..payload.len() / 2]);
                self.stream.write_all(&bytes).await?;
                match fault {
                    What::Half => Err(close()),
                    _ => self.silence().await,
                }
            }
            What::Close => Err(close()),
            What::Silence => self.silence().await,
            What::Endless(payload) => loop {
                self.packet(&payload).await?;
            },
        }
    }

    /// Keeps the connection open and discards all input.
    async fn silence(&mut self) -> Done {
        let mut buffer = [0; 4096];
        while self.stream.read(&mut buffer).await? > 0 {}
        Ok(())
    }

    async fn packet(&mut self, payload: &[u8]) -> Done {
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
