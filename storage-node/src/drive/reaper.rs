//! Frees the ports and locks of a process that has been killed while a drive hangs.
//!
//! A thread that waits for a device survives SIGKILL, and with it every descriptor of its process.
//! So while a drive hangs, a child process shares the table of descriptors. If this process ends,
//! the child closes all that are not on a hung device, and the next start finds them free.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_long, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::sync::atomic::{AtomicU64, Ordering};

use enfilade_meta::env;
use enfilade_placement::DriveId;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// The child's stack, in units that give it the alignment of every architecture.
const STACK_UNITS: usize = 16 * 1024;

/// The kernel's default for `fs.nr_open`.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// The device of each hung drive, and whether a thread keeps a child running.
static HUNG: Mutex<(BTreeMap<DriveId, u64>, bool)> = Mutex::new((BTreeMap::new(), false));

/// The same devices, followed by zeros, for the child: a dead thread may hold any lock.
static DEVICES: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];

/// Records that a drive hangs on the file system with this device number, or no longer does.
pub(crate) fn set_hung(drive: DriveId, device: Option<u64>) {
    if env::is_simulated() {
        return;
    }
    let (hung, running) = &mut *HUNG.lock();
    let before = match device {
        Some(device) => hung.insert(drive, device),
        None => hung.remove(&drive),
    };
    if before == device {
        return;
    }
    let mut devices = hung.values().copied();
    for place in &DEVICES {
        place.store(devices.next().unwrap_or(0), Ordering::Release);
    }
    if !hung.is_empty() && !*running {
        *running = env::spawn_thread("reaper".to_owned(), supervise).is_ok();
    }
}

/// Keeps a child running until no drive hangs.
fn supervise() {
    loop {
        let result = run_child();
        let (hung, running) = &mut *HUNG.lock();
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot start the reaper; a restart waits for the hung drive");
        }
        if hung.is_empty() || result.is_err() {
            *running = false;
            return;
        }
    }
}

/// The parent process, as the child sees it.
struct Parent {
    process: c_long,
    /// The thread that waits for the child, and so ends only with the process.
    thread: c_long,
    descriptors: c_int,
}

#[expect(unsafe_code, reason = "only clone shares a table of descriptors")]
fn run_child() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let mut parent = Box::new(Parent {
        process: std::process::id().into(),
        thread: rustix::thread::gettid().as_raw_nonzero().get().into(),
        descriptors: c_int::try_from(limit.min(DESCRIPTORS_MAX)).unwrap_or(c_int::MAX),
    });
    let mut stack = vec![0u128; STACK_UNITS];
    let mut signals = MaybeUninit::<libc::sigset_t>::uninit();
    // SAFETY: the child shares this memory, and uses only `stack`, `parent` and `DEVICES`. The
    // first two are freed after it has exited: no signal interrupts the wait, because all are
    // blocked. The child inherits that mask, so it runs none of this process's handlers.
    unsafe {
        libc::sigfillset(signals.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, signals.as_ptr(), std::ptr::null_mut());
        let (top, flags) = (
            stack.as_mut_ptr_range().end,
            libc::CLONE_VM | libc::CLONE_FILES,
        );
        let child = libc::clone(reap, top.cast(), flags, (&raw mut *parent).cast());
        if child < 0 {
            return Err(io::Error::last_os_error());
        }
        while libc::waitpid(child, std::ptr::null_mut(), libc::__WCLONE) < 0
            && libc::kill(child, 0) == 0
        {}
    }
    Ok(())
}

/// The child. It only makes system calls: it has no thread of its own in the C library.
#[expect(unsafe_code, reason = "it runs outside the runtime of Rust")]
extern "C" fn reap(parent: *mut c_void) -> c_int {
    let pause = libc::timespec {
        tv_sec: 0,
        tv_nsec: 50_000_000,
    };
    let is_hung = |device| {
        DEVICES
            .iter()
            .any(|it| it.load(Ordering::Acquire) == device)
    };
    // SAFETY: `parent` outlives this process, and the other pointers are to live local values. The
    // descriptors are closed only after the threads that own them have stopped running.
    unsafe {
        let parent = &*parent.cast::<Parent>();
        let sleep = || libc::syscall(libc::SYS_nanosleep, &raw const pause, 0usize);
        // A signal to the process group must not end this process too.
        libc::setsid();
        while libc::syscall(libc::SYS_tgkill, parent.process, parent.thread, 0usize) == 0 {
            if DEVICES[0].load(Ordering::Acquire) == 0 {
                return 0;
            }
            sleep();
        }
        sleep();
        // The lock that admits the next process was opened first, and so is closed last.
        for descriptor in (0..parent.descriptors).rev() {
            let mut found = MaybeUninit::<libc::stat>::zeroed();
            let is_known = libc::fstat(descriptor, found.as_mut_ptr()) == 0;
            let device = found.assume_init().st_dev;
            if is_known && (device == 0 || !is_hung(device)) {
                libc::syscall(libc::SYS_close, c_long::from(descriptor));
            }
        }
    }
    0
}
