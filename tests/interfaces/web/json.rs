//! The JSON API and its event stream.

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

use crate::{
    api_grpc::{fake::Fake, world::Log},
    web::port::{get, post, send_request, serve},
};

#[tokio::test]
async fn reads_accept_get_and_use_proto_field_names() {
    let fake = Fake::leading(Log::after_failover());
    let (http, _) = serve(&fake, Default::default()).await;
    let clusters = get(http, "/api/v1/Topology/ListClusters").await;
    assert_eq!(clusters.code, 200, "{}", clusters.body);
    let clusters = clusters.json();
    let orders = &clusters["clusters"][0];
    assert_eq!((&orders["primary"], &orders["primary_epoch"]), (&json!("db2:3306"), &json!(2)), "{clusters}");
    // No recovery is running, so that optional field is omitted. Other fields are always written.
    assert!(orders.get("recovery").is_none() && orders["recoveries_enabled"] == json!(true), "{orders}");
    assert_eq!(clusters["figures"], json!([]));
    let overview = get(http, "/api/v1/Topology/ListClusters?figures=true").await.json();
    assert_eq!(overview["figures"][0]["cluster"], orders["cluster"], "{overview}");
    assert_eq!(overview["whole"], json!([]));
    let events =
        get(http, "/api/v1/Events/ListEvents?limit=500&filter.kinds=published&filter.kinds=decided").await;
    let kinds: Vec<_> =
        events.json()["events"].as_array().unwrap().iter().map(|e| e["kind"].clone()).collect();
    assert_eq!(kinds, ["decided", "published"]);
    assert!(events.json()["next_index"].is_u64());
}

#[tokio::test]
async fn a_change_is_a_post_and_takes_effect_once() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Default::default()).await;
    let forget = r#"{"server": "db3:3306", "request_id": "r1", "by": "anna"}"#;
    for _ in 0..2 {
        let answer = post(http, "/api/v1/Topology/ForgetServer", forget).await;
        assert_eq!(
            (answer.code, &answer.json()["effects"]),
            (200, &json!(["db3:3306 is removed from the cluster"]))
        );
    }
    let submitted = fake.submitted.lock().unwrap().clone();
    assert_eq!(submitted.len(), 1);
    // The audit log records the authenticated identity next to the claimed name.
    assert!(submitted[0].1.starts_with("anna (account "), "{submitted:?}");
}

#[tokio::test]
async fn invalid_requests_are_rejected_with_a_reason() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Default::default()).await;
    for (method, path, body, code, reason, part) in [
        ("GET", "/api/v1/clusters", "", 404, "NOT_FOUND", "/api/v1/Topology/ListClusters"),
        ("POST", "/api/v1/Topology/GetCluster/orders", "", 404, "NOT_FOUND", "/api/v1/SERVICE/METHOD"),
        ("GET", "/api/v1/Topology/ListClusters?page_token=x", "", 400, "INVALID_ARGUMENT", "page_token"),
        ("GET", "/api/v1/Topologie/ListClusters", "", 404, "NOT_FOUND", "Topology"),
        ("GET", "/api/v1/Topology/ListCluster", "", 404, "NOT_FOUND", "ListClusters"),
        ("GET", "/api/v1/Topology/GetCluster?cluster=ordres", "", 404, "NOT_FOUND", "orders"),
        ("GET", "/api/v1/Topology/GetCluster?name=orders", "", 400, "INVALID_ARGUMENT", "no field `name`"),
        ("GET", "/api/v1/Topology/GetCluster?stale=maybe", "", 400, "INVALID_ARGUMENT", "true or false"),
        ("GET", "/api/v1/Recovery/GetRecovery?recovery=x", "", 400, "INVALID_ARGUMENT", "must be a number"),
        ("GET", "/api/v1/Recovery/Switchover", "", 405, "METHOD_NOT_ALLOWED", "called with POST"),
        ("DELETE", "/api/v1/Topology/ListClusters", "", 405, "METHOD_NOT_ALLOWED", "GET or POST"),
        ("POST", "/api/v1/Topology/SetAlias", "{", 400, "INVALID_ARGUMENT", "the body"),
        ("POST", "/api/v1/Topology/SetAlias", r#"{"name": "x"}"#, 400, "INVALID_ARGUMENT", "name"),
        ("POST", "/api/v1/Topology/SetAlias?cluster=c1", "{}", 400, "INVALID_ARGUMENT", "in its body"),
        (
            "POST",
            "/api/v1/Topology/ForgetServer",
            r#"{"server": "db1:3306"}"#,
            400,
            "INVALID_ARGUMENT",
            "primary",
        ),
        ("GET", "/api/v1/Nodes/Backup", "", 404, "NOT_FOUND", "stream"),
        ("GET", "/api/v1/events?since=5", "", 400, "INVALID_ARGUMENT", "from, only_new"),
        ("GET", "/nothing", "", 404, "NOT_FOUND", "/nothing"),
    ] {
        let answer = send_request(http, method, path, &["content-type: application/json"], body).await;
        let refused = answer.json();
        let text = refused["text"].as_str().unwrap_or_default();
        assert_eq!(
            (answer.code, refused["reason"].as_str()),
            (code, Some(reason)),
            "{method} {path}: {refused}"
        );
        assert!(text.contains(part), "{method} {path}: {text}");
    }
}

/// Returns the lines of an event stream, up to and including the first that contains `last`.
async fn read_stream_until(path: &str, header: &str, http: std::net::SocketAddr, last: &str) -> Vec<String> {
    let mut stream = TcpStream::connect(http).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: {http}\r\n{header}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let mut received = Vec::new();
    while let Some(line) = lines.next_line().await.unwrap() {
        let is_last = line.contains(last);
        received.push(line);
        if is_last {
            break;
        }
    }
    received
}

#[tokio::test]
async fn a_reconnecting_client_resumes_after_its_last_event_id() {
    let fake = Fake::leading(Log::after_failover());
    let (http, _) = serve(&fake, Default::default()).await;
    let all =
        read_stream_until("/api/v1/events?cluster=orders", "", http, "\"kind\":\"recovery_ended\"").await;
    let count = |lines: &[String], start: &str| lines.iter().filter(|line| line.starts_with(start)).count();
    assert!(count(&all, "data: ") > 5 && count(&all, "id: ") > 2, "{all:?}");
    let index = |line: &String| line.strip_prefix("id: ").and_then(|id| id.parse::<u64>().ok());
    let ids: Vec<u64> = all.iter().filter_map(index).collect();
    assert!(ids.is_sorted(), "{ids:?}");
    // A browser sends the last id that it received.
    let header = format!("last-event-id: {}\r\n", ids[1]);
    let rest = read_stream_until(
        "/api/v1/events?from=1&cluster=orders",
        &header,
        http,
        "\"kind\":\"recovery_ended\"",
    )
    .await;
    let first = rest.iter().filter_map(index).next();
    assert!(first > Some(ids[1]) && count(&rest, "data: ") < count(&all, "data: "), "{rest:?}");
}
