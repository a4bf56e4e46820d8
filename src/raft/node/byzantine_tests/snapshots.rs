//! Tests of invalid and undecodable snapshots.

use std::collections::BTreeMap;

use openraft::Membership;
use proptest::prelude::*;
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::{Response, Status};

use super::{assert_rejected, assert_still_running, id, membership, start_follower};
use crate::machine::SnapshotImage;
use crate::node::test_env::{TestEnv, eventually};
use crate::types::{LogId, NodeInfo, SnapshotMeta, StoredMembership, Vote};
use quorate_proto::raft::v1::raft_client::RaftClient;
use quorate_proto::raft::v1::{Frame, SnapshotPart, snapshot_part};
use test_support::corrupt::{cases, corruptions};

fn header_part(
    vote: Vote,
    last: Option<LogId>,
    members: Option<(LogId, Membership<u64, NodeInfo>)>,
) -> snapshot_part::Part {
    let last_membership = members
        .map_or_else(StoredMembership::default, |(id, members)| StoredMembership::new(Some(id), members));
    let meta = SnapshotMeta { last_log_id: last, last_membership };
    snapshot_part::Part::Head(rmp_serde::to_vec_named(&(vote, meta)).expect("encode"))
}

/// Sends snapshot parts over a real connection, which is the only way to get a gRPC stream.
async fn send(env: &TestEnv, parts: Vec<Option<snapshot_part::Part>>) -> Result<Response<Frame>, Status> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("address");
    let serving = tonic::transport::Server::builder().add_service(env.raft.grpc_service());
    let serving = tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
    let mut client = RaftClient::connect(format!("http://{address}")).await.expect("connect");
    let parts = parts.into_iter().map(|part| SnapshotPart { part });
    let response = client.snapshot(env.with_identity(tokio_stream::iter(parts.collect::<Vec<_>>()))).await;
    serving.abort();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_snapshots_are_rejected_with_a_reason() {
    let env = start_follower().await;
    let leader = Vote::new_committed(2, 2);
    let (image, stored) = (env.raft.pin_applied().image(), env.raft.inner.applied.membership());
    let whole = image.encode().expect("encode");
    let good = stored.membership().clone();
    let data = |bytes: &[u8]| Some(snapshot_part::Part::Data(bytes.to_vec()));
    let valid_header = || Some(header_part(leader, Some(id(2, 9)), Some((id(1, 0), good.clone()))));
    let half = &whole[..whole.len() / 2];
    let cases: Vec<(&str, Vec<Option<snapshot_part::Part>>, &str)> = vec![
        ("empty stream", vec![], "must begin with its header"),
        ("no header", vec![data(&whole)], "must begin with its header"),
        ("undecodable header", vec![Some(snapshot_part::Part::Head(vec![0xc1; 40]))], "cannot be decoded"),
        ("an empty part", vec![valid_header(), None], "an empty part"),
        ("two headers", vec![valid_header(), valid_header()], "more than one header"),
        (
            "no last log id",
            vec![Some(header_part(leader, None, Some((id(1, 0), good.clone()))))],
            "has no last log id",
        ),
        (
            "names a third node as leader",
            vec![Some(header_part(Vote::new_committed(2, 3), Some(id(2, 9)), None))],
            "node 2 sent a vote that names node 3",
        ),
        (
            "maximum index",
            vec![Some(header_part(leader, Some(id(2, u64::MAX)), None))],
            "implausible log index 18446744073709551615",
        ),
        (
            "from a later term",
            vec![Some(header_part(leader, Some(id(3, 9)), None))],
            "from term 3, later than the message's term 2",
        ),
        (
            "conflicts with a committed entry",
            vec![Some(header_part(leader, Some(id(2, 0)), Some((id(1, 0), good.clone()))))],
            "but entry 0 of term 1 is committed on this node",
        ),
        ("no membership", vec![Some(header_part(leader, Some(id(2, 9)), None))], "has no membership"),
        (
            "a later membership",
            vec![Some(header_part(leader, Some(id(2, 9)), Some((id(2, 10), good.clone()))))],
            "after its last entry",
        ),
        (
            "no voters",
            vec![Some(header_part(leader, Some(id(2, 9)), Some((id(1, 0), membership(&[], &[])))))],
            "has no voters",
        ),
        ("no data", vec![valid_header()], "the snapshot is damaged"),
        ("truncated data", vec![valid_header(), data(half)], "the snapshot is damaged"),
        ("nonsense", vec![valid_header(), data(&[0xff; 5_000])], "the snapshot is damaged"),
    ];
    for (name, parts, expected) in cases {
        assert_rejected(name, send(&env, parts).await, expected);
    }
    assert_eq!((env.raft.status().snapshot, env.raft.status().stopped), (None, None));
    // A valid snapshot is installed, even in very small chunks.
    let mut parts = vec![valid_header()];
    parts.extend(whole.chunks(7).map(data));
    send(&env, parts).await.expect("the snapshot is accepted");
    eventually("the snapshot is installed", || env.raft.status().snapshot.filter(|index| *index == 9)).await;
    assert_still_running(&env).await;
    env.raft.shutdown().await;
}

proptest! {
    #![proptest_config(cases(150))]

    #[test]
    fn corrupted_snapshot_decodes_or_fails_with_a_short_error(count in 0..40_u64, spoils in corruptions()) {
        let mut image = SnapshotImage {
            format: 1,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            members_ever: BTreeMap::new(),
            state: Default::default(),
        };
        image.members_ever.extend((0..count).map(|id| (id, format!("incarnation {id}"))));
        let mut bytes = image.encode().unwrap().to_vec();
        spoils.iter().for_each(|spoil| spoil.apply(&mut bytes));
        match SnapshotImage::decode(&bytes) {
            Ok(image) => prop_assert!(SnapshotImage::decode(&image.encode().unwrap()).is_ok()),
            Err(error) => prop_assert!(error.to_string().len() < 1_000, "{}", error),
        }
    }
}
