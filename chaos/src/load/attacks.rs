//! Load generators: clients that are numerous, misbehaving or broken. An attack runs until it is dropped, and
//! a disconnected client reconnects. They run on separate low-priority threads, because real clients would
//! not use the node's CPU.

use super::wire::{CallResult, Connection, framed};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The largest HTTP/2 flow-control window.
pub const MAX_WINDOW: u32 = (1 << 31) - 1;
/// The methods that a flood calls in turn.
const CALLS: [&str; 4] = [
    "/quorate.v1.Nodes/Status",
    "/quorate.v1.Topology/ListClusters",
    "/quorate.v1.Recovery/ListRecoveries",
    "/quorate.v1.Events/ListEvents",
];
/// Delay before a disconnected client reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// Interval between the bytes of a slow client.
const BYTE_EVERY: Duration = Duration::from_secs(1);
/// The largest message that is tried.
const HUGE: usize = 4 << 20;

/// The number of calls per result.
#[derive(Clone, Default)]
pub struct CallResults(Arc<Mutex<BTreeMap<CallResult, u64>>>);

impl CallResults {
    fn count(&self, result: CallResult) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(result).or_default() += 1;
    }

    /// Returns the counts so far.
    pub fn all(&self) -> BTreeMap<CallResult, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// A running attack.
#[derive(Default)]
pub struct Attack {
    /// The results of its calls.
    pub results: CallResults,
    tasks: JoinSet<()>,
}

/// The low-priority runtime on which attacks run.
pub struct AttackRuntime(Option<Runtime>);

impl Drop for AttackRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl AttackRuntime {
    /// Starts the runtime's threads.
    pub fn begin() -> std::io::Result<AttackRuntime> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .on_thread_start(|| {
                // On Linux this affects only the calling thread. If it fails, the attacks merely use more
                // CPU.
                let _ = rustix::process::nice(19);
            })
            .enable_all()
            .build()?;
        Ok(AttackRuntime(Some(runtime)))
    }

    /// Returns a handle for spawning tasks.
    pub fn handle(&self) -> Handle {
        self.0.as_ref().expect("the runtime exists until it is dropped").handle().clone()
    }
}

impl Attack {
    /// Spawns `count` tasks, each created by `client`.
    fn spawn(
        runtime: &Handle,
        count: usize,
        mut client: impl FnMut(usize, CallResults) -> BoxedClient,
    ) -> Attack {
        let mut attack = Attack::default();
        for number in 0..count {
            attack.tasks.spawn_on(client(number, attack.results.clone()), runtime);
        }
        attack
    }
}

