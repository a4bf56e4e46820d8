//! The tables of the rules about lost transactions, and about what operators have done by hand.

use super::{
    NOTHING, Table,
    world::{World, primary_gtids},
};
use crate::{
    analysis::Code,
    plan::watermarks::Watermark,
    samples::{self, id},
    structure::{Durability, desired::StoppedThreads, history_losses::HistoryLoss, starts::WriteMode},
};
use quorate_model::{
    facts::{Receiver, ServerFacts},
    gtid::GtidSet,
    server::Flavor,
};

/// Restarts the primary, which has its first `last` transactions at the next probe.
fn restarted_with(w: &mut World, last: u32) {
    let before = w.facts(1).clone();
    w.restart(1);
    w.facts(1).executed = primary_gtids(last);
    w.observation(1).note_discontinuity(&before, (1, None));
}

fn on_mariadb(last: u32) -> GtidSet {
    GtidSet::parse(Flavor::MariaDb, &format!("0-1-{last}")).unwrap()
}

/// Restarts a MariaDB primary that had shown transaction 11 before it was durable. No replica has received it.
fn rolled_back_in_crash(w: &mut World) {
    w.cluster().flavor = Flavor::MariaDb;
    for n in 1..=3 {
        *w.member(n) = samples::member(Flavor::MariaDb, n);
        *w.facts(n) = samples::facts(Flavor::MariaDb, n);
        w.facts(n).executed = on_mariadb(10);
        w.watermarks.get_mut(&id(n)).unwrap().held = on_mariadb(if n == 1 { 11 } else { 10 });
    }
    restarted_read_only(w);
    w.facts(1).connections = Some((5, 151));
    let before = ServerFacts { executed: on_mariadb(11), ..w.facts(1).clone() };
    w.restart(1);
    w.observation(1).note_discontinuity(&before, (1, None));
}

fn replica_has_it(w: &mut World) {
    rolled_back_in_crash(w);
    w.watermarks.get_mut(&id(2)).unwrap().held = on_mariadb(11);
}

fn replica_ahead(w: &mut World) {
    w.facts(2).executed = primary_gtids(12);
    w.facts(2).channels[0].receiver = Receiver::Stopped;
}

fn with_lost_history(w: &mut World) {
    let (kept, holders) = (primary_gtids(10), [id(2), id(3)].into());
    let loss = HistoryLoss { lost: primary_gtids(12).subtract(&kept), kept, holders, is_accepted: false };
    w.cluster().history_losses.insert(id(1), loss);
}

fn below_a_holder(w: &mut World) {
    with_lost_history(w);
    replica_ahead(w);
    w.follow(3, 2);
    w.cluster().history_losses.get_mut(&id(1)).unwrap().holders.remove(&id(3));
}

/// Makes the primary restart read-only without the transactions that the replicas have.
fn trimmed(w: &mut World) {
    let (kept, holders) = (primary_gtids(10), [id(2), id(3)].into());
    let loss = HistoryLoss { lost: primary_gtids(12).subtract(&kept), kept, holders, is_accepted: false };
    w.cluster().history_losses.insert(id(1), loss);
    w.set_read_only(1, true);
    w.restart(1);
    w.cluster().starts.primary.as_mut().unwrap().mode = WriteMode::LeftReadOnly;
    w.inspect(1, "USAGE", &[("rpl_status", "IDLE_SLAVE")]);
}

/// Makes a primary that trims its binlog sync each commit before it confirms it.
fn with_all_confirmed(w: &mut World) {
    w.inspect(1, "USAGE", &[("rpl_status", "IDLE_SLAVE"), ("innodb_flush_log_at_trx_commit", "3")]);
    (w.facts(1).durability, w.facts(1).connections) = (Some((1, 1)), Some((5, 151)));
    w.replica_record(1).synced_after_commit = true;
}

fn restarted_read_only(w: &mut World) {
    w.set_read_only(1, true);
    w.facts(1).durability = Some((1, 1));
    w.cluster().durability = Durability::Async;
    w.cluster().starts.primary.as_mut().unwrap().mode = WriteMode::LeftReadOnly;
    w.peer_problems.insert((Code::ReadOnlyPrimary, id(1)));
}

/// Restarts a primary without GTIDs that does not sync its binlog. Replica 2 has reconnected, and 3 stands in `file`.
fn restarted_unsynced(w: &mut World, file: &str) {
    w.without_gtids();
    restarted_read_only(w);
    w.facts(1).durability = Some((0, 1));
    for (n, file) in [(2, "binlog.2"), (3, file)] {
        let channel = &mut w.facts(n).channels[0];
        (channel.read_position, channel.executed_position) = ((file.into(), 157), (file.into(), 157));
    }
}

fn stopped_at(w: &mut World, file: &str, offset: u64) {
    restarted_unsynced(w, file);
    let channel = &mut w.facts(3).channels[0];
    (channel.receiver, channel.read_position.1) = (Receiver::Stopped, offset);
}

