//! A client session on a `move-sessions` listener, from its login through any number of primaries.
//!
//! A session relays commands (`pump`) until a switchover holds it at a transaction boundary or its server is
//! lost. If its whole state is known, it then continues on the next primary (`relocate`). Otherwise it is closed.

mod findings;
pub mod ids;
pub mod link;
pub mod login;
pub mod pacing;
mod pump;
pub mod queries;
mod relocate;
mod restore;
pub mod settings;

use std::{
    future::{Pending, pending, poll_fn},
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::future::{AbortRegistration, Abortable};

use self::{
    ids::SessionId,
    link::Link,
    pump::{Event, Timers},
    relocate::Examination,
    settings::Sessions,
};
use super::{
    connection::{ClientStream, Routed},
    files::FilePermit,
    listener::{ConnectionGuard, Listener},
    protocol::{Reason, relay::Relay},
    verify::Checkpoint,
};
use quorate_model::address::Address;

/// How long after the start of a hold a session may take to reach a transaction boundary.
pub(crate) const BOUNDARY_DEADLINE: Duration = Duration::from_millis(350);
/// How long a client that is being closed has to take its last response.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A session's entry in the listener's table of connections.
struct Registration {
    address: Address,
    guard: ConnectionGuard,
    replaced: Abortable<Pending<()>>,
}

impl Registration {
    fn new(address: Address, guard: ConnectionGuard, abort: AbortRegistration) -> Self {
        Self { address, guard, replaced: Abortable::new(pending(), abort) }
    }

    /// Returns whether the route has dropped the server, and wakes the task when it does.
    fn is_replaced(&mut self, context: &mut Context<'_>) -> bool {
        Pin::new(&mut self.replaced).poll(context).is_ready() || self.guard.traffic.drain.has_switched_over()
    }

    /// Runs `work` unless the server is replaced first. A frozen server would never let it end.
    async fn unless_replaced<T>(&mut self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = work => result,
            _ = &mut self.replaced => Err(io::Error::other("the server was replaced")),
        }
    }
}

/// A session's connection to its current server.
struct Server {
    link: Link,
    registration: Registration,
    checkpoint: Checkpoint,
}

struct Session {
    listener: Arc<Listener>,
    sessions: Arc<Sessions>,
    permit: Arc<FilePermit>,
    proxy_header: String,
    client: Link,
    relay: Relay,
    id: SessionId,
    has_moved: bool,
    /// When the session reached its current server.
    logged_in_at: Instant,
    /// The number of the command that waited during the last move, and was thus meant for the previous server.
    held_command: Option<u64>,
}

/// Why a session stopped using its server.
enum Departure {
    /// The client has left, and nothing remains to be done.
    ClientLeft,
    Close(Reason),
    /// The server is replaced, or the connection to it has failed.
    Move,
    /// The session has been examined before the fence.
    Examined(Examination),
}

impl From<io::Error> for Departure {
    fn from(_: io::Error) -> Self {
        Self::Move
    }
}

/// Serves a client whose server has sent its greeting.
pub async fn serve(
    client: impl ClientStream + 'static,
    routed: Routed,
    listener: Arc<Listener>,
    sessions: Arc<Sessions>,
    permit: Arc<FilePermit>,
) {
    let proxy_header = if listener.spec.proxy_protocol { client.introduction() } else { String::new() };
    let Routed { address, server, guard, registration } = routed;
    let mut registration = Registration::new(address.clone(), guard, registration);
    let (mut id, settings) = (sessions.ids.register(), sessions.settings());
    let is_local = client.is_unix_socket();
    let logging_in =
        login::relay_first(Link::new(client), is_local, Link::new(server), &address, id.value(), &settings);
    let login::LoggedIn { client, server: link, greeting, relay } =
        match registration.unless_replaced(Box::pin(logging_in)).await {
            Ok(logged_in) => logged_in,
            Err(error) => return tracing::debug!(server = %address, "a client's login ended: {error}"),
        };
    id.attach(&address, greeting.connection_id);
    let checkpoint = listener.checkpoint(&address);
    let session = Session {
        listener,
        sessions,
        permit,
        proxy_header,
        client,
        relay,
        id,
        has_moved: false,
        logged_in_at: Instant::now(),
        held_command: None,
    };
    session.run(Server { link, registration, checkpoint }).await;
}

