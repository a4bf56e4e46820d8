//! Builds the reachability matrix: which nodes reach which servers, and which replicas reach their sources.

use std::collections::BTreeMap;

use quorate_proto::v1 as pb;

/// Returns one row for each server. `local` is this node's id and its view of the members; `remote` holds the
/// views of the other nodes that responded.
pub fn reach(local: (u64, Vec<pb::Member>), remote: BTreeMap<u64, Vec<pb::Member>>) -> Vec<pb::Reach> {
    let (local_id, members) = local;
    let views: BTreeMap<u64, Vec<pb::Member>> =
        remote.into_iter().chain([(local_id, members.clone())]).collect();
    let probe_result = |member: &pb::Member, node: u64| {
        let view = views.get(&node)?.iter().find(|view| view.server == member.server)?;
        let answers = view.last_attempt == "answered";
        let how = if view.last_attempt.is_empty() { "not probed yet" } else { &view.last_attempt };
        Some(pb::ReachedBy { node, answers, how: how.to_owned() })
    };
    let row = |member: pb::Member| {
        // Any node that reaches a replica knows the state of its IO thread.
        let all = views.values().flatten().filter(|view| view.server == member.server);
        let mut live = all.filter_map(|view| view.live.as_ref()).filter(|live| live.fresh);
        let receiver = live.next().map(|live| live.receiver.clone()).unwrap_or_default();
        pb::Reach {
            nodes: views.keys().filter_map(|node| probe_result(&member, *node)).collect(),
            server: member.address,
            source: member.source,
            receiver,
        }
    };
    members.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_combine_the_views_of_all_nodes() {
        let member = |server: &str, last_attempt: &str, receiver: &str| pb::Member {
            server: server.into(),
            address: format!("{server}:3306"),
            source: if server == "db1" { String::new() } else { "db1:3306".into() },
            last_attempt: last_attempt.into(),
            live: Some(pb::Live {
                fresh: last_attempt == "answered",
                receiver: receiver.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let local = vec![member("db1", "silent", ""), member("db2", "connection refused", "running")];
        let remote = vec![member("db1", "answered", ""), member("db2", "answered", "connecting")];
        let reach = reach((1, local), [(3, remote)].into());
        let [db1, db2] = &reach[..] else { panic!("{reach:?}") };
        let results = |row: &pb::Reach| row.nodes.iter().map(|n| (n.node, n.answers)).collect::<Vec<_>>();
        assert_eq!((results(db1), results(db2)), (vec![(1, false), (3, true)], vec![(1, false), (3, true)]));
        assert_eq!((db2.source.as_str(), db2.receiver.as_str()), ("db1:3306", "connecting"));
    }
}
