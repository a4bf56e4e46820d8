//! Connection ids, so that a `KILL` never hits another session than the one that its sender means.
//!
//! A driver cancels a statement by the id in its greeting. That id is the proxy's own, and stays valid across
//! moves. An id that came from a server is refused once its session has left that server, because the next
//! primary may have given the same number to another session.

use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use crate::model::address::Address;

/// The proxy's ids. A server reaches this range only after a billion connections, and drivers can store the ids
/// in a signed integer. They are drawn at random, so that two proxies are unlikely to share one.
const OWN_IDS: Range<u32> = 1 << 30..1 << 31;
/// How long a server's id is still refused after the session that had it has ended.
const REFUSE_AFTER_END: Duration = Duration::from_secs(600);
/// The maximum number of former ids that one session keeps refused.
const FORMER_IDS_MAX: usize = 64;

/// The ids of the sessions to one cluster.
#[derive(Debug, Default)]
pub struct Ids(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The place of each session, which is `None` while it has no server.
    sessions: HashMap<u32, Option<Place>>,
    former: HashMap<u32, Former>,
    pruned_at: Option<Instant>,
}

#[derive(Debug)]
struct Place {
    server: Address,
    id: u32,
    /// The client has asked this server for `CONNECTION_ID()`.
    was_read: bool,
}

/// An id that sessions had on an earlier primary.
#[derive(Debug)]
struct Former {
    sessions: usize,
    was_read: bool,
    refused_until: Instant,
}

impl Former {
    fn is_refused(&self, now: Instant) -> bool {
        self.sessions > 0 || now < self.refused_until
    }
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
        inner.sessions.insert(value, None);
        SessionId { ids: self.clone(), value, former: Vec::new(), is_marked_as_read: false }
    }

    /// Returns the id on `server` of the session that a `KILL` means, or why the `KILL` is refused. `None` stands
    /// for an id that the server would compute.
    pub fn translate_kill(&self, id: Option<u64>, server: &Address) -> Result<u64, String> {
        let (inner, now) = (self.lock(), Instant::now());
        let Some(id) = id else {
            return match inner.former.values().any(|former| former.is_refused(now)) {
                true => {
                    Err("the primary has changed, so KILL needs a plain number and no other statement".into())
                }
                false => Ok(0),
            };
        };
        let Ok(short) = u32::try_from(id) else { return Ok(id) };
        if let Some(place) = inner.sessions.get(&short) {
            let place = place.as_ref().filter(|place| place.server == *server);
            return place.map(|place| place.id.into()).ok_or_else(|| format!("session {id} is being moved"));
        }
        let Some(former) = inner.former.get(&short).filter(|former| former.is_refused(now)) else {
            return Ok(id);
        };
        let mut places = inner.sessions.values().flatten();
        match !former.was_read
            && places.any(|place| place.id == short && place.was_read && place.server == *server)
        {
            true => Ok(id),
            false => Err(format!(
                "thread id {id} was in use on an earlier primary; to kill this id on {server}, connect directly"
            )),
        }
    }
}

/// A session's id, which is released on drop.
pub struct SessionId {
    ids: Arc<Ids>,
    value: u32,
    /// The ids that the session had on servers, oldest first.
    former: Vec<u32>,
    is_marked_as_read: bool,
}

impl SessionId {
    pub fn value(&self) -> u32 {
        self.value
    }

    /// Records the session's id on its server.
    pub fn attach(&mut self, server: &Address, id: u32) {
        self.is_marked_as_read = false;
        self.ids
            .lock()
            .sessions
            .insert(self.value, Some(Place { server: server.clone(), id, was_read: false }));
    }

    /// Records that the client has asked its server for `CONNECTION_ID()`.
    pub fn mark_as_read(&mut self) {
        if !std::mem::replace(&mut self.is_marked_as_read, true)
            && let Some(Some(place)) = self.ids.lock().sessions.get_mut(&self.value)
        {
            place.was_read = true;
        }
    }

    /// Records that the session has left its server.
    pub fn leave(&mut self, was_read: bool) {
        let (mut inner, now) = (self.ids.lock(), Instant::now());
        let Some(place) = inner.sessions.insert(self.value, None).flatten() else { return };
        if inner.pruned_at.is_none_or(|then| now - then > REFUSE_AFTER_END) {
            inner.former.retain(|_, former| former.is_refused(now));
            inner.pruned_at = Some(now);
        }
        let former =
            inner.former.entry(place.id).or_insert(Former { sessions: 0, was_read, refused_until: now });
        former.sessions += 1;
        former.was_read |= was_read;
        self.former.push(place.id);
        if self.former.len() > FORMER_IDS_MAX {
            inner.release(self.former.remove(0), REFUSE_AFTER_END);
        }
    }

    /// Undoes the last [`Self::leave`], because the server is still the primary.
    pub fn forget_last_server(&mut self) {
        if let Some(id) = self.former.pop() {
            self.ids.lock().release(id, Duration::ZERO);
        }
    }
}

impl Inner {
    fn release(&mut self, id: u32, refuse_for: Duration) {
        if let Some(former) = self.former.get_mut(&id) {
            former.sessions -= 1;
            former.refused_until = former.refused_until.max(Instant::now() + refuse_for);
        }
    }
}

impl Drop for SessionId {
    fn drop(&mut self) {
        let mut inner = self.ids.lock();
        inner.sessions.remove(&self.value);
        self.former.iter().for_each(|id| inner.release(*id, REFUSE_AFTER_END));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy::fixtures::db;

    #[test]
    fn a_kill_never_reaches_the_session_that_has_an_old_id_now() {
        let ids = Arc::new(Ids::default());
        let (mut first, mut second) = (ids.register(), ids.register());
        let own = Some(first.value().into());
        first.attach(&db(1), 7);
        assert_eq!((ids.translate_kill(own, &db(1)), ids.translate_kill(Some(7), &db(1))), (Ok(7), Ok(7)));
        assert!(ids.translate_kill(None, &db(1)).is_ok());
        assert!(ids.translate_kill(own, &db(2)).is_err());

        first.leave(true);
        assert!(ids.translate_kill(own, &db(2)).is_err());
        first.attach(&db(2), 8);
        second.attach(&db(2), 7);
        second.mark_as_read();
        assert_eq!(ids.translate_kill(own, &db(2)), Ok(8));
        assert_eq!(ids.translate_kill(Some(second.value().into()), &db(2)), Ok(7));
        assert!(ids.translate_kill(None, &db(2)).is_err());
        drop(first);
        assert!(ids.translate_kill(Some(7), &db(2)).is_err());
    }

    #[test]
    fn an_id_that_only_its_present_session_has_read_is_not_ambiguous() {
        let ids = Arc::new(Ids::default());
        let mut session = ids.register();
        session.attach(&db(1), 7);
        session.leave(false);
        session.attach(&db(2), 7);
        assert!(ids.translate_kill(Some(7), &db(2)).is_err());
        session.mark_as_read();
        assert_eq!(ids.translate_kill(Some(7), &db(2)), Ok(7));
    }
}
