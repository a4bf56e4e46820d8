//! Traits for what Raft needs from its environment: a disk, a network and a process. The daemon uses the real
//! ones (`store::dir`, `tcp`, tokio). The simulation supplies its own, and runs the rest of this module
//! unchanged.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{BoxFuture, FutureExt as _};
use tonic::body::Body;
use tonic::codegen::{Service, StdError, http};
use tonic::transport::Channel;

use super::error::OpenError;
use super::options::Options;
pub use super::store::StoreError;
pub use super::store::backend::{
    Batch, MarkFile, Pair, Pairs, StartQueue, StorageBackend, Tree, UnverifiedDatabase,
};
pub use super::store::high_water::{BYTES as MARK_BYTES, blank as blank_mark};
pub use super::store::sync::{Job, Queue, Worker};

/// A node's data directory and the disk that holds it.
pub trait Disk: Send + Sync {
    /// Locks and opens the directory, creating it if necessary. May block for a long time.
    fn open(&self, options: &Options) -> Result<Directory, OpenError>;
    /// Returns the free space on the disk.
    fn free_bytes(&self) -> io::Result<u64>;
}

/// A data directory that this process has locked.
pub struct Directory {
    /// The directory's random id (P9).
    pub incarnation: String,
    /// The directory's database.
    pub found: UnverifiedDatabase,
}

/// The network to the other nodes.
pub trait Net: Send + Sync {
    /// Returns a connection to `address` that is opened on first use and reopened when it breaks. With TLS,
    /// the server must prove that it is `node_id`. The error is a human-readable message.
    fn dial_lazily(&self, node_id: u64, address: &str) -> Result<PeerConnection, String>;
}

/// A connection that carries gRPC.
#[derive(Clone)]
pub enum PeerConnection {
    /// HTTP/2 over TCP.
    Tcp(Channel),
    /// Another transport, such as the simulated network.
    Other(Arc<dyn PeerTransport>),
}

/// The future of a call's response or transport error.
pub type ResponseFuture = BoxFuture<'static, Result<http::Response<Body>, StdError>>;

/// A transport that delivers a request to a peer and returns the response.
pub trait PeerTransport: Send + Sync {
    /// Sends a request. The call starts when the future is polled, and is cancelled when it is dropped.
    fn carry(&self, call: http::Request<Body>) -> ResponseFuture;
}

impl Service<http::Request<Body>> for PeerConnection {
    type Response = http::Response<Body>;
    type Error = StdError;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            PeerConnection::Tcp(channel) => channel.poll_ready(context).map_err(StdError::from),
            PeerConnection::Other(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, call: http::Request<Body>) -> ResponseFuture {
        match self {
            PeerConnection::Tcp(channel) => channel.call(call).map(|end| end.map_err(StdError::from)).boxed(),
            PeerConnection::Other(carrier) => carrier.carry(call),
        }
    }
}

/// A simulated process in which a node's tasks run.
pub trait Process: Send + Sync {
    /// Wraps `task`. The caller spawns the result in its place.
    fn task(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()>;
    /// Returns 64 random bits.
    fn chance(&self) -> u64;
}

/// The environment of one node.
#[derive(Clone)]
pub struct Ports {
    pub disk: Arc<dyn Disk>,
    pub net: Arc<dyn Net>,
    /// The simulated process; `None` uses the real threads and the system's randomness.
    pub process: Option<Arc<dyn Process>>,
}
