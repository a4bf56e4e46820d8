//! A minimal gRPC client over HTTP/2 that can behave well or misbehave.

use bytes::{BufMut, Bytes, BytesMut};
use h2::{
    RecvStream,
    client::{Builder, SendRequest},
};
use http::{HeaderMap, Request};
use std::fmt;
use tokio::{net::TcpStream, task::JoinHandle};

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallResult {
    /// With a gRPC code; 0 is success.
    Code(u8),
    /// The stream was reset.
    Reset,
    /// The connection was closed, or there was none.
    Closed,
}

/// Names of the gRPC codes, by number.
const CODES: [&str; 17] = [
    "ok",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

impl CallResult {
    /// Success.
    pub const OK: Self = Self::Code(0);
    /// The node is overloaded.
    pub const OVERLOADED: Self = Self::Code(8);
    /// The request exceeds the size limit.
    pub const TOO_LONG: Self = Self::Code(11);

    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        headers.get("grpc-status")?.to_str().ok()?.parse().ok().map(Self::Code)
    }
}

impl fmt::Display for CallResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => f.write_str(CODES.get(usize::from(*code)).unwrap_or(&"unknown gRPC code")),
            Self::Reset => f.write_str("reset"),
            Self::Closed => f.write_str("closed"),
        }
    }
}

impl From<h2::Error> for CallResult {
    fn from(error: h2::Error) -> Self {
        match error.is_reset() {
            true => Self::Reset,
            false => Self::Closed,
        }
    }
}

/// A connection. Dropping it closes it.
pub struct Connection {
    send: SendRequest<Bytes>,
    address: String,
    driver: Option<JoinHandle<()>>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(drive) = &self.driver {
            drive.abort();
        }
    }
}

impl Connection {
    /// Connects with a flow-control window of `window` bytes per stream.
    pub async fn connect(address: &str, window: u32) -> Result<Connection, CallResult> {
        let stream = TcpStream::connect(address).await.map_err(|_| CallResult::Closed)?;
        let mut builder = Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(window.max(65_535));
        let (send, connection) = builder.handshake(stream).await?;
        let drive = tokio::spawn(async move {
            let _ = connection.await;
        });
        Ok(Connection { send, address: address.to_owned(), driver: Some(drive) })
    }

    /// Returns whether the connection is still open.
    pub fn is_open(&self) -> bool {
        self.driver.as_ref().is_some_and(|drive| !drive.is_finished())
    }

    /// Waits until the connection closes.
    pub async fn ended(&mut self) {
        if let Some(drive) = self.driver.take() {
            let _ = drive.await;
        }
    }

    /// Sends a request and returns the future of its response.
    pub async fn begin(&self, path: &str, body: Bytes) -> Result<h2::client::ResponseFuture, CallResult> {
        let mut send = self.send.clone().ready().await?;
        let request = Request::post(format!("http://{}{path}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .map_err(|_| CallResult::Closed)?;
        let (response, mut stream) = send.send_request(request, false)?;
        stream.send_data(body, true)?;
        Ok(response)
    }

    /// Starts a call and cancels it immediately.
    pub async fn call_and_cancel(&self, path: &str) -> Result<(), CallResult> {
        let mut send = self.send.clone().ready().await?;
        let request = Request::post(format!("http://{}{path}", self.address))
            .body(())
            .map_err(|_| CallResult::Closed)?;
        let (_, mut stream) = send.send_request(request, false)?;
        stream.send_reset(h2::Reason::CANCEL);
        Ok(())
    }

    /// Starts a call and returns its response stream.
    pub async fn watch(&self, path: &str, body: Bytes) -> Result<RecvStream, CallResult> {
        let response = self.begin(path, body).await?.await?;
        match CallResult::from_headers(response.headers()) {
            Some(result) => Err(result),
            None => Ok(response.into_body()),
        }
    }

    /// Makes a call, and reads and discards the whole response.
    pub async fn call(&self, path: &str, body: Bytes) -> CallResult {
        match self.watch(path, body).await {
            Ok(stream) => read_to_end(stream).await,
            Err(result) => result,
        }
    }
}

async fn read_to_end(mut stream: RecvStream) -> CallResult {
    while let Some(part) = stream.data().await {
        match part {
            Ok(part) => {
                let _ = stream.flow_control().release_capacity(part.len());
            }
            Err(error) => return error.into(),
        }
    }
    match stream.trailers().await {
        Ok(trailers) => trailers.as_ref().and_then(CallResult::from_headers).unwrap_or(CallResult::Closed),
        Err(error) => error.into(),
    }
}

/// Prepends the gRPC length prefix to a message.
pub fn framed(message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(5 + message.len());
    bytes.put_u8(0);
    bytes.put_u32(message.len() as u32);
    bytes.put_slice(message);
    bytes.freeze()
}
