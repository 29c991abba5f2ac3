//! Levels: what the processes of a cluster may propose, send and write (PROTOCOLS 10).
//!
//! The root state holds the level of a cluster. A release that brings something which older ones
//! cannot read has a higher [`Level::NEWEST`], and says since which level that is there: `since` of
//! [`super::root::RootCommand`], [`super::command::PartitionCommand`] and [`crate::call::Call`],
//! [`version`] of formats. Until an operator has raised the cluster's level, which only goes when
//! all processes can do it, nobody uses it: so releases may run beside each other, and any process
//! may go back to the one before.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Deserialize, Serialize};

/// A level.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Level(u32);

impl Level {
    /// That of the first release, and of every new cluster.
    pub const FIRST: Self = Self(1);
    /// The newest that this program can do; it can do all before.
    pub const NEWEST: Self = Self::FIRST;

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

/// What is written or sent with a version in front.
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

/// The version in which a format is written at a level: every version constant asks this.
///
/// All formats have one version so far, and are written in that of [`Level::FIRST`], whatever the
/// cluster's level is. The first that gets another takes the level along where it is written.
pub const fn version(format: Format, _level: Level) -> u8 {
    match format {
        Format::Encoding | Format::Superblock | Format::Record => 1,
        // 1 did not tell of logs that were made in doubt; never released.
        Format::Index => 2,
    }
}

/// Something belongs to a level that the cluster does not have, or a process cannot do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// It is too early: nothing was proposed, sent or written.
    #[error(
        "{what} requires level {since}, but the cluster is at level {cluster}: upgrade all \
         processes, then run `enfilade upgrade finish`"
    )]
    TooEarly {
        /// What it is.
        what: &'static str,
        /// The level that it comes with.
        since: Level,
        /// The cluster's.
        cluster: Level,
    },
    /// The process is too old for the cluster: it takes no part before it is upgraded.
    #[error(
        "the cluster is at level {cluster}, but this binary supports at most level {newest}: \
         install the release that the other processes run, and restart"
    )]
    Outdated {
        /// The cluster's.
        cluster: Level,
        /// The newest that the process can do.
        newest: Level,
    },
}

/// The cluster's level as a process knows it, and the newest that the process can do. Clones are
/// the same.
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
    /// Those of a process that can do levels up to this; it knows nothing of its cluster yet, and
    /// so does only what all can.
    pub(crate) fn up_to(newest: Level) -> Self {
        Self {
            newest,
            cluster: Arc::new(AtomicU32::new(Level::FIRST.get())),
        }
    }

    /// The newest that the process can do.
    pub const fn newest(&self) -> Level {
        self.newest
    }

    /// The cluster's, as far as is known. It never goes back.
    pub fn cluster(&self) -> Level {
        Level(self.cluster.load(Ordering::Relaxed))
    }

    /// Notes the level that a cluster is known to have.
    pub fn learn(&self, level: Level) {
        let before = Level(self.cluster.fetch_max(level.get(), Ordering::Relaxed));
        if level > before && level > self.newest {
            let error = self.check().err().map(|error| error.to_string());
            tracing::error!(error, "this process is too old for its cluster");
        }
    }

    /// Whether the process can do what its cluster does.
    ///
    /// # Errors
    /// That it is outdated, and what to do.
    pub fn check(&self) -> Result<(), LevelError> {
        let (cluster, newest) = (self.cluster(), self.newest);
        if cluster > newest {
            return Err(LevelError::Outdated { cluster, newest });
        }
        Ok(())
    }

    /// Whether what came with a level may be proposed, sent or written: whoever has something that
    /// an older release does not know asks this.
    ///
    /// # Errors
    /// That it is too early for it.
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
