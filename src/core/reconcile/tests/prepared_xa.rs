//! The tables of the rules about a former primary's prepared XA transactions.

use super::{NOTHING, Table, world::World};
use crate::{
    replicated::{prepared_xa::XaCheck, recovery::Waiver},
    samples::{self, id},
};
use quorate_model::server::Flavor;

/// Makes server 3 a fenced former primary.
pub(super) fn returned(w: &mut World) {
    let task = samples::rejoin_task(3);
    w.state.rejoin_tasks.insert(task.id, task);
    (w.facts(3).channels, w.facts(3).dump_clients) = (Vec::new(), Some(Vec::new()));
}

pub(super) fn checked(w: &mut World, n: u32, held_up_to: Option<u64>) {
    w.state.xa_checks.insert(
        id(n),
        XaCheck { demotion: samples::rejoin_task(3).id, held_up_to, was_fenced_offline: false },
    );
}

fn switched_over(w: &mut World, waived: &[Waiver]) {
    w.after_failover().waived = waived.to_vec();
    (w.facts(3).dump_clients, w.unfinished) = (Some(Vec::new()), [40, 42, 0, 0]);
}

fn held(w: &mut World, unfinished: [u64; 4]) {
    checked(w, 3, Some(42));
    w.unfinished = unfinished;
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("keep applications from a former primary's XA transactions", &[
        ("it has some", |w| { returned(w); w.unfinished = [40, 42, 0, 0] }, "held_up_to: Some(42)"),
        ("it has none", returned, "held_up_to: None"),
        ("it has been checked", |w| { returned(w); checked(w, 3, None) }, NOTHING),
        ("it is not fenced yet", |w| { returned(w); w.set_read_only(3, false) }, NOTHING),
        ("MariaDB refuses the commit itself", |w| { returned(w); w.cluster().flavor = Flavor::MariaDb }, NOTHING),
        ("the group is held at level 13", |w| { returned(w); w.state.feature_level = samples::older_level(13) }, NOTHING),
        ("a switchover has waived its check", |w| switched_over(w, &[Waiver::PreparedXa]), "held_up_to: Some(42)"),
        ("a switchover has found none", |w| switched_over(w, &[]), NOTHING),
        ("it admits applications", |w| held(w, [40, 42, 0, 0]), "SetOfflineMode { on: true }"),
        ("it would after a restart", |w| held(w, [40, 42, 1, 0]), "SetOfflineMode { on: true }"),
        ("one is left", |w| held(w, [42, 50, 1, 1]), NOTHING),
        ("only replicated ones are left", |w| held(w, [43, 50, 1, 1]), "SetOfflineMode { on: false }"),
        ("it would restart offline", |w| held(w, [0, 0, 0, 1]), "SetOfflineMode { on: false }"),
        ("it is open again", |w| held(w, [0; 4]), "held_up_to: None"),
        ("it is the primary again", |w| { checked(w, 1, Some(42)); w.unfinished = [40, 42, 1, 1] }, "on: false"),
    ]),
    ("rejoin a server", &[
        ("it has not been checked for XA transactions", returned, NOTHING),
        ("it is kept offline", |w| { returned(w); checked(w, 3, Some(42)) }, "Rejoin"),
    ]),
];
