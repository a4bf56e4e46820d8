//! Tests of the order of stages and of takeovers. They drive the machine event by event against a fake
//! cluster.

mod canary;
mod catch_up;
mod direct;
mod drain;
mod dry_run;
mod fence_wait;
mod fences;
mod forced;
mod leftovers;
mod make_writable;
mod readiness;
mod repeat;
mod setbacks;
mod stalled;
mod too_few_ackers;
mod world;

use self::world::*;
use super::*;
use crate::{
    plan::watermarks::Watermark,
    replicated::recovery::{Ending, Phase},
};

#[test]
fn failover_runs_its_stages_in_order() {
    let mut world = World::new(RecoveryKind::Failover, None);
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
    assert_eq!(world.state.cooldowns.len(), 1);
    assert_eq!(world.state.rejoin_tasks.len(), 1);
}

#[test]
fn ackers_connect_to_the_candidate_before_it_is_writable() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
    assert!(world.run(false));
    assert!(world.position("point") < world.position("make_writable"), "{:?}", world.trace);
    assert!(world.position("enable_semi_sync_source") < world.position("make_writable"));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    // Publishing the new primary replaces the durability record, which described the old one.
    let durability = world.state.clusters[&ClusterId("c".into())].durability.clone();
    assert_eq!(durability, Durability::SemiSync { acks: 1, ackers: vec![id(3), id(4)] });
}

#[test]
fn replica_that_received_most_is_promoted() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.facts.insert(id(4), facts(4, &format!("{OLD}:1-8"), &format!("{OLD}:1-12")));
    assert!(world.run(false));
    let decision = world.recovery().decision.clone().unwrap();
    assert_eq!(decision.candidate.server, id(4));
    assert!(decision.lost.is_empty());
}

#[test]
fn a_server_with_several_sources_is_never_promoted() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let most_advanced = facts(2, &format!("{OLD}:1-10"), &format!("{OLD}:1-20"));
    let mut channels = most_advanced.channels.clone();
    channels.insert(
        0,
        Channel { name: "other".into(), source: Address::new("elsewhere", 3306), ..channels[0].clone() },
    );
    world.facts.insert(id(2), ServerFacts { channels, ..most_advanced });
    assert!(world.run(false));
    let primary = world.state.clusters[&ClusterId("c".into())].primary.clone();
    assert!(primary.is_some() && primary != Some(id(2)), "{primary:?}");
    let decision = world.recovery().decision.as_ref().unwrap();
    let rejected = decision.considered.iter().find(|c| c.server == id(2)).unwrap();
    assert!(!rejected.chosen && rejected.why.contains("2 sources"), "{}", rejected.why);
}

/// Makes another voter report a GTID watermark while the receivers are being stopped.
fn report_watermark(world: &mut World, server: u32, held: &str) {
    world.late_watermarks =
        Some(Watermarks::from([(id(server), Watermark::new(set(held), BTreeSet::from([1])))]));
}

#[test]
fn another_nodes_watermark_counts_after_a_leader_restart() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.known.marks.clear();
    report_watermark(&mut world, 2, &format!("{OLD}:1-12"));
    assert!(world.run(false));
    let decision = world.recovery().decision.as_ref().unwrap();
    let passed = decision.considered.iter().find(|c| c.server == id(2)).unwrap();
    assert!(!passed.chosen && passed.why.contains(&format!("had before ({OLD}:11-12)")), "{}", passed.why);
}

#[test]
fn acker_below_its_watermark_cancels_the_failover() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    report_watermark(&mut world, 2, &format!("{OLD}:1-12"));
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(
        world.recovery().reason.contains("lost transactions that it had before"),
        "{}",
        world.recovery().reason
    );
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
}

#[test]
fn transactions_that_no_replica_received_are_recorded_as_lost() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.known.old_primary = Some(set(&format!("{OLD}:1-13")));
    assert!(world.run(false));
    assert_eq!(world.recovery().decision.clone().unwrap().lost, set(&format!("{OLD}:11-13")));
}

#[test]
fn semi_sync_failover_is_rolled_back_if_too_many_ackers_are_unreachable() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    let unknown = StepEnd::Unknown { why: "time-out".into() };
    world.ends.insert(("stop_receiver", id(3)), unknown);
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.recovery().reason.contains("db3:3306: unreachable"), "{}", world.recovery().reason);
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
    assert!(world.trace.contains(&"start_receiver db2".to_owned()));
    assert!(
        world.trace.contains(&"start_receiver db3".to_owned()),
        "a step with an unknown result is rolled back too"
    );
    assert!(world.state.cooldowns.is_empty(), "an incomplete recovery must not start a cooldown");
}

