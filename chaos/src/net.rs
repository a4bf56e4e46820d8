//! The network of a run. Processes either share loopback with different ports, or each has its own network
//! namespace on a common bridge.
//!
//! Namespaces need no root if the kernel allows user namespaces; the harness then re-executes itself under
//! `unshare`.

pub mod delay;
pub mod firewall;
pub mod reexec;

use crate::{
    harness_error::harness_failure,
    install,
    process::{self, Proc, ProcessSpec},
    run_dir::RunDir,
    wait,
};
use anyhow::Result;
use delay::Delay;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// A simulated host: an IP address, and its network namespace if it has one.
#[derive(Clone)]
pub struct NetHost {
    /// Servers and nodes listen here.
    pub ip: IpAddr,
    /// The pid of the process that holds the network namespace open.
    pub namespace: Option<i32>,
    _holder: Option<Arc<Proc>>,
}

impl NetHost {
    /// Simulates replacing the network card: the IP address stays and the MAC address changes. A server
    /// notices at its next start.
    pub fn change_mac_address(&self) -> Result<()> {
        let holder = self.namespace.ok_or_else(|| harness_failure("a network card needs namespaces"))?;
        let inside = format!("--net=/proc/{holder}/ns/net");
        let ip = install::tool("ip")?.display().to_string();
        let [a, b, c, d]: [u8; 4] = rand::random();
        let mac = format!("02:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
        // Announce the new address by ARP when the link comes up, as a real card would.
        process::run("nsenter", &[&inside, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/conf/eth0/arp_notify"])?;
        for args in [["down", "", ""], ["address", &mac, ""], ["up", "", ""]].map(|w| w.map(str::to_owned)) {
            let args = args.iter().map(String::as_str).filter(|arg| !arg.is_empty());
            let all: Vec<&str> =
                [&inside, ip.as_str(), "link", "set", "eth0"].into_iter().chain(args).collect();
            process::run("nsenter", &all)?;
        }
        Ok(())
    }
}

/// The allocator of hosts and ports.
pub struct Net {
    namespaces: bool,
    next_host: AtomicU8,
    delay: Option<Delay>,
}

const BRIDGE: &str = "qbr0";
/// The harness's own address on the bridge.
const GATEWAY: &str = "10.77.0.1";

impl Net {
    /// Returns a network in which everything runs on 127.0.0.1.
    pub fn loopback() -> Net {
        Net { namespaces: false, next_host: AtomicU8::new(0), delay: None }
    }

    /// Creates a bridge in this process's network namespace, which must be a private one (see `reexec`).
    pub fn namespaces() -> Result<Net> {
        let ip = install::tool("ip")?;
        process::run(&ip, &["link", "set", "lo", "up"])?;
        // The bridge is reused by later runs, and disappears with the namespace.
        if process::run(&ip, &["link", "show", BRIDGE]).is_err() {
            // Without its own MAC address, a bridge takes the lowest of its ports. A new host could then cut the others off.
            process::run(&ip, &["link", "add", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge"])?;
            process::run(&ip, &["addr", "add", &format!("{GATEWAY}/24"), "dev", BRIDGE])?;
            process::run(&ip, &["link", "set", BRIDGE, "up"])?;
        }
        Ok(Net { namespaces: true, next_host: AtomicU8::new(10), delay: None })
    }

    /// Gives all hosts that are allocated from now on a round trip of `rtt` to each other. The harness and its
    /// clients reach every host without delay.
    pub fn with_delay(self, rtt: Duration) -> Result<Net> {
        Ok(Net { delay: Some(Delay::between_hosts(rtt, BRIDGE)?), ..self })
    }

    /// Places a host in a datacenter. Packets within a datacenter are not delayed.
    pub fn place(&self, host: &NetHost, datacenter: usize) {
        if let Some(delay) = &self.delay {
            delay.place(host.ip, datacenter);
        }
    }

    /// Allocates a host for one process.
    pub async fn allocate_host(&self, run: &RunDir) -> Result<NetHost> {
        if !self.namespaces {
            return Ok(NetHost { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), namespace: None, _holder: None });
        }
        let host = self.next_host.fetch_add(1, Ordering::Relaxed);
        let start = ProcessSpec {
            name: format!("namespace {host}"),
            program: PathBuf::from("unshare"),
            args: ["--net", "sleep", "infinity"].map(Into::into).to_vec(),
            env: Vec::new(),
            log: run.path().join("namespaces.log"),
            namespace: None,
        };
        let holder = Proc::start(run, start)?;
        let pid = holder.pid();
        let mine = std::fs::read_link("/proc/self/ns/net")?;
        wait::until("a network namespace", Duration::from_secs(5), async || {
            let theirs = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
            (theirs != mine).then_some(())
        })
        .await?;
        let ip = install::tool("ip")?;
        let (outer, pid_text) = (format!("qv{host}"), pid.to_string());
        let address = IpAddr::V4(Ipv4Addr::new(10, 77, 0, host));
        // An earlier run's host can outlive its processes, and answers ARP requests until its link is deleted.
        let _ = process::run(&ip, &["link", "del", &outer]);
        process::run(&ip, &["neighbor", "flush", "to", &address.to_string(), "dev", BRIDGE])?;
        process::run(
            &ip,
            &["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &pid_text],
        )?;
        process::run(&ip, &["link", "set", &outer, "master", BRIDGE, "up"])?;
        let inside = format!("--net=/proc/{pid}/ns/net");
        let ip_program = ip.display().to_string();
        // With a delay, a host has no neighbors and sends everything through the harness's namespace.
        let subnet = format!("{address}/{}", if self.delay.is_some() { 32 } else { 24 });
        let mut commands = vec![
            vec!["addr", "add", &subnet, "dev", "eth0"],
            vec!["link", "set", "eth0", "up"],
            vec!["link", "set", "lo", "up"],
        ];
        if self.delay.is_some() {
            commands.push(vec!["route", "add", "default", "via", GATEWAY, "dev", "eth0", "onlink"]);
        }
        for args in commands {
            let mut all = vec![inside.as_str(), ip_program.as_str()];
            all.extend(args);
            process::run("nsenter", &all)?;
        }
        Ok(NetHost { ip: address, namespace: Some(pid), _holder: Some(Arc::new(holder)) })
    }

    /// Returns a free port. With namespaces every process has its own address, so that is `preferred`.
    pub fn port(&self, preferred: u16) -> u16 {
        if self.namespaces { preferred } else { server_setup::ports::free_port() }
    }
}
