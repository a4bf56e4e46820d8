//! A simulated prober for one node and one server. It follows the rules of `src/probe/prober.rs` and uses the
//! product's scheduler, over simulated connections.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};

use super::last_seen::LastSeen;
use quorate_daemon::base::ports::Probe;
use quorate_model::lag::LagSource;
use quorate_probe::{
    CommitSampler, Outcome, Priority, ProbeEvent, ProbeSchedule, ProbeSettings, ProbeTarget, Silence,
};
use quorate_session::Reading;
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    fleet::{Account, Answer, ConnectResult, Reply, ServerNo, Statement},
    lines::LineNo,
    net::Endpoint,
    world::{Sim, World},
};

/// A probe without a response for this long is reported as silent.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// Timeout for a probe over a new connection.
const NEW_CONNECTION_TIMEOUT_MS: u64 = 1_000;
/// How long a late response is awaited on the persistent connection.
const LINGER_MS: u64 = 60_000;

/// The state of the persistent connection.
enum PersistentConnection {
    None,
    Idle(LineNo),
    Busy { seq: u64, began: Instant, reported_silent: bool, line: LineNo },
}

/// A probe that runs over a new connection.
struct FreshProbe {
    seq: u64,
    urgent: bool,
    began: Instant,
    line: LineNo,
}

/// An urgent probe whose result is awaited.
struct UrgentProbe {
    until: Instant,
    seq: u64,
    last: Option<ProbeEvent>,
    silent: ProbeEvent,
    answer: oneshot::Sender<ProbeEvent>,
}

struct Prober {
    node: u64,
    boot: u64,
    server: Option<ServerNo>,
    target: ProbeTarget,
    schedule: ProbeSchedule,
    events: mpsc::Sender<ProbeEvent>,
    persistent: PersistentConnection,
    fresh: Vec<FreshProbe>,
    seq: u64,
    urgents: Vec<UrgentProbe>,
    wake_at: u64,
    sampler: CommitSampler,
}

/// All probers, and what they saw.
#[derive(Default)]
pub struct Probers {
    probers: BTreeMap<u64, Prober>,
    next: u64,
    /// By node and server.
    pub seen: BTreeMap<(u64, usize), LastSeen>,
}

/// The handle through which the product controls a prober.
pub struct SimProbe {
    sim: Sim,
    id: u64,
}

impl Drop for SimProbe {
    fn drop(&mut self) {
        let id = self.id;
        self.sim.defer(move |world| world.end_prober(id));
    }
}

/// Inspections, priorities, new accounts, closed executor sessions and heartbeat tables are not simulated.
impl Probe for SimProbe {
    fn urgent(&self, bound: Duration) -> oneshot::Receiver<ProbeEvent> {
        let (answer, asked) = oneshot::channel();
        self.sim.with(|world| world.probe_urgently(self.id, bound, answer));
        asked
    }

    fn reprobe(&self) {
        self.sim.with(|world| {
            world.reschedule(self.id, |schedule, now| schedule.hurry(now));
        });
    }

    fn inventory_now(&self) {
        self.sim.with(|world| world.reschedule(self.id, |schedule, now| schedule.hurry_inventory(now)));
    }

    fn set(&self, settings: ProbeSettings) {
        self.sim.with(|world| world.reschedule(self.id, |schedule, now| schedule.set(settings, now)));
    }

    fn discard(&self) {
        self.sim.with(|world| world.discard_probes(self.id));
    }

    fn inventory_without_inspection(&self) {
        self.inventory_now();
    }

    fn inspect_now(&self) {}

    fn set_priority(&self, _: Priority) {}

    fn log_in_again(&self) {}

    fn hung_up_ago(&self) -> Option<Duration> {
        None
    }

    fn measure(&mut self, _: Option<&LagSource>) {}
}