type BoxedClient = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// Repeats `once` forever, and counts each error.
async fn repeat(results: CallResults, mut once: impl AsyncFnMut() -> Result<(), CallResult>) {
    loop {
        if let Err(result) = once().await {
            results.count(result);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Starts clients that request a lot and never read. Half of them advertise a zero window; the others leave
/// the responses in the socket.
pub fn never_read(runtime: &Handle, address: &str, connections: usize) -> Attack {
    let address = address.to_owned();
    Attack::spawn(runtime, connections, move |number, results| {
        let address = address.clone();
        Box::pin(async move {
            loop {
                let ended = match number % 2 {
                    0 => no_window(&address).await,
                    _ => unread_socket(&address).await,
                };
                results.count(ended.err().unwrap_or(CallResult::Closed));
                sleep(RECONNECT_DELAY).await;
            }
        })
    })
}

async fn no_window(address: &str) -> Result<(), CallResult> {
    let mut wire = Connection::connect(address, 0).await?;
    let mut open = Vec::new();
    for number in 0..120 {
        let path = if number % 2 == 0 { "/quorate.v1.Events/WatchEvents" } else { CALLS[number / 2 % 4] };
        open.push(wire.begin(path, framed(&[])).await?);
    }
    wire.ended().await;
    Ok(())
}

/// Sends requests as raw HTTP/2 frames, because an HTTP/2 library would read the responses.
async fn unread_socket(address: &str) -> Result<(), CallResult> {
    let mut stream = TcpStream::connect(address).await.map_err(|_| CallResult::Closed)?;
    let mut bytes = preface(MAX_WINDOW);
    for number in 0..120_u32 {
        let path =
            if number % 2 == 0 { "/quorate.v1.Events/WatchEvents" } else { CALLS[number as usize / 2 % 4] };
        headers(&mut bytes, 2 * number + 1, address, path);
        http2_frame(&mut bytes, 0, 1, 2 * number + 1, &framed(&[]));
    }
    stream.write_all(&bytes).await.map_err(|_| CallResult::Closed)?;
    // Send a ping now and then to detect a closed connection without reading.
    while stream.write_all(&[]).await.is_ok() && !hung_up(&stream).await {
        sleep(BYTE_EVERY).await;
    }
    Ok(())
}

/// Returns whether the peer has closed the connection, by trying to send a ping.
async fn hung_up(stream: &TcpStream) -> bool {
    stream.take_error().ok().flatten().is_some()
        || stream
            .try_write(&[0, 0, 8, 6, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
            .is_err_and(|e| e.kind() != std::io::ErrorKind::WouldBlock)
}

/// Starts `concurrency` clients that send requests of megabytes, some of which announce gigabytes.
pub fn oversized(runtime: &Handle, address: &str, concurrency: usize) -> Attack {
    let address = address.to_owned();
    Attack::spawn(runtime, concurrency, move |number, results| {
        let address = address.clone();
        Box::pin(repeat(results.clone(), async move || {
            let wire = Connection::connect(&address, MAX_WINDOW).await?;
            let mut body = BytesMut::from(&framed(&vec![b'x'; HUGE >> (number % 2)])[..]);
            if number % 4 == 0 {
                body[1..5].copy_from_slice(&u32::MAX.to_be_bytes());
            }
            let body = body.freeze();
            while wire.is_open() {
                results.count(wire.call("/quorate.v1.Topology/SetAlias", body.clone()).await);
            }
            Ok(())
        }))
    })
}

/// Starts connections that never complete a request. Some send nothing; others send one byte per second of a
/// TLS, HTTP/1 or HTTP/2 opening.
pub fn half_open(runtime: &Handle, address: &str, connections: usize) -> Attack {
    let address = address.to_owned();
    Attack::spawn(runtime, connections, move |number, results| {
        let address = address.clone();
        Box::pin(async move {
            loop {
                let _ = send_slowly(&address, number % 5).await;
                results.count(CallResult::Closed);
                sleep(RECONNECT_DELAY).await;
            }
        })
    })
}

async fn send_slowly(address: &str, kind: usize) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let mut all = preface(MAX_WINDOW);
    headers(&mut all, 1, address, CALLS[0]);
    let (immediately, slowly): (&[u8], &[u8]) = match kind {
        0 => (b"", b""),
        1 => (b"", &all),
        2 => all.split_at(all.len() - 8),
        3 => (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", &[7; 64]),
        _ => (b"GET / HTTP/1.1\r\nhost: x\r\nx-long: ", &[b'y'; 64]),
    };
    stream.write_all(immediately).await?;
    let mut slowly = slowly.iter();
    let mut received = [0; 512];
    loop {
        match timeout(BYTE_EVERY, stream.read(&mut received)).await {
            Ok(Ok(0)) => return Ok(()),
            Ok(received) => drop(received?),
            Err(_) => {
                if let Some(byte) = slowly.next() {
                    stream.write_all(&[*byte]).await?;
                }
            }
        }
    }
}

/// Sends short calls as fast as possible over `connections` connections, with `concurrency` concurrent calls on
/// each.
pub fn flood(runtime: &Handle, address: &str, connections: usize, concurrency: usize) -> Attack {
    let address = address.to_owned();
    Attack::spawn(runtime, connections, move |_, results| {
        let address = address.clone();
        Box::pin(repeat(results.clone(), async move || {
            let wire = Arc::new(Connection::connect(&address, MAX_WINDOW).await?);
            let mut callers = JoinSet::new();
            for number in 0..concurrency {
                let (wire, results) = (wire.clone(), results.clone());
                callers.spawn(async move {
                    for call in CALLS.iter().cycle().skip(number) {
                        let result = wire.call(call, framed(&[])).await;
                        results.count(result);
                        if !wire.is_open() {
                            return;
                        }
                    }
                });
            }
            callers.join_all().await;
            Ok(())
        }))
    })
}

/// Starts clients that reconnect for every call, and clients that cancel each call immediately.
pub fn churn(runtime: &Handle, address: &str, concurrency: usize) -> Attack {
    let address = address.to_owned();
    Attack::spawn(runtime, concurrency, move |number, results| {
        let address = address.clone();
        Box::pin(repeat(results.clone(), async move || {
            let wire = Connection::connect(&address, MAX_WINDOW).await?;
            if number % 2 == 0 {
                results.count(wire.call(CALLS[0], framed(&[])).await);
                return Ok(());
            }
            loop {
                wire.call_and_cancel(CALLS[0]).await?;
                tokio::task::yield_now().await;
            }
        }))
    })
}

/// Returns the client's HTTP/2 preface and settings with this window size.
fn preface(window: u32) -> BytesMut {
    let mut bytes = BytesMut::from(&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..]);
    let mut settings = BytesMut::new();
    settings.put_u16(4);
    settings.put_u32(window);
    // A SETTINGS frame (type 4) with INITIAL_WINDOW_SIZE (4), then a WINDOW_UPDATE frame (type 8).
    http2_frame(&mut bytes, 4, 0, 0, &settings);
    http2_frame(&mut bytes, 8, 0, 0, &(MAX_WINDOW - 65_535).to_be_bytes());
    bytes
}

fn headers(bytes: &mut BytesMut, stream: u32, host: &str, path: &str) {
    let mut block = BytesMut::new();
    // HPACK: `:method: POST` and `:scheme: http` from the static table, then never-indexed literals.
    block.put_slice(&[0x83, 0x86]);
    for (name, value) in
        [(":path", path), (":authority", host), ("content-type", "application/grpc"), ("te", "trailers")]
    {
        block.put_u8(0x10);
        for text in [name, value] {
            block.put_u8(text.len() as u8);
            block.put_slice(text.as_bytes());
        }
    }
    http2_frame(bytes, 1, 4, stream, &block);
}

fn http2_frame(bytes: &mut BytesMut, kind: u8, flags: u8, stream: u32, content: &[u8]) {
    bytes.put_uint(content.len() as u64, 3);
    bytes.put_u8(kind);
    bytes.put_u8(flags);
    bytes.put_u32(stream);
    bytes.put_slice(content);
}

/// Event streams that are read normally.
pub struct Watchers {
    /// Number of streams that received each marker.
    received: Arc<Mutex<BTreeMap<String, usize>>>,
    /// The results of streams that ended unexpectedly.
    pub results: CallResults,
    tasks: JoinSet<()>,
}

/// Streams per connection; the node allows 128.
const STREAMS: usize = 125;
/// Prefix of the marker text in a test event.
pub const MARKER_PREFIX: &str = "load-mark-";

impl Watchers {
    /// Opens `count` streams and waits for the response headers of each.
    pub async fn open(address: String, count: usize) -> Result<Watchers, CallResult> {
        let mut watchers =
            Watchers { received: Arc::default(), results: CallResults::default(), tasks: JoinSet::new() };
        for begin in (0..count).step_by(STREAMS) {
            let wire = Arc::new(Connection::connect(&address, 65_535).await?);
            for _ in begin..count.min(begin + STREAMS) {
                // Request only new events.
                let mut stream = wire.watch("/quorate.v1.Events/WatchEvents", framed(&[0x10, 0x01])).await?;
                let (received, results, wire) =
                    (watchers.received.clone(), watchers.results.clone(), wire.clone());
                watchers.tasks.spawn(async move {
                    let _wire = wire;
                    while let Some(part) = stream.data().await {
                        let part: Bytes = match part {
                            Ok(part) => part,
                            Err(error) => return results.count(error.into()),
                        };
                        let _ = stream.flow_control().release_capacity(part.len());
                        for marker in markers(&part) {
                            *received
                                .lock()
                                .unwrap_or_else(PoisonError::into_inner)
                                .entry(marker)
                                .or_default() += 1;
                        }
                    }
                    results.count(CallResult::Closed);
                });
            }
        }
        Ok(watchers)
    }

    /// Returns how many streams have received this marker.
    pub fn received_count(&self, marker: &str) -> usize {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).get(marker).copied().unwrap_or(0)
    }
}

/// Returns the distinct markers in a chunk of a response.
fn markers(part: &[u8]) -> std::collections::BTreeSet<String> {
    let text = String::from_utf8_lossy(part);
    let ends = text.split(MARKER_PREFIX).skip(1);
    ends.map(|end| {
        MARKER_PREFIX.to_owned() + &end.chars().take_while(char::is_ascii_digit).collect::<String>()
    })
    .collect()
}
