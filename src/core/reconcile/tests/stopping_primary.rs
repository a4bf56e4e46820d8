//! The table of the rule about a primary that is shutting down.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World, primary_gtids},
};
use quorate_model::facts::Receiver;

/// Begins the primary's shutdown. Its replicas stay connected, and have applied everything.
fn stopping(w: &mut World) {
    w.kill(1);
    w.observation(1).answered_ms = Some(NOW_MS - 300);
    (2..=3).for_each(|n| receive(w, n, 10));
}

fn receive(w: &mut World, n: u32, last: u32) {
    w.facts(n).channels[0].received = primary_gtids(last);
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("fence a primary that is shutting down", &[
        ("its replicas have everything", stopping, "FenceStopping"),
        ("they have more than its last probe showed", |w| {
            stopping(w); receive(w, 2, 12); receive(w, 3, 12); w.facts(3).executed = primary_gtids(12);
        }, ":1-12"),
        ("one of them is down", |w| { stopping(w); w.kill(3); }, "FenceStopping"),
        ("one of them is still receiving", |w| { stopping(w); receive(w, 2, 12); }, NOTHING),
        ("both lack a commit", |w| { stopping(w); w.facts(1).executed = primary_gtids(11); }, NOTHING),
        ("neither has applied everything", |w| { stopping(w); receive(w, 2, 12); receive(w, 3, 12); }, NOTHING),
        ("an XA transaction is prepared", |w| { stopping(w); w.has_prepared_xa = true; }, NOTHING),
        ("a firewall rejects the leader's packets", |w| { stopping(w); w.history.hung_up.clear(); }, NOTHING),
        ("it has crashed", |w| {
            stopping(w); (2..=3).for_each(|n| w.facts(n).channels[0].receiver = Receiver::Connecting);
        }, NOTHING),
        ("a shutdown would be over", |w| { stopping(w); w.observation(1).answered_ms = Some(NOW_MS - 8_000); }, NOTHING),
        ("it runs MySQL 8.0.28", |w| { stopping(w); w.facts(1).version.number = (8, 0, 28); }, NOTHING),
        ("it has no GTIDs", |w| { stopping(w); w.without_gtids(); }, NOTHING),
        ("recoveries are disabled", |w| { stopping(w); w.cluster().recoveries.enabled = false; }, NOTHING),
    ]),
];
