//! Replaces `sync_file_range` by `fdatasync` when the program is linked (`docs/adr/0002`).
//!
//! On Linux, sled calls `sync_file_range` after each write, and takes the data for durable. It then overwrites the segments
//! that the data replaces, and marks it as needing no check after a crash. But that call flushes neither the disk's cache nor
//! the file's size, and sled has no option to use another.

use std::{
    ffi::{c_int, c_uint},
    sync::atomic::{AtomicU64, Ordering},
};

static SYNCS: AtomicU64 = AtomicU64::new(0);

unsafe extern "C" {
    safe fn fdatasync(file: c_int) -> c_int;
}

#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: c_int, _offset: i64, _bytes: i64, _flags: c_uint) -> c_int {
    SYNCS.fetch_add(1, Ordering::Relaxed);
    fdatasync(file)
}

/// Returns whether the replacement has been called. It has not if the program was linked to the C library's function.
pub fn was_called() -> bool {
    SYNCS.load(Ordering::Relaxed) > 0
}
