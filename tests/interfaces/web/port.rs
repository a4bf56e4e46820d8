//! Serves both ports of a fake node, and provides an HTTP client that gives tests full control over the
//! request.

use std::{net::SocketAddr, sync::Arc};

use futures::FutureExt as _;
use quorate_api::{self as api, Limits, backend::Backend};
use quorate_authorization::Rules;
use quorate_web::{self as web, metrics::Gauges};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::api_grpc::fake::Fake;

/// Serves both ports, and returns the HTTP address and the gRPC address.
pub async fn serve(fake: &Arc<Fake>, rules: Rules) -> (SocketAddr, SocketAddr) {
    serve_as(fake, rules, true).await
}

pub async fn serve_as(fake: &Arc<Fake>, rules: Rules, answers_alone: bool) -> (SocketAddr, SocketAddr) {
    let http = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let grpc = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addresses = (http.local_addr().unwrap(), grpc.local_addr().unwrap());
    let port = web::Port {
        listener: http.into_std().unwrap(),
        tls: None,
        connections: 1_024,
        names: vec!["quorate.example".into()],
        answers_alone,
        changes_by_get: true,
        gauge: Arc::new(|| Gauges { term: 7, ..Gauges::default() }),
    };
    let node: Arc<dyn Backend> = fake.clone();
    let (stop, stopped) = watch::channel(false);
    tokio::spawn(async move {
        let _until_the_runtime_ends = stop;
        let beside: Box<dyn FnOnce(_, _) -> _ + Send> =
            Box::new(move |node, api| async move { port.serve(node, api).await.unwrap() }.boxed());
        api::serve(node, grpc, None, Limits::default(), stopped, rules, Some(beside)).await.unwrap();
    });
    addresses
}

/// An HTTP response. `head` is converted to lower case.
pub struct HttpResponse {
    pub code: u16,
    pub head: String,
    pub body: String,
}

impl HttpResponse {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

pub const JSON: &str = "content-type: application/json";

pub async fn get(port: SocketAddr, path: &str) -> HttpResponse {
    send_request(port, "GET", path, &[], "").await
}

pub async fn post(port: SocketAddr, path: &str, body: &str) -> HttpResponse {
    send_request(port, "POST", path, &[JSON], body).await
}

pub async fn send_request(
    port: SocketAddr,
    method: &str,
    path: &str,
    headers: &[&str],
    body: &str,
) -> HttpResponse {
    let mut stream = TcpStream::connect(port).await.unwrap();
    let own = |name: &str| headers.iter().any(|header| header.to_lowercase().starts_with(name));
    let host = if own("host:") { String::new() } else { format!("host: {port}\r\n") };
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\n{host}connection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let (head, body) =
        text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("incomplete HTTP response: {text}"));
    let code = head.split(' ').nth(1).unwrap().parse().unwrap();
    HttpResponse { code, head: head.to_lowercase(), body: body.to_owned() }
}
