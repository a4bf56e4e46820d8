//! The loop that moves a session's bytes, until the session needs more than relaying.

use std::{
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Sleep, sleep};

use super::{BOUNDARY_DEADLINE, Departure, Server, Session};
use crate::protocol::{
    Reason,
    relay::{Admission, Relay, Step},
};

/// How long after a statement a session waits for a question such as `SHOW WARNINGS`, if one is likely.
const FOLLOW_UP_WAIT: Duration = Duration::from_millis(10);

/// An event that interrupts the relaying of commands.
pub enum Event {
    NeedsSnapshot,
    /// The session is held, and an error has left open whether it is in a transaction.
    NeedsStatus,
    /// The session is held, and may have to leave its server before the fence.
    MayDisturbFence,
    ChangeUser,
    Opaque,
}

type Timer = Pin<Box<Sleep>>;

#[derive(Default)]
pub struct Timers {
    boundary: Option<Timer>,
    follow_up: Option<Timer>,
    /// The session is between transactions, and a hold lets no further command through.
    is_at_boundary: bool,
    /// The current hold has found that the session may stay behind the fence.
    is_parked: bool,
    /// The number of the command for which the last snapshot was taken.
    snapshot_for: Option<u64>,
    has_shut_down: bool,
}

/// Starts the timer if necessary, and returns whether it has fired.
fn has_expired(timer: &mut Option<Timer>, duration: Duration, context: &mut Context<'_>) -> bool {
    timer.get_or_insert_with(|| Box::pin(sleep(duration))).as_mut().poll(context).is_ready()
}

/// The stage of a switchover, as this session sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hold {
    None,
    Begun,
    PastDeadline,
}

/// The result of looking at a session between two commands.
enum Idle {
    Waiting,
    Begun,
    Interrupted(Event),
}

impl Session {
    pub(super) fn poll_event(
        &mut self,
        context: &mut Context<'_>,
        server: &mut Server,
        timers: &mut Timers,
    ) -> Poll<Result<Event, Departure>> {
        server.registration.guard.traffic.drain.set_dormant(false);
        let hold = match server.registration.guard.traffic.drain.is_requested(context) {
            true if has_expired(&mut timers.boundary, BOUNDARY_DEADLINE, context) => Hold::PastDeadline,
            true => Hold::Begun,
            false => {
                (timers.boundary, timers.is_parked) = (None, false);
                Hold::None
            }
        };
        let is_replaced = server.registration.is_replaced(context);
        let lost = Poll::Ready(Err(Departure::Move));
        loop {
            let has_progressed = self.transfer(context, server)?;
            let is_flushed = self.client.buffers.outbox.is_empty() && server.link.buffers.outbox.is_empty();
            // Between commands, a server sends nothing but the error with which it closes the connection.
            if server.link.has_ended || !self.relay.is_busy() && !server.link.buffers.inbox.is_empty() {
                return lost;
            }
            if !self.relay.is_busy() && is_flushed && !is_replaced {
                if server.registration.guard.traffic.drain.is_unfit() && self.relay.open_work().is_none() {
                    return lost;
                }
                match self.poll_idle(context, server, timers, hold)? {
                    Idle::Interrupted(event) => return Poll::Ready(Ok(event)),
                    Idle::Begun => continue,
                    Idle::Waiting if self.client.has_ended => return Poll::Ready(Err(Departure::ClientLeft)),
                    Idle::Waiting => {}
                }
            }
            if hold == Hold::PastDeadline {
                // The fence waits for a running statement. A slow reader would keep its locks for longer.
                if let Some(reason) = self.relay.open_work().filter(|_| !self.relay.is_executing()) {
                    return Poll::Ready(Err(Departure::Close(reason)));
                }
                server.registration.guard.traffic.drain.set_quiet();
            }
            if has_progressed {
                continue;
            }
            if is_replaced {
                return lost;
            }
            if self.client.has_ended && self.client.buffers.inbox.len() < 4 && is_flushed {
                if self.relay.is_uploading() {
                    return Poll::Ready(Err(Departure::ClientLeft));
                }
                // The server may still respond, but must learn that the client has gone.
                timers.has_shut_down = timers.has_shut_down || server.link.poll_shutdown(context).is_ready();
            }
            // A command that waits must be woken when the hold ends.
            let is_idle = timers.is_at_boundary && is_flushed && self.client.buffers.inbox.is_empty();
            let Relay { state, login, .. } = &self.relay;
            let is_urgent = state.seems_to_hold_named_locks() || state.may_disturb_fence(login.dialect);
            server.registration.guard.traffic.drain.set_dormant(is_idle && !is_urgent);
            return Poll::Pending;
        }
    }

