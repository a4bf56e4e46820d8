//! Drawbacks that make a server a last resort: it is promoted only if every other candidate would lose more
//! data. They are a lock that would block writes, binlog filters, downtime, and errant transactions that are
//! harmless or waived. The decision names them.

use std::collections::BTreeMap;

use super::{Candidate, DecisionInputs, eligible, not_chosen};
use crate::{
    refusal::Considered,
    replicated::{
        recovery::{Decision, Recovery, RecoveryKind, Waiver},
        state::State,
    },
};
use quorate_model::{gtid::GtidSet, server::ServerId};

/// The reasons not to promote a server, least serious first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Drawbacks {
    pub errant: Option<GtidSet>,
    /// A description of the server's downtime.
    pub downtime: Option<String>,
    /// A description of binlog filters that the old primary did not have. The server's replicas would never
    /// receive the filtered changes.
    pub binlog_filters: Option<String>,
    /// A description of the lock that would block writes if the server were made writable now.
    pub blocking_lock: Option<String>,
}

impl Drawbacks {
    pub fn assess(
        state: &State,
        recovery: &Recovery,
        candidate: &Candidate<'_>,
        inputs: &DecisionInputs,
    ) -> Self {
        let unlogged = own_binlog_filters(recovery, inputs, &candidate.member.server);
        Self {
            errant: Some(candidate.errant.clone()).filter(|own| !own.is_empty()),
            downtime: downtime(state, &candidate.member.server),
            binlog_filters: unlogged.map(|what| {
                format!("its binlog filters exclude databases ({what}), which its replicas would then lack")
            }),
            blocking_lock: inputs.held_off.get(&candidate.member.server).cloned(),
        }
    }

    /// Returns the combined severity. A server in downtime may be shut down at any moment; one with binlog
    /// filters lets its replicas diverge unnoticed; one that is blocked by a lock cannot take writes at all.
    pub fn weight(&self) -> u8 {
        8 * u8::from(self.blocking_lock.is_some())
            + 4 * u8::from(self.binlog_filters.is_some())
            + 2 * u8::from(self.downtime.is_some())
            + u8::from(self.errant.is_some())
    }

    /// Returns whether errant transactions are the server's only drawback.
    pub(crate) fn is_only_errant(&self) -> bool {
        self.errant.is_some()
            && self.downtime.is_none()
            && self.binlog_filters.is_none()
            && self.blocking_lock.is_none()
    }

    /// Describes the drawbacks, if there are any.
    pub fn text(&self) -> Option<String> {
        let own = self.errant.as_ref().map(|own| format!("it has errant transactions: {own}"));
        let all = [self.blocking_lock.clone(), self.binlog_filters.clone(), self.downtime.clone(), own];
        let all: Vec<String> = all.into_iter().flatten().collect();
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// Returns the sentence about a server's downtime, if it is in one.
pub(super) fn downtime(state: &State, server: &ServerId) -> Option<String> {
    state
        .downtimes
        .get(server)
        .map(|suspension| format!("it is in downtime (by {}: {})", suspension.by, suspension.why))
}

/// Returns the description of a server's binlog filters, unless the old primary had the same.
pub(super) fn own_binlog_filters<'a>(
    recovery: &Recovery,
    inputs: &'a DecisionInputs,
    server: &ServerId,
) -> Option<&'a String> {
    inputs.unlogged.get(server).filter(|own| inputs.unlogged.get(&recovery.old_primary.server) != Some(own))
}

/// Determines the drawbacks of each candidate.
pub(super) fn assess(
    state: &State,
    recovery: &Recovery,
    candidates: &mut [Candidate<'_>],
    inputs: &DecisionInputs,
) {
    for candidate in candidates {
        candidate.drawbacks = Drawbacks::assess(state, recovery, candidate, inputs);
    }
}

/// Returns whether the chosen replica has a drawback.
pub(crate) fn is_last_resort(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    decision: &Decision,
) -> bool {
    let chosen = state.clusters.get(&recovery.cluster).and_then(|cluster| {
        let member = cluster.members.get(&decision.candidate.server)?;
        eligible(state, cluster, recovery, member, inputs, decision.special.by_position.is_some()).ok()
    });
    chosen.is_some_and(|chosen| Drawbacks::assess(state, recovery, &chosen, inputs).weight() > 0)
}

/// Removes each candidate with drawbacks if a candidate without any has received as much. In a switchover any
/// candidate without drawbacks suffices, because it will catch up.
pub(super) fn remove_unneeded(
    recovery: &Recovery,
    candidates: &mut Vec<Candidate<'_>>,
    considered: &mut Vec<Considered>,
) {
    let without_drawbacks: BTreeMap<ServerId, GtidSet> = candidates
        .iter()
        .filter(|c| c.drawbacks.weight() == 0)
        .map(|c| (c.member.server.clone(), c.will_hold()))
        .collect();
    let is_needed = |candidate: &Candidate<'_>| {
        let shared = match &candidate.drawbacks.errant {
            Some(own) => candidate.will_hold().subtract(own),
            None => candidate.will_hold(),
        };
        let has_as_much =
            |held: &GtidSet| recovery.kind == RecoveryKind::Switchover || held.contains(&shared);
        let is_accepted = recovery.to.as_ref() == Some(&candidate.member.server)
            && recovery.waived.contains(&Waiver::Loss)
            && candidate.drawbacks.is_only_errant();
        is_accepted || !without_drawbacks.values().any(has_as_much)
    };
    let (kept, held_back): (Vec<_>, Vec<_>) =
        std::mem::take(candidates).into_iter().partition(|c| c.drawbacks.weight() == 0 || is_needed(c));
    *candidates = kept;
    considered.extend(held_back.iter().filter_map(|c| Some(not_chosen(c.member, c.drawbacks.text()?))));
}