impl World {
    /// Starts a prober.
    pub fn start_prober(
        &mut self,
        (node, boot): (u64, u64),
        target: ProbeTarget,
        settings: ProbeSettings,
        events: mpsc::Sender<ProbeEvent>,
    ) -> SimProbe {
        let mut spread = DefaultHasher::new();
        (&target.address, node).hash(&mut spread);
        let server = self.server_at(&target.address);
        let prober = Prober {
            node,
            boot,
            server,
            target,
            schedule: ProbeSchedule::new(settings, spread.finish(), self.instant),
            events,
            persistent: PersistentConnection::None,
            fresh: Vec::new(),
            seq: 0,
            urgents: Vec::new(),
            wake_at: u64::MAX,
            sampler: CommitSampler::default(),
        };
        self.probers.next += 1;
        let id = self.probers.next;
        self.probers.probers.insert(id, prober);
        self.wake_prober(id);
        SimProbe { sim: self.handle.clone(), id }
    }

    fn end_prober(&mut self, id: u64) {
        let Some(prober) = self.probers.probers.remove(&id) else { return };
        match prober.persistent {
            PersistentConnection::Idle(line) | PersistentConnection::Busy { line, .. } => {
                self.close_connection(line)
            }
            PersistentConnection::None => {}
        }
        for fresh in prober.fresh {
            self.close_connection(fresh.line);
        }
    }

