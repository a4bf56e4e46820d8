//! Continues a session on the next primary: examines it on the old one, and waits for the next.

use std::{
    future::poll_fn,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Departure, LAST_RESPONSE_TIMEOUT, Server, Session,
    link::Link,
    restore::{Failure, Findings},
};
use crate::{
    connection::{RETRY_INTERVAL, RETRY_INTERVAL_MAX, wait_until_unrouted},
    dial::{Dial, ServerConnection},
    handshake,
    protocol::{Reason, catalog::Catalog, command, snapshot::Request, state::Checks},
    route::Route,
};
use quorate_model::address::Address;

/// How long after its server has closed the connection a session first checks whether that server still runs.
/// A failover's fence may close sessions just before the proxy learns of it.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// After this time, the old primary of a switchover counts as dead.
const EXAMINATION_TIMEOUT: Duration = Duration::from_secs(2);

/// What the old primary has reported about a session, and its catalog.
pub type Examination = (Checks, Option<Arc<Catalog>>);

/// Returns the primary, or the candidate while that is being promoted.
fn target(route: &Route) -> Option<&Address> {
    route.groups.iter().flatten().next().or(route.candidate.as_ref())
}

impl Session {
    pub(super) fn check_account_and_version(&self) -> Result<(), Failure> {
        let (settings, login) = (self.sessions.settings(), &self.relay.login);
        settings.password(&login.user).ok_or(Reason::NoPassword)?;
        settings.check_version(login.dialect).map_err(|text| Failure::lasting(Reason::UnknownState, text))
    }

    /// Ends the session's use of its server during the hold, unless the catalog shows that it may stay.
    pub(super) async fn leave_before_fence(&mut self, server: &mut Server) -> Result<(), Departure> {
        let refusal = self.check_account_and_version().err().map(|failure| failure.reason);
        if let Some(reason) = refusal.or(self.relay.state.obstacle()) {
            return Err(Departure::Close(reason));
        }
        let address = server.registration.address.clone();
        if self.catalog_of(&address).await.is_some_and(|catalog| !catalog.may_log_temporary_tables()) {
            return Ok(());
        }
        let examination = self.ask_old_primary(&mut server.link, &address).await;
        self.drop_temporary_tables(server).await;
        Err(Departure::Examined(examination))
    }

    /// Resets a session that is about to end. After a mere disconnect, the server could log the end of its temporary
    /// tables behind the fence, as an errant transaction.
    pub(super) async fn drop_temporary_tables(&self, server: &mut Server) {
        let (state, is_followed) = (&self.relay.state, self.relay.state.obstacle() != Some(Reason::Protocol));
        if is_followed && !self.relay.is_busy() && state.may_disturb_fence(self.relay.login.dialect) {
            let reset = [Request { code: command::RESET_CONNECTION, body: Vec::new() }];
            drop(timeout(EXAMINATION_TIMEOUT, self.ask(server, &reset)).await);
        }
    }

    /// Leaves a server. Returns the next one, or `None` if the session has ended.
    pub(super) async fn relocate(
        &mut self,
        server: Server,
        examination: Option<Examination>,
    ) -> Option<Server> {
        match self.try_relocate(server, examination).await {
            Ok(Some(server)) => {
                self.has_moved = true;
                let _ = poll_fn(|context| Poll::Ready(self.client.poll_disconnect(context))).await;
                self.held_command = (!self.client.buffers.inbox.is_empty()).then_some(self.relay.commands);
                self.sessions.moved.fetch_add(1, Relaxed);
                return Some(server);
            }
            Ok(None) => {}
            Err(Failure { reason, text, .. }) => {
                if let Some(text) = text.filter(|_| self.sessions.may_warn()) {
                    let user = String::from_utf8_lossy(&self.relay.login.user);
                    tracing::warn!(?user, "closed a session that could not continue on a primary: {text}");
                }
                self.count_unmoved(reason);
            }
        }
        self.close(&[]).await;
        None
    }

