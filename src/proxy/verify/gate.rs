//! The meeting point of one server's connections, which run on many threads, and the task that reads its counters.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures::task::AtomicWaker;
use tokio::{
    sync::{Notify, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    Verifier,
    copies::{Question, Written},
    ledger::{Answer, Counters, LEASE, Ledger, Reading, Run, Verdict},
    monitor::{self, Failure},
};
use crate::{facts::Duty, spec::Verify};
use quorate_model::address::Address;

/// The interval of readings that no answer asks for. They notice a release before the next request is suspected of it.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// That interval while semi-sync gives no protection, which may change at any time.
const UNPROTECTED_INTERVAL: Duration = Duration::from_millis(250);
/// The interval while answers wait for a later commit.
const DOUBT_INTERVAL: Duration = Duration::from_millis(10);
/// While several clients are active, readings are this share of an answer's own time apart, up to the maximum.
/// Without that gap they would take a processor from a busy server.
const GAP_DIVISOR: u32 = 4;
const GAP_MAX: Duration = Duration::from_millis(3);
/// Timers are too coarse for a shorter gap.
const GAP_MIN: Duration = Duration::from_micros(500);

/// What the server is to its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Replica,
    /// It is being promoted. The proxy logs in ahead of the clients, who might take every connection.
    Candidate,
    Primary(Duty),
}

/// The place where a waiting connection gets its verdict.
#[derive(Debug, Default)]
pub struct Slot {
    verdict: AtomicU8,
    waker: AtomicWaker,
}

impl Slot {
    fn set(&self, verdict: Verdict) {
        self.verdict.store(verdict as u8, SeqCst);
        self.waker.wake();
    }

    /// Returns whether the answer may pass, once that is decided.
    pub fn poll(&self, context: &Context<'_>) -> Poll<bool> {
        self.waker.register(context.waker());
        match self.verdict.load(SeqCst) {
            verdict if verdict == Verdict::Wait as u8 => Poll::Pending,
            verdict => Poll::Ready(verdict == Verdict::Pass as u8),
        }
    }
}

#[derive(Debug)]
struct Waiter {
    answer: Answer,
    is_reader: bool,
    slot: Arc<Slot>,
}

/// The gate of one server.
#[derive(Debug)]
pub struct Gate {
    pub address: Address,
    pub(super) verifier: Arc<Verifier>,
    inner: Mutex<Inner>,
    /// Wakes the reading task.
    wanted: Notify,
    /// Whether new clients are let in.
    admits: watch::Sender<bool>,
    /// A copy of [`Ledger::has_release`], which needs no lock.
    has_release: AtomicBool,
    questions: watch::Sender<Question>,
}

#[derive(Debug, Default)]
struct Inner {
    role: Role,
    ledger: Ledger,
    waiters: Vec<Waiter>,
    /// Why the counters cannot be read.
    failure: Option<Failure>,
    /// New clients wait for a reading that begins after this time.
    reading_due: Option<Instant>,
    /// When a listener with `verify=lease` last had an answer.
    leased_at: Option<Instant>,
    /// The number of answers that the last reading has let pass.
    served: usize,
    task: Option<JoinHandle<()>>,
    /// What precedes the login of the readings.
    proxy_header: &'static str,
}

impl Inner {
    fn duty(&self) -> Duty {
        if let Role::Primary(duty) = self.role { duty } else { Duty::Unknown }
    }

    fn judge(&self, answer: &Answer, is_reader: bool) -> Verdict {
        match self.role {
            Role::Primary(duty) => self.ledger.judge(duty, answer),
            _ if is_reader && !self.ledger.is_void(answer) => Verdict::Pass,
            _ => Verdict::Close,
        }
    }

    fn is_unread(&self, waiter: &Waiter) -> bool {
        self.ledger.last().is_none_or(|last| waiter.answer.arrived > last.began)
    }

    fn has_doubted_answers(&self) -> bool {
        self.ledger.is_in_doubt() && !self.ledger.is_exempt(self.duty()) && !self.waiters.is_empty()
    }

    fn admits(&self) -> bool {
        let Role::Primary(duty) = self.role else { return true };
        self.ledger.is_open(duty) || self.failure.is_none() && self.reading_due.is_none()
    }

