//! The tables of the rules that record how replicas differ from their primary.

use super::{
    NOTHING, Table,
    world::{World, primary_gtids},
};
use crate::{
    replicated::divergence::{ErrantRecord, Harm, Unsent, Update},
    samples::{self, id, set},
};
use quorate_model::{gtid::GtidSet, server::Flavor};

fn third(range: &str) -> GtidSet {
    set(&format!("{}:{range}", id(3)))
}

fn update(w: &mut World, update: Update) {
    let cluster = w.cluster().id.clone();
    w.state.update_divergence(&cluster, update);
}

/// Gives server 3 errant transactions, of which the first is on record.
fn errant(w: &mut World, range: &str, change: fn(&mut ErrantRecord)) {
    w.facts(3).executed.merge(&third(range));
    let mut record = ErrantRecord { seen: third("1"), ..ErrantRecord::new(Flavor::MySql) };
    change(&mut record);
    update(w, Update::Errant(id(3), Some(Box::new(record))));
}

fn harmless(record: &mut ErrantRecord) {
    record.harmless = third("1");
}

fn harmful(record: &mut ErrantRecord) {
    record.harm = Some(Harm::Data(third("1")));
}

fn load_dump(w: &mut World) {
    let dump = set(&format!("{}:1-5000", id(9)));
    w.facts(1).executed.merge(&dump);
    w.facts(1).purged = Some(dump);
}

#[rustfmt::skip]
pub(super) const TABLES: &[Table] = &[
    ("record the writes of earlier primaries", &[
        ("a replica has been the primary", |w| [1, 3].into_iter().for_each(|n| w.facts(n).executed.merge(&third("1-7"))), "Shared(Some("),
        ("only the replica has them", |w| w.facts(3).executed.merge(&third("1-7")), NOTHING),
        ("the primary has lost them", |w| { w.facts(3).executed.merge(&third("1")); update(w, Update::Shared(Some(third("1")))) }, NOTHING),
        ("the GTIDs have been reset", |w| update(w, Update::Shared(Some(third("1")))), "Shared(None)"),
    ]),
    ("record what the primary cannot send", &[
        ("a dump has been loaded", load_dump, "Unsent(Some("),
        ("the upgrade is held", |w| { load_dump(w); w.state.feature_level = samples::older_level(13) }, NOTHING),
        ("every replica has what is purged", |w| w.facts(1).purged = Some(primary_gtids(5)), NOTHING),
        ("the replicas have been reseeded", |w| {
            w.facts(1).purged = Some(primary_gtids(5));
            update(w, Update::Unsent(Some(Unsent { epoch: 1, gtids: primary_gtids(5) })));
        }, "Unsent(None)"),
    ]),
    ("examine errant transactions", &[
        ("a replica has written", |w| w.facts(3).executed.merge(&third("1")), "harm: None"),
        ("that is on record", |w| errant(w, "1", |_| ()), "harm: Some(Data("),
        ("the primary has died first", |w| { w.facts(3).executed.merge(&third("1")); w.kill(1) }, "harm: Some(Data("),
        ("it was harmless", |w| errant(w, "1", harmless), NOTHING),
        ("another one has followed", |w| errant(w, "1-2", harmless), "harm: Some(Data("),
        ("nothing is read after a harmful one", |w| errant(w, "1-9", harmful), NOTHING),
        ("the primary has adopted it", |w| { errant(w, "1", harmful); w.facts(1).executed.merge(&third("1")) }, ", None)"),
        ("its GTID has been removed", |w| { errant(w, "1", harmless); w.facts(3).executed = primary_gtids(10) }, ", None)"),
    ]),
];
