//! The tables of the rules that keep the records of members and of the group.

use super::{
    NOTHING, Table,
    world::{NOW_MS, World},
};
use crate::{
    analysis::{Code, observation::ProbeResult},
    samples::{self, id},
};
use quorate_model::upgrade::Release;
use quorate_model::{facts::ListedReplica, server::Flavor};

fn at_level(w: &mut World, level: u32) {
    w.state.feature_level = samples::older_level(level);
}

fn asynchronous(w: &mut World) {
    (w.cluster().durability, w.cluster().desired) = Default::default();
}

fn release(w: &mut World, node: u64) -> &mut Release {
    w.releases.get_mut(&node).unwrap()
}

/// Makes the primary's `SHOW REPLICAS` list server `n` at the address of server 4.
fn list_as_replica(w: &mut World, n: u32) {
    let entry =
        ListedReplica { server_id: n, address: Some(samples::address(4)), server_uuid: Some(id(n).0) };
    w.facts(1).replicas = Some(vec![entry]);
    w.non_members.insert(samples::address(4), samples::facts(Flavor::MySql, n));
}

fn inspect_channel(w: &mut World, name: &str) {
    let setups = [quorate_model::channel_setup::ChannelSetup::new(name, samples::address(1), "repl")];
    w.inspect(2, "USAGE", &[]);
    w.access(2).channels = setups.into();
}

fn report_other_identity(w: &mut World, seen: String) {
    w.observation(2).last_attempt = Some((NOW_MS, ProbeResult::WrongIdentity { seen }));
}

/// Simulates that an operator promoted server 2 by hand.
fn promoted_by_hand(w: &mut World) {
    w.set_read_only(1, true);
    w.set_read_only(2, false);
    w.facts(2).channels.clear();
    w.facts(1).channels = vec![samples::channel(Flavor::MySql, 2)];
    w.facts(3).channels = vec![samples::channel(Flavor::MySql, 2)];
}

/// Puts servers 2 and 3 into the datacenter `east`, and takes both down.
fn lost_datacenter(w: &mut World) {
    for n in [2, 3] {
        w.member(n).datacenter = Some("east".into());
        w.kill(n);
        w.peer_problems.insert((Code::UnreachableReplica, id(n)));
    }
}

#[rustfmt::skip]
pub const TABLES: &[Table] = &[
    ("adopt a primary", &[
        ("one server is writable", |w| w.cluster().primary = None, "SetPrimary"),
        ("a member is unreachable", |w| { w.cluster().primary = None; w.kill(3); }, NOTHING),
    ]),
    ("follow a primary that was changed by hand", &[
        ("all members agree", promoted_by_hand, "FollowPrimary"),
        ("the old primary has no source, and still has a replica", |w| { promoted_by_hand(w); w.follow(3, 1); w.facts(1).channels.clear(); }, NOTHING),
    ]),
    ("report an unclear primary", &[("two are writable", |w| { promoted_by_hand(w); w.set_read_only(1, false); w.facts(1).channels.clear(); }, "Alert")]),
    ("record the options of the channels", &[
        ("a replica has been inspected", |w| inspect_channel(w, ""), "RecordChannels"),
        ("the channel leads to another cluster", |w| inspect_channel(w, "west"), NOTHING),
    ]),
    ("record a gap in a server's binlogs", &[
        ("a MariaDB replica does not log", |w| { w.cluster().flavor = Flavor::MariaDb; w.facts(3).log_replica_updates = false; }, "RecordGap"),
        ("MySQL lists such transactions as purged", |w| w.facts(3).log_replica_updates = false, NOTHING),
    ]),
    ("record changed members", &[
        ("a replica was moved by hand", |w| w.facts(3).channels = vec![samples::channel(Flavor::MySql, 2)], "db3:3306 replicates from db2:3306"),
        ("the probe began before the last switchover ended", |w| { w.facts(3).channels = vec![samples::channel(Flavor::MySql, 2)]; w.observation(3).asked_ms = Some(9); }, NOTHING),
        ("another server answers", |w| report_other_identity(w, "mysql server_id 77".into()), "Changed"),
        ("that same server was confirmed since", |w| report_other_identity(w, samples::identity(Flavor::MySql, 2).to_string()), NOTHING),
    ]),
    ("record replicas without a source", &[("its channel was removed", |w| w.facts(3).channels.clear(), "db3:3306 replicates from no member")]),
    ("recognise a server", &[("another MariaDB server answers", |w| {
        w.cluster().flavor = Flavor::MariaDb;
        report_other_identity(w, "mariadb server_id 77".into());
        w.non_members.insert(samples::address(2), samples::facts(Flavor::MariaDb, 77));
    }, "Changed")]),
    ("adopt a listed replica", &[
        ("it is new", |w| list_as_replica(w, 4), "new replica db4:3306"),
        ("it replicates from elsewhere", |w| { list_as_replica(w, 4); w.non_members.values_mut().for_each(|facts| facts.channels.clear()); }, "Fail"),
        ("a member that answers is listed at another address", |w| list_as_replica(w, 3), NOTHING),
        ("a member has moved", |w| { list_as_replica(w, 3); w.kill(3); }, "db3:3306 is at db4:3306 now"),
    ]),
    ("ask servers for their datacenter", &[
        ("they answer", |w| w.state.policy.datacenter_query = Some("SELECT east".into()), "RecordSites"),
        ("the query is wrong", |w| w.state.policy.datacenter_query = Some("SELCT".into()), "syntax error"),
    ]),
    ("raise the feature level", &[
        ("every voter supports the new level", |w| at_level(w, 13), "RaiseLevel { level: 14"),
        ("a cluster would lose its failover", |w| { at_level(w, 13); asynchronous(w); }, NOTHING),
        ("that cluster is never failed over", |w| { at_level(w, 13); asynchronous(w); w.state.policy.failover_clusters.clear(); }, "level: 14"),
        ("an older group with such a cluster", |w| { at_level(w, 7); asynchronous(w); }, "level: 13"),
        ("one voter runs 0.5.0", |w| { at_level(w, 13); release(w, 2).level = 13; }, "Fail"),
        ("a follower holds the upgrade", |w| { at_level(w, 13); release(w, 2).holds = true; }, "Fail"),
        ("the leader holds the upgrade", |w| { at_level(w, 13); release(w, 1).holds = true; }, "Fail"),
        ("one voter is unreachable", |w| { at_level(w, 13); w.releases.remove(&2); }, "Fail"),
        ("a non-voter runs 0.5.0", |w| { at_level(w, 13); let old = Release { level: 13, ..release(w, 3).clone() }; w.releases.insert(9, old); }, "level: 14"),
        ("every voter of an old group is upgraded", |w| at_level(w, 7), "level: 13"),
        ("a voter of an old group is down, and may hold it", |w| { at_level(w, 7); w.releases.remove(&2); }, "Fail"),
        ("an old group has an old voter", |w| { at_level(w, 12); release(w, 2).level = 12; }, "Fail"),
        ("an old group is held", |w| { at_level(w, 12); release(w, 2).holds = true; }, "Fail"),
    ]),
    ("give the group an id", &[("it has none", |w| w.state.group_id = None, "UpdateMembers")]),
    ("let expiries take effect", &[("a downtime is over", |w| w.downtime(2), "Tick")]),
    ("report a datacenter's reachability", &[
        ("a majority reaches none of it", lost_datacenter, "datacenter east is lost"),
        ("the other nodes reach it", |w| { lost_datacenter(w); w.peer_problems.clear(); }, NOTHING),
    ]),
];
