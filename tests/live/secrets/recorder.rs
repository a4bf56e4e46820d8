//! A relay that records what passes through it.

use std::sync::{Arc, Mutex};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

pub struct Recorder {
    /// The bytes of each direction of each connection.
    streams: Arc<Mutex<Vec<Vec<u8>>>>,
    accepting: JoinHandle<()>,
}

impl Recorder {
    /// Relays the connections to one port of the loopback address to another.
    pub async fn start(from: u16, to: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", from)).await.unwrap();
        let streams = Arc::new(Mutex::new(Vec::new()));
        let shared = streams.clone();
        let accepting = tokio::spawn(async move {
            loop {
                let (mut client, streams) = (listener.accept().await.unwrap().0, shared.clone());
                tokio::spawn(async move {
                    let mut server = TcpStream::connect(("127.0.0.1", to)).await?;
                    client.set_nodelay(true).and(server.set_nodelay(true))?;
                    let (client, server) = (client.split(), server.split());
                    tokio::try_join!(copy(client.0, server.1, &streams), copy(server.0, client.1, &streams))
                });
            }
        });
        Self { streams, accepting }
    }

    /// Closes the port, as the death of the process behind it would.
    pub async fn close(&mut self) {
        self.accepting.abort();
        let _cancelled = (&mut self.accepting).await;
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.streams.lock().unwrap().join(&0)
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    streams: &Mutex<Vec<Vec<u8>>>,
) -> std::io::Result<()> {
    let index = {
        let mut streams = streams.lock().unwrap();
        streams.push(Vec::new());
        streams.len() - 1
    };
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        streams.lock().unwrap()[index].extend_from_slice(&buffer[..length]);
        to.write_all(&buffer[..length]).await?;
    }
}
