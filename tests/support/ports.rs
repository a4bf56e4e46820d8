//! Allocates free loopback ports for tests.

use std::{
    hash::{BuildHasher, RandomState},
    net::TcpListener,
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    },
};

/// The range lies below the kernel's ephemeral ports, so an outgoing connection cannot take a port before the
/// test binds it.
const FIRST: u32 = 10_000;
const COUNT: u32 = 22_000;

/// Returns a free port. Each process starts at a random point in the range and counts up, so it does not get
/// a port twice.
pub fn free_port() -> u16 {
    static NEXT: LazyLock<AtomicU32> =
        LazyLock::new(|| AtomicU32::new(RandomState::new().hash_one(0) as u32 % COUNT));
    loop {
        let port = FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % COUNT;
        let port = u16::try_from(port).expect("below 32 000");
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
