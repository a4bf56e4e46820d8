//! Refuses a switchover before it pauses writes, if the readings show that it would be rolled back or would leave
//! replicas unable to replicate. A failover has no such choice.

use super::{
    applied::is_applied,
    choose::DecisionInputs,
    compatibility::{self, Incompatibility},
};
use crate::{
    refusal::Refusal,
    replicated::{Decision, recovery::Waiver},
    step::{
        Coordinates,
        position::{order, received},
    },
};
use quorate_model::{
    facts::{Channel, Receiver, ServerFacts},
    gtid::GtidSet,
    policy::Policy,
    server::{Flavor, ServerId},
};

/// Returns the reasons not to start. `inputs` has the facts of the candidate and of its siblings.
pub fn refusals(
    (decision, waived): (&Decision, &[Waiver]),
    primary: &ServerFacts,
    inputs: &DecisionInputs,
    policy: &Policy,
) -> Vec<Refusal> {
    let Some(candidate) = inputs.facts.get(&decision.candidate.server) else { return Vec::new() };
    let older = older_replicas(decision, (primary, candidate), inputs);
    let reasons = [
        disconnected_candidate(decision, candidate),
        lag(decision, inputs, policy),
        lagging_ackers(decision, inputs, policy).map(|why| format!("{why}. Wait until it has caught up")),
        stopped_replicas(decision, (primary, candidate), inputs),
        older.filter(|_| !waived.contains(&Waiver::OlderReplicas)),
    ];
    reasons.into_iter().flatten().map(Refusal::Invalid).collect()
}

/// Returns whether a replica has applied all that it has received, and still lacks transactions that the primary has added.
pub fn waits_for(added: &GtidSet, replica: &ServerFacts, channel: &str) -> bool {
    let is_idle = |channel: &Channel| {
        channel.receiver == Receiver::Running && !channel.filtered && is_applied(replica, channel)
    };
    replica.channel(channel).is_some_and(is_idle) && !replica.executed_or_received().contains(added)
}

/// Like [`waits_for`], for a replica that replicates by position from a primary whose binlogs have reached `end`.
pub fn waits_for_position(end: &Coordinates, replica: &ServerFacts, channel: &str) -> bool {
    replica
        .channel(channel)
        .is_some_and(|channel| channel.receiver == Receiver::Running && order(received(channel)) < order(end))
}

/// Returns whether a replica has got an event or a heartbeat between two readings.
pub fn has_received(before: &ServerFacts, after: &ServerFacts, channel: &str) -> bool {
    let progress =
        |facts: &ServerFacts| facts.channel(channel).map(|it| (it.read_position.clone(), it.heartbeats));
    progress(before) != progress(after)
}

/// Returns a replica's lag beyond its delay if that exceeds the write pause. A server also reports lag just after it has
/// applied an old transaction, so it must have relay log left.
fn excess_lag_s(server: &ServerId, channel: &str, inputs: &DecisionInputs, policy: &Policy) -> Option<u64> {
    let facts = inputs.facts.get(server)?;
    let channel = facts.channel(channel).filter(|channel| !is_applied(facts, channel))?;
    let lag_s = inputs.lags.get(server).copied().or(channel.lag_s)?.saturating_sub(channel.delay_s);
    (lag_s.saturating_mul(1_000) > policy.switchover_pause_ms).then_some(lag_s)
}

/// Describes an acker that the promotion needs and would wait for. A MariaDB replica must apply its relay log before it
/// can connect to the candidate.
pub fn lagging_ackers(decision: &Decision, inputs: &DecisionInputs, policy: &Policy) -> Option<String> {
    let ackers = decision.ackers.iter().filter(|acker| acker.target.identity.flavor == Flavor::MariaDb);
    let lagging: Vec<_> = ackers
        .filter_map(|acker| {
            Some((acker, excess_lag_s(&acker.target.server, &acker.channel, inputs, policy)?))
        })
        .collect();
    let (acker, lag_s) = lagging.first()?;
    (decision.ackers.len() - lagging.len() < decision.semi_sync_acks? as usize).then(|| {
        format!("{} must acknowledge the new primary's commits, but lags by {lag_s} s", acker.target.address)
    })
}

/// Returns a warning for each replica that the promotion must repoint, and on which writes are blocked.
pub fn blocked_replicas(decision: &Decision, inputs: &DecisionInputs) -> Vec<String> {
    let meanwhile = if decision.unprotected.is_some() { " while semi-sync is off" } else { "" };
    let warnings = decision.siblings.iter().filter_map(|sibling| {
        Some(format!(
            "the switchover may wait for {}{meanwhile}, and may leave it behind or stopped. On that replica, {}",
            sibling.target.address,
            inputs.held_off.get(&sibling.target.server)?
        ))
    });
    warnings.collect()
}

