//! Offline rebuild of a drive's index from its logs.

use std::sync::Arc;

use enfilade_placement::DriveId;

use super::index::rocks::RocksIndex;
use super::index::{Index, MemoryIndex, format};
use super::open::{EngineOpenError, refuse_newer};
use super::rows::Rows;
use super::{DAMAGED_INDEX, Engine};
use crate::drive::{Drive, DriveError};
use crate::host::Host;

/// The result of an index rebuild.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ReindexStats {
    /// Shards that have a log.
    pub shards: u64,
    /// Valid records.
    pub records: u64,
    /// Fragments that the shards hold.
    pub fragments: u64,
    /// Bytes of those fragments.
    pub bytes: u64,
    /// Fragments among them that are known to be corrupt.
    pub corrupt: u64,
    /// Regions with unreadable synced records, whose content is unknown.
    pub damaged: u64,
    /// Unacknowledged bytes truncated from log tails.
    pub cut: u64,
}

impl Engine {
    /// Discards a drive's index and durably rebuilds it from the logs. After a crash, the next open
    /// completes the rebuild. Blob ages are reset, so that none is treated as an orphan too early.
    /// Blocks.
    ///
    /// # Errors
    /// [`EngineOpenError`]. An index from a newer release is left untouched.
    pub fn rebuild_index(
        host: &Host,
        drive: Arc<dyn Drive>,
        id: DriveId,
    ) -> Result<ReindexStats, EngineOpenError> {
        refuse_newer(drive.as_ref())?;
        // Dropped last, because the index's path resolves through the drive's open directory.
        let _held = Arc::clone(&drive);
        let index: Arc<dyn Index> = match drive.index_folder() {
            None => Arc::new(MemoryIndex::default()),
            Some(folder) => {
                // Preserve the drive's service time if it is still readable.
                let clock = RocksIndex::open(&folder, &host.index_memory)
                    .and_then(|index| Rows(&index).clock())
                    .unwrap_or(0);
                RocksIndex::destroy(&folder)?;
                let index = RocksIndex::open(&folder, &host.index_memory)?;
                Rows(&index).put_clock(clock)?;
                format::write(drive.as_ref())?;
                Arc::new(index)
            }
        };
        match drive.remove(DAMAGED_INDEX) {
            Ok(()) | Err(DriveError::NotFound(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let engine = Self::open_with(host, drive, id, None, Arc::clone(&index))?;
        index.flush()?;
        engine.sums()
    }

    fn sums(&self) -> Result<ReindexStats, EngineOpenError> {
        let recovered = self.recovered();
        let mut sums = ReindexStats {
            records: recovered.records,
            cut: recovered.cut,
            ..ReindexStats::default()
        };
        for shard in self.shards() {
            sums.shards += 1;
            sums.bytes += shard.live;
            sums.damaged += u64::from(shard.damaged);
            if let Some(log) = self.log_id(shard.key) {
                sums.fragments += self.rows().fragments(log)?;
                sums.corrupt += self.rows().all_bad(log, usize::MAX)?.len() as u64;
            }
        }
        Ok(sums)
    }
}
