//! The tables of the rules that repair the topology or do routine work on servers.

use super::{NOTHING, Table, world::World};
use crate::{
    analysis::Code,
    replicated::{
        Ending, StepRecord,
        recovery::{Revoked, StepResult, Undo},
        state::Rule,
    },
    samples::{self, id},
    structure::rejoin_tasks::RejoinTaskStage,
};
use quorate_model::{
    facts::Receiver,
    ownership::OwnershipMarker,
    policy::PromotionRule,
    server::{ClusterId, Flavor, ReplicationGroup, ReplicationGroupKind},
};

/// Kills server 2, the intermediate source of replica 3. All nodes see that.
fn dead_source(w: &mut World) {
    w.follow(3, 2);
    w.kill(2);
    w.facts(3).channels[0].receiver = Receiver::Connecting;
    w.peer_problems.insert((Code::DeadIntermediateSource, id(2)));
}

/// Records a cancelled failover that could not restore its candidate, server 2.
fn rolled_back(w: &mut World) {
    let recovery = w.after_failover();
    (recovery.epoch, recovery.ending) = (2, Some(Ending::Cancelled));
    recovery.old_primary = samples::member(Flavor::MySql, 1).target();
    recovery.decision.as_mut().unwrap().candidate = samples::member(Flavor::MySql, 2).target();
    recovery.left_behind = vec![(id(2), "down".into())];
}

/// Records a rollback whose start of the receiver of server 2 had this result. That receiver is stopped.
fn receiver_stopped_after(w: &mut World, result: StepResult) {
    let since_ms = w.state.log_time_ms;
    let recovery = w.after_failover();
    (recovery.epoch, recovery.ending) = (2, Some(Ending::Cancelled));
    recovery.undo = Some(Undo { why: String::new(), fence_unknown: false, since_ms });
    let (step, server, outcome) = ("start_receiver".into(), "db2:3306".into(), String::new());
    recovery.steps.push(StepRecord {
        result: Some(result),
        step,
        server,
        outcome,
        node: 1,
        at_ms: 0,
        took_ms: 0,
    });
    w.facts(2).channels[0].receiver = Receiver::Stopped;
}

/// Records servers 1 and 2 as the desired co-primary pair.
fn paired(w: &mut World) {
    w.cluster().desired.pair = Some([id(2), id(1)]);
}

/// Gives the primary the ownership marker of another Quorate group.
fn foreign_marker(w: &mut World) {
    w.facts(1).claims = Some(vec![OwnershipMarker {
        group: "0b".into(),
        cluster: ClusterId("x".into()),
        says: "theirs".into(),
    }]);
}

/// Records a finished failover that did not promote server 2, which has the promotion rule `prefer`.
fn preferred(w: &mut World) {
    w.after_failover().revoked =
        vec![Revoked { target: samples::member(Flavor::MySql, 2).target(), channel: String::new() }];
    w.state.rules.insert(id(2), Rule { rule: PromotionRule::Prefer, by: "t".into(), until_ms: None });
}

