//! The tables of the rules that repair the topology or do routine work on servers.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World, primary_gtids},
};
use crate::{
    analysis::{Code, receiver::ReceiverIdle},
    replicated::{
        Change, Command, Ending, Job, JobKind, RecoveryKind, StepRecord,
        operation::{Operation, OperationStatus},
        recovery::{PassedOver, Revoked, StepResult, Undo},
        returns::SyncedBinlogs,
        state::Rule,
    },
    samples::{self, id},
    structure::{
        Durability, MemberState,
        rejoin_tasks::{RejoinTask, RejoinTaskStage},
        starts::{PrimaryRun, WriteMode},
    },
};
use quorate_model::{
    facts::Receiver,
    ownership::OwnershipMarker,
    policy::PromotionRule,
    policy::TooFewAckers,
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

/// Stops the applier of server 2 at a transaction that a start makes MariaDB fetch again.
fn failed_applier_on_mariadb(w: &mut World) {
    w.cluster().flavor = Flavor::MariaDb;
    let channel = &mut w.facts(2).channels[0];
    (channel.applier_running, channel.applier_error) = (false, Some((1062, "duplicate".into())));
    channel.received = primary_gtids(11);
    w.facts(1).executed = primary_gtids(11);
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

/// Records a recovery that failed after it had chosen server 2, which is back and fenced. The primary is read-only.
pub(crate) fn failed_promotion(w: &mut World) {
    rolled_back(w);
    let recovery = w.state.recoveries.get_mut(&5).unwrap();
    (recovery.ending, recovery.left_behind) = (Some(Ending::Failed), Vec::new());
    recovery.decision.as_mut().unwrap().must_hold = primary_gtids(10);
    w.member(2).state = MemberState::Replaced;
    w.state.rejoin_tasks.insert(7, RejoinTask { epoch: 2, ..samples::rejoin_task(2) });
    w.set_read_only(1, true);
    w.cluster().starts.primary =
        Some(PrimaryRun { epoch: 2, started_at_s: 1, mode: WriteMode::LeftReadOnly });
    w.peer_problems.insert((Code::ReadOnlyPrimary, id(1)));
}

/// Gives server `n` a write of the failed candidate.
pub(crate) fn with_candidates_write(w: &mut World, n: u32) {
    w.facts(n).executed.merge(&samples::set(&format!("{}:1", id(2))));
}

const TO_ITS_ACKER: &str = "to: Some(ServerId(\"00000000-0000-0000-0000-000000000003\"))";

fn written_and_acknowledged(w: &mut World) {
    failed_promotion(w);
    with_acker(w, 3);
    w.follow(3, 2);
    [2, 3].into_iter().for_each(|n| with_candidates_write(w, n));
}

fn stopped_by_failed_failover(w: &mut World) {
    failed_promotion(w);
    let recovery = w.state.recoveries.get_mut(&5).unwrap();
    recovery.revoked =
        vec![Revoked { target: samples::member(Flavor::MySql, 3).target(), channel: String::new() }];
    w.facts(3).channels[0].receiver = Receiver::Stopped;
}

fn torn(w: &mut World) {
    out_of_retries(w);
    w.facts(1).durability = Some((1, 1));
    w.replica_record(1).synced_binlogs = SyncedBinlogs::From(2);
    w.facts(3).channels[0].read_position.0 = "binlog.000002".into();
    w.facts(3).channels[0].receiver_error = Some((1236, "binlog truncated in the middle of event".into()));
}

pub(crate) fn out_of_retries(w: &mut World) {
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.receiver_error) = (Receiver::Stopped, Some((2003, String::new())));
}

/// Leaves the receiver of replica 3 stopped by an operation that has got no answer.
fn half_restarted(w: &mut World) {
    w.facts(3).channels[0].receiver = Receiver::Stopped;
    let command = crate::step::ServerCommand::Acknowledge { channel: String::new(), on: false };
    let operation = Operation {
        id: 9,
        cluster: w.cluster().id.clone(),
        description: String::new(),
        stages: vec![vec![Job { server: id(3), kind: JobKind::Tend { command, back: None } }]],
        through: [].into(),
        drained: [].into(),
        each: true,
        agreed: Vec::new(),
        across_datacenters: None,
        stage: 1,
        status: OperationStatus::Unfinished { why: String::new(), left: vec![(id(3), "no answer".into())] },
        by: String::new(),
        owner: (1, 1),
        steps: Vec::new(),
        started_ms: 0,
        started_wall_ms: 0,
        ended_ms: Some(w.state.log_time_ms),
    };
    w.state.operations.insert(9, operation);
}

fn denied(w: &mut World, error: u32) {
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.receiver_error) = (Receiver::Connecting, Some((error, String::new())));
}

