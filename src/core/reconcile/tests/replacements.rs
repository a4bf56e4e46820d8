//! The tables of the rules about servers whose data was replaced.

use super::{
    NOTHING, Table,
    prepared_xa::{checked, returned},
    world::{World, primary_gtids},
};
use crate::{
    plan::replacement,
    reconcile::Task,
    replicated::Change,
    samples::{self, id},
};
use quorate_model::{
    facts::Receiver,
    gtid::GtidSet,
    inventory::{Binlogs, FiltersAndEvents, OldestBinlog},
    server::Flavor,
};

/// Gives server 3 an inventory of its present run, with the binlogs from 1 to `newest`.
fn inventory(w: &mut World, newest: u32) {
    let facts = w.facts(3);
    let read_at_s = facts.started_at_s.unwrap() + facts.uptime_s.unwrap();
    let oldest =
        OldestBinlog { name: "binlog.000001".into(), writer: facts.identity.server_id, follows: None };
    let binlogs = Binlogs { read_at_s, newest: format!("binlog.{newest:06}"), oldest: Some(oldest) };
    let (started_at_s, binlogs) = (facts.started_at_s, Some(Box::new(binlogs)));
    facts.routine = Some(FiltersAndEvents { started_at_s, binlogs, ..FiltersAndEvents::default() });
}

fn binlogs(w: &mut World) -> &mut Binlogs {
    w.facts(3).routine.as_mut().unwrap().binlogs.as_mut().unwrap()
}

fn oldest(w: &mut World) -> &mut OldestBinlog {
    binlogs(w).oldest.as_mut().unwrap()
}

fn known(w: &mut World, newest: u32) {
    w.facts(3).durability.get_or_insert((1, 1));
    inventory(w, newest);
    let baseline = replacement::baseline(w.facts(3)).unwrap();
    w.state.baselines.insert(id(3), baseline);
}

fn stop(w: &mut World) {
    for channel in &mut w.facts(3).channels {
        (channel.receiver, channel.applier_running) = (Receiver::Stopped, false);
    }
}

/// Restarts server 3 with its replication stopped. It wrote to binlog `before`, and now writes to `now`.
fn back(w: &mut World, before: u32, now: u32) {
    known(w, before);
    w.restart(3);
    stop(w);
    inventory(w, now);
}

fn later(w: &mut World, newest: u32) {
    *w.facts(3).uptime_s.as_mut().unwrap() += 60;
    inventory(w, newest);
}

fn examined(w: &mut World) {
    if let Some(Task::Propose(change)) = w.task_of("record what the servers' data looks like") {
        w.apply(change);
    }
}

fn mariadb_back_with(w: &mut World, executed: &str) {
    let set = |text| GtidSet::parse(Flavor::MariaDb, text).unwrap();
    let facts = w.facts(3);
    (facts.identity.flavor, facts.executed, facts.connections) =
        (Flavor::MariaDb, set("0-1-900"), Some((1, 151)));
    back(w, 7, 8);
    w.facts(3).executed = set(executed);
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("quarantine a server whose data was replaced", &[
        ("it has only restarted", |w| back(w, 7, 8), NOTHING),
        ("MariaDB has trimmed its last binlog away", |w| back(w, 7, 7), NOTHING),
        ("its binlogs are named after a new host", |w| { back(w, 7, 1); binlogs(w).newest = "h2-bin.000001".into() }, NOTHING),
        ("a backup had no binlogs", |w| back(w, 7, 2), "EarlierBinlog"),
        ("it had only one before", |w| back(w, 1, 1), "EarlierBinlog"),
        ("it is a former primary", |w| { returned(w); back(w, 1, 1) }, "EarlierBinlog"),
        ("a backup had another server's binlogs", |w| { back(w, 7, 9); oldest(w).writer = 99 }, "ForeignBinlog"),
        ("it was cloned", |w| { back(w, 1, 2); oldest(w).follows = Some(primary_gtids(11)) }, "RewrittenBinlog"),
        ("its start has purged old binlogs", |w| {
            back(w, 1, 2); oldest(w).follows = Some(primary_gtids(11)); oldest(w).name = "binlog.000002".into();
        }, NOTHING),
        ("it is back at a snapshot", |w| { back(w, 7, 8); w.facts(3).executed = primary_gtids(9) }, "LostTransactions"),
        ("it has lost unsynced commits", |w| {
            w.facts(3).durability = Some((0, 2)); back(w, 7, 8); w.facts(3).executed = primary_gtids(9);
        }, NOTHING),
        ("MariaDB has lost commits that were under way", |w| mariadb_back_with(w, "0-1-890"), NOTHING),
        ("MariaDB has lost more", |w| mariadb_back_with(w, "0-1-500"), "LostTransactions"),
        ("it was reset without a restart", |w| { known(w, 7); stop(w); later(w, 1) }, "EarlierBinlog"),
        ("a new leader has an older inventory", |w| { known(w, 7); stop(w); inventory(w, 6) }, NOTHING),
        ("its operator has started it", |w| { back(w, 7, 1); w.follow(3, 1) }, NOTHING),
        ("its operator has confirmed it", |w| {
            back(w, 7, 1); let cluster = w.cluster().id.clone(); w.apply(Change::ConfirmMember { cluster, server: id(3) });
        }, NOTHING),
    ]),
    ("record what the servers' data looks like", &[
        ("a server is new", |w| inventory(w, 7), "binlog.000007"),
        ("the group is held at level 13", |w| { inventory(w, 7); w.state.feature_level = samples::older_level(13) }, NOTHING),
        ("it has only written more", |w| { known(w, 7); later(w, 7); w.facts(3).executed = primary_gtids(12) }, NOTHING),
        ("it has gone down since", |w| { known(w, 7); w.facts(3).executed = primary_gtids(12); w.kill(3) }, "RecordBaselines"),
        ("it has begun another binlog", |w| { known(w, 7); later(w, 8) }, "binlog.000008"),
        ("it has restarted", |w| back(w, 7, 8), "binlog.000008"),
        ("its inventory is from before that", |w| { known(w, 7); w.restart(3) }, NOTHING),
        ("it was restored", |w| back(w, 7, 1), NOTHING),
        ("it was restored, and replicates", |w| { back(w, 7, 1); w.follow(3, 1) }, "binlog.000001"),
    ]),
    ("start replication after a restart", &[
        ("its restart has not been examined", |w| back(w, 7, 8), NOTHING),
        ("it was an ordinary one", |w| { back(w, 7, 8); examined(w) }, "StartReplication"),
        ("it was restored", |w| { back(w, 7, 1); examined(w) }, NOTHING),
    ]),
    ("rejoin a server", &[
        ("it has only restarted", |w| { returned(w); checked(w, 3, None); back(w, 7, 8); examined(w) }, "Rejoin"),
        ("it was restored", |w| { returned(w); checked(w, 3, None); back(w, 7, 1); examined(w) }, NOTHING),
    ]),
];
