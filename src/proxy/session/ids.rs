//! Connection ids, so that a `KILL` never hits another session than the one that its sender means.
//!
//! A driver cancels a statement by the id in its greeting. That id is the proxy's own, and stays valid across
//! moves. An id that came from an earlier primary is refused, because the current one may have given the same
//! number to another session.

use std::{
    collections::{HashMap, VecDeque},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use quorate_model::address::Address;

/// The proxy's ids. A server reaches this range only after a billion connections, and drivers can store the ids
/// in a signed integer. They are drawn at random, so that two proxies are unlikely to share one.
const OWN_IDS: Range<u32> = 1 << 30..1 << 31;
/// How long a server's id is still refused after the session that had it has ended.
const REFUSE_AFTER_END: Duration = Duration::from_secs(600);
/// The maximum number of former ids that one session keeps refused.
const FORMER_IDS_MAX: usize = 64;
/// The maximum number of ids of ended sessions that are kept for one server.
const ENDED_MAX: usize = 50_000;

/// The ids of the sessions to one cluster.
#[derive(Debug, Default)]
pub struct Ids(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    sessions: HashMap<u32, History>,
    /// For each server, the ids that ended sessions had there and the time of their end, oldest first.
    ended: HashMap<Address, VecDeque<(u32, Instant)>>,
}

/// A session's server and its id there.
type Place = (Address, u32);

#[derive(Debug, Default)]
struct History {
    /// `None` while the session has no server.
    current: Option<Place>,
    /// The oldest comes first.
    former: VecDeque<Place>,
    is_interrupted: Arc<AtomicBool>,
}

impl Ids {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives a new session its id.
    pub fn register(self: &Arc<Self>) -> SessionId {
        let mut inner = self.lock();
        let mut drawn = std::iter::repeat_with(|| rand::random_range(OWN_IDS));
        let value = drawn.find(|id| !inner.sessions.contains_key(id)).unwrap_or_default();
        let is_interrupted = inner.sessions.entry(value).or_default().is_interrupted.clone();
        SessionId { ids: self.clone(), value, is_interrupted }
    }

    /// Returns the id on `server` of the session that a `KILL` means, or why the `KILL` is refused. `None` stands
    /// for an id that the server would compute. `was_held` says that the `KILL` was sent before its session
    /// reached `server`.
    pub fn translate_kill(&self, id: Option<u64>, server: &Address, was_held: bool) -> Result<u64, String> {
        let inner = self.lock();
        let Some(id) = id else {
            return match was_held || inner.ids_elsewhere(server).next().is_some() {
                true => {
                    Err("the primary has changed, so KILL needs a plain number and no other statement".into())
                }
                false => Ok(0),
            };
        };
        match u32::try_from(id).ok().and_then(|id| inner.sessions.get(&id)) {
            Some(History { current: Some((address, id)), is_interrupted, .. }) if address == server => {
                is_interrupted.store(true, Ordering::SeqCst);
                Ok((*id).into())
            }
            Some(_) => Err(format!("session {id} is being moved")),
            None if was_held || inner.ids_elsewhere(server).any(|other| u64::from(other) == id) => {
                Err(format!(
                    "thread id {id} may be from an earlier primary; to kill this id on {server}, connect directly"
                ))
            }
            None => {
                let is_target = |history: &&History| {
                    history
                        .current
                        .as_ref()
                        .is_some_and(|(address, own)| address == server && u64::from(*own) == id)
                };
                inner
                    .sessions
                    .values()
                    .filter(is_target)
                    .for_each(|it| it.is_interrupted.store(true, Ordering::SeqCst));
                Ok(id)
            }
        }
    }
}

impl Inner {
    /// Returns the ids that current and recently ended sessions have had on other servers.
    fn ids_elsewhere(&self, server: &Address) -> impl Iterator<Item = u32> {
        let places = self.sessions.values().flat_map(|history| history.former.iter().chain(&history.current));
        let of_current = places.filter(move |(address, _)| address != server).map(|(_, id)| *id);
        let ended = self.ended.iter().filter(move |(address, _)| *address != server).flat_map(|(_, ids)| ids);
        let now = Instant::now();
        of_current.chain(ended.filter(move |(_, at)| now - *at < REFUSE_AFTER_END).map(|(id, _)| *id))
    }

    fn record_end(&mut self, (server, id): Place) {
        let (ended, now) = (self.ended.entry(server).or_default(), Instant::now());
        while ended.len() >= ENDED_MAX || ended.front().is_some_and(|(_, at)| now - *at >= REFUSE_AFTER_END) {
            ended.pop_front();
        }
        ended.push_back((id, now));
    }
}

/// A session's id, which is released on drop.
pub struct SessionId {
    ids: Arc<Ids>,
    value: u32,
    is_interrupted: Arc<AtomicBool>,
}

impl SessionId {
    pub fn value(&self) -> u32 {
        self.value
    }

    /// Returns whether a `KILL` of this session has been passed on since the last call.
    pub(crate) fn take_interruption(&self) -> bool {
        self.is_interrupted.swap(false, Ordering::SeqCst)
    }

    /// Records the session's id on its server.
    pub fn attach(&mut self, server: &Address, id: u32) {
        self.ids.lock().sessions.entry(self.value).or_default().current = Some((server.clone(), id));
    }

    /// Records that the session has left its server.
    pub fn leave(&mut self) {
        let mut inner = self.ids.lock();
        let history = inner.sessions.entry(self.value).or_default();
        history.former.extend(history.current.take());
        if history.former.len() > FORMER_IDS_MAX
            && let Some(oldest) = history.former.pop_front()
        {
            inner.record_end(oldest);
        }
    }
}

impl Drop for SessionId {
    fn drop(&mut self) {
        let mut inner = self.ids.lock();
        let History { current, former, .. } = inner.sessions.remove(&self.value).unwrap_or_default();
        former.into_iter().chain(current).for_each(|place| inner.record_end(place));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::db;

    #[test]
    fn a_kill_never_reaches_the_session_that_has_an_old_id_now() {
        let ids = Arc::new(Ids::default());
        let kill = |id, server| ids.translate_kill(id, &db(server), false).ok();
        let (mut first, mut second) = (ids.register(), ids.register());
        let own = Some(first.value().into());
        first.attach(&db(1), 7);
        assert_eq!([kill(own, 1), kill(Some(7), 1), kill(None, 1)], [Some(7), Some(7), Some(0)]);
        assert_eq!([kill(own, 2), kill(Some(7), 2)], [None, None]);

        first.leave();
        first.attach(&db(2), 8);
        second.attach(&db(2), 7);
        assert_eq!([kill(own, 2), kill(Some(second.value().into()), 2)], [Some(8), Some(7)]);
        assert_eq!([kill(Some(7), 2), kill(None, 2), kill(Some(8), 2)], [None, None, Some(8)]);
        drop(first);
        assert_eq!(kill(Some(7), 2), None);
    }

    #[test]
    fn the_id_of_a_session_that_ended_before_the_move_is_refused() {
        let ids = Arc::new(Ids::default());
        ids.register().attach(&db(1), 7);
        assert!(ids.translate_kill(Some(7), &db(1), false).is_ok());
        assert!(ids.translate_kill(Some(7), &db(2), false).is_err());
    }

    #[test]
    fn a_kill_that_waited_during_a_move_needs_an_id_of_the_proxy() {
        let ids = Arc::new(Ids::default());
        let mut session = ids.register();
        session.attach(&db(2), 8);
        assert_eq!(ids.translate_kill(Some(session.value().into()), &db(2), true), Ok(8));
        assert!(ids.translate_kill(Some(99), &db(2), true).is_err());
    }
}
