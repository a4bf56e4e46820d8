//! A server's present life, from its start on: whether it was seen, in that life, to hold all that the primary had
//! executed. Pure.
//!
//! A machine that lost power may have lost received transactions that it had acknowledged. Whatever that was, the primary
//! had executed it before; so the *goal* is the primary's set as of a reading that began after the new life was seen.
//! A server that passes the goal holds all of that again (P6, `core::plan::marks`).
//!
//! A run is identified by its start time, which two starts within a few seconds share. Until the server has been up for
//! [`DATED_FROM_S`], only an unbroken probe connection proves that it has not restarted. Evidence from that period is kept while
//! the connection lasts, and counts once the start time is unambiguous, even if the primary has died by then.

#[cfg(test)]
mod tests;

use crate::model::{
    facts::{DATED_FROM_S, Receiver, ServerFacts, is_same_start},
    gtid::GtidSet,
};

/// What a server is in its cluster while it is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The primary: what it executed is what the others are measured by.
    Primary,
    /// It receives from its source as the state records it.
    Receives,
    /// It follows nobody, or another than the state says: what it holds proves nothing.
    Other,
}

impl Part {
    /// The part of a server that is not the primary, by its channel from the source that the state records.
    pub fn of_replica(receiver: Option<Receiver>) -> Self {
        match receiver {
            Some(Receiver::Running) => Self::Receives,
            _ => Self::Other,
        }
    }
}

/// One life of a server.
#[derive(Debug, Clone, PartialEq)]
pub struct Life {
    /// Its start, as its facts date it, Unix seconds.
    started_at_s: u64,
    /// The uptime at the last reading, seconds.
    uptime_s: Option<u64>,
    /// Whether the server has been up for so long that no later start can have the same start time.
    is_dated: bool,
    /// The first reading since which the server is known not to have restarted, monotonic milliseconds.
    known_since_ms: Option<u64>,
    /// What it must be seen to hold: the primary's set, by a reading that began after `known_since_ms`.
    goal: Option<GtidSet>,
    has_passed_goal: bool,
}

impl Life {
    /// Takes in a reading that ended at `at_ms`; begins a new life when the server was started anew.
    pub fn read(life: &mut Option<Self>, facts: &ServerFacts, part: Part, at_ms: u64) {
        let Some(started_at_s) = facts.started_at_s else { return *life = None };
        let same = life.take().filter(|life| is_same_start(life.started_at_s, started_at_s));
        let mut read = same.unwrap_or(Self {
            started_at_s,
            uptime_s: None,
            is_dated: false,
            known_since_ms: None,
            goal: None,
            has_passed_goal: false,
        });
        if facts.uptime_s < read.uptime_s {
            read.interrupt();
        }
        read.uptime_s = facts.uptime_s;
        read.is_dated |= facts.uptime_s.is_some_and(|up| up >= DATED_FROM_S);
        read.known_since_ms.get_or_insert(at_ms);
        read.has_passed_goal |= match part {
            Part::Primary => read.is_dated,
            Part::Receives => read.goal.as_ref().is_some_and(|goal| facts.in_hand().contains(goal)),
            Part::Other => false,
        };
        *life = Some(read);
    }

    /// Handles a probe that failed or used a new connection. A server that has only just started may have restarted unnoticed.
    pub fn interrupt(&mut self) {
        if !self.is_dated {
            (self.known_since_ms, self.goal, self.has_passed_goal) = (None, None, false);
        }
    }

    /// Takes in what the primary had executed, by a reading that began at `began_ms`. A goal stays until it is passed, so that
    /// one that catches up for an hour passes it on its way; unless the primary itself lost a part of it. Whether it is a new
    /// goal: then it is worth a look at once.
    pub fn measure(&mut self, executed: &GtidSet, began_ms: u64) -> bool {
        let stands = self.goal.as_ref().is_some_and(|goal| executed.contains(goal));
        if self.has_passed_goal || stands || self.known_since_ms.is_none_or(|since| began_ms < since) {
            return false;
        }
        self.goal = Some(executed.position());
        true
    }

    /// Another primary: what the last one had executed and nobody received is no goal any more.
    pub fn forget_goal(&mut self) {
        self.goal = None;
    }

    /// Returns whether the server was seen to hold all that the primary had executed.
    pub fn has_passed_goal(&self) -> bool {
        self.has_passed_goal
    }

    /// The start since which it was seen caught up, Unix seconds.
    pub fn caught_up_since(&self) -> Option<u64> {
        (self.has_passed_goal && self.is_dated).then_some(self.started_at_s)
    }
}