#[test]
fn successful_fence_cancels_the_failover_and_is_undone() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.fence = StepEnd::Done(StepReport::default());
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(world.trace.contains(&"unfence db1".to_owned()));
    assert!(world.trace.iter().all(|t| !t.starts_with("make_writable")));
}

/// Otherwise the server would count as rejoined once it connected to the replaced primary, where it could
/// receive transactions that no other server has (simulation seed 408969).
#[test]
fn server_rejoining_the_replaced_primary_is_compared_again() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let order = RejoinTask {
        id: 7,
        cluster: ClusterId("c".into()),
        target: member(4).target(),
        epoch: 1,
        recovery: 6,
        semi_sync: false,
        stage: RejoinTaskStage::Rejoining,
        since_ms: 0,
        cause: Default::default(),
    };
    world.state.rejoin_tasks.insert(7, order);
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert_eq!(world.state.rejoin_tasks[&7].stage, RejoinTaskStage::Fenced);
    let outcome = world.commit(Change::AdvanceRejoinTask { task: 7, stage: RejoinTaskStage::Rejoined });
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}

/// The acker's host restarts after its receiver was stopped. It then acknowledges new commits of the old
/// primary, which has also come back (simulation seed 3000084).
#[test]
fn acker_that_receives_more_after_its_stop_cancels_the_failover() {
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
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
    let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
    world.ends.insert(("point", id(3)), held(10));
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
}

/// The candidate's host loses power after the point of no return.
#[test]
fn candidate_that_lost_required_transactions_is_not_published() {
    let mut world = World::new(RecoveryKind::Failover, None);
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

/// Otherwise the statement could run late, after another server was promoted, and both would accept writes.
#[test]
fn possibly_writable_candidate_is_fenced_before_another_is_promoted() {
    for action in ["make_writable", "verify_write"] {
        let mut world = World::new(RecoveryKind::Failover, None);
        for action in [action, "make_read_only"] {
            world.ends.insert((action, id(2)), StepEnd::Unknown { why: "no answer within 2000 ms".into() });
        }
        assert!(world.run(false));
        let recovery = world.recovery().clone();
        assert_eq!(recovery.ending, Some(Ending::Failed));
        assert!(recovery.reason.contains("db2:3306 may be writable"), "{}", recovery.reason);
        let cluster = &world.state.clusters[&recovery.cluster];
        assert_eq!(cluster.primary, Some(id(1)), "nothing was published");
        assert_eq!(
            cluster.members[&id(2)].state,
            MemberState::Replaced,
            "it must not be a candidate in the next recovery"
        );
        let ordered: Vec<_> =
            world.state.rejoin_tasks.values().map(|o| (&o.target.server, &o.stage)).collect();
        assert_eq!(ordered, [(&id(2), &RejoinTaskStage::Waiting)]);
    }
}

#[test]
fn candidate_that_was_never_made_writable_stays_eligible() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.ends.insert(("detach", id(2)), StepEnd::Refused { why: "still applying".into() });
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    let cluster = &world.state.clusters[&world.recovery().cluster];
    assert_eq!(cluster.members[&id(2)].state, MemberState::Normal);
    assert!(world.state.rejoin_task_of(&id(2)).is_none());
}

#[test]
fn a_switchover_fences_before_it_decides_and_keeps_the_old_primary_as_a_replica() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    assert!(world.run(false));
    assert!(world.position("make_read_only") < world.position("decide_promotion"), "{:?}", world.trace);
    assert!(world.trace.contains(&"point db1".to_owned()));
    assert_eq!(world.recovery().ending, Some(Ending::Succeeded));
    assert!(world.state.cooldowns.is_empty());
    assert!(world.state.rejoin_tasks.is_empty());
}

#[test]
fn a_switchover_that_cannot_fence_is_undone() {
    let mut world = World::new(RecoveryKind::Switchover, None);
    world.ends.insert(("make_read_only", id(1)), StepEnd::Refused { why: "lock wait timeout".into() });
    assert!(world.run(false));
    assert_eq!(world.recovery().ending, Some(Ending::Cancelled));
    assert!(!world.trace.contains(&"unfence db1".to_owned()), "a refused fence changed nothing");
}

