//! Choices among `db2`, `db3` and `db4`, of which each has received more than the one before.

use super::*;
use crate::{
    plan::choose::decide,
    samples::{self, id},
};
use quorate_model::server::Flavor;

fn decision(change: impl Fn(&mut State, &mut Recovery, &mut DecisionInputs)) -> Result<Decision, Refusal> {
    let cluster = samples::cluster(Flavor::MySql, 4);
    let clusters = [(cluster.id.clone(), cluster)].into();
    let mut state = State { clusters, ..samples::state() };
    state.policy.failover_by_position = true;
    let (mut recovery, mut inputs) = (samples::recovery(Flavor::MySql), DecisionInputs::default());
    for (n, file, offset) in [(2, "b.999999", 900), (3, "b.1000000", 4), (4, "b.1000000", 500)] {
        let mut facts = samples::facts(Flavor::MySql, n);
        let channel = &mut facts.channels[0];
        (facts.gtid_on, channel.by_gtid, channel.receiver) = (false, false, Receiver::Stopped);
        channel.read_position = (file.into(), offset);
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
