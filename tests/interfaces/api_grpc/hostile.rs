//! Tests misbehaving clients: every method with arbitrary fields and corrupted bytes, and requests that are
//! too long, too many or never finished. Each must get a canonical code and a reason, while other clients are
//! still served.

use std::time::Duration;

use proptest::prelude::*;
use quorate_api::{Limits, error_info};
use quorate_proto::v1::{
    self as pb, events_client::EventsClient, nodes_client::NodesClient, operations_client::OperationsClient,
    policy_client::PolicyClient, recovery_client::RecoveryClient, topology_client::TopologyClient,
};
use tokio::time::timeout;
use tonic::{Code, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};

use crate::api_grpc::{
    fake::{Fake, connect},
    metadata_value, reason,
    wire::{Raw, call, calls, descriptors, draws, request},
    world::Log,
};
use test_support::corrupt::{cases, corruptions};

/// A generous timeout for responses that should be immediate.
const TIMEOUT: Duration = Duration::from_secs(60);

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Checks that an error has a canonical code and a reason. Only errors from the transport, such as for a
/// message that cannot be decoded, may lack a reason.
fn check_error(
    path: &str,
    status: &Status,
    is_well_formed: bool,
) -> Result<(), proptest::test_runner::TestCaseError> {
    let waits =
        ["WaitRecovery", "WaitOperation", "WaitReseed", "WaitDrill"].iter().any(|call| path.ends_with(call))
            && matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
    let too_long = status.code() == Code::OutOfRange && status.message().contains("length too large");
    let by_transport =
        too_long || !is_well_formed && status.code() == Code::Internal && status.message().contains("decode");
    prop_assert!(
        waits
            || by_transport
            || (error_info(status).is_some()
                && status.code() != Code::Internal
                && status.code() != Code::Unknown),
        "{path}: {status:?}"
    );
    Ok(())
}

#[test]
fn every_call_with_arbitrary_fields_has_an_answer_or_a_reason() {
    let (runtime, set) = (runtime(), descriptors());
    let all = calls(&set);
    assert!(all.len() >= 30, "{}", all.len());
    let fake = Fake::leading(Log::after_failover());
    let channel = runtime.block_on(async { connect(fake.serve().await).await });
    proptest!(cases(600), |(which in any::<usize>(), draws in draws(), spoils in prop::option::of(corruptions()))| {
        let method = &all[which % all.len()];
        let mut body = request(&set, &method.input, &mut draws.clone(), 0);
        for spoil in spoils.iter().flatten() {
            spoil.apply(&mut body);
        }
        let end = runtime.block_on(async { timeout(TIMEOUT, call(channel.clone(), &method.path, body)).await });
        if let Err(status) = end.expect("the call returns") {
            check_error(&method.path, &status, spoils.is_none())?;
        }
    });
    // The node still serves requests.
    let clusters = runtime.block_on(async {
        TopologyClient::new(channel).list_clusters(pb::ListClustersRequest::default()).await
    });
    clusters.unwrap();
}

fn assert_refused<T: std::fmt::Debug>(
    name: &str,
    response: Result<tonic::Response<T>, Status>,
    code: Code,
    expected_reason: &str,
) {
    let status = response.expect_err(name);
    assert_eq!((status.code(), reason(&status).as_str()), (code, expected_reason), "{name}: {status}");
}

