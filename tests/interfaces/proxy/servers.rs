//! Fake servers and clients with a line-based protocol. As in MySQL, the server speaks first; its greeting is
//! its name.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinHandle,
    time::timeout,
};

/// The time after which any wait fails the test. It is generous enough for a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(20);

/// A fake server's behaviour and counters.
#[derive(Default)]
pub struct State {
    /// The server sends nothing until this is cleared.
    pub frozen: bool,
    /// The server sends error 1040 in place of a greeting.
    pub full: bool,
    pub connections: usize,
    pub requests: usize,
    /// Connections on which the proxy itself tried to log in.
    pub logins: usize,
}

/// A fake server that greets with its name and then echoes each line as `NAME heard LINE`.
pub struct Server {
    pub at: SocketAddr,
    state: Arc<watch::Sender<State>>,
    serving: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Server {
    pub async fn start(name: &'static str) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (at, state) = (socket.local_addr().unwrap(), Arc::<watch::Sender<State>>::default());
        let shared = state.clone();
        let serving = tokio::spawn(async move {
            loop {
                let (stream, _) = socket.accept().await.unwrap();
                tokio::spawn(serve(stream, name, shared.clone()));
            }
        });
        Self { at, state, serving }
    }

    /// Makes the server accept connections but send nothing.
    pub fn freeze(&self) {
        self.change(|state| state.frozen = true);
    }

    pub fn change(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(change);
    }

    pub fn connections(&self) -> usize {
        self.state.borrow().connections
    }

    pub async fn until(&self, description: &str, condition: impl FnMut(&State) -> bool) {
        timeout(DEADLINE, self.state.subscribe().wait_for(condition)).await.expect(description).unwrap();
    }
}

async fn serve(stream: TcpStream, name: &'static str, state: Arc<watch::Sender<State>>) {
    let thawed = async || drop(state.subscribe().wait_for(|state| !state.frozen).await);
    state.send_modify(|state| state.connections += 1);
    thawed().await;
    let mut stream = BufReader::new(stream);
    if state.borrow().full {
        let _ = stream.write_all(b"\x17\0\0\0\xff\x10\x04Too many connections").await;
        return;
    }
    let _ = stream.write_all(format!("{name}\n").as_bytes()).await;
    if stream.fill_buf().await.is_ok_and(|first| String::from_utf8_lossy(first).contains("quorate-proxy-")) {
        return state.send_modify(|state| state.logins += 1);
    }
    let mut line = String::new();
    while stream.read_line(&mut line).await.is_ok_and(|length| length > 0) {
        state.send_modify(|state| state.requests += 1);
        thawed().await;
        let _ = stream.write_all(format!("{name} heard {}\n", line.trim_end()).as_bytes()).await;
        line.clear();
    }
}

/// A client that sends and receives lines.
pub struct Client<S>(BufReader<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// Returns the next line, or an empty string if the connection was closed.
    pub async fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        // A connection reset counts as a close.
        let _ = timeout(DEADLINE, self.0.read_until(b'\n', &mut line))
            .await
            .expect("a line arrives or the connection closes");
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    pub async fn send(&mut self, line: &str) {
        let _ = self.0.write_all(format!("{line}\n").as_bytes()).await;
    }

    pub async fn query(&mut self, line: &str) -> String {
        self.send(line).await;
        self.read_line().await
    }
}

pub async fn connect(at: SocketAddr) -> Client<TcpStream> {
    Client::new(TcpStream::connect(at).await.unwrap())
}
