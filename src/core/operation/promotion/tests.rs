//! Barriers and resumption, driven event by event against a small world that answers every effect.

mod catch_up;
mod drain;
mod dry_run;
mod fences;
mod forced;
mod opening;
mod stalled;
mod too_few_ackers;
mod witness;
mod world;

use self::world::*;
use super::*;
use crate::core::plan::marks::Remembered;

#[test]
fn a_failover_passes_its_barriers_in_order() {
    let mut world = World::new(Kind::Failover, None);
    assert!(world.run(false));
    let order = [
        world.last("stop_receiver"),
        world.position("decide_promotion"),
        world.position("drain"),
        world.position("record_intent").max(world.position("detach")),
        world.position("make_writable"),
        world.position("verify_write"),
        world.position("publish"),
        world.position("point"),
        world.position("finish_recovery"),
    ];
    assert!(order.is_sorted(), "{:?}", world.trace);
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert_eq!(world.state.clusters[&ClusterId("c".into())].primary, Some(id(2)));
    assert_eq!(world.state.blocks.len(), 1);
    assert_eq!(world.state.orders.len(), 1);
}

#[test]
fn semi_sync_ackers_follow_the_candidate_before_it_is_writable() {
    let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    assert!(world.run(false));
    assert!(world.position("point") < world.position("make_writable"), "{:?}", world.trace);
    assert!(world.position("enable_semi_sync_source") < world.position("make_writable"));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    // On record from the publication on: what held before was the old primary's.
    let durability = world.state.clusters[&ClusterId("c".into())].durability.clone();
    assert_eq!(durability, Durability::SemiSync { acks: 1, ackers: vec![id(3), id(4)] });
}

#[test]
fn the_one_that_received_most_is_promoted() {
    let mut world = World::new(Kind::Failover, None);
    world.facts.insert(id(4), facts(4, &format!("{OLD}:1-8"), &format!("{OLD}:1-12")));
    assert!(world.run(false));
    let decision = world.recovery().decision.clone().unwrap();
    assert_eq!(decision.candidate.server, id(4));
    assert!(decision.lost.is_empty());
}

#[test]
fn a_server_with_several_sources_is_never_promoted() {
    let mut world = World::new(Kind::Failover, None);
    let most = facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-20"));
    let mut channels = most.channels.clone();
    channels.insert(
        0,
        Channel { name: "other".into(), source: Address::new("elsewhere", 3306), ..channels[0].clone() },
    );
    world.facts.insert(id(2), ServerFacts { channels, ..most });
    assert!(world.run(false));
    let primary = world.state.clusters[&ClusterId("c".into())].primary.clone();
    assert!(primary.is_some() && primary != Some(id(2)), "{primary:?}");
    let decision = world.recovery().decision.as_ref().unwrap();
    let passed = decision.considered.iter().find(|c| c.server == id(2)).unwrap();
    assert!(!passed.chosen && passed.why.contains("2 sources"), "{}", passed.why);
}

/// What a voter tells while the receivers are being stopped.
fn told_meanwhile(world: &mut World, server: u32, held: &str) {
    world.told =
        Some(Marks::from([(id(server), Remembered { held: set(held), caught_up: BTreeSet::from([1]) })]));
}

#[test]
fn what_another_node_saw_a_server_hold_counts_though_the_leader_restarted() {
    let mut world = World::new(Kind::Failover, None);
    world.known.marks.clear();
    told_meanwhile(&mut world, 2, &format!("{OLD}:1-12"));
    assert!(world.run(false));
    let decision = world.recovery().decision.as_ref().unwrap();
    let passed = decision.considered.iter().find(|c| c.server == id(2)).unwrap();
    assert!(!passed.chosen && passed.why.contains(":11-12 before"), "{}", passed.why);
}

#[test]
fn an_acker_that_lost_what_it_held_is_unknown() {
    let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3)])));
    told_meanwhile(&mut world, 2, &format!("{OLD}:1-12"));
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.recovery().reason.contains("before and does not now"), "{}", world.recovery().reason);
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
}

#[test]
fn what_nobody_received_is_recorded_as_lost() {
    let mut world = World::new(Kind::Failover, None);
    world.known.old_primary = Some(set(&format!("{OLD}:1-13")));
    assert!(world.run(false));
    assert_eq!(world.recovery().decision.clone().unwrap().lost, set(&format!("{OLD}:11-13")));
}

