//! Rules for time in tests: one clock, one way to poll, and virtual time by default.

use super::Finding;
use super::source::Source;

/// The home of the test clock and of polling.
const HOME: &str = "crates/meta/src/testing/";

/// Code that cannot use them: it does not depend on `enfilade-meta`, or it drives real processes.
const INDEPENDENT: [&str; 5] = [
    "chaos/",
    "crates/chaos-",
    "crates/crypto/",
    "crates/formats/",
    "crates/remote/",
];
const END_TO_END: &str = "tests/e2e";

const OWN_HELPERS: [(&str, &str); 5] = [
    ("Clock for ", "TestClock"),
    ("fn until(", "until"),
    ("fn until<", "until"),
    ("fn eventually(", "eventually"),
    ("fn eventually<", "eventually"),
];

pub(crate) fn time(source: &Source) -> Vec<Finding> {
    let path = &source.path;
    if path.starts_with(HOME) || INDEPENDENT.iter().any(|folder| path.starts_with(folder)) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(source.code.lines()) {
        for (mark, instead) in OWN_HELPERS {
            if line.contains(mark) && source.is_test(number) {
                let text = format!("`{mark}`: use `enfilade_meta::testing::{instead}`");
                findings.push(Finding::new(path, number, text));
            }
        }
        if line.contains("#[tokio::test]") && !path.starts_with(END_TO_END) {
            let text = "a test on real time: add `start_paused = true`, and call `testing::pace` \
                        if it uses sockets or threads";
            findings.push(Finding::new(path, number, text));
        }
    }
    findings
}

#[test]
fn own_clocks_own_polling_and_unpaused_tests_are_found() {
    let text = "impl Clock for A {}\nasync fn until<F>() {}\nfn until_sealed() {}\n\
                #[tokio::test]\n#[tokio::test(start_paused = true)]\n";
    let lines = |path| {
        let findings = time(&Source::new(path, text));
        findings.iter().map(|one| one.line).collect::<Vec<_>>()
    };
    assert_eq!(lines("gateway/tests/a.rs"), [1, 2, 4]);
    assert_eq!(lines("tests/e2e/a.rs"), [1, 2]);
    assert_eq!(lines("chaos/tests/a.rs"), [0usize; 0]);
}