    /// Returns how long a reading that is due waits for further answers.
    fn gap(&self) -> Duration {
        let is_shared = self.served > 1 || self.waiters.len() > 1;
        let Some((last, Waiter { answer, .. })) =
            self.ledger.last().zip(self.waiters.first()).filter(|_| is_shared)
        else {
            return Duration::ZERO;
        };
        let gap = answer.arrived.duration_since(answer.asked) / GAP_DIVISOR;
        gap.min(GAP_MAX).saturating_sub(last.finished.elapsed())
    }

    /// Returns how long the next reading can wait.
    fn pause(&self) -> Duration {
        let Some(last) = self.ledger.last().filter(|_| self.reading_due.is_none()) else {
            return Duration::ZERO;
        };
        if self.waiters.iter().any(|waiter| self.is_unread(waiter)) {
            Duration::ZERO
        } else if !self.waiters.is_empty() {
            DOUBT_INTERVAL
        } else if self.leased_at.is_some_and(|at| at + LEASE > last.began) {
            LEASE / 2
        } else if last.counters.is_on && last.is_strict != Some(false) {
            IDLE_INTERVAL
        } else {
            UNPROTECTED_INTERVAL
        }
    }
}

impl Gate {
    pub(super) fn new(address: Address, verifier: Arc<Verifier>, questions: watch::Sender<Question>) -> Self {
        Self {
            address,
            verifier,
            inner: Mutex::default(),
            wanted: Notify::new(),
            admits: watch::Sender::new(true),
            has_release: AtomicBool::new(false),
            questions,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies a change, and hands out the verdicts that follow from it.
    fn update(&self, change: impl FnOnce(&mut Inner)) {
        let mut inner = self.lock();
        change(&mut inner);
        let (mut waiters, now) = (std::mem::take(&mut inner.waiters), Instant::now());
        waiters.retain(|Waiter { answer, is_reader, slot }| {
            let verdict = match inner.judge(answer, *is_reader) {
                Verdict::Wait if now.duration_since(answer.arrived) < self.verifier.hold => return true,
                Verdict::Wait => Verdict::Close,
                verdict => verdict,
            };
            inner.served += 1;
            slot.set(verdict);
            false
        });
        inner.waiters = waiters;
        self.has_release.store(inner.ledger.has_release(), SeqCst);
        let admits = inner.admits();
        self.admits.send_if_modified(|old| std::mem::replace(old, admits) != admits);
        if inner.ledger.needs_confirmation(inner.duty()) {
            self.verifier.confirmations.send_replace(());
        }
    }

    pub(super) fn role(&self) -> Role {
        self.lock().role
    }

    pub(super) fn proxy_header(&self) -> &'static str {
        self.lock().proxy_header
    }

    /// Sets the role, and starts or stops the readings. `proxy_header` precedes their login.
    pub(super) fn set_role(self: &Arc<Self>, role: Role, proxy_header: &'static str) {
        self.lock().proxy_header = proxy_header;
        if self.role() == role {
            return;
        }
        self.update(|inner| {
            let before = std::mem::replace(&mut inner.role, role);
            match (matches!(before, Role::Primary(_)), matches!(role, Role::Primary(_))) {
                (true, false) => inner.ledger.on_demotion(Instant::now()),
                // The promotion has changed the counters, and no client must be suspected of that.
                (false, true) => inner.reading_due = Some(Instant::now()),
                _ => {}
            }
            if role == Role::Replica {
                inner.task.take().iter().for_each(JoinHandle::abort);
                inner.failure = None;
            } else if self.verifier.account.is_none() {
                inner.failure = Some(Failure::no_account());
            } else if inner.task.is_none() {
                inner.task = Some(tokio::spawn(monitor::run(self.clone())));
            }
        });
        self.wanted.notify_one();
    }

    /// Judges an answer. After [`Verdict::Wait`], the final verdict comes through the slot.
    pub(super) fn submit(&self, answer: Answer, is_reader: bool, slot: &Arc<Slot>) -> Verdict {
        let mut inner = self.lock();
        let verdict = inner.judge(&answer, is_reader);
        if answer.mode == Verify::Lease && !inner.ledger.is_open(inner.duty()) {
            inner.leased_at = Some(answer.arrived);
        }
        if verdict == Verdict::Wait {
            slot.verdict.store(Verdict::Wait as u8, SeqCst);
            let is_due = inner.waiters.last().is_some_and(|waiter| inner.is_unread(waiter));
            inner.waiters.push(Waiter { answer, is_reader, slot: slot.clone() });
            drop(inner);
            // The task looks at the waiters after each reading, so one call is enough until then.
            if !is_due {
                self.wanted.notify_one();
            }
        }
        verdict
    }

    /// Closes the connections whose answers have waited for the hold time.
    pub(super) fn expire(&self) {
        self.update(|_| {});
    }

    /// Waits until the answers for a new client could be verified.
    pub async fn admit(&self) {
        drop(self.admits.subscribe().wait_for(|admits| *admits).await);
    }

    /// Returns why new clients are not let in, if they are not.
    pub fn obstacle(&self) -> Option<Failure> {
        let inner = self.lock();
        (!inner.admits()).then(|| inner.failure.clone().unwrap_or_else(Failure::no_reading))
    }

    /// Returns whether answers from this server need a reading.
    pub fn is_verifying(&self) -> bool {
        let inner = self.lock();
        matches!(inner.role, Role::Primary(duty) if !inner.ledger.is_open(duty))
    }

    pub(super) fn has_release(&self) -> bool {
        self.has_release.load(SeqCst)
    }

    pub(super) fn has_doubted_answers(&self) -> bool {
        self.lock().has_doubted_answers()
    }

    /// Asks the replicas whether they have these transactions.
    pub(super) fn ask_replicas(self: &Arc<Self>, written: Written) {
        self.questions.send_replace(Some((Arc::downgrade(self), written)));
    }

    pub(super) fn on_lack_of_gtids(&self) {
        self.update(|inner| inner.ledger.on_lack_of_gtids());
    }

    pub(super) fn on_copy(&self, acker: &Address, written: &Written) {
        self.update(|inner| inner.ledger.on_copy(acker, written.began, written.acks));
    }

    pub fn held_answers(&self) -> usize {
        self.lock().waiters.len()
    }

    pub(super) fn needs_confirmation(&self) -> bool {
        let inner = self.lock();
        inner.ledger.needs_confirmation(inner.duty())
    }

    pub(super) fn on_confirmation(&self, asked: Instant) {
        self.update(|inner| inner.ledger.on_confirmation(asked));
    }

    /// Returns when the next reading is due.
    pub(super) async fn reading_due(&self) {
        loop {
            let pause = self.lock().pause();
            if pause.is_zero() || timeout(pause, self.wanted.notified()).await.is_err() {
                break;
            }
        }
        let gap = self.lock().gap();
        if gap >= GAP_MIN {
            sleep(gap).await;
        }
    }

    /// Returns whether a reading with these counters must include the settings, and the position.
    pub(super) fn needs(&self, counters: &Counters) -> (bool, bool) {
        let inner = self.lock();
        (
            inner.ledger.needs_settings(inner.duty(), counters),
            inner.ledger.needs_position(inner.duty(), counters),
        )
    }

    pub(super) fn on_session(&self, run: Run) {
        self.update(|inner| {
            inner.ledger.on_session(run);
            inner.reading_due = Some(run.seen);
        });
    }

    pub(super) fn on_reading(&self, reading: Reading) {
        self.update(|inner| {
            inner.ledger.on_reading(reading);
            inner.reading_due.take_if(|due| reading.began >= *due);
            inner.served = 0;
            if inner.failure.take().is_some() {
                tracing::info!(server = %self.address, "the semi-sync counters can be read again");
            }
        });
    }

    pub(super) fn on_failure(&self, failure: Failure) {
        self.update(|inner| {
            if inner.failure.as_ref().is_none_or(|old| old.is_about_account != failure.is_about_account) {
                tracing::warn!(server = %self.address, "cannot read the semi-sync counters: {failure}");
            }
            inner.failure = Some(failure);
        });
    }
}
