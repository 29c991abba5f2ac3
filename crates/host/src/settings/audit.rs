//! The settings of the audit log: `[audit]` in a node's configuration, and flags of `up`.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use enfilade_placement::EnclosureId;
use enfilade_placement::units::ByteSize;
use serde::{Deserialize, Serialize};

use crate::settings::Capacity;

const FILE_SIZE_DEFAULT: u64 = 100 << 20;
const FILES_DEFAULT: u32 = 10;

/// A smaller size is probably a number whose unit was forgotten, and would erase the history.
const FILE_SIZE_MIN: u64 = 64 << 10;

/// Every rotation renames every file.
const FILES_MAX: u32 = 1000;

/// The audit log of one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditSettings {
    /// The current file. Rotated files have the suffixes `.1`, `.2` and so on.
    pub path: PathBuf,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file_size: Option<Capacity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    files: Option<u32>,
}

impl AuditSettings {
    /// A log with the default rotation.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            file_size: None,
            files: None,
        }
    }

    /// The size at which the current file is rotated.
    pub(crate) fn file_size(&self) -> u64 {
        let size = self.file_size;
        size.map_or(FILE_SIZE_DEFAULT, |size| size.0.get())
    }

    /// The number of files, including the current one.
    pub fn files(&self) -> u32 {
        self.files.unwrap_or(FILES_DEFAULT)
    }

    /// The current file, and all that a rotation can create.
    pub fn paths(&self) -> Vec<PathBuf> {
        let rotated =
            (1..self.files()).map(|number| self.path.with_added_extension(number.to_string()));
        rotated.chain([self.path.clone()]).collect()
    }

    /// Validates the settings without opening anything.
    ///
    /// # Errors
    /// When a value is out of range.
    pub fn check(&self) -> Result<()> {
        let is_folder = self.path.as_os_str().as_encoded_bytes().ends_with(b"/");
        ensure!(
            self.path.file_name().is_some() && !is_folder,
            "audit.path: '{}' does not name a file; use a path such as /var/log/enfilade/audit.log",
            self.path.display()
        );
        ensure!(
            self.file_size() >= FILE_SIZE_MIN,
            "audit.file_size: {} bytes is below the minimum of 64 KiB; add a unit, as in 100MiB",
            self.file_size()
        );
        ensure!(
            (2..=FILES_MAX).contains(&self.files()),
            "audit.files: {} is not between 2 and {FILES_MAX}",
            self.files()
        );
        Ok(())
    }

    /// The log of a child process, next to this one: `audit-enclosure-3.log` for `audit.log`.
    pub fn for_child(&self, id: EnclosureId) -> Self {
        let mut name = OsString::from(self.path.file_stem().unwrap_or_default());
        name.push(format!("-enclosure-{id}"));
        if let Some(extension) = self.path.extension() {
            name.push(".");
            name.push(extension);
        }
        Self {
            path: self.path.with_file_name(name),
            ..self.clone()
        }
    }
}

/// The audit flags of `up`.
#[derive(Debug, Clone, clap::Args)]
pub struct AuditFlags {
    /// Writes a JSON line for every request to this file; see docs/operations/audit.md.
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Size at which the audit log is rotated [default: 100 MiB].
    #[arg(long, value_name = "SIZE", requires = "audit_log")]
    audit_file_size: Option<ByteSize>,
    /// Number of audit log files to keep, including the current one [default: 10].
    #[arg(long, value_name = "N", requires = "audit_log")]
    audit_files: Option<u32>,
}

impl AuditFlags {
    /// The validated settings, with an absolute path; `None` if the log is off.
    ///
    /// # Errors
    /// When a value is out of range.
    pub fn settings(&self) -> Result<Option<AuditSettings>> {
        let Some(path) = &self.audit_log else {
            return Ok(None);
        };
        let path = std::path::absolute(path).context("cannot resolve --audit-log")?;
        let settings = AuditSettings {
            file_size: self.audit_file_size.map(Capacity),
            files: self.audit_files,
            ..AuditSettings::new(path)
        };
        settings.check()?;
        Ok(Some(settings))
    }
}
