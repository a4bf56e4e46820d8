//! Authorization by cluster, replaced roles, the limits that protect the ports, and requests that come
//! through a reverse proxy.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use futures::FutureExt as _;
use quorate_api::{self as api, Limits};
use quorate_authorization::{Rules, SharedRules};
use quorate_core::{
    replicated::{Change, EventKind},
    structure::Durability,
};
use quorate_model::server::{ClusterId, Flavor};
use quorate_proto::v1::{self as pb, events_client::EventsClient};
use quorate_web as web;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};
use tonic::Code;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    api_grpc::{
        fake::{Fake, connect},
        world::{Log, member, server},
    },
    web::port::{JSON, get, post, send_request},
};

const CONNECTIONS: usize = 8;
const DOWNTIME: &str = "/api/v1/Operations/SetDowntime";
const END_DOWNTIME: &str = r#"{"server": "db3:3306"}"#;
const BERT: &str = "x-remote-user: bert";

/// Serves both ports with `connections` each, and returns the HTTP address and the gRPC address.
async fn serve(fake: &Arc<Fake>, rules: &SharedRules, connections: usize) -> (SocketAddr, SocketAddr) {
    let http = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let grpc = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = (http.local_addr().unwrap(), grpc.local_addr().unwrap());
    let port = web::Port {
        listener: http.into_std().unwrap(),
        tls: None,
        connections,
        names: vec!["quorate.example".into()],
        answers_alone: true,
        changes_by_get: true,
        gauge: Arc::new(Default::default),
    };
    let (node, rules) = (fake.clone(), rules.clone());
    tokio::spawn(async move {
        let (_stop, stopped) = watch::channel(false);
        let beside: api::ExtraServer =
            Box::new(|node, api| async { port.serve(node, api).await.unwrap() }.boxed());
        let limits = Limits { connections, ..Limits::default() };
        api::serve_reloadable(node, grpc, None, limits, stopped, rules, Some(beside)).await.unwrap();
    });
    addresses
}

/// Returns rules that trust the test as a proxy and make bert an operator of one cluster.
fn bert_operates(cluster: &str) -> Rules {
    Rules {
        admins: vec!["anna".into()],
        operators_of: BTreeMap::from([(cluster.into(), vec!["bert".into()])]),
        proxy_header: Some("x-remote-user".into()),
        proxies: vec!["127.0.0.1".into()],
        ..Rules::default()
    }
}

/// Sends the head of a request and returns the open connection with the head of the response.
async fn send_head(http: SocketAddr, start: &str, headers: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(http).await.unwrap();
    stream.write_all(format!("{start} HTTP/1.1\r\nhost: {http}\r\n{headers}\r\n").as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(timeout(Duration::from_secs(60), stream.read_u8()).await.unwrap().unwrap());
    }
    (stream, String::from_utf8(head).unwrap())
}

#[tokio::test]
async fn an_alias_that_is_another_clusters_server_id_gives_no_right_to_that_server() {
    let mut log = Log::with_orders();
    log.apply(Change::AdoptCluster {
        cluster: ClusterId("c2".into()),
        alias: Some(server(3).0),
        flavor: Flavor::MySql,
        primary: Some(server(7)),
        members: vec![member(7, None), member(8, Some(7))],
        durability: Durability::Async,
    });
    let fake = Fake::leading(log);
    let (http, _) = serve(&fake, &SharedRules::new(bert_operates("c2")), 64).await;
    let name = server(3).0;
    for (method, request, code) in [
        ("Operations/SetDowntime", json!({"server": name, "for_ms": 1000, "why": "work"}), 403),
        ("Operations/SetPromotionRule", json!({"server": name, "rule": "must_not"}), 403),
        ("Operations/SetTag", json!({"targets": ["db8:3306", name], "tag": "a"}), 403),
        ("Topology/ForgetServer", json!({"server": name}), 403),
        ("Arrange/Arrange", json!({"tend": {"server": name, "replicate": false}}), 403),
        ("Arrange/Arrange", json!({"drain": {"servers": [name]}}), 403),
        ("Operations/SetRecoveries", json!({"enabled": true}), 403),
        ("Operations/SetMaintenance", json!({"cluster": name, "for_ms": 1000, "why": "work"}), 200),
        ("Operations/SetDowntime", json!({"server": "db8:3306", "for_ms": 1000, "why": "work"}), 200),
    ] {
        let answer =
            send_request(http, "POST", &format!("/api/v1/{method}"), &[JSON, BERT], &request.to_string())
                .await;
        assert_eq!(answer.code, code, "{method} {request}: {}", answer.body);
    }
    let log = fake.log();
    assert_eq!(log.state.downtimes.keys().collect::<Vec<_>>(), [&server(8)]);
    assert_eq!(log.state.maintenance.keys().collect::<Vec<_>>(), [&ClusterId("c2".into())]);
}

#[tokio::test]
async fn replaced_roles_apply_to_the_next_request() {
    let rules = SharedRules::new(bert_operates("orders"));
    let (http, _) = serve(&Fake::leading(Log::with_orders()), &rules, 64).await;
    assert_eq!(send_request(http, "POST", DOWNTIME, &[JSON, BERT], END_DOWNTIME).await.code, 200);
    rules.replace(bert_operates("billing"));
    assert_eq!(send_request(http, "POST", DOWNTIME, &[JSON, BERT], END_DOWNTIME).await.code, 403);
}