#[test]
fn enough_unreached_ackers_stop_a_semi_sync_failover_and_undo_it() {
    let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3)])));
    let unknown = StepEnd::Unknown { why: "time-out".into() };
    world.ends.insert(("stop_receiver", id(3)), unknown);
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.recovery().reason.contains("not reached"), "{}", world.recovery().reason);
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
    assert!(world.trace.contains(&"start_receiver db2".to_owned()));
    assert!(world.trace.contains(&"start_receiver db3".to_owned()), "an unknown end is undone too");
    assert!(world.state.blocks.is_empty(), "a recovery that did not complete leaves no block");
}

#[test]
fn a_primary_that_could_be_fenced_is_alive_and_is_opened_again() {
    let mut world = World::new(Kind::Failover, None);
    world.fence = StepEnd::Done(StepReport::default());
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.trace.contains(&"unfence db1".to_owned()));
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
}

/// Else it would be called rejoined when it reaches a primary that was replaced meanwhile, and received there what nobody
/// else holds (simulation, seed 408969).
#[test]
fn whoever_is_being_pointed_at_the_replaced_primary_is_compared_anew() {
    let mut world = World::new(Kind::Failover, None);
    let order = StandingOrder {
        id: 7,
        cluster: ClusterId("c".into()),
        target: member(4).target(),
        epoch: 1,
        recovery: 6,
        semi_sync: false,
        stage: OrderStage::Rejoining,
        since_ms: 0,
        cause: Default::default(),
    };
    world.state.orders.insert(7, order);
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert_eq!(world.state.orders[&7].stage, OrderStage::Fenced);
    let outcome = world.commit(Change::AdvanceOrder { order: 7, stage: OrderStage::Rejoined });
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// Found by the simulation (seed 3000084): its machine was started anew after its receiver had been stopped, and it
/// acknowledged what the old primary, back as well, committed from then on.
#[test]
fn an_acker_that_received_more_after_it_was_seen_stopped_ends_the_failover() {
    let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("point", id(4)), StepEnd::Refused { why: "nothing listens there".into() });
    let held = |to: u32| {
        StepEnd::Done(StepReport {
            facts: Some(Box::new(facts(3, &format!("{OLD}:1-{to}"), ""))),
            ..StepReport::default()
        })
    };
    world.ends.insert(("point", id(3)), held(12));
    let effects = world.feed(Event::Begin { resumed: false });
    world.settle(effects);
    world.ends.clear();
    world.wait(2_000);
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Cancelled), "{:?}", world.trace);
    assert!(recovery.reason.contains(&format!("db3:3306 received {OLD}:11-12 after")), "{}", recovery.reason);
    let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("point", id(3)), held(10));
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
}

/// Its machine lost power behind the point of no return.
#[test]
fn a_candidate_that_lost_what_it_must_hold_is_not_published() {
    let mut world = World::new(Kind::Failover, None);
    let mut shorter = facts(2, &format!("{OLD}:1-9"), "");
    (shorter.read_only, shorter.super_read_only) = (false, Some(false));
    let report = StepReport { facts: Some(Box::new(shorter)), ..StepReport::default() };
    world.ends.insert(("verify_write", id(2)), StepEnd::Done(report));
    assert!(world.run(false));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Failed));
    assert!(
        recovery.reason.contains("has lost 00000000-0000-0000-0000-000000000001:10 since"),
        "{}",
        recovery.reason
    );
    assert!(!world.trace.contains(&"publish".to_owned()), "{:?}", world.trace);
}

#[test]
fn a_write_that_cannot_be_proven_is_never_a_success() {
    let mut world = World::new(Kind::Failover, None);
    world.ends.insert(("verify_write", id(2)), StepEnd::Refused { why: "read only".into() });
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Failed));
    assert!(world.trace.iter().all(|t| t != "publish"));
}

/// Found by the simulation: the statement landed later, another server was promoted meanwhile, and both took writes.
#[test]
fn a_candidate_that_may_take_writes_is_fenced_before_another_is_promoted() {
    for action in ["make_writable", "verify_write"] {
        let mut world = World::new(Kind::Failover, None);
        world.ends.insert((action, id(2)), StepEnd::Unknown { why: "no answer within 2000 ms".into() });
        assert!(world.run(false));
        let recovery = world.recovery().clone();
        assert_eq!(recovery.ending, Some(Ending::Failed));
        assert!(recovery.reason.contains("db2:3306 may take writes"), "{}", recovery.reason);
        let cluster = &world.state.clusters[&recovery.cluster];
        assert_eq!(cluster.primary, Some(id(1)), "nothing was published");
        assert_eq!(cluster.members[&id(2)].state, MemberState::Replaced, "no candidate of the next one");
        let ordered: Vec<_> = world.state.orders.values().map(|o| (&o.target.server, &o.stage)).collect();
        assert_eq!(ordered, [(&id(2), &OrderStage::Waiting)]);
    }
}

