//! Looks after one server's executor session between steps: opens and pings it while it is in demand, and
//! frees what an idle session does not need.

use std::{
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::OptionFuture;
use tokio::{sync::Notify, time::Instant};

use super::{
    ExecutorContext, NOT_POISONED,
    session_cache::{CacheState, SessionCache},
};
use quorate_session::{FileUsage, Pacer, next_tick_since};

/// Idle sessions are pinged at this interval, so that a dead one is found before it is needed.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// A ping that is due within this time is sent as soon as the primary answers a probe. A server that is shutting down
/// runs only one more statement in the session, which `reconcile::stopping_primary` needs.
const EARLY_PING: Duration = Duration::from_secs(3);
/// Retry interval while there is no session, or it lacks the session lock. It doubles with each failed login
/// up to the maximum, because a frozen host still accepts connections and they pile up.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(8);
/// How long a session keeps its driver after a step. When files are scarce, a session that is not in demand
/// is closed then.
const DRIVER_KEPT_FOR: Duration = Duration::from_secs(1);
/// How long a session that is not in demand stays open after a step.
const SESSION_KEPT_FOR: Duration = Duration::from_secs(30);
/// Timers fire on multiples of this interval, so that many share one wakeup of the thread.
const TICK: Duration = Duration::from_millis(50);

/// How much a session to a server is wanted while no step needs it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Demand {
    /// A session is opened only for steps.
    #[default]
    None,
    /// A session is kept open.
    Background,
    /// A session is kept open, and a recovery may be about to need it.
    Urgent,
}

/// The rates of logins that no step is waiting for. They share a thread with Raft and running recoveries.
#[derive(Debug)]
pub(super) struct LoginPacers {
    background: Pacer,
    urgent: Pacer,
    /// The time from which ticks are counted.
    origin: Instant,
}

impl Default for LoginPacers {
    fn default() -> Self {
        Self { background: Pacer::new(250, 100), urgent: Pacer::new(1_000, 500), origin: Instant::now() }
    }
}

impl LoginPacers {
    fn next_tick(&self, at: Instant) -> Instant {
        next_tick_since(self.origin, at, TICK)
    }
}

/// The task that looks after one session.
pub(super) struct Keepalive {
    options: Arc<ExecutorContext>,
    pacers: Arc<LoginPacers>,
    /// When the next ping or login is due.
    due: Instant,
    /// The demand for which a turn to log in has been reserved, at `due`.
    reserved_for: Option<Demand>,
    /// The number of consecutive failed logins.
    failed_logins: u32,
    /// Whether there was a session when this task last looked.
    had_session: bool,
}

impl Keepalive {
    pub(super) fn new(options: Arc<ExecutorContext>, pacers: Arc<LoginPacers>) -> Self {
        Self {
            options,
            pacers,
            due: Instant::now(),
            reserved_for: None,
            failed_logins: 0,
            had_session: false,
        }
    }

    /// Runs until the cache is dropped. `changed` is notified when the demand changes or a step has used the
    /// session.
    pub(super) async fn run(mut self, cache: Weak<SessionCache>, changed: Arc<Notify>) {
        while let Some(cache) = cache.upgrade() {
            let mut state = cache.lock().await;
            let session = state.current.as_mut().and_then(|opened| opened.session.as_session());
            if session.is_some_and(|it| it.transport().has_hung_up()) {
                *cache.hung_up_at.lock().expect(NOT_POISONED) = Some(Instant::now());
            }
            let wake = Box::pin(self.maintain(&cache, &mut state)).await;
            let ended = state.current.as_ref().map(|opened| opened.session.ended());
            self.had_session = ended.is_some();
            drop(state);
            drop(cache);
            let wake = wake.map(|at| self.options.environment.sleep_until(self.pacers.next_tick(at)));
            tokio::select! {
                biased;
                () = changed.notified() => {}
                Some(_) = OptionFuture::from(ended) => {}
                Some(()) = OptionFuture::from(wake) => {}
            }
        }
    }

    /// Does what is due, and returns when to look again.
    async fn maintain(&mut self, cache: &SessionCache, state: &mut CacheState) -> Option<Instant> {
        let (demand, used_at) = cache.usage();
        if !state.is_open() && (state.current.take().is_some() || self.had_session) {
            self.due = Instant::now();
        }
        let kept_until = |kept_for| used_at.map(|at| at + kept_for).filter(|until| *until > Instant::now());
        let driver_kept_until = kept_until(DRIVER_KEPT_FOR);
        if demand == Demand::None {
            if self.reserved_for.take().is_some() {
                self.due = Instant::now();
            }
            let session_kept_until = kept_until(SESSION_KEPT_FOR).filter(|_| FileUsage::now().is_ample());
            if driver_kept_until.or(session_kept_until).is_none()
                && let Some(opened) = state.current.take()
            {
                opened.session.close().await;
                self.due = Instant::now();
            }
            state.current.as_ref()?;
        }
        if state.current.is_some() && !self.had_session {
            // A step has just opened the session.
            (self.due, self.reserved_for, self.failed_logins) = (Instant::now() + PING_INTERVAL, None, 0);
        }
        let is_early = mem::take(&mut cache.early_ping.lock().expect(NOT_POISONED).is_requested);
        if Instant::now() >= self.due
            || is_early && state.current.is_some()
            || self.reserved_for.is_some_and(|reserved| reserved != demand)
        {
            self.ping_or_open(cache, state, demand).await;
        }
        let is_routine = state.current.as_ref().is_some_and(|opened| opened.holds_lock());
        cache.early_ping.lock().expect(NOT_POISONED).from =
            self.due.checked_sub(EARLY_PING).filter(|_| is_routine);
        if driver_kept_until.is_none() {
            if state.leave_reserved_connection().await {
                self.due = Instant::now() + MAX_RETRY_INTERVAL;
            }
            state.current.iter_mut().for_each(|opened| opened.session.release_driver());
        }
        Some(driver_kept_until.map_or(self.due, |until| until.min(self.due)))
    }

    async fn ping_or_open(&mut self, cache: &SessionCache, state: &mut CacheState, demand: Demand) {
        let has_turn = self.reserved_for.take() == Some(demand);
        if let Some(opened) = &mut state.current
            && opened.ping(&self.options).await.is_err()
        {
            state.current = None;
        }
        if state.current.is_none() && demand != Demand::None {
            let now = Instant::now();
            // A server that failed the last login must not use up the turns of a recovery's servers.
            let is_urgent = demand == Demand::Urgent && self.failed_logins == 0;
            let pacer = if is_urgent { &self.pacers.urgent } else { &self.pacers.background };
            let turn = if has_turn { now } else { pacer.reserve(now) };
            if turn > now {
                (self.due, self.reserved_for) = (turn, Some(demand));
                return;
            }
            if FileUsage::now().has_room() {
                match cache.open(state, &self.options, demand == Demand::Background).await {
                    Ok(()) => self.failed_logins = 0,
                    Err(error) => {
                        self.failed_logins = self.failed_logins.saturating_add(1);
                        tracing::debug!(server = %cache.address(), %error, "cannot open an executor session");
                    }
                }
            }
        }
        let holds_lock = state.current.as_ref().is_some_and(|opened| opened.holds_lock());
        let backoff = (RETRY_INTERVAL * 2u32.pow(self.failed_logins.min(8))).min(MAX_RETRY_INTERVAL);
        self.due = Instant::now() + if holds_lock { PING_INTERVAL } else { backoff };
    }
}