fn diverged(w: &mut World) {
    failed_promotion(w);
    with_candidates_write(w, 2);
    w.facts(1).executed = primary_gtids(11);
}

/// Leaves a candidate with a write that its acker does not have. The acker has a later write of the primary instead.
pub(crate) fn acker_follows_primary(w: &mut World) {
    diverged(w);
    with_acker(w, 3);
    w.state.recoveries.get_mut(&5).unwrap().decision.as_mut().unwrap().semi_sync_acks = Some(1);
    w.state.rejoin_tasks.get_mut(&7).unwrap().semi_sync = true;
    w.facts(3).executed = primary_gtids(11);
}

/// Adds that the failed recovery has itself pointed that acker back.
pub(crate) fn overtaken(w: &mut World) {
    acker_follows_primary(w);
    w.state.record_returned_ackers(5, &[id(3)]);
}

/// Records that the primary was writable, and has restarted read-only since.
pub(crate) fn was_writable(w: &mut World) {
    for mode in [WriteMode::Writable, WriteMode::LeftReadOnly] {
        let (cluster, run) = (w.cluster().id.clone(), PrimaryRun { epoch: 2, started_at_s: 1, mode });
        let change = Change::RecordPrimaryRun { cluster, run };
        w.state.apply_entry(
            9,
            &Command { at_ms: 0, wall_ms: 0, node: 1, term: 1, by: "t".into(), request_id: None, change },
        );
    }
}

/// Kills server 3, which may have acknowledged the writes of the failed candidate.
fn acker_of_failed_promotion_down(w: &mut World) {
    failed_promotion(w);
    with_candidates_write(w, 2);
    with_acker(w, 3);
    w.kill(3);
}

/// Records that the failed recovery has pointed server `n` at its candidate.
pub(crate) fn with_acker(w: &mut World, n: u32) {
    let acker = Revoked { target: samples::member(Flavor::MySql, n).target(), channel: String::new() };
    w.state.recoveries.get_mut(&5).unwrap().decision.as_mut().unwrap().ackers = vec![acker];
}

