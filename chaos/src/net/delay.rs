//! Network delay. Not every kernel has netem, so packets are routed into a TUN device, and a thread writes
//! each one back after half the round trip. Whole IP packets are delayed, so connecting and being refused
//! take a round trip too.
//!
//! Routing rules are changed, so the harness must be in a network namespace of its own (see `reexec`).

use crate::{harness_error::harness_failure, install, process};
use anyhow::Result;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tappers::{Interface, Tun};

const DEVICE: &str = "qdelay";
/// The routing table whose only route leads into the device.
const TABLE: &str = "100";
/// The longest time for which the thread does not notice that it should stop.
const IDLE_WAIT: Duration = Duration::from_millis(50);
const MTU: usize = 65_000;

/// A running delay. Dropping it removes the device and its route.
pub struct Delay {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The datacenter of each host that was placed in one.
    datacenters: Mutex<BTreeMap<IpAddr, usize>>,
}

impl Delay {
    /// Delays the packets that this namespace forwards between the hosts on `bridge`. Packets to and from the
    /// harness are not delayed.
    pub fn between_hosts(rtt: Duration, bridge: &str) -> Result<Delay> {
        let delay = Delay::start(rtt, bridge)?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        ip(&format!("route add default dev {DEVICE} table {TABLE}"))?;
        ip(&format!("rule add pref 10 iif {bridge} table {TABLE}"))?;
        Ok(delay)
    }

    /// Delays the TCP packets on loopback that go to or come from one of `ports`.
    pub fn on_loopback(rtt: Duration, ports: &[u16]) -> Result<Delay> {
        let delay = Delay::start(rtt, "lo")?;
        ip(&format!("route add default dev {DEVICE} src 127.0.0.1 table {TABLE}"))?;
        // The table of local addresses is consulted first unless its rule is moved.
        if ip("rule show")?.starts_with("0:") {
            ip("rule add pref 100 table local")?;
            ip("rule del pref 0 table local")?;
        }
        for port in ports {
            for end in ["sport", "dport"] {
                ip(&format!("rule add pref 10 iif lo ipproto tcp {end} {port} table {TABLE}"))?;
            }
        }
        Ok(delay)
    }

    /// Places a host in a datacenter. Packets within a datacenter are not delayed.
    pub fn place(&self, host: IpAddr, datacenter: usize) {
        self.shared.datacenters.lock().unwrap_or_else(PoisonError::into_inner).insert(host, datacenter);
    }

    fn start(rtt: Duration, interface: &str) -> Result<Delay> {
        let mut tun = Interface::new(DEVICE)
            .and_then(Tun::new_named)
            .map_err(|error| harness_failure(format!("network delay needs /dev/net/tun: {error}")))?;
        tun.set_nonblocking(true)?;
        ip(&format!("link set {DEVICE} mtu {MTU} txqueuelen 10000 up"))?;
        // The device returns packets whose source is a local address, or belongs on another interface.
        for name in ["all", DEVICE, interface] {
            for (setting, value) in [("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0")] {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/{setting}"), value)?;
            }
        }
        let shared = Arc::new(Shared::default());
        let for_thread = shared.clone();
        let thread = std::thread::spawn(move || return_packets(&tun, rtt / 2, &for_thread));
        Ok(Delay { shared, thread: Some(thread) })
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        while ip(&format!("rule del pref 10 table {TABLE}")).is_ok() {}
        self.shared.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn ip(command: &str) -> Result<String> {
    process::run(install::tool("ip")?, &command.split(' ').collect::<Vec<_>>())
        .map_err(|error| harness_failure(format!("{error:#}")))
}

/// Writes each packet back into the device after `delay`. A packet that cannot be written is lost, as on a
/// real network.
fn return_packets(tun: &Tun, delay: Duration, shared: &Shared) {
    let mut in_flight: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = vec![0; MTU];
    while !shared.stop.load(Ordering::Relaxed) {
        let until_due = in_flight.front().map(|(due, _)| due.saturating_duration_since(Instant::now()));
        let wait = until_due.unwrap_or(IDLE_WAIT).min(IDLE_WAIT);
        let timeout = Timespec { tv_sec: 0, tv_nsec: wait.subsec_nanos().into() };
        let _ = poll(&mut [PollFd::new(tun, PollFlags::IN)], Some(&timeout));
        while let Ok(length) = tun.recv(&mut buffer) {
            let packet = &buffer[..length];
            if stays_in_datacenter(packet, &shared.datacenters.lock().unwrap_or_else(PoisonError::into_inner))
            {
                let _ = tun.send(packet);
            } else {
                in_flight.push_back((Instant::now() + delay, packet.to_vec()));
            }
        }
        while let Some((_, packet)) = in_flight.pop_front_if(|(due, _)| *due <= Instant::now()) {
            let _ = tun.send(&packet);
        }
    }
}

/// Returns whether the source and the destination of an IPv4 packet are in the same datacenter.
fn stays_in_datacenter(packet: &[u8], datacenters: &BTreeMap<IpAddr, usize>) -> bool {
    let datacenter_at = |offset: usize| {
        let address: [u8; 4] = *packet.get(offset..)?.first_chunk()?;
        datacenters.get(&IpAddr::from(address))
    };
    datacenter_at(12).is_some_and(|source| datacenter_at(16) == Some(source))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_that_were_placed_together_share_a_datacenter() {
        let datacenters =
            [(1, 1), (2, 1), (3, 2)].map(|(host, at)| (IpAddr::from([10, 77, 0, host]), at)).into();
        let stays = |from: u8, to: u8| {
            stays_in_datacenter(&[&[0; 12][..], &[10, 77, 0, from, 10, 77, 0, to]].concat(), &datacenters)
        };
        assert!(stays(1, 2));
        assert!(!stays(1, 3) && !stays(1, 4) && !stays(4, 5));
    }
}
