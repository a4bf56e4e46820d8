//! systemd notifications (`Type=notify` and `WatchdogSec=`): readiness, status text and watchdog pings.
//!
//! A node is ready once it has caught up with its group, so that a rolling restart waits for it. A node that
//! has not joined a group is ready too, unless it has lost its data. A watchdog ping is sent only if the observer, the leader task and
//! Raft all respond.

use std::{
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

use tokio::time::{sleep, timeout};

use crate::actors::Actors;
use quorate_config::PeerAddress;
use quorate_model::server::ClusterId;
use quorate_raft::Raft;

/// Interval between two checks whether this node has caught up.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time in which a leader would contact a node that has lost its data.
const CONTACT_WAIT: Duration = Duration::from_secs(1);
/// Extension of systemd's start timeout, requested each time this node finds that it is not ready.
const START_EXTENSION: Duration = Duration::from_secs(120);
/// Number of watchdog pings per watchdog timeout.
const PINGS_PER_TIMEOUT: u32 = 4;

/// A client of systemd's notification socket.
struct Notifier {
    socket: UnixDatagram,
    address: SocketAddr,
}

/// Starts notifying systemd, if `NOTIFY_SOCKET` is set.
pub(crate) fn start_notifications(raft: &Raft, actors: &Actors, peers: Vec<PeerAddress>) {
    let Some(notifier) = Notifier::connect(std::env::var_os("NOTIFY_SOCKET")) else { return };
    let limit = watchdog_timeout(|name| std::env::var(name).ok(), std::process::id());
    let (raft, actors) = (raft.clone(), actors.clone());
    tokio::spawn(async move {
        let pings = async {
            match limit {
                Some(limit) => ping_watchdog(&notifier, &raft, &actors, limit / PINGS_PER_TIMEOUT).await,
                None => std::future::pending().await,
            }
        };
        tokio::join!(notify_when_ready(&notifier, &raft, &peers), pings)
    });
}

async fn notify_when_ready(notifier: &Notifier, raft: &Raft, peers: &[PeerAddress]) {
    loop {
        match readiness(raft, peers).await {
            Ok(status) => return notifier.notify(&format!("READY=1\nSTATUS={status}")),
            // A restart would not restore the quorum, and would interrupt the requests that this node can still serve.
            Err(why) => notifier.notify(&format!(
                "STATUS=not ready: {why}\nEXTEND_TIMEOUT_USEC={}",
                START_EXTENSION.as_micros()
            )),
        }
        sleep(READY_POLL_INTERVAL).await;
    }
}

/// Returns the status of a node that is ready, or why it is not.
async fn readiness(raft: &Raft, peers: &[PeerAddress]) -> Result<String, String> {
    if raft.membership().nodes.is_empty() {
        sleep(CONTACT_WAIT).await;
    }
    if let Some(wiped) = raft.wiped() {
        return Err(wiped.to_string());
    }
    if !raft.membership().nodes.is_empty() {
        let index = raft.read_barrier().await.map_err(|why| why.to_string())?;
        return Ok(format!("caught up with its group at log index {index}"));
    }
    // A founding member has no data only before its group exists. The group may have no leader to tell it so.
    let is_founder = peers.iter().any(|peer| peer.id == raft.node_id());
    for peer in peers.iter().filter(|_| is_founder) {
        if raft.identify(peer.id, &peer.address.to_string()).await.is_ok_and(|node| node.initialised) {
            return Err(format!("node {} belongs to the group, of which this node has no data", peer.id));
        }
    }
    Ok("belongs to no group yet".to_owned())
}

async fn ping_watchdog(notifier: &Notifier, raft: &Raft, actors: &Actors, interval: Duration) {
    let no_cluster = ClusterId(String::new());
    loop {
        // Each response proves that the corresponding task is still processing messages.
        let alive = async {
            actors.observer.snapshot(no_cluster.clone()).await;
            actors.leader.evidence(&no_cluster).await;
            raft.is_responsive().await
        };
        match timeout(interval, alive).await {
            Ok(true) => notifier.notify("WATCHDOG=1"),
            Ok(false) => {}
            Err(_) => {
                tracing::warn!("a task of this node is not responding; skipping the systemd watchdog ping")
            }
        }
        sleep(interval).await;
    }
}

impl Notifier {
    fn connect(name: Option<std::ffi::OsString>) -> Option<Self> {
        let name = name?.into_encoded_bytes();
        let address = match name.strip_prefix(b"@") {
            Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
            None => SocketAddr::from_pathname(std::path::Path::new(std::str::from_utf8(&name).ok()?)),
        };
        let notifier = address.and_then(|address| Ok(Self { socket: UnixDatagram::unbound()?, address }));
        notifier
            .and_then(|notifier| notifier.socket.set_nonblocking(true).map(|()| notifier))
            .inspect_err(|error| tracing::warn!(%error, "cannot open systemd's notification socket"))
            .ok()
    }

    /// Sends a notification. A failure does not affect the node.
    fn notify(&self, message: &str) {
        if let Err(error) = self.socket.send_to_addr(message.as_bytes(), &self.address) {
            tracing::debug!(%error, "could not send a notification to systemd");
        }
    }
}

/// Returns systemd's watchdog timeout, if one applies to the process `own_pid`.
fn watchdog_timeout(variable: impl Fn(&str) -> Option<String>, own_pid: u32) -> Option<Duration> {
    if variable("WATCHDOG_PID").is_some_and(|pid| pid != own_pid.to_string()) {
        return None;
    }
    let limit = variable("WATCHDOG_USEC")?.parse().ok().filter(|limit| *limit > 0)?;
    Some(Duration::from_micros(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_of_another_process_is_not_fed() {
        let environment = |pid: &'static str| {
            move |name: &str| match name {
                "WATCHDOG_USEC" => Some("20000000".to_owned()),
                _ => Some(pid.to_owned()),
            }
        };
        assert_eq!(watchdog_timeout(environment("7"), 7), Some(Duration::from_secs(20)));
        assert_eq!(watchdog_timeout(environment("8"), 7), None);
        assert_eq!(watchdog_timeout(|_| None, 7), None);
    }

    #[test]
    fn a_hidden_socket_is_found() {
        let name = format!("quorate-test-{}", std::process::id());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        Notifier::connect(Some(format!("@{name}").into())).unwrap().notify("READY=1");
        let mut received = [0; 16];
        let length = socket.recv(&mut received).unwrap();
        assert_eq!(&received[..length], b"READY=1");
    }
}
