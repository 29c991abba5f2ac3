//! Feature levels, which gate what a cluster's processes may propose, send and write (PROTOCOLS
//! 10).
//!
//! The root state holds the cluster's level. A release that adds something older releases cannot
//! read raises [`Level::NEWEST`] and declares the level that the addition requires: `since` on
//! [`super::root::RootCommand`], [`super::command::PartitionCommand`] and [`crate::call::Call`], or
//! [`version`] for formats. The addition stays unused until an operator raises the cluster's level,
//! which requires every process to support it. Until then, releases can run side by side and any
//! process can be rolled back.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};

/// A feature level.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Level(u32);

impl Level {
    /// The level of the first release.
    pub const FIRST: Self = Self(1);
    /// Adds [documents](super::document) and [extensions](super::extension).
    pub const SECOND: Self = Self(2);
    /// The level of release 0.3.0. docs/internals/levels.md lists what it adds.
    pub const THIRD: Self = Self(3);
    /// The level of release 0.4.0.
    pub const FOURTH: Self = Self(4);
    /// Not released yet.
    pub const FIFTH: Self = Self(5);
    /// The highest level that this binary supports, and the level of new clusters. The binary also
    /// supports all lower ones.
    pub const NEWEST: Self = Self::FIFTH;

    /// Wraps the number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// The number.
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A versioned storage or wire format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Rows, commands and messages ([`super::encoding`]).
    Encoding,
    /// The superblock of a drive.
    Superblock,
    /// The records of shard logs.
    Record,
    /// The index of a drive.
    Index,
}

/// The version in which a format is written at a level. Every version constant derives from this.
///
/// So far each format has one version and is written as at [`Level::FIRST`], regardless of the
/// cluster's level. The first format to gain a version must pass the level to its writers.
pub const fn version(format: Format, _level: Level) -> u8 {
    match format {
        Format::Encoding | Format::Superblock | Format::Record => 1,
        // Version 1, never released, did not mark logs created while in doubt.
        Format::Index => 2,
    }
}

/// A feature requires a level that the cluster has not reached or the process does not support.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// The cluster's level is too low; nothing was proposed, sent or written.
    #[error(
        "{what} requires level {since}, but the cluster is at level {cluster}: upgrade all \
         processes, then run `enfilade upgrade finish`"
    )]
    TooEarly {
        /// The feature.
        what: &'static str,
        /// The level that it requires.
        since: Level,
        /// The cluster's level.
        cluster: Level,
    },
    /// The process is too old for the cluster and cannot take part until it is upgraded.
    #[error(
        "the cluster is at level {cluster}, but this binary supports at most level {newest}: \
         install the release that the other processes run, and restart"
    )]
    Outdated {
        /// The cluster's level.
        cluster: Level,
        /// The highest level that the process supports.
        newest: Level,
    },
}

/// The cluster's level as known to a process, and the highest level that the process supports.
/// Clones share their state.
#[derive(Debug, Clone)]
pub struct Levels {
    newest: Level,
    cluster: Arc<AtomicU32>,
}

impl Default for Levels {
    fn default() -> Self {
        Self::up_to(Level::NEWEST)
    }
}

impl Levels {
    /// For a process that supports levels up to `newest`. It assumes the first level until it
    /// learns the cluster's.
    pub(crate) fn up_to(newest: Level) -> Self {
        Self {
            newest,
            cluster: Arc::new(AtomicU32::new(Level::FIRST.get())),
        }
    }

    /// The highest level that the process supports.
    pub const fn newest(&self) -> Level {
        self.newest
    }

    /// The cluster's last known level. Never decreases.
    pub fn cluster(&self) -> Level {
        Level(self.cluster.load(Ordering::Relaxed))
    }

    /// Records a level that the cluster is known to have reached.
    pub fn learn(&self, level: Level) {
        let before = Level(self.cluster.fetch_max(level.get(), Ordering::Relaxed));
        if level > before && level > self.newest {
            let error = self.check().err().map(|error| error.to_string());
            tracing::error!(error, "this process is too old for its cluster");
        }
    }

    /// Checks that the process supports the cluster's level.
    ///
    /// # Errors
    /// [`LevelError::Outdated`] if it does not.
    pub fn check(&self) -> Result<(), LevelError> {
        let (cluster, newest) = (self.cluster(), self.newest);
        if cluster > newest {
            return Err(LevelError::Outdated { cluster, newest });
        }
        Ok(())
    }

    /// Checks that a feature introduced at level `since` may be proposed, sent or written. Call
    /// this before using anything that older releases do not know.
    ///
    /// # Errors
    /// [`LevelError::TooEarly`] if the cluster's level is lower.
    pub fn allow(&self, what: &'static str, since: Level) -> Result<(), LevelError> {
        let cluster = self.cluster();
        if since > cluster {
            return Err(LevelError::TooEarly {
                what,
                since,
                cluster,
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PROTOCOLS 10.
    #[test]
    fn nothing_newer_than_the_clusters_level_is_allowed_and_the_level_never_goes_back() {
        let levels = Levels::up_to(Level(3));
        assert!(levels.allow("it", Level(1)).is_ok());
        let early = levels.allow("it", Level(2)).unwrap_err().to_string();
        assert!(early.contains("upgrade finish"), "{early}");
        levels.clone().learn(Level(2));
        assert!(levels.allow("it", Level(2)).is_ok() && levels.allow("it", Level(3)).is_err());
        levels.learn(Level(1));
        assert_eq!(levels.cluster(), Level(2));
    }

    /// PROTOCOLS 10.
    #[test]
    fn a_process_below_the_clusters_level_knows_what_to_do() {
        let levels = Levels::up_to(Level(1));
        assert_eq!(levels.check(), Ok(()));
        levels.learn(Level(2));
        let error = levels.check().unwrap_err().to_string();
        assert!(
            error.contains("level 2") && error.contains("install"),
            "{error}"
        );
    }
}