/// A switchover by position waits for the candidate's IO thread, and does not start it.
fn disconnected_candidate(decision: &Decision, candidate: &ServerFacts) -> Option<String> {
    let channel = candidate.channel(&decision.channel).filter(|_| decision.special.by_position.is_some())?;
    (channel.receiver != Receiver::Running).then(|| {
        format!(
            "{0} does not receive from the primary. Run `quorate replica start {0}`, or choose another replica",
            decision.candidate.address
        )
    })
}

fn lag(decision: &Decision, inputs: &DecisionInputs, policy: &Policy) -> Option<String> {
    excess_lag_s(&decision.candidate.server, &decision.channel, inputs, policy).map(|lag_s| {
        format!(
            "{} lags by {lag_s} s, and writes may pause for only {} ms (switchover_pause_ms). Wait until it has \
             caught up, or choose another replica",
            decision.candidate.address, policy.switchover_pause_ms
        )
    })
}

/// A replica that cannot replicate from the present primary either does not count.
fn stopped_replicas(
    decision: &Decision,
    (primary, candidate): (&ServerFacts, &ServerFacts),
    inputs: &DecisionInputs,
) -> Option<String> {
    // The old primary's channel is modelled on those of its replicas.
    if compatibility::lacks_tls_for(candidate, candidate) {
        return Some(format!(
            "the old primary could not replicate from {}, which uses TLS as a replica but offers none",
            decision.candidate.address
        ));
    }
    decision.siblings.iter().find_map(|sibling| {
        let facts = inputs.facts.get(&sibling.target.server);
        let working = facts.filter(|facts| compatibility::certain_failure(facts, primary).is_none())?;
        let why = compatibility::certain_failure(working, candidate)?;
        Some(format!(
            "{} could not replicate from {}: {why}",
            sibling.target.address, decision.candidate.address
        ))
    })
}

