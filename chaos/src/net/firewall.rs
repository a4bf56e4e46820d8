//! Packet filters inside a host's namespace, or the harness's. Packets are dropped silently and counted, because a filter that
//! dropped nothing did not inject a fault.

use super::{BRIDGE, NetHost};
use crate::{harness_error::harness_failure, install, wait};
use anyhow::{Context, Result};
use std::io::Write;
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Timeout for a filter to drop a packet. Any link in use constantly carries probes, heartbeats or writes.
const HIT_WITHIN: Duration = Duration::from_secs(10);

/// A packet filter that cuts a network link. `heal` removes it.
pub struct Cut {
    namespace: i32,
    table: String,
}

/// Counter for unique table names, because one namespace can have several filters.
static TABLES: AtomicU64 = AtomicU64::new(1);

impl Cut {
    /// Drops all incoming and outgoing packets, except on loopback.
    pub fn isolate(host: &NetHost) -> Result<Cut> {
        Cut::install(host, "iif != \"lo\" counter drop", "oif != \"lo\" counter drop")
    }

    /// Answers all incoming and outgoing TCP packets with a reset, as a firewall that rejects them does.
    pub fn reject(host: &NetHost) -> Result<Cut> {
        let rule = |side| format!("{side} != \"lo\" tcp flags & rst == 0 counter reject with tcp reset");
        Cut::install(host, &rule("iif"), &rule("oif"))
    }

    /// Drops packets between this host and the given addresses.
    pub fn between(host: &NetHost, others: &[IpAddr]) -> Result<Cut> {
        let set = set(others);
        Cut::install(host, &format!("ip saddr {set} counter drop"), &format!("ip daddr {set} counter drop"))
    }

    /// Drops packets from this host to the given addresses, but not the other way.
    pub fn to(host: &NetHost, others: &[IpAddr]) -> Result<Cut> {
        Cut::install(host, "", &format!("ip daddr {} counter drop", set(others)))
    }

    /// Drops packets from the given addresses to this host, but not the other way.
    pub fn from(host: &NetHost, others: &[IpAddr]) -> Result<Cut> {
        Cut::install(host, &format!("ip saddr {} counter drop", set(others)), "")
    }

    /// Drops the packets of the connection that this host has opened from `port`.
    pub fn connection(host: &NetHost, port: u16) -> Result<Cut> {
        Cut::install(
            host,
            &format!("tcp dport {port} counter drop"),
            &format!("tcp sport {port} counter drop"),
        )
    }

    /// Drops a random `percent` of incoming packets.
    pub fn lossy(host: &NetHost, percent: u32) -> Result<Cut> {
        Cut::install(host, &format!("iif != \"lo\" numgen random mod 100 < {percent} counter drop"), "")
    }

    /// Drops packets longer than `bytes` between this host and the given addresses, like an MTU black hole.
    pub fn longer_than(host: &NetHost, others: &[IpAddr], bytes: u32) -> Result<Cut> {
        let set = set(others);
        Cut::install(
            host,
            &format!("ip saddr {set} meta length > {bytes} counter drop"),
            &format!("ip daddr {set} meta length > {bytes} counter drop"),
        )
    }

    /// Cuts the given hosts off from all other hosts in one step. Packets are dropped at the edge of the group,
    /// so those that have already left it still arrive. The network must have a delay, because only then does
    /// the harness's namespace route the packets.
    pub fn around(inside: &[IpAddr]) -> Result<Cut> {
        let set = set(inside);
        let rules = format!(
            "iifname {BRIDGE} ip saddr {set} ip daddr != {set} counter drop; \
             oifname {BRIDGE} ip saddr != {set} ip daddr {set} counter drop"
        );
        Cut::install_in(std::process::id() as i32, &[("forward", &rules)])
    }

    /// Drops packets between the harness's clients and the given hosts.
    pub fn from_clients(hosts: &[IpAddr]) -> Result<Cut> {
        let set = set(hosts);
        let (input, output) =
            (format!("ip saddr {set} counter drop"), format!("ip daddr {set} counter drop"));
        Cut::install_in(std::process::id() as i32, &[("input", &input), ("output", &output)])
    }

    fn install(host: &NetHost, input: &str, output: &str) -> Result<Cut> {
        let namespace = host.namespace.ok_or_else(|| harness_failure("a partition needs namespaces"))?;
        Cut::install_in(namespace, &[("input", input), ("output", output)])
    }

    /// Installs rules, each on a netfilter hook, in the network namespace of a process.
    fn install_in(namespace: i32, rules: &[(&str, &str)]) -> Result<Cut> {
        let table = format!("chaos{}", TABLES.fetch_add(1, Ordering::Relaxed));
        let chain = |(hook, rule): &(&str, &str)| {
            format!(" chain {hook} {{ type filter hook {hook} priority 0; {rule}; }}\n")
        };
        nft(
            namespace,
            &format!("table inet {table} {{\n{}}}\n", rules.iter().map(chain).collect::<String>()),
        )?;
        Ok(Cut { namespace, table })
    }

    /// Waits until the filter has dropped a packet, which proves that the fault is in effect.
    pub async fn wait_for_drop(&self) -> Result<()> {
        wait::until("the filter to drop a packet", HIT_WITHIN, async || {
            self.dropped().ok().filter(|n| *n > 0).map(|_| ())
        })
        .await
        .map_err(|error| harness_failure(format!("{error:#}")))
    }

    /// Returns the number of packets dropped so far.
    pub fn dropped(&self) -> Result<u64> {
        let text = nft(self.namespace, &format!("list table inet {}\n", self.table))?;
        let counts =
            text.split("packets ").skip(1).filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        Ok(counts.sum())
    }

    /// Removes the filter.
    pub fn heal(self) -> Result<()> {
        self.remove()
    }

    fn remove(&self) -> Result<()> {
        nft(self.namespace, &format!("delete table inet {}\n", self.table)).map(|_| ())
    }
}

impl Drop for Cut {
    /// Removes a filter from the harness's own namespace, where it would otherwise outlast a failed run.
    fn drop(&mut self) {
        if self.namespace == std::process::id() as i32 {
            let _ = self.remove();
        }
    }
}

/// Removes several filters.
pub fn heal(cuts: Vec<Cut>) -> Result<()> {
    cuts.into_iter().try_for_each(Cut::heal)
}

fn set(addresses: &[IpAddr]) -> String {
    let list: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    format!("{{ {} }}", list.join(", "))
}

fn nft(namespace: i32, script: &str) -> Result<String> {
    let mut child = Command::new("nsenter")
        .arg(format!("--net=/proc/{namespace}/ns/net"))
        .arg(install::tool("nft")?)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    child.stdin.take().context("nft has no input")?.write_all(script.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(harness_failure(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
