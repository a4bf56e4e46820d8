//! The simulation's event queue, ordered by due time and then by insertion. Most events are due within a
//! quarter of a second, so they go into a timer wheel with one bucket per millisecond, which needs no
//! comparisons or moves.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
};

/// Time span of the timer wheel.
const RING_MS: u64 = 256;
/// Number of buckets per word of the occupancy bitmap.
const WORD: u64 = u64::BITS as u64;

struct DistantEvent<T> {
    at: u64,
    order: u64,
    what: T,
}

impl<T> PartialEq for DistantEvent<T> {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl<T> Eq for DistantEvent<T> {}
impl<T> PartialOrd for DistantEvent<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl<T> Ord for DistantEvent<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// A queue of future events.
pub struct EventQueue<T> {
    /// Start time of the wheel. No event is due earlier.
    from: u64,
    ring: Vec<VecDeque<T>>,
    /// One bit for each non-empty bucket.
    occupied: [u64; (RING_MS / WORD) as usize],
    /// Events that are due after the end of the wheel.
    far: BinaryHeap<Reverse<DistantEvent<T>>>,
    order: u64,
}

impl<T> Default for EventQueue<T> {
    fn default() -> Self {
        let ring = std::iter::repeat_with(VecDeque::new).take(RING_MS as usize).collect();
        Self { from: 0, ring, occupied: [0; (RING_MS / WORD) as usize], far: BinaryHeap::new(), order: 0 }
    }
}

impl<T> EventQueue<T> {
    /// Schedules an event at `at`, or now if `at` is in the past.
    pub fn push(&mut self, at: u64, what: T) {
        let at = at.max(self.from);
        if at - self.from < RING_MS {
            return self.put(at, what);
        }
        self.order += 1;
        self.far.push(Reverse(DistantEvent { at, order: self.order, what }));
    }

    fn put(&mut self, at: u64, what: T) {
        let bucket = at % RING_MS;
        self.ring[bucket as usize].push_back(what);
        self.occupied[(bucket / WORD) as usize] |= 1 << (bucket % WORD);
    }

    /// Returns when the next event is due.
    pub fn next(&self) -> Option<u64> {
        self.first_in_ring().or_else(|| self.far.peek().map(|Reverse(far)| far.at))
    }

    fn first_in_ring(&self) -> Option<u64> {
        let begin = self.from % RING_MS;
        let words = RING_MS / WORD;
        // The first word is scanned twice: first its bits from the start bucket on, and finally the bits before
        // it.
        (0..=words).find_map(|step| {
            let word = (begin / WORD + step) % words;
            let behind = u64::MAX << (begin % WORD);
            let bits = match step {
                0 => self.occupied[word as usize] & behind,
                _ if step == words => self.occupied[word as usize] & !behind,
                _ => self.occupied[word as usize],
            };
            let bucket = word * WORD + u64::from(bits.trailing_zeros());
            (bits != 0).then(|| self.from + (bucket + RING_MS - begin) % RING_MS)
        })
    }

    /// Removes and returns the next event that is due at or before `now`.
    pub fn take_due(&mut self, now: u64) -> Option<T> {
        if self.from < now {
            let next = self.next().filter(|next| *next <= now);
            self.advance_to(next.unwrap_or(now));
        }
        let bucket = self.from % RING_MS;
        let due = &mut self.ring[bucket as usize];
        let what = due.pop_front();
        if due.is_empty() {
            self.occupied[(bucket / WORD) as usize] &= !(1 << (bucket % WORD));
        }
        what
    }

    /// Advances the wheel to `at`. Distant events that now fit move into it, ahead of any event scheduled
    /// later.
    fn advance_to(&mut self, at: u64) {
        self.from = self.from.max(at);
        while self.far.peek().is_some_and(|Reverse(far)| far.at - self.from < RING_MS) {
            if let Some(Reverse(far)) = self.far.pop() {
                self.put(far.at, far.what);
            }
        }
    }
}
