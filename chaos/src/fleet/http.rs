//! A client of a node's HTTP API, for measurements in which starting the CLI would take too long.

use super::cluster_of;
use crate::{group::Group, node::Node, wall};
use anyhow::{Result, ensure};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

const RESPOND_WITHIN: Duration = Duration::from_secs(60);

/// A connection that is kept open between requests.
pub struct Connection {
    endpoint: String,
    sender: http1::SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(node: &Node) -> Result<Connection> {
        let endpoint = node.http_endpoint();
        let stream = TcpStream::connect(&endpoint).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Connection { endpoint, sender })
    }

    /// Returns the body of the response. `path` follows `/api/v1/`.
    pub async fn get(&mut self, path: &str) -> Result<Bytes> {
        Ok(self.send(Method::GET, path, String::new()).await?.collect().await?.to_bytes())
    }

    pub async fn get_json(&mut self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.get(path).await?)?)
    }

    pub async fn post(&mut self, path: &str, body: &Value) -> Result<()> {
        self.send(Method::POST, path, body.to_string()).await?.collect().await?;
        Ok(())
    }

    /// Sends a request, and fails unless the status of the response is a success.
    async fn send(&mut self, method: Method, path: &str, body: String) -> Result<Incoming> {
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"))
            .header(header::HOST, &self.endpoint)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::from(body))?;
        self.sender.ready().await?;
        let response = timeout(RESPOND_WITHIN, self.sender.send_request(request)).await??;
        let (status, mut body) = (response.status(), response.into_body());
        ensure!(
            status.is_success(),
            "{path}: {status}: {}",
            String::from_utf8_lossy(&(&mut body).collect().await?.to_bytes())
        );
        Ok(body)
    }
}

/// Records when each cluster's new primary is first announced on the event stream of any node. An event's own
/// time would be too early, because it is set before the event is committed.
pub struct Publications {
    /// Unix milliseconds by cluster number.
    received_ms: Arc<Mutex<BTreeMap<usize, f64>>>,
    _streams: JoinSet<()>,
}

impl Publications {
    /// Opens a stream of new events on every node.
    pub async fn watch(group: &Group) -> Result<Publications> {
        let received_ms: Arc<Mutex<BTreeMap<usize, f64>>> = Arc::default();
        let mut streams = JoinSet::new();
        for node in &group.nodes {
            let mut connection = Connection::open(node).await?;
            let body =
                connection.send(Method::GET, "events?only_new=true&kind=published", String::new()).await?;
            streams.spawn(record_events(connection, body, received_ms.clone()));
        }
        Ok(Publications { received_ms, _streams: streams })
    }

    pub fn received_ms(&self) -> BTreeMap<usize, f64> {
        self.received_ms.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

async fn record_events(_open: Connection, mut body: Incoming, received_ms: Arc<Mutex<BTreeMap<usize, f64>>>) {
    let mut text = String::new();
    while let Some(Ok(frame)) = body.frame().await {
        let now = wall::now();
        text += &String::from_utf8_lossy(&frame.into_data().unwrap_or_default());
        let complete: String = text.drain(..text.rfind('\n').unwrap_or(0)).collect();
        let events =
            complete.lines().filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
        for cluster in events.filter_map(|event: Value| cluster_of(&event)) {
            received_ms.lock().unwrap_or_else(PoisonError::into_inner).entry(cluster).or_insert(now);
        }
    }
}
