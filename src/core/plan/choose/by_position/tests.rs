//! Choices among `db2`, `db3` and `db4`, of which each has received more than the one before.

use super::*;
use crate::{
    plan::{choose::decide, watermarks::Watermark},
    replicated::{Change, Command},
    samples::{self, id},
    structure::starts::{PrimaryRun, WriteMode},
};

fn decision(change: impl Fn(&mut State, &mut Recovery, &mut DecisionInputs)) -> Result<Decision, Refusal> {
    decision_on(Flavor::MySql, change)
}

fn decision_on(
    flavor: Flavor,
    change: impl Fn(&mut State, &mut Recovery, &mut DecisionInputs),
) -> Result<Decision, Refusal> {
    let cluster = samples::cluster(flavor, 4);
    let clusters = [(cluster.id.clone(), cluster)].into();
    let mut state = State { clusters, ..samples::state() };
    state.policy.failover_by_position = true;
    let (mut recovery, mut inputs) = (samples::recovery(flavor), DecisionInputs::default());
    for (n, file, offset) in [(2, "b.999999", 900), (3, "b.1000000", 4), (4, "b.1000000", 500)] {
        let mut facts = samples::facts(flavor, n);
        let channel = &mut facts.channels[0];
        (facts.gtid_on, channel.by_gtid, channel.receiver) = (false, false, Receiver::Stopped);
        (channel.read_position, channel.executed_position) = ((file.into(), offset), (file.into(), offset));
        inputs.facts.insert(id(n), facts);
    }
    change(&mut state, &mut recovery, &mut inputs);
    decide(&state, &recovery, &inputs)
}

#[test]
fn the_furthest_replica_is_promoted_and_the_others_are_warned_about() {
    let made = decision(|_, _, _| ()).unwrap();
    assert_eq!((made.candidate.server, made.special.by_position), (id(4), Some(Box::default())));
    assert!(made.considered[1].why.contains("left stopped"), "{:?}", made.considered);
}

#[test]
fn only_a_switchover_needs_no_policy() {
    for kind in [RecoveryKind::Failover, RecoveryKind::Forced, RecoveryKind::Switchover] {
        let made =
            decision(|state, recovery, _| (state.policy.failover_by_position, recovery.kind) = (false, kind));
        assert_eq!(made.is_ok(), kind == RecoveryKind::Switchover);
    }
}

#[test]
fn a_replica_that_is_ahead_donates_or_its_loss_must_be_allowed() {
    let found = |made: Result<Decision, Refusal>| made.unwrap().special.by_position.unwrap();
    assert_eq!(
        found(decision(|_, recovery, _| recovery.to = Some(id(2)))).donor.unwrap().target.server,
        id(4)
    );
    let delayed = |allowed| {
        decision(move |state, _, inputs| {
            inputs.facts.get_mut(&id(4)).unwrap().channels[0].delay_s = 60;
            state.policy.allow_known_loss = allowed;
        })
    };
    assert!(found(delayed(true)).loses_received);
    assert!(matches!(delayed(false), Err(Refusal::PossibleDataLoss { .. })));
}

#[test]
fn a_position_on_another_source_does_not_count() {
    let made = decision(|_, _, inputs| {
        inputs.facts.get_mut(&id(4)).unwrap().channels[0].source = samples::address(2)
    });
    assert_eq!(made.unwrap().candidate.server, id(3));
}

/// Puts `db4` below `db3`, which has died.
fn below_dead_source(state: &mut State, recovery: &mut Recovery, inputs: &mut DecisionInputs) {
    let cluster = state.clusters.values_mut().next().unwrap();
    cluster.members.get_mut(&id(4)).unwrap().source = Some(id(3));
    recovery.revoked = [2, 3, 4].map(|n| revoked(&cluster.members[&id(n)], recovery)).into();
    inputs.facts.remove(&id(3));
    inputs.passing_all.insert(id(3));
    let (channel, from_3) =
        (&mut inputs.facts.get_mut(&id(4)).unwrap().channels[0], samples::channel(cluster.flavor, 3));
    (channel.source, channel.source_uuid, channel.source_server_id) =
        (from_3.source, from_3.source_uuid, from_3.source_server_id);
}

