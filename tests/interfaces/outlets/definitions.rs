//! Tests commands, webhooks and stores, as defined in a node's configuration file, against mocks on loopback.

use std::{fs, path::Path, time::Duration};

use quorate_config::Config;
use quorate_core::{
    publish::Notification,
    replicated::{AuditEntry, EventKind, State},
};
use quorate_daemon::act::publisher::{SinkEndpoints, SinkTransport};
use quorate_model::sinks::{Primary, Sink};
use quorate_publish::{DeliveryError, store::Confirm};
use quorate_wire::Pems;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{io::BufReader, net::TcpListener};

use crate::outlets::mock::{Mock, read_request, respond};

const SECTIONS: &str = r#"
node_id = 1
group = "test"
data_dir = "data"
listen = { node = "127.0.0.1:1", client = "127.0.0.1:2" }
tls = { plaintext = true }
servers = { user = "q", password_file = "password" }
replication = { user = "r", password_file = "password" }
"#;
const OK: (&str, &str) = ("200 OK", "{}");
const MISSING: (&str, &str) = ("404 Not Found", "");
const WRITTEN: (&str, &str) = ("200 OK", r#"{"succeeded": true}"#);

fn load(definitions: &str, files: &[(&str, &str)]) -> Result<(SinkEndpoints, TempDir), String> {
    let folder = tempfile::tempdir().unwrap();
    let text = format!("{SECTIONS}{definitions}");
    for (name, text) in files.iter().chain(&[("password", "x"), ("quorate.toml", &text)]) {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let config = Config::load(&folder.path().join("quorate.toml")).map_err(|error| error.to_string())?;
    Ok((SinkEndpoints::from_config(&config), folder))
}

fn sink(to: Value) -> Sink {
    serde_json::from_value(json!({"to": to})).unwrap()
}

fn event(text: &str) -> Notification {
    let (kind, by, text) = (EventKind::Alert, "quorate".to_owned(), text.to_owned());
    let entry = AuditEntry {
        subject: None,
        index: 7,
        part: 0,
        at_ms: 0,
        wall_ms: 0,
        kind,
        cluster: None,
        server: None,
        recovery: None,
        by,
        text,
    };
    Notification::from_entry(&State::default(), &entry)
}

async fn post(definition: &str, files: &[(&str, &str)]) -> Result<(), DeliveryError> {
    let (outlets, _folder) = load(&format!("[webhooks.chat]\n{definition}"), files).unwrap();
    outlets.deliver(&sink(json!({"webhook": "chat"})), event("db1 failed")).await
}

async fn publish(outlets: &SinkEndpoints) -> Result<(), String> {
    let address = "127.0.0.1:3306".parse().unwrap();
    let primary = Primary { cluster: "orders".into(), id: "c".into(), epoch: 1, address };
    outlets.keep(&sink(json!({"store": "kv"})), primary, Box::new(|| Box::pin(async { Ok(()) }))).await
}

#[tokio::test]
async fn a_webhook_sends_its_headers_and_its_login() {
    let mock = Mock::start(&[OK, OK]).await;
    let definition = format!(
        "url = '{}/in'\nheaders = {{ X-Team = 'db', Content-Type = 'text/plain' }}\nheaders_file = 'h'\nlogin_file = 'l'",
        mock.url
    );
    post(&definition, &[("h", "\u{feff}# token\r\nX-Key: a:b\r\n"), ("l", "me:pw\n")]).await.unwrap();
    post(&format!("url = '{}/in'", mock.url.replace("//", "//me:p%77@")), &[]).await.unwrap();
    let requests = mock.requests();
    for header in ["x-team: db", "x-key: a:b", "content-type: text/plain", "authorization: Basic bWU6cHc="] {
        assert!(requests[0].contains(&format!("\r\n{header}\r\n")), "{header}: {}", requests[0]);
    }
    assert!(!requests[0].contains("application/json"));
    assert!(requests[1].contains("authorization: Basic bWU6cHc="), "{}", requests[1]);
}

#[tokio::test]
async fn a_status_decides_whether_and_when_a_webhook_is_retried() {
    for (head, is_permanent, retry_after) in [
        ("404 Not Found", true, None),
        ("302 Found\r\nlocation: /login", true, None),
        ("408 Request Timeout", false, None),
        ("429 Too Many Requests\r\nretry-after: 30", false, Some(30)),
        ("503 Service Unavailable", false, None),
    ] {
        let mock = Mock::start(&[(head, "Cannot POST /in/s3cret?key=t0ken")]).await;
        let error = post(&format!("url = '{}/in/s3cret?key=t0ken'", mock.url), &[]).await.unwrap_err();
        assert_eq!(
            (error.is_permanent, error.retry_after),
            (is_permanent, retry_after.map(Duration::from_secs)),
            "{head}"
        );
        assert!(
            error.why.contains("Cannot POST")
                && !error.why.contains("s3cret")
                && !error.why.contains("t0ken"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_redirect_keeps_the_body_and_does_not_pass_on_the_url() {
    let target = Mock::start(&[("308 Permanent Redirect\r\nlocation: /last", ""), OK]).await;
    let first =
        Mock::start(&[(&format!("307 Temporary Redirect\r\nlocation: {}/next", target.url), "")]).await;
    post(&format!("url = '{}/s3cret'", first.url), &[]).await.unwrap();
    let requests = target.requests();
    assert!(requests[1].starts_with("POST /last ") && requests[1].contains("db1 failed"), "{requests:?}");
    assert!(!requests.concat().contains("s3cret"), "{requests:?}");
}

#[tokio::test]
async fn the_shipped_examples_send_what_slack_and_pagerduty_require() {
    let mock = Mock::start(&[OK, ("202 Accepted", "{}")]).await;
    let text = "a \"quoted\"\ntext";
    for (name, origin) in
        [("slack", "https://hooks.slack.com"), ("pagerduty", "https://events.pagerduty.com")]
    {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("deploy/hooks/{name}.toml"));
        let example = fs::read_to_string(file).unwrap().replace(origin, &mock.url);
        assert!(!example.contains("https://"), "the request must go to the mock");
        let (outlets, _folder) = load(&example, &[]).unwrap();
        outlets.deliver(&sink(json!({"webhook": name})), event(text)).await.unwrap();
    }
    let body = |request: &String| serde_json::from_str(request.split_once("\r\n\r\n").unwrap().1).unwrap();
    let bodies: Vec<Value> = mock.requests().iter().map(body).collect();
    assert_eq!(bodies[0], json!({"text": text}));
    assert_eq!(
        (bodies[1]["routing_key"].as_str().unwrap().len(), &bodies[1]["event_action"]),
        (32, &json!("trigger"))
    );
    let payload = &bodies[1]["payload"];
    assert_eq!(
        [&payload["summary"], &payload["source"], &payload["severity"]],
        [text, "127.0.0.1", "critical"]
    );
}

#[test]
fn an_ineffective_setting_is_rejected_without_quoting_the_url() {
    for (definition, expected) in [
        ("webhooks.a.url = 'https://h/s3cret#x'", "`#`"),
        ("webhooks.a = { url = 'http://h/s3cret', ca = 'password' }", "https://"),
        ("webhooks.a = { url = 'http://me:s3cret@h', login_file = 'password' }", "user name"),
        ("webhooks.a = { url = 'http://me:s3cret@h', headers = { Authorization = 'x' } }", "authorization"),
        ("webhooks.a = { url = 'http://h', headers_file = 'password' }", "line 1"),
        ("stores.a.etcd = ['http://me:s3cret@h']", "login_file"),
        ("stores.a.consul = ['http://h?token=s3cret']", "`?`"),
        ("stores.a = { etcd = ['https://h'], cert = 'password' }", "`key`"),
        ("stores.a = { etcd = ['https://h'], ca = 'password' }", "CA file"),
    ] {
        let error = load(definition, &[]).err().unwrap_or_else(|| panic!("{definition} is accepted"));
        assert!(error.contains(expected) && !error.contains("s3cret"), "{definition}: {error}");
    }
}

#[tokio::test]
async fn script_values_are_not_evaluated_and_tokens_in_output_are_masked() {
    let script =
        r#"commands.a = ["/bin/sh", "-c", "echo {text} $PWD $CARGO_PKG_NAME https://h/s3cret; exit 1"]"#;
    let here = std::env::current_dir().unwrap();
    for (inherits, inherited) in [(false, "/".to_owned()), (true, format!("{} quorate", here.display()))] {
        let (outlets, _folder) = load(&format!("commands_inherit = {inherits}\n{script}"), &[]).unwrap();
        let why = outlets.deliver(&sink(json!({"command": "a"})), event("$(echo x)")).await.unwrap_err().why;
        assert_eq!(why, format!("exit status: 1: $(echo x) {inherited} https://h/***"));
    }
}

#[tokio::test]
async fn the_etcd_token_is_reused_until_it_expires() {
    let (first, second) = (("200 OK", r#"{"token": "first"}"#), ("200 OK", r#"{"token": "second"}"#));
    let expired = ("401 Unauthorized", "etcdserver: invalid auth token");
    let mock = Mock::start(&[first, OK, WRITTEN, OK, expired, second, WRITTEN]).await;
    let definition =
        format!("stores.kv = {{ etcd = ['{}'], login_file = 'l', endpoint_timeout_ms = 60000 }}", mock.url);
    let (outlets, _folder) = load(&definition, &[("l", "me:pw")]).unwrap();
    assert_eq!((publish(&outlets).await, publish(&outlets).await), (Ok(()), Ok(())));
    let requests = mock.requests();
    assert_eq!(requests.iter().filter(|request| request.contains("/auth/authenticate")).count(), 2);
    assert!(requests[4].contains("authorization: first") && requests[6].contains("authorization: second"));
}

#[tokio::test]
async fn a_transaction_that_consul_denies_is_a_permission_error() {
    let denied = ("409 Conflict", r#"{"Errors": [{"OpIndex": 0, "What": "Permission denied"}]}"#);
    let mock = Mock::start(&[MISSING, MISSING, denied]).await;
    let definition =
        format!("stores.kv = {{ consul = ['{}'], prefix = '/db', endpoint_timeout_ms = 60000 }}", mock.url);
    let why = publish(&load(&definition, &[]).unwrap().0).await.unwrap_err();
    assert!(why.starts_with("permission denied for `db/orders`"), "{why}");
    assert!(mock.requests()[0].starts_with("GET /v1/kv/db/orders/?"));
}

#[tokio::test]
async fn a_higher_epoch_is_replaced_and_nothing_is_written_without_a_confirmation() {
    // The value is `c 2`.
    let newer = r#"[{"Key": "mysql/master/orders/epoch", "Value": "YyAy", "ModifyIndex": 9}]"#;
    let mock =
        Mock::start(&[("200 OK", newer), MISSING, MISSING, MISSING, ("200 OK", newer), MISSING, OK]).await;
    let definition = format!("stores.kv = {{ consul = ['{}'], endpoint_timeout_ms = 60000 }}", mock.url);
    let (outlets, _folder) = load(&definition, &[]).unwrap();
    for confirmation in [Err("no quorum".to_owned()), Err("no quorum".to_owned()), Ok(())] {
        let expected = confirmation.clone();
        let address = "127.0.0.1:3306".parse().unwrap();
        let primary = Primary { cluster: "orders".into(), id: "c".into(), epoch: 1, address };
        let confirm: Confirm = Box::new(move || Box::pin(std::future::ready(confirmation.clone())));
        let result = outlets.keep(&sink(json!({"store": "kv"})), primary, confirm).await;
        assert_eq!(result, expected);
    }
    assert_eq!(mock.requests().len(), 7);
}

#[tokio::test]
async fn a_frozen_endpoint_is_not_tried_first_again() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mock = Mock::start(&[OK, WRITTEN]).await;
    let urls = [format!("http://{}", frozen.local_addr().unwrap()), mock.url.clone()];
    let (outlets, _folder) =
        load(&format!("stores.kv = {{ etcd = {urls:?}, endpoint_timeout_ms = 600000 }}"), &[]).unwrap();
    // The sink's own timeout ends the first attempt.
    tokio::select! {
        result = publish(&outlets) => panic!("{result:?}"),
        _ = frozen.accept() => {}
    }
    tokio::select! {
        result = publish(&outlets) => assert_eq!(result, Ok(())),
        _ = frozen.accept() => panic!("the frozen endpoint was tried again"),
    }
}

#[tokio::test]
async fn a_store_gets_the_client_certificate() {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (cert, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let pems = Pems { ca: Some(cert.clone().into()), cert: cert.clone().into(), key: key.clone().into() };
    let acceptor = tokio_rustls::TlsAcceptor::from(pems.listener().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let definition = format!(
        "stores.kv = {{ etcd = ['https://{}'], ca = 'c', cert = 'c', key = 'k', endpoint_timeout_ms = 60000 }}",
        listener.local_addr().unwrap()
    );
    let (outlets, _folder) = load(&definition, &[("c", &cert), ("k", &key)]).unwrap();
    let serve = async {
        for (head, body) in [OK, WRITTEN] {
            let mut stream =
                BufReader::new(acceptor.accept(listener.accept().await.unwrap().0).await.unwrap());
            read_request(&mut stream).await;
            respond(&mut stream, head, body).await;
        }
    };
    assert_eq!(tokio::join!(publish(&outlets), serve).0, Ok(()));
}
