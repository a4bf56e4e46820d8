//! The event loop of one prober. It awaits only its next wakeup and room in its event channel, so it never
//! blocks on a server.
//!
//! The persistent connection has three states:
//!
//! ```text
//!        probe due, or command            response
//!   Idle ------------------------> Busy -----------------> Idle
//!    |                              |  No response in 1 s: `Silent` is reported and new connections are tried.
//!    | connection closed            |  The first to succeed replaces this one, unless the late response comes first.
//!    v                              v connection closed
//!   None <--------------------------+
//!    | A new connection is tried at once and then at each interval. The first that responds becomes the persistent one.
//! ```

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use tokio::{
    sync::mpsc,
    task::AbortHandle,
    time::{Instant, sleep_until, timeout},
};

use super::{
    Command, Outcome, ProbeEvent, ProbeSettings, ProbeTarget, Silence,
    attempt::{Attempt, AttemptConnection, Finished},
    hung::HungProbes,
    sampler::CommitSampler,
    schedule::ProbeSchedule,
    urgent::{UrgentWaiter, UrgentWaiters},
};
use crate::session::{Account, FactsReader, Reading, Session};

/// A probe without a response for this long is reported as [`Outcome::Silent`].
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// How long a stopping prober waits for a pending response, so that it can close the connection cleanly.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// The state of the persistent connection.
enum PersistentConnection {
    None,
    Idle(Session),
    Busy { seq: u64, id: Option<u32>, began: Instant, reported_silent: bool, task: AbortHandle },
}

/// A running attempt on a new connection.
struct FreshAttempt {
    seq: u64,
    urgent: bool,
    task: AbortHandle,
}

enum Wakeup {
    Command(Command),
    Finished(Finished),
    ConnectionClosed(String),
    Timer,
    Shutdown,
}

pub(super) struct Prober {
    target: ProbeTarget,
    account: Arc<Account>,
    node: u64,
    schedule: ProbeSchedule,
    events: mpsc::Sender<ProbeEvent>,
    commands: mpsc::Receiver<Command>,
    done: mpsc::UnboundedSender<Finished>,
    finished: mpsc::UnboundedReceiver<Finished>,
    reader: FactsReader,
    connection: PersistentConnection,
    /// The running attempts on new connections: at most one scheduled and one urgent.
    fresh: Vec<FreshAttempt>,
    seq: u64,
    urgents: UrgentWaiters,
    hung: HungProbes,
    sampler: CommitSampler,
}

impl Prober {
    pub(super) fn new(
        target: ProbeTarget,
        account: Arc<Account>,
        node: u64,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
        commands: mpsc::Receiver<Command>,
    ) -> Self {
        let (done, finished) = mpsc::unbounded_channel();
        let mut spread = DefaultHasher::new();
        (&target.address, node).hash(&mut spread);
        let pace = ProbeSchedule::new(settings, spread.finish(), Instant::now());
        let reader = FactsReader::new(&account.user);
        Self {
            target,
            account,
            node,
            schedule: pace,
            events,
            commands,
            done,
            finished,
            reader,
            connection: PersistentConnection::None,
            fresh: Vec::new(),
            seq: 0,
            urgents: UrgentWaiters::default(),
            hung: HungProbes::default(),
            sampler: CommitSampler::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let events = match self.wait().await {
                Wakeup::Shutdown => break,
                wakeup => self.handle_wakeup(wakeup),
            };
            for event in events {
                if self.events.send(event).await.is_err() {
                    return self.stop().await;
                }
            }
        }
        self.stop().await;
    }

    /// Closes the connection cleanly if that is quick, because the server counts a dropped connection as
    /// aborted.
    async fn stop(mut self) {
        for fresh in &self.fresh {
            fresh.task.abort();
        }
        match self.connection {
            PersistentConnection::Idle(session) => session.close().await,
            PersistentConnection::Busy { seq, task, .. } => {
                let response = async {
                    while let Some(finished) = self.finished.recv().await {
                        if finished.seq == seq {
                            return finished.session;
                        }
                    }
                    None
                };
                if let Ok(Some(session)) = timeout(SHUTDOWN_TIMEOUT, response).await {
                    session.close().await;
                }
                task.abort();
            }
            PersistentConnection::None => {}
        }
    }