/// The old primary does not count, because a rolling upgrade always leaves it for last.
fn older_replicas(
    decision: &Decision,
    (primary, candidate): (&ServerFacts, &ServerFacts),
    inputs: &DecisionInputs,
) -> Option<String> {
    let is_older = |facts: &&ServerFacts| {
        matches!(compatibility::check(facts, candidate), Err(Incompatibility::OlderVersion { .. }))
    };
    let older = decision.siblings.iter().filter_map(|sibling| {
        let facts = inputs.facts.get(&sibling.target.server).filter(is_older)?;
        Some(format!("{} ({})", sibling.target.address, facts.version.text))
    });
    let older = older.collect::<Vec<_>>().join(", ");
    (is_older(&primary) && !older.is_empty()).then(|| {
        format!(
            "{} runs {}, and these replicas of an older major version may not be able to replicate from it: {older}. \
             Upgrade them first, or pass --waive older-replicas",
            decision.candidate.address, candidate.version.text
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        plan::readiness::{fixture::Fixture, predicted_decision},
        samples,
    };

    /// Returns the refusals after `change` has edited the primary, the candidate and its sibling.
    fn refused(change: impl Fn([&mut ServerFacts; 3])) -> String {
        refused_by(false, change)
    }

    fn refused_by(is_by_position: bool, change: impl Fn([&mut ServerFacts; 3])) -> String {
        let mut fixture = Fixture::new(Flavor::MySql, 3);
        let mut decision = predicted_decision(fixture.view()).unwrap().unwrap();
        decision.special.by_position = is_by_position.then(Box::default);
        let mut servers = [2; 3].map(|n| fixture.facts(n).clone());
        change(servers.each_mut());
        let [primary, candidate, sibling] = servers;
        let facts = [
            (decision.candidate.server.clone(), candidate),
            (decision.siblings[0].target.server.clone(), sibling),
        ];
        let inputs = DecisionInputs { facts: facts.into(), ..DecisionInputs::default() };
        refusals((&decision, &[]), &primary, &inputs, &Policy::default())
            .iter()
            .map(Refusal::to_string)
            .collect()
    }

    #[test]
    fn only_a_candidate_that_is_newer_than_the_primary_and_a_sibling_is_refused() {
        for (minors, is_refused) in
            [([0, 4, 0], true), ([0, 4, 4], false), ([4, 4, 0], false), ([0, 0, 4], false)]
        {
            let why = refused(|servers| {
                servers
                    .into_iter()
                    .zip(minors)
                    .for_each(|(facts, minor)| facts.version.number = (8, minor, 1));
            });
            assert_eq!(why.contains("older major version"), is_refused, "{minors:?}");
        }
    }

    #[test]
    fn a_candidate_that_cannot_catch_up_within_the_pause_is_refused() {
        for (lag_s, has_relay_log, is_refused) in [(3, true, true), (2, true, false), (60, false, false)] {
            let why = refused(|[_, candidate, _]| {
                candidate.channels[0].lag_s = Some(lag_s);
                if has_relay_log {
                    candidate.channels[0].received = samples::set(&format!("{}:1-9000", samples::id(1)));
                }
            });
            assert_eq!(why.contains("lags by"), is_refused, "{lag_s} s: {why}");
        }
    }

    #[test]
    fn a_delayed_acker_lags_only_beyond_its_delay() {
        let fixture = Fixture::new(Flavor::MariaDb, 3);
        let mut decision = predicted_decision(fixture.view()).unwrap().unwrap();
        (decision.ackers, decision.semi_sync_acks) = (decision.siblings.clone(), Some(1));
        for (lag_s, is_refused) in [(4, false), (15, true)] {
            let mut facts = samples::facts(Flavor::MariaDb, 3);
            let channel = &mut facts.channels[0];
            (channel.delay_s, channel.lag_s) = (3, Some(lag_s));
            channel.received = GtidSet::parse(Flavor::MariaDb, "0-1-999999").unwrap();
            let facts = [(decision.ackers[0].target.server.clone(), facts)].into();
            let inputs = DecisionInputs { facts, ..DecisionInputs::default() };
            assert_eq!(
                lagging_ackers(&decision, &inputs, &Policy::default()).is_some(),
                is_refused,
                "{lag_s} s"
            );
        }
    }

    #[test]
    fn a_candidate_whose_format_a_sibling_cannot_log_is_refused() {
        for (formats, is_refused) in [
            (["STATEMENT", "ROW", "STATEMENT"], true),
            (["MIXED", "ROW", "MIXED"], false),
            (["ROW", "ROW", "STATEMENT"], false),
        ] {
            let why = refused(|servers| {
                servers
                    .into_iter()
                    .zip(formats)
                    .for_each(|(facts, format)| facts.binlog_format = Some(format.into()));
            });
            assert_eq!(why.contains("binlog_format"), is_refused, "{formats:?}: {why}");
        }
    }

    #[test]
    fn the_plan_names_a_locked_replica() {
        let fixture = Fixture::new(Flavor::MariaDb, 4);
        let decision = predicted_decision(fixture.view()).unwrap().unwrap();
        let locked = &decision.siblings[1].target;
        let held_off = [(locked.server.clone(), "a lock".to_owned())].into();
        let warnings = blocked_replicas(&decision, &DecisionInputs { held_off, ..DecisionInputs::default() });
        assert!(
            matches!(&warnings[..], [only] if only.contains(&locked.address.to_string())),
            "{warnings:?}"
        );
    }

    #[test]
    fn only_an_idle_replica_that_lacks_a_transaction_waits_for_it() {
        let mut replica = crate::samples::facts(quorate_model::server::Flavor::MySql, 2);
        let (added, before) =
            (crate::samples::set(&format!("{}:9999", crate::samples::id(1))), replica.clone());
        assert!(waits_for(&added, &replica, "") && !has_received(&before, &replica, ""));
        replica.channels[0].read_position.1 += 1;
        replica.channels[0].received.merge(&added);
        assert!(!waits_for(&added, &replica, "") && has_received(&before, &replica, ""));
    }

    #[test]
    fn a_switchover_by_position_needs_a_candidate_that_receives() {
        for (is_by_position, receiver, is_refused) in [
            (true, Receiver::Stopped, true),
            (true, Receiver::Running, false),
            (false, Receiver::Stopped, false),
        ] {
            let why =
                refused_by(is_by_position, |[_, candidate, _]| candidate.channels[0].receiver = receiver);
            assert_eq!(why.contains("does not receive"), is_refused, "{why}");
        }
    }

    #[test]
    fn a_replica_waits_for_a_position_until_it_has_received_it() {
        let replica = samples::facts(Flavor::MySql, 2);
        let (file, offset) = received(&replica.channels[0]).clone();
        assert!(waits_for_position(&(file.clone(), offset + 1), &replica, ""));
        assert!(!waits_for_position(&(file, offset), &replica, ""));
    }
}
