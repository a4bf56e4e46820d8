//! The addresses and datacenters of the simulated servers.

use std::net::{Ipv4Addr, SocketAddr};

/// The port of every server.
pub const PORT: u16 = 3306;
/// The number of servers in a cluster. Member 0 is the first primary.
pub const MEMBERS: usize = 5;
/// The number of servers for which there are addresses.
pub const MAX_SERVERS: usize = 250 * 256;

/// The placement of servers in three datacenters. The addresses of datacenter N are `127.N.*`.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The number of clusters, from the first on, whose primary is in datacenter 1. All other servers are in
    /// datacenters 2 and 3.
    pub primaries_in_first: usize,
}

impl Layout {
    /// Returns the address of a member of a cluster.
    pub fn address(self, cluster: usize, member: usize) -> SocketAddr {
        let number = cluster * MEMBERS + member;
        let datacenter = if member == 0 && cluster < self.primaries_in_first { 1 } else { 2 + number % 2 };
        (Ipv4Addr::new(127, datacenter as u8, (number / 250) as u8, (number % 250 + 1) as u8), PORT).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn addresses_are_unique_and_the_first_datacenter_holds_only_primaries() {
        let layout = Layout { primaries_in_first: 100 };
        let all: BTreeSet<SocketAddr> =
            (0..MAX_SERVERS).map(|number| layout.address(number / MEMBERS, number % MEMBERS)).collect();
        assert_eq!(all.len(), MAX_SERVERS);
        let in_first: Vec<SocketAddr> =
            all.into_iter().filter(|address| address.to_string().starts_with("127.1.")).collect();
        assert_eq!(in_first, (0..100).map(|cluster| layout.address(cluster, 0)).collect::<Vec<_>>());
    }
}
