//! An `LD_PRELOAD` library that lets a test shift the wall clock of a running server.
//!
//! It wraps the C library's time functions and adds an offset in seconds to the real-time clocks.
//! The offset is read on every call from the file named by [`FILE`], so a test changes it with an
//! atomic rename. Monotonic clocks, which leases use, are unaffected, just as when an operator sets
//! the time.
//!
//! Nothing here may allocate: the server's allocator reads the clock while it initialises.
//! libfaketime deadlocks for that reason, because it allocates on its first call.
//!
//! A clock change does not shorten or extend a timed wait that has already started. Every clock
//! read is a system call, and real-time reads also open a file. The library needs glibc 2.30 or
//! later. If the offset cannot be read, the process prints why and exits with status 127, so that a
//! test cannot pass with unshifted clocks.
#![cfg(target_os = "linux")]
#![allow(unsafe_code)] // This crate overrides C library functions.

use libc::{c_int, c_long, c_void, clockid_t, time_t, timespec, timeval};
use std::ffi::CStr;
use std::mem::MaybeUninit;

/// The environment variable that holds the path of the offset file.
const FILE: &CStr = c"YADKV_TEST_CLOCK";

const TEXT_BYTES_MAX: usize = 32;

const NANOSECONDS_OF_MICROSECOND: c_long = 1000;

fn fail(why: &[u8]) -> ! {
    // SAFETY: The slice is valid for reads, and `_exit` may be called at any time.
    unsafe {
        libc::write(libc::STDERR_FILENO, why.as_ptr().cast(), why.len());
        libc::_exit(127)
    }
}

/// Returns the clock offset in seconds. A negative offset means that the clock is behind.
fn ahead() -> time_t {
    let mut text = [0_u8; TEXT_BYTES_MAX];
    // SAFETY: The strings are NUL-terminated, and the length passed is that of the buffer. The
    // descriptor is local and closed once.
    let length = unsafe {
        let path = libc::getenv(FILE.as_ptr());
        if path.is_null() {
            fail(b"test clock: YADKV_TEST_CLOCK is not set\n");
        }
        let file = libc::open(path, libc::O_RDONLY | libc::O_CLOEXEC);
        if file < 0 {
            fail(b"test clock: cannot open the YADKV_TEST_CLOCK file\n");
        }
        let length = libc::read(file, text.as_mut_ptr().cast::<c_void>(), text.len());
        libc::close(file);
        length
    };
    let read = usize::try_from(length)
        .ok()
        .and_then(|length| text.get(..length));
    let read = read.and_then(|text| str::from_utf8(text).ok());
    match read.and_then(|text| text.trim_ascii().parse().ok()) {
        Some(seconds) => seconds,
        None => fail(b"test clock: the YADKV_TEST_CLOCK file must contain a number of seconds\n"),
    }
}

/// Reads a clock, and adds the offset if it is a real-time clock.
///
/// # Safety
///
/// As in POSIX, `time` must be valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // SAFETY: The caller guarantees that `time` is valid for writes.
    let status = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
    if status != 0 {
        return -1;
    }
    if clock == libc::CLOCK_REALTIME || clock == libc::CLOCK_REALTIME_COARSE {
        // SAFETY: The kernel has just initialised `*time`.
        unsafe { (*time).tv_sec += ahead() };
    }
    0
}

fn now() -> timespec {
    let mut time = MaybeUninit::uninit();
    // SAFETY: `CLOCK_REALTIME` always exists, so the call initialises `time`.
    unsafe {
        clock_gettime(libc::CLOCK_REALTIME, time.as_mut_ptr());
        time.assume_init()
    }
}

/// Reads the shifted wall clock with microsecond precision.
///
/// # Safety
///
/// As in POSIX, `time` must be null or valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut timeval, _zone: *mut c_void) -> c_int {
    let now = now();
    if !time.is_null() {
        // SAFETY: The caller guarantees that a non-null `time` is valid for writes.
        unsafe {
            time.write(timeval {
                tv_sec: now.tv_sec,
                tv_usec: now.tv_nsec / NANOSECONDS_OF_MICROSECOND,
            });
        }
    }
    0
}

/// Returns the shifted wall clock in seconds.
///
/// # Safety
///
/// As in POSIX, `time` must be null or valid for writes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn time(time: *mut time_t) -> time_t {
    let seconds = now().tv_sec;
    if !time.is_null() {
        // SAFETY: The caller guarantees that a non-null `time` is valid for writes.
        unsafe { time.write(seconds) };
    }
    seconds
}

unsafe extern "C" {
    fn pthread_cond_clockwait(
        condition: *mut libc::pthread_cond_t,
        mutex: *mut libc::pthread_mutex_t,
        clock: clockid_t,
        until: *const timespec,
    ) -> c_int;
}

/// Waits on a condition variable until a deadline on the shifted clock, as RocksDB's timers do.
/// This would be wrong for a condition variable with another clock (`pthread_condattr_setclock`),
/// but the servers have none.
///
/// # Safety
///
/// The requirements are those of the POSIX function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pthread_cond_timedwait(
    condition: *mut libc::pthread_cond_t,
    mutex: *mut libc::pthread_mutex_t,
    until: *const timespec,
) -> c_int {
    // SAFETY: The callee has the same requirements as this function, and only a copy of the
    // deadline is changed.
    unsafe {
        let mut until = until.read();
        until.tv_sec -= ahead();
        pthread_cond_clockwait(condition, mutex, libc::CLOCK_REALTIME, &raw const until)
    }
}