    /// Handles a prober's due timers and schedules its next wake-up.
    fn wake_prober(&mut self, id: u64) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let silent = prober.silence(now);
        let mut events = Vec::from_iter(silent);
        for event in &events {
            // A late response does not end an urgent round.
            prober.settle(event);
        }
        if prober.expire(now) {
            self.record_silent_round(id);
        }
        if !events.is_empty() {
            self.linger(id);
        }
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let retry = prober.schedule.take_retry(now) && prober.fresh.is_empty();
        let urgent = !prober.urgents.is_empty();
        if retry {
            self.start_fresh(id, urgent);
        }
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        if prober.schedule.is_due(now) {
            self.probe(id, now);
        }
        self.emit_probe_events(id, &mut events);
        self.sleep_prober(id);
    }

    fn sleep_prober(&mut self, id: u64) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let late = match &prober.persistent {
            PersistentConnection::Busy { began, reported_silent: false, .. } => Some(*began + SILENT_AFTER),
            _ => None,
        };
        let ends = prober.urgents.iter().map(|urgent| urgent.until);
        let next = late.into_iter().chain(ends).fold(prober.schedule.next(), Instant::min);
        let wait = next.saturating_duration_since(now).as_micros().div_ceil(1_000) as u64;
        let at = self.now + wait;
        if prober.wake_at <= at && prober.wake_at > self.now {
            return;
        }
        prober.wake_at = at;
        let (node, boot) = (prober.node, prober.boot);
        self.at(at, move |world| {
            world.as_process(node, boot, move |world| {
                let prober = world.probers.probers.get_mut(&id);
                // A later request may have brought another wake-up forward.
                if let Some(prober) = prober.filter(|prober| prober.wake_at <= world.now.max(at)) {
                    prober.wake_at = u64::MAX;
                    world.wake_prober(id);
                }
            });
        });
    }

    fn reschedule(&mut self, id: u64, adjust: impl FnOnce(&mut ProbeSchedule, Instant)) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        adjust(&mut prober.schedule, now);
        self.wake_prober(id);
    }

    fn discard_probes(&mut self, id: u64) {
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let mut cut: Vec<LineNo> = prober.fresh.drain(..).map(|fresh| fresh.line).collect();
        if let PersistentConnection::Busy { line, .. } = prober.persistent {
            cut.push(line);
            prober.persistent = PersistentConnection::None;
        }
        for line in cut {
            self.close_connection(line);
        }
        self.reschedule(id, |pace, now| pace.hurry(now));
    }

    fn probe_urgently(&mut self, id: u64, bound: Duration, answer: oneshot::Sender<ProbeEvent>) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        if !prober.fresh.iter().any(|fresh| fresh.urgent) {
            self.start_fresh(id, true);
        }
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let seq = prober.fresh.iter().filter(|f| f.urgent).map(|f| f.seq).max().unwrap_or(prober.seq);
        self.start_on_persistent(id, now);
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let why = format!("no response within {} ms", bound.as_millis());
        let silence = Outcome::Silent(Silence { greeted: true, why });
        let silent = prober.event(seq, now, now + bound, true, silence);
        prober.urgents.push(UrgentProbe { until: now + bound, seq, last: None, silent, answer });
        self.sleep_prober(id);
    }

    /// Starts a due probe, over the persistent connection if it is idle and otherwise over a new one.
    fn probe(&mut self, id: u64, now: Instant) {
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        match &prober.persistent {
            PersistentConnection::Idle(_) => self.start_on_persistent(id, now),
            PersistentConnection::Busy { reported_silent: false, .. } => {}
            PersistentConnection::Busy { .. } | PersistentConnection::None if prober.fresh.is_empty() => {
                self.start_fresh(id, false)
            }
            _ => {}
        }
        if let Some(prober) = self.probers.probers.get_mut(&id) {
            prober.schedule.began(now);
        }
    }

    fn start_on_persistent(&mut self, id: u64, now: Instant) {
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let PersistentConnection::Idle(line) = prober.persistent else { return };
        let inventory = prober.schedule.is_inventory_due(now);
        prober.seq += 1;
        let seq = prober.seq;
        prober.persistent = PersistentConnection::Busy { seq, began: now, reported_silent: false, line };
        let scope = prober.sampler.scope(inventory);
        let sample = scope.commits.then_some(Statement::SampleCommits { has_sizes: scope.transaction_sizes });
        self.query(
            line,
            [Statement::ReadFacts(inventory)].into_iter().chain(sample).collect(),
            move |world, answer| {
                world.on_persistent_response(id, seq, inventory, answer);
            },
        );
    }

    /// Schedules the final timeout of a late probe. This is done only once a probe is late, because few are.
    fn linger(&mut self, id: u64) {
        let Some(prober) = self.probers.probers.get(&id) else { return };
        let PersistentConnection::Busy { seq, began, line, .. } = prober.persistent else { return };
        let (node, boot) = (prober.node, prober.boot);
        let until = (self.now + LINGER_MS).saturating_sub((self.instant - began).as_millis() as u64);
        self.at(until, move |world| {
            world.as_process(node, boot, move |world| {
                let prober = world.probers.probers.get(&id);
                let still = prober.is_some_and(
                    |p| matches!(p.persistent, PersistentConnection::Busy { seq: held, .. } if held == seq),
                );
                if still {
                    world.close_connection(line);
                    world.on_persistent_response(id, seq, false, Err("no response within 60 s".into()));
                }
            });
        });
    }

    fn on_persistent_response(&mut self, id: u64, seq: u64, inventory: bool, answer: Result<Answer, String>) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let PersistentConnection::Busy { seq: held, began, line, .. } = prober.persistent else { return };
        if held != seq {
            return;
        }
        let outcome = read(answer, Some(&mut prober.sampler));
        let answered = matches!(outcome, Outcome::Answered { .. });
        if answered && inventory {
            prober.schedule.inventoried(now);
        }
        prober.schedule.not_reset();
        let lost = matches!(outcome, Outcome::Closed { .. } | Outcome::Silent(_));
        prober.persistent = if lost { PersistentConnection::None } else { PersistentConnection::Idle(line) };
        let mut events = vec![prober.event(seq, began, now, false, outcome)];
        if let Some(server) = prober.server.filter(|_| answered && inventory && self.inspects) {
            let access = Outcome::Inspected(Arc::new(self.fleet.server(server).access()));
            let _ = prober.events.try_send(prober.event(0, began, now, true, access));
        }
        if lost && prober.fresh.is_empty() {
            self.start_fresh(id, false);
            if let Some(prober) = self.probers.probers.get_mut(&id) {
                prober.schedule.began(now);
            }
        }
        self.emit_probe_events(id, &mut events);
        self.sleep_prober(id);
    }

    fn start_fresh(&mut self, id: u64, urgent: bool) {
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        prober.seq += 1;
        let (seq, node, boot) = (prober.seq, prober.node, prober.boot);
        let began = self.instant;
        let Some(server) = prober.server else { return };
        let line =
            self.dial(Endpoint::Node(node), Some((node, boot)), server, Account::Probe, move |world, end| {
                world.on_fresh_connected(id, seq, end);
            });
        if let Some(prober) = self.probers.probers.get_mut(&id) {
            prober.fresh.push(FreshProbe { seq, urgent, began, line });
        }
        self.process_after(node, boot, NEW_CONNECTION_TIMEOUT_MS, move |world| {
            let prober = world.probers.probers.get(&id);
            if !prober.is_some_and(|prober| prober.fresh.iter().any(|fresh| fresh.seq == seq)) {
                return;
            }
            let greeted = world.session_of(line).is_some();
            let why = format!(
                "no {} within {NEW_CONNECTION_TIMEOUT_MS} ms",
                if greeted { "response" } else { "greeting" }
            );
            world.on_fresh_ended(id, seq, Outcome::Silent(Silence { greeted, why }), false);
        });
    }

    fn on_fresh_connected(&mut self, id: u64, seq: u64, end: ConnectResult) {
        let outcome = match end {
            ConnectResult::Greeted(_) => {
                let Some(prober) = self.probers.probers.get(&id) else { return };
                let Some(fresh) = prober.fresh.iter().find(|fresh| fresh.seq == seq) else { return };
                let line = fresh.line;
                self.on_closed(line, move |world, why| world.line_closed(id, line, why));
                return self.query(line, vec![Statement::ReadFacts(false)], move |world, answer| {
                    let outcome = read(answer, None);
                    let usable = match &outcome {
                        // Like the real prober, it leaves the reserved connection of a full server.
                        Outcome::Answered { facts, .. } => {
                            facts.connections.is_none_or(|(used, limit)| used <= limit)
                        }
                        other => !matches!(other, Outcome::Closed { .. }),
                    };
                    world.on_fresh_ended(id, seq, outcome, usable);
                });
            }
            ConnectResult::Refused => Outcome::Refused,
            ConnectResult::Silent => return,
            ConnectResult::TooManyConnections => Outcome::TooManyConnections("too many connections".into()),
            ConnectResult::ShuttingDown => Outcome::ShuttingDown("the server is shutting down".into()),
            ConnectResult::OfflineMode => Outcome::OfflineMode("the server is in offline mode".into()),
        };
        self.on_fresh_ended(id, seq, outcome, false);
    }

    /// Handles the end of a probe over a new connection. If `usable`, that connection may become the
    /// persistent one.
    fn on_fresh_ended(&mut self, id: u64, seq: u64, outcome: Outcome, usable: bool) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let Some(at) = prober.fresh.iter().position(|fresh| fresh.seq == seq) else { return };
        let fresh = prober.fresh.remove(at);
        let answered = matches!(outcome, Outcome::Answered { .. });
        match &outcome {
            Outcome::Closed { .. } => prober.schedule.reset(!prober.urgents.is_empty(), now),
            _ => prober.schedule.not_reset(),
        }
        let mut events = vec![prober.event(seq, fresh.began, now, true, outcome)];
        let mut surplus = None;
        if usable {
            match prober.persistent {
                PersistentConnection::Idle(_) | PersistentConnection::Busy { reported_silent: false, .. } => {
                    surplus = Some(fresh.line)
                }
                PersistentConnection::Busy { line, .. } => {
                    surplus = Some(line);
                    prober.persistent = PersistentConnection::Idle(fresh.line);
                }
                PersistentConnection::None => prober.persistent = PersistentConnection::Idle(fresh.line),
            }
        } else {
            surplus = Some(fresh.line);
        }
        if !answered && prober.fresh.is_empty() && !matches!(prober.persistent, PersistentConnection::Idle(_))
        {
            prober.schedule.failed(now);
        }
        if let Some(line) = surplus {
            self.close_connection(line);
        }
        self.emit_probe_events(id, &mut events);
        self.sleep_prober(id);
    }

    /// Handles the server closing an idle connection. A running probe learns of it through its response
    /// instead.
    fn line_closed(&mut self, id: u64, line: LineNo, why: String) {
        let now = self.instant;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        if !matches!(prober.persistent, PersistentConnection::Idle(held) if held == line) {
            return;
        }
        prober.persistent = PersistentConnection::None;
        prober.seq += 1;
        let mut events = vec![prober.event(prober.seq, now, now, false, closed(why))];
        self.start_fresh(id, false);
        if let Some(prober) = self.probers.probers.get_mut(&id) {
            prober.schedule.began(now);
        }
        self.emit_probe_events(id, &mut events);
        self.sleep_prober(id);
    }

    fn emit_probe_events(&mut self, id: u64, events: &mut Vec<ProbeEvent>) {
        let now = self.now;
        let Some(prober) = self.probers.probers.get_mut(&id) else { return };
        let mut silent_round = false;
        for event in events.drain(..) {
            silent_round |= prober.settle(&event);
            if let Some(server) = prober.server {
                self.probers.seen.entry((prober.node, server.0)).or_default().note(now, &event.outcome);
            }
            // The channel is full only if the observer is paused or gone.
            let _ = prober.events.try_send(event);
        }
        if silent_round {
            self.record_silent_round(id);
        }
    }

    fn record_silent_round(&mut self, id: u64) {
        let now = self.now;
        let prober = self.probers.probers.get(&id);
        if let Some((node, server)) = prober.and_then(|prober| prober.server.map(|no| (prober.node, no.0))) {
            self.probers.seen.entry((node, server)).or_default().silent_round = Some(now);
        }
    }
}

