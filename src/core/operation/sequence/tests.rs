//! Each sequence before servers that answer as a test says.

use super::{rejoin::Rejoin, *};
use crate::{
    core::{
        replicated::{Deed, Job},
        samples::{self, id},
        step::{Chore, Place, Stand},
        structure::{
            Witness,
            orders::{Cause, StandingOrder},
        },
    },
    model::{facts::Receiver, gtid::GtidSet, server::Flavor},
};

fn state() -> State {
    let cluster = samples::cluster(Flavor::MySql, 4);
    State { clusters: [(cluster.id.clone(), cluster)].into(), ..State::default() }
}

/// All turns but readings, and the end, in words. `answer` gets the number of the server.
fn played(sequence: &mut dyn Sequence, mut answer: impl FnMut(u32, &Action) -> Ended) -> Vec<String> {
    let (state, mut ms, mut told, mut last) = (state(), 0, Vec::new(), Ok(StepReport::default()));
    loop {
        let turn = sequence.next(last, &Now { state: &state, ms });
        last = Ok(StepReport::default());
        match turn {
            Ok(Turn::Run(Step { target, action, .. }, _)) => {
                let n = target.identity.server_id;
                last = answer(n, &action);
                match action {
                    Action::ReadFacts => {}
                    Action::Tend(chore) => told.push(format!("{n} {chore}")),
                    action => told.push(format!("{n} {}", action.name())),
                }
            }
            Ok(Turn::Commit(Change::AdvanceOrder { stage, .. })) => {
                told.extend(format!("{stage:?}").split(' ').next().map(str::to_owned));
            }
            Ok(Turn::Commit(change)) => told.push(change.name().to_owned()),
            Ok(Turn::Pause(pause_ms)) => ms += pause_ms,
            Ok(Turn::Done(_)) => return told,
            Err(why) => return [told, vec![format!("failed: {why}")]].concat(),
        }
    }
}

fn says(facts: ServerFacts) -> Ended {
    Ok(StepReport { facts: Some(Box::new(facts)), ..StepReport::default() })
}

fn fails(may_land: bool) -> Ended {
    Err(NotDone { why: "no".into(), may_land })
}

fn holding(n: u32, until: u32) -> ServerFacts {
    ServerFacts {
        executed: samples::set(&format!("{}:1-{until}", id(1))),
        ..samples::facts(Flavor::MySql, n)
    }
}

/// Server 3 goes below that one.
fn moving(to: u32, back: bool) -> Box<dyn Sequence> {
    let deed = Deed::Follow { channel: String::new(), from: None, to: id(to) };
    job::of(&state(), &Job { server: id(3), deed }, back, 1_000).unwrap()
}

#[test]
fn a_server_is_pointed_only_at_a_source_that_holds_all_it_had_when_it_stopped() {
    for (most, expected) in [(11, &[][..]), (13, &["3 stop_receiver"]), (14, &["3 stop_receiver", "3 point"])]
    {
        let mut has = 9;
        let mut told = played(&mut *moving(2, false), |n, action| match (n, action) {
            (2, _) => {
                has = most.min(has + 1);
                says(holding(2, has))
            }
            (_, Action::ReadFacts) => says(holding(3, 12)),
            _ => {
                let mut stopped = holding(3, 14);
                stopped.executed.merge(&samples::set(&format!("{}:1-2", id(3))));
                stopped.channels[0].receiver = Receiver::Stopped;
                says(stopped)
            }
        });
        if most < 14 {
            assert!(told.pop().unwrap().contains("db2:3306 still lacks 1 transactions"));
        }
        assert_eq!(told, expected);
    }
}

#[test]
fn who_is_there_needs_nothing_and_who_goes_back_to_a_dead_source_receives_again() {
    assert_eq!(played(&mut *moving(1, false), |n, _| says(holding(n, 5))), [""; 0]);
    let dead = |n, _: &Action| if n == 3 { says(holding(3, 5)) } else { fails(false) };
    assert_eq!(played(&mut *moving(1, true), dead), ["3 start_receiver"]);
    assert_eq!(played(&mut *moving(2, true), dead), ["failed: no"], "it was pointed elsewhere");
}

