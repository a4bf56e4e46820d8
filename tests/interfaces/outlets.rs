//! Tests the sinks that publish a new primary: against real etcd and Consul servers, and against a webhook
//! receiver.

mod definitions;
mod mock;

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};
use test_support::ports;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hyper::Method;
use quorate_model::sinks::Primary;
use quorate_publish::{
    store::{Kind, Store},
    webhook::{Message, post},
};
use quorate_wire::http::{HttpRequest, RESPONSE_BYTES_MAX, send_once};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net,
};

/// A private etcd or Consul process, killed on drop.
struct StoreProcess {
    kind: Kind,
    process: Child,
    url: String,
    _data: tempfile::TempDir,
}

impl Drop for StoreProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_url() -> String {
    format!("http://127.0.0.1:{}", ports::free_port())
}

fn port(url: &str) -> &str {
    url.rsplit(':').next().unwrap()
}

fn etcd(data: &Path, url: &str) -> Command {
    let target = std::env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("target"), PathBuf::from);
    let unpacked = target.join("servers/etcd/bin/etcd");
    let peers = free_url();
    let mut command = Command::new(if unpacked.exists() { unpacked } else { "etcd".into() });
    command.arg("--data-dir").arg(data);
    command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
    command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
    command.args(["--initial-cluster", &format!("default={peers}")]);
    command
}

fn consul(data: &Path, url: &str) -> Command {
    let others = [free_url(), free_url(), free_url()];
    let [server, lan, wan] = others.each_ref().map(|url| port(url));
    let ports = format!(
        "ports {{ http = {} dns = -1 grpc = -1 server = {server} serf_lan = {lan} serf_wan = {wan} }}",
        port(url)
    );
    let mut command = Command::new("consul");
    command.args(["agent", "-server", "-bootstrap-expect=1", "-bind=127.0.0.1", "-disable-host-node-id"]);
    command.args(["-hcl", "disable_update_check = true", "-hcl", &ports, "-data-dir"]).arg(data);
    command
}

impl StoreProcess {
    /// Starts the store. Returns `None` if it is installed neither on the host nor by `cargo chaos install`.
    async fn start(kind: Kind) -> Option<Self> {
        let (data, url) = (tempfile::tempdir().unwrap(), free_url());
        let mut command = match kind {
            Kind::Etcd => etcd(data.path(), &url),
            Kind::Consul => consul(data.path(), &url),
        };
        let Ok(process) = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() else {
            eprintln!("SKIPPED: {kind:?} is not installed");
            return None;
        };
        let running = Self { kind, process, url, _data: data };
        while !running.put(KEY, "x").await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Some(running)
    }

    async fn call(&self, method: Method, path: &str, body: Vec<u8>) -> Option<Vec<u8>> {
        let url = format!("{}/{path}", self.url);
        send_once(HttpRequest { method, url, headers: vec![], body, ca: None, most: RESPONSE_BYTES_MAX })
            .await
            .ok()?
            .into_success_body()
            .ok()
    }