impl Prober {
    fn event(&self, seq: u64, began: Instant, ended: Instant, fresh: bool, outcome: Outcome) -> ProbeEvent {
        let ProbeTarget { server, address } = self.target.clone();
        ProbeEvent { server, address, seq, began, ended, fresh, outcome }
    }

    /// Returns a silence event if the probe on the persistent connection has just become late.
    fn silence(&mut self, now: Instant) -> Option<ProbeEvent> {
        let PersistentConnection::Busy { seq, began, reported_silent: reported, .. } = &mut self.persistent
        else {
            return None;
        };
        if *reported || now < *began + SILENT_AFTER {
            return None;
        }
        *reported = true;
        let (seq, began) = (*seq, *began);
        self.schedule.hurry(now);
        let why = format!("no response within {} ms", SILENT_AFTER.as_millis());
        Some(self.event(seq, began, now, false, Outcome::Silent(Silence { greeted: true, why })))
    }

    /// Completes the urgent probes that this event decides. Returns whether one ended without a sign of life.
    fn settle(&mut self, event: &ProbeEvent) -> bool {
        let mut silent = false;
        for mut urgent in std::mem::take(&mut self.urgents) {
            let responded = event.outcome.server_responded();
            let inconclusive = matches!(
                event.outcome,
                Outcome::Silent(_) | Outcome::Closed { .. } | Outcome::Unreachable(_)
            );
            if !inconclusive && (responded || event.seq >= urgent.seq) {
                let _ = urgent.answer.send(event.clone());
                silent |= !responded;
                continue;
            }
            if event.seq >= urgent.seq {
                urgent.last = Some(event.clone());
            }
            self.urgents.push(urgent);
        }
        silent
    }

