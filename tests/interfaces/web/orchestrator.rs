//! orchestrator's endpoints as `orchestrator-client` and dashboards use them, and the protection of their GET
//! changes.

use std::{sync::Arc, time::Duration};

use quorate_core::replicated::Change;
use serde_json::{Value, json};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    web::port::{get, send_request, serve},
};

/// The request path, the expected status, a JSON pointer into the response, and the value expected there.
type Case<'a> = (&'a str, u16, &'a str, Value);

async fn check(fake: &Arc<Fake>, cases: &[Case<'_>]) {
    let (http, _) = serve(fake, Default::default()).await;
    for (path, code, pointer, expected) in cases {
        let answer = get(http, &format!("/api/{path}")).await;
        let body = answer.json();
        assert_eq!((answer.code, body.pointer(pointer)), (*code, Some(expected)), "{path}: {body}");
    }
}

#[tokio::test]
async fn read_endpoints_return_orchestrators_formats() {
    let db = |n: u32| json!({"Hostname": format!("db{n}"), "Port": 3306});
    let tree = "db1:3306     [0s,ok,8.4.2,rw,ROW,>>,GTID]";
    let cases = [
        ("clusters", 200, "", json!(["db1:3306"])),
        ("clusters-info", 200, "/0/ClusterAlias", json!("orders")),
        ("cluster-info/orders", 200, "/CountInstances", json!(4)),
        ("cluster-info/alias/orders", 200, "/ClusterName", json!("db1:3306")),
        ("cluster/db3", 200, "/3/Key", db(4)),
        ("cluster/alias/orders", 200, "/0/Key", db(1)),
        ("cluster/instance/db4/3306", 200, "/1/MasterKey", db(1)),
        ("master/orders", 200, "/Key", db(1)),
        ("masters", 200, "/0/Key", db(1)),
        ("instance/db3/3306", 200, "/MasterKey", db(2)),
        ("instance/db3/3306", 200, "/ReplicationIOThreadState", json!(2)),
        ("instance-replicas/db1/3306", 200, "/0/Key", db(2)),
        ("all-instances", 200, "/2/ServerID", json!(4)),
        ("search?s=db4", 200, "/0/Key", db(4)),
        ("downtimed", 200, "", json!([])),
        ("problems", 200, "/0/Problems/0", json!("not_replicating")),
        ("replication-analysis", 200, "/Details/0/ClusterDetails/ClusterAlias", json!("orders")),
        ("check-global-recoveries", 200, "/Details", json!("enabled")),
        ("audit", 200, "/0/AuditType", json!("discovered")),
        ("lb-check", 200, "", json!("OK")),
        ("leader-check", 200, "", json!("OK")),
        ("raft-health", 200, "", json!("healthy")),
        ("raft-state", 200, "", json!("Leader")),
        ("status", 200, "/Details/IsActiveNode", json!(true)),
        ("instance/db9/3306", 500, "/Code", json!("ERROR")),
        ("instance/db3", 500, "/Message", json!("wrong arguments; usage: /api/instance/HOST/PORT")),
        ("clster/orders", 404, "/Code", json!("ERROR")),
        ("reset-hostname-resolve-cache", 200, "/Code", json!("OK")),
        ("enable-gtid/db2/3306", 500, "/Code", json!("ERROR")),
        ("agent-mysql-stop/db2", 500, "/Code", json!("ERROR")),
    ];
    let fake = Fake::leading(Log::with_orders());
    check(&fake, &cases).await;
    let (http, _) = serve(&fake, Default::default()).await;
    let text = get(http, "/api/topology/db1:3306").await.json()["Details"].as_str().unwrap().to_owned();
    assert!(text.starts_with(tree) && text.lines().count() == 4, "{text}");
    assert!(fake.submitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_follower_fails_the_leader_check() {
    let fake = Fake::leading(Log::with_orders());
    fake.leader.send_replace(Some(2));
    let cases = [
        ("leader-check", 404, "", json!("Not leader")),
        ("leader-check/503", 503, "", json!("Not leader")),
        ("routed-leader-check", 200, "", json!("OK")),
        ("raft-state", 200, "", json!("Follower")),
        ("lb-check", 200, "", json!("OK")),
    ];
    check(&fake, &cases).await;
}

#[tokio::test]
async fn a_recovery_is_listed_and_acknowledged() {
    let cases = [
        ("audit-recovery", 200, "/0/SuccessorKey/Hostname", json!("db2")),
        ("audit-recovery/alias/orders", 200, "/0/AnalysisEntry/Analysis", json!("DeadMaster")),
        ("blocked-recoveries", 200, "/0/ClusterName", json!("db2:3306")),
        ("ack-recovery/cluster/orders", 500, "/Code", json!("ERROR")),
        ("ack-recovery/cluster/orders?comment=disk%20replaced%0A", 200, "/Details", json!("db2:3306")),
        ("audit-recovery", 200, "/0/AcknowledgedComment", json!("disk replaced")),
        ("audit-recovery?unacknowledged=true", 200, "", json!([])),
    ];
    check(&Fake::leading(Log::after_failover()), &cases).await;
}

#[tokio::test]
async fn changes_made_by_get_take_effect() {
    let db4 = json!({"Hostname": "db4", "Port": 3306});
    let cases = [
        ("begin-downtime/db4/3306/anna%0A/disk%2Fraid/2h", 200, "/Details", db4.clone()),
        ("downtimed", 200, "/0/DowntimeReason", json!("disk/raid")),
        ("begin-downtime/db4/3306/anna/x/soon", 500, "/Code", json!("ERROR")),
        ("in-maintenance/db4/3306", 200, "/Message", json!("false")),
        ("end-maintenance/db4/3306", 200, "/Code", json!("OK")),
        ("downtimed", 200, "/0/Key", db4.clone()),
        ("end-downtime/db4/3306", 200, "/Details", db4.clone()),
        ("downtimed", 200, "", json!([])),
        ("register-candidate/db4/3306/prefer", 200, "/Code", json!("OK")),
        ("instance/db4/3306", 200, "/PromotionRule", json!("prefer")),
        ("disable-global-recoveries", 200, "/Details", json!("disabled")),
        ("check-global-recoveries", 200, "/Details", json!("disabled")),
        ("set-cluster-alias/orders?alias=shop", 200, "/Code", json!("OK")),
        ("which-cluster", 404, "/Code", json!("ERROR")),
        ("clusters-info", 200, "/0/ClusterAlias", json!("shop")),
        ("forget/db3/3306", 200, "/Details/Hostname", json!("db3")),
        ("forget/db1/3306", 500, "/Code", json!("ERROR")),
    ];
    check(&Fake::leading(Log::with_orders()), &cases).await;
}

#[tokio::test]
async fn maintenance_is_a_lock_and_leaves_the_downtime_alone() {
    let fake = Fake::leading(Log::with_orders());
    let cases = [
        ("begin-downtime/db3/3306/anna/disk/2h", 200, "/Code", json!("OK")),
        ("begin-maintenance/db3/3306/anna/upgrade", 200, "/Code", json!("OK")),
        ("begin-maintenance/db3/3306/ben/backup", 500, "/Code", json!("ERROR")),
        ("in-maintenance/db3/3306", 200, "/Message", json!("true")),
        ("maintenance", 200, "/0/Reason", json!("upgrade")),
        ("end-maintenance/999999", 500, "/Code", json!("ERROR")),
    ];
    check(&fake, &cases).await;
    let (http, _) = serve(&fake, Default::default()).await;
    let moved = get(http, "/api/relocate/db3/3306/db1/3306").await;
    assert!(moved.code == 500 && moved.body.contains("maintenance lock"), "{}", moved.body);
    let id = get(http, "/api/maintenance").await.json()[0]["MaintenanceId"].clone();
    let end = format!("end-maintenance/{id}");
    let cases = [
        (end.as_str(), 200, "/Details", id),
        ("maintenance", 200, "", json!([])),
        ("downtimed", 200, "/0/DowntimeReason", json!("disk")),
    ];
    check(&fake, &cases).await;
}

#[tokio::test]
async fn unsupported_parameters_and_endpoints_are_refused() {
    let fake = Fake::leading(Log::with_orders());
    let cases = [
        "relocate/db3/3306/db1/3306?noop=true",
        "move-up/db3/3306?pattern=eu",
        "purge-binary-logs/db1/3306/latest?force=true",
        "tag/db2/3306/role/web?tag=role%3Dbackup",
        "untag-all",
        "audit-recovery?unacknowledged=yes",
        "leader-check/soon",
        "recover/db4/3306",
        "force-master-takeover/db1/3306",
        "enable-semi-sync-master/db4/3306",
        "snapshot-topologies",
        "submit-masters-to-kv-stores",
    ];
    check(&fake, &cases.map(|path| (path, 500, "/Code", json!("ERROR")))).await;
    check(&fake, &[("move-up-replicas/db2/3306?pattern=nobody", 200, "/Details", json!([]))]).await;
    assert!(fake.submitted.lock().unwrap().is_empty());
}

#[tokio::test]
async fn tags_and_pools_are_kept() {
    let db = |n: u32| json!({"Hostname": format!("db{n}"), "Port": 3306});
    let cases = [
        ("tag/db2/3306?tag=role%3Dbackup", 200, "/Details", db(2)),
        ("tag/db4/3306?tag=old", 200, "/Details", db(4)),
        ("tags/db2/3306", 200, "", json!(["role=backup"])),
        ("tag-value/db2/3306?tag=role", 200, "", json!("backup")),
        ("tag-value/db4/3306?tag=role", 500, "/Code", json!("ERROR")),
        ("tagged/?tag=~old,role=backup", 200, "", json!([db(2)])),
        ("untag-all?tag=old", 200, "/Details", json!([db(4)])),
        ("tags/db4/3306", 200, "", json!([])),
        ("submit-pool-instances/web?instances=db2:3306,db4:3306", 200, "/Details", json!("web")),
        ("submit-pool-instances/web?instances=db4:3306", 200, "/Details", json!("web")),
        ("cluster-pool-instances/orders", 200, "/Details/web", json!([db(4)])),
        ("heuristic-cluster-pool-instances/orders/web", 200, "/Details/0/Key", db(4)),
        ("tags/db4/3306", 200, "", json!([])),
    ];
    check(&Fake::leading(Log::with_orders()), &cases).await;
}

#[tokio::test]
async fn a_move_is_answered_when_it_is_done() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Default::default()).await;
    let nodes = fake.clone();
    tokio::spawn(async move {
        let begun = || nodes.log().state.operations.keys().next().copied();
        while begun().is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let operation = begun().unwrap();
        nodes.apply(Change::AdvanceOperation { operation, stage: 1, steps: vec![] });
        nodes.apply(Change::FinishOperation { operation, left: vec![], steps: vec![] });
    });
    let moved = get(http, "/api/relocate/db3/3306/db1/3306").await;
    let source = &moved.json()["Details"]["MasterKey"]["Hostname"];
    assert_eq!((moved.code, source), (200, &json!("db1")), "{}", moved.body);
    let refused = get(http, "/api/relocate/db2/3306/db3/3306").await;
    assert!(refused.code == 500 && refused.body.contains("cannot replicate from"), "{}", refused.body);
}

#[tokio::test]
async fn browsers_and_anonymous_callers_cannot_make_changes() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Default::default()).await;
    let everybody = quorate_authorization::Rules { admins: vec!["*".into()], ..Default::default() };
    let (open, _) = serve(&fake, everybody).await;
    for (port, header, code, part) in [
        (http, "user-agent: Mozilla/5.0 (X11; Linux x86_64)", 403, "a browser may not make changes"),
        (http, "sec-fetch-site: none", 403, "a browser may not make changes"),
        (http, "referer: https://mail.example/", 403, "a browser may not make changes"),
        // A proxied request is not authenticated by the local account that sent it.
        (http, "x-forwarded-for: 10.1.1.1", 401, "client certificate"),
        (open, "x-forwarded-for: 10.1.1.1", 401, "anonymous callers cannot"),
    ] {
        let answer = send_request(port, "GET", "/api/disable-global-recoveries", &[header], "").await;
        assert!(
            answer.code == code && answer.body.contains(part),
            "{header}: {} {}",
            answer.code,
            answer.body
        );
        assert_eq!(send_request(port, "GET", "/api/clusters", &[header], "").await.code, 200, "{header}");
    }
    assert!(fake.submitted.lock().unwrap().is_empty());
    // After DNS rebinding, another site cannot even read.
    let rebound = ["sec-fetch-site: same-origin", "host: evil.example"];
    assert_eq!(send_request(http, "GET", "/api/clusters", &rebound, "").await.code, 403);
    // Clients that are not browsers may use host names that are not listed.
    assert_eq!(
        send_request(http, "GET", "/api/clusters", &["host: orchestrator.example"], "").await.code,
        200
    );
}
