//! A small gRPC client for Quorate. See examples/README.md.
//!
//! ```sh
//! cargo run --example client -- HOST:PORT watch CLUSTER
//! cargo run --example client -- HOST:PORT switchover CLUSTER
//! cargo run --example client -- HOST:PORT ack CLUSTER COMMENT
//! ```

use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use quorate::proto::v1::{
    AcknowledgeRequest, EventFilter, GetClusterRequest, RecoveryState, SwitchoverRequest,
    WaitRecoveryRequest, WatchEventsRequest, acknowledge_request::Scope, events_client::EventsClient,
    recovery_client::RecoveryClient, topology_client::TopologyClient,
};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use uuid::Uuid;

const USAGE: &str = "usage: client HOST:PORT (watch CLUSTER | switchover CLUSTER | ack CLUSTER COMMENT)";

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        [node, "watch", cluster] => watch(connect(node).await?, cluster).await,
        [node, "switchover", cluster] => switchover(connect(node).await?, cluster).await,
        [node, "ack", cluster, comment] => acknowledge(connect(node).await?, cluster, comment).await,
        _ => bail!(USAGE),
    }
}

/// Connects to the client port of a node, with TLS if `QUORATE_TLS_CA` is set.
async fn connect(node: &str) -> Result<Channel> {
    let endpoint = if env::var_os("QUORATE_TLS_CA").is_some() {
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(read_pem("QUORATE_TLS_CA")?))
            .identity(Identity::from_pem(read_pem("QUORATE_TLS_CERT")?, read_pem("QUORATE_TLS_KEY")?));
        Endpoint::from_shared(format!("https://{node}"))?.tls_config(tls)?
    } else {
        Endpoint::from_shared(format!("http://{node}"))?
    };
    endpoint.connect().await.with_context(|| format!("cannot connect to {node}"))
}

/// Reads the file that an environment variable names.
fn read_pem(variable: &str) -> Result<Vec<u8>> {
    let path = env::var(variable).with_context(|| format!("{variable} is not set"))?;
    fs::read(&path).with_context(|| format!("cannot read {path}"))
}

/// Prints the primary now, and again whenever it changes.
async fn watch(channel: Channel, cluster: &str) -> Result<()> {
    let mut topology = TopologyClient::new(channel.clone());
    let read = GetClusterRequest { cluster: cluster.to_owned(), stale: false };
    let mut known = topology.get_cluster(read.clone()).await?.into_inner();
    println!("primary: {}", known.primary);

    // The stream starts right after the state that was read, so no change is missed.
    let filter = EventFilter { cluster: cluster.to_owned(), kinds: Vec::new() };
    let request =
        WatchEventsRequest { from_index: known.log_index + 1, only_new: false, filter: Some(filter) };
    let mut batches = EventsClient::new(channel).watch_events(request).await?.into_inner();
    while batches.message().await?.is_some() {
        let current = topology.get_cluster(read.clone()).await?.into_inner();
        if current.primary != known.primary {
            println!("primary: {}", current.primary);
        }
        known = current;
    }
    bail!("the node closed the stream")
}

/// Replaces the primary with the best replica, and waits for the result.
async fn switchover(channel: Channel, cluster: &str) -> Result<()> {
    let mut client = RecoveryClient::new(channel);
    // A retry must send the same request id, so that it cannot start a second switchover.
    let request_id = Uuid::new_v4().to_string();
    let request = SwitchoverRequest { cluster: cluster.to_owned(), request_id, ..Default::default() };
    let response = client.switchover(request).await?.into_inner();
    let mut record = response.recovery.context("the response has no recovery")?;
    while record.state() == RecoveryState::Running {
        let wait = WaitRecoveryRequest { recovery: record.id, timeout_ms: 10_000 };
        record = client.wait_recovery(wait).await?.into_inner();
    }
    ensure!(record.state() == RecoveryState::Succeeded, "the switchover did not succeed: {}", record.reason);
    println!("switched over from {} to {}", record.old_primary, record.new_primary);
    Ok(())
}

/// Acknowledges the cluster's recoveries, which ends the cooldown after a failover.
async fn acknowledge(channel: Channel, cluster: &str, comment: &str) -> Result<()> {
    let request = AcknowledgeRequest {
        scope: Some(Scope::Cluster(cluster.to_owned())),
        comment: comment.to_owned(),
        request_id: Uuid::new_v4().to_string(),
        ..Default::default()
    };
    let response = RecoveryClient::new(channel).acknowledge(request).await?.into_inner();
    for id in response.acknowledged {
        println!("acknowledged recovery {id}");
    }
    Ok(())
}
