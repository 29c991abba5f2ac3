//! Landlock and seccomp for a parser, which needs only its memory and its open descriptors.

use std::io;

use landlock::{ABI, Access as _, AccessFs, AccessNet, Ruleset, RulesetAttr as _, Scope};
use seccompiler::SeccompCmpArgLen::Dword;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// The calls of the allocator, the socket, hash maps, clocks, locks and an exit.
const ALLOWED: [libc::c_long; 21] = [
    libc::SYS_brk,
    libc::SYS_clock_gettime,
    libc::SYS_close,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_getpid,
    libc::SYS_getrandom,
    libc::SYS_gettid,
    libc::SYS_madvise,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_read,
    libc::SYS_recvfrom,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sendto,
    libc::SYS_write,
];

/// Refuses all other calls of this thread, if the kernel and the service manager allow a filter.
///
/// # Errors
/// When the filter cannot be built.
pub(super) fn filter_calls() -> io::Result<()> {
    let Ok(architecture) = std::env::consts::ARCH.try_into() else {
        return Ok(());
    };
    let mut rules = Vec::from_iter(ALLOWED.map(|call| (call, Vec::new())));
    // `abort` signals its own process, by which the parent recognises a crash.
    let own = SeccompCondition::new(0, Dword, SeccompCmpOp::Eq, std::process::id().into());
    let own = own.and_then(|own| SeccompRule::new(vec![own]));
    rules.push((libc::SYS_tgkill, vec![own.map_err(io::Error::other)?]));
    let refuse = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    let rules = rules.into_iter().collect();
    let filter = SeccompFilter::new(rules, refuse, SeccompAction::Allow, architecture);
    let program = filter.and_then(BpfProgram::try_from);
    let _ = seccompiler::apply_filter(&program.map_err(io::Error::other)?);
    Ok(())
}

/// Applies as much of Landlock to this thread as the kernel has.
pub(super) fn deny_files_ports_and_signals() -> Result<(), landlock::RulesetError> {
    let ruleset = Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V6))?
        .handle_access(AccessNet::from_all(ABI::V6))?
        .scope(Scope::from_all(ABI::V6))?;
    ruleset.create()?.restrict_self().map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::UdpSocket;
    use std::thread::spawn;

    use super::*;

    /// Both restrictions apply to the calling thread alone.
    #[test]
    fn each_layer_keeps_a_thread_from_files() {
        let landlocked = spawn(|| {
            let is_offered = Ruleset::default()
                .handle_access(AccessFs::Execute)
                .and_then(|ruleset| ruleset.create()?.restrict_self())
                .is_ok_and(|status| status.ruleset != landlock::RulesetStatus::NotEnforced);
            let _ = deny_files_ports_and_signals();
            assert_eq!(fs::read_dir("/").is_err(), is_offered);
        });
        let filtered = spawn(|| {
            filter_calls().unwrap();
            assert!(UdpSocket::bind("127.0.0.1:0").is_err() && fs::metadata("/").is_err());
        });
        landlocked.join().unwrap();
        filtered.join().unwrap();
    }
}