/// P4: no matter before which step the leader dies, the next leader finishes the recovery exactly once.
#[test]
fn next_leader_finishes_the_recovery_from_any_step() {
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
        let mut world = World::new(RecoveryKind::Failover, None);
        world.dies_before = Some(point);
        assert!(!world.run(false), "{point} was never reached");
        world.dies_before = None;
        (world.node, world.term) = (2, 2);
        let id = world.recovery().id;
        assert!(matches!(
            world.commit(Change::TakeOver { recovery: id, evidence: vec![] }),
            Outcome::Done { .. }
        ));
        world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        world.trace.push("--- successor".into());
        assert!(world.run(true), "{point}");
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{point}: {:?}", world.trace);
        let cleared = world.trace.iter().skip_while(|t| *t != "--- successor").nth(1).unwrap();
        assert!(cleared.starts_with("kill_predecessors"), "{point}: {cleared}");
        let ends = world.state.audit.iter().filter(|a| a.kind == crate::replicated::EventKind::RecoveryEnded);
        assert_eq!(ends.count(), 1, "{point}");
        assert!(world.state.clusters[&ClusterId("c".into())].active_recovery.is_none());
    }
}

#[test]
fn a_stale_leaders_commands_change_nothing() {
    let mut world = World::new(RecoveryKind::Failover, None);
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
fn cancel_takes_effect_only_before_the_point_of_no_return() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.dies_before = Some("make_writable");
    assert!(!world.run(false));
    assert!(world.feed(Event::Cancel { why: "operator".into() }).is_empty());
    let mut early = World::new(RecoveryKind::Failover, None);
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

/// MySQL needs 2 s or more to stop a receiver that is connecting to an unresponsive host, which exceeds
/// `revoke_deadline_ms`. The failover waits for such a stop only if it has no other candidate.
#[test]
fn slow_stops_are_awaited_only_if_there_is_no_other_candidate() {
    for slow in [vec![2, 3, 4], vec![4]] {
        let mut world = World::new(RecoveryKind::Failover, None);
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
        assert!(ends.drain(..).all(|deadline_ms| deadline_ms > 5_000), "a slow name lookup fits too");
        world.settle(rest);
        world.wait(1_450);
        assert!(
            !world.trace.contains(&"decide_promotion".to_owned()),
            "all stops are awaited until the deadline"
        );
        world.wait(600);
        assert_eq!(world.trace.contains(&"decide_promotion".to_owned()), slow.len() < 3, "{slow:?}");
        world.settle(held);
        world.wait(1_000);
        assert_eq!(world.recovery().ending, Some(Ending::Succeeded), "{slow:?}: {:?}", world.trace);
    }
}

/// All three receivers were connecting, and their stops end one after another. The first replica has the
/// fewest transactions and must not win by being first. The last stop never ends and is not awaited.
#[test]
fn first_slow_stop_to_end_is_not_preferred() {
    let mut world = World::new(RecoveryKind::Failover, None);
    let effects = world.feed(Event::Begin { resumed: false });
    let runs_on = |n: u32| move |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.target.server == id(n));
    let (first, rest): (Vec<Effect>, Vec<Effect>) = effects.into_iter().partition(runs_on(2));
    let (second, rest): (Vec<Effect>, Vec<Effect>) = rest.into_iter().partition(runs_on(3));
    let (_never, rest): (Vec<Effect>, Vec<Effect>) = rest.into_iter().partition(runs_on(4));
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

/// MariaDB reports only the last received GTID. Earlier GTIDs first appear when the acker applies them, and
/// must not be mistaken for newly received ones.
#[test]
fn mariadb_gtids_below_the_known_position_are_not_new() {
    let maria = |text: &str| quorate_model::gtid::GtidSet::parse(Flavor::MariaDb, text).unwrap();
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
    let mut machine = PromotionMachine::new(recovery, Policy::default(), 0);
    let since =
        |machine: &PromotionMachine, now: &ServerFacts| machine.received_since_decision(&acker.target(), now);
    machine.inputs.facts.insert(acker.server.clone(), read("0-4-113", "0-1-121"));
    assert_eq!(since(&machine, &read("0-4-114,0-1-121", "0-1-121")), None);
    assert_eq!(since(&machine, &read("0-4-114", "0-1-122")), Some(maria("0-1-122")));
}

/// The leader dies after its decision, and an acker restarts before the next leader reads it. That reading
/// already includes the transactions that the acker acknowledged meanwhile.
#[test]
fn next_leader_drops_the_decision_if_an_acker_is_ahead_of_it() {
    for (executed, continues) in [("1-10", true), ("1-12", false)] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3)])));
        world.dies_before = Some("drain");
        assert!(!world.run(false));
        (world.node, world.term, world.dies_before) = (2, 2, None);
        let recovery = world.recovery().id;
        world.commit(Change::TakeOver { recovery, evidence: vec![] });
        for n in [1, 3] {
            world.facts.insert(id(n), facts(n, &format!("{OLD}:{executed}"), ""));
        }
        world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
        assert!(world.run(true));
        let recovery = world.recovery();
        let ending = if continues { Ending::Succeeded } else { Ending::Cancelled };
        assert_eq!(recovery.ending, Some(ending), "{}", recovery.reason);
        assert_eq!(recovery.reason.contains("db3:3306 received"), !continues, "{}", recovery.reason);
    }
}

