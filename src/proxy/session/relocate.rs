//! Continues a session on the next primary: waits for it, logs in, recreates the state and verifies it.

use std::{
    future::poll_fn,
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout_at};

use super::{LAST_RESPONSE_TIMEOUT, Registration, Server, Session, link::Link, login, queries::exchange};
use crate::{
    model::address::Address,
    proxy::{
        connection::{RETRY_INTERVAL, RETRY_INTERVAL_MAX, wait_until_unrouted},
        dial::{Dial, ServerConnection},
        handshake,
        protocol::{
            Reason,
            handshake::Greeting,
            snapshot::{Request, Snapshot},
            state::Checks,
        },
        route::Route,
    },
};

/// How long after its server has closed the connection a session first checks whether that server still runs.
/// A failover's fence may close sessions just before the proxy learns of it.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// Sessions without a waiting command spread their logins over this time, so that busy sessions go first.
const IDLE_SPREAD_MS: u32 = 500;

/// The commands that recreate a session.
pub struct Plan {
    snapshot: Snapshot,
    requests: Vec<Request>,
    /// The statements that `requests` prepare, in order.
    statements: Vec<u32>,
}

/// Why an attempt to continue on a server has failed.
struct Failure {
    reason: Reason,
    text: String,
    /// Another attempt on the same primary would fail too.
    is_final: bool,
}

impl Failure {
    fn lasting(reason: Reason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into(), is_final: true }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let is_final = matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData);
        Self { reason: Reason::LoginFailed, text: error.to_string(), is_final }
    }
}

/// Returns the primary, or the candidate while that is being promoted.
fn target(route: &Route) -> Option<&Address> {
    route.groups.iter().flatten().next().or(route.candidate.as_ref())
}

impl Session {
    pub(super) fn password(&self) -> Result<Arc<str>, Reason> {
        self.sessions.settings().password(&self.relay.login.user).ok_or(Reason::NoPassword)
    }

    /// Decides whether the session may move, and how.
    pub(super) fn plan(&self, checks: Checks) -> Result<Plan, Reason> {
        self.password()?;
        if let Some(reason) = self.relay.open_work() {
            return Err(reason);
        }
        let snapshot = self.relay.state.verdict(checks)?;
        let mut requests = snapshot.restore_role().ok_or(Reason::UnknownState)?;
        let statements = self.relay.statements.restore(&mut requests)?;
        requests.extend(snapshot.restore_settings(self.relay.state.autocommit()));
        requests.push(snapshot.question.request());
        Ok(Plan { snapshot, requests, statements })
    }

    /// Leaves a server. Returns the next one, or `None` if the session has ended.
    pub(super) async fn relocate(&mut self, server: Server, checks: Checks) -> Option<Server> {
        let Server { link, mut registration, dialect } = server;
        let is_expected = poll_fn(|context| {
            let is_held = registration.guard.traffic.drain.is_requested(context);
            Poll::Ready(is_held || registration.is_replaced(context))
        });
        // Only a session that was held has checks. Its server may have been released again since the fence.
        let is_expected = is_expected.await || checks != Checks::default();
        let (old, deadline) = (registration.address.clone(), Instant::now() + self.listener.shared.hold);
        let last_words = link.buffers.inbox.clone();
        link.quit(self.relay.is_busy());
        drop(registration);
        if self.client.has_ended {
            self.client.close(LAST_RESPONSE_TIMEOUT).await;
            return None;
        }
        self.id.leave();
        let plan = self.plan(checks);
        if plan.is_err() {
            self.close(&last_words).await;
        }
        if !is_expected && timeout_at(deadline, self.is_running(&old)).await == Ok(true) {
            // An operator killed the session, or it was idle for too long.
            self.close(&last_words).await;
            return None;
        }
        let plan = plan.inspect_err(|reason| self.count_unmoved(*reason)).ok()?;
        self.relay.state.on_leaving(checks);
        let mut failure = Failure::lasting(Reason::NoPrimary, "no primary became available in time");
        match timeout_at(deadline, self.find_primary(&plan, dialect.is_mariadb, &mut failure)).await {
            Ok(Some(server)) => {
                self.has_moved = true;
                let _ = poll_fn(|context| Poll::Ready(self.client.poll_disconnect(context))).await;
                self.held_command = (!self.client.buffers.inbox.is_empty()).then_some(self.relay.commands);
                self.sessions.moved.fetch_add(1, Relaxed);
                return Some(server);
            }
            _ if self.client.has_ended => return None,
            _ => {}
        }
        if self.sessions.may_warn() {
            let user = String::from_utf8_lossy(&self.relay.login.user);
            tracing::warn!(?user, "closed a session that could not continue on a primary: {}", failure.text);
        }
        self.count_unmoved(failure.reason);
        self.close(&[]).await;
        None
    }

    /// Closes the client's connection, after the error with which the server closed its own.
    async fn close(&mut self, last_words: &[u8]) {
        self.client.buffers.outbox.extend_from_slice(last_words);
        self.client.close(LAST_RESPONSE_TIMEOUT).await;
    }

    /// Returns `true` once the server greets a new connection, and `false` once it is no longer the primary.
    async fn is_running(&self, server: &Address) -> bool {
        let probing = async {
            let mut interval = PROBE_AFTER;
            loop {
                sleep(interval).await;
                interval = (interval * 2).min(RETRY_INTERVAL_MAX);
                if let Ok(ServerConnection { stream, refusal: None }) = self.dial(server).finish().await {
                    tokio::spawn(handshake::finish(stream));
                    return;
                }
            }
        };
        let mut route = self.listener.route();
        tokio::select! {
            biased;
            () = wait_until_unrouted(&mut route, server) => false,
            () = probing => true,
        }
    }

