//! The tables of the rules that bring a cluster back after reboots.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World, primary_gtids},
};
use crate::{
    analysis::receiver::ReceiverIdle,
    replicated::{
        Change,
        drain::{DrainGoal, StartDrain},
        relays::Relay,
        returns::{RaisedLimit, SyncedBinlogs},
    },
    samples::id,
    structure::{MemberState, starts::WriteMode},
};
use quorate_model::{facts::Receiver, server::Flavor};

/// Makes replica 3 wait for its next attempt after this error.
fn sleeping(w: &mut World, error: u32) {
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.receiver_error) = (Receiver::Connecting, Some((error, String::new())));
}

fn half_a_transaction_on_mariadb(w: &mut World) {
    sleeping(w, 2003);
    w.cluster().flavor = Flavor::MariaDb;
    w.facts(3).channels[0].read_position.1 += 100;
}

fn half_a_non_transactional_change(w: &mut World) {
    half_a_transaction_on_mariadb(w);
    w.facts(3).channels[0].has_non_transactional = true;
}

fn commits_wait(w: &mut World) {
    (w.semi_sync_of(1).source_clients, w.semi_sync_of(1).source_waiting) = (Some(0), Some(1));
    w.observation(1).ack_wait_since_ms = Some(NOW_MS - 5_000);
}

/// Makes commits wait, while both ends take replica 3 for connected.
fn unanswered(w: &mut World, idle_ms: u64) {
    commits_wait(w);
    w.semi_sync_of(1).source_clients = Some(2);
    w.facts(2).channels[0].receiver = Receiver::Stopped;
    w.observation(3).receiver_idle =
        Some(ReceiverIdle { since_ms: NOW_MS - idle_ms, missing_since_ms: None });
}

/// Fills the primary with waiting commits. Replica 2 is down, and 3 is turned away.
fn full(w: &mut World, limit: u32) {
    commits_wait(w);
    w.kill(2);
    sleeping(w, 1040);
    w.facts(1).connections = Some((limit, limit));
}

fn raised_from(w: &mut World, original: u32) {
    let (cluster, raised) = (w.cluster().id.clone(), Some(RaisedLimit { started_at_s: 1, original }));
    w.apply(Change::RecordRaisedLimit { cluster, server: id(1), raised });
}

fn raised(w: &mut World, used: u32, limit: u32) {
    raised_from(w, 151);
    w.facts(1).connections = Some((used, limit));
}

fn stopped(w: &mut World) {
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.applier_running) = (Receiver::Stopped, false);
}

fn restarted_stopped(w: &mut World) {
    stopped(w);
    w.restart(3);
}

fn keep_downtime(w: &mut World) {
    let until_ms = w.state.downtimes[&id(3)].until_ms;
    w.state.drains.values_mut().for_each(|drain| drain.parts[0].kept_until_ms.push(until_ms));
}

fn syncing(w: &mut World) {
    w.cluster().flavor = Flavor::MariaDb;
    w.facts(3).durability = Some((1, 1));
}

/// Lets an operator run `quorate return` for server 3, which is in downtime.
fn returning(w: &mut World) {
    w.downtime(3);
    let (goal, targets) = (DrainGoal::Return, vec![(w.cluster().id.clone(), vec![id(3)])]);
    w.apply(Change::StartDrain(Box::new(StartDrain {
        goal,
        targets,
        denied: [].into(),
        successors: [].into(),
    })));
}

fn lazy_restart(w: &mut World) {
    w.replica_record(3).lazy_redo_in = Some(1);
    w.restart(3);
}

fn crashed(w: &mut World) {
    let cluster = w.cluster().id.clone();
    w.apply(Change::RecordRunEnd { cluster, server: id(3), started_at_s: 1, has_crashed: true });
    assert!(matches!(w.member(3).state, MemberState::Quarantined { .. }));
}

fn without_ackers(w: &mut World) {
    w.set_read_only(1, true);
    w.cluster().starts.primary.as_mut().unwrap().mode = WriteMode::LeftReadOnly;
    (2..=3).for_each(|n| w.disable_acks(n));
}

