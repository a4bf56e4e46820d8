//! Tells a replica's errant transactions from those that it wrote as the primary, and finds those that other servers may skip.

use super::DecisionInputs;
use crate::replicated::{
    recovery::{Ending, Recovery, RecoveryKind},
    state::State,
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// The maximum number of transactions to skip. More than this do not come from an occasional `FLUSH` or
/// `ANALYZE`.
const SKIPPED_MAX: u64 = 1_000;

/// Returns the transactions that the old primary is known to have had, none of which is errant. In a failover, its
/// last reading may be missing, or older than its own promotion.
pub(super) fn held_by_old_primary(state: &State, recovery: &Recovery, inputs: &DecisionInputs) -> GtidSet {
    let (identity, read) = (&recovery.old_primary.identity, inputs.old_primary.as_ref());
    // A reading that is empty, or lacks the server's own earlier writes, follows a reset of its GTIDs instead.
    let is_newer = |held: &&GtidSet| {
        read.is_none_or(|read| {
            !read.is_empty() && held.contains(read) && read.contains(&held.written_by(identity))
        })
    };
    let promotion = state.promotion_of(&recovery.cluster, &recovery.old_primary.server);
    let at_promotion =
        promotion.filter(|_| recovery.kind != RecoveryKind::Switchover).map(|it| &it.must_hold);
    at_promotion.filter(is_newer).or(read).cloned().unwrap_or_else(|| GtidSet::empty(identity.flavor))
}

/// Returns the transactions that a replica wrote itself and that are known not to be the cluster's. The
/// result is empty if the old primary's set is unknown, because the replica may have written them as an
/// earlier primary.
pub(super) fn written_locally(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    facts: &ServerFacts,
) -> GtidSet {
    let own = facts.executed.written_by(&facts.identity);
    let errant = own.subtract(inputs.old_primary.as_ref().unwrap_or(&own));
    if errant.is_empty() {
        return errant;
    }
    // What any primary has had is never skipped, even if a later failover lost it.
    let promotions =
        state.recoveries_of(&recovery.cluster).filter(|earlier| earlier.ending == Some(Ending::Succeeded));
    let decisions = promotions.filter_map(|earlier| earlier.decision.as_ref());
    decisions.fold(errant, |errant, decision| errant.subtract(&decision.must_hold))
}

/// Returns whether a set is small enough to be skipped. A MariaDB set always passes, because it does not show
/// how many transactions a server wrote.
pub(super) fn are_few(set: &GtidSet) -> bool {
    matches!(set, GtidSet::MariaDb(_)) || GtidSet::empty(set.flavor()).count_missing(set) <= SKIPPED_MAX
}

/// Returns the errant transactions of a candidate that its binlogs may no longer contain. A replica that
/// requested them would be refused, so it skips them. MariaDB's purged set is not read during a failover; the
/// step that skips them determines it.
pub(super) fn purged(
    state: &State,
    recovery: &Recovery,
    inputs: &DecisionInputs,
    facts: &ServerFacts,
) -> Option<GtidSet> {
    let errant = written_locally(state, recovery, inputs, facts);
    let purged = match &errant {
        GtidSet::MySql(_) => errant.intersection(facts.purged.as_ref()?),
        GtidSet::MariaDb(_) => errant,
    };
    (!purged.is_empty() && are_few(&purged)).then_some(purged)
}
