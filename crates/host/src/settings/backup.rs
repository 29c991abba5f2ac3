//! The schedule of metadata backups: `[backup]` in a node's configuration, and flags of `up`.

use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::parse::seconds;

const INTERVAL_DEFAULT: Duration = Duration::from_secs(3600);
const KEEP_DEFAULT: NonZeroU32 = NonZeroU32::new(3).expect("3 is not zero");

/// How often an enclosure takes a backup, and how many it keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupConfig {
    /// The time between two backups.
    pub interval: Interval,
    /// The number of backups that each enclosure keeps.
    pub keep: NonZeroU32,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            interval: Interval(Some(INTERVAL_DEFAULT)),
            keep: KEEP_DEFAULT,
        }
    }
}

impl From<BackupFlags> for BackupConfig {
    fn from(flags: BackupFlags) -> Self {
        let default = Self::default();
        Self {
            interval: flags.backup_interval.unwrap_or(default.interval),
            keep: flags.backup_keep.unwrap_or(default.keep),
        }
    }
}

impl BackupConfig {
    /// Whether a configuration file can omit the section.
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A time such as `30m`; none for `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Interval(pub Option<Duration>);

impl FromStr for Interval {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.replace(' ', "");
        match text.to_ascii_lowercase().as_str() {
            "off" | "0" | "0s" => Ok(Self(None)),
            _ => match seconds(&text) {
                Ok(seconds) => Ok(Self(Some(Duration::from_secs(seconds)))),
                Err(cause) => Err(format!("{cause}; or write off")),
            },
        }
    }
}

impl TryFrom<String> for Interval {
    type Error = String;

    /// In a configuration, which must load after an upgrade, `M` stands for minutes.
    fn try_from(text: String) -> Result<Self, String> {
        text.to_ascii_lowercase().parse()
    }
}

impl From<Interval> for String {
    fn from(interval: Interval) -> Self {
        match interval.0 {
            Some(time) => format!("{}s", time.as_secs()),
            None => "off".to_owned(),
        }
    }
}

/// Flags of `up` that schedule backups.
#[derive(Debug, Clone, Copy, clap::Args)]
pub struct BackupFlags {
    /// Interval between metadata backups to the drives, such as 30m, or `off` [default: 1h].
    #[arg(long, value_name = "TIME")]
    pub(crate) backup_interval: Option<Interval>,
    /// Number of metadata backups that each enclosure keeps [default: 3].
    #[arg(long, value_name = "N")]
    pub(crate) backup_keep: Option<NonZeroU32>,
}
