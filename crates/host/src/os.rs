//! Operating system facilities that the standard library lacks.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, bail};
use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Pid, Resource, Signal, getrlimit, kill_process, set_dumpable_behavior,
    setrlimit, umask,
};
use tokio::net::TcpSocket;

/// The minimum open file limit for an embedded cluster.
pub const FILES_MIN: u64 = 1024;

/// Binds a socket with `SO_REUSEADDR`, so that connections in `TIME_WAIT` do not block a restart.
///
/// The socket does not listen yet, so this also tests a port without keeping a server from it. A
/// listener would block the port even after it is closed, while a new child process holds a copy.
///
/// # Errors
/// When the address is in use or may not be bound.
pub fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Raises the soft limit on open files to the hard limit, and returns the limit in force.
///
/// # Errors
/// When it stays below [`FILES_MIN`].
pub fn raise_file_limit() -> Result<u64> {
    let mut limits = getrlimit(Resource::Nofile);
    limits.current = limits.maximum;
    // If this fails, the current limit may still be enough.
    let _ = setrlimit(Resource::Nofile, limits);
    let limit = file_limit();
    if limit < FILES_MIN {
        bail!(
            "the open file limit (RLIMIT_NOFILE) is {limit}, but at least {FILES_MIN} is required; \
             raise it with `ulimit -n 4096`"
        );
    }
    Ok(limit)
}

/// The soft limit on open files.
fn file_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Sends SIGTERM to a child process. Never signals a process group or init.
///
/// # Errors
/// When the process does not exist, or belongs to another user.
pub fn terminate(pid: u32) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().filter(|pid| *pid > 1);
    let pid = pid.and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("invalid child process id"))?;
    Ok(kill_process(pid, Signal::TERM)?)
}

/// Permanently changes the user and the groups of all threads of this process.
///
/// # Errors
/// When the process does not run as root.
#[expect(unsafe_code, reason = "rustix changes the ids of one thread only")]
pub fn switch_user(user: u32, group: u32, groups: &[u32]) -> io::Result<()> {
    let check = |status| match status {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    };
    // SAFETY: the pointer and the length are those of a live slice, which the call only reads.
    check(unsafe { libc::setgroups(groups.len(), groups.as_ptr()) })?;
    // SAFETY: the call takes no pointer.
    check(unsafe { libc::setgid(group) })?;
    // SAFETY: the call takes no pointer.
    check(unsafe { libc::setuid(user) })?;
    // The change has reset this to the system's default.
    forbid_core_dumps()
}

/// Keeps the memory of this process, with its keys and passwords, out of core dumps. A size limit
/// would not: the kernel ignores it if a program or a socket receives the dumps.
///
/// # Errors
/// When the kernel refuses.
pub fn forbid_core_dumps() -> io::Result<()> {
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Closes all files that this process creates to the users outside its group, as the systemd unit
/// does. A stricter mask stays.
pub fn restrict_new_files() {
    let unit = Mode::WGRP | Mode::RWXO;
    umask(umask(unit) | unit);
}

/// The name of this host, and its fully qualified name if the resolver knows one in time.
pub fn host_names() -> Vec<String> {
    let short = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let lookup = Command::new("timeout")
        .args(["2", "hostname", "--fqdn"])
        .output();
    let full = lookup
        .ok()
        .and_then(|output| String::from_utf8(output.stdout).ok());
    vec![short, full.unwrap_or_default().trim().to_owned()]
}

/// The size in bytes of the file system that contains `folder`.
///
/// # Errors
/// When the folder does not exist.
pub fn file_system_size(folder: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(folder)?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

/// The CPU time that the calling thread has used.
///
/// # Errors
/// Never on Linux.
pub fn thread_cpu_time() -> io::Result<Duration> {
    cpu_time(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// The CPU time that all threads of this process have used.
///
/// # Errors
/// Never on Linux.
pub fn process_cpu_time() -> io::Result<Duration> {
    cpu_time(libc::CLOCK_PROCESS_CPUTIME_ID)
}

#[expect(unsafe_code, reason = "std offers no clocks of CPU time")]
fn cpu_time(clock: libc::clockid_t) -> io::Result<Duration> {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is to a live, writable timespec; the call keeps nothing of it.
    if unsafe { libc::clock_gettime(clock, &raw mut time) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let nanoseconds = u32::try_from(time.tv_nsec).map_err(io::Error::other)?;
    let seconds = u64::try_from(time.tv_sec).map_err(io::Error::other)?;
    Ok(Duration::new(seconds, nanoseconds))
}

/// Whether the kernel considers the wall clock synchronized; `None` if it refuses to say. A
/// sandboxed service may be killed for this system call, so only commands may use it.
#[expect(unsafe_code, reason = "std and rustix offer no adjtimex")]
pub fn is_clock_synchronized() -> Option<bool> {
    // SAFETY: timex holds only integers, for which zero is valid.
    let mut query: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to a live, writable timex. With `modes` 0, the call only reads.
    let state = unsafe { libc::adjtimex(&raw mut query) };
    (state >= 0).then_some(state != libc::TIME_ERROR)
}

/// The start time of a process in clock ticks since boot. Pids are reused, but pid and start time
/// together are unique until a reboot. `None` if the process does not exist or is a zombie.
pub fn process_start(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name, in parentheses, may contain any character; the state follows it.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X") {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

/// Whether a process has ended, but is still listed.
pub fn is_zombie(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists() && process_start(pid).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_process_has_a_start_and_a_dead_one_has_none() {
        let start = process_start(std::process::id()).expect("we run");
        assert_eq!(process_start(std::process::id()), Some(start));
        let mut child = std::process::Command::new("true")
            .spawn()
            .expect("there is a `true`");
        child.wait().expect("it ends");
        assert_eq!(process_start(child.id()), None);
    }

    #[test]
    fn the_time_of_a_thread_goes_on_when_it_works() {
        let begin = thread_cpu_time().expect("there is a clock");
        while thread_cpu_time().expect("there is a clock") == begin {}
        assert!(thread_cpu_time().expect("there is a clock") > begin);
    }

    #[test]
    fn a_file_system_has_a_size_and_an_absent_folder_none() {
        assert!(file_system_size(Path::new("/")).expect("there is a root") > 0);
        assert!(file_system_size(Path::new("/no/such/folder")).is_err());
    }

    #[test]
    fn no_process_group_is_signalled() {
        assert!(terminate(0).is_err() && terminate(1).is_err() && terminate(u32::MAX).is_err());
    }

    #[test]
    fn the_limit_of_files_is_at_least_what_it_was() {
        let soft = file_limit();
        if soft >= FILES_MIN {
            assert!(raise_file_limit().expect("enough files") >= soft);
        }
    }
}