fn set_executed(inputs: &mut DecisionInputs, n: u32, set: &str) {
    inputs.facts.get_mut(&id(n)).unwrap().executed = GtidSet::parse(Flavor::MariaDb, set).unwrap();
}

#[test]
fn only_positions_in_the_binlogs_of_one_server_are_compared() {
    assert_eq!(decision(below_dead_source).unwrap().candidate.server, id(2));
    let without_direct_replica = decision(|state, recovery, inputs| {
        below_dead_source(state, recovery, inputs);
        inputs.facts.remove(&id(2));
    });
    assert_eq!(without_direct_replica.unwrap().candidate.server, id(4));
    for (second_tier_has, chosen) in [("0-1-8", 2), ("0-1-9", 2), ("0-1-10", 4)] {
        let made = decision_on(Flavor::MariaDb, |state, recovery, inputs| {
            below_dead_source(state, recovery, inputs);
            set_executed(inputs, 2, "0-1-9");
            set_executed(inputs, 4, second_tier_has);
        });
        assert_eq!(made.unwrap().candidate.server, id(chosen), "{second_tier_has}");
    }
}

#[test]
fn a_replica_that_would_send_its_errant_transaction_is_no_donor() {
    for (of_db4, donor) in [("0-1-9", 4), ("0-1-9,0-4-3", 4), ("0-1-9,0-4-8", 3)] {
        let made = decision_on(Flavor::MariaDb, |_, recovery, inputs| {
            recovery.to = Some(id(2));
            inputs.old_primary = GtidSet::parse(Flavor::MariaDb, "0-1-9").ok();
            for (n, set) in [(2, "0-1-5"), (3, "0-1-7"), (4, of_db4)] {
                set_executed(inputs, n, set);
            }
        });
        let found = made.unwrap().special.by_position.unwrap();
        assert_eq!(
            (found.donor.unwrap().target.server, found.loses_received),
            (id(donor), donor == 3),
            "{of_db4}"
        );
    }
}

#[test]
fn a_mysql_candidate_by_gtid_does_not_fetch_from_a_replica_with_errant_transactions() {
    let made = decision(|_, recovery, inputs| {
        recovery.to = Some(id(2));
        let shared = samples::set(&format!("{}:1-9", id(1)));
        inputs.old_primary = Some(shared.clone());
        inputs.facts.values_mut().for_each(|it| (it.gtid_on, it.executed) = (true, shared.clone()));
        inputs.facts.get_mut(&id(2)).unwrap().channels[0].by_gtid = true;
        inputs.facts.get_mut(&id(4)).unwrap().executed.merge(&samples::set(&format!("{}:1", id(4))));
    });
    assert_eq!(made.unwrap().special.by_position.unwrap().donor.unwrap().target.server, id(3));
}

#[test]
fn of_two_equal_replicas_the_one_without_errant_transactions_is_promoted() {
    let made = decision_on(Flavor::MariaDb, |_, _, inputs| {
        let furthest = inputs.facts[&id(4)].channels[0].clone();
        inputs.facts.get_mut(&id(2)).unwrap().channels[0] = furthest;
        inputs.old_primary = GtidSet::parse(Flavor::MariaDb, "0-1-9").ok();
        set_executed(inputs, 2, "0-1-9,0-2-10");
    });
    assert_eq!(made.unwrap().candidate.server, id(4));
}

#[test]
fn an_executed_position_beyond_the_read_position_counts() {
    let made = decision(|_, _, inputs| {
        inputs.facts.get_mut(&id(2)).unwrap().channels[0].executed_position = ("b.1000000".into(), 900);
    });
    assert_eq!(made.unwrap().candidate.server, id(2));
}

