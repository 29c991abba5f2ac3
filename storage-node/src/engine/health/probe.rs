//! Health probes, which check even an idle drive for presence, identity and working I/O.

use std::io::IoSlice;
use std::sync::Arc;

use enfilade_placement::ClusterId;

use crate::drive::superblock::{self, SuperblockError};
use crate::drive::{DriveError, DriveFile, LenientFile, Open};
use crate::engine::{Engine, ShardKey};

/// Name and length of the file that a probe writes.
const NAME: &str = "probe";
const LEN: usize = 512;

/// Distinct read errors at which the drive is marked failed. A single bad sector is treated as
/// corruption; several indicate a failing device.
pub(super) const READ_ERRORS_MAX: u64 = 3;

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The drive is present. It may still have failed; see [`Engine::failure`].
    There,
    /// The drive is missing.
    Gone(String),
    /// A different drive is at its path.
    Foreign(String),
}

impl Engine {
    /// Checks that the drive is present, reads its superblock and, if `writes` is set, writes and
    /// syncs a small file. The duration counts as a latency sample. Blocks while the drive hangs.
    pub(crate) fn probe(&self, cluster: ClusterId, writes: bool) -> Probe {
        if let Some(reason) = self.drive.absence() {
            return Probe::Gone(reason);
        }
        let clock = &self.host.env.clock;
        let began = clock.now();
        match superblock::peek(self.drive()) {
            Ok(found) if found.drive == self.id && found.cluster == cluster => {}
            Ok(found) => {
                let (drive, cluster) = (found.drive, found.cluster);
                return Probe::Foreign(format!(
                    "the superblock names drive {drive} of cluster {cluster}"
                ));
            }
            Err(SuperblockError::Missing) => {
                return Probe::Gone("the superblock is missing".to_owned());
            }
            Err(SuperblockError::Drive(error)) if error.lacks_descriptors() => return Probe::There,
            Err(error) => {
                self.fail_with(format!("read of the superblock: {error}"));
                return Probe::There;
            }
        }
        if writes && self.check_alive().is_ok() {
            match self.write_probe() {
                Ok(()) | Err(DriveError::NoSpace) => {}
                Err(error) if error.lacks_descriptors() => {}
                Err(error) => {
                    self.fail_with(format!("health probe write: {error}"));
                    return Probe::There;
                }
            }
        }
        self.pulse.note(clock.now().saturating_sub(began));
        let errors = self.pulse.read_errors();
        if errors >= READ_ERRORS_MAX {
            let last = self.pulse.last_error();
            self.fail_with(format!(
                "{errors} locations are unreadable; last error: {last}"
            ));
        }
        Probe::There
    }

    /// Probes the drive with a write, and returns why it is not working, if so. Does not return
    /// while the drive hangs.
    pub async fn fault(self: &Arc<Self>, cluster: ClusterId) -> Option<String> {
        match self
            .blocking(move |engine| Ok(engine.probe(cluster, true)))
            .await
        {
            Ok(Probe::There) => self.failure().map(str::to_owned),
            Ok(Probe::Gone(reason) | Probe::Foreign(reason)) => Some(reason),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Why the drive is no longer at its path, if so. Blocks.
    pub(crate) fn absence(&self) -> Option<String> {
        self.drive.absence()
    }

    /// Wraps a log so that unreadable blocks read as zeros, fail their checksums and are recorded
    /// as corrupt (PROTOCOLS 22). From [`READ_ERRORS_MAX`] errors on, the drive is failing and
    /// errors are returned instead, because the data may still be intact.
    pub(crate) fn lenient<'a>(
        &'a self,
        key: ShardKey,
        file: &'a dyn DriveFile,
    ) -> impl DriveFile + 'a {
        LenientFile::new(file, move |offset, error: &str| {
            tracing::warn!(drive = %self.id, ?key, offset, error, "unreadable block in shard log");
            self.pulse.place_lost(key, offset, error) < READ_ERRORS_MAX
        })
    }

    fn write_probe(&self) -> Result<(), DriveError> {
        let file = match self.drive.open(NAME, Open::Existing) {
            Err(DriveError::NotFound(_)) => self.drive.open(NAME, Open::New),
            opened => opened,
        };
        let file = match file {
            // Another probe has just created it.
            Err(DriveError::Exists(_)) => return Ok(()),
            opened => opened?,
        };
        file.write_at(0, &[IoSlice::new(&[0; LEN])])?;
        file.sync()
    }

    /// Returns the mean I/O latency since the last call, or `None` if the drive was idle.
    pub(crate) fn latency(&self) -> Option<std::time::Duration> {
        self.pulse.take()
    }

    /// Returns the number of distinct read errors since the drive was opened.
    pub(crate) fn read_errors(&self) -> u64 {
        self.pulse.read_errors()
    }
}
