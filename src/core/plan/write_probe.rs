//! Decides whether the leader may commit a probe write on a primary. On an idle primary, only such a write
//! shows whether commits still complete.

use crate::analysis::{members::server::ServerView, observation::Observation, problem::View, receiver};
use quorate_model::facts::{Receiver, ServerFacts};

/// Returns whether a probe write is needed and safe now. The reconciler spaces the writes by
/// `write_probe_interval_ms`.
///
/// A write that no replica receives would be an errant transaction after a failover, and a write that too few
/// replicas acknowledge would hang. So the primary is only probed while its replicas are seen to receive.
pub fn is_wanted(view: &View<'_>) -> bool {
    let interval_ms = view.policy.write_probe_interval_ms;
    let Some(member) = view.cluster.primary_member().filter(|_| interval_ms > 0) else { return false };
    let primary = ServerView::new(view, None, member);
    let (Some(facts), Some(observation)) = (primary.facts, view.observations.get(&member.server)) else {
        return false;
    };
    let is_left_alone = view.recoveries_running
        || !view.moving.is_empty()
        || primary.downtime.is_some()
        || view.cluster.recoveries.observe;
    let answers_promptly = observation
        .answered_ms
        .is_some_and(|at| view.now_ms.saturating_sub(at) < 2 * view.policy.primary_probe_interval_ms);
    !is_left_alone
        && is_idle(observation, interval_ms, view.now_ms)
        && answers_promptly
        && observation.pending_commits.stall().is_none()
        && takes_probe_writes(facts)
        && has_enough_receivers(view, &primary, facts)
}

/// Returns whether a primary's position has stood still for half of `interval_ms`. A whole interval would be too
/// long, because the previous probe write moved the position as well.
pub fn is_idle(primary: &Observation, interval_ms: u64, now_ms: u64) -> bool {
    let moved_ms = primary.last_advance.as_ref().map(|advance| advance.at_ms).or(primary.watched_since_ms);
    moved_ms.is_some_and(|at| now_ms.saturating_sub(at) >= interval_ms / 2)
}

/// Returns whether the server's settings allow probe writes. The write tests `@@read_only`, and with
/// `binlog_format=STATEMENT` the server would log a warning about that each time.
fn takes_probe_writes(facts: &ServerFacts) -> bool {
    let by_statement =
        facts.binlog_format.as_deref().is_some_and(|format| format.eq_ignore_ascii_case("STATEMENT"));
    facts.writable() && facts.gtid_on && facts.log_bin && facts.replication_group.is_none() && !by_statement
}

fn has_enough_receivers(view: &View<'_>, primary: &ServerView<'_>, facts: &ServerFacts) -> bool {
    let receivers: Vec<&ServerFacts> = view
        .cluster
        .replicas_of(&primary.member.server)
        .filter_map(|member| {
            let replica = ServerView::new(view, None, member);
            let channel = replica.channel.filter(|channel| channel.receiver == Receiver::Running)?;
            let is_silent =
                receiver::silent_for_ms(view.observations.get(&member.server)?, channel).is_some();
            replica.facts.filter(|_| !is_silent)
        })
        .collect();
    let semi_sync = &facts.semi_sync;
    if semi_sync.source_enabled != Some(true) {
        return !receivers.is_empty();
    }
    let needed = semi_sync.source_wait_for.unwrap_or(1);
    let ackers = receivers.iter().filter(|replica| replica.semi_sync.replica_status == Some(true)).count();
    ackers >= needed as usize
        && semi_sync.source_clients >= Some(needed)
        && semi_sync.source_waiting.unwrap_or(0) == 0
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeMap, BTreeSet},
        sync::Arc,
    };

    use super::*;
    use crate::{
        analysis::{
            observation::{Advance, Observation, ProbeResult},
            receiver::ReceiverIdle,
        },
        samples::{self, id},
        structure::Suspension,
    };
    use quorate_model::{
        policy::Policy,
        server::{Flavor, ServerId},
    };

    const NOW_MS: u64 = 100_000;

    /// An idle primary with one replica.
    #[derive(Default)]
    struct Case {
        observations: BTreeMap<ServerId, Observation>,
        policy: Policy,
        downtimes: BTreeMap<ServerId, Suspension>,
        moving: BTreeSet<ServerId>,
        recovery: bool,
    }

    impl Case {
        fn observation(&mut self, n: u32) -> &mut Observation {
            self.observations.entry(id(n)).or_default()
        }

        fn facts(&mut self, n: u32) -> &mut ServerFacts {
            Arc::make_mut(
                self.observation(n).facts.get_or_insert_with(|| Arc::new(samples::facts(Flavor::MySql, n))),
            )
        }

        fn semi_sync(&mut self, needed: u32, waiting: u32) {
            let source = &mut self.facts(1).semi_sync;
            (source.source_enabled, source.source_clients) = (Some(true), Some(1));
            (source.source_wait_for, source.source_waiting) = (Some(needed), Some(waiting));
            self.facts(2).semi_sync.replica_status = Some(true);
        }
    }

    fn wanted(change: fn(&mut Case)) -> bool {
        let mut case = Case::default();
        for n in [1, 2] {
            case.facts(n);
            let observation = case.observation(n);
            (observation.watched_since_ms, observation.answered_ms) = (Some(0), Some(NOW_MS));
            observation.last_attempt = Some((NOW_MS, ProbeResult::Answered));
        }
        change(&mut case);
        is_wanted(&View {
            cluster: &samples::cluster(Flavor::MySql, 2),
            observations: &case.observations,
            policy: &case.policy,
            downtimes: &case.downtimes,
            rejoin_tasks: &BTreeMap::new(),
            now_ms: NOW_MS,
            urgent_round_done_ms: None,
            recoveries_running: case.recovery,
            moving: &case.moving,
        })
    }

    #[test]
    fn only_an_idle_primary_is_probed() {
        assert!(wanted(|_| {}));
        assert!(!wanted(|case| case.policy.write_probe_interval_ms = 0));
        assert!(!wanted(|case| case.observation(1).last_advance =
            Some(Advance { at_ms: NOW_MS - 100, added: samples::set("") })));
        assert!(!wanted(|case| case.observation(1).answered_ms = Some(NOW_MS - 600)), "it may be frozen");
        assert!(!wanted(|case| case.facts(1).read_only = true));
    }

    #[test]
    fn nothing_is_written_during_other_work() {
        assert!(!wanted(|case| case.recovery = true));
        assert!(!wanted(|case| case.moving = [id(2)].into()));
        assert!(!wanted(|case| {
            case.downtimes
                .insert(id(1), Suspension { by: String::new(), why: String::new(), until_ms: u64::MAX });
        }));
    }

    #[test]
    fn nothing_is_written_that_would_not_be_received_or_acknowledged() {
        assert!(!wanted(|case| case.facts(2).channels[0].receiver = Receiver::Connecting));
        assert!(!wanted(|case| case.observation(2).receiver_idle =
            Some(ReceiverIdle { since_ms: NOW_MS - 2_000, missing_since_ms: None })));
        assert!(wanted(|case| case.semi_sync(1, 0)));
        assert!(!wanted(|case| case.semi_sync(2, 0)));
        assert!(!wanted(|case| case.semi_sync(1, 1)));
    }
}
