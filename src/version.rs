//! The identity of this build.

/// The version of the release.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The abbreviated commit, or `unknown`. Uncommitted changes do not show.
pub(crate) const COMMIT: &str = env!("ENFILADE_BUILD_COMMIT");

/// Both, as `--version` prints them.
pub(crate) const FULL: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (",
    env!("ENFILADE_BUILD_COMMIT"),
    ")"
);
