//! The start of a child: `enfilade sandbox PARENT MEMORY CPU_SECONDS [--fork | PROGRAM...]`.
//!
//! The child gives up its resources itself, and then serves its parent or becomes `PROGRAM`.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use rustix::process::{
    DumpableBehavior, Resource, Rlimit, Signal, getrlimit, set_dumpable_behavior,
    set_parent_process_death_signal, setrlimit,
};

use super::limits::{Allowance, STACK};
use super::process::NOT_STARTED;
use super::{SUBCOMMAND, child, fork, isolate, restrict};

/// The stack of an external program, which is the default of Linux.
const PROGRAM_STACK: u64 = 8 << 20;

/// The largest temporary file of an external program.
const PROGRAM_FILE: u64 = 64 << 20;

/// The increase of a child's nice value, so that the server's own work comes first.
const NICENESS: i32 = 10;

/// The command that starts a child.
pub(super) fn command(allowance: &Allowance, program: &[String]) -> Command {
    // Unlike the executable's path, this link still leads to the running version after an upgrade.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("enfilade").arg(SUBCOMMAND).env_clear();
    let parent = u64::from(std::process::id());
    let numbers = [parent, allowance.memory, allowance.cpu.as_secs()];
    command.args(numbers.map(|number| number.to_string()));
    command.args(program).current_dir("/");
    if !program.is_empty() {
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    }
    command
}

/// Runs a child with the arguments that follow the subcommand.
pub(super) fn main(arguments: &[OsString]) -> ExitCode {
    let Err(error) = run(arguments) else {
        return ExitCode::SUCCESS;
    };
    let _ = writeln!(io::stderr(), "{error}");
    ExitCode::from(NOT_STARTED)
}

fn run(arguments: &[OsString]) -> io::Result<()> {
    let number = |index: usize| {
        let text = arguments.get(index).and_then(|argument| argument.to_str());
        let number = text.and_then(|text| text.parse::<u64>().ok());
        number.ok_or_else(|| io::Error::other("this subcommand is internal; see `enfilade --help`"))
    };
    let (parent, memory, cpu_seconds) = (number(0)?, number(1)?, number(2)?);
    confine(parent, memory)?;
    let forks = arguments.get(3).is_some_and(|word| word == fork::ARGUMENT);
    if forks {
        let own = std::process::id();
        rustix::thread::set_name(c"enfilade-fork")?;
        fork::serve()?;
        die_with(own.into())?;
    }
    // The soft limit sends SIGXCPU, which the parent can tell from a SIGKILL of another origin.
    lower(Resource::Cpu, cpu_seconds, cpu_seconds.saturating_add(2))?;
    if let ([_, _, _, program, arguments @ ..], false) = (arguments, forks) {
        lower(Resource::Stack, PROGRAM_STACK, PROGRAM_STACK)?;
        lower(Resource::Fsize, PROGRAM_FILE, PROGRAM_FILE)?;
        let mut command = Command::new(program);
        restrict::enforce(&mut command)?;
        let error = command.args(arguments).exec();
        return Err(io::Error::other(format!("{}: {error}", program.display())));
    }
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    rustix::thread::set_name(c"enfilade-parser")?;
    lower(Resource::Stack, STACK, STACK)?;
    // Landlock takes a descriptor, and seccomp would refuse the limits.
    let _ = isolate::deny_files_ports_and_signals();
    // A parser needs no further file, socket, thread or process.
    for resource in [Resource::Nofile, Resource::Fsize, Resource::Nproc] {
        lower(resource, 0, 0)?;
    }
    isolate::filter_calls()?;
    // A panic reaches the parent as a message.
    std::panic::set_hook(Box::new(|_| {}));
    child::serve(socket)?;
    // SAFETY: nothing is buffered, and the destructors of the C++ libraries would only cost time.
    #[expect(unsafe_code, reason = "std has no exit without destructors")]
    unsafe {
        libc::_exit(0)
    }
}

fn die_with(parent: u64) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    if u64::from(std::os::unix::process::parent_id()) != parent {
        return Err(io::Error::other("the parent process has ended"));
    }
    Ok(())
}

fn confine(parent: u64, memory: u64) -> io::Result<()> {
    die_with(parent)?;
    close_inherited()?;
    // A core file would hold the object's plaintext. A limit of one byte is too small for a file,
    // and unlike zero it also stops the kernel from piping the core to a handler. The limit covers
    // an external program, which `exec` makes dumpable again.
    lower(Resource::Core, 1, 1)?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    rustix::thread::set_no_new_privs(true)?;
    // A child that cannot change its priority still works.
    let _ = rustix::process::nice(NICENESS);
    lower(Resource::Data, memory, memory)
}

/// Sets a limit, unless the inherited hard limit is lower.
fn lower(resource: Resource, soft: u64, hard: u64) -> io::Result<()> {
    let hard = hard.min(getrlimit(resource).maximum.unwrap_or(u64::MAX));
    let limit = Rlimit {
        current: Some(soft.min(hard)),
        maximum: Some(hard),
    };
    Ok(setrlimit(resource, limit)?)
}

/// Closes the descriptors that a library or the parent's own parent left open across `exec`.
#[expect(unsafe_code, reason = "no Rust object owns an inherited descriptor")]
fn close_inherited() -> io::Result<()> {
    let mut open: Vec<RawFd> = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let name = entry?.file_name();
        open.extend(name.to_str().and_then(|name| name.parse::<RawFd>().ok()));
    }
    // The list includes the descriptor of the listing itself, which is closed by now.
    open.retain(|fd| *fd > 2 && std::fs::read_link(format!("/proc/self/fd/{fd}")).is_ok());
    for fd in open {
        // SAFETY: the descriptor is open, and nothing uses it: the process has one thread and has
        // opened nothing yet.
        unsafe { rustix::io::close(fd) };
    }
    Ok(())
}