#[test]
fn a_broken_source_is_not_waited_for_and_who_never_left_receives_again_at_once() {
    let answer = |n, _: &Action| {
        let mut said = holding(n, n);
        for channel in &mut said.channels {
            match n {
                2 => (channel.applier_running, channel.applier_error) = (false, Some((1062, "twice".into()))),
                _ => channel.receiver = Receiver::Stopped,
            }
        }
        says(said)
    };
    assert_eq!(
        played(&mut *moving(2, false), answer),
        ["failed: db2:3306 does not catch up: its applier stopped with error 1062"]
    );
    let alone =
        |n, action: &Action| if n == 3 { answer(n, action) } else { panic!("its source is waited for") };
    assert_eq!(played(&mut *moving(1, true), alone), ["3 start_receiver"]);
}

/// 2 follows 1, 3 and 4 follow 2, by position; 3 has applied up to 500, each guide says 700 and has written up to 900.
fn by_position(n: u32, action: &Action) -> Ended {
    let source = if n > 2 { 2 } else { 1 };
    let at = |of: u32, position| (format!("of{of}.1"), position);
    let mut said = samples::facts(Flavor::MySql, n);
    for channel in &mut said.channels {
        *channel = samples::channel(Flavor::MySql, source);
        (channel.by_gtid, channel.executed_position) = (false, at(source, 500));
    }
    let mut report = says(said)?;
    match action {
        Action::Tend(Chore::Stand { .. }) => {
            report.stand = Some(Stand { applied: at(source, 700), written: at(n, 900) })
        }
        Action::Tend(Chore::FindPlace { .. }) => {
            report.place = Some(Place { mark: "m".into(), behind: 1, file: at(n, 0).0, position: 333 });
        }
        _ => {}
    }
    Ok(report)
}

#[test]
fn one_step_away_the_place_is_known_by_coordinates() {
    for (to, guide, meet, from) in [(1, 2, "of2.1:900", "of1.1:700"), (4, 4, "of2.1:700", "of4.1:900")] {
        let expected = [
            "3 stop replication".to_owned(),
            format!("{guide} say where its applier stands"),
            format!("3 apply up to {meet}, and stop"),
            format!("3 replicate from db{to}:3306, from {from} on"),
        ];
        assert_eq!(played(&mut *moving(to, false), by_position), expected);
    }
}

#[test]
fn a_guide_by_gtid_is_none() {
    let told = played(&mut *moving(1, false), |n, action| match n {
        2 => says(holding(2, 5)),
        _ => by_position(n, action),
    });
    assert_eq!(told.last().unwrap(), "3 replicate from db1:3306, from of1.1:333 on");
}

#[test]
fn nobody_is_pointed_by_a_guide_that_was_moved_or_is_behind_and_whatever_fails_the_server_goes_on() {
    type Spoil = fn(&Action, StepReport) -> Ended;
    let spoilers: [Spoil; 3] = [
        |_, mut report| {
            if report.stand.is_some() {
                report.facts = by_position(2, &Action::ReadFacts)?.facts;
            }
            Ok(report)
        },
        |_, mut report| {
            report.stand.iter_mut().for_each(|stand| stand.applied.1 = 499);
            Ok(report)
        },
        |action, report| {
            if matches!(action, Action::Tend(Chore::GoOn { .. })) { fails(true) } else { Ok(report) }
        },
    ];
    for spoil in spoilers {
        let mut told = played(&mut *moving(4, false), |n, action| spoil(action, by_position(n, action)?));
        assert!(told.pop().unwrap().starts_with("failed"), "{told:?}");
        assert!(told.iter().all(|turn| !turn.contains("replicate from")), "{told:?}");
        assert_eq!(told[told.len() - 2..], ["3 stop replication", "3 start replication"]);
    }
}