/// Without limits, each of these requests would produce an error too large to send, take seconds, or be
/// stored forever.
#[tokio::test]
async fn oversized_fields_are_refused_by_name() {
    let fake = Fake::leading(Log::after_failover());
    let channel = connect(fake.serve().await).await;
    let (mut topology, mut policy) =
        (TopologyClient::new(channel.clone()), PolicyClient::new(channel.clone()));
    let (mut recovery, mut operations) =
        (RecoveryClient::new(channel.clone()), OperationsClient::new(channel.clone()));

    for name in ["😀".repeat(200_000), "x".repeat(900_000), "%\u{7f}".repeat(100_000)] {
        let request = pb::GetClusterRequest { cluster: name, ..Default::default() };
        assert_refused("a long name", topology.get_cluster(request).await, Code::NotFound, "NOT_FOUND");
    }
    let setting =
        |key: &str, value: &str| pb::Setting { key: key.into(), value: value.into(), ..Default::default() };
    let settings = vec![setting("lag_s", "5"); 60_000];
    let set = policy.set_policy(pb::SetPolicyRequest { settings, ..Default::default() }).await;
    assert_refused("many settings", set, Code::InvalidArgument, "INVALID_ARGUMENT");
    for key in ["primary_probe_interval_ms", "silence_ms", "drain_max_ms", "lag_s", "audit_keep"] {
        for value in ["18446744073709551615", "9223372036854775808", "9223372036854775807"] {
            for validate_only in [true, false] {
                let request = pb::SetPolicyRequest {
                    settings: vec![setting(key, value)],
                    validate_only,
                    ..Default::default()
                };
                let status = policy.set_policy(request).await.expect_err(key);
                assert_eq!(status.code(), Code::InvalidArgument, "{status}");
                assert!(status.message().contains(key), "{status}");
            }
        }
    }
    for comment in
        ["c".repeat(1_001), "c\u{1b}[2J".to_owned(), "two\nlines".to_owned(), "\u{202e}".to_owned()]
    {
        let scope = Some(pb::acknowledge_request::Scope::All(true));
        let request = pb::AcknowledgeRequest { scope, comment: comment.clone(), ..Default::default() };
        let status = recovery.acknowledge(request).await.unwrap_err();
        assert_eq!(metadata_value(&status, "field"), "comment");
        let request = pb::SetMaintenanceRequest {
            cluster: "orders".into(),
            for_ms: 5,
            why: comment.clone(),
            ..Default::default()
        };
        assert_eq!(metadata_value(&operations.set_maintenance(request).await.unwrap_err(), "field"), "why");
        let request = pb::SetRecoveriesRequest { enabled: true, why: comment, ..Default::default() };
        assert_eq!(metadata_value(&operations.set_recoveries(request).await.unwrap_err(), "field"), "why");
    }
    let waive = vec![1; 100_000];
    let status = recovery
        .failover(pb::FailoverRequest { cluster: "orders".into(), waive, ..Default::default() })
        .await
        .unwrap_err();
    assert_eq!(metadata_value(&status, "field"), "waive");
    let mut events = EventsClient::new(channel.clone());
    let kinds = vec!["k".repeat(900_000)];
    let filter = Some(pb::EventFilter { kinds, ..Default::default() });
    let status =
        events.watch_events(pb::WatchEventsRequest { filter, ..Default::default() }).await.unwrap_err();
    assert_eq!(metadata_value(&status, "field"), "filter.kinds");
    // The transport rejects a request that exceeds the maximum size.
    let status = topology
        .set_alias(pb::SetAliasRequest { alias: "a".repeat(2 << 20), ..Default::default() })
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange, "{status}");
    assert!(fake.log().state.audit.iter().all(|entry| entry.text.len() < 3_000));
    topology.list_clusters(pb::ListClustersRequest::default()).await.unwrap();
}

/// Starts a request and never finishes it. Retries while the node refuses it as overloaded.
async fn stalled_request(channel: Channel) -> Status {
    loop {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        let never = futures::stream::pending::<Vec<u8>>();
        let path = PathAndQuery::from_static("/quorate.v1.Topology/ListClusters");
        match grpc.streaming(Request::new(never), path, Raw).await {
            Err(status) if reason(&status) == "OVERLOADED" => tokio::task::yield_now().await,
            end => return end.map(drop).unwrap_err(),
        }
    }
}

#[tokio::test]
async fn requests_that_never_end_take_no_room_from_others() {
    let fake = Fake::leading(Log::with_orders());
    let address = fake.serve().await;
    let (slow, other) = (connect(address).await, connect(address).await);
    let stalled: Vec<_> = (0..64).map(|_| tokio::spawn(stalled_request(slow.clone()))).collect();
    let mut topology = TopologyClient::new(slow.clone());
    let full = async {
        loop {
            match topology.list_clusters(pb::ListClustersRequest::default()).await {
                Ok(_) => tokio::task::yield_now().await,
                Err(status) => return status,
            }
        }
    };
    let status = timeout(TIMEOUT, full).await.expect("the connection reaches its limit");
    assert_eq!(
        (status.code(), reason(&status).as_str()),
        (Code::ResourceExhausted, "OVERLOADED"),
        "{status}"
    );
    TopologyClient::new(other)
        .list_clusters(pb::ListClustersRequest::default())
        .await
        .expect("others are served");
    for end in stalled {
        let status = timeout(TIMEOUT, end).await.expect("the request times out").unwrap();
        assert_eq!(reason(&status), "REQUEST_TOO_SLOW", "{status}");
    }
    topology.list_clusters(pb::ListClustersRequest::default()).await.expect("there is room again");
}