/// Leaves the new primary with its replication channel from before the failover.
fn old_channel(w: &mut World) {
    w.after_failover();
    w.facts(1).channels = vec![samples::channel(Flavor::MySql, 3)];
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("order a replica to follow the new primary", &[
        ("a failover left it behind", |w| { w.after_failover().left_behind = vec![(id(2), "down".into())]; w.follow(2, 3); }, "LeftBehind"),
        ("a rollback left it behind", rolled_back, "LeftBehind"),
        ("a rollback left it behind, and the primary is down", |w| { rolled_back(w); w.kill(1); }, NOTHING),
        ("it follows the new primary already", |w| w.after_failover().left_behind = vec![(id(2), "down".into())], NOTHING),
    ]),
    ("start a receiver that a recovery left stopped", &[
        ("the rollback could not reach it", |w| receiver_stopped_after(w, StepResult::Failed), "StartOperation"),
        ("it was stopped after the rollback", |w| receiver_stopped_after(w, StepResult::Done), NOTHING),
        ("it is in downtime", |w| { receiver_stopped_after(w, StepResult::Failed); w.downtime(2) }, NOTHING),
        ("the primary is down", |w| { receiver_stopped_after(w, StepResult::Failed); w.kill(1) }, NOTHING),
    ]),
    ("rejoin a server", &[
        ("it is fenced", |w| drop(w.state.orders.insert(7, samples::order(3))), "Rejoin"),
        ("it is not fenced yet", |w| w.state.orders.entry(7).or_insert(samples::order(3)).stage = RejoinTaskStage::Waiting, NOTHING),
        ("policy forbids it", |w| { w.state.orders.insert(7, samples::order(3)); w.state.policy.rejoin = false; }, NOTHING),
    ]),
    ("move the replicas of a dead source", &[
        ("a majority sees it", dead_source, "db2:3306 is dead: give its replica another source"),
        ("only the leader sees it", |w| { dead_source(w); w.peer_problems.clear(); }, NOTHING),
        ("recoveries are disabled", |w| { dead_source(w); w.state.recoveries_switch.enabled = false; }, NOTHING),
    ]),
    ("restore the co-primary pair", &[
        ("the two swapped roles", paired, "pair db1:3306 with db2:3306"),
        ("the pair is intact", |w| { paired(w); w.follow(1, 2); }, NOTHING),
        ("the co-primary is down", |w| { paired(w); w.kill(2); }, NOTHING),
        ("the co-primary has errant transactions", |w| { paired(w); w.facts(2).executed = samples::set(&format!("{}:1", id(2))); }, "Fail"),
    ]),
    ("restart a replica of a binlog server", &[("it gets nothing", |w| w.history.starved.push((id(3), id(2))), "sends it nothing")]),
    ("switch over to the preferred server", &[
        ("it has caught up", preferred, "Switchover"),
        ("it lags", |w| { preferred(w); w.facts(2).channels[0].lag_s = Some(9); }, NOTHING),
    ]),
    ("kill the sessions of earlier leaders", &[("a term begins", |_| {}, "KillPredecessors")]),
    ("enable the scheduled events", &[
        ("the scheduler ran", |w| { w.after_failover(); w.inspect(3, "USAGE", &[("event_scheduler", "ON")]); }, "RecordIn(5)"),
        ("there was no change of the primary", |w| w.inspect(3, "USAGE", &[("event_scheduler", "ON")]), NOTHING),
    ]),
    ("remove the primary's leftover channel", &[
        ("it is stopped", |w| { old_channel(w); w.facts(1).channels[0].receiver = Receiver::Stopped; }, "Detach"),
        ("it runs", old_channel, NOTHING),
    ]),
    ("write the ownership marker", &[
        ("there is none", |w| w.facts(1).claims = Some(Vec::new()), "Mark { claim: Some"),
        ("its commit would hang", |w| { w.facts(1).claims = Some(Vec::new()); w.disable_acks(2); w.disable_acks(3); }, NOTHING),
    ]),
    ("yield to another group", &[
        ("its marker replaced ours", foreign_marker, "enabled: false"),
        ("the inventory was outdated", |w| { foreign_marker(w); w.non_members.insert(samples::address(1), samples::facts(Flavor::MySql, 1)); }, "Refresh"),
    ]),
    ("leave the cluster to its replication group", &[("the primary is in one", |w| {
        w.facts(1).alliance = Some(ReplicationGroup { kind: ReplicationGroupKind::Galera, name: "g".into(), state: "Synced".into(), members: vec![] });
    }, "enabled: false")]),
    ("write a Pseudo-GTID marker", &[
        ("a replica has no GTID", |w| { w.state.policy.binlog_marks_ms = 500; w.facts(2).channels[0].by_gtid = false; }, "Mark { name"),
        ("all replicas have GTID", |w| w.state.policy.binlog_marks_ms = 500, NOTHING),
    ]),
    ("commit a probe write", &[
        ("the primary is idle", |w| w.state.policy.write_probe_interval_ms = 1_000, "WriteProbe"),
        ("a voter runs an older release", |w| { w.state.policy.write_probe_interval_ms = 1_000; w.state.feature_level = samples::older_level(7); }, NOTHING),
    ]),
];