impl Session {
    async fn run(mut self, mut server: Server) {
        loop {
            let Err(departure) = self.use_server(&mut server).await;
            if !matches!(departure, Departure::ClientLeft) && !self.is_cleared(&mut server).await {
                return server.link.quit(self.relay.is_busy());
            }
            let examination = match departure {
                Departure::ClientLeft => return server.link.quit(self.relay.is_busy()),
                Departure::Close(reason) => {
                    self.id.leave();
                    self.count_unmoved(reason);
                    Box::pin(self.drop_temporary_tables(&mut server)).await;
                    server.link.quit(self.relay.is_busy());
                    drop(server.registration);
                    return self.client.close(LAST_RESPONSE_TIMEOUT).await;
                }
                Departure::Move => None,
                Departure::Examined(examination) => Some(examination),
            };
            match Box::pin(self.relocate(server, examination)).await {
                Some(next) => server = next,
                None => return,
            }
        }
    }

    /// Waits until the client may get the rest of its last response. Returns `false` if it never may.
    async fn is_cleared(&mut self, server: &mut Server) -> bool {
        if std::mem::take(&mut self.relay.may_confirm_commit) {
            server.checkpoint.on_answer();
        }
        poll_fn(|context| match server.checkpoint.poll(context) {
            Poll::Pending if server.registration.is_replaced(context) => Poll::Ready(false),
            verdict => verdict.map(|verdict| verdict.is_ok()),
        })
        .await
    }

    /// Relays commands until the session must leave the server.
    async fn use_server(&mut self, server: &mut Server) -> Result<std::convert::Infallible, Departure> {
        let mut timers = Timers::default();
        loop {
            match poll_fn(|context| self.poll_event(context, server, &mut timers)).await? {
                Event::NeedsSnapshot => Box::pin(self.take_snapshot(server)).await?,
                Event::NeedsStatus => {
                    Box::pin(self.read_status(server)).await?;
                    if self.relay.state.is_status_outdated() {
                        return Err(Departure::Close(Reason::UnknownState));
                    }
                }
                Event::MayDisturbFence => Box::pin(self.leave_before_fence(server)).await?,
                Event::ChangeUser => Box::pin(self.change_user(server)).await?,
                Event::Opaque => return Err(Box::pin(self.forward_opaque(server)).await),
            }
        }
    }

    /// Forwards bytes for a client whose commands the proxy cannot follow, until the next hold.
    async fn forward_opaque(&mut self, server: &mut Server) -> Departure {
        self.relay.state.obstruct(Reason::Protocol);
        server.checkpoint.on_command();
        poll_fn(|context| {
            let registration = &mut server.registration;
            if registration.guard.traffic.drain.is_requested(context) || registration.is_replaced(context) {
                return Poll::Ready(Departure::Close(Reason::Protocol));
            }
            let traffic = &registration.guard.traffic;
            let (link, checkpoint) = (&mut server.link, &mut server.checkpoint);
            let may_answer = |context: &Context<'_>, is_new| {
                if is_new {
                    checkpoint.on_answer();
                }
                checkpoint.poll(context).map(|verdict| verdict.is_ok())
            };
            if link.poll_forward(context, &mut self.client, &traffic.down, may_answer).is_ready() {
                return Poll::Ready(Departure::Move);
            }
            let may_ask = |_: &Context<'_>, is_new| {
                if is_new {
                    checkpoint.on_request();
                }
                Poll::Ready(true)
            };
            self.client.poll_forward(context, link, &traffic.up, may_ask).map(|_| Departure::ClientLeft)
        })
        .await
    }

    fn count_unmoved(&self, reason: Reason) {
        let user = String::from_utf8_lossy(&self.relay.login.user);
        tracing::debug!(
            id = self.id.value(),
            ?user,
            reason = reason.label(),
            "closed a session that cannot move"
        );
        self.sessions.count_unmoved(reason);
        self.listener.counts.ended.fetch_add(1, Relaxed);
    }
}
