//! Limits the number of concurrent requests. A request over the limit is refused with the reason `OVERLOADED`
//! before its message is read, so that running requests finish and memory stays bounded.

use std::{
    collections::HashMap,
    convert::Infallible,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture};
use http_body::Frame;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::AbortHandle,
    time::{sleep, timeout_at},
};
use tonic::{
    Code, Status,
    codegen::{Body, Bytes, Service, http},
    service::{AxumBody, AxumRouter, Routes},
};

use super::{
    bounded_listener::{Connections, StreamPermit, remote},
    call::authentication::{Admitted, Authenticator},
    status::status,
};
use quorate_proto::{Rpc as _, v1 as pb};

/// The maximum number of concurrent short requests.
const MAX_CONCURRENT_REQUESTS: usize = 256;
/// The share of one client connection, as pairs of (free permits at least, concurrent requests at most). The
/// share shrinks as the node fills up, so that a client with one request at a time is served even while
/// others flood the node.
const CLIENT_CONNECTION_SHARE: [(usize, usize); 3] = [(128, 64), (64, 8), (0, 1)];
/// The share of another node's connection, which carries the calls of many clients.
const NODE_CONNECTION_SHARE: [(usize, usize); 1] = [(0, MAX_CONCURRENT_REQUESTS)];
/// The maximum number of concurrent backups. Each holds a copy of the whole state.
const MAX_CONCURRENT_BACKUPS: usize = 2;
const MAX_CONCURRENT_EXPORTS: usize = 4;
/// The sum of the sizes of the requests in progress, in bytes.
const REQUEST_BYTES_IN_ALL: usize = 16 << 20;
/// The first bytes of a request do not count towards that sum, so that large requests cannot lock out ordinary ones.
const UNCOUNTED_BYTES: usize = 16 << 10;
/// The time within which a request must have arrived completely.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time within which the client must have read a response or a backup.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const BACKUP_TIMEOUT: Duration = Duration::from_secs(300);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The delay after which a refused client is told to retry.
const RETRY_AFTER_MS: u64 = 500;

/// The methods that keep their connection for as long as the client likes.
const STREAMS: [&str; 3] =
    [pb::WatchEventsRequest::PATH, pb::WatchHoldsRequest::PATH, "/grpc.health.v1.Health/Watch"];

/// The class of a call. Each class has its own limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallClass {
    /// An ordinary request with a prompt response.
    Short,
    /// A stream or a long poll.
    LongRunning,
    /// A stream of the whole state.
    Backup,
    /// A stream of a server's binlogs.
    Export,
}

impl CallClass {
    fn from_path(path: &str) -> Self {
        match path {
            "/quorate.v1.Events/WatchEvents"
            | "/quorate.v1.Events/WatchHolds"
            | "/quorate.v1.Recovery/WaitRecovery"
            | "/quorate.v1.Recovery/WaitDrill"
            | "/quorate.v1.Arrange/WaitOperation"
            | "/quorate.v1.Reseeds/WaitReseed"
            | "/grpc.health.v1.Health/Watch" => Self::LongRunning,
            "/quorate.v1.Nodes/Backup" => Self::Backup,
            "/quorate.v1.Arrange/ExportErrant" => Self::Export,
            path if path.starts_with("/grpc.reflection.") => Self::LongRunning,
            _ => Self::Short,
        }
    }

    fn response_timeout(self) -> Option<Duration> {
        match self {
            Self::Short => Some(RESPONSE_TIMEOUT),
            Self::Backup => Some(BACKUP_TIMEOUT),
            Self::Export => Some(EXPORT_TIMEOUT),
            Self::LongRunning => None,
        }
    }
}

/// The permits for concurrent requests.
#[derive(Clone)]
pub struct Permits {
    short: Arc<Semaphore>,
    long_running: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    exports: Arc<Semaphore>,
    request_bytes: Arc<Semaphore>,
    max_long_running: usize,
    connection_share: &'static [(usize, usize)],
    /// The number of running short requests of each connection.
    by_connection: Arc<Mutex<HashMap<SocketAddr, usize>>>,
}

/// The permit of one request. It is released when dropped.
struct Permit {
    _permit: OwnedSemaphorePermit,
    counted_for: Option<(Permits, SocketAddr)>,
    stream: Option<StreamPermit>,
    bytes: ByteBudget,
}

/// The share of [`REQUEST_BYTES_IN_ALL`] that one request has used. It is released when the last clone is dropped.
#[derive(Clone)]
pub struct ByteBudget {
    all: Arc<Semaphore>,
    used: Arc<Mutex<(usize, Option<OwnedSemaphorePermit>)>>,
}

impl ByteBudget {
    /// Returns the share once the request has been handled, which for a stream is long before its end.
    fn release(&self) {
        self.used.lock().unwrap_or_else(PoisonError::into_inner).1 = None;
    }