#[test]
fn a_candidate_that_was_never_told_to_take_writes_stays_a_candidate() {
    let mut world = World::new(Kind::Failover, None);
    world.ends.insert(("detach", id(2)), StepEnd::Refused { why: "still applying".into() });
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Failed));
    let cluster = &world.state.clusters[&world.recovery().cluster];
    assert_eq!(cluster.members[&id(2)].state, MemberState::Normal);
    assert!(world.state.orders.is_empty());
}

#[test]
fn a_switchover_fences_before_it_decides_and_keeps_the_old_primary_as_a_replica() {
    let mut world = World::new(Kind::Switchover, None);
    assert!(world.run(false));
    assert!(world.position("make_read_only") < world.position("decide_promotion"), "{:?}", world.trace);
    assert!(world.trace.contains(&"point db1".to_owned()));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert!(world.state.blocks.is_empty());
    assert!(world.state.orders.is_empty());
}

#[test]
fn a_switchover_that_cannot_fence_is_undone() {
    let mut world = World::new(Kind::Switchover, None);
    world.ends.insert(("make_read_only", id(1)), StepEnd::Refused { why: "lock wait timeout".into() });
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(!world.trace.contains(&"unfence db1".to_owned()), "refused: nothing was changed");
}

/// P4: whatever the step before which the leader died, the next one ends it: forward past the point of no return or
/// with a decision, and exactly once.
#[test]
fn a_successor_ends_it_wherever_the_leader_died() {
    let points = [
        "stop_receiver",
        "decide_promotion",
        "drain",
        "record_intent",
        "detach",
        "make_writable",
        "verify_write",
        "publish",
        "point",
        "finish_recovery",
    ];
    for point in points {
        let mut world = World::new(Kind::Failover, None);
        world.dies_before = Some(point);
        assert!(!world.run(false), "{point} was never reached");
        world.dies_before = None;
        (world.node, world.term) = (2, 2);
        let id = world.recovery().id;
        assert!(matches!(
            world.commit(Change::TakeOver { recovery: id, evidence: vec![] }),
            Outcome::Done { .. }
        ));
        world.machine = Machine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        world.trace.push("--- successor".into());
        assert!(world.run(true), "{point}");
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{point}: {:?}", world.trace);
        let cleared = world.trace.iter().skip_while(|t| *t != "--- successor").nth(1).unwrap();
        assert!(cleared.starts_with("kill_predecessors"), "{point}: {cleared}");
        let ends =
            world.state.audit.iter().filter(|a| a.kind == crate::core::replicated::EventKind::RecoveryEnded);
        assert_eq!(ends.count(), 1, "{point}");
        assert!(world.state.clusters[&ClusterId("c".into())].slot.is_none());
    }
}

#[test]
fn a_stale_leaders_commands_change_nothing() {
    let mut world = World::new(Kind::Failover, None);
    world.dies_before = Some("drain");
    assert!(!world.run(false));
    let id = world.recovery().id;
    (world.node, world.term) = (2, 2);
    world.commit(Change::TakeOver { recovery: id, evidence: vec![] });
    (world.node, world.term) = (1, 1);
    assert!(matches!(world.commit(Change::RecordIntent { recovery: id }), Outcome::Refused(_)));
    assert_eq!(world.recovery().phase, Phase::Decided);
}

#[test]
fn a_cancelled_one_is_undone_before_the_point_of_no_return_only() {
    let mut world = World::new(Kind::Failover, None);
    world.dies_before = Some("make_writable");
    assert!(!world.run(false));
    assert!(world.feed(Event::Cancel { why: "operator".into() }).is_empty());
    let mut early = World::new(Kind::Failover, None);
    early.dies_before = Some("drain");
    assert!(!early.run(false));
    let effects = early.feed(Event::Cancel { why: "operator".into() });
    assert!(effects.iter().any(|e| matches!(e, Effect::Propose(Change::BeginUndo { .. }))));
    assert!(
        effects
            .iter()
            .any(|e| matches!(e, Effect::Run { step, .. } if step.action.name() == "start_receiver"))
    );
}