    /// Writes a key as another program would. Returns whether that succeeded.
    async fn put(&self, key: &str, value: &str) -> bool {
        let body = json!({"key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value)});
        let response = match self.kind {
            Kind::Etcd => self.call(Method::POST, "v3/kv/put", body.to_string().into_bytes()).await,
            Kind::Consul => self.call(Method::PUT, &format!("v1/kv/{key}"), value.into()).await,
        };
        response.is_some()
    }

    /// Reads the key's current value.
    async fn get(&self) -> String {
        let value = match self.kind {
            Kind::Etcd => {
                let body = json!({"key": BASE64_STANDARD.encode(KEY)}).to_string();
                let response = self.call(Method::POST, "v3/kv/range", body.into_bytes()).await.unwrap();
                let response: Value = serde_json::from_slice(&response).unwrap();
                BASE64_STANDARD.decode(response["kvs"][0]["value"].as_str().unwrap()).unwrap()
            }
            Kind::Consul => self.call(Method::GET, &format!("v1/kv/{KEY}?raw"), vec![]).await.unwrap(),
        };
        String::from_utf8(value).unwrap()
    }
}

const KEY: &str = "mysql/master/orders";

async fn check_store_keeps_the_newest_primary(kind: Kind) {
    let Some(running) = StoreProcess::start(kind).await else { return };
    let store = Store {
        kind,
        // Nothing listens at the first URL.
        urls: vec![free_url(), running.url.clone()],
        prefix: "mysql/master/".into(),
        login: None,
        ca: None,
    };
    let primary = |epoch: u64, port: u16| Primary {
        cluster: "orders".into(),
        id: "c-1".into(),
        epoch,
        address: format!("127.0.0.1:{port}").parse().unwrap(),
    };
    // Together, the keys of clusters with longer aliases exceed the limit of a response.
    for n in 0..4 {
        assert!(running.put(&format!("{KEY}{n}"), &"x".repeat(400_000)).await);
    }
    assert_eq!(store.publish(&primary(1, 3306)).await, Ok(true));
    assert_eq!(store.publish(&primary(1, 3306)).await, Ok(false));
    assert_eq!(running.get().await, "127.0.0.1:3306");
    assert_eq!(store.publish(&primary(2, 3307)).await, Ok(true));
    // A deposed leader that missed the change must not overwrite the newer epoch.
    assert_eq!(store.publish(&primary(1, 3306)).await, Ok(false));
    assert_eq!(running.get().await, "127.0.0.1:3307");
    assert!(running.put(KEY, "elsewhere").await);
    assert_eq!(store.publish(&primary(2, 3307)).await, Ok(true));
    assert_eq!(running.get().await, "127.0.0.1:3307");
}

#[tokio::test]
async fn etcd_keeps_the_newest_primary_despite_other_writers() {
    check_store_keeps_the_newest_primary(Kind::Etcd).await;
}

#[tokio::test]
async fn consul_keeps_the_newest_primary_despite_other_writers() {
    check_store_keeps_the_newest_primary(Kind::Consul).await;
}

/// Responds to one request with `status`, and returns the request's text.
async fn serve_one(listener: &net::TcpListener, status: &str) -> String {
    let (mut stream, _) = listener.accept().await.unwrap();
    let (mut request, mut part) = (String::new(), [0; 4_096]);
    while !request.ends_with('}') {
        let length = stream.read(&mut part).await.unwrap();
        request.push_str(std::str::from_utf8(&part[..length]).unwrap());
    }
    let body = "no such channel\n";
    let text = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(text.as_bytes()).await.unwrap();
    request
}

#[tokio::test]
async fn a_webhook_is_signed_and_its_errors_do_not_reveal_the_url_path() {
    let listener = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "hush\n").unwrap();
    let message = Message {
        url: format!("http://{}/hooks/s3cret", listener.local_addr().unwrap()),
        key: "42.0".into(),
        body: br#"{"text": "db2 is the primary"}"#.to_vec(),
        secret: Some(secret),
        ca: None,
    };
    let (request, result) = tokio::join!(serve_one(&listener, "200 OK"), post(message.clone()));
    assert_eq!(result, Ok(()));
    assert!(request.starts_with("POST /hooks/s3cret HTTP/1.1\r\n"), "{request}");
    assert!(
        request.contains("idempotency-key: 42.0\r\n") && request.contains("x-hub-signature-256: sha256="),
        "{request}"
    );
    let (_, result) = tokio::join!(serve_one(&listener, "404 Not Found"), post(message.clone()));
    assert_eq!(result, Err("HTTP 404 Not Found: no such channel".to_owned()));
    drop(listener);
    let why = post(message).await.unwrap_err();
    assert!(why.contains("127.0.0.1") && !why.contains("s3cret"), "{why}");
}
