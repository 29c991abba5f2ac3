//! A NAS volume: a FUSE overlay over a folder on XFS or ext4, whose cold files live in a bucket.
//!
//! The crate reaches the cluster only over S3 and the admin API. It is internal to the binary.
//! Its functions block, and must not run on a thread of the async runtime.
//! docs/internals/nas.md gives the states, the formats and the rules.

mod audit;
mod backing;
mod bug;
mod catalog;
mod clock;
mod cluster;
mod config;
pub mod control;
mod daemon;
mod expiry;
mod file;
mod filesystem;
mod follower;
mod forks;
mod fuse;
mod headroom;
mod heirs;
mod history;
mod import;
mod ledger;
mod mark;
mod metrics;
mod migrate;
#[cfg(test)]
mod model;
mod names;
mod namespace;
mod nodes;
pub mod owner;
mod parallel;
mod pending;
mod recalls;
mod recover;
mod restore;
mod rights;
mod sites;
mod space;
mod stranded;
mod stream;
mod stub;
mod survey;
mod upload;
mod usage;
mod volume;
mod walk;

pub use self::cluster::Cluster;
pub use self::cluster::marker::Marker;
pub use self::cluster::routes::{AdminApi, OpenAdmin, Routes};
pub use self::config::{Config, Discovery, Folder, Settings};
pub use self::daemon::{Daemon, Stopper};
pub use self::history::PathState;
pub use self::recalls::PIN_MAX;
pub use self::restore::{Restored, promote, restore};

/// Runs the parsers on arbitrary input, for the fuzzer.
pub fn fuzz(input: &[u8]) {
    use std::path::Component;
    if let Ok(mark) = mark::Mark::decode(input) {
        assert_eq!(mark::Mark::decode(&mark.encode()).ok(), Some(mark));
    }
    let _ = catalog::decode(input, &mut |_| Ok(()));
    let _ = catalog::decode_index(input);
    let _ = heirs::Unprotected::decode(input);
    let _ = usage::Usage::decode(input);
    let _ = sites::decode_origins(input);
    let _ = rights::narrowed(0o777, input);
    let _ = owner::parse_pin(input);
    stream::frames::fuzz(std::os::unix::ffi::OsStrExt::from_bytes(input));
    let _ = fuse::with_offline_flag(input.to_vec(), true);
    if let Ok(path) = names::path_of(&String::from_utf8_lossy(input)) {
        let mut parts = path.components();
        assert!(parts.all(|part| matches!(part, Component::Normal(_))));
        assert!(!path.starts_with(backing::STATE));
    }
}
