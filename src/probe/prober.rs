//! The event loop of one prober. It awaits only its next wakeup and room in its event channel, so it never
//! blocks on a server.

use std::{
    future::poll_fn,
    hash::{DefaultHasher, Hash, Hasher},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    sync::mpsc,
    time::{Instant, Sleep, sleep_until},
};

use super::{
    Command, Outcome, Priority, ProbeEvent, ProbeSettings, ProbeTarget, Silence,
    attempt::{Attempt, Finished, Login},
    connections::{Activity, Connections, SILENT_AFTER},
    hung::HungProbes,
    load::{FastDialer, LoginQueue, ProbeLoad, is_late},
    sampler::CommitSampler,
    schedule::{ProbeSchedule, TICK_MIN},
    server_run::{Connection, ServerRun},
    urgent::{UrgentWaiter, UrgentWaiters},
};
use quorate_session::{Deadline, FactsReader, Reading, keyring::Keyring, next_tick};

enum Wakeup {
    Command(Command),
    Activity(Activity),
    Timer,
}

pub(super) struct Prober {
    target: ProbeTarget,
    keyring: Arc<Keyring>,
    node: u64,
    load: Arc<ProbeLoad>,
    schedule: ProbeSchedule,
    /// The last priority other than [`Priority::Suspected`].
    role: Priority,
    is_suspected: bool,
    events: mpsc::Sender<ProbeEvent>,
    commands: mpsc::Receiver<Command>,
    reader: FactsReader,
    connections: Connections,
    /// When the login that waits for its turn may begin, and the queue in which it waits.
    reserved_login: Option<(Instant, LoginQueue)>,
    /// Whether the last attempt on a new connection failed.
    login_failed: bool,
    fast_dialer: Option<FastDialer>,
    seq: u64,
    urgents: UrgentWaiters,
    hung: HungProbes,
    sampler: CommitSampler,
    server_run: ServerRun,
}

impl Prober {
    pub(super) fn new(
        target: ProbeTarget,
        keyring: Arc<Keyring>,
        node: u64,
        load: Arc<ProbeLoad>,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
        commands: mpsc::Receiver<Command>,
    ) -> Self {
        let mut spread = DefaultHasher::new();
        (&target.address, node).hash(&mut spread);
        Self {
            schedule: ProbeSchedule::new(settings, spread.finish(), Instant::now()).spreading_inventories(),
            reader: FactsReader::default(),
            target,
            keyring,
            node,
            load,
            role: Priority::default(),
            is_suspected: false,
            events,
            commands,
            connections: Connections::default(),
            reserved_login: None,
            login_failed: false,
            fast_dialer: None,
            seq: 0,
            urgents: UrgentWaiters::default(),
            hung: HungProbes::default(),
            sampler: CommitSampler::default(),
            server_run: ServerRun::default(),
        }
    }

    pub(super) async fn run(mut self: Box<Self>) {
        let mut timer = pin!(sleep_until(self.next_wake()));
        while let Some(wakeup) = poll_fn(|cx| self.poll_wakeup(cx, timer.as_mut())).await {
            let mut now = Instant::now();
            let is_timer = matches!(wakeup, Wakeup::Timer);
            let event = match wakeup {
                Wakeup::Command(command) => {
                    self.handle_command(command, now);
                    None
                }
                Wakeup::Activity(Activity::Closed(why)) => Some(self.on_closed(why, now)),
                Wakeup::Activity(Activity::Finished(finished)) => Some(self.finish(*finished, now)),
                Wakeup::Timer => self.silence(now),
            };
            if let Some(mut event) = event {
                if !event.fresh
                    && let Outcome::Closed { is_orderly, .. } = &mut event.outcome
                {
                    *is_orderly = self.connections.has_hung_up();
                }
                self.urgents.settle(&event);
                if self.events.send(event).await.is_err() {
                    break;
                }
                now = Instant::now();
            }
            if is_timer {
                self.urgents.expire(now);
            }
            self.start_due(now, is_timer);
        }
        Box::pin(std::mem::take(&mut self.connections).close()).await;
    }

