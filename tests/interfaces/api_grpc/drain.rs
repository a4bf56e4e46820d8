//! Tests that the leader finishes or rolls back a drain without its client, and that a repeated request
//! resumes it.

use std::time::Duration;

use quorate::{
    api::backend::Failure,
    core::replicated::{Change, Ending, State},
    proto::v1::{self as pb, arrange_client::ArrangeClient},
};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::api_grpc::{
    fake::{Fake, connect},
    metadata_value,
    world::{Log, cluster_id, server},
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

/// Returns a log at a feature level that has operations.
fn log() -> Log {
    let mut log = Log::with_orders();
    log.apply(Change::RaiseFeatureLevel { level: 7 });
    log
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

async fn wait_until(fake: &Fake, condition: impl Fn(&State) -> bool) {
    let mut applied = fake.applied.subscribe();
    let wait = async {
        while !condition(&fake.log().state) {
            applied.changed().await.unwrap();
        }
    };
    timeout(Duration::from_secs(120), wait).await.expect("the condition holds in time");
}

/// Waits until a switchover is running, and cancels it.
async fn cancel_switchover(fake: &Fake) {
    wait_until(fake, |state| state.clusters[&cluster_id()].slot.is_some()).await;
    let recovery = fake.log().state.clusters[&cluster_id()].slot.unwrap();
    assert!(fake.log().state.downtimes.contains_key(&server(1)), "the downtime precedes the switchover");
    fake.apply(Change::FinishRecovery {
        recovery,
        ending: Ending::Cancelled,
        reason: "a statement ran for 9 s".into(),
        left_behind: vec![],
        repointed: vec![],
        candidate_open: false,
    });
}

fn is_rolled_back(state: &State) -> bool {
    state.downtimes.is_empty() && state.rules.is_empty()
}

#[tokio::test]
async fn a_failed_drain_is_rolled_back_after_its_client_has_gone() {
    let fake = Fake::leading(log());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    assert!(client.drain_servers(request("db1:3306")).await.unwrap().into_inner().running);
    drop(client);
    cancel_switchover(&fake).await;
    wait_until(&fake, is_rolled_back).await;
}

#[tokio::test]
async fn a_repeated_request_resumes_on_the_next_leader() {
    let old = Fake::leading(log());
    let request = request("db1:3306");
    let mut client = ArrangeClient::new(connect(old.serve().await).await);
    client.drain_servers(request.clone()).await.unwrap();
    wait_until(&old, |state| state.clusters[&cluster_id()].slot.is_some()).await;
    old.leader.send_replace(Some(2));
    let new = Fake::new(2, Some(2), old.log.clone());
    let mut client = ArrangeClient::new(connect(new.serve().await).await);
    while client.drain_servers(request.clone()).await.unwrap().into_inner().clusters[0].switchover.is_none() {
    }
    cancel_switchover(&new).await;
    assert_eq!(follow(&mut client, &request).await.error.unwrap().reason, "NOT_SUCCEEDED");
    let log = new.log();
    assert!(is_rolled_back(&log.state));
    assert_eq!(log.state.recoveries.len(), 1, "the switchover is not started twice");
}

#[tokio::test]
async fn a_failed_request_starts_again_with_a_new_downtime() {
    let fake = Fake::leading(log());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let request = request("db1:3306");
    for attempts in 1..=2 {
        let (result, ()) = tokio::join!(follow(&mut client, &request), cancel_switchover(&fake));
        assert_eq!(result.state, "failed");
        assert!(is_rolled_back(&fake.log().state));
        assert_eq!(fake.log().state.recoveries.len(), attempts);
    }
}

#[tokio::test]
async fn a_drain_survives_a_lost_quorum_and_takes_effect_once() {
    let fake = Fake::leading(log());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let request = request("db4");
    fake.fail_next(Failure::NoQuorum);
    let result = follow(&mut client, &request).await;
    assert_eq!(
        (result.state.as_str(), &result.servers[..]),
        ("done", &["db4:3306".to_owned()][..]),
        "{result:?}"
    );
    assert!(fake.log().state.downtimes.contains_key(&server(4)));
    fake.apply(Change::SetDowntime { server: server(4), for_ms: None, why: String::new() });
    assert_eq!(follow(&mut client, &request).await.state, "done");
    assert!(fake.log().state.downtimes.is_empty(), "the repetition must not start another downtime");
    let reused = pb::DrainServersRequest { servers: vec!["db3:3306".into()], ..request };
    assert_eq!(metadata_value(&client.drain_servers(reused).await.unwrap_err(), "field"), "request_id");
}

#[tokio::test]
async fn a_dry_run_returns_the_switchover_plan_and_changes_nothing() {
    let fake = Fake::leading(log());
    let mut client = ArrangeClient::new(connect(fake.serve().await).await);
    let result =
        follow(&mut client, &pb::DrainServersRequest { validate_only: true, ..request("db1:3306") }).await;
    assert_eq!((result.state.as_str(), result.primary.as_str()), ("planned", "db1:3306"));
    assert_eq!(result.switchover_plan.unwrap().new_primary, "db2:3306");
    assert!(fake.submitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_datacenter_is_drained_only_in_the_allowed_clusters() {
    let fake = Fake::leading(log());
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
    assert!(fake.submitted.lock().unwrap().is_empty());
}
