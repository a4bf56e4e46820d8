//! The loop that moves a session's bytes, until the session needs more than relaying.

use std::{
    pin::Pin,
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep};

use super::{BOUNDARY_DEADLINE, Departure, Server, Session};
use crate::proxy::protocol::{
    Reason,
    relay::{Admission, Step},
    state::Checks,
};

/// The shortest time between two snapshots that prepare for a failover.
const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(200);
/// How long a held session waits for a question such as `SHOW WARNINGS`, if one is likely.
const FOLLOW_UP_WAIT: Duration = Duration::from_millis(10);

/// An event that interrupts the relaying of commands.
pub enum Event {
    NeedsTracker,
    NeedsSnapshot,
    /// The session is held, and an error has left open whether it is in a transaction.
    NeedsStatus,
    /// The session is held, and is between transactions.
    Boundary,
    ChangeUser,
    Opaque,
}

type Timer = Pin<Box<Sleep>>;

pub struct Timers {
    snapshot: Timer,
    /// The number of commands when `snapshot` last fired.
    commands_then: u64,
    /// The session is too busy to be asked while idle, so its next statement waits for a snapshot.
    allows_snapshot: bool,
    boundary: Option<Timer>,
    follow_up: Option<Timer>,
    has_shut_down: bool,
}

impl Timers {
    pub fn new() -> Self {
        Self {
            snapshot: Box::pin(sleep(SNAPSHOT_INTERVAL)),
            commands_then: 0,
            allows_snapshot: false,
            boundary: None,
            follow_up: None,
            has_shut_down: false,
        }
    }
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
        let hold = match server.registration.guard.traffic.drain.is_requested(context) {
            true if has_expired(&mut timers.boundary, BOUNDARY_DEADLINE, context) => Hold::PastDeadline,
            true => Hold::Begun,
            false => {
                timers.boundary = None;
                Hold::None
            }
        };
        let is_replaced = server.registration.is_replaced(context);
        let lost = Poll::Ready(Err(Departure::Move(Checks::default())));
        loop {
            let has_progressed = self.transfer(context, server)?;
            let is_flushed = self.client.buffers.outbox.is_empty() && server.link.buffers.outbox.is_empty();
            // Between commands, a server sends nothing but the error with which it closes the connection.
            if server.link.has_ended || !self.relay.is_busy() && !server.link.buffers.inbox.is_empty() {
                return lost;
            }
            if !self.relay.is_busy() && is_flushed && !is_replaced {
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
        self.relay.advance(&mut client.buffers, &mut link.buffers).map_err(Departure::Close)?;
        if !client.buffers.outbox.is_empty() {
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
        if self.relay.needs_tracker {
            return Ok(Idle::Interrupted(Event::NeedsTracker));
        }
        let mut follow_ups_only = false;
        if hold != Hold::None {
            match self.relay.open_work() {
                _ if self.relay.state.is_status_outdated() => {
                    return Ok(Idle::Interrupted(Event::NeedsStatus));
                }
                Some(reason) if hold == Hold::PastDeadline => return Err(Departure::Close(reason)),
                Some(_) => {}
                None if hold == Hold::Begun && self.relay.state.expects_follow_up() => follow_ups_only = true,
                None => return Ok(Idle::Interrupted(Event::Boundary)),
            }
        }
        let was_held = self.held_command == Some(self.relay.commands);
        let translate_kill =
            |id| self.sessions.ids.translate_kill(id, &server.registration.address, was_held);
        let allows_snapshot = timers.allows_snapshot && hold == Hold::None;
        let admission = Admission { follow_ups_only, allows_snapshot, translate_kill: &translate_kill };
        let event = match self.relay.begin(&mut self.client.buffers, &mut server.link.buffers, &admission) {
            Step::Begun => {
                timers.follow_up = None;
                return Ok(Idle::Begun);
            }
            Step::Incomplete
                if follow_ups_only && has_expired(&mut timers.follow_up, FOLLOW_UP_WAIT, context) =>
            {
                Event::Boundary
            }
            Step::Incomplete if hold == Hold::None && self.is_snapshot_due(context, timers) => {
                Event::NeedsSnapshot
            }
            Step::Incomplete => {
                self.client.shrink();
                server.link.shrink();
                return Ok(Idle::Waiting);
            }
            Step::Held => Event::Boundary,
            Step::NeedsSnapshot => Event::NeedsSnapshot,
            Step::ChangeUser => Event::ChangeUser,
            Step::Opaque => Event::Opaque,
            Step::Quit => return Err(Departure::ClientLeft),
            Step::Close(reason) => return Err(Departure::Close(reason)),
        };
        timers.allows_snapshot = false;
        Ok(Idle::Interrupted(event))
    }

    /// Returns whether the session has been idle for a whole interval with settings that are not known.
    fn is_snapshot_due(&mut self, context: &mut Context<'_>, timers: &mut Timers) -> bool {
        while self.relay.state.is_outdated() && timers.snapshot.as_mut().poll(context).is_ready() {
            let was_idle =
                std::mem::replace(&mut timers.commands_then, self.relay.commands) == self.relay.commands;
            timers.allows_snapshot = true;
            if was_idle {
                // The timer stays expired, so an idle session that cannot be asked costs nothing.
                return self.relay.state.wants_snapshot_when_idle();
            }
            timers.snapshot.as_mut().reset(Instant::now() + SNAPSHOT_INTERVAL);
        }
        false
    }
}
