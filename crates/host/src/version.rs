//! The identity of this build.

use std::sync::OnceLock;

/// The version of the release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Only the binary embeds the commit, so that a new one rebuilds no library.
static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit that the binary was built from. Later calls do nothing.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The abbreviated commit, or `unknown`. Uncommitted changes do not show.
pub fn commit() -> &'static str {
    COMMIT.get().unwrap_or(&"unknown")
}