    /// Completes the urgent probes that have timed out, and returns whether there were any.
    fn expire(&mut self, now: Instant) -> bool {
        let before = self.urgents.len();
        for urgent in std::mem::take(&mut self.urgents) {
            if urgent.until <= now {
                let _ = urgent.answer.send(urgent.last.unwrap_or(urgent.silent));
            } else {
                self.urgents.push(urgent);
            }
        }
        self.urgents.len() < before
    }
}

fn closed(why: String) -> Outcome {
    Outcome::Closed { is_orderly: why.ends_with("end of stream"), why }
}

fn read(answer: Result<Answer, String>, sampler: Option<&mut CommitSampler>) -> Outcome {
    match answer {
        Err(why) => closed(why),
        Ok(Answer { error: Some(error), .. }) => Outcome::Failed(error.message),
        Ok(answer) => {
            let mut replies = answer.replies.into_iter();
            let Some(Reply::Facts(facts)) = replies.next() else {
                unreachable!("a probe reads the facts first")
            };
            let commits =
                replies.find_map(|reply| if let Reply::Commits(queue) = reply { Some(queue) } else { None });
            let reading = Reading { facts: Arc::unwrap_or_clone(facts), lacking: Vec::new(), commits };
            sampler.into_iter().for_each(|sampler| sampler.record(&reading));
            Outcome::Answered {
                facts: Box::new(reading.facts),
                lacking: reading.lacking,
                commits: reading.commits,
            }
        }
    }
}