fn promoted_by_hand(w: &mut World) {
    w.kill(1);
    w.set_read_only(2, false);
    w.facts(2).channels.clear();
    w.follow(3, 2);
    w.watermarks.insert(id(1), Watermark::new(primary_gtids(10), [1].into()));
    let (cluster, verdicts) =
        (w.cluster().id.clone(), [1, 2].map(|node| (node, samples::dead(node).verdict)));
    w.state.verdicts.insert(cluster, verdicts.into());
}

fn split_off(w: &mut World) {
    w.set_read_only(1, true);
    w.set_read_only(2, false);
    w.facts(2).channels.clear();
    w.follow(3, 2);
}

/// Lets server 2, the primary of the previous epoch, return with a binlog that lacks a transaction of its own.
fn replaced_and_restarted(w: &mut World, ago_ms: u64) {
    let own = GtidSet::parse(w.cluster().flavor, &format!("{}:1", id(2))).unwrap();
    (1..=3).for_each(|n| w.facts(n).executed.merge(&own));
    let (mut before, epoch) = (w.facts(2).clone(), w.cluster().epoch - 1);
    (before.uptime_s, w.facts(2).uptime_s) = (Some(900), Some(1));
    let seen = w.observation(2);
    let answered_ms = seen.answered_ms;
    seen.answered_ms = answered_ms.map(|at_ms| at_ms - ago_ms);
    seen.note_discontinuity(&before, (epoch, None));
    seen.answered_ms = answered_ms;
}

fn stop_applier(w: &mut World) {
    w.facts(3).channels[0].applier_running = false;
}

