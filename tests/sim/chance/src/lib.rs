//! Makes the system's randomness identical in every run of the process.
//!
//! tokio wakes the waiters of a `watch` channel in random order, and std's hash maps iterate in random order.
//! Both are seeded through `getrandom`, a weak symbol that this crate overrides. A program that links this
//! crate has no secure randomness.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static DRAWN: AtomicU64 = AtomicU64::new(0);

/// Returns the number of bytes generated so far. Calling it ensures that this crate is linked.
pub fn drawn() -> u64 {
    DRAWN.load(Relaxed)
}

/// Replaces the C library's `getrandom` with a deterministic one.
///
/// # Safety
///
/// `buffer` points to `length` bytes that may be written.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for at in 0..length {
        let byte = mix(DRAWN.fetch_add(1, Relaxed)) as u8;
        // SAFETY: within the buffer, as the caller promises.
        unsafe { buffer.add(at).write(byte) };
    }
    length as isize
}

fn mix(count: u64) -> u64 {
    let z = count.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z ^ (z >> 27)
}