    /// Counts bytes that have arrived, or refuses the request.
    pub fn take(&self, bytes: usize) -> Result<(), Status> {
        let (received, permits) = &mut *self.used.lock().unwrap_or_else(PoisonError::into_inner);
        *received = received.saturating_add(bytes);
        let counted = u32::try_from(bytes.min(received.saturating_sub(UNCOUNTED_BYTES))).unwrap_or(u32::MAX);
        let permit = self.all.clone().try_acquire_many_owned(counted);
        let permit =
            permit.map_err(|_| overloaded(REQUEST_BYTES_IN_ALL, "bytes of requests", "on this node"))?;
        match permits {
            Some(permits) => permits.merge(permit),
            None => *permits = Some(permit),
        }
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some((places, from)) = &self.counted_for else { return };
        let mut by_connection = places.by_connection.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = by_connection.get_mut(from) {
            *count -= 1;
            if *count == 0 {
                by_connection.remove(from);
            }
        }
    }
}

impl Permits {
    /// Returns the permits of the client port, which allows `max_long_running` streams and long polls.
    pub fn for_clients(max_long_running: usize) -> Self {
        Self::new(max_long_running, &CLIENT_CONNECTION_SHARE)
    }

    /// Returns the permits for calls that other nodes forward, each over one connection.
    pub(crate) fn for_nodes() -> Self {
        Self::new(MAX_CONCURRENT_REQUESTS, &NODE_CONNECTION_SHARE)
    }

    fn new(most_lasting: usize, of_one: &'static [(usize, usize)]) -> Self {
        Self {
            short: Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS)),
            long_running: Arc::new(Semaphore::new(most_lasting)),
            backups: Arc::new(Semaphore::new(MAX_CONCURRENT_BACKUPS)),
            exports: Arc::new(Semaphore::new(MAX_CONCURRENT_EXPORTS)),
            request_bytes: Arc::new(Semaphore::new(REQUEST_BYTES_IN_ALL)),
            max_long_running: most_lasting,
            connection_share: of_one,
            by_connection: Arc::default(),
        }
    }

    fn acquire(&self, kind: CallClass, from: Option<SocketAddr>) -> Result<Permit, Status> {
        let (semaphore, max, what) = match kind {
            CallClass::Short => (&self.short, MAX_CONCURRENT_REQUESTS, "requests"),
            CallClass::LongRunning => (&self.long_running, self.max_long_running, "streams and waits"),
            CallClass::Backup => (&self.backups, MAX_CONCURRENT_BACKUPS, "backups"),
            CallClass::Export => (&self.exports, MAX_CONCURRENT_EXPORTS, "exports"),
        };
        let permit =
            semaphore.clone().try_acquire_owned().map_err(|_| overloaded(max, what, "on this node"))?;
        let from = from.filter(|_| kind == CallClass::Short);
        if let Some(from) = from {
            let mut by_connection = self.by_connection.lock().unwrap_or_else(PoisonError::into_inner);
            let count = by_connection.entry(from).or_default();
            let free = self.short.available_permits();
            let of_one = self
                .connection_share
                .iter()
                .find(|(min_free, _)| free >= *min_free)
                .map_or(1, |(_, max)| *max);
            if *count >= of_one {
                return Err(overloaded(of_one, what, "on this connection"));
            }
            *count += 1;
        }
        let bytes = ByteBudget { all: self.request_bytes.clone(), used: Arc::default() };
        Ok(Permit {
            _permit: permit,
            counted_for: from.map(|from| (self.clone(), from)),
            stream: None,
            bytes,
        })
    }
}

/// Returns the error for a request that exceeds a limit.
pub fn overloaded(most: usize, what: &str, scope: &str) -> Status {
    let text = format!("too many concurrent {what} {scope} (limit: {most}); nothing was done, try again");
    status(
        Code::ResourceExhausted,
        "OVERLOADED",
        text,
        vec![("most", most.to_string())],
        Some(RETRY_AFTER_MS),
    )
}

/// The checks that run before a request reaches its route.
#[derive(Clone, Default)]
pub struct Guards {
    /// The limits on concurrent requests.
    pub places: Option<Permits>,
    /// The connection table, which is notified of each request.
    pub guests: Option<Connections>,
    /// Authentication and authorization.
    pub entry: Option<Arc<Authenticator>>,
}

/// Wraps the routes in the given checks.
pub fn limited(routes: Routes, rules: Guards) -> Routes {
    let inner = routes.into_axum_router();
    Routes::from(AxumRouter::new().fallback_service(Limited { inner, rules }))
}

#[derive(Clone)]
struct Limited {
    inner: AxumRouter,
    rules: Guards,
}

type HttpResponse = http::Response<AxumBody>;

