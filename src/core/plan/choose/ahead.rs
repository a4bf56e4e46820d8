//! Replicas that hold transactions of the old primary which the new primary will lack.

use super::DecisionInputs;
use crate::{
    replicated::recovery::{Decision, Recovery},
    structure::Target,
};
use quorate_model::{facts::ServerFacts, gtid::GtidSet};

/// Returns the transactions by which a replica is ahead of the candidate. A binlog server holds no data, and
/// is never ahead.
pub fn transactions(old_primary: &Target, decision: &Decision, facts: &ServerFacts) -> Option<GtidSet> {
    let Decision { candidate, must_hold, lost, .. } = decision;
    let held = facts.executed_or_received();
    let mut ahead = held.written_by(&old_primary.identity);
    let also_lost = held.intersection(lost);
    // A replica's own writes, such as a co-primary's heartbeat, do not keep it from rejoining either.
    ahead.merge(&also_lost.subtract(&also_lost.written_by(&facts.identity)));
    ahead = ahead.subtract(must_hold).subtract(&ahead.written_by(&candidate.identity));
    // The executed set of a MariaDB candidate that was restored from a backup omits what precedes its
    // position.
    let position = must_hold.subtract(&must_hold.written_by(&candidate.identity));
    ahead = ahead.subtract(&ahead.at_or_before(&position));
    (!ahead.is_empty() && !facts.version.is_binlog_server()).then_some(ahead)
}

/// Lists in `decision` the replicas that are ahead of its candidate, and says so in the sentence about each.
pub(super) fn record(recovery: &Recovery, inputs: &DecisionInputs, decision: &mut Decision) {
    if decision.lost.is_empty() {
        return;
    }
    for sibling in decision.siblings.clone() {
        let server = sibling.target.server;
        let Some(ahead) =
            inputs.facts.get(&server).and_then(|facts| transactions(&recovery.old_primary, decision, facts))
        else {
            continue;
        };
        for considered in decision.considered.iter_mut().filter(|considered| considered.server == server) {
            considered.why += &format!(
                "; it has transactions that the new primary will lack ({ahead}), so it is taken \
                     out of service"
            );
        }
        decision.special.ahead.push(server);
    }
}
