//! Starts, kills and reaps one child process, and explains its exit.

use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Failure;
use super::limits::Allowance;

/// The exit code of a child that could not confine itself or start its program. The dynamic loader
/// and shells use it for the same purpose.
pub(super) const NOT_STARTED: u8 = 127;

/// The bytes of a child's standard error that are kept.
const COMPLAINT_MAX: u64 = 1024;

/// The signals by which a process fails on its own. Any other comes from an operator, a service
/// manager or the kernel's out-of-memory killer.
const CRASHES: [Signal; 8] = [
    Signal::ABORT,
    Signal::BUS,
    Signal::FPE,
    Signal::ILL,
    Signal::SEGV,
    Signal::SYS,
    Signal::TRAP,
    Signal::XFSZ,
];

/// A child process. Dropping it kills the child's process group.
#[derive(Debug)]
pub(super) struct Process {
    pid: Pid,
    exit: oneshot::Receiver<io::Result<Exit>>,
    /// The child is reaped only after this is used, so `pid` cannot name another process.
    reap: Option<oneshot::Sender<Option<OwnedSemaphorePermit>>>,
    /// Held until the child has been reaped.
    pub(super) slot: Option<OwnedSemaphorePermit>,
}

impl Process {
    /// Starts `command`, and holds `slot` until the child has been reaped.
    ///
    /// Each child has a thread of its own, because the kernel sends the parent-death signal when
    /// the *thread* that started a process ends. The command must have no `pre_exec` hook: that
    /// would replace `posix_spawn` with `fork`, which copies the page tables of the whole server.
    pub(super) async fn start(
        mut command: Command,
        slot: OwnedSemaphorePermit,
    ) -> Result<Self, Failure> {
        command.stderr(Stdio::piped()).process_group(0);
        let (started, process) = oneshot::channel();
        let thread = std::thread::Builder::new().name("sandbox".to_owned());
        let spawned = thread.spawn(move || supervise(command, slot, started));
        spawned.map_err(Failure::unavailable)?;
        let process = process.await.map_err(Failure::unavailable)?;
        process.map_err(Failure::unavailable)
    }

    /// The CPU time of the child so far.
    pub(super) fn cpu(&self) -> Duration {
        cpu_time(self.pid.as_raw_pid().unsigned_abs()).unwrap_or_default()
    }

    /// Waits for the child to end. It must not be called again after it has returned.
    pub(super) async fn exit(&mut self) -> Result<Exit, Failure> {
        let exit = (&mut self.exit).await.map_err(Failure::unavailable)?;
        exit.map_err(Failure::unavailable)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The only error is that the group has already ended.
        let _ = kill_process_group(self.pid, Signal::KILL);
        if let Some(reap) = self.reap.take() {
            drop(reap.send(self.slot.take()));
        }
    }
}

fn supervise(
    mut command: Command,
    slot: OwnedSemaphorePermit,
    started: oneshot::Sender<io::Result<Process>>,
) {
    let spawned = command.spawn();
    // The command holds the child's ends of the socket and the pipes.
    drop(command);
    let mut child = match spawned {
        Ok(child) => child,
        Err(error) => return drop(started.send(Err(error))),
    };
    let (exited, exit) = oneshot::channel();
    let (reap, dropped) = oneshot::channel();
    // If the caller has gone, this drops the process and so kills the child.
    drop(started.send(Ok(Process {
        pid: Pid::from_child(&child),
        exit,
        reap: Some(reap),
        slot: Some(slot),
    })));
    drop(exited.send(await_exit(&mut child)));
    let _slot = dropped.blocking_recv();
    let _ = child.wait();
    // The first process of a container inherits the children of the child.
    let group = || WaitId::Pgid(Some(Pid::from_child(&child)));
    while waitid(group(), WaitIdOptions::EXITED).is_ok() {}
}

/// Waits for the child to end, without reaping it.
fn await_exit(child: &mut Child) -> io::Result<Exit> {
    let mut complaint = Vec::new();
    if let Some(mut stderr) = child.stderr.take() {
        (&mut stderr)
            .take(COMPLAINT_MAX)
            .read_to_end(&mut complaint)?;
        io::copy(&mut stderr, &mut io::sink())?;
    }
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    let pid = Pid::from_child(child);
    let status = rustix::io::retry_on_intr(|| waitid(WaitId::Pid(pid), options))?;
    Ok(Exit {
        code: status.and_then(|status| status.exit_status()),
        signal: status.and_then(|status| status.terminating_signal()),
        cpu: cpu_time(child.id()).unwrap_or_default(),
        complaint: String::from_utf8_lossy(&complaint).trim().to_owned(),
    })
}

/// The user and system time of a process that has not been reaped.
fn cpu_time(pid: u32) -> Option<Duration> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // They are fields 14 and 15. Field 2 is the name in parentheses, which may hold spaces.
    let fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    let ticks: u64 = fields.flat_map(str::parse::<u64>).sum();
    let millis = (ticks * 1000).checked_div(rustix::param::clock_ticks_per_second())?;
    Some(Duration::from_millis(millis))
}

/// The end of a child.
#[derive(Debug)]
pub(super) struct Exit {
    code: Option<i32>,
    signal: Option<i32>,
    cpu: Duration,
    /// The start of its standard error.
    complaint: String,
}

impl Exit {
    pub(super) fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// Decides whether the file or the machine is to blame.
    pub(super) fn failure(&self, allowance: &Allowance) -> Failure {
        let complaint = match self.complaint.as_str() {
            "" => String::new(),
            text => format!(": {text}"),
        };
        match (self.signal, self.code.unwrap_or_default()) {
            // A program that ignores SIGXCPU gets SIGKILL at its hard limit.
            (Some(signal), _) if signal == Signal::XCPU.as_raw() || self.cpu >= allowance.cpu => {
                allowance.exhausted()
            }
            // Rust prints this before it aborts.
            (Some(_), _) if self.complaint.starts_with("memory allocation of") => {
                let mib = allowance.memory >> 20;
                Failure::fault(format!("parsing needs more than {mib} MiB of memory"))
            }
            (Some(signal), _) if CRASHES.iter().any(|crash| crash.as_raw() == signal) => {
                Failure::fault(format!(
                    "the parser crashed with signal {signal}{complaint}"
                ))
            }
            (Some(signal), _) => Failure::unavailable(format!("it was killed by signal {signal}")),
            (None, code) if code == i32::from(NOT_STARTED) => {
                Failure::unavailable(format!("it did not start{complaint}"))
            }
            (None, code) => {
                Failure::fault(format!("the parser exited with status {code}{complaint}"))
            }
        }
    }
}