#[rustfmt::skip]
pub(super) const TABLES: &[Table] = &[
    ("replace a primary that has lost transactions", &[
        ("the replicas have what it lacks", trimmed, "waived: [Block, Verdict]"),
        ("it did not sync its commits", |w| { trimmed(w); w.inspect(1, "USAGE", &[]); w.start(1).wrote_unsynced = true }, "Forced"),
        ("no replica has caught up with it", |w| { trimmed(w); (2..=3).for_each(|n| w.facts(n).executed = primary_gtids(9)) }, NOTHING),
        ("it has kept all that it confirmed", |w| { trimmed(w); with_all_confirmed(w) }, "RecordReturnedPrimary"),
        ("it syncs after commits only since its restart", |w| { trimmed(w); with_all_confirmed(w); w.replica_record(1).synced_after_commit = false }, "Forced"),
        ("it lacks more than a crash trims", |w| { trimmed(w); with_all_confirmed(w); w.facts(1).connections = Some((0, 0)) }, "Forced"),
        ("an unreachable replica may have what it trimmed", |w| { trimmed(w); with_all_confirmed(w); w.cluster().history_losses.clear(); w.kill(3) }, "RecordReturnedPrimary"),
        ("it lost them in another way", |w| { trimmed(w); w.inspect(1, "USAGE", &[]); }, NOTHING),
        ("it has written since", |w| { trimmed(w); w.facts(1).executed = primary_gtids(11); }, NOTHING),
        ("it started writable", |w| { trimmed(w); w.observation(1).boot.as_mut().unwrap().read_only = false; }, NOTHING),
        ("it is in downtime", |w| { trimmed(w); w.downtime(1); }, NOTHING),
    ]),
    ("record the primary's lost transactions", &[
        ("its set has shrunk", |w| restarted_with(w, 7), "RecordHistoryLoss"),
        ("the numbers have caught up since", |w| { restarted_with(w, 7); w.facts(1).executed = primary_gtids(20) }, "RecordHistoryLoss"),
        ("it sent more after its last probe", |w| { w.observation(1).sent_before_outage = Some(Box::new(primary_gtids(12))); restarted_with(w, 10) }, "RecordHistoryLoss"),
        ("it has lost nothing", |w| restarted_with(w, 10), NOTHING),
        ("MariaDB has rolled back what it had only shown", rolled_back_in_crash, NOTHING),
        ("a replica has that", replica_has_it, "RecordHistoryLoss"),
        ("the replica has it from after the reopening", |w| { replica_has_it(w); w.set_read_only(1, false) }, NOTHING),
        ("an operator has confirmed it since", |w| { restarted_with(w, 7); w.state.confirmed.insert(id(1), 9); }, NOTHING),
    ]),
    ("check the binlog of a restarted primary", &[
        ("it reused the GTIDs before the first probe", |w| { restarted_with(w, 20); w.binlog_start = primary_gtids(7) }, "RecordHistoryLoss"),
        ("its predecessor has just returned with a reused GTID", |w| replaced_and_restarted(w, 0), "RecordHistoryLoss"),
        ("that server rejoined long ago", |w| replaced_and_restarted(w, 61_000), NOTHING),
        ("its binlog begins where it was", |w| restarted_with(w, 20), NOTHING),
    ]),
    ("compare the primary with a replica that is ahead", &[
        ("a replica has what the primary wrote and lacks", replica_ahead, "RecordHistoryLoss"),
        ("the replica is receiving", |w| w.facts(2).executed = primary_gtids(12), NOTHING),
        ("the commits wait for an acknowledgement", |w| { replica_ahead(w); w.semi_sync_of(1).source_waiting = Some(2) }, NOTHING),
    ]),
    ("record which replicas hold lost transactions", &[
        ("one has none of them", |w| { with_lost_history(w); replica_ahead(w) }, "RecordHistoryLoss"),
        ("one has fetched them from a holder", |w| { below_a_holder(w); w.facts(3).executed = primary_gtids(12) }, "RecordHistoryLoss"),
        ("it has not yet", below_a_holder, NOTHING),
        ("that one cannot be read", |w| { with_lost_history(w); replica_ahead(w); w.kill(3) }, NOTHING),
    ]),
    ("make the primary writable", &[
        ("it syncs every commit", |w| { restarted_with(w, 10); restarted_read_only(w); w.kill(3) }, "StartOperation"),
        ("MariaDB has rolled back what it had only shown", rolled_back_in_crash, "StartOperation"),
        ("no replica can tell that from a restore", |w| { rolled_back_in_crash(w); w.inspect(1, "USAGE", &[]); w.kill(2); w.kill(3) }, "may have lost data"),
        ("they were unreachable, and may have received it", |w| {
            rolled_back_in_crash(w); w.kill(2); w.kill(3); w.history.down_before_primary.extend([id(2), id(3)]);
        }, "may have lost data"),
        ("it was restored together with a replica", |w| {
            restarted_read_only(w); w.kill(3); w.replica_record(1).checkpoint.as_mut().unwrap().written = 11;
        }, "may have lost data"),
        ("a replica has had that", replica_has_it, "lost transactions"),
        ("the nodes have restarted too, and a replica had kept up", |w| { restarted_read_only(w); w.kill(3) }, "StartOperation"),
        ("it may have been restored unseen", |w| { restarted_read_only(w); w.replica_record(2).keeps_up = false; w.kill(3) }, "may have lost data"),
        ("it did not before the restart", |w| { restarted_with(w, 10); restarted_read_only(w); w.kill(3); w.start(1).wrote_unsynced = true }, "may have lost data"),
        ("it has lost transactions", |w| { restarted_read_only(w); with_lost_history(w) }, NOTHING),
        ("without GTIDs, its replicas have reconnected", |w| restarted_unsynced(w, "binlog.2"), "StartOperation"),
        ("one of them has not", |w| restarted_unsynced(w, "binlog.1"), "has not reconnected"),
        ("a stopped one stands at the end of a file", |w| stopped_at(w, "binlog.1", 500), "StartOperation"),
        ("it stands beyond the end", |w| stopped_at(w, "binlog.1", 501), "has shortened its binlog"),
        ("it was rejected because its file is purged", |w| { stopped_at(w, "binlog.0", 501); w.facts(3).channels[0].receiver_error = Some((1236, String::new())) }, "StartOperation"),
    ]),
    ("follow a primary that replaced an unreachable one by hand", &[
        ("the other replica follows", promoted_by_hand, "ReplacePrimary"),
        ("it lacks some of the old primary's transactions", |w| { promoted_by_hand(w); w.facts(2).executed = primary_gtids(7) }, NOTHING),
        ("it does not", |w| { promoted_by_hand(w); w.follow(3, 1) }, NOTHING),
        ("only the leader has lost the primary", |w| { promoted_by_hand(w); w.state.verdicts.clear() }, NOTHING),
        ("it was writable when it was discovered", |w| { promoted_by_hand(w); w.start(2).found_writable = true }, NOTHING),
    ]),
    ("follow a primary that was changed by hand", &[
        ("a split-off copy lacks the primary's transactions", |w| { split_off(w); w.facts(1).executed = primary_gtids(20) }, NOTHING),
        ("it lacks none", split_off, "FollowPrimary"),
    ]),
    ("record the replication that operators have stopped", &[
        ("an applier is stopped in downtime", |w| { w.downtime(3); stop_applier(w) }, "applier: true"),
        ("it runs until a position", |w| { w.downtime(3); w.facts(3).channels[0].has_until_condition = true }, "applier: true"),
        ("a restart in downtime has left it stopped", |w| { w.downtime(3); stop_applier(w); w.restart(3) }, NOTHING),
        ("it is stopped outside downtime", stop_applier, NOTHING),
        ("the downtime has ended", |w| { stop_applier(w); w.cluster().desired.stopped.insert(id(3), StoppedThreads { receiver: false, applier: true }); }, NOTHING),
        ("it had failed before", |w| { stop_applier(w); w.facts(3).channels[0].applier_error = Some((1062, String::new())); w.cluster().desired.stopped.insert(id(3), StoppedThreads { receiver: false, applier: true }); }, NOTHING),
        ("a receiver ends in downtime while it reconnects", |w| { w.downtime(3); super::repairs::out_of_retries(w) }, NOTHING),
        ("it was stopped by a command", |w| { super::repairs::out_of_retries(w); w.cluster().desired.stopped.insert(id(3), StoppedThreads { receiver: true, applier: false }); }, NOTHING),
        ("it runs again", |w| { w.cluster().desired.stopped.insert(id(3), StoppedThreads { receiver: false, applier: true }); }, "SetDesired"),
    ]),
];