/// MySQL takes 2.0 s and more to stop a receiver that tries to connect to a silent host: longer than the deadline of
/// revocation. Where nobody else is left that is waited for; where somebody is, it is not.
#[test]
fn slow_stops_are_waited_for_where_nobody_could_be_promoted_without_them() {
    for slow in [vec![2, 3, 4], vec![4]] {
        let mut world = World::new(Kind::Failover, None);
        let effects = world.feed(Event::Begin { resumed: false });
        let is_slow = |effect: &Effect| match effect {
            Effect::Run { step, .. } => slow.iter().any(|n| step.target.server == id(*n)),
            _ => false,
        };
        let (held, rest): (Vec<Effect>, Vec<Effect>) = effects.into_iter().partition(is_slow);
        assert_eq!(held.len(), slow.len());
        let mut ends: Vec<u64> = held
            .iter()
            .filter_map(
                |effect| if let Effect::Run { deadline_ms, .. } = effect { Some(*deadline_ms) } else { None },
            )
            .collect();
        assert!(ends.drain(..).all(|deadline_ms| deadline_ms > 2_300));
        world.settle(rest);
        world.wait(1_450);
        assert!(
            !world.trace.contains(&"decide_promotion".to_owned()),
            "before the deadline all are waited for"
        );
        world.wait(600);
        assert_eq!(world.trace.contains(&"decide_promotion".to_owned()), slow.len() < 3, "{slow:?}");
        world.settle(held);
        world.wait(1_000);
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{slow:?}: {:?}", world.trace);
    }
}

/// All three receivers were connecting, and their stops end one after the other. The first holds least, and is not promoted for
/// having been first; the last never ends, and is not waited for.
#[test]
fn of_slow_stops_the_first_to_end_is_not_preferred() {
    let mut world = World::new(Kind::Failover, None);
    let effects = world.feed(Event::Begin { resumed: false });
    let of = |n: u32| move |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.target.server == id(n));
    let (first, rest): (Vec<Effect>, Vec<Effect>) = effects.into_iter().partition(of(2));
    let (second, rest): (Vec<Effect>, Vec<Effect>) = rest.into_iter().partition(of(3));
    let (_never, rest): (Vec<Effect>, Vec<Effect>) = rest.into_iter().partition(of(4));
    world.facts.insert(id(2), facts(2, &format!("{OLD}:1-8"), &format!("{OLD}:1-8")));
    world.settle(rest);
    world.wait(2_000);
    world.settle(first);
    world.wait(400);
    assert!(!world.trace.contains(&"decide_promotion".to_owned()), "{:?}", world.trace);
    world.settle(second);
    world.wait(2_500);
    let chosen = world.recovery().decision.as_ref().map(|decision| decision.candidate.server.clone());
    assert_eq!(chosen, Some(id(3)), "{:?}", world.trace);
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{:?}", world.trace);
}

/// MariaDB tells of what was received as a place only: what an acker applies of it while it is pointed shows then for the first
/// time.
#[test]
fn what_an_acker_had_passed_was_not_received_since() {
    let maria = |text: &str| crate::model::gtid::GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let read = |executed: &str, received: &str| {
        let channel = Channel { received: maria(received), ..samples::channel(Flavor::MariaDb, 1) };
        ServerFacts {
            executed: maria(executed),
            channels: vec![channel],
            ..samples::facts(Flavor::MariaDb, 3)
        }
    };
    let (candidate, acker) = (samples::member(Flavor::MariaDb, 2), samples::member(Flavor::MariaDb, 3));
    let decision = Decision {
        candidate: candidate.target(),
        channel: String::new(),
        must_hold: maria("0-4-113,0-1-121"),
        lost: maria(""),
        semi_sync_acks: Some(1),
        unprotected: None,
        ackers: vec![],
        siblings: vec![],
        considered: vec![],
        special: Default::default(),
    };
    let recovery = Recovery { decision: Some(decision), ..samples::recovery(Flavor::MariaDb) };
    let mut machine = Machine::new(recovery, Policy::default(), 0);
    let since = |machine: &Machine, now: &ServerFacts| machine.received_since(&acker.target(), now);
    machine.sets.facts.insert(acker.server.clone(), read("0-4-113", "0-1-121"));
    assert_eq!(since(&machine, &read("0-4-114,0-1-121", "0-1-121")), None);
    assert_eq!(since(&machine, &read("0-4-114", "0-1-122")), Some(maria("0-1-122")));
}

/// Found by a review: the node that had decided died, and an acker was started anew before its successor read it: what it
/// acknowledged meanwhile was part of that reading.
#[test]
fn a_successor_goes_by_no_decision_that_an_acker_has_outrun() {
    for (executed, goes_on) in [("1-10", true), ("1-12", false)] {
        let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3)])));
        world.dies_before = Some("drain");
        assert!(!world.run(false));
        (world.node, world.term, world.dies_before) = (2, 2, None);
        let recovery = world.recovery().id;
        world.commit(Change::TakeOver { recovery, evidence: vec![] });
        for n in [1, 3] {
            world.facts.insert(id(n), facts(n, &format!("{OLD}:{executed}"), ""));
        }
        world.machine = Machine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        assert!(world.run(true));
        let recovery = world.recovery();
        let ending = if goes_on { Ending::Succeeded } else { Ending::Cancelled };
        assert_eq!(recovery.ending, Some(ending), "{}", recovery.reason);
        assert_eq!(recovery.reason.contains("db3:3306 received"), !goes_on, "{}", recovery.reason);
    }
}

