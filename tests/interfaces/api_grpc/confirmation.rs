//! Tests that a request which brings the header of a plan does what that plan has shown, or nothing.

use quorate_api::backend::PlanView;
use quorate_proto::{
    PLAN_HEADER,
    v1::{self as pb, operations_client::OperationsClient, recovery_client::RecoveryClient},
};
use tonic::{Request, Response};

use crate::api_grpc::{
    fake::{Fake, connect},
    reason,
    world::{Log, plan_view, server},
};

/// Returns `message` as the confirmation of a dry run.
fn confirming<T, U>(dry_run: &Response<U>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(PLAN_HEADER, dry_run.metadata().get(PLAN_HEADER).unwrap().clone());
    request
}

#[tokio::test]
async fn a_switchover_is_refused_if_its_plan_has_changed() {
    let changes: [fn(&mut PlanView); 4] = [
        |plan| plan.epoch += 1,
        |plan| plan.candidate = Some(server(4)),
        |plan| plan.left_alone.push(server(3)),
        |plan| plan.risks.lost = Some(super::world::gtids("101-120")),
    ];
    let leader = Fake::leading(Log::with_orders());
    // The header travels through a follower in both directions.
    let follower = Fake::new(2, Some(1), leader.log.clone());
    follower.set_remote_leader(1, leader.serve_nodes().await);
    let mut client = RecoveryClient::new(connect(follower.serve().await).await);
    let request = pb::SwitchoverRequest { cluster: "orders".into(), ..Default::default() };
    let shown =
        client.switchover(pb::SwitchoverRequest { validate_only: true, ..request.clone() }).await.unwrap();
    for change in changes {
        let mut plan = plan_view();
        change(&mut plan);
        *leader.plan.lock().unwrap() = Ok(plan);
        let refusal = client.switchover(confirming(&shown, request.clone())).await.unwrap_err();
        assert_eq!(reason(&refusal), "PLAN_CHANGED");
    }
    *leader.plan.lock().unwrap() = Ok(plan_view());
    let other = pb::SwitchoverRequest { kill_writers: true, ..request.clone() };
    assert_eq!(reason(&client.switchover(confirming(&shown, other)).await.unwrap_err()), "PLAN_CHANGED");
    assert!(leader.log().state.recoveries.is_empty());
    client.switchover(confirming(&shown, request)).await.unwrap();
    assert_eq!(leader.log().state.recoveries.len(), 1);
}

#[tokio::test]
async fn a_setting_that_someone_else_has_changed_meanwhile_is_not_overwritten() {
    let fake = Fake::leading(Log::with_orders());
    let mut client = OperationsClient::new(connect(fake.serve().await).await);
    let downtime = |why: &str, validate_only| pb::SetDowntimeRequest {
        server: "db4:3306".into(),
        for_ms: 60_000,
        why: why.into(),
        validate_only,
        ..Default::default()
    };
    let stale = client.set_downtime(downtime("mine", true)).await.unwrap();
    client.set_downtime(downtime("theirs", false)).await.unwrap();
    let refusal = client.set_downtime(confirming(&stale, downtime("mine", false))).await.unwrap_err();
    assert_eq!(reason(&refusal), "PLAN_CHANGED");
    let fresh = client.set_downtime(downtime("mine", true)).await.unwrap();
    client.set_downtime(confirming(&fresh, downtime("mine", false))).await.unwrap();
}
