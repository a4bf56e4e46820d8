//! Allocates loopback ports for test programs and scenarios that run side by side.

use std::{
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    sync::{Mutex, PoisonError},
};

const BLOCK_SIZE: u16 = 100;
/// The blocks lie below the kernel's ephemeral ports, which outgoing connections take.
const BLOCKS: Range<u16> = 100..320;

/// Returns a port that no other test gets while this process runs, even when nothing listens on it. A server that was
/// killed can therefore start on its port again.
///
/// A process reserves a block of ports by listening on the first one.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Vec<(TcpListener, Range<u16>)>> = Mutex::new(Vec::new());
    let listen = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let mut blocks = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..1_000 {
        if let Some(port) = blocks.last_mut().and_then(|(_, left)| left.find(|port| listen(*port).is_ok())) {
            return port;
        }
        // A suite of many hours gives back the ports of its first runs.
        if blocks.len() == BLOCKS.len() / 4 {
            blocks.remove(0);
        }
        let first = rand::random_range(BLOCKS) * BLOCK_SIZE;
        blocks.extend(listen(first).map(|reservation| (reservation, first + 1..first + BLOCK_SIZE)));
    }
    panic!("no free port on 127.0.0.1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_while_nothing_listens_on_it() {
        let ports: std::collections::BTreeSet<u16> = (0..150).map(|_| free_port()).collect();
        assert_eq!(ports.len(), 150);
        for port in ports {
            assert!(TcpListener::bind((Ipv4Addr::LOCALHOST, port - port % BLOCK_SIZE)).is_err());
        }
    }
}