#[tokio::test]
async fn an_anonymous_caller_is_refused_before_the_body_is_sent() {
    let rules = SharedRules::new(bert_operates("orders"));
    let (http, _) = serve(&Fake::leading(Log::with_orders()), &rules, 64).await;
    let headers = format!("{JSON}\r\ncontent-length: 1048576\r\n");
    let (_connection, head) = send_head(http, &format!("POST {DOWNTIME}"), &headers).await;
    assert!(head.starts_with("HTTP/1.1 401"), "{head}");
}

#[tokio::test]
async fn event_streams_leave_connections_for_health_checks() {
    let rules = SharedRules::new(Rules::default());
    let (http, grpc) = serve(&Fake::leading(Log::with_orders()), &rules, CONNECTIONS).await;
    // The clients keep every connection open, including those whose stream is refused.
    let (mut browsers, mut watchers) = (Vec::new(), Vec::new());
    for number in 0..2 * CONNECTIONS {
        let fits = number < CONNECTIONS * 3 / 4;
        let (connection, head) = send_head(http, "GET /api/v1/events", "").await;
        assert!(head.starts_with(if fits { "HTTP/1.1 200" } else { "HTTP/1.1 429" }), "{number}: {head}");
        browsers.push(connection);
        let mut client = EventsClient::new(connect(grpc).await);
        let stream = client.watch_events(pb::WatchEventsRequest::default()).await;
        assert_eq!(
            stream.as_ref().err().map(tonic::Status::code),
            (!fits).then_some(Code::ResourceExhausted)
        );
        watchers.push((client, stream));
    }
    assert_eq!(get(http, "/health/live").await.code, 200);
    HealthClient::new(connect(grpc).await).check(HealthCheckRequest::default()).await.unwrap();
}

/// With default settings nginx replaces `Host` by the node's address, adds no header of its own, and buffers
/// responses.
#[tokio::test]
async fn the_web_ui_works_through_a_reverse_proxy_with_default_settings() {
    let rules = SharedRules::new(Rules::default());
    let (http, _) = serve(&Fake::leading(Log::with_orders()), &rules, 64).await;
    let (_connection, head) = send_head(http, "GET /api/v1/events", "").await;
    assert!(head.contains("x-accel-buffering: no"), "{head}");
    let listed = "origin: http://quorate.example:8080";
    // The proxy's account on this host is not the caller.
    assert_eq!(send_request(http, "POST", DOWNTIME, &[JSON, listed], END_DOWNTIME).await.code, 401);
    rules.replace(bert_operates("orders"));
    for (origin, site, code) in [
        (listed, "accept: */*", 200),
        ("origin: https://unlisted.example", "sec-fetch-site: same-origin", 200),
        ("origin: http://unlisted.example", "accept: */*", 403),
        (listed, "sec-fetch-site: same-site", 403),
    ] {
        let answer = send_request(http, "POST", DOWNTIME, &[JSON, BERT, origin, site], END_DOWNTIME).await;
        assert_eq!(answer.code, code, "{origin}, {site}: {}", answer.body);
    }
}

#[tokio::test]
async fn input_that_would_be_ignored_is_refused() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, &SharedRules::new(Rules::default()), 64).await;
    let tend =
        |action: &str, value: serde_json::Value| json!({"tend": {"server": "db3:3306", action: value}});
    for (method, request, field) in [
        ("Arrange/Arrange", tend("skip", json!(false)), "want"),
        ("Arrange/Arrange", tend("rebuild_errant", json!(false)), "want"),
        ("Arrange/Arrange", tend("purge_logs", json!("a\n99 x")), "purge_logs"),
        (
            "Operations/SetTag",
            json!({"targets": ["orders"], "tag": "a", "tag_value": "b", "remove": true}),
            "tag_value",
        ),
        ("Events/ListEvents", json!({"filter": {"kinds": ["publishd"]}}), "filter.kinds"),
    ] {
        let answer = post(http, &format!("/api/v1/{method}"), &request.to_string()).await;
        assert_eq!(
            (answer.code, &answer.json()["metadata"]["field"]),
            (400, &json!(field)),
            "{}",
            answer.body
        );
    }
    assert_eq!(get(http, "/api/v1/Events/ListEvents?filter.kinds=operation_ended").await.code, 200);
    assert_eq!(
        send_request(http, "GET", "/api/v1/Topology/ListProblems", &[JSON], r#"{"cluster": "x"}"#).await.code,
        400
    );
}

#[tokio::test]
async fn an_event_is_one_line() {
    let fake = Fake::leading(Log::with_orders());
    fake.apply(Change::Note { kind: EventKind::Alert, cluster: None, server: None, text: "a\nb".into() });
    let (http, _) = serve(&fake, &SharedRules::new(Rules::default()), 64).await;
    let events = get(http, "/api/v1/Events/ListEvents?filter.kinds=alert").await.json();
    assert_eq!(events["events"][0]["text"], "a\\nb");
}

#[tokio::test]
async fn check_warns_until_roles_are_set() {
    let rules = SharedRules::new(Rules::default());
    let (http, _) = serve(&Fake::leading(Log::with_orders()), &rules, 64).await;
    let path = "/api/v1/Topology/Check?target=orders";
    assert_eq!(get(http, path).await.json()["warnings"][0]["check"], "roles");
    rules.replace(bert_operates("orders"));
    assert_eq!(send_request(http, "GET", path, &[BERT], "").await.json()["warnings"], json!([]));
}
