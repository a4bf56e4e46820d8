//! Replaces two functions of the C library when the program is linked, because sled takes their results for durable
//! (`docs/adr/0002`).
//!
//! On Linux, sled calls `sync_file_range` after each write. It then overwrites the segments that the data replaces, and marks
//! it as needing no check after a crash. But that call flushes neither the disk's cache nor the file's size, and sled has no
//! option to use another.
//!
//! When sled opens a database, it puts a new index file in place with `rename`. It then erases the segments that only the old
//! index needs, without having synced the directory.

use std::{
    ffi::{CStr, OsStr, c_char, c_int, c_uint},
    fs::File,
    os::unix::ffi::OsStrExt,
    path::Path,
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

/// Renames a file, and syncs its directory if the file is sled's index.
///
/// # Safety
/// Both arguments are C strings.
#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller passes C strings.
    if unsafe { libc::renameat(libc::AT_FDCWD, from, libc::AT_FDCWD, to) } != 0 {
        return -1;
    }
    // SAFETY: the caller passes a C string, which outlives this call.
    let from = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(from) }.to_bytes()));
    match from.parent().filter(|_| is_unfinished_index(from)) {
        // The call that fails has set `errno`.
        Some(folder) => File::open(folder).and_then(|folder| folder.sync_all()).map_or(-1, |()| 0),
        None => 0,
    }
}

/// Returns whether `path` has the name under which sled writes its index.
pub fn is_unfinished_index(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().as_bytes();
    name.starts_with(b"snap.") && name.ends_with(b".generating")
}

/// Returns whether `sync_file_range` has been called. It has not if the program was linked to the C library's functions.
pub fn was_called() -> bool {
    SYNCS.load(Ordering::Relaxed) > 0
}
