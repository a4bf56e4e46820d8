//! When a failover is refused for what it would lose, or might. An operator waives each of these by `loss`.

use super::{Candidate, Sets, passed_by};
use crate::{
    core::{
        plan::marks,
        refusal::Refusal,
        replicated::{
            recovery::{Kind, Recovery, Waiver},
            state::State,
        },
        structure::{Cluster, Member, MemberState},
    },
    mistake::{Mistake, planted},
    model::{facts::ServerFacts, gtid::GtidSet, server::ServerId},
};

/// P6: a write was acknowledged by k ackers. If k or more of them were not reached, or may have lost what they held, or hold
/// what is not counted, one may be on none that was. `held`: what counts.
pub(super) fn check_semi_sync(
    cluster: &Cluster,
    recovery: &Recovery,
    sets: &Sets,
    held: &GtidSet,
) -> Result<(), Refusal> {
    let Some((acks, ackers)) = &recovery.semi_sync else { return Ok(()) };
    if recovery.kind == Kind::Switchover || recovery.waived.contains(&Waiver::Loss) {
        return Ok(());
    }
    let doubt = |acker: &ServerId| {
        let Some(facts) = sets.facts.get(acker) else { return Some("not reached".into()) };
        marks::doubt(sets.marks.get(acker), facts, &passed_by(recovery, facts, sets))
            .or_else(|| not_counted(cluster.members.get(acker)?, facts, held))
    };
    let doubts: Vec<String> = ackers
        .iter()
        .filter_map(|acker| Some(format!("{}: {}", address(cluster, acker), doubt(acker)?)))
        .collect();
    let accepted = usize::from(planted(Mistake::OneAckerTooFewRevoked));
    match doubts.len() < *acks as usize + accepted {
        true => Ok(()),
        false => Err(Refusal::PossibleDataLoss {
            why: format!(
                "a commit waits for {acks} of {} ackers, and {} of them may lack what they acknowledged ({}): a write \
                 acknowledged by those alone would be missing",
                ackers.len(),
                doubts.len(),
                doubts.join("; ")
            ),
        }),
    }
}

/// What an acker holds and nobody who counts does, where it does not count itself: another server answered at its address, and
/// the record was not told yet that it stands there again.
fn not_counted(acker: &Member, facts: &ServerFacts, held: &GtidSet) -> Option<String> {
    let MemberState::Changed { .. } = acker.state else { return None };
    let in_hand = facts.in_hand();
    let received = in_hand.subtract(&in_hand.written_by(&facts.identity));
    let alone = received.subtract(held);
    (!alone.is_empty()).then(|| format!("it alone holds {alone}, and its identity changed; confirm it first"))
}

fn address(cluster: &Cluster, server: &ServerId) -> String {
    let member = cluster.members.get(server);
    member.map_or_else(|| server.to_string(), |member| member.address.to_string())
}

pub(super) fn check_loss(state: &State, recovery: &Recovery, lost: &GtidSet) -> Result<(), Refusal> {
    let accepted =
        state.policy_of(&recovery.cluster).allow_known_loss || recovery.waived.contains(&Waiver::Loss);
    // A switchover loses nothing: the candidate waits for equality. Semi-sync: what was not received by the ackers was
    // not acknowledged; it is recorded, not refused.
    if lost.is_empty() || accepted || recovery.kind == Kind::Switchover || recovery.semi_sync.is_some() {
        return Ok(());
    }
    Err(Refusal::PossibleDataLoss { why: format!("{lost} would be lost and policy forbids known loss") })
}

/// The best one is refused, not passed over: any other holds less.
pub(super) fn check_lag(state: &State, recovery: &Recovery, best: &Candidate<'_>) -> Result<(), Refusal> {
    let most = state.policy_of(&recovery.cluster).failover_lag_max_s;
    let counts = most > 0 && recovery.kind != Kind::Switchover && !recovery.waived.contains(&Waiver::Loss);
    match best.lag_s.filter(|lag| counts && *lag > most) {
        None => Ok(()),
        Some(lag) => Err(Refusal::PossibleDataLoss {
            why: format!(
                "the best candidate, {}, lags {lag} s, and policy (failover_lag_max_s) allows {most}",
                best.member.address
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        core::{plan::choose::decide, samples},
        model::server::Flavor,
    };

    #[test]
    fn a_lag_beyond_policy_is_refused_until_loss_is_waived() {
        let cluster = samples::cluster(Flavor::MySql, 2);
        let mut state = State { clusters: [(cluster.id.clone(), cluster)].into(), ..State::default() };
        let facts = [(samples::id(2), samples::facts(Flavor::MySql, 2))].into();
        let sets = Sets { facts, lags: [(samples::id(2), 61)].into(), ..Sets::default() };
        for (most, waived, promoted) in
            [(0, vec![], true), (61, vec![], true), (60, vec![], false), (60, vec![Waiver::Loss], true)]
        {
            state.policy.failover_lag_max_s = most;
            let recovery = Recovery { waived, ..samples::recovery(Flavor::MySql) };
            assert_eq!(decide(&state, &recovery, &sets).is_ok(), promoted, "{most}");
        }
    }
}