#[tokio::test]
async fn unfinished_requests_share_a_limit_of_bytes_that_spares_small_ones() {
    let fake = Fake::leading(Log::with_orders());
    let channel = connect(fake.serve().await).await;
    let unfinished = (0..32).map(|_| {
        let mut grpc = Grpc::new(channel.clone());
        Box::pin(async move {
            grpc.ready().await.unwrap();
            // A request with an unknown field of 896 KiB.
            let message = [vec![0xfa, 0x7f, 0x80, 0x80, 0x38], vec![0; 0x38 << 14]].concat();
            let endless =
                futures::StreamExt::chain(futures::stream::iter([message]), futures::stream::pending());
            let path = PathAndQuery::from_static("/quorate.v1.Topology/ListClusters");
            grpc.streaming(Request::new(endless), path, Raw).await.map(drop).unwrap_err()
        })
    });
    let (first, _, _others) = timeout(TIMEOUT, futures::future::select_all(unfinished)).await.unwrap();
    assert_eq!(reason(&first), "OVERLOADED", "{first}");
    TopologyClient::new(channel).list_clusters(pb::ListClustersRequest::default()).await.unwrap();
}

#[tokio::test]
async fn streams_and_connections_have_a_most() {
    let fake = Fake::leading(Log::with_orders());
    let address = fake.serve_limited(Limits { connections: 8, streams: 10 }).await;
    let channel = connect(address).await;
    let mut events = EventsClient::new(channel.clone());
    let mut open = Vec::new();
    for _ in 0..10 {
        open.push(events.watch_events(pb::WatchEventsRequest::default()).await.unwrap());
    }
    let eleventh = events.watch_events(pb::WatchEventsRequest::default()).await.unwrap_err();
    assert_eq!((eleventh.code(), reason(&eleventh).as_str()), (Code::ResourceExhausted, "OVERLOADED"));
    assert_eq!(metadata_value(&eleventh, "most"), "10");
    NodesClient::new(channel.clone())
        .status(pb::StatusRequest::default())
        .await
        .expect("short calls have their own limit");
    open.pop();
    let again = async {
        while events.watch_events(pb::WatchEventsRequest::default()).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, again).await.expect("there is room again");

    // Seven more connections are accepted. The ninth is rejected until another one closes.
    let get_status =
        async |channel: Channel| NodesClient::new(channel).status(pb::StatusRequest::default()).await;
    let mut accepted = Vec::new();
    for _ in 0..7 {
        let channel = connect(address).await;
        get_status(channel.clone()).await.unwrap();
        accepted.push(channel);
    }
    let is_rejected = async || match tonic::transport::Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect()
        .await
    {
        Ok(channel) => get_status(channel).await.is_err(),
        Err(_) => true,
    };
    assert!(is_rejected().await);
    drop(accepted.pop());
    let room = async {
        while is_rejected().await {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, room).await.expect("there is room again");
}

/// Nothing is buffered for a client that does not read. When it reads again, it gets an error.
#[tokio::test]
async fn a_watcher_that_does_not_read_lags() {
    let mut log = Log::with_orders();
    log.state.policy.audit_keep = 100;
    let fake = Fake::leading(log);
    let mut events = EventsClient::new(connect(fake.serve().await).await);
    let mut asleep = events.watch_events(pb::WatchEventsRequest::default()).await.unwrap().into_inner();
    let mut awake = events.watch_events(pb::WatchEventsRequest::default()).await.unwrap().into_inner();
    let mut seen = 0;
    for n in 0..5_000 {
        let text = format!("note {n} {}", "x".repeat(900));
        let note = quorate_core::replicated::Change::Note {
            kind: quorate_core::replicated::EventKind::Alert,
            cluster: None,
            server: None,
            text,
        };
        let index = fake.apply(note);
        // The client that reads never falls behind, because it reads each batch before the next event.
        while seen < index {
            let batch = timeout(TIMEOUT, awake.message())
                .await
                .expect("in time")
                .unwrap()
                .expect("the stream is still open");
            seen = batch.next_index - 1;
        }
    }
    let late = async {
        loop {
            match asleep.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("the stream ended without an error"),
                Err(status) => return status,
            }
        }
    };
    let status = timeout(TIMEOUT, late).await.expect("the stream reports the error");
    assert_eq!((status.code(), reason(&status).as_str()), (Code::OutOfRange, "EVENTS_COMPACTED"));
}