    /// Returns `None` if the session has ended for a reason of its own.
    async fn try_relocate(
        &mut self,
        server: Server,
        examination: Option<Examination>,
    ) -> Result<Option<Server>, Failure> {
        let Server { mut link, mut registration, .. } = server;
        let is_expected = poll_fn(|context| {
            let is_held = registration.guard.traffic.drain.is_requested(context);
            Poll::Ready(
                is_held || registration.guard.traffic.drain.is_unfit() || registration.is_replaced(context),
            )
        });
        let (is_expected, last_words) =
            (is_expected.await || examination.is_some(), link.buffers.inbox.clone());
        let can_be_asked = registration.guard.traffic.drain.has_switched_over()
            && examination.is_none()
            && !link.has_ended
            && last_words.is_empty()
            && self.check_account_and_version().is_ok()
            && self.relay.open_work().or(self.relay.state.obstacle()).is_none();
        let (old, hold, sessions) =
            (registration.address.clone(), self.listener.shared.hold, self.sessions.clone());
        drop(registration);
        self.id.leave();
        let (mut turn, (mut checks, mut catalog)) = (None, examination.unwrap_or_default());
        if can_be_asked {
            // The holder of a lock must learn at once that others can take it on the new primary.
            if !self.relay.state.seems_to_hold_named_locks() {
                turn = sessions.pacing.wait_for_turn(&mut self.client).await;
            }
            (checks, catalog) = self.ask_old_primary(&mut link, &old).await;
        }
        link.quit(self.relay.is_busy());
        if self.client.has_ended {
            return Ok(None);
        }
        let plan = self.check_account_and_version().and_then(|()| Ok(self.relay.plan(checks)?));
        if plan.is_err() {
            self.client.buffers.outbox.extend_from_slice(&last_words);
        }
        let mut deadline = Instant::now() + hold;
        if !is_expected {
            if plan.is_err() {
                self.close(&[]).await;
            }
            if timeout_at(deadline, self.is_running(&old)).await == Ok(true) {
                // An operator killed the session, or it was idle for too long.
                self.close(&last_words).await;
                return Ok(None);
            }
        }
        let findings =
            Findings { plan: plan.map_err(|failure| failure.with_advice(checks))?, checks, catalog };
        if turn.is_none() {
            turn = sessions.pacing.wait_for_turn(&mut self.client).await;
            // The time behind other sessions does not count, once there is a primary for them.
            if self.listener.route().borrow().has_primary_other_than(&old) {
                deadline = Instant::now() + hold;
            }
        }
        let mut failure = Failure::lasting(Reason::NoPrimary, "no primary became available in time");
        let found = timeout_at(deadline, self.find_primary(&findings, &mut failure)).await.ok().flatten();
        drop(turn);
        if found.is_some() || self.client.has_ended { Ok(found) } else { Err(failure) }
    }

    async fn ask_old_primary(&mut self, link: &mut Link, old: &Address) -> Examination {
        if self.sessions.findings.is_silent(old) {
            return Examination::default();
        }
        let (catalog, unknown) = (self.catalog_of(old).await, Catalog::unknown(self.relay.login.dialect));
        let checks =
            timeout(EXAMINATION_TIMEOUT, self.examine(link, catalog.as_deref().unwrap_or(&unknown))).await;
        let checks = checks.inspect_err(|_| self.sessions.findings.on_timeout(old));
        (checks.ok().and_then(Result::ok).unwrap_or_default(), catalog)
    }

    /// Closes the client's connection, after the error with which the server closed its own.
    async fn close(&mut self, last_words: &[u8]) {
        self.client.buffers.outbox.extend_from_slice(last_words);
        self.client.close(LAST_RESPONSE_TIMEOUT).await;
    }

    /// Returns `true` once the server responds to a new connection, and `false` once it is no longer the primary.
    async fn is_running(&self, server: &Address) -> bool {
        let probing = async {
            let mut interval = PROBE_AFTER;
            loop {
                sleep(interval).await;
                interval = (interval * 2).min(RETRY_INTERVAL_MAX);
                if let Ok(ServerConnection { stream, .. }) = self.dial(server).finish().await {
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

    pub(super) fn dial(&self, server: &Address) -> Dial {
        Dial::start(&self.listener.shared, server, &self.proxy_header, &self.permit)
    }

    /// Tries until the session continues on a primary. Returns `None` if the client leaves, or after a lasting
    /// failure.
    async fn find_primary(&mut self, findings: &Findings, failure: &mut Failure) -> Option<Server> {
        let mut route = self.listener.route();
        let (mut backoff, mut failed_candidate) = (RETRY_INTERVAL, None);
        loop {
            let is_usable = |route: &Route| {
                target(route).is_some_and(|server| {
                    // A candidate's catalog may lack the last changes.
                    route.routes_to(server)
                        || findings.catalog.is_some() && failed_candidate.as_ref() != Some(server)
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
                attempt = self.continue_on(&address, findings) => attempt,
                () = dropped => continue,
            };
            match attempt {
                Ok(server) => return Some(server),
                // A candidate may not have applied everything that the session needs.
                Err(_) if !is_primary => failed_candidate = Some(address),
                Err(failed) => {
                    *failure =
                        Failure { text: failed.text.map(|text| format!("{address}: {text}")), ..failed };
                    if failure.is_final {
                        return None;
                    }
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(RETRY_INTERVAL_MAX);
                }
            }
        }
    }
}
