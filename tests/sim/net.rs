//! The simulated network: reachability, latency and loss. Links are directed, so a partition can be one-way
//! or partial.

use std::collections::BTreeMap;

use super::rng::Rng;

/// Retransmission interval for a packet lost on a connection.
const RESEND_MS: u64 = 200;

/// A network endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// A node of Quorate.
    Node(u64),
    /// A database server, by its number in the fleet.
    Server(usize),
    /// A client of the servers.
    Client(u32),
}

impl Endpoint {
    /// Returns the endpoint's kind and its number within that kind.
    fn numbered(self) -> (usize, usize) {
        match self {
            Self::Node(number) => (0, number as usize),
            Self::Server(number) => (1, number),
            Self::Client(number) => (2, number as usize),
        }
    }
}

/// The endpoints that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Select {
    One(Endpoint),
    /// All endpoints in a datacenter.
    Datacenter(u8),
    /// All endpoints outside a datacenter.
    OutOf(u8),
    /// All nodes.
    Nodes,
    All,
}

/// A rule's effect on matching packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetFault {
    /// Nothing passes.
    Cut,
    /// This percentage of packets is lost.
    Loss(u64),
    /// Packets are delayed by between one and two times this many milliseconds.
    Delay(u64),
}

/// An active fault rule.
#[derive(Debug, Clone)]
struct Rule {
    from: Select,
    to: Select,
    fault: NetFault,
    hits: u64,
}

/// The network.
#[derive(Default)]
pub struct Net {
    /// Datacenters of nodes, servers and clients, by their numbers.
    datacenters: [Vec<u8>; 3],
    rules: BTreeMap<u64, Rule>,
    next: u64,
    /// One-way latency within a datacenter.
    pub near_ms: u64,
    /// One-way latency between datacenters.
    pub far_ms: u64,
    /// Maximum random delay added to each packet.
    pub jitter_ms: u64,
}

impl Net {
    /// Assigns an endpoint to a datacenter.
    pub fn set_datacenter(&mut self, end: Endpoint, datacenter: u8) {
        let (kind, number) = end.numbered();
        let places = &mut self.datacenters[kind];
        places.resize(places.len().max(number + 1), 0);
        places[number] = datacenter;
    }

    /// Returns an endpoint's datacenter.
    pub fn datacenter(&self, end: Endpoint) -> u8 {
        let (kind, number) = end.numbered();
        self.datacenters[kind].get(number).copied().unwrap_or(0)
    }

    /// Adds a fault rule and returns its number, for `heal`.
    pub fn add_fault(&mut self, from: Select, to: Select, fault: NetFault) -> u64 {
        self.next += 1;
        self.rules.insert(self.next, Rule { from, to, fault, hits: 0 });
        self.next
    }

    /// Removes a fault rule and returns how many packets it affected.
    pub fn heal(&mut self, rule: u64) -> u64 {
        self.rules.remove(&rule).map_or(0, |rule| rule.hits)
    }

    /// Returns whether no fault rule is active.
    pub fn is_healthy(&self) -> bool {
        self.rules.is_empty()
    }

    /// Removes all fault rules.
    pub fn heal_all(&mut self) {
        self.rules.clear();
    }

    /// Returns a packet's delay, or `None` if it is dropped.
    pub fn delay(&mut self, from: Endpoint, to: Endpoint, rng: &mut Rng) -> Option<u64> {
        if from == to {
            return Some(0);
        }
        let (here, there) = (self.datacenter(from), self.datacenter(to));
        let mut delay = if here == there { self.near_ms } else { self.far_ms };
        if self.jitter_ms > 0 {
            delay += rng.range(0, self.jitter_ms + 1);
        }
        let mut passes = true;
        for rule in self.rules.values_mut() {
            let applies = selects(&rule.from, from, here) && selects(&rule.to, to, there);
            if !applies {
                continue;
            }
            let affected = match rule.fault {
                NetFault::Cut => {
                    passes = false;
                    true
                }
                NetFault::Loss(percent) => {
                    let lost = rng.chance(percent);
                    passes &= !lost;
                    lost
                }
                NetFault::Delay(ms) => {
                    delay += ms + rng.range(0, ms + 1);
                    true
                }
            };
            rule.hits += u64::from(affected);
        }
        passes.then_some(delay)
    }

    /// Returns a packet's delay including retransmissions, or `None` if the link is cut.
    pub fn delay_with_retries(&mut self, from: Endpoint, to: Endpoint, rng: &mut Rng) -> Option<u64> {
        for retries in 0..8 {
            if let Some(delay) = self.delay(from, to, rng) {
                return Some(delay + retries * RESEND_MS);
            }
            if !self.is_reachable(from, to) {
                return None;
            }
        }
        Some(8 * RESEND_MS)
    }

    /// Returns whether the link is not cut. Random loss is ignored.
    pub fn is_reachable(&self, from: Endpoint, to: Endpoint) -> bool {
        let (here, there) = (self.datacenter(from), self.datacenter(to));
        !self.rules.values().any(|rule| {
            rule.fault == NetFault::Cut && selects(&rule.from, from, here) && selects(&rule.to, to, there)
        })
    }
}

fn selects(select: &Select, end: Endpoint, datacenter: u8) -> bool {
    match select {
        Select::One(one) => *one == end,
        Select::Datacenter(at) => *at == datacenter,
        Select::OutOf(at) => *at != datacenter,
        Select::Nodes => matches!(end, Endpoint::Node(_)),
        Select::All => true,
    }
}
