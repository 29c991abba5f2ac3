//! Embeds the commit that the binary is built from. Without a checkout, as in a container build,
//! the variable `ENFILADE_COMMIT` supplies it.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=ENFILADE_COMMIT");
    let given = std::env::var("ENFILADE_COMMIT").ok();
    let commit = given.filter(|text| !text.is_empty()).or_else(head);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=ENFILADE_BUILD_COMMIT={commit}");
}

/// The abbreviated commit of the checkout. Cargo is told to ask again when it changes.
fn head() -> Option<String> {
    // Unpacked sources may lie within an unrelated repository.
    if !Path::new(".git").exists() {
        return None;
    }
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A missing file would make every build run this script.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
