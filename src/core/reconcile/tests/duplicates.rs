//! The tables of the rules about servers that use a member's identity.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World},
};
use crate::{
    samples::{self, id},
    structure::{Durability, duplicates::Duplicate},
};
use quorate_model::facts::{DumpClient, ListedReplica, Receiver};

fn entry_at(n: u32) -> ListedReplica {
    ListedReplica { server_id: 2, address: Some(samples::address(n)), server_uuid: Some(id(2).0) }
}

/// Makes the primary list the identity of server 2 at the address of server `n`.
fn listed_at(w: &mut World, n: u32) {
    w.facts(1).replicas = Some(vec![entry_at(n)]);
}

/// Starts a copy of server 2 at the address of server 4, which displaces the original.
fn copied(w: &mut World) {
    let mut copy = w.facts(2).clone();
    copy.started_at_s = Some(900);
    w.non_members.insert(samples::address(4), copy);
    listed_at(w, 4);
    w.facts(2).channels[0].receiver = Receiver::Connecting;
}

fn copy(w: &mut World) -> &mut quorate_model::facts::ServerFacts {
    w.non_members.get_mut(&samples::address(4)).unwrap()
}

/// Lets the reconciler see the present facts, this many seconds before its pass.
fn observe(w: &mut World, seconds_ago: u64) {
    let mut history = std::mem::take(&mut w.history);
    history.update(&w.view(NOW_MS - seconds_ago * 1_000));
    w.history = history;
}

/// Lets the reconciler see server 2 lose its connection and get it back, once a second.
fn reconnected(w: &mut World, times: u64, error: Option<u32>) {
    for seconds_ago in (0..times).rev() {
        for receiver in [Receiver::Connecting, Receiver::Running] {
            let channel = &mut w.facts(2).channels[0];
            (channel.receiver, channel.receiver_error) = (receiver, error.map(|code| (code, String::new())));
            observe(w, seconds_ago);
        }
    }
}

/// Lets the reconciler see the identity of server 2 listed at its own address and at that of server `n`, once a second
/// and with these dump threads. Server 2 is connected at every probe, and the second entry is gone in the end.
fn listed_twice(w: &mut World, n: u32, dump_threads: &[u64]) {
    for (seconds_ago, id) in (0..dump_threads.len() as u64).rev().zip(dump_threads.iter().copied()) {
        w.facts(1).replicas = Some(vec![entry_at(2), entry_at(n)]);
        w.facts(1).dump_clients =
            Some(vec![DumpClient { id, user: "repl".into(), host: "db".into(), ..DumpClient::default() }]);
        observe(w, seconds_ago);
    }
    listed_at(w, 2);
}

/// Lets the reconciler see the primary's count of replica connections change, this many seconds before its pass.
fn counted(w: &mut World, counts: [u64; 2], seconds_ago: u64) {
    for count in counts {
        w.facts(1).replica_connections = Some(count);
        observe(w, seconds_ago);
    }
}

fn rejected(w: &mut World) {
    let channel = &mut w.facts(2).channels[0];
    (channel.receiver, channel.receiver_error) = (Receiver::Stopped, Some((13_114, String::new())));
}

fn on_record(w: &mut World, may_acknowledge: bool) {
    let duplicate = Duplicate { address: Some(samples::address(4)), source: id(1), may_acknowledge };
    w.cluster().duplicates.insert(id(2), duplicate);
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("look for a server with a member's identity", &[
        ("a copy responds at the listed address", copied, "may_acknowledge: true"),
        ("the copy does not acknowledge", |w| { w.disable_acks(2); copied(w); }, "may_acknowledge: false"),
        ("the listed address is the member's own", |w| { copied(w); copy(w).started_at_s = Some(1); }, NOTHING),
        ("two take turns under one name", |w| { listed_at(w, 2); reconnected(w, 3, None); }, "address: None"),
        ("a copy connects only for a moment", |w| {
            copied(w);
            w.facts(2).channels[0].receiver = Receiver::Running;
            listed_twice(w, 4, &[7]);
        }, "address: Some"),
        ("a copy with the same name connects only for moments", |w| listed_twice(w, 2, &[7, 9, 11]), "address: None"),
        ("the primary still lists the member's previous connection", |w| listed_twice(w, 2, &[7, 7, 7]), NOTHING),
        ("the member reconnected twice", |w| reconnected(w, 2, None), NOTHING),
        ("the member could not reach the primary", |w| reconnected(w, 3, Some(2003)), NOTHING),
        ("its link is unreliable", |w| reconnected(w, 3, Some(2013)), NOTHING),
        ("the primary has too many connections", |w| reconnected(w, 3, Some(1040)), NOTHING),
        ("an operation restarted its IO thread", |w| { w.moving.insert(id(2)); reconnected(w, 3, None); }, NOTHING),
        ("the primary has rejected the member and still lists it", |w| { listed_at(w, 2); rejected(w); }, "may_acknowledge: true"),
        ("the primary has rejected it for another reason", rejected, NOTHING),
        ("the copy has a UUID of its own", |w| { listed_at(w, 4); w.facts(1).replicas.as_mut().unwrap()[0].server_uuid = Some(id(9).0); }, "Some(Duplicate"),
        ("the copy is still there", |w| { copied(w); on_record(w, true); }, NOTHING),
        ("the copy has gone", |w| on_record(w, true), "duplicate: None"),
        ("the member has just been disconnected again", |w| { on_record(w, true); reconnected(w, 1, None); }, NOTHING),
        ("the primary is down", |w| { on_record(w, true); w.kill(1); }, NOTHING),
    ]),
    ("list the replicas after a new connection", &[
        ("a replica has just connected", |w| counted(w, [2, 3], 0), "Refresh"),
        ("it connected a while ago", |w| counted(w, [2, 3], 5), NOTHING),
        ("no replica has connected", |w| counted(w, [2, 2], 0), NOTHING),
    ]),
    ("record the semi-sync replicas", &[
        ("a copy may acknowledge", |w| on_record(w, true), "unknown semi-sync replica 1"),
        ("a copy does not acknowledge", |w| on_record(w, false), NOTHING),
    ]),
    ("record an unknown semi-sync replica", &[
        ("an acker waits for its turn", |w| w.facts(2).channels[0].receiver = Receiver::Connecting, "unknown semi-sync replica 1"),
        ("an acker is cut off from the primary", |w| {
            let channel = &mut w.facts(2).channels[0];
            (channel.receiver, channel.receiver_error) = (Receiver::Connecting, Some((2003, String::new())));
        }, NOTHING),
    ]),
    ("retire a former semi-sync replica", &[
        ("the unknown replica is a copy that is still there", |w| {
            on_record(w, true);
            w.cluster().durability = w.cluster().durability.clone().with_ackers([Durability::unknown_acker(1)]);
        }, NOTHING),
    ]),
];