/// Restarts the primary unnoticed by replica 3, whose next heartbeat is not due yet.
fn half_open(w: &mut World) {
    w.facts(1).uptime_s = Some(1);
    w.observation(3).source_heard_ms = Some(NOW_MS - 3_000);
    w.observation(3).receiver_idle = Some(ReceiverIdle { since_ms: NOW_MS - 3_000, missing_since_ms: None });
    w.facts(3).channels[0].heartbeat_period_ms = Some(30_000);
}

#[rustfmt::skip]
pub(super) const TABLES: &[Table] = &[
    ("wake a receiver that waits to retry", &[
        ("its source is back", |w| sleeping(w, 2003), "RetryNow"),
        ("it was turned away", |w| sleeping(w, 1040), "RetryNow"),
        ("its source is down", |w| { sleeping(w, 2003); w.kill(1) }, NOTHING),
        ("its login was rejected", |w| sleeping(w, 1045), NOTHING),
        ("it is quarantined", |w| { sleeping(w, 2003); w.member(3).state = MemberState::Quarantined { errant: String::new(), why: String::new() } }, NOTHING),
        ("it is in downtime", |w| { sleeping(w, 2003); w.downtime(3) }, NOTHING),
        ("it is being returned", |w| { sleeping(w, 2003); returning(w) }, "RetryNow"),
        ("commits need it nevertheless", |w| { sleeping(w, 2003); w.downtime(3); commits_wait(w) }, "RetryNow"),
        ("MariaDB would fetch part of a transaction again", half_a_transaction_on_mariadb, NOTHING),
        ("commits need it, and InnoDB rolls that part back", |w| { half_a_transaction_on_mariadb(w); commits_wait(w); }, "RetryNow"),
        ("commits need it, but a non-transactional table would change twice", |w| { half_a_non_transactional_change(w); commits_wait(w); }, NOTHING),
    ]),
    ("reconnect a replica", &[
        ("the primary has lost power, and waits for it", |w| { without_ackers(w); half_open(w) }, "Reconnect"),
        ("it has only been idle for a moment", half_open, NOTHING),
    ]),
    ("restart a receiver that commits wait for", &[
        ("it has been silent for as long", |w| unanswered(w, 5_000), "Reconnect"),
        ("another acker goes first", |w| { unanswered(w, 5_000); w.facts(2).channels[0].receiver = Receiver::Running }, NOTHING),
        ("the primary has just been absent", |w| {
            unanswered(w, 5_000); w.facts(2).channels[0].receiver = Receiver::Running; w.observation(1).responsive_since_ms = Some(NOW_MS - 100)
        }, "Reconnect"),
        ("it has just received something", |w| unanswered(w, 1_000), NOTHING),
        ("the commit has just begun to wait", |w| { unanswered(w, 5_000); w.observation(1).ack_wait_since_ms = Some(NOW_MS) }, NOTHING),
        ("it does not acknowledge", |w| { unanswered(w, 5_000); w.disable_acks(3) }, NOTHING),
        ("it is in downtime", |w| { unanswered(w, 5_000); w.downtime(3) }, NOTHING),
    ]),
    ("end an attempt to connect that hangs", &[
        ("commits need it", |w| { commits_wait(w); w.facts(3).channels[0].receiver = Receiver::Connecting }, "RetryNow"),
        ("they do not", |w| w.facts(3).channels[0].receiver = Receiver::Connecting, NOTHING),
        ("it is being returned", |w| { w.facts(3).channels[0].receiver = Receiver::Connecting; returning(w) }, "RetryNow"),
        ("its attempt has failed", |w| { commits_wait(w); sleeping(w, 1045) }, NOTHING),
    ]),
    ("start replication after a restart", &[
        ("it has skip_replica_start", restarted_stopped, "StartReplication"),
        ("recoveries are disabled", |w| { restarted_stopped(w); w.cluster().recoveries.enabled = false }, NOTHING),
        ("recoveries are disabled, but commits wait", |w| { restarted_stopped(w); commits_wait(w); w.cluster().recoveries.enabled = false }, "StartReplication"),
        ("it cannot open its relay log", |w| { restarted_stopped(w); w.facts(3).channels[0].applier_error = Some((13_124, String::new())) }, "StartReplication"),
        ("it replicates by position", |w| { restarted_stopped(w); w.facts(3).channels[0].by_gtid = false }, NOTHING),
        ("it has applied a commit that still waits", |w| { restarted_stopped(w); commits_wait(w); w.facts(3).executed = primary_gtids(11) }, "StartReplication"),
        ("it has what the primary has lost", |w| { restarted_stopped(w); w.facts(3).executed = primary_gtids(11) }, NOTHING),
        ("it was stopped without a restart", stopped, NOTHING),
        ("it had been stopped by hand before", |w| { restarted_stopped(w); w.replica_record(3).applied_in = None }, NOTHING),
        ("it had been stopped by a command", |w| { restarted_stopped(w); w.cluster().desired.stopped.entry(id(3)).or_default().applier = true }, NOTHING),
        ("it is in downtime", |w| { restarted_stopped(w); w.downtime(3) }, NOTHING),
        ("it is being returned", |w| { restarted_stopped(w); returning(w) }, "StartReplication"),
        ("it is being returned while recoveries are disabled", |w| { restarted_stopped(w); returning(w); w.cluster().recoveries.enabled = false }, "StartReplication"),
        ("the return keeps an operator's downtime", |w| { restarted_stopped(w); returning(w); keep_downtime(w) }, NOTHING),
        ("it is being returned, but was stopped on purpose", |w| { restarted_stopped(w); returning(w); w.cluster().desired.stopped.entry(id(3)).or_default().applier = true }, NOTHING),
    ]),
    ("make room for a semi-sync replica", &[
        ("the limit is recorded first", |w| full(w, 151), "RecordRaisedLimit"),
        ("then it is raised", |w| { full(w, 151); raised(w, 151, 151) }, "215"),
        ("the application has taken that room", |w| { full(w, 215); raised(w, 215, 215) }, "279"),
        ("there is room already", |w| { full(w, 215); raised(w, 170, 215) }, NOTHING),
        ("a larger server gets larger steps", |w| { full(w, 1000); raised_from(w, 1000) }, "1250"),
        ("it has taken all the room", |w| { full(w, 663); raised(w, 663, 663) }, "still full"),
        ("an operator has set another limit", |w| { full(w, 200); raised(w, 200, 200) }, "RecordRaisedLimit"),
        ("no replica reaches the primary", |w| { full(w, 151); sleeping(w, 2003) }, NOTHING),
        ("a connected replica may have to reconnect", |w| { commits_wait(w); raised(w, 140, 151) }, "215"),
        ("that has not helped", |w| { commits_wait(w); raised(w, 279, 279) }, NOTHING),
        ("commits complete", |w| { sleeping(w, 1040); w.facts(1).connections = Some((151, 151)) }, NOTHING),
    ]),
    ("restore max_connections", &[
        ("the commits have ended", |w| raised(w, 40, 215), "SetConnectionLimit"),
        ("the sessions would not fit", |w| raised(w, 160, 215), NOTHING),
        ("commits still wait", |w| { raised(w, 140, 215); commits_wait(w); w.semi_sync_of(1).source_clients = Some(1) }, NOTHING),
        ("it is restored", |w| raised(w, 40, 151), "RecordRaisedLimit"),
        ("an operator has set another limit", |w| raised(w, 40, 200), "RecordRaisedLimit"),
        ("a restart has set the same limit", |w| { raised(w, 40, 215); w.restart(1) }, "RecordRaisedLimit"),
    ]),
    ("give the primary its replicas back", &[
        ("it has no acker", without_ackers, "its commits would hang"),
    ]),
    ("record the state of the replicas", &[
        ("one has restarted", |w| w.restart(3), "applied_in: Some(500), caught_up_in: None"),
        ("it has restarted stopped", restarted_stopped, "applied_in: Some(1), caught_up_in: None"),
        ("it was stopped by hand", stopped, "applied_in: None"),
        ("it has lost its relay log", |w| w.watermarks.get_mut(&id(3)).unwrap().held = primary_gtids(11), "caught_up_in: None"),
        ("a new leader has not checked its relay log yet", |w| w.watermarks.get_mut(&id(3)).unwrap().caught_up.clear(), NOTHING),
        ("a new leader has found its relay log discarded", |w| { w.watermarks.get_mut(&id(3)).unwrap().caught_up.clear(); w.inspect(3, "USAGE", &[]) }, "caught_up_in: None"),
        ("the primary has written for five minutes", |w| { w.facts(1).executed = primary_gtids(12); w.facts(1).uptime_s = Some(86_700) }, "written: 12"),
        ("it has written for a moment", |w| w.facts(1).executed = primary_gtids(12), NOTHING),
        ("its start time jitters", |w| w.facts(3).started_at_s = Some(2), NOTHING),
    ]),
    ("record the state of the replicas", &[
        ("a redo log is written once a second", |w| w.facts(3).durability = Some((1, 0)), "lazy_redo_in: Some(1)"),
        ("only a synced binlog can overtake it", |w| w.facts(3).durability = Some((0, 2)), "lazy_redo_in: None"),
        ("a restart with other settings settles nothing", lazy_restart, "lazy_redo_in: Some(1)"),
        ("nor does a quarantine", |w| { lazy_restart(w); crashed(w); w.facts(3).channels[0].filtered = true }, "has_crashed: true"),
        ("a server stops syncing", |w| { w.replica_record(3).synced_binlogs = SyncedBinlogs::From(1); w.facts(3).durability = Some((0, 1)) }, "synced_binlogs: UnsyncedIn(1)"),
        ("a crash has erased a delay", |w| { restarted_stopped(w); w.replica_record(3).relay = Some(Relay { delay_s: 60, ..Relay::default() }); w.facts(3).channels[0].executed_position.0.clear() }, "delay_s: 60"),
        ("a replica has filters", |w| w.facts(3).channels[0].filtered = true, "has_replication_filters: true"),
        ("a shop's marker has arrived", |w| { w.inspect(3, "USAGE", &[]); w.access(3).has_marker = true }, "has_marker: true"),
    ]),
    ("record the binlog of a server with a lazy redo log", &[
        ("none is on record", |w| w.replica_record(3).lazy_redo_in = Some(1), "lazy_binlog: Some(2)"),
        ("the run has ended", lazy_restart, NOTHING),
    ]),
    ("record a server's first synced binlog", &[
        ("none is on record", syncing, "synced_binlogs: AllFrom(2)"),
        ("it has been seen unsynced", |w| { syncing(w); w.replica_record(3).synced_binlogs = SyncedBinlogs::UnsyncedIn(1) }, "synced_binlogs: From(3)"),
        ("that was before a restart", |w| { syncing(w); w.replica_record(3).synced_binlogs = SyncedBinlogs::UnsyncedIn(1); w.restart(3) }, "synced_binlogs: From(2)"),
        ("the group is held at level 13", |w| { syncing(w); w.state.feature_level = crate::samples::older_level(13) }, NOTHING),
        ("it does not sync", |w| { syncing(w); w.facts(3).durability = Some((0, 1)) }, NOTHING),
    ]),
    ("look for a crash with a lazy redo log", &[
        ("such a server has restarted", lazy_restart, "FindCrash"),
        ("it has kept running", |w| w.replica_record(3).lazy_redo_in = Some(1), NOTHING),
        ("a crashed one is in service", |w| { lazy_restart(w); w.replica_record(3).has_crashed = true }, "RecordRunEnd"),
        ("its crash has quarantined it", |w| { lazy_restart(w); crashed(w); w.replica_record(3).has_crashed = true }, NOTHING),
    ]),
    ("record a replica that has fallen behind", &[
        ("it is down", |w| w.kill(3), "keeps_up: false"),
        ("it lags", |w| w.facts(3).channels[0].lag_s = Some(61), "keeps_up: false"),
        ("the primary takes no writes", |w| { w.kill(3); w.set_read_only(1, true) }, NOTHING),
    ]),
];