    fn dial(&self, server: &Address) -> Dial {
        Dial::start(&self.listener.shared, server, &self.proxy_header, &self.permit)
    }

    /// Tries until the session continues on a primary. Returns `None` if the client leaves, or after a lasting
    /// failure.
    async fn find_primary(&mut self, plan: &Plan, is_mariadb: bool, failure: &mut Failure) -> Option<Server> {
        let turn = Instant::now() + Duration::from_millis((self.id.value() % IDLE_SPREAD_MS).into());
        let mut route = self.listener.route();
        let (mut backoff, mut failed_candidate) = (RETRY_INTERVAL, None);
        let has_command = poll_fn(|context| match self.client.poll_disconnect(context) {
            Poll::Pending if self.client.buffers.inbox.is_empty() => Poll::Pending,
            _ => Poll::Ready(()),
        });
        let _ = timeout_at(turn, has_command).await;
        loop {
            let is_usable = |route: &Route| {
                target(route).is_some_and(|server| {
                    route.routes_to(server) || failed_candidate.as_ref() != Some(server)
                })
            };
            let (address, is_primary) = tokio::select! {
                biased;
                () = poll_fn(|context| self.client.poll_disconnect(context)) => return None,
                route = route.wait_for(is_usable) => {
                    let route = route.ok()?;
                    (target(&route)?.clone(), !route.groups.is_empty())
                }
            };
            // The route has no target while the next switchover holds clients.
            let dropped = async { drop(route.wait_for(|route| target(route) != Some(&address)).await) };
            let attempt = tokio::select! {
                attempt = self.continue_on(&address, plan, is_mariadb) => attempt,
                () = dropped => continue,
            };
            match attempt {
                Ok(server) => return Some(server),
                // A candidate may not have applied everything that the session needs.
                Err(_) if !is_primary => failed_candidate = Some(address),
                Err(failed) => {
                    *failure = Failure { text: format!("{address}: {}", failed.text), ..failed };
                    if failure.is_final {
                        return None;
                    }
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(RETRY_INTERVAL_MAX);
                }
            }
        }
    }

    /// Recreates the session on a server, and returns once that server is the primary.
    async fn continue_on(
        &mut self,
        address: &Address,
        plan: &Plan,
        is_mariadb: bool,
    ) -> Result<Server, Failure> {
        let ServerConnection { stream, refusal } = self.dial(address).finish().await?;
        if let Some(refusal) = refusal {
            return Err(io::Error::other(refusal).into());
        }
        let mut link = Link::new(stream);
        let greeting = Greeting::parse(&link.read_packet().await?.payload).map_err(io::Error::from)?;
        let (login, settings) = (&self.relay.login, self.sessions.settings());
        let password = self.password().map_err(|reason| Failure::lasting(reason, "the user has no password"));
        let is_supported = login.is_supported_by(&greeting) && greeting.dialect.is_mariadb == is_mariadb;
        let unsupported =
            || Failure::lasting(Reason::Protocol, "the server lacks a capability of the session");
        let password =
            match password.and_then(|password| is_supported.then_some(password).ok_or_else(unsupported)) {
                Ok(password) => password,
                Err(failure) => {
                    tokio::spawn(handshake::finish(link.into_stream()));
                    return Err(failure);
                }
            };
        let mut link = login::repeat(link, &greeting, login, &password, address, &settings).await?;
        if let Err(failure) = self.restore(&mut link, plan).await {
            link.quit(false);
            return Err(failure);
        }
        let mut route = self.listener.route();
        let registration = loop {
            drop(route.wait_for(|route| route.routes_to(address)).await);
            if let Some((guard, abort)) = self.listener.register(address.clone()) {
                break Registration::new(address.clone(), guard, abort);
            }
        };
        let mut server = Server::new(link, registration, &greeting);
        // This also shows that the connection has outlived the promotion.
        self.restore_diagnostics(&mut server).await?;
        self.id.attach(address, greeting.connection_id);
        self.relay.needs_tracker = false;
        Ok(server)
    }

    /// Runs the plan, and verifies that the server then reports the same settings as the old one did.
    async fn restore(&mut self, link: &mut Link, plan: &Plan) -> Result<(), Failure> {
        let failed = |text: String| Failure::lasting(Reason::RestoreFailed, text);
        let replies = exchange(link, self.relay.login.format, &plan.requests).await?;
        if let Some(error) = replies.iter().find_map(|reply| reply.summary.error.clone()) {
            return Err(failed(error));
        }
        let answer = replies.last().and_then(|reply| plan.snapshot.question.parse_answer(&reply.row));
        let (restored, _) = answer.ok_or_else(|| failed("the settings cannot be read back".to_owned()))?;
        if let Some(name) = plan.snapshot.difference(&restored) {
            return Err(failed(format!("{name} differs from the old primary's")));
        }
        let mut prepared = replies.iter().filter_map(|reply| reply.summary.prepared);
        let statements = &mut self.relay.statements;
        match plan
            .statements
            .iter()
            .all(|id| prepared.next().is_some_and(|new| statements.on_restored(*id, new)))
        {
            true => Ok(()),
            false => Err(failed("a prepared statement has other parameters than before".to_owned())),
        }
    }
}
