//! The process's entropy, clocks and writes to files, taken over from the C library.
//!
//! Keys, TLS handshakes, hash tables and tokio's `select!` ask the operating system for random bytes, and h2 asks it for
//! the time. None of these libraries takes a generator or a clock. So this program defines the C functions that they
//! call; on a thread that has not called [`take_over`], these ask the kernel as usual.
#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// The time of day at which every simulation begins: 2030-01-01.
pub const EPOCH: Duration = Duration::from_secs(1_893_456_000);

thread_local! {
    static ENTROPY: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    static WRITE_FAILURE: Cell<Option<WriteFailure>> = const { Cell::new(None) };
}

/// When writes to files begin to fail, whichever library makes them.
#[derive(Debug, Clone, Copy)]
pub struct WriteFailure {
    /// The writes and flushes that still succeed.
    pub after: u64,
    pub errno: c_int,
    pub has_happened: bool,
}

/// Runs `work` with this failure, and returns what has become of it.
pub fn with_write_failure(failure: Option<WriteFailure>, work: impl FnOnce()) -> Option<WriteFailure> {
    WRITE_FAILURE.set(failure);
    work();
    WRITE_FAILURE.take()
}

/// From now on, `seed` decides this thread's random bytes, and [`set_elapsed`] its time.
pub fn take_over(seed: u64) {
    ENTROPY.set(Some(SmallRng::seed_from_u64(seed)));
    set_elapsed(Duration::ZERO);
}

pub fn set_elapsed(elapsed: Duration) {
    ELAPSED.set(Some(elapsed));
}

/// Simulated time since the start.
pub fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

/// syscall(2). `ring` gets its random bytes this way.
///
/// The C function is variadic. Linux passes integer arguments alike for both kinds of function.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(number: c_long, a: usize, b: usize, c: usize, d: usize, e: usize, f: usize) -> c_long {
    if number == libc::SYS_getrandom && ELAPSED.get().is_some() {
        if b > 0 {
            // SAFETY: the caller passes a buffer and its length, as getrandom(2) requires.
            let buffer = unsafe { std::slice::from_raw_parts_mut(a as *mut u8, b) };
            ENTROPY.with_borrow_mut(|rng| rng.as_mut().expect("it is set with the time").fill_bytes(buffer));
        }
        return b as c_long;
    }
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: the C library has this function, with this signature; the arguments are the caller's.
    unsafe {
        if NEXT.load(Ordering::Relaxed).is_null() {
            NEXT.store(libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()), Ordering::Relaxed);
        }
        let next: unsafe extern "C" fn(c_long, ...) -> c_long = std::mem::transmute(NEXT.load(Ordering::Relaxed));
        next(number, a, b, c, d, e, f)
    }
}

/// getrandom(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    // SAFETY: the arguments are the caller's.
    unsafe { syscall(libc::SYS_getrandom, buffer as usize, length, flags as usize, 0, 0, 0) as isize }
}

/// clock_gettime(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let Some(elapsed) = ELAPSED.get() else {
        // SAFETY: the arguments are the caller's.
        return unsafe { syscall(libc::SYS_clock_gettime, clock as usize, time as usize, 0, 0, 0, 0) as c_int };
    };
    let now = EPOCH + elapsed;
    // SAFETY: the caller passes a place for the result.
    unsafe { time.write(libc::timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() }) };
    0
}

/// Counts a write or flush. If it is to fail, sets `errno`.
fn fails(file: c_int) -> bool {
    let Some(failure) = WRITE_FAILURE.get() else { return false };
    if file <= libc::STDERR_FILENO {
        return false;
    }
    let has_happened = failure.after == 0;
    WRITE_FAILURE.set(Some(WriteFailure { after: failure.after.saturating_sub(1), has_happened, ..failure }));
    if has_happened {
        // SAFETY: this is the place of the thread's `errno`.
        unsafe { libc::__errno_location().write(failure.errno) };
    }
    has_happened
}

/// write(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn write(file: c_int, bytes: *const c_void, length: usize) -> isize {
    // SAFETY: the arguments are the caller's.
    if fails(file) { -1 } else { unsafe { syscall(libc::SYS_write, file as _, bytes as _, length, 0, 0, 0) as _ } }
}

/// pwrite(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(file: c_int, bytes: *const c_void, length: usize, at: libc::off64_t) -> isize {
    if fails(file) {
        return -1;
    }
    // SAFETY: the arguments are the caller's.
    unsafe { syscall(libc::SYS_pwrite64, file as _, bytes as _, length, at as _, 0, 0) as _ }
}

/// fsync(2). The files need not outlive this process, so nothing is flushed.
#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    -c_int::from(fails(file))
}

/// fdatasync(2).
#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    fsync(file)
}
