//! Authentication and authorization on the HTTP and gRPC ports.

use std::{collections::BTreeMap, fs, net::SocketAddr};

use quorate_authorization::Rules;
use quorate_proto::v1::{self as pb, operations_client::OperationsClient, topology_client::TopologyClient};
use serde_json::{Value, json};
use tonic::Code;

use crate::{
    api_grpc::{
        fake::{Fake, connect},
        world::Log,
    },
    web::port::{JSON, send_request, serve},
};

/// `openssl passwd -6 -salt saltsalt secret`.
const SECRET: &str =
    "$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1";
const ANNA: &str = "authorization: Basic YW5uYTpzZWNyZXQ="; // anna:secret
const BERT: &str = "authorization: Basic YmVydDpzZWNyZXQ="; // bert:secret
const WRONG: &str = "authorization: Basic YW5uYTpTZWNyZXQ="; // anna:Secret
const DOWNTIME: &str = "/api/v1/Operations/SetDowntime";
const END_DOWNTIME: &str = r#"{"server": "db3:3306", "for_ms": 0}"#;

fn list(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Sends a request (a POST if it has a body) and returns the status and the reason of the response.
async fn status_and_reason(http: SocketAddr, path: &str, headers: &[&str], body: &str) -> (u16, String) {
    let answer = send_request(http, if body.is_empty() { "GET" } else { "POST" }, path, headers, body).await;
    let reason = answer.json()["reason"].as_str().unwrap_or_default().to_owned();
    (answer.code, reason)
}

/// Returns the name and the role that the node gives to a caller with these headers.
async fn caller(http: SocketAddr, headers: &[&str]) -> Value {
    send_request(http, "GET", "/api/v1/caller", headers, "").await.json()
}

#[tokio::test]
async fn configured_roles_apply_to_http_and_grpc() {
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users");
    // Some editors put a byte-order mark first.
    fs::write(&users, format!("\u{feff}anna:{SECRET}\nbert:{SECRET}\n")).unwrap();
    let rules = Rules {
        admins: list(&["anna"]),
        viewers: list(&["*"]),
        operators_of: BTreeMap::from([("shop*".into(), list(&["bert"]))]),
        users_file: Some(users),
        proxy_header: Some("x-remote-user".into()),
        proxies: list(&["10.0.0.5"]),
        ..Rules::default()
    };
    let fake = Fake::leading(Log::with_orders());
    let (http, grpc) = serve(&fake, rules).await;
    let read = "/api/v1/Topology/ListClusters";
    let denied = |code, reason: &str| (code, reason.to_owned());
    let ok = || (200, String::new());
    assert_eq!(status_and_reason(http, read, &[], "").await, ok());
    assert_eq!(status_and_reason(http, DOWNTIME, &[JSON, ANNA], END_DOWNTIME).await, ok());
    assert_eq!(
        status_and_reason(http, DOWNTIME, &[JSON, WRONG], END_DOWNTIME).await,
        denied(401, "NAME_NEEDED")
    );
    // The response makes a browser prompt for credentials.
    let head = send_request(http, "POST", DOWNTIME, &[JSON, WRONG], END_DOWNTIME).await.head;
    assert!(head.contains("www-authenticate: basic realm="), "{head}");
    assert_eq!(
        status_and_reason(http, DOWNTIME, &[JSON, BERT], END_DOWNTIME).await,
        denied(403, "PERMISSION_DENIED")
    );
    // The user header is ignored unless a trusted proxy sends it.
    let forged = "x-remote-user: anna";
    assert_eq!(
        status_and_reason(http, DOWNTIME, &[JSON, forged], END_DOWNTIME).await,
        denied(401, "NAME_NEEDED")
    );
    assert_eq!(fake.submitted.lock().unwrap().last().unwrap().1, "anna");
    assert_eq!(caller(http, &[ANNA]).await, json!({"name": "anna", "role": "admin", "operator_of": []}));
    assert_eq!(
        caller(http, &[BERT]).await,
        json!({"name": "bert", "role": "viewer", "operator_of": ["shop*"]})
    );
    assert_eq!(caller(http, &[WRONG]).await["reason"], "NAME_NEEDED");
    assert_eq!(caller(http, &[]).await["can_log_in"], true);
    let sign_in = async |login| send_request(http, "POST", "/api/v1/session", &[JSON, login], "{}").await;
    assert_eq!(sign_in(WRONG).await.code, 401);
    let head = sign_in(ANNA).await.head;
    let (cookie, attributes) = head.split_once("set-cookie: ").unwrap().1.split_once(';').unwrap();
    assert!(attributes.starts_with(" httponly; samesite=strict"), "{head}");
    let cookie = format!("cookie: other=1; {cookie}");
    assert_eq!(caller(http, &[&cookie]).await["name"], "anna");
    assert_eq!(send_request(http, "POST", "/api/v1/session", &[JSON, &cookie], "{}").await.code, 400);
    send_request(http, "DELETE", "/api/v1/session", &[JSON, &cookie], "{}").await;
    assert_eq!(caller(http, &[&cookie]).await, caller(http, &[]).await);
    for (mode, prompts) in [("sec-fetch-mode: navigate", true), ("sec-fetch-mode: cors", false)] {
        let head = send_request(http, "GET", "/api/v1/caller", &[WRONG, mode], "").await.head;
        assert_eq!(head.contains("www-authenticate: basic"), prompts, "{head}");
    }

    let mut operations = OperationsClient::new(connect(grpc).await);
    let request = || pb::SetDowntimeRequest { server: "db3:3306".into(), ..Default::default() };
    let refused = operations.set_downtime(request()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    let mut with_password = tonic::Request::new(request());
    with_password.metadata_mut().insert("authorization", ANNA.split_once(": ").unwrap().1.parse().unwrap());
    operations.set_downtime(with_password).await.unwrap();
    TopologyClient::new(connect(grpc).await).list_clusters(pb::ListClustersRequest::default()).await.unwrap();
}

#[tokio::test]
async fn groups_count_only_from_a_trusted_proxy_and_never_as_user_names() {
    let rules = |proxy| Rules {
        admins: list(&["group:dba"]),
        viewers: list(&["*"]),
        operators_of: BTreeMap::from([("shop*".into(), list(&["group:Shop Team"]))]),
        proxy_header: Some("x-user".into()),
        proxy_groups_header: Some("X-Groups".into()),
        proxies: list(&[proxy]),
        ..Rules::default()
    };
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, rules("127.0.0.1")).await;
    let admin = ["x-user: anna", "x-groups: staff", "x-groups: a, dba"];
    assert_eq!(caller(http, &admin).await, json!({"name": "anna", "role": "admin", "operator_of": []}));
    assert_eq!(
        caller(http, &["x-user: bert", "x-groups: Shop Team,"]).await["operator_of"],
        json!(["shop*"])
    );
    for headers in [&["x-user: group:dba"][..], &["x-groups: dba"], &["x-user: dba", "x-groups: dbas,*"]] {
        assert_eq!(caller(http, headers).await["role"], "viewer", "{headers:?}");
    }
    let (http, _) = serve(&fake, rules("10.0.0.5")).await;
    assert_eq!(caller(http, &admin).await["role"], "viewer");
}

#[tokio::test]
async fn without_roles_a_local_account_may_make_changes() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Rules::default()).await;
    assert_eq!(status_and_reason(http, DOWNTIME, &[JSON], END_DOWNTIME).await.0, 200);
    let by = fake.submitted.lock().unwrap().last().unwrap().1.clone();
    assert!(by.starts_with("local:"), "{by}");
    // A proxy on this host acts for a remote caller, so its local account does not count.
    let proxied = status_and_reason(http, DOWNTIME, &[JSON, "x-forwarded-for: 10.1.1.1"], END_DOWNTIME).await;
    assert_eq!(proxied, (401, "NAME_NEEDED".to_owned()));
    assert_eq!(caller(http, &[]).await, json!({"name": by, "role": "admin", "operator_of": []}));
    let anonymous = json!({"name": "", "role": "viewer", "operator_of": []});
    assert_eq!(caller(http, &["x-forwarded-for: 10.1.1.1"]).await, anonymous);
}

#[tokio::test]
async fn cross_site_requests_are_rejected() {
    let fake = Fake::leading(Log::with_orders());
    let (http, _) = serve(&fake, Rules::default()).await;
    for headers in [
        &["content-type: text/plain"][..],
        &["content-type: application/x-www-form-urlencoded"],
        &[JSON, "origin: https://evil.example"],
        &[JSON, "host: evil.example"],
    ] {
        assert_eq!(
            status_and_reason(http, DOWNTIME, headers, END_DOWNTIME).await,
            (403, "FOREIGN_SITE".into()),
            "{headers:?}"
        );
    }
    assert!(fake.submitted.lock().unwrap().is_empty());
    assert_eq!(
        status_and_reason(http, DOWNTIME, &[JSON, "host: quorate.example"], END_DOWNTIME).await.0,
        200
    );
}
