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
    attempt::{Attempt, Finished, Over},
    hung::HungProbes,
    sampler::CommitSampler,
    schedule::Pace,
    urgent::{Urgent, Urgents},
};
use crate::session::{Account, FactsReader, Reading, Session};

/// A probe without a response for this long is reported as [`Outcome::Silent`].
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// How long a stopping prober waits for a pending response, so that it can close the connection cleanly.
const GOODBYE_WITHIN: Duration = Duration::from_millis(200);

/// The state of the persistent connection.
enum Held {
    None,
    Idle(Session),
    Busy { seq: u64, id: Option<u32>, began: Instant, told_silent: bool, task: AbortHandle },
}

/// A running attempt on a new connection.
struct Fresh {
    seq: u64,
    urgent: bool,
    task: AbortHandle,
}

enum Woke {
    Command(Command),
    Finished(Finished),
    Ended(String),
    Time,
    Over,
}

pub(super) struct Prober {
    target: ProbeTarget,
    account: Arc<Account>,
    node: u64,
    pace: Pace,
    events: mpsc::Sender<ProbeEvent>,
    commands: mpsc::Receiver<Command>,
    done: mpsc::UnboundedSender<Finished>,
    finished: mpsc::UnboundedReceiver<Finished>,
    reader: FactsReader,
    held: Held,
    /// The running attempts on new connections: at most one scheduled and one urgent.
    fresh: Vec<Fresh>,
    seq: u64,
    urgents: Urgents,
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
        let pace = Pace::new(settings, spread.finish(), Instant::now());
        let reader = FactsReader::new(&account.user);
        Self {
            target,
            account,
            node,
            pace,
            events,
            commands,
            done,
            finished,
            reader,
            held: Held::None,
            fresh: Vec::new(),
            seq: 0,
            urgents: Urgents::default(),
            hung: HungProbes::default(),
            sampler: CommitSampler::default(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let events = match self.wait().await {
                Woke::Over => break,
                wakeup => self.take(wakeup),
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
        match self.held {
            Held::Idle(session) => session.close().await,
            Held::Busy { seq, task, .. } => {
                let response = async {
                    while let Some(finished) = self.finished.recv().await {
                        if finished.seq == seq {
                            return finished.session;
                        }
                    }
                    None
                };
                if let Ok(Some(session)) = timeout(GOODBYE_WITHIN, response).await {
                    session.close().await;
                }
                task.abort();
            }
            Held::None => {}
        }
    }

    async fn wait(&mut self) -> Woke {
        let wake = self.next_wake();
        let ended = match &self.held {
            Held::Idle(session) => Some(session.ended()),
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
            command = self.commands.recv() => command.map_or(Woke::Over, Woke::Command),
            why = ended => Woke::Ended(why),
            Some(finished) = self.finished.recv() => Woke::Finished(finished),
            () = sleep_until(wake) => Woke::Time,
        }
    }

    fn next_wake(&self) -> Instant {
        let late = match &self.held {
            Held::Busy { began, told_silent: false, .. } => Some(*began + SILENT_AFTER),
            _ => None,
        };
        late.into_iter().chain(self.urgents.next_end()).fold(self.pace.next(), Instant::min)
    }

    /// Handles a wakeup without blocking, and returns the events to report.
    fn take(&mut self, wakeup: Woke) -> Vec<ProbeEvent> {
        let now = Instant::now();
        let mut events = Vec::new();
        match wakeup {
            Woke::Over => {}
            Woke::Command(command) => self.obey(command, now),
            Woke::Ended(why) => {
                self.held = Held::None;
                self.seq += 1;
                events.push(self.event(self.seq, now, now, false, Outcome::Closed(why)));
                // Reconnect at once, because the next response or refusal decides the verdict.
                self.start_fresh(false);
                self.pace.began(now);
            }
            Woke::Finished(finished) => self.finish(finished, now, &mut events),
            Woke::Time => {}
        }
        for event in &events {
            self.urgents.settle(event);
        }
        if let Some(silent) = self.silence(now) {
            self.urgents.settle(&silent);
            events.push(silent);
        }
        self.urgents.expire(now);
        if self.pace.take_retry(now) && self.fresh.is_empty() {
            self.start_fresh(!self.urgents.is_empty());
        }
        if self.pace.is_due(now) {
            self.probe(now);
        }
        events
    }

    fn obey(&mut self, command: Command, now: Instant) {
        match command {
            Command::Urgent { bound: timeout, answer: reply } => {
                if !self.fresh.iter().any(|fresh| fresh.urgent) {
                    self.start_fresh(true);
                }
                let seq = self.fresh.iter().filter(|f| f.urgent).map(|f| f.seq).max().unwrap_or(self.seq);
                self.start_held(now);
                let why = format!("no answer within {} ms", timeout.as_millis());
                let silence = Outcome::Silent(Silence { greeted: true, why });
                let silent = self.event(seq, now, now + timeout, true, silence);
                self.urgents.add(Urgent { until: now + timeout, seq, last: None, silent, answer: reply });
            }
            Command::Reprobe => self.pace.hurry(now),
            // An immediate probe would skip the inventory again, and the caller would repeat its request in a
            // tight loop.
            Command::Inventory if !self.hung.is_empty() => self.pace.make_inventory_due(now),
            Command::Inventory => self.pace.hurry_inventory(now),
            Command::Settings(settings) => {
                let previous_interval = self.pace.dial_again(now);
                self.pace.set(settings, now);
                if self.pace.dial_again(now) < previous_interval && !self.fresh.is_empty() {
                    self.abort_fresh();
                    self.start_fresh(!self.urgents.is_empty());
                }
            }
            Command::Discard => {
                self.abort_fresh();
                if let Held::Busy { task, .. } = &self.held {
                    task.abort();
                    self.held = Held::None;
                }
                self.pace.hurry(now);
            }
        }
    }

    /// Starts a probe that is due, on the persistent connection if it is idle, and otherwise on a new one.
    fn probe(&mut self, now: Instant) {
        match &self.held {
            Held::Idle(_) => self.start_held(now),
            Held::Busy { told_silent: false, .. } => {}
            Held::Busy { .. } | Held::None => {
                if self.fresh.is_empty() {
                    self.start_fresh(false);
                }
            }
        }
        self.pace.began(now);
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
            dial_again: self.pace.dial_again(Instant::now()),
        }
    }

    fn start_held(&mut self, now: Instant) {
        match std::mem::replace(&mut self.held, Held::None) {
            Held::Idle(session) => {
                let inventory = self.pace.is_inventory_due(now);
                let (attempt, id) = (self.attempt(inventory), session.id());
                let task = attempt.start(Over::Held(session), self.done.clone());
                self.held = Held::Busy { seq: self.seq, id, began: now, told_silent: false, task };
            }
            other => self.held = other,
        }
    }

    fn abort_fresh(&mut self) {
        for fresh in self.fresh.drain(..) {
            fresh.task.abort();
        }
    }

    fn start_fresh(&mut self, urgent: bool) {
        let attempt = self.attempt(false);
        let task = attempt.start(Over::Fresh, self.done.clone());
        self.fresh.push(Fresh { seq: self.seq, urgent, task });
    }

    fn finish(&mut self, finished: Finished, now: Instant, events: &mut Vec<ProbeEvent>) {
        let Finished { seq, fresh, inventory, began, ended, result, session, reader, hung, not_hung } =
            finished;
        self.hung.remove(&not_hung);
        hung.into_iter().for_each(|id| self.hung.add(id));
        let is_current = match fresh {
            true => self.fresh.iter().any(|f| f.seq == seq),
            false => matches!(self.held, Held::Busy { seq: held, .. } if held == seq),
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
                self.pace.inventoried(now);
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
            Outcome::Closed(_) if fresh => self.pace.reset(!self.urgents.is_empty(), now),
            _ => self.pace.not_reset(),
        }
        let lost_held = !fresh && session.is_none();
        self.keep(session, fresh);
        events.push(self.event(seq, began, ended, fresh, outcome));
        if lost_held && self.fresh.is_empty() {
            self.start_fresh(false);
            self.pace.began(now);
        } else if !answered && self.fresh.is_empty() && !matches!(self.held, Held::Idle(_)) {
            self.pace.failed(now);
        }
    }

    /// Keeps one connection: the persistent one if it is healthy, and otherwise the new one.
    fn keep(&mut self, session: Option<Session>, fresh: bool) {
        let Some(session) = session else {
            if !fresh {
                self.held = Held::None;
            }
            return;
        };
        match (&self.held, fresh) {
            (Held::Idle(_) | Held::Busy { told_silent: false, .. }, true) => {
                tokio::spawn(session.close());
            }
            (Held::Busy { task, .. }, true) => {
                task.abort();
                self.held = Held::Idle(session);
            }
            _ => self.held = Held::Idle(session),
        }
    }

    /// Returns a `Silent` event if the probe on the persistent connection has just become overdue.
    fn silence(&mut self, now: Instant) -> Option<ProbeEvent> {
        let Held::Busy { seq, id, began, told_silent, .. } = &mut self.held else { return None };
        if *told_silent || now < *began + SILENT_AFTER {
            return None;
        }
        *told_silent = true;
        id.iter().for_each(|id| self.hung.add(*id));
        let (seq, began) = (*seq, *began);
        self.pace.hurry(now);
        let why = format!("no answer within {} ms", SILENT_AFTER.as_millis());
        Some(self.event(seq, began, now, false, Outcome::Silent(Silence { greeted: true, why })))
    }

    fn event(&self, seq: u64, began: Instant, ended: Instant, fresh: bool, outcome: Outcome) -> ProbeEvent {
        let ProbeTarget { server, address } = self.target.clone();
        ProbeEvent { server, address, seq, began, ended, fresh, outcome }
    }
}
