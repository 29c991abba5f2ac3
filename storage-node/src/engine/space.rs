//! The space of a drive. Measuring it is a call to the file system, so async tasks use the last
//! measurement and leave new ones to blocking threads.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Engine, EngineError, SpaceUsage};
use crate::drive::Space;
use crate::sync::lock;

/// How long a space measurement is cached.
const SPACE_AGE: Duration = Duration::from_millis(500);

impl Engine {
    /// Returns the drive's space usage, at most half a second old. May block.
    ///
    /// # Errors
    /// If the file system query fails, which also fails the drive.
    pub fn fill(&self) -> Result<SpaceUsage, EngineError> {
        self.recent_fill().map_or_else(|| self.fill_now(), Ok)
    }

    /// Like [`Engine::fill`], for async tasks.
    pub(crate) async fn current_fill(self: &Arc<Self>) -> Result<SpaceUsage, EngineError> {
        if let Some(fill) = self.recent_fill() {
            return Ok(fill);
        }
        let _measuring = self.measuring.lock().await;
        match self.recent_fill() {
            Some(fill) => Ok(fill),
            None => self.blocking(Self::fill_now).await,
        }
    }

    /// The space usage by the last measurement, however old.
    pub(crate) fn known_fill(&self) -> SpaceUsage {
        let cached = lock(&self.space).map(|(_, fill)| fill);
        cached.unwrap_or_else(|| self.measure(self.known_space()))
    }

    pub(super) fn known_space(&self) -> Space {
        *lock(&self.device_space)
    }

    fn recent_fill(&self) -> Option<SpaceUsage> {
        let (when, fill) = (*lock(&self.space))?;
        (self.host.env.clock.now().saturating_sub(when) < SPACE_AGE).then_some(fill)
    }

    /// A folder on the drive's file system, and the space of that file system by the last
    /// measurement. `None` for a drive in memory.
    pub fn file_system(&self) -> Option<(PathBuf, Space)> {
        Some((self.drive.index_folder()?, self.known_space()))
    }

    /// The device number of the drive's file system; `None` for a drive in memory.
    pub fn device(&self) -> Option<u64> {
        self.backup_folder().map(|_| self.drive.file_system().0)
    }

    /// The folder for metadata backups. The path follows the drive if it is moved or unmounted,
    /// and is valid only while this engine lives.
    pub fn backup_folder(&self) -> Option<PathBuf> {
        self.drive.backup_folder()
    }

    /// The size of the backups on the drive, as last set.
    pub fn backup_bytes(&self) -> u64 {
        self.backups.load(Ordering::Relaxed)
    }

    /// Sets the size of the backups in [`Engine::backup_folder`], which counts as used space.
    pub fn set_backup_bytes(&self, bytes: u64) {
        if self.backups.swap(bytes, Ordering::Relaxed) != bytes {
            *lock(&self.space) = None;
        }
    }

    /// Measures the drive's space usage, bypassing the cache. Blocks.
    pub(crate) fn fill_now(&self) -> Result<SpaceUsage, EngineError> {
        let fill = self.measure(self.device_space()?);
        *lock(&self.space) = Some((self.host.env.clock.now(), fill));
        Ok(fill)
    }

    pub(super) fn device_space(&self) -> Result<Space, EngineError> {
        let space = self.drive.space().map_err(|error| self.fail(&error))?;
        *lock(&self.device_space) = space;
        Ok(space)
    }

    pub(super) fn measure(&self, device: Space) -> SpaceUsage {
        let listing = self.listing();
        let (ours, dead) = (listing.logs, listing.dead);
        let capacity = self.capacity.unwrap_or(u64::MAX).min(device.total);
        let taken = ours.saturating_add(self.backup_bytes());
        let free = match self.capacity {
            Some(_) => capacity.saturating_sub(taken).min(device.available),
            None => device.available.min(capacity),
        };
        SpaceUsage {
            capacity,
            used: capacity - free,
            logs: ours,
            dead,
        }
    }
}