    /// Reads, relays and writes once in each direction. Returns whether another round may get further.
    fn transfer(&mut self, context: &mut Context<'_>, server: &mut Server) -> Result<bool, Departure> {
        let (client, link, traffic) =
            (&mut self.client, &mut server.link, &server.registration.guard.traffic);
        let mut has_progressed = false;
        // The server is read first, so that no command is sent to a server that is known to have closed.
        if client.buffers.outbox.is_empty()
            && let Poll::Ready(bytes) = link.poll_receive(context)
        {
            traffic.down.fetch_add(bytes as u64, Relaxed);
            has_progressed = true;
        }
        if link.buffers.outbox.is_empty()
            && client.has_room()
            && let Poll::Ready(bytes) = client.poll_receive(context)
        {
            traffic.up.fetch_add(bytes as u64, Relaxed);
            has_progressed = true;
        }
        if self.id.take_interruption() {
            self.relay.on_interruption();
        }
        let queued = client.buffers.outbox.len();
        self.relay.advance(&mut client.buffers, &mut link.buffers).map_err(Departure::Close)?;
        // After a release, even a read could show rows that a failover loses.
        let may_show_release = client.buffers.outbox.len() > queued && server.checkpoint.has_release();
        if std::mem::take(&mut self.relay.may_confirm_commit) || may_show_release {
            server.checkpoint.on_answer();
        }
        if !client.buffers.outbox.is_empty()
            && server.checkpoint.poll(context).map_err(|_| Departure::ClientLeft)?.is_ready()
        {
            has_progressed |= client.poll_send(context).map_err(|_| Departure::ClientLeft)?.is_ready();
        }
        if !link.buffers.outbox.is_empty() {
            match link.poll_send(context) {
                // The server may have explained itself first, as it does for a packet that is too large.
                Poll::Ready(Err(_)) => {
                    if link.poll_receive(context).is_ready() {
                        let _ = self.relay.advance(&mut client.buffers, &mut link.buffers);
                    }
                    self.relay.state.obstruct(Reason::RunningStatement);
                    link.has_ended = true;
                }
                sent => has_progressed |= sent.is_ready(),
            }
        }
        Ok(has_progressed)
    }

    fn poll_idle(
        &mut self,
        context: &mut Context<'_>,
        server: &mut Server,
        timers: &mut Timers,
        hold: Hold,
    ) -> Result<Idle, Departure> {
        let open_work = self.relay.open_work();
        let is_follow_up_likely = self.relay.state.expects_follow_up() && hold != Hold::PastDeadline;
        timers.is_at_boundary |= open_work.is_none()
            && (!is_follow_up_likely || has_expired(&mut timers.follow_up, FOLLOW_UP_WAIT, context));
        match open_work {
            _ if hold == Hold::None => {}
            _ if self.relay.state.is_status_outdated() => return Ok(Idle::Interrupted(Event::NeedsStatus)),
            Some(reason) if hold == Hold::PastDeadline => return Err(Departure::Close(reason)),
            _ if timers.is_at_boundary => return Ok(self.park(server, timers)),
            _ => {}
        }
        let was_held = self.held_command == Some(self.relay.commands);
        let admission = Admission {
            follow_ups_only: hold != Hold::None && open_work.is_none(),
            allows_snapshot: timers.snapshot_for != Some(self.relay.commands),
            translate_kill: &|id| {
                self.sessions.ids.translate_kill(id, &server.registration.address, was_held)
            },
        };
        let idle = match self.relay.begin(&mut self.client.buffers, &mut server.link.buffers, &admission) {
            Step::Begun => Idle::Begun,
            Step::Incomplete => {
                self.client.shrink();
                server.link.shrink();
                return Ok(Idle::Waiting);
            }
            Step::Held => {
                timers.is_at_boundary = true;
                return Ok(self.park(server, timers));
            }
            Step::NeedsSnapshot => {
                timers.snapshot_for = Some(self.relay.commands);
                Idle::Interrupted(Event::NeedsSnapshot)
            }
            Step::ChangeUser => Idle::Interrupted(Event::ChangeUser),
            Step::Opaque => Idle::Interrupted(Event::Opaque),
            Step::Quit => return Err(Departure::ClientLeft),
            Step::Close(reason) => return Err(Departure::Close(reason)),
        };
        self.client.begin_response();
        server.checkpoint.on_command();
        (timers.follow_up, timers.is_at_boundary) = (None, false);
        Ok(idle)
    }

    /// Lets the switchover continue. The session stays untouched, in case the switchover is rolled back.
    fn park(&self, server: &Server, timers: &mut Timers) -> Idle {
        if !std::mem::replace(&mut timers.is_parked, true) {
            if self.relay.state.may_disturb_fence(self.relay.login.dialect) {
                return Idle::Interrupted(Event::MayDisturbFence);
            }
            drop(self.read_catalog(&server.registration.address));
        }
        server.registration.guard.traffic.drain.set_quiet();
        Idle::Waiting
    }
}