/// Records two changes of the primary since server 2 replicated from server 3, which has not returned.
fn below_earlier_primary(w: &mut World) {
    w.cluster().epoch = 3;
    w.member(3).state = MemberState::Replaced;
    w.state.rejoin_tasks.insert(7, samples::rejoin_task(3));
    w.follow(2, 3);
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("order a replica to follow the new primary", &[
        ("a failover left it behind", |w| { w.after_failover().left_behind = vec![(id(2), "down".into())]; w.follow(2, 3); }, "LeftBehind"),
        ("a rollback left it behind", rolled_back, "LeftBehind"),
        ("its source was replaced two primaries ago", below_earlier_primary, "LeftBehind"),
        ("a rollback left it behind, and the primary is down", |w| { rolled_back(w); w.kill(1); }, NOTHING),
        ("it follows the new primary already", |w| w.after_failover().left_behind = vec![(id(2), "down".into())], NOTHING),
    ]),
    ("start a receiver that a recovery left stopped", &[
        ("the rollback could not reach it", |w| receiver_stopped_after(w, StepResult::Failed), "StartOperation"),
        ("MariaDB's applier has failed", |w| { receiver_stopped_after(w, StepResult::Failed); failed_applier_on_mariadb(w) }, "StartOperation"),
        ("a failover has failed, and its candidate has rejoined", |w| {
            stopped_by_failed_failover(w);
            w.member(2).state = MemberState::Normal;
        }, "recovery 5 left it stopped"),
        ("that candidate has not been compared", stopped_by_failed_failover, NOTHING),
        ("it was stopped after the rollback", |w| receiver_stopped_after(w, StepResult::Done), NOTHING),
        ("it is in downtime", |w| { receiver_stopped_after(w, StepResult::Failed); w.downtime(2) }, NOTHING),
        ("the primary is down", |w| { receiver_stopped_after(w, StepResult::Failed); w.kill(1) }, NOTHING),
    ]),
    ("renew a replica's denied password", &[
        ("the password was rotated", |w| denied(w, 1045), "RenewAccount"),
        ("the account is locked", |w| denied(w, 3118), NOTHING),
        ("it is in downtime", |w| { denied(w, 1045); w.downtime(3) }, NOTHING),
        ("an operator has stopped its applier", |w| { denied(w, 1045); w.facts(3).channels[0].applier_running = false }, NOTHING),
    ]),
    ("start a receiver that is out of retries", &[
        ("its source is back", out_of_retries, "Reconnect"),
        ("its source has purged a binlog", |w| { out_of_retries(w); w.facts(3).channels[0].receiver_error = Some((1236, "purged".into())) }, NOTHING),
        ("its source is a replica", |w| { w.follow(3, 2); out_of_retries(w) }, "Reconnect"),
        ("commits wait for it", |w| { out_of_retries(w); w.semi_sync_of(1).source_clients = Some(0) }, "Reconnect"),
        ("a replica is writable meanwhile", |w| { out_of_retries(w); w.semi_sync_of(1).source_clients = Some(0); w.set_read_only(2, false) }, "Reconnect"),
        ("it looks promoted", |w| { out_of_retries(w); w.semi_sync_of(1).source_clients = Some(0); w.set_read_only(2, false); w.facts(2).channels.clear() }, NOTHING),
        ("the primary has restarted read-only", |w| {
            out_of_retries(w); w.set_read_only(1, true);
            w.cluster().starts.primary.as_mut().unwrap().mode = WriteMode::LeftReadOnly;
        }, "Reconnect"),
        ("a failover left it behind", |w| { w.after_failover().left_behind = vec![(id(3), "down".into())]; w.follow(3, 2); out_of_retries(w) }, NOTHING),
        ("it has applied what its source has lost", |w| { out_of_retries(w); w.facts(3).executed = primary_gtids(11) }, NOTHING),
        ("it applies until a position", |w| { out_of_retries(w); w.facts(3).channels[0].has_until_condition = true }, NOTHING),
        ("its source is down", |w| { w.follow(3, 2); out_of_retries(w); w.kill(2) }, NOTHING),
        ("its source has lost a transaction", |w| { out_of_retries(w); w.facts(3).channels[0].received = primary_gtids(11) }, NOTHING),
        ("it still tries", |w| { out_of_retries(w); w.facts(3).channels[0].receiver = Receiver::Connecting }, NOTHING),
        ("it was stopped while connected", |w| { out_of_retries(w); w.facts(3).channels[0].receiver_error = None }, NOTHING),
        ("its login was rejected", |w| { out_of_retries(w); w.facts(3).channels[0].receiver_error = Some((1045, String::new())) }, NOTHING),
        ("its SQL thread is stopped too", |w| { out_of_retries(w); w.facts(3).channels[0].applier_running = false }, NOTHING),
        ("its stop is on record", |w| { out_of_retries(w); w.cluster().desired.stopped.entry(id(3)).or_default().receiver = true }, NOTHING),
        ("it is in downtime", |w| { out_of_retries(w); w.downtime(3) }, NOTHING),
        ("a failed candidate has not been compared", |w| { stopped_by_failed_failover(w); out_of_retries(w) }, NOTHING),
    ]),
    ("pass the torn end of a binlog", &[
        ("the primary syncs every commit", torn, "Reconnect"),
        ("it does not", |w| { torn(w); w.facts(1).durability = Some((0, 1)) }, NOTHING),
        ("it did not when it wrote that file", |w| { torn(w); w.replica_record(1).synced_binlogs = SyncedBinlogs::From(3) }, NOTHING),
        ("that is not on record", |w| { torn(w); w.replica_record(1).synced_binlogs = SyncedBinlogs::Unknown }, NOTHING),
        ("the binlog is a replica's", |w| { w.follow(3, 2); torn(w); w.facts(2).durability = Some((1, 1)) }, NOTHING),
    ]),
    ("finish the restart of a receiver", &[
        ("switching semi-sync has timed out", half_restarted, "Reconnect"),
        ("reconnecting has timed out", |w| { half_restarted(w); w.state.operations.clear(); w.history.failed_restarts.insert("db3:3306".into(), NOW_MS); }, "Reconnect"),
        ("someone else has stopped it", |w| { half_restarted(w); w.state.operations.clear() }, NOTHING),
        ("that was long ago", |w| { half_restarted(w); w.state.log_time_ms += 120_000 }, NOTHING),
        ("its SQL thread is stopped too", |w| { half_restarted(w); w.facts(3).channels[0].applier_running = false }, NOTHING),
        ("its stop is on record", |w| { half_restarted(w); w.cluster().desired.stopped.entry(id(3)).or_default().receiver = true }, NOTHING),
        ("it is in downtime", |w| { half_restarted(w); w.downtime(3) }, NOTHING),
    ]),
    ("rejoin a server", &[
        ("it is fenced", |w| drop(w.state.rejoin_tasks.insert(7, samples::rejoin_task(3))), "Rejoin"),
        ("it is not fenced yet", |w| w.state.rejoin_tasks.entry(7).or_insert(samples::rejoin_task(3)).stage = RejoinTaskStage::Waiting, NOTHING),
        ("it is a failed candidate without writes", failed_promotion, "Rejoin"),
        ("its acker has a write that it has lost", |w| { written_and_acknowledged(w); w.facts(2).executed = primary_gtids(10) }, NOTHING),
        ("policy forbids it", |w| { w.state.rejoin_tasks.insert(7, samples::rejoin_task(3)); w.state.policy.rejoin = false; }, NOTHING),
    ]),
    ("resume a promotion that has failed", &[
        ("the candidate has written", |w| { failed_promotion(w); with_candidates_write(w, 2) }, "Switchover"),
        ("its acker is down, and it does not sync", |w| { acker_of_failed_promotion_down(w); w.facts(2).durability = Some((0, 2)) }, "db3:3306 is unreachable"),
        ("its acker is down, and it syncs", |w| { acker_of_failed_promotion_down(w); w.facts(2).durability = Some((1, 1)) }, "Switchover"),
        ("it has not, so it rejoins", failed_promotion, NOTHING),
        ("it has not, and may not rejoin", |w| { failed_promotion(w); w.state.policy.rejoin = false }, "Switchover"),
        ("only the primary has, and nothing may rejoin", |w| { failed_promotion(w); w.facts(1).executed = primary_gtids(11); w.state.policy.rejoin = false }, "kind: Forced"),
        ("both have written", diverged, "kind: Forced"),
        ("both have, and no loss is allowed", |w| { diverged(w); w.cluster().durability = Durability::Async; w.state.policy.allow_known_loss = false }, NOTHING),
        ("both have, after an asynchronous switchover", |w| {
            diverged(w); w.cluster().durability = Durability::Async;
            w.state.recoveries.get_mut(&5).unwrap().kind = RecoveryKind::Switchover;
        }, NOTHING),
        ("both have, and the primary was writable meanwhile", |w| { diverged(w); was_writable(w); w.cluster().durability = Durability::Async }, NOTHING),
        ("it was, and no acker has its writes", |w| { diverged(w); was_writable(w) }, "kind: Forced"),
        ("it was, and an acker has them", |w| { diverged(w); was_writable(w); w.facts(3).executed = primary_gtids(11) }, "may have confirmed"),
        ("it is writable, and its commits hang", |w| { diverged(w); w.set_read_only(1, false); w.semi_sync_of(1).source_clients = Some(0) }, "kind: Forced"),
        ("it is writable, and counts ackers that have left it", |w| {
            diverged(w); w.set_read_only(1, false); w.follow(3, 2); w.facts(2).channels.clear();
        }, "do not receive from it"),
        ("it is writable, and would stop waiting", |w| {
            diverged(w); w.set_read_only(1, false);
            (w.semi_sync_of(1).source_clients, w.semi_sync_of(1).source_timeout_ms) = (Some(0), Some(10_000));
        }, NOTHING),
        ("the primary is writable, and has not written", |w| { failed_promotion(w); with_candidates_write(w, 2); w.set_read_only(1, false) }, "Switchover"),
        ("it is writable, and has", |w| { diverged(w); w.set_read_only(1, false) }, NOTHING),
        ("it was in downtime for the switchover", |w| {
            failed_promotion(w); with_candidates_write(w, 2); w.downtime(1);
            w.state.recoveries.get_mut(&5).unwrap().kind = RecoveryKind::Switchover;
        }, "Switchover"),
        ("the candidate is in downtime", |w| { written_and_acknowledged(w); w.downtime(2) }, TO_ITS_ACKER),
        ("its acker could not be promoted with semi-sync", |w| {
            written_and_acknowledged(w); w.downtime(2);
            w.state.policy.on_too_few_ackers = TooFewAckers::Refuse;
        }, "Switchover"),
        ("its acker was pointed back, and has received what the failover gave up", |w| {
            diverged(w); with_acker(w, 3);
            w.facts(3).executed = primary_gtids(11);
            w.state.recoveries.get_mut(&5).unwrap().decision.as_mut().unwrap().lost = primary_gtids(11).subtract(&primary_gtids(10));
        }, "stays read-only"),
        ("its writes were never confirmed, and the primary's may have been", overtaken, "keeps its role"),
        ("its old channel has fetched more", |w| { diverged(w); w.facts(2).executed.merge(&primary_gtids(11)) }, "may have overwritten"),
        ("only its acker has kept its write", |w| { written_and_acknowledged(w); w.facts(2).executed = primary_gtids(10) }, TO_ITS_ACKER),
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
    ("list the replicas of a silent replica's source", &[("a replica receives nothing", |w| silent_while_source_lists(w, &[2, 3]), "Refresh")]),
    ("reconnect a replica", &[
        ("its source has dropped it", |w| silent_while_source_lists(w, &[2]), "Reconnect"),
        ("its source still serves it", |w| silent_while_source_lists(w, &[2, 3]), NOTHING),
        ("it is not listed, but receives", |w| { silent_while_source_lists(w, &[2]); w.observation(3).receiver_idle = None }, NOTHING),
        ("commits wait for it", |w| { silent_while_source_lists(w, &[2, 3]); w.facts(1).semi_sync.source_clients = Some(0) }, "Reconnect"),
        ("it has missed its source's restart", missed_restart, "Reconnect"),
        ("its source's list is unknown", |w| { silent_while_source_lists(w, &[]); w.facts(1).replicas = None }, NOTHING),
        ("its source has lost a transaction", |w| { missed_restart(w); w.facts(3).channels[0].received = primary_gtids(11) }, NOTHING),
        ("its source is down again", |w| { missed_restart(w); w.kill(1) }, NOTHING),
        ("the primary was made read-only", |w| { missed_restart(w); w.set_read_only(1, true) }, NOTHING),
        ("it has half a transaction", |w| { missed_restart(w); w.facts(3).channels[0].read_position.1 += 900 }, NOTHING),
        ("its SQL thread is stopped", |w| { missed_restart(w); w.facts(3).channels[0].applier_running = false }, NOTHING),
        ("it is in downtime", |w| { missed_restart(w); w.downtime(3) }, NOTHING),
    ]),
    ("switch over to the preferred server", &[
        ("it has caught up", preferred, "Switchover"),
        ("the failover gave it up", |w| { preferred(w); w.after_failover().passed_over = vec![PassedOver { server: id(2), why: String::new() }] }, NOTHING),
        ("a replica could not follow it", |w| { preferred(w); for n in [1, 3] { w.facts(n).binlog_format = Some("STATEMENT".into()) } }, NOTHING),
        ("that replica cannot follow the primary either", |w| { preferred(w); w.facts(3).binlog_format = Some("STATEMENT".into()) }, "Switchover"),
        ("it has errant transactions", |w| { preferred(w); w.facts(2).executed.merge(&samples::set(&format!("{}:1", id(2)))) }, NOTHING),
        ("it filters its binlog", |w| { preferred(w); w.facts(2).routine.get_or_insert_default().unlogged = "ignores app".into() }, NOTHING),
        ("policy forbids its datacenter", |w| { preferred(w); w.state.policy.allow_other_datacenter = false; w.state.policy.datacenters.insert("db1".into(), "east".into()); }, NOTHING),
        ("no replica could acknowledge for it", |w| { preferred(w); w.cluster().desired.across_datacenters = true; w.member(2).datacenter = Some("east".into()) }, NOTHING),
        ("it lags", |w| { preferred(w); w.facts(2).channels[0].lag_s = Some(9); }, NOTHING),
    ]),
    ("kill the sessions of earlier leaders", &[("a term begins", |_| {}, "KillPredecessors")]),
    ("enable the scheduled events", &[
        ("the scheduler ran", |w| { w.after_failover(); w.inspect(3, "USAGE", &[("event_scheduler", "ON")]); }, "RecordIn(5)"),
        ("there was no change of the primary", |w| w.inspect(3, "USAGE", &[("event_scheduler", "ON")]), NOTHING),
        ("the primary's scheduler has died", |w| w.facts(1).routine.get_or_insert_default().has_dead_scheduler = true, "EnableEvents { events: [] }"),
        ("a replica's scheduler has died", |w| w.facts(2).routine.get_or_insert_default().has_dead_scheduler = true, NOTHING),
        ("the primary's scheduler has died in observe mode", |w| {
            w.facts(1).routine.get_or_insert_default().has_dead_scheduler = true;
            w.cluster().recoveries.enabled = false;
            w.cluster().recoveries.observe = true;
        }, NOTHING),
    ]),
    ("remove the primary's leftover channel", &[
        ("it is stopped", |w| { old_channel(w); w.facts(1).channels[0].receiver = Receiver::Stopped; }, "Detach"),
        ("it runs", old_channel, NOTHING),
        ("a crash has started it after it was closed", |w| { old_channel(w); w.facts(1).channels[0].source.port = 1 }, "Detach"),
        ("an operator is setting it up", |w| {
            w.after_failover();
            w.facts(1).channels = vec![samples::channel(Flavor::MySql, 2)];
            w.facts(1).channels[0].receiver = Receiver::Stopped;
        }, NOTHING),
        ("it runs from a quarantined server, after `set-primary`", |w| {
            w.cluster().epoch = 2;
            w.facts(1).channels = vec![samples::channel(Flavor::MySql, 3)];
            w.member(3).state = MemberState::Quarantined { errant: String::new(), why: String::new() };
        }, "Detach"),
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
        w.facts(1).replication_group = Some(ReplicationGroup { kind: ReplicationGroupKind::Galera, name: "g".into(), state: "Synced".into(), members: vec![] });
    }, "enabled: false")]),
    ("write a Pseudo-GTID marker", &[
        ("a replica has no GTID", |w| { w.state.policy.binlog_marks_ms = 500; w.facts(2).channels[0].by_gtid = false; }, "Mark { name"),
        ("all replicas have GTID", |w| w.state.policy.binlog_marks_ms = 500, NOTHING),
    ]),
    ("commit a probe write", &[
        ("the primary is idle", |w| w.state.policy.write_probe_interval_ms = 1_000, "WriteProbe"),
    ]),
];

fn missed_restart(w: &mut World) {
    let since_ms = NOW_MS - 20_000;
    w.facts(1).uptime_s = Some(10);
    w.observation(3).source_heard_ms = Some(since_ms);
    w.observation(3).receiver_idle = Some(ReceiverIdle { since_ms, missing_since_ms: Some(since_ms) });
}

/// Server 3 receives nothing from a source that has not restarted.
fn silent_while_source_lists(w: &mut World, server_ids: &[u32]) {
    missed_restart(w);
    let listed =
        |&server_id| quorate_model::facts::ListedReplica { server_id, address: None, server_uuid: None };
    w.facts(1).uptime_s = Some(60);
    w.facts(1).replicas = Some(server_ids.iter().map(listed).collect());
}
