//! The clocks, the random source and the core count of the simulation's thread.
//!
//! This binary defines the C library's functions for them, so that dependencies, hash maps and
//! certificates see simulated values too. Other threads get the kernel's.

#![expect(unsafe_code, reason = "it defines functions of the C library")]

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use libc::{c_int, c_uint, c_void};
use tokio::runtime::{Handle, Id};

use super::Host;

/// The Unix time at which every simulation begins: noon of 1 January 2030.
const EPOCH: Duration = Duration::from_secs(1_893_499_200);

/// The monotonic time at the beginning.
const UPTIME: Duration = Duration::from_secs(86_400);

thread_local! {
    /// The simulated time so far; `None` on other threads.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    /// The state of the random source.
    static RANDOM: Cell<u64> = const { Cell::new(0) };
}

/// The runtime of each host, and the seconds by which its wall clock is ahead.
type Runtimes = Vec<(Id, Host, i64)>;

fn runtimes() -> MutexGuard<'static, Runtimes> {
    static RUNTIMES: Mutex<Runtimes> = Mutex::new(Vec::new());
    RUNTIMES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes the current thread the simulation's.
pub(crate) fn install(seed: u64) {
    ELAPSED.set(Some(Duration::ZERO));
    RANDOM.set(seed.wrapping_mul(0xd134_2543_de82_ef95));
    enfilade_meta::testing::simulation::set_running(true);
    enfilade_crypto::key::SIMULATED_RANDOM.set(Some(fill));
}

pub(crate) fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

pub(super) fn advance(time: Duration) {
    ELAPSED.set(Some(elapsed() + time));
}

/// Declares that the current runtime is that of `host`.
pub(super) fn enter(host: Host) {
    let mut runtimes = runtimes();
    runtimes.retain(|(_, other, _)| *other != host);
    runtimes.push((Handle::current().id(), host, 0));
}

fn current() -> Option<(Host, i64)> {
    let id = Handle::try_current().ok()?.id();
    let runtimes = runtimes();
    let found = runtimes.iter().find(|runtime| runtime.0 == id);
    found.map(|(_, host, skew)| (*host, *skew))
}

/// The host whose code is running.
pub(super) fn host() -> Option<Host> {
    current().map(|(host, _)| host)
}

/// Sets a host's wall clock ahead, or back, until it restarts.
pub(crate) fn skew(host: Host, seconds: i64) {
    for runtime in runtimes().iter_mut().filter(|runtime| runtime.1 == host) {
        runtime.2 = seconds;
    }
}

/// Splitmix64.
fn fill(bytes: &mut [u8]) {
    for chunk in bytes.chunks_mut(8) {
        let word = RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        RANDOM.set(word);
        let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        chunk.copy_from_slice(&(word ^ (word >> 31)).to_le_bytes()[..chunk.len()]);
    }
}

/// The CPU time of this process.
pub(crate) fn cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer refers to a live `timespec`.
    unsafe { clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let (now, skew) = match (ELAPSED.get(), clock) {
        (Some(now), libc::CLOCK_REALTIME) => (EPOCH + now, current().map_or(0, |host| host.1)),
        (Some(now), libc::CLOCK_MONOTONIC) => (UPTIME + now, 0),
        // SAFETY: the system call has the contract of this function.
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int,
    };
    let (tv_sec, tv_nsec) = (now.as_secs() as i64 + skew, now.subsec_nanos().into());
    // SAFETY: the caller passes a valid pointer.
    unsafe { time.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, len: usize, flags: c_uint) -> isize {
    if ELAPSED.get().is_none() || len == 0 {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as isize;
    }
    // SAFETY: the caller passes `len` writable bytes, which are initialised before they are lent.
    fill(unsafe {
        buffer.write_bytes(0, len);
        std::slice::from_raw_parts_mut(buffer.cast(), len)
    });
    len as isize
}

/// The simulation has one core.
#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(pid: c_int, len: usize, set: *mut u8) -> c_int {
    // SAFETY: the caller passes `len` writable bytes, and a set has at least one.
    unsafe {
        set.write_bytes(0, len);
        if ELAPSED.get().is_some() {
            set.write(1);
            return 0;
        }
        libc::syscall(libc::SYS_sched_getaffinity, pid, len, set).min(0) as c_int
    }
}
