//! The process's entropy and clocks, taken over from the C library.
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
use rand::{RngCore, SeedableRng};

/// The time of day at which every simulation begins: 2030-01-01.
pub const EPOCH: Duration = Duration::from_secs(1_893_456_000);

thread_local! {
    static ENTROPY: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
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
