//! Feature levels, which gate what a cluster's processes may propose, send and write (PROTOCOLS
//! 10).
//!
//! The root state holds the cluster's level. A release that adds something older releases cannot
//! read raises [`Level::NEWEST`] and declares the level that the addition requires: `since` on
//! [`super::root::RootCommand`], [`super::command::PartitionCommand`] and [`crate::call::Call`], or
//! [`version`] for formats. The addition stays unused until an operator raises the cluster's level,
//! which requires every process to support it. Until then, releases can run side by side and any
//! process can be rolled back.
//!
//! [`Level::FLOOR`] is the oldest level at which this release serves. Below it, nothing may be
//! proposed but what the cluster needs to reach it, so no feature has to test for an older level.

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
    /// The level of release 0.3.0.
    pub const THIRD: Self = Self(3);
    /// The level of release 0.4.0.
    pub const FOURTH: Self = Self(4);
    /// Not released yet.
    pub const FIFTH: Self = Self(5);
    /// The lowest level at which this binary serves. It opens the data of all lower ones.
    pub const FLOOR: Self = Self::FOURTH;
    /// The highest level that this binary supports, and the level of new clusters.
    pub const NEWEST: Self = Self::FIFTH;

    /// Wraps the number.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// The number.
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Checks that a cluster at this level may use a feature that level `since` introduced.
    pub fn allows(self, what: &'static str, since: Self) -> Result<(), LevelError> {
        if since <= self {
            Ok(())
        } else if self < Self::FLOOR {
            Err(LevelError::BelowFloor(self))
        } else {
            Err(LevelError::TooEarly {
                what,
                since,
                cluster: self,
            })
        }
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

/// The version in which a format is written. Every version constant derives from this.
///
/// So far each format has one version. The first to gain another must pass the cluster's level to
/// its writers.
pub const fn version(format: Format) -> u8 {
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
    /// The cluster has not reached [`Level::FLOOR`]; nothing was proposed.
    #[error(
        "the cluster is at level {0}, and this release serves from level {floor}: stop every \
         process, and start them all with this release. `enfilade upgrade status` names those that \
         are older or silent. To keep the cluster running meanwhile, start this process with its \
         former release",
        floor = Level::FLOOR
    )]
    BelowFloor(Level),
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
    /// learns the cluster's. Assuming the floor would stop an older cluster, because every message
    /// carries this level, and a process that hears of one that it lacks stops serving.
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

    /// Whether the cluster is not known to have reached [`Level::FLOOR`].
    pub fn is_below_floor(&self) -> bool {
        self.cluster() < Level::FLOOR
    }

    /// [`Level::allows`] for the cluster's last known level.
    pub fn allow(&self, what: &'static str, since: Level) -> Result<(), LevelError> {
        self.cluster().allows(what, since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PROTOCOLS 10.
    #[test]
    fn nothing_newer_than_the_clusters_level_is_allowed_and_the_level_never_goes_back() {
        let levels = Levels::up_to(Level(6));
        assert!(levels.allow("it", Level::FIRST).is_ok() && levels.is_below_floor());
        let below = levels.allow("it", Level::FLOOR).unwrap_err().to_string();
        assert!(below.contains("stop every process"), "{below}");
        levels.learn(Level::FLOOR);
        let early = levels.allow("it", Level(5)).unwrap_err().to_string();
        assert!(early.contains("upgrade finish"), "{early}");
        levels.clone().learn(Level(5));
        assert!(levels.allow("it", Level(5)).is_ok() && levels.allow("it", Level(6)).is_err());
        levels.learn(Level::FLOOR);
        assert_eq!(levels.cluster(), Level(5));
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
