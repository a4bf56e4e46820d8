//! Tests the dry run of a drain, and the checks before a drain is recorded.

use quorate_api::backend::{Backend, Failure};
use quorate_core::replicated::{Change, Outcome, RecoveryKind};
use quorate_proto::v1::{self as pb, arrange_client::ArrangeClient};
use tonic::transport::Channel;

use crate::api_grpc::{
    fake::{Fake, connect},
    metadata_value,
    world::Log,
};

fn request(server: &str) -> pb::DrainServersRequest {
    pb::DrainServersRequest {
        servers: vec![server.into()],
        for_ms: 60_000,
        why: "new disk".into(),
        request_id: uuid::Uuid::new_v4().to_string(),
        ..Default::default()
    }
}

/// Repeats a request until it has ended, and returns the result of its only cluster.
async fn follow(client: &mut ArrangeClient<Channel>, request: &pb::DrainServersRequest) -> pb::ClusterDrain {
    loop {
        let mut status = client.drain_servers(request.clone()).await.unwrap().into_inner();
        if !status.running {
            return status.clusters.pop().unwrap();
        }
    }
}

#[tokio::test]
async fn a_repeated_request_starts_one_drain() {
    let fake = Fake::leading(Log::with_orders());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let request = request("db4");
    fake.fail_next(Failure::NoQuorum);
    client.drain_servers(request.clone()).await.unwrap_err();
    for _ in 0..2 {
        assert!(client.drain_servers(request.clone()).await.unwrap().into_inner().running);
        assert_eq!(fake.log().state.drains.len(), 1);
    }
    let reused = pb::DrainServersRequest { servers: vec!["db3:3306".into()], ..request };
    assert_eq!(metadata_value(&client.drain_servers(reused).await.unwrap_err(), "field"), "request_id");
}

#[tokio::test]
async fn a_dry_run_returns_the_switchover_plan_and_changes_nothing() {
    let fake = Fake::leading(Log::with_orders());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let result =
        follow(&mut client, &pb::DrainServersRequest { validate_only: true, ..request("db1:3306") }).await;
    assert_eq!((result.state.as_str(), result.primary.as_str()), ("planned", "db1:3306"));
    assert_eq!(result.switchover_plan.unwrap().new_primary, "db2:3306");
    assert!(fake.submitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_datacenter_is_drained_only_in_the_allowed_clusters() {
    let fake = Fake::leading(Log::with_orders());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let request = pb::DrainServersRequest {
        servers: vec![],
        datacenter: "dc2".into(),
        allowed_clusters: vec!["another".into()],
        ..request("")
    };
    let result = follow(&mut client, &request).await;
    assert_eq!(result.servers, ["db3:3306", "db4:3306"]);
    assert_eq!(result.error.unwrap().reason, "PERMISSION_DENIED");
    assert!(fake.log().state.downtimes.is_empty());
}

#[tokio::test]
async fn a_drain_is_listed_and_can_be_cancelled() {
    let fake = Fake::leading(Log::with_orders());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let id = client.drain_servers(request("db4")).await.unwrap().into_inner().id;
    let listed = client.list_operations(pb::ListOperationsRequest::default()).await.unwrap().into_inner();
    assert_eq!(Vec::from_iter(listed.operations.iter().map(|it| it.id)), [id]);
    let cancel = pb::CancelOperationRequest { operation: id, by: "anna".into(), ..Default::default() };
    client.cancel_operation(cancel).await.unwrap();
    assert_eq!(fake.log().state.drains[&id].cancelled_by.as_deref(), Some("anna"));
    // The leader may have been planning the drain's switchover meanwhile.
    let start = Change::StartRecovery(Box::new(super::world::start(RecoveryKind::Switchover)));
    let (_, outcome) = fake.submit(start, "anna", Some(&format!("drain-{id}-0-switchover.0"))).await.unwrap();
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
}
