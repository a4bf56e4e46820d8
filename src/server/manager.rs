//! What the service manager is told (systemd's `Type=notify` and `WatchdogSec=`): that this node is ready, what it waits for,
//! and that it lives.
//!
//! Ready is a node that has caught up with its group, so that a rolling restart waits for it; or one that belongs to none
//! yet. Alive is one whose loops answer: each is asked, and nothing is told for one that hangs.

use std::{
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

use tokio::time::{sleep, timeout};

use super::actors::Actors;
use crate::{model::server::ClusterId, raft::Raft};

/// Pause between two looks whether this node has caught up.
const AGAIN: Duration = Duration::from_millis(200);
/// How much longer the start may take, each time this node finds that it is not ready.
const START_EXTENSION: Duration = Duration::from_secs(120);
/// Of the time after which a silent node is restarted, so much passes between two signs of life.
const SIGNS_WITHIN: u32 = 4;

/// The service manager's ear.
struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
}

/// Tells the service manager of this node from now on, where one listens.
pub fn inform(raft: &Raft, actors: &Actors) {
    let Some(manager) = Manager::named(std::env::var_os("NOTIFY_SOCKET")) else { return };
    let limit = watchdog(|name| std::env::var(name).ok(), std::process::id());
    let (raft, actors) = (raft.clone(), actors.clone());
    tokio::spawn(async move {
        let signs = async {
            match limit {
                Some(limit) => show_life(&manager, &raft, &actors, limit / SIGNS_WITHIN).await,
                None => std::future::pending().await,
            }
        };
        tokio::join!(tell_ready(&manager, &raft), signs)
    });
}

async fn tell_ready(manager: &Manager, raft: &Raft) {
    loop {
        let status = match raft.membership().nodes.is_empty() {
            true => "belongs to no group yet".to_owned(),
            false => match raft.read_barrier().await {
                Ok(index) => format!("caught up with its group at log index {index}"),
                Err(why) => {
                    // A restart would not bring the majority back, and would interrupt what this node still serves.
                    let extension = START_EXTENSION.as_micros();
                    manager.tell(&format!("STATUS=not ready: {why}\nEXTEND_TIMEOUT_USEC={extension}"));
                    sleep(AGAIN).await;
                    continue;
                }
            },
        };
        return manager.tell(&format!("READY=1\nSTATUS={status}"));
    }
}

async fn show_life(manager: &Manager, raft: &Raft, actors: &Actors, every: Duration) {
    let nobody = ClusterId(String::new());
    loop {
        // Each answer has gone through the loop that it is about.
        let alive = async {
            actors.observer.look(nobody.clone()).await;
            actors.leader.evidence(&nobody).await;
            raft.answers().await
        };
        match timeout(every, alive).await {
            Ok(true) => manager.tell("WATCHDOG=1"),
            Ok(false) => {}
            Err(_) => {
                tracing::warn!("a loop of this node does not answer; the service manager hears nothing")
            }
        }
        sleep(every).await;
    }
}

impl Manager {
    fn named(name: Option<std::ffi::OsString>) -> Option<Self> {
        let name = name?.into_encoded_bytes();
        let address = match name.strip_prefix(b"@") {
            Some(hidden) => SocketAddr::from_abstract_name(hidden),
            None => SocketAddr::from_pathname(std::path::Path::new(std::str::from_utf8(&name).ok()?)),
        };
        let made = address.and_then(|address| Ok(Self { socket: UnixDatagram::unbound()?, address }));
        made.and_then(|made| made.socket.set_nonblocking(true).map(|()| made))
            .inspect_err(|error| tracing::warn!(%error, "the service manager cannot be told anything"))
            .ok()
    }

    /// One that does not listen is no trouble of this node's.
    fn tell(&self, words: &str) {
        if let Err(error) = self.socket.send_to_addr(words.as_bytes(), &self.address) {
            tracing::debug!(%error, "the service manager did not take a message");
        }
    }
}

/// After how long without a sign of life the service manager restarts process `own`, where it does.
fn watchdog(variable: impl Fn(&str) -> Option<String>, own: u32) -> Option<Duration> {
    if variable("WATCHDOG_PID").is_some_and(|pid| pid != own.to_string()) {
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
        let of = |pid: &'static str| {
            move |name: &str| match name {
                "WATCHDOG_USEC" => Some("20000000".to_owned()),
                _ => Some(pid.to_owned()),
            }
        };
        assert_eq!(watchdog(of("7"), 7), Some(Duration::from_secs(20)));
        assert_eq!(watchdog(of("8"), 7), None);
        assert_eq!(watchdog(|_| None, 7), None);
    }

    #[test]
    fn a_hidden_socket_is_found() {
        let name = format!("quorate-test-{}", std::process::id());
        let ear = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        Manager::named(Some(format!("@{name}").into())).unwrap().tell("READY=1");
        let mut heard = [0; 16];
        let length = ear.recv(&mut heard).unwrap();
        assert_eq!(&heard[..length], b"READY=1");
    }
}