    async fn wait(&mut self) -> Wakeup {
        let wake = self.next_wake();
        let ended = match &self.connection {
            PersistentConnection::Idle(session) => Some(session.ended()),
            _ => None,
        };
        let ended = async {
            match ended {
                Some(ended) => ended.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            command = self.commands.recv() => command.map_or(Wakeup::Shutdown, Wakeup::Command),
            why = ended => Wakeup::ConnectionClosed(why),
            Some(finished) = self.finished.recv() => Wakeup::Finished(finished),
            () = sleep_until(wake) => Wakeup::Timer,
        }
    }

    fn next_wake(&self) -> Instant {
        let late = match &self.connection {
            PersistentConnection::Busy { began, reported_silent: false, .. } => Some(*began + SILENT_AFTER),
            _ => None,
        };
        late.into_iter().chain(self.urgents.next_deadline()).fold(self.schedule.next(), Instant::min)
    }

    /// Handles a wakeup without blocking, and returns the events to report.
    fn handle_wakeup(&mut self, wakeup: Wakeup) -> Vec<ProbeEvent> {
        let now = Instant::now();
        let mut events = Vec::new();
        match wakeup {
            Wakeup::Shutdown => {}
            Wakeup::Command(command) => self.handle_command(command, now),
            Wakeup::ConnectionClosed(why) => {
                self.connection = PersistentConnection::None;
                self.seq += 1;
                events.push(self.event(self.seq, now, now, false, Outcome::Closed(why)));
                // Reconnect at once, because the next response or refusal decides the verdict.
                self.start_fresh(false);
                self.schedule.began(now);
            }
            Wakeup::Finished(finished) => self.finish(finished, now, &mut events),
            Wakeup::Timer => {}
        }
        for event in &events {
            self.urgents.settle(event);
        }
        if let Some(silent) = self.silence(now) {
            self.urgents.settle(&silent);
            events.push(silent);
        }
        self.urgents.expire(now);
        if self.schedule.take_retry(now) && self.fresh.is_empty() {
            self.start_fresh(!self.urgents.is_empty());
        }
        if self.schedule.is_due(now) {
            self.probe(now);
        }
        events
    }

    fn handle_command(&mut self, command: Command, now: Instant) {
        match command {
            Command::Urgent { timeout, reply } => {
                if !self.fresh.iter().any(|fresh| fresh.urgent) {
                    self.start_fresh(true);
                }
                let seq = self.fresh.iter().filter(|f| f.urgent).map(|f| f.seq).max().unwrap_or(self.seq);
                self.start_on_persistent(now);
                let why = format!("no answer within {} ms", timeout.as_millis());
                let silence = Outcome::Silent(Silence { greeted: true, why });
                let silent = self.event(seq, now, now + timeout, true, silence);
                self.urgents.add(UrgentWaiter { deadline: now + timeout, seq, last: None, silent, reply });
            }
            Command::Reprobe => self.schedule.hurry(now),
            // An immediate probe would skip the inventory again, and the caller would repeat its request in a
            // tight loop.
            Command::Inventory if !self.hung.is_empty() => self.schedule.make_inventory_due(now),
            Command::Inventory => self.schedule.hurry_inventory(now),
            Command::Settings(settings) => {
                let previous_interval = self.schedule.redial_interval(now);
                self.schedule.set(settings, now);
                if self.schedule.redial_interval(now) < previous_interval && !self.fresh.is_empty() {
                    self.abort_fresh();
                    self.start_fresh(!self.urgents.is_empty());
                }
            }
            Command::Discard => {
                self.abort_fresh();
                if let PersistentConnection::Busy { task, .. } = &self.connection {
                    task.abort();
                    self.connection = PersistentConnection::None;
                }
                self.schedule.hurry(now);
            }
        }
    }

    /// Starts a probe that is due, on the persistent connection if it is idle, and otherwise on a new one.
    fn probe(&mut self, now: Instant) {
        match &self.connection {
            PersistentConnection::Idle(_) => self.start_on_persistent(now),
            PersistentConnection::Busy { reported_silent: false, .. } => {}
            PersistentConnection::Busy { .. } | PersistentConnection::None => {
                if self.fresh.is_empty() {
                    self.start_fresh(false);
                }
            }
        }
        self.schedule.began(now);
    }

    fn attempt(&mut self, inventory: bool) -> Attempt {
        self.seq += 1;
        Attempt {
            seq: self.seq,
            address: self.target.address.clone(),
            account: self.account.clone(),
            node: self.node,
            reader: self.reader.clone(),
            scope: self.sampler.scope(inventory),
            hung: self.hung.clone(),
            redial_interval: self.schedule.redial_interval(Instant::now()),
        }
    }

    fn start_on_persistent(&mut self, now: Instant) {
        match std::mem::replace(&mut self.connection, PersistentConnection::None) {
            PersistentConnection::Idle(session) => {
                let inventory = self.schedule.is_inventory_due(now);
                let (attempt, id) = (self.attempt(inventory), session.id());
                let task = attempt.start(AttemptConnection::Persistent(session), self.done.clone());
                self.connection = PersistentConnection::Busy {
                    seq: self.seq,
                    id,
                    began: now,
                    reported_silent: false,
                    task,
                };
            }
            other => self.connection = other,
        }
    }

    fn abort_fresh(&mut self) {
        for fresh in self.fresh.drain(..) {
            fresh.task.abort();
        }
    }

    fn start_fresh(&mut self, urgent: bool) {
        let attempt = self.attempt(false);
        let task = attempt.start(AttemptConnection::Fresh, self.done.clone());
        self.fresh.push(FreshAttempt { seq: self.seq, urgent, task });
    }

    fn finish(&mut self, finished: Finished, now: Instant, events: &mut Vec<ProbeEvent>) {
        let Finished { seq, fresh, inventory, began, ended, result, session, reader, hung, not_hung } =
            finished;
        self.hung.remove(&not_hung);
        hung.into_iter().for_each(|id| self.hung.add(id));
        let is_current = match fresh {
            true => self.fresh.iter().any(|f| f.seq == seq),
            false => matches!(self.connection, PersistentConnection::Busy { seq: held, .. } if held == seq),
        };
        if !is_current {
            // The attempt was discarded while its result was in the queue.
            return;
        }
        self.fresh.retain(|f| f.seq != seq);
        let answered = result.is_ok();
        if answered {
            self.reader = reader;
            if inventory {
                self.schedule.inventoried(now);
            }
        }
        let outcome = match result {
            Ok(reading) => {
                self.sampler.record(&reading);
                let Reading { facts, lacking, commits } = reading;
                Outcome::Answered { facts: Box::new(facts), lacking, commits }
            }
            Err(error) => error.into(),
        };
        match &outcome {
            Outcome::Closed(_) if fresh => self.schedule.reset(!self.urgents.is_empty(), now),
            _ => self.schedule.not_reset(),
        }
        let lost_held = !fresh && session.is_none();
        self.keep(session, fresh);
        events.push(self.event(seq, began, ended, fresh, outcome));
        if lost_held && self.fresh.is_empty() {
            self.start_fresh(false);
            self.schedule.began(now);
        } else if !answered
            && self.fresh.is_empty()
            && !matches!(self.connection, PersistentConnection::Idle(_))
        {
            self.schedule.failed(now);
        }
    }

    /// Keeps one connection: the persistent one if it is healthy, and otherwise the new one.
    fn keep(&mut self, session: Option<Session>, fresh: bool) {
        let Some(session) = session else {
            if !fresh {
                self.connection = PersistentConnection::None;
            }
            return;
        };
        match (&self.connection, fresh) {
            (
                PersistentConnection::Idle(_) | PersistentConnection::Busy { reported_silent: false, .. },
                true,
            ) => {
                tokio::spawn(session.close());
            }
            (PersistentConnection::Busy { task, .. }, true) => {
                task.abort();
                self.connection = PersistentConnection::Idle(session);
            }
            _ => self.connection = PersistentConnection::Idle(session),
        }
    }

    /// Returns a `Silent` event if the probe on the persistent connection has just become overdue.
    fn silence(&mut self, now: Instant) -> Option<ProbeEvent> {
        let PersistentConnection::Busy { seq, id, began, reported_silent: told_silent, .. } =
            &mut self.connection
        else {
            return None;
        };
        if *told_silent || now < *began + SILENT_AFTER {
            return None;
        }
        *told_silent = true;
        id.iter().for_each(|id| self.hung.add(*id));
        let (seq, began) = (*seq, *began);
        self.schedule.hurry(now);
        let why = format!("no answer within {} ms", SILENT_AFTER.as_millis());
        Some(self.event(seq, began, now, false, Outcome::Silent(Silence { greeted: true, why })))
    }

    fn event(&self, seq: u64, began: Instant, ended: Instant, fresh: bool, outcome: Outcome) -> ProbeEvent {
        let ProbeTarget { server, address } = self.target.clone();
        ProbeEvent { server, address, seq, began, ended, fresh, outcome }
    }
}
