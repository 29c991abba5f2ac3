//! Keeps an external program from the node's files and from the network.
//!
//! A program may be installed anywhere, but Landlock only grants access. So each folder above a
//! hidden path has its other entries granted one by one.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use landlock::{
    ABI, Access as _, AccessFs, CompatLevel, Compatible as _, PathBeneath, PathFd, Ruleset,
    RulesetAttr as _, RulesetCreatedAttr as _, RulesetError, Scope,
};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};
use seccompiler::SeccompCmpArgLen::Dword;
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule,
};

/// The variables in which a parent describes the restrictions. The first is followed by a number.
const HIDDEN: &str = "ENFILADE_HIDDEN_";
const NETWORK: &str = "ENFILADE_NETWORK";

/// The folders for temporary files, of which a program gets the first that has no hidden path.
const TEMPORARY: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Whether the kernel has Landlock.
#[must_use]
pub fn can_hide_files() -> bool {
    let ruleset = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let ruleset = ruleset.handle_access(AccessFs::from_all(ABI::V1));
    ruleset.and_then(Ruleset::create).is_ok()
}

/// Tells a child its restrictions.
pub(super) fn describe(child: &mut Command, hidden: &[PathBuf], network: bool) {
    for (number, path) in hidden.iter().enumerate() {
        child.env(format!("{HIDDEN}{number}"), path);
    }
    child.envs(network.then_some((NETWORK, "1")));
}

/// Restricts this child as its parent has described, before it becomes `program`.
pub(super) fn enforce(program: &mut Command) -> io::Result<()> {
    let mut hidden = BTreeSet::new();
    for (name, path) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(HIDDEN.as_bytes()) {
            hidden.insert(Path::new(&path).canonicalize().unwrap_or(path.into()));
            program.env_remove(name);
        }
    }
    hide(&hidden).map_err(io::Error::other)?;
    drop_capabilities()?;
    let is_free = |folder: &&str| !hidden.iter().any(|path| path.starts_with(folder));
    let temporary = TEMPORARY.into_iter().find(is_free);
    program.envs(
        temporary
            .filter(|it| *it != TEMPORARY[0])
            .map(|it| ("TMPDIR", it)),
    );
    program.env_remove(NETWORK);
    match std::env::var_os(NETWORK) {
        Some(_) => Ok(()),
        None => deny_network().map_err(io::Error::other),
    }
}

/// Root could otherwise read the node's environment in `/proc`, despite Landlock. It still reaches
/// other users' files. `no_new_privs` keeps `exec` from restoring the rest.
fn drop_capabilities() -> io::Result<()> {
    let kept = capabilities(None)?.effective & CapabilitySet::DAC_OVERRIDE;
    let sets = CapabilitySets {
        effective: kept,
        permitted: kept,
        inheritable: CapabilitySet::empty(),
    };
    Ok(set_capabilities(None, sets)?)
}

fn hide(hidden: &BTreeSet<PathBuf>) -> Result<(), RulesetError> {
    let all = AccessFs::from_all(ABI::V6);
    let ruleset = Ruleset::default().handle_access(all)?;
    let mut ruleset = ruleset.scope(Scope::Signal)?.create()?;
    // Interpreters list the folder of a script, which may be above a hidden path.
    let mut grants = vec![(PathBuf::from("/"), AccessFs::ReadDir.into())];
    let mut above: BTreeSet<&Path> = hidden.iter().flat_map(|it| it.ancestors()).collect();
    // A node that runs as root could read its drives as block devices.
    above.extend(["/", "/dev"].map(Path::new));
    above.retain(|folder| !hidden.iter().any(|path| folder.starts_with(path)));
    for folder in &above {
        for entry in folder.read_dir().into_iter().flatten().flatten() {
            let path = entry.path();
            // The target of a link has the rights of its own place.
            let is_plain = |kind: std::fs::FileType| !kind.is_symlink() && !kind.is_block_device();
            let is_other = !hidden.contains(&path) && !above.contains(&*path);
            if is_other && entry.file_type().is_ok_and(is_plain) {
                grants.push((path, all));
            }
        }
    }
    for (path, access) in grants {
        if let Ok(opened) = PathFd::new(path) {
            ruleset = ruleset.add_rule(PathBeneath::new(opened, access))?;
        }
    }
    ruleset.restrict_self().map(drop)
}

/// Refuses every socket but those of Unix. Landlock would leave UDP open.
fn deny_network() -> Result<(), seccompiler::Error> {
    let unix = libc::AF_UNIX.unsigned_abs().into();
    let is_remote = SeccompCondition::new(0, Dword, SeccompCmpOp::Ne, unix)?;
    let rules = [
        (libc::SYS_socket, vec![SeccompRule::new(vec![is_remote])?]),
        // A ring can open sockets too.
        (libc::SYS_io_uring_setup, Vec::new()),
    ];
    let refuse = SeccompAction::Errno(libc::EACCES.unsigned_abs());
    let architecture = std::env::consts::ARCH.try_into()?;
    let filter = SeccompFilter::new(rules.into(), SeccompAction::Allow, refuse, architecture)?;
    let program = BpfProgram::try_from(filter)?;
    // An emulator, or a kernel without seccomp, refuses every filter.
    let _ = seccompiler::apply_filter(&program);
    Ok(())
}
