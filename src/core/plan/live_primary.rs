//! Decides whether a failover would help although the primary responds, for example because it cannot commit.
//!
//! Fencing such a primary disconnects its readers and may make it abort, and it may recover by itself. So this is
//! decided from the probes before the failover starts, and more strictly than for a dead primary (P7).

use super::{
    choose::DecisionInputs,
    readiness::{self, Probes},
    view::ClusterView,
};
use crate::mutant::{Mutant, is_injected};
use crate::{analysis::cut_off, refusal::Refusal, replicated::Decision};
use quorate_model::{facts::Receiver, gtid::GtidSet, server::Flavor};

/// Returns why the primary must stay: the failover would be refused, would give up semi-sync, or would lose a
/// transaction that the primary has committed and can still send.
pub fn refusal(view: ClusterView<'_>) -> Option<Refusal> {
    let ClusterView { cluster, probes, .. } = view;
    if is_injected(Mutant::FencedBeforeDecision) {
        return None;
    }
    let decision = match readiness::predicted_decision(view)? {
        Ok(decision) => decision,
        Err(refusal) => return Some(refusal),
    };
    if decision.special.by_position.is_some() {
        let why =
            "the primary is alive, and only GTIDs can show that a replica has all its commits".to_owned();
        return Some(Refusal::PossibleDataLoss { why });
    }
    if decision.unprotected.is_some() {
        let why = "the primary is alive, and its successor would have too few semi-sync replicas".to_owned();
        return Some(Refusal::PossibleDataLoss { why });
    }
    let observed = |server| probes.observations.get(server);
    let primary = observed(cluster.primary.as_ref()?)?;
    // MariaDB lists the commits that wait for an acknowledgement too. The decision has found all others on the ackers.
    if cluster.flavor == Flavor::MariaDb && cut_off::for_ms(cluster, &probes.observations).is_some() {
        return None;
    }
    let committed = &primary.facts.as_ref()?.executed;
    let candidate = observed(&decision.candidate.server)?.facts.as_ref()?;
    let mut held = candidate.executed_or_received();
    // The prediction assumes that a connected replica has everything, so only the donor's own reading counts.
    let donor = decision.catch_up().and_then(|catch_up| observed(&catch_up.donor.server)?.facts.as_ref());
    donor.into_iter().for_each(|donor| held.merge(&donor.executed_or_received()));
    let missing = held.lost_since(committed);
    // MariaDB lists the waiting commits too, which no replica can receive.
    let is_receiving = candidate.channels.iter().any(|channel| channel.receiver == Receiver::Running);
    let waiting = match cluster.flavor == Flavor::MariaDb && is_receiving {
        true => {
            primary.pending_commits.possibly_listed(observed(&decision.candidate.server)?.source_heard_ms)
                as u64
        }
        false => 0,
    };
    (count_beyond(&held, &missing) > waiting).then(|| Refusal::PossibleDataLoss {
        why: format!(
            "the primary is alive, and the best candidate, {}, has not received {missing} from it",
            decision.candidate.address
        ),
    })
}

/// Returns why an operator's failover must not fence a primary that takes writes: they would stop until the candidate
/// is no longer blocked.
pub fn blocked_successor(decision: &Decision, inputs: &DecisionInputs, probes: &Probes) -> Option<Refusal> {
    let candidate = &decision.candidate;
    let lock = inputs.held_off.get(&candidate.server).map(|why| format!("on {}, {why}", candidate.address));
    let why = lock.or_else(|| Some(readiness::blocked_applier(decision, probes)?.to_string()))?;
    Some(Refusal::Invalid(format!(
        "the primary is alive and writable, and {why}. Wait, end the session that blocks it, or choose another replica"
    )))
}

fn count_beyond(held: &GtidSet, missing: &GtidSet) -> u64 {
    held.count_missing(&missing.position())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::readiness::fixture::Fixture;

    #[test]
    fn a_live_primary_stays_unless_a_successor_has_all_its_transactions() {
        let stays = |mut fixture: Fixture, change: fn(&mut Fixture)| {
            change(&mut fixture);
            refusal(fixture.view()).is_some()
        };
        for flavor in [Flavor::MySql, Flavor::MariaDb] {
            assert!(!stays(Fixture::new(flavor, 3), |_| {}));
            assert!(!stays(Fixture::new(flavor, 3), |f| f.set_position(3, 4)), "one replica has them all");
            assert!(stays(Fixture::new(flavor, 2), |f| f.set_position(1, 210)), "the replica lacks some");
            let donor_lacks_some = |f: &mut Fixture| {
                f.set_position(1, 210);
                f.facts(2).channels[0].delay_s = 60;
                f.facts(3).channels[0].receiver = Receiver::Connecting;
            };
            assert!(stays(Fixture::new(flavor, 3), donor_lacks_some));
        }
        assert!(!stays(Fixture::semi_sync(3), |_| {}));
        assert!(stays(Fixture::semi_sync(3), |f| f.kill(3)), "the failover would be refused");
        assert!(stays(Fixture::semi_sync(2), |_| {}), "the successor would be unprotected");
    }
}
