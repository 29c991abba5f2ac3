//! Capabilities of the machine that some tests need, such as FUSE or io_uring.

use std::io::Write as _;
use std::process::Command;

const PROBES: &str = include_str!("../../../../scripts/capabilities.sh");

/// Returns whether to run a test that needs a capability of `scripts/capabilities.sh`. If
/// `ENFILADE_SKIP` lists it, this reports the skip and returns false.
///
/// # Panics
/// If the machine lacks the capability and it is not listed.
#[must_use]
#[track_caller]
pub fn require(capability: &str) -> bool {
    require_unless_in(
        capability,
        &std::env::var("ENFILADE_SKIP").unwrap_or_default(),
    )
}

#[track_caller]
fn require_unless_in(capability: &str, skipped: &str) -> bool {
    if skipped.split(',').any(|name| name == capability) {
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        let line = format!("SKIPPED {test}: ENFILADE_SKIP lists {capability}\n");
        // The test harness would hide the output of `eprintln!`.
        std::io::stderr().write_all(line.as_bytes()).unwrap();
        return false;
    }
    let arguments = ["-c", PROBES, "capabilities.sh", capability];
    let probe = Command::new("bash").args(arguments).output().unwrap();
    let complaint = [probe.stdout, probe.stderr].concat();
    assert!(
        probe.status.success(),
        "{}",
        String::from_utf8_lossy(&complaint)
    );
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "There is no capability 'absent'")]
    fn a_failed_probe_fails_the_test_if_only_other_names_are_listed() {
        require_unless_in("absent", "fuse,absent_too");
    }
}