/// One acker connects at once. The other restarted during a drain of four seconds and acknowledged writes of
/// the old primary, so its result must be awaited (simulation seed 6066591).
#[test]
fn all_ackers_are_awaited_after_a_long_drain() {
    for is_long in [false, true] {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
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
                    queue.extend(world.carry_out(effect));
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
        assert!(is_published(&world), "the wait must be limited: {:?}", world.trace);
    }
}

/// The slow acker has restarted and acknowledges writes of the old primary, which the nodes can reach again
/// (simulation seed 23030847).
#[test]
fn all_ackers_are_awaited_while_the_old_primary_is_back() {
    use crate::{
        analysis::{Finding, Verdict},
        samples,
    };
    let set_healthy_verdicts = |world: &mut World, healthy: u64| {
        let verdicts = (1..=3).map(|node| match samples::dead(node).verdict {
            dead if node <= healthy => (node, Verdict { finding: Finding::Healthy, ..dead }),
            dead => (node, dead),
        });
        world.state.verdicts.insert(ClusterId("c".into()), verdicts.collect());
    };
    let hangs = |effect: &Effect| matches!(effect, Effect::Run { step, .. } if step.action.name() == "point" && step.target.server == id(4));
    let intent_is_recorded = |world: &World| world.trace.contains(&"record_intent".to_owned());
    for healthy in 0..=3 {
        let mut world = World::new(RecoveryKind::Failover, Some((1, vec![id(2), id(3), id(4)])));
        set_healthy_verdicts(&mut world, healthy);
        let mut queue = VecDeque::from(world.feed(Event::Begin { resumed: false }));
        for _ in 0..100 {
            while let Some(effect) = queue.pop_front() {
                if !hangs(&effect) {
                    queue.extend(world.carry_out(effect));
                }
            }
            world.now_ms += 50;
            queue.extend(world.feed(Event::Tick));
        }
        assert_eq!(intent_is_recorded(&world), healthy < 2, "{healthy}: {:?}", world.trace);
        set_healthy_verdicts(&mut world, 0);
        world.wait(100);
        assert!(intent_is_recorded(&world), "the old primary is down again: {:?}", world.trace);
    }
}

#[test]
fn next_leader_promotes_the_committed_candidate() {
    let mut world = World::new(RecoveryKind::Failover, None);
    world.dies_before = Some("drain");
    assert!(!world.run(false));
    assert_eq!(world.recovery().decision.as_ref().unwrap().candidate.server, id(2));
    (world.node, world.term, world.dies_before) = (2, 2, None);
    let recovery = world.recovery().id;
    world.commit(Change::TakeOver { recovery, evidence: vec![] });
    // A new decision would now prefer db3.
    let rule = quorate_model::policy::PromotionRule::Prefer;
    let rule = crate::replicated::state::Rule { rule, by: "t".into(), until_ms: None };
    world.state.rules.insert(id(3), rule);
    world.machine = PromotionMachine::new(world.recovery().clone(), Policy::default(), world.now_ms);
    assert!(world.run(true));
    let recovery = world.recovery();
    assert_eq!(recovery.ending, Some(Ending::Succeeded), "{}", recovery.reason);
    assert_eq!(recovery.decision.as_ref().unwrap().candidate.server, id(2));
}