impl Service<http::Request<AxumBody>> for Limited {
    type Response = HttpResponse;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<HttpResponse, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<AxumBody>>::poll_ready(&mut self.inner, context)
    }

    fn call(&mut self, request: http::Request<AxumBody>) -> Self::Future {
        let Guards { places, guests, entry } = &self.rules;
        if let Some(guests) = guests {
            guests.record_request(request.extensions());
        }
        let Some(places) = places else {
            return self.inner.call(request).boxed();
        };
        let kind = CallClass::from_path(request.uri().path());
        let mut request_permit = match places.acquire(kind, remote(request.extensions())) {
            Ok(request_permit) => request_permit,
            Err(status) => return std::future::ready(Ok(status.into_http())).boxed(),
        };
        if let Some(DeferredBudget(deferred)) = request.extensions().get() {
            let _ = deferred.set(request_permit.bytes.clone());
        }
        let request = match kind {
            // Reflection is the only method whose requests are a stream.
            CallClass::LongRunning if request.uri().path().starts_with("/grpc.reflection.") => request,
            CallClass::Short | CallClass::LongRunning | CallClass::Backup | CallClass::Export => {
                request.map(|body| bounded(body, request_permit.bytes.clone()))
            }
        };
        let (mut request, mut inner) = (request, self.inner.clone());
        let entry = entry.clone().map(|entry| (entry.evidence(&request), entry));
        let streams = guests.clone().filter(|_| STREAMS.contains(&request.uri().path()));
        async move {
            if let Some((evidence, entry)) = entry {
                match entry.admit(evidence).await {
                    Ok(admitted) => request.extensions_mut().insert(admitted),
                    Err(status) => return Ok(status.into_http()),
                };
            }
            if let Some(connections) = streams {
                match connections.open_stream(request.extensions()) {
                    Ok(permit) => request_permit.stream = permit,
                    Err(status) => return Ok(status.into_http()),
                }
            }
            let admitted = request.extensions().get::<Admitted>().cloned();
            let mut response = inner.call(request).await?;
            request_permit.bytes.release();
            // The HTTP port, which calls the API in process, reads the caller's permissions from here.
            if let Some(admitted) = admitted {
                response.extensions_mut().insert(admitted);
            }
            Ok(response
                .map(|body| AxumBody::new(TimedBody::new(body, request_permit, kind.response_timeout()))))
        }
        .boxed()
    }
}

/// A request extension through which the HTTP port gets the request's budget, for the JSON that it reads.
#[derive(Clone, Default)]
pub struct DeferredBudget(pub Arc<OnceLock<ByteBudget>>);

/// Wraps a request body so that it fails unless it fits the budget and arrives within [`REQUEST_TIMEOUT`].
fn bounded(body: AxumBody, budget: ByteBudget) -> AxumBody {
    let until = tokio::time::Instant::now() + REQUEST_TIMEOUT;
    let parts = futures::stream::try_unfold(
        (body.into_data_stream(), budget),
        move |(mut parts, budget)| async move {
            match timeout_at(until, parts.try_next()).await {
                Ok(part) => {
                    let Some(part) = part? else { return Ok(None) };
                    budget.take(part.len())?;
                    Ok(Some((part, (parts, budget))))
                }
                Err(_) => {
                    let text = format!("the request did not arrive within {} s", REQUEST_TIMEOUT.as_secs());
                    let late = status(Code::DeadlineExceeded, "REQUEST_TOO_SLOW", text, vec![], None);
                    Err(Box::<dyn std::error::Error + Send + Sync>::from(late))
                }
            }
        },
    );
    AxumBody::from_stream(parts)
}

/// A response body that is discarded if the client does not read it in time. It holds the request's permit.
struct TimedBody {
    inner: Arc<Mutex<Option<(AxumBody, Permit)>>>,
    /// The task that discards the body.
    timer: Option<AbortHandle>,
}

impl TimedBody {
    fn new(body: AxumBody, place: Permit, within: Option<Duration>) -> Self {
        let inner = Arc::new(Mutex::new(Some((body, place))));
        let end = within.filter(|_| !is_finished(&inner)).map(|within| {
            let inner = inner.clone();
            let end = async move {
                sleep(within).await;
                inner.lock().unwrap_or_else(PoisonError::into_inner).take();
            };
            tokio::spawn(end).abort_handle()
        });
        Self { inner, timer: end }
    }
}

/// Returns whether the body has nothing more to send.
fn is_finished(inner: &Mutex<Option<(AxumBody, Permit)>>) -> bool {
    let inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
    inner.as_ref().is_none_or(|(body, _)| body.is_end_stream())
}

impl Drop for TimedBody {
    fn drop(&mut self) {
        if let Some(end) = &self.timer {
            end.abort();
        }
    }
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((body, _)) = inner.as_mut() else {
            return Poll::Ready(Some(Err("the client did not read the response in time".into())));
        };
        let frame = ready!(Pin::new(body).poll_frame(context));
        if frame.is_none() {
            inner.take();
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        is_finished(&self.inner)
    }
}