    /// Returns the next wakeup, or `None` when the prober must stop. The connections come before the timer,
    /// so that a response which has arrived is never mistaken for a timeout.
    fn poll_wakeup(&mut self, cx: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<Option<Wakeup>> {
        if let Poll::Ready(activity) = self.connections.poll(cx) {
            return Poll::Ready(Some(Wakeup::Activity(activity)));
        }
        if let Poll::Ready(command) = self.commands.poll_recv(cx) {
            return Poll::Ready(command.map(Wakeup::Command));
        }
        let wake = self.next_wake();
        if timer.deadline() != wake {
            timer.as_mut().reset(wake);
        }
        timer.poll(cx).map(|()| Some(Wakeup::Timer))
    }

    /// Returns when the next probe is to start.
    fn next_probe(&self) -> Instant {
        let due = self.schedule.next();
        if self.connections.is_healthy() { next_tick(due, self.schedule.tick()) } else { due }
    }

    fn next_wake(&self) -> Instant {
        let due = self.next_probe();
        let login = self.reserved_login.map(|(at, _)| at);
        [self.connections.silent_at(), self.urgents.next_deadline(), login]
            .into_iter()
            .flatten()
            .fold(due, Instant::min)
    }

    /// Starts the probe or the login that is due, if any.
    fn start_due(&mut self, now: Instant, is_timer: bool) {
        if let Some((at, _)) = self.reserved_login.take_if(|(at, _)| *at <= now) {
            // The turns that were missed during a stall must not all be taken at once.
            match is_late(at, now) || self.connections.is_healthy() || self.connections.is_logging_in() {
                true => self.log_in_when_allowed(now),
                false => self.start_fresh(false, now),
            }
        }
        if self.schedule.take_retry(now) && !self.connections.is_logging_in() {
            match self.urgents.is_empty() {
                true => self.log_in_when_allowed(now),
                false => self.start_fresh(true, now),
            }
        }
        if !self.schedule.is_due(now) {
            return;
        }
        // Probes that a command requested are punctual by definition, and must not hide the late ones.
        if self.connections.is_idle() && (is_timer || is_late(self.next_probe(), now)) {
            let factor = self.load.record_start(self.next_probe(), now);
            self.schedule.stretch(if self.is_important() { 1 } else { factor }, now);
        }
        self.start_on_persistent(now);
        self.log_in_when_allowed(now);
        self.schedule.began(now);
    }

    /// Returns whether a failover or a fence may depend on this server's next probe.
    fn is_important(&self) -> bool {
        self.is_suspected || self.decides_alone()
    }

    /// Returns whether the server is a primary, or a replaced one that must be fenced when it returns.
    fn decides_alone(&self) -> bool {
        self.role == Priority::Primary || self.schedule.is_suspected()
    }

    /// Tries a new connection, at once or when its turn comes, unless none is needed.
    fn log_in_when_allowed(&mut self, now: Instant) {
        if self.connections.is_healthy() || self.connections.is_logging_in() {
            return;
        }
        let is_retry = self.login_failed;
        let is_important = if is_retry { self.decides_alone() } else { self.is_important() };
        let queue = LoginQueue { is_important, is_retry };
        if self.reserved_login.is_some_and(|(_, waiting_in)| waiting_in == queue) {
            return;
        }
        match self.load.reserve_login(queue, now) {
            at if at <= now => self.start_fresh(false, now),
            at => self.reserved_login = Some((next_tick(at, TICK_MIN), queue)),
        }
    }

    fn handle_command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Urgent { timeout, reply } => {
                if self.connections.urgent_seq().is_none() {
                    self.start_fresh(true, now);
                }
                let seq = self.connections.urgent_seq().unwrap_or(self.seq);
                self.start_on_persistent(now);
                let why = format!("no answer within {} ms", timeout.as_millis());
                let silence = Outcome::Silent(Silence { greeted: true, why });
                let silent = self.event(seq, now, now + timeout, true, silence);
                let deadline = Deadline::new(now + timeout);
                self.urgents.add(UrgentWaiter { deadline, seq, last: None, silent, reply });
            }
            Command::Reprobe => self.schedule.hurry(now),
            // An immediate probe would skip the inventory again, and the caller would repeat its request in a
            // tight loop.
            Command::Inventory if !self.hung.is_empty() => self.schedule.make_inventory_due(now),
            Command::Inventory => self.schedule.hurry_inventory(now),
            Command::Settings(settings) => {
                let previous_interval = self.schedule.redial_interval(now);
                self.schedule.set(settings, now);
                self.share_dials(now);
                if self.schedule.redial_interval(now) < previous_interval && self.connections.is_logging_in()
                {
                    self.connections.abort_fresh();
                    self.start_fresh(!self.urgents.is_empty(), now);
                }
            }
            Command::Priority(priority) => {
                self.is_suspected = priority == Priority::Suspected;
                if !self.is_suspected {
                    self.role = priority;
                }
                if self.is_important() {
                    self.schedule.stretch(1, now);
                }
                if self.reserved_login.is_some() {
                    self.log_in_when_allowed(now);
                }
            }
            Command::LogInAgain => {
                self.connections = Connections::default();
                self.schedule.hurry(now);
            }
            Command::Discard => {
                self.connections.abort_all();
                self.schedule.hurry(now);
            }
        }
    }

    /// Joins or leaves the servers that share the budget for fast dials, and adjusts the schedule to it.
    fn share_dials(&mut self, now: Instant) {
        if self.schedule.dials_fast(now) && !self.connections.is_healthy() {
            let dialer = self.fast_dialer.get_or_insert_with(|| FastDialer::new(self.load.clone()));
            self.schedule.share_dials(dialer.sharers());
        } else if self.fast_dialer.take().is_some() {
            self.schedule.share_dials(1);
        }
    }

    fn attempt(&mut self, inventory: bool, now: Instant) -> Attempt {
        self.seq += 1;
        Attempt {
            seq: self.seq,
            began: now,
            reader: self.reader.clone(),
            scope: self.sampler.scope(inventory),
            hung: self.hung.clone(),
            earlier_connection: self.server_run.highest_connection(),
        }
    }

    fn start_on_persistent(&mut self, now: Instant) {
        if self.connections.is_idle() {
            let attempt = self.attempt(self.schedule.is_inventory_due(now), now);
            self.connections.start_on_persistent(attempt);
        }
    }

    fn start_fresh(&mut self, urgent: bool, now: Instant) {
        let login = Login {
            address: self.target.address.clone(),
            keyring: self.keyring.clone(),
            node: self.node,
            redial_interval: self.schedule.redial_interval(now),
            is_important: urgent || self.is_important(),
        };
        let attempt = self.attempt(false, now);
        self.connections.start_fresh(attempt, login, urgent);
        self.reserved_login = None;
    }

    fn on_closed(&mut self, why: String, now: Instant) -> ProbeEvent {
        self.seq += 1;
        let event = self.event(self.seq, now, now, false, Outcome::Closed { why, is_orderly: false });
        self.reconnect(now);
        event
    }

    /// Replaces the persistent connection without waiting for the interval, because the next response or
    /// refusal decides the verdict.
    fn reconnect(&mut self, now: Instant) {
        self.login_failed = false;
        // A running attempt began before the loss, and may already have reached a server that is gone.
        if self.connections.urgent_seq().is_some() {
            self.start_fresh(false, now);
        }
        self.log_in_when_allowed(now);
        self.schedule.began(now);
    }

    fn finish(&mut self, finished: Finished, now: Instant) -> ProbeEvent {
        let Finished { attempt, fresh, ended, result, id, session, hung, not_hung } = finished;
        self.hung.remove(&not_hung);
        hung.into_iter().for_each(|id| self.hung.add(id));
        let answered = result.is_ok();
        let outcome = match result {
            Ok(reading) => {
                self.reader = attempt.reader;
                if attempt.scope.inventory {
                    self.schedule.inventoried(now);
                }
                self.sampler.record(&reading);
                let Reading { mut facts, lacking, commits } = reading;
                let earlier = attempt.earlier_connection;
                self.server_run.follow(
                    &mut facts,
                    if fresh { Connection::New { id, earlier } } else { Connection::Unbroken },
                );
                Outcome::Answered { facts: Box::new(facts), lacking, commits }
            }
            Err(error) => error.into(),
        };
        match &outcome {
            Outcome::Closed { .. } if fresh => self.schedule.reset(!self.urgents.is_empty(), now),
            _ => self.schedule.not_reset(),
        }
        self.login_failed = fresh && session.is_none();
        let lost_persistent = !fresh && session.is_none();
        session.into_iter().for_each(|session| self.connections.keep(session, fresh));
        self.share_dials(now);
        if !self.connections.is_logging_in() {
            if lost_persistent {
                self.reconnect(now);
            } else if !answered && !self.connections.is_idle() {
                self.schedule.failed(now);
            }
        }
        self.event(attempt.seq, attempt.began, ended, fresh, outcome)
    }

    /// Returns a `Silent` event if the probe on the persistent connection has just become overdue.
    fn silence(&mut self, now: Instant) -> Option<ProbeEvent> {
        let probe = self.connections.take_silence(now)?;
        let (seq, began) = (probe.seq, probe.began);
        probe.id.into_iter().for_each(|id| self.hung.add(id));
        self.schedule.hurry(now);
        let why = format!("no answer within {} ms", SILENT_AFTER.as_millis());
        Some(self.event(seq, began, now, false, Outcome::Silent(Silence { greeted: true, why })))
    }

    fn event(&self, seq: u64, began: Instant, ended: Instant, fresh: bool, outcome: Outcome) -> ProbeEvent {
        let ProbeTarget { server, address } = self.target.clone();
        ProbeEvent { server, address, seq, began, ended, fresh, outcome }
    }
}
