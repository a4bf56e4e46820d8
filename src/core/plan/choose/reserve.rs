//! Who may be promoted, and is only where nobody else is left to lose nothing more: a server on which writes would wait for a
//! lock, one whose binary log leaves databases out, one that people are at work on, and one with transactions of its own. What speaks against it is said with the choice.

use std::collections::BTreeMap;

use super::{Candidate, Sets, passed};
use crate::{
    core::{
        refusal::Considered,
        replicated::{
            recovery::{Kind, Recovery},
            state::State,
        },
    },
    model::{gtid::GtidSet, server::ServerId},
};

/// What speaks against a server, the lighter first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Against {
    /// What it wrote itself and nobody else is known to hold.
    pub own: Option<GtidSet>,
    /// Its downtime, in words.
    pub downtime: Option<String>,
    /// What its binary log leaves out and the old primary's did not: those that follow it would never get that.
    pub unlogged: Option<String>,
    /// Why writes would wait there if it were opened now.
    pub held_off: Option<String>,
}

impl Against {
    fn of(state: &State, recovery: &Recovery, candidate: &Candidate<'_>, sets: &Sets) -> Self {
        let of_old = sets.unlogged.get(&recovery.old_primary.server);
        let unlogged = sets.unlogged.get(&candidate.member.server).filter(|own| of_old != Some(own));
        Self {
            own: Some(errant_of(candidate, sets)).filter(|own| !own.is_empty()),
            downtime: downtime(state, &candidate.member.server),
            unlogged: unlogged.map(|what| {
                format!("its binary log leaves databases out ({what}): its replicas would lack them")
            }),
            held_off: sets.held_off.get(&candidate.member.server).cloned(),
        }
    }

    /// How much it weighs: a server in downtime may go away in the next moment, one that logs less lets its replicas drift apart
    /// unseen, one under a lock takes no write in this one.
    pub fn weight(&self) -> u8 {
        8 * u8::from(self.held_off.is_some())
            + 4 * u8::from(self.unlogged.is_some())
            + 2 * u8::from(self.downtime.is_some())
            + u8::from(self.own.is_some())
    }

    /// Returns whether errant transactions are all that speaks against the server.
    pub fn is_only_errant(&self) -> bool {
        self.own.is_some() && self.downtime.is_none() && self.unlogged.is_none() && self.held_off.is_none()
    }

    /// In a sentence.
    pub fn text(&self) -> Option<String> {
        let own = self.own.as_ref().map(|own| format!("it holds errant transactions: {own}"));
        let all = [self.held_off.clone(), self.unlogged.clone(), self.downtime.clone(), own];
        let all: Vec<String> = all.into_iter().flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// Returns the sentence about a server's downtime, if it is in one.
pub(super) fn downtime(state: &State, server: &ServerId) -> Option<String> {
    state.downtimes.get(server).map(|pause| format!("it is in downtime (by {}: {})", pause.by, pause.why))
}

/// Finds out what speaks against each candidate.
pub(super) fn assess(state: &State, recovery: &Recovery, candidates: &mut [Candidate<'_>], sets: &Sets) {
    for candidate in candidates {
        candidate.against = Against::of(state, recovery, candidate, sets);
    }
}

/// Passes over those against whom something speaks, where another is left that holds as much of what was received. A switchover
/// waits for equality: there any other is enough.
pub(super) fn hold_back(
    recovery: &Recovery,
    candidates: &mut Vec<Candidate<'_>>,
    considered: &mut Vec<Considered>,
) {
    let free: BTreeMap<ServerId, GtidSet> = candidates
        .iter()
        .filter(|c| c.against.weight() == 0)
        .map(|c| (c.member.server.clone(), c.will_hold()))
        .collect();
    let is_needed = |candidate: &Candidate<'_>| {
        let shared = match &candidate.against.own {
            Some(own) => candidate.will_hold().subtract(own),
            None => candidate.will_hold(),
        };
        let as_much = |held: &GtidSet| recovery.kind == Kind::Switchover || held.contains(&shared);
        !free.values().any(as_much)
    };
    let (kept, held_back): (Vec<_>, Vec<_>) =
        std::mem::take(candidates).into_iter().partition(|c| c.against.weight() == 0 || is_needed(c));
    *candidates = kept;
    considered.extend(held_back.iter().filter_map(|c| Some(passed(c.member, c.against.text()?))));
}

/// What a server wrote itself and nobody else, the old primary included, is known to hold.
fn errant_of(candidate: &Candidate<'_>, sets: &Sets) -> GtidSet {
    let mut elsewhere = GtidSet::empty(candidate.in_hand.flavor());
    for (server, facts) in &sets.facts {
        if server != &candidate.member.server {
            elsewhere.merge(&facts.in_hand());
        }
    }
    if let Some(old) = &sets.old_primary {
        elsewhere.merge(old);
    }
    let mut own = candidate.in_hand.written_by(&candidate.facts.identity).subtract(&elsewhere);
    if let Some((source, old)) = candidate.behind.zip(sets.old_primary.as_ref()) {
        // All replicas of that one hold it, and it is none the less errant.
        own.merge(&candidate.in_hand.written_by(&source.identity).subtract(old));
    }
    own
}