#[test]
fn a_position_in_a_later_file_is_not_further_if_the_earlier_file_was_shortened() {
    let made = decision_on(Flavor::MariaDb, |_, _, inputs| {
        for (n, set) in [(2, "0-1-9"), (3, "0-1-8"), (4, "0-1-8")] {
            set_executed(inputs, n, set);
        }
    });
    assert_eq!(made.unwrap().candidate.server, id(2));

    let without_gtids = |waived: &[Waiver]| {
        decision(|state, recovery, _| {
            state.policy.allow_known_loss = false;
            (recovery.to, recovery.waived) = (Some(id(2)), waived.to_vec());
            let cluster = state.clusters.values_mut().next().unwrap();
            let run = PrimaryRun { epoch: cluster.epoch, started_at_s: 1, mode: WriteMode::LeftReadOnly };
            cluster.starts.primary = Some(run);
            cluster.starts.servers.entry(id(1)).or_default().wrote_unsynced = true;
        })
    };
    assert!(matches!(without_gtids(&[]), Err(Refusal::PossibleDataLoss { .. })));
    assert_eq!(without_gtids(&[Waiver::Loss]).unwrap().special.by_position.unwrap().donor, None);
}

#[test]
fn a_restart_that_is_not_on_record_is_allowed_for() {
    for (wrote_unsynced, file, error, offset_in_next, is_refused) in [
        (true, "b.999999", 13_114, 400, true),
        (true, "b.999999", 2003, 157, true),
        (true, "b.999999", 2003, 400, false),
        (false, "b.999999", 13_114, 157, false),
        (true, "b.999990", 13_114, 157, false),
    ] {
        let made = decision(|state, _, inputs| {
            state.policy.allow_known_loss = false;
            let cluster = state.clusters.values_mut().next().unwrap();
            cluster.starts.servers.entry(id(1)).or_default().wrote_unsynced = wrote_unsynced;
            let channel = &mut inputs.facts.get_mut(&id(2)).unwrap().channels[0];
            (channel.read_position.0, channel.executed_position.0) = (file.into(), file.into());
            channel.receiver_error = Some((error, String::new()));
            inputs.facts.get_mut(&id(3)).unwrap().channels[0].read_position.1 = offset_in_next;
        });
        assert_eq!(made.is_err(), is_refused, "{wrote_unsynced} {file} {error} {offset_in_next}: {made:?}");
    }
}

#[test]
fn a_stale_replica_does_not_tie_with_the_others_after_a_restart() {
    let made = decision(|state, _, inputs| {
        let cluster = state.clusters.values_mut().next().unwrap();
        let run = PrimaryRun { epoch: cluster.epoch, started_at_s: 1, mode: WriteMode::LeftReadOnly };
        cluster.starts.primary = Some(run);
        cluster.starts.servers.entry(id(1)).or_default().wrote_unsynced = true;
        let channel = &mut inputs.facts.get_mut(&id(2)).unwrap().channels[0];
        (channel.read_position.0, channel.executed_position.0) = ("b.999990".into(), "b.999990".into());
    });
    assert_eq!(made.unwrap().candidate.server, id(4));
}

#[test]
fn of_two_replicas_that_have_received_as_much_the_shorter_backlog_wins() {
    for flavor in [Flavor::MySql, Flavor::MariaDb] {
        let made = decision_on(flavor, |_, _, inputs| {
            for (n, applied) in [(3, 100_000), (4, 700_000)] {
                let channel = &mut inputs.facts.get_mut(&id(n)).unwrap().channels[0];
                (channel.read_position.1, channel.executed_position.1) = (900_000, applied);
            }
        });
        assert_eq!(made.unwrap().candidate.server, id(4));
    }
}

