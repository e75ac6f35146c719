//! Makes the C library's randomness and clocks deterministic for the simulator. This covers code that bypasses
//! Swarmlite's injectable clock and random number generator.
//!
//! This crate defines `getrandom`, `clock_gettime` and `syscall`. A binary that links it uses these definitions
//! everywhere, including for hash map seeds, `rand::rng()` and tokio's `Instant::now()`. A thread gets simulated values
//! after it calls [`arm`]. On all other threads, the functions forward to the kernel.
//!
//! `syscall` is overridden because *ring* uses it to get randomness for keys and signatures. That randomness affects
//! the length of an ECDSA signature, and thus of a certificate. A longer certificate takes longer to cross a slow
//! simulated link, which can reorder later events.
//!
//! Link this crate only into simulator and test binaries, and keep it small. It is the project's only crate with unsafe
//! code, which is required to define C functions and write through their pointers. The crate cannot intercept system
//! calls that bypass the C library.
#![allow(unsafe_code)] // see the crate documentation

use std::cell::Cell;
use std::mem::transmute;
use std::sync::atomic::{AtomicPtr, Ordering};

thread_local! {
    static ARMED: Cell<bool> = const { Cell::new(false) };
    /// State of the generator (SplitMix64).
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    /// The simulated monotonic time and Unix time, in nanoseconds.
    static MONOTONIC: Cell<u64> = const { Cell::new(0) };
    static UNIX: Cell<u64> = const { Cell::new(0) };
}

/// Derives this thread's randomness from `seed`, and freezes its clocks at zero until [`set_clocks`] is called.
pub fn arm(seed: u64) {
    RANDOM.set(seed ^ 0x9e37_79b9_7f4a_7c15);
    set_clocks(0, 0);
    ARMED.set(true);
}

/// Restores the kernel's randomness and clocks for this thread.
pub fn disarm() {
    ARMED.set(false);
}

/// Sets this thread's monotonic clocks and its `CLOCK_REALTIME`, in nanoseconds. The monotonic time must not decrease.
pub fn set_clocks(monotonic_ns: u64, unix_ns: u64) {
    MONOTONIC.set(monotonic_ns);
    UNIX.set(unix_ns);
}

fn next_random() -> u64 {
    let state = RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    RANDOM.set(state);
    let mut z = state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Returns whether this thread is armed. A thread whose thread-local storage is being destroyed is treated as not
/// armed.
fn is_armed() -> bool {
    ARMED.try_with(Cell::get).unwrap_or(false)
}

/// Overrides the C library's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    length: libc::size_t,
    flags: libc::c_uint,
) -> libc::ssize_t {
    if !is_armed() {
        // SAFETY: the caller's arguments are forwarded unchanged, and the kernel validates the pointer.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as libc::ssize_t };
    }
    // SAFETY: the caller guarantees `length` writable bytes. The pointer may be null only if `length` is 0.
    let buffer =
        if length == 0 { &mut [][..] } else { unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) } };
    for chunk in buffer.chunks_mut(8) {
        chunk.copy_from_slice(&next_random().to_le_bytes()[..chunk.len()]);
    }
    length as libc::ssize_t
}

/// Overrides the C library's `clock_gettime`.
///
/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let virtual_ns = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => &UNIX,
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_MONOTONIC_RAW | libc::CLOCK_BOOTTIME => {
            &MONOTONIC
        }
        // CPU-time clocks do not affect the simulation.
        _ => return unsafe { real_clock_gettime(clock, time) },
    };
    if !is_armed() {
        // SAFETY: the caller's arguments are forwarded unchanged.
        return unsafe { real_clock_gettime(clock, time) };
    }
    let ns = virtual_ns.get();
    let value =
        libc::timespec { tv_sec: (ns / 1_000_000_000) as libc::time_t, tv_nsec: (ns % 1_000_000_000) as libc::c_long };
    // SAFETY: the caller guarantees a valid pointer.
    unsafe { time.write(value) };
    0
}

/// # Safety
/// The same requirements as for `clock_gettime` apply.
unsafe fn real_clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    // SAFETY: the kernel validates the pointer.
    unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int }
}

/// The ABI of the C library's `syscall`: a system call number and up to six word-sized arguments.
type SyscallFn = unsafe extern "C" fn(
    libc::c_long,
    libc::c_long,
    libc::c_long,
    libc::c_long,
    libc::c_long,
    libc::c_long,
    libc::c_long,
) -> libc::c_long;

/// The address of the C library's `syscall`, or null before the first lookup.
static REAL_SYSCALL: AtomicPtr<libc::c_void> = AtomicPtr::new(std::ptr::null_mut());

/// Overrides the C library's variadic `syscall`. On 64-bit Linux, variadic arguments use the same registers as these
/// fixed ones.
///
/// # Safety
/// The arguments must be valid for the system call `number`.
#[cfg(target_pointer_width = "64")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: libc::c_long,
    a: libc::c_long,
    b: libc::c_long,
    c: libc::c_long,
    d: libc::c_long,
    e: libc::c_long,
    f: libc::c_long,
) -> libc::c_long {
    if number == libc::SYS_getrandom && is_armed() {
        // SAFETY: the caller's arguments are those of `getrandom`.
        return unsafe { getrandom(a as *mut libc::c_void, b as libc::size_t, c as libc::c_uint) as libc::c_long };
    }
    let mut real = REAL_SYSCALL.load(Ordering::Relaxed);
    if real.is_null() {
        // SAFETY: the name is NUL-terminated.
        real = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        assert!(!real.is_null(), "the C library does not define `syscall`");
        REAL_SYSCALL.store(real, Ordering::Relaxed);
    }
    // SAFETY: this is the C library's function, which reads only the arguments that the system call needs.
    unsafe { transmute::<*mut libc::c_void, SyscallFn>(real)(number, a, b, c, d, e, f) }
}