#[test]
fn a_returned_server_is_pointed_only_when_the_primary_holds_all_that_it_has() {
    let rejoined = |returned: ServerFacts, points: bool| {
        let mut rejoin = Rejoin::new(samples::order(3), samples::member(Flavor::MySql, 1).target());
        let told = played(&mut rejoin, |n, action| match (n, action) {
            (1, _) => says(holding(1, 9)),
            (_, Action::Point { .. }) if !points => fails(true),
            _ => says(returned.clone()),
        });
        told[1..].join(", ")
    };
    assert_eq!(rejoined(holding(3, 9), true), "Rejoining, 3 point, Rejoined");
    assert_eq!(rejoined(holding(3, 9), false), "Rejoining, 3 point, Waiting, failed: no");
    assert_eq!(rejoined(holding(3, 10), true), "Quarantined");
    let elsewhere = ServerFacts { channels: vec![samples::channel(Flavor::MySql, 2)], ..holding(3, 9) };
    assert!(rejoined(elsewhere, true).starts_with("3 stop_receiver, Rejoining"));
    let open = ServerFacts { read_only: false, super_read_only: Some(false), ..holding(3, 9) };
    assert!(rejoined(open, true).starts_with("failed: it is writable again"));
}

#[test]
fn a_witness_whose_restart_may_still_land_is_not_settled() {
    let (cluster, target) =
        (samples::cluster(Flavor::MySql, 1).id, samples::member(Flavor::MySql, 2).target());
    let call = Witness {
        id: 5,
        target,
        channel: String::new(),
        owner: (1, 1),
        at_ms: 0,
        settled: false,
        answered: false,
    };
    for (end, then) in [
        (says(holding(2, 1)), "settle_witness"),
        (fails(false), "settle_witness"),
        (fails(true), "failed: no"),
    ] {
        let told = played(&mut witness::restart(cluster.clone(), call.clone()), |_, _| end.clone());
        assert_eq!(told, ["2 restart_receiver", then]);
    }
    let told = played(&mut witness::settle(cluster, call), |n, _| says(holding(n, 1)));
    assert_eq!(told, ["2 kill_predecessors", "2 start_receiver", "settle_witness"]);
}

#[test]
fn a_broken_replica_of_mariadb_keeps_its_receiver() {
    let received = GtidSet::parse(Flavor::MariaDb, "0-1-9").unwrap();
    let mut broken = samples::facts(Flavor::MariaDb, 3);
    let channel = &mut broken.channels[0];
    (channel.received, channel.applier_running, channel.applier_error) =
        (received.clone(), false, Some((1062, "twice".into())));
    let told = played(&mut *moving(2, false), |n, action| match (n, action) {
        (3, Action::ReadFacts) => says(broken.clone()),
        (3, _) => fails(true),
        _ => says(ServerFacts { executed: received.clone(), ..samples::facts(Flavor::MariaDb, n) }),
    });
    assert!(told[0].starts_with("failed: its applier is broken"), "{told:?}");
}

#[test]
fn what_a_former_primary_wrote_while_it_was_left_behind_is_no_harmless_flush() {
    for (channels, end) in [(vec![samples::channel(Flavor::MySql, 1)], "Rejoined"), (vec![], "Quarantined")] {
        let returned =
            ServerFacts { channels, executed: samples::set(&format!("{}:1", id(3))), ..holding(3, 1) };
        let order = StandingOrder { cause: Cause::LeftBehind, ..samples::order(3) };
        let mut rejoin = Rejoin::new(order, samples::member(Flavor::MySql, 1).target());
        let told = played(&mut rejoin, |n, _| says(if n == 1 { holding(1, 9) } else { returned.clone() }));
        assert_eq!(told.last().unwrap(), end);
    }
}