#[test]
fn a_lead_of_fewer_ackers_than_a_commit_waits_for_was_never_confirmed() {
    for (acks, has_restarted, is_safe) in [(1, false, false), (2, false, true), (2, true, false)] {
        let made = decision(|state, recovery, inputs| {
            wait_for(acks, recovery, inputs);
            inputs.facts.get_mut(&id(2)).unwrap().started_at_s = Some(if has_restarted { 500 } else { 1 });
            inputs.facts.get_mut(&id(4)).unwrap().channels[0].delay_s = 60;
            assert_eq!(unconfirmed_leads(state, recovery, inputs, &id(3)), is_safe.then(|| vec![id(4)]));
            assert_eq!(unconfirmed_leads(state, recovery, inputs, &id(2)), None);
        });
        assert_eq!(made.ok().map(|it| it.candidate.server), is_safe.then(|| id(3)), "{acks} {has_restarted}");
    }
}

#[test]
fn a_drain_shows_that_the_second_tier_has_more() {
    for (drained_to, chosen) in [(None, 2), (Some("0-1-9"), 4), (Some("0-1-10"), 2)] {
        let made = decision_on(Flavor::MariaDb, |state, recovery, inputs| {
            below_dead_source(state, recovery, inputs);
            set_executed(inputs, 2, "0-1-8");
            set_executed(inputs, 4, "0-1-10");
            inputs.facts.get_mut(&id(2)).unwrap().channels[0].executed_position.1 = 100;
            if let Some(executed) = drained_to.map(|set| GtidSet::parse(Flavor::MariaDb, set).unwrap()) {
                *inputs = after_drain(inputs, (&id(2), ""), (&("b.999999".into(), 800), &executed)).unwrap();
            }
        });
        assert_eq!(made.unwrap().candidate.server, id(chosen), "{drained_to:?}");
    }
}

#[test]
fn an_acker_without_a_position_may_have_any_commit() {
    for (acks, is_other_ahead, is_safe) in [(1, false, false), (2, true, false), (2, false, true)] {
        let made = decision(|_, recovery, inputs| {
            wait_for(acks, recovery, inputs);
            inputs.facts.get_mut(&id(2)).unwrap().channels.clear();
            inputs.facts.get_mut(&id(4)).unwrap().channels[0].delay_s = if is_other_ahead { 60 } else { 0 };
        });
        assert_eq!(made.is_ok(), is_safe, "{acks} {is_other_ahead}: {made:?}");
    }
}

/// Makes every replica an acker that has been seen caught up.
fn wait_for(acks: u32, recovery: &mut Recovery, inputs: &mut DecisionInputs) {
    recovery.semi_sync = Some((acks, inputs.facts.keys().cloned().collect()));
    for (server, facts) in &mut inputs.facts {
        facts.started_at_s = Some(1);
        inputs.marks.insert(server.clone(), Watermark::new(facts.executed.clone(), [1].into()));
    }
}

#[test]
fn the_recorded_channel_of_a_replica_with_two_sources_counts_with_or_without_its_probes() {
    let cases = [(false, false), (false, true), (true, false), (true, true)];
    let cases = cases.into_iter().flat_map(|case| [(Flavor::MariaDb, case), (Flavor::MySql, case)]);
    for (flavor, (by_gtid, is_probed)) in cases {
        let made = decision_on(flavor, |state, recovery, inputs| {
            for n in [2, 3] {
                inputs.facts.insert(id(n), samples::facts(flavor, n));
            }
            inputs.facts.retain(|server, _| is_probed || *server != id(4));
            state.clusters.get_mut(&recovery.cluster).unwrap().members.get_mut(&id(4)).unwrap().channels = 2;
            let mut setup = quorate_model::channel_setup::ChannelSetup::new("", samples::address(1), "repl");
            setup.by_gtid = Some(by_gtid);
            let (cluster, setups) = (recovery.cluster.clone(), [(id(4), setup)].into());
            let change = Change::RecordChannels { cluster, setups };
            let by = "test".into();
            state.apply_entry(
                1,
                &Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by, request_id: None, change },
            );
        });
        let works_by_gtid = by_gtid || flavor == Flavor::MySql;
        assert_eq!(
            made.unwrap().special.by_position.is_none(),
            works_by_gtid,
            "{flavor:?}, probed: {is_probed}"
        );
    }
}
