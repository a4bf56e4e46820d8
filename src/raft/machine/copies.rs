//! Two copies of a value, so that a slow reader neither blocks the writer nor needs a copy of its own.
//!
//! A reader pins the current copy. The writer changes that copy in place if it is not pinned, and otherwise changes the
//! spare and makes it the current one. A pinned copy gets the changes that it missed once it is released. The writer
//! waits only while both copies are pinned, which ends because new readers never pin the spare.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// A value whose changes are deterministic, so that they can be repeated on a second copy.
pub trait Replay: Clone {
    type Change;
    type Output;

    fn apply(&mut self, change: &Self::Change) -> Self::Output;
}

/// The two copies. There may be only one writer at a time.
pub struct Copies<T: Replay> {
    pair: Mutex<Pair<T>>,
    released: Arc<Notify>,
}

/// The current copy and the spare.
pub struct Pair<T: Replay> {
    current: Arc<T>,
    spare: Arc<T>,
    /// The changes that the spare lacks.
    missed: Vec<T::Change>,
}

/// A copy that does not change for as long as it is held.
pub struct Pinned<T> {
    // Fields drop in declaration order, so the copy is free when the writer wakes.
    copy: Arc<T>,
    _release: WakeOnDrop,
}

struct WakeOnDrop(Arc<Notify>);

impl<T: Replay> Pair<T> {
    /// Clones `value`, which takes time in proportion to its size.
    pub fn new(value: T) -> Self {
        Pair { spare: Arc::new(value.clone()), current: Arc::new(value), missed: Vec::new() }
    }

    /// Applies the change, or returns it if both copies are pinned.
    fn try_apply(&mut self, change: T::Change) -> Result<T::Output, T::Change> {
        if Arc::get_mut(&mut self.current).is_none() && self.update_spare() {
            std::mem::swap(&mut self.current, &mut self.spare);
        }
        let Some(current) = Arc::get_mut(&mut self.current) else { return Err(change) };
        let output = current.apply(&change);
        self.missed.push(change);
        self.update_spare();
        Ok(output)
    }

    /// Brings the spare up to date and returns `true`, unless it is pinned.
    fn update_spare(&mut self) -> bool {
        let Some(spare) = Arc::get_mut(&mut self.spare) else { return false };
        for change in self.missed.drain(..) {
            spare.apply(&change);
        }
        true
    }
}

impl<T: Replay> Copies<T> {
    pub fn new(value: T) -> Self {
        Copies { pair: Mutex::new(Pair::new(value)), released: Arc::default() }
    }

    /// Returns the newest value.
    pub fn pin(&self) -> Pinned<T> {
        Pinned { copy: self.lock().current.clone(), _release: WakeOnDrop(self.released.clone()) }
    }

    /// Applies a change. It is visible to every reader that starts afterwards.
    pub async fn apply(&self, mut change: T::Change) -> T::Output {
        loop {
            let applied = self.lock().try_apply(change);
            match applied {
                Ok(output) => return output,
                Err(returned) => change = returned,
            }
            self.released.notified().await;
        }
    }

    /// Replaces both copies, and returns the old ones so that the caller can free them elsewhere.
    pub fn replace(&self, pair: Pair<T>) -> Pair<T> {
        std::mem::replace(&mut *self.lock(), pair)
    }

    /// Edits both copies while the writer waits, so that no concurrent change is lost.
    #[cfg(test)]
    pub(crate) fn edit_for_test(&self, edit: impl FnOnce(&mut T)) {
        let mut pair = self.lock();
        let mut value = T::clone(&pair.current);
        edit(&mut value);
        *pair = Pair::new(value);
    }

    fn lock(&self) -> MutexGuard<'_, Pair<T>> {
        // A panic in `apply` stops Raft and then the node. Until then, readers see the value as it was left.
        self.pair.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Deref for Pinned<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.copy
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    impl Replay for Vec<u8> {
        type Change = u8;
        type Output = usize;

        fn apply(&mut self, change: &u8) -> usize {
            self.push(*change);
            self.len()
        }
    }

    #[test]
    fn one_reader_never_delays_the_writer() {
        let copies = Copies::new(Vec::<u8>::new());
        for round in 0..4 {
            let reader = copies.pin();
            for change in [round * 2, round * 2 + 1] {
                assert_eq!(copies.apply(change).now_or_never(), Some(usize::from(change) + 1));
            }
            assert_eq!(*reader, (0..round * 2).collect::<Vec<u8>>());
        }
        assert_eq!(*copies.pin(), (0..8).collect::<Vec<u8>>());
    }

    #[test]
    fn the_writer_continues_when_either_of_two_readers_ends() {
        for first_ends in [true, false] {
            let copies = Copies::new(Vec::<u8>::new());
            let first = copies.pin();
            copies.apply(1).now_or_never().expect("the spare is free");
            let second = copies.pin();
            let mut waiting = Box::pin(copies.apply(2));
            assert_eq!((&mut waiting).now_or_never(), None);
            let (ended, _remaining) = if first_ends { (first, second) } else { (second, first) };
            drop(ended);
            assert_eq!(waiting.now_or_never(), Some(2));
            assert_eq!(*copies.pin(), [1, 2]);
        }
    }
}
