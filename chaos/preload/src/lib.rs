//! An `LD_PRELOAD` library that replaces the clock and sync functions of libc in one process (see
//! chaos/src/preload.rs). The harness controls it through the file named by `QUORATE_CHAOS_DIALS`, which
//! holds five little-endian numbers:
//!
//! 1. the offset of CLOCK_REALTIME in nanoseconds,
//! 2. the offset of CLOCK_MONOTONIC in nanoseconds,
//! 3. the delay added to each `fsync`, `fdatasync` and `sync_file_range`, in nanoseconds,
//! 4. non-zero if those calls must fail with EIO,
//! 5. the number of calls that were delayed or failed, counted by this library.
//!
//! CLOCK_BOOTTIME is unchanged, so a monotonic clock that lags behind it looks like a suspended machine.
//! Direct system calls and the kernel's timers are not affected either.

use std::{
    ptr,
    sync::atomic::{AtomicI64, AtomicPtr, Ordering},
    thread,
    time::Duration,
};

use libc::{c_int, c_uint, c_void, clockid_t, pthread_cond_t, pthread_mutex_t, time_t, timespec, timeval};

const SECOND: i64 = 1_000_000_000;
/// A time in seconds above which it is a date, and not the time since the machine started.
const EARLIEST_DATE: time_t = 1_000_000_000;
const CONTROL_COUNT: usize = 5;

type Controls = [AtomicI64; CONTROL_COUNT];

/// The values used when no control file is named.
static NONE: Controls = [const { AtomicI64::new(0) }; CONTROL_COUNT];
static MAPPED: AtomicPtr<Controls> = AtomicPtr::new(ptr::null_mut());

/// Replaces libc's `clock_gettime`.
///
/// # Safety
/// As for libc's function, `time` must be null or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // SAFETY: the same call with the same arguments.
    let ended = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    let which = match clock {
        libc::CLOCK_REALTIME => 0,
        libc::CLOCK_MONOTONIC => 1,
        _ => return ended,
    };
    if ended == 0 && !time.is_null() {
        // SAFETY: the kernel has just written there.
        shift(unsafe { &mut *time }, control(which));
    }
    ended
}

unsafe extern "C" {
    fn pthread_cond_clockwait(
        condition: *mut pthread_cond_t,
        mutex: *mut pthread_mutex_t,
        clock: clockid_t,
        deadline: *const timespec,
    ) -> c_int;
}

fn wall_clock() -> timespec {
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is writable.
    unsafe { clock_gettime(libc::CLOCK_REALTIME, &mut now) };
    now
}

/// Replaces libc's `gettimeofday`.
///
/// # Safety
/// As for libc's function, `time` must be null or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut timeval, _zone: *mut c_void) -> c_int {
    // SAFETY: the caller's promise.
    if let Some(time) = unsafe { time.as_mut() } {
        let now = wall_clock();
        *time = timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1_000 };
    }
    0
}

/// Replaces libc's `time`.
///
/// # Safety
/// As for libc's function, `copy` must be null or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn time(copy: *mut time_t) -> time_t {
    let seconds = wall_clock().tv_sec;
    // SAFETY: the caller's promise.
    if let Some(copy) = unsafe { copy.as_mut() } {
        *copy = seconds;
    }
    seconds
}

/// Replaces libc's `pthread_cond_timedwait`, with which the servers wait. Its deadline comes from a shifted clock,
/// so it is shifted back for the kernel.
///
/// # Safety
/// As for libc's function, all three pointers must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut pthread_cond_t,
    mutex: *mut pthread_mutex_t,
    deadline: *const timespec,
) -> c_int {
    // SAFETY: the caller's promise.
    let mut deadline = unsafe { *deadline };
    let is_date = deadline.tv_sec > EARLIEST_DATE;
    let (clock, which) = if is_date { (libc::CLOCK_REALTIME, 0) } else { (libc::CLOCK_MONOTONIC, 1) };
    shift(&mut deadline, -control(which));
    // SAFETY: the caller's pointers, and a deadline on the stack.
    unsafe { pthread_cond_clockwait(condition, mutex, clock, &deadline) }
}

/// Replaces libc's `fsync`.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(file: c_int) -> c_int {
    sync(libc::SYS_fsync, file)
}

/// Replaces libc's `fdatasync`.
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(file: c_int) -> c_int {
    sync(libc::SYS_fdatasync, file)
}

/// Replaces libc's `sync_file_range`. sled calls it while holding a lock that some of its writes need.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(file: c_int, from: i64, bytes: i64, flags: c_uint) -> c_int {
    inject_sync_fault().unwrap_or_else(|| {
        // SAFETY: the same call with the same arguments.
        unsafe { libc::syscall(libc::SYS_sync_file_range, file, from, bytes, flags) as c_int }
    })
}

fn sync(call: libc::c_long, file: c_int) -> c_int {
    // SAFETY: the same call with the same argument.
    inject_sync_fault().unwrap_or_else(|| unsafe { libc::syscall(call, file) as c_int })
}

/// Applies the configured delay. Returns the call's result if the call must fail.
fn inject_sync_fault() -> Option<c_int> {
    let (longer, fails) = (control(2).unsigned_abs(), control(3) != 0);
    if longer > 0 || fails {
        controls()[4].fetch_add(1, Ordering::Relaxed);
        thread::sleep(Duration::from_nanos(longer));
    }
    if fails {
        // SAFETY: errno belongs to this thread.
        unsafe { *libc::__errno_location() = libc::EIO };
        return Some(-1);
    }
    None
}

fn shift(time: &mut timespec, by: i64) {
    let nanoseconds = time.tv_nsec + by % SECOND;
    time.tv_sec = time.tv_sec.saturating_add(by / SECOND + nanoseconds.div_euclid(SECOND));
    time.tv_nsec = nanoseconds.rem_euclid(SECOND);
}

fn control(which: usize) -> i64 {
    controls()[which].load(Ordering::Relaxed)
}

fn controls() -> &'static Controls {
    let mut dials = MAPPED.load(Ordering::Acquire);
    if dials.is_null() {
        // Two threads may both map the file; they get the same page.
        dials = map().unwrap_or(&raw const NONE as *mut Controls);
        MAPPED.store(dials, Ordering::Release);
    }
    // SAFETY: the static above, or a page that is never unmapped.
    unsafe { &*dials }
}

/// Maps the first page of the control file, shared with the harness.
fn map() -> Option<*mut Controls> {
    // SAFETY: libc is called with NUL-terminated strings, and the file is as long as the mapping, because the
    // harness writes all of it before the process starts.
    let page = unsafe {
        let path = libc::getenv(c"QUORATE_CHAOS_DIALS".as_ptr());
        if path.is_null() {
            return None;
        }
        let file = libc::open(path, libc::O_RDWR | libc::O_CLOEXEC);
        if file < 0 {
            return None;
        }
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let page = libc::mmap(ptr::null_mut(), size_of::<Controls>(), access, libc::MAP_SHARED, file, 0);
        libc::close(file);
        page
    };
    (page != libc::MAP_FAILED).then_some(page.cast())
}