/// Found by the simulation (seed 6066591): one acker followed at once, and the other, which had been started anew during a drain of
/// four seconds and had acknowledged what its old source wrote, was heard too late.
#[test]
fn behind_a_long_drain_all_ackers_are_heard() {
    for is_long in [false, true] {
        let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3), id(4)])));
        if is_long {
            world.ends.insert(("drain", id(2)), StepEnd::Refused { why: "not yet".into() });
        }
        let is_acker = |effect: &Effect| match effect {
            Effect::Run { step, .. } => step.action.name() == "point" && step.target.server == id(4),
            _ => false,
        };
        let began_ms = world.now_ms;
        let mut queue = VecDeque::from(world.feed(Event::Begin { resumed: false }));
        while world.now_ms < began_ms + 4_500 {
            while let Some(effect) = queue.pop_front() {
                if !is_acker(&effect) {
                    queue.extend(world.answer(effect));
                }
            }
            world.now_ms += 50;
            if world.now_ms >= began_ms + 3_000 {
                world.ends.clear();
            }
            queue.extend(world.feed(Event::Tick));
            let points = world.trace.iter().filter(|step| *step == "point db3").count();
            if points > 0 && world.machine.stage() == Stage::Ackers {
                break;
            }
        }
        let is_published = |world: &World| world.trace.contains(&"publish".to_owned());
        assert_eq!(is_published(&world), !is_long, "{:?}", world.trace);
        world.settle(queue.into());
        world.wait(1_100);
        assert!(is_published(&world), "it is not waited for without end: {:?}", world.trace);
    }
}

/// Found by the simulation (seed 23030847): the acker that was not heard had been started anew, and acknowledged what the old primary
/// wrote, which the nodes saw answer again.
#[test]
fn while_the_old_primary_is_back_no_acker_goes_unheard() {
    use crate::core::{
        analysis::{Finding, Verdict},
        samples,
    };
    let say = |world: &mut World, healthy: u64| {
        let said = (1..=3).map(|node| match samples::dead(node).verdict {
            dead if node <= healthy => (node, Verdict { finding: Finding::Healthy, ..dead }),
            dead => (node, dead),
        });
        world.state.verdicts.insert(ClusterId("c".into()), said.collect());
    };
    let hangs = |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.action.name() == "point" && step.target.server == id(4));
    let is_past_return = |world: &World| world.trace.contains(&"record_intent".to_owned());
    for healthy in 0..=3 {
        let mut world = World::new(Kind::Failover, Some((1, vec![id(2), id(3), id(4)])));
        say(&mut world, healthy);
        let mut queue = VecDeque::from(world.feed(Event::Begin { resumed: false }));
        for _ in 0..100 {
            while let Some(effect) = queue.pop_front() {
                if !hangs(&effect) {
                    queue.extend(world.answer(effect));
                }
            }
            world.now_ms += 50;
            queue.extend(world.feed(Event::Tick));
        }
        assert_eq!(is_past_return(&world), healthy < 2, "{healthy}: {:?}", world.trace);
        say(&mut world, 0);
        world.wait(100);
        assert!(is_past_return(&world), "it is gone again: {:?}", world.trace);
    }
}

#[test]
fn a_successor_promotes_whom_its_predecessor_had_decided_on() {
    let mut world = World::new(Kind::Failover, None);
    world.dies_before = Some("drain");
    assert!(!world.run(false));
    assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(2));
    (world.node, world.term, world.dies_before) = (2, 2, None);
    let recovery = world.recovery().id;
    world.commit(Change::TakeOver { recovery, evidence: vec![] });
    // Policy would have it otherwise by now.
    let rule = crate::model::policy::PromotionRule::Prefer;
    let rule = crate::core::replicated::state::Rule { rule, by: "t".into(), until_ms: None };
    world.state.rules.insert(id(3), rule);
    world.machine = Machine::new(world.recovery().clone(), Policy::default(), world.now_ms);
    assert!(world.run(true));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Succeeded), "{}", recovery.reason);
    assert_eq!(recovery.decision.as_ref().unwrap().candidate.server, id(2));
}
