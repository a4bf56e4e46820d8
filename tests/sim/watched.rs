//! A deterministic `watch` channel. Each subscriber gets its own channel, because tokio wakes the waiters of
//! a shared one in random order.

use std::sync::Mutex;

use tokio::sync::watch;

use super::world::POISON;

/// A value and its subscribers.
pub struct Watched<T> {
    inner: Mutex<(T, Vec<watch::Sender<T>>)>,
}

impl<T: Copy + PartialEq> Watched<T> {
    pub fn new(value: T) -> Self {
        Self { inner: Mutex::new((value, Vec::new())) }
    }

    /// Returns the current value.
    pub fn now(&self) -> T {
        self.inner.lock().expect(POISON).0
    }

    /// Sets the value and, if it changed, notifies the subscribers in the order in which they subscribed.
    pub fn set(&self, value: T) {
        let mut inner = self.inner.lock().expect(POISON);
        if std::mem::replace(&mut inner.0, value) != value {
            inner.1.retain(|one| one.send(value).is_ok());
        }
    }

    /// Returns a receiver on a new channel.
    pub fn subscribe(&self) -> watch::Receiver<T> {
        let mut inner = self.inner.lock().expect(POISON);
        let (tx, rx) = watch::channel(inner.0);
        // Most subscribers read once and drop the receiver.
        if inner.1.len() >= 16 {
            inner.1.retain(|one| !one.is_closed());
        }
        inner.1.push(tx);
        rx
    }
}
