//! A bounded cache of open logs (PROTOCOLS 16).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use enfilade_meta::descriptors;

use super::lock;
use super::rows::{LogId, ShardKey};
use crate::drive::{DriveFile, Result};

/// An LRU cache of open log files.
///
/// Entries carry the log's incarnation. After compaction the same name refers to a new file, and a
/// handle to the old one must never be returned for it.
pub(super) struct Files {
    most: usize,
    open: Mutex<FileCache>,
}

#[derive(Default)]
struct FileCache {
    uses: u64,
    files: BTreeMap<ShardKey, CachedFile>,
}

struct CachedFile {
    used: u64,
    incarnation: u64,
    file: Arc<dyn DriveFile>,
}

impl Files {
    pub(super) fn new(most: u32) -> Self {
        Self {
            most: most.max(1) as usize,
            open: Mutex::default(),
        }
    }

    /// Returns a log's file, opening it if necessary. It is cached only if the log is still
    /// current, because an unlinked file occupies space while it is open.
    pub(super) fn get(
        &self,
        log: LogId,
        open: impl FnOnce() -> Result<Arc<dyn DriveFile>>,
        is_current: impl FnOnce() -> bool,
    ) -> Result<Arc<dyn DriveFile>> {
        if let Some(held) = self.held(log) {
            return Ok(held);
        }
        let file = open()?;
        let mut cached = lock(&self.open);
        let evicted = is_current().then(|| cached.put(log, &file, self.most));
        drop((cached, evicted));
        Ok(file)
    }

    /// The file of a log, if it is open.
    pub(super) fn held(&self, log: LogId) -> Option<Arc<dyn DriveFile>> {
        let mut cached = lock(&self.open);
        cached.uses += 1;
        let uses = cached.uses;
        let held = cached.files.get_mut(&log.key)?;
        if held.incarnation != log.incarnation {
            return None;
        }
        held.used = uses;
        Some(Arc::clone(&held.file))
    }

    /// Caches a log's file, replacing that of an earlier incarnation.
    pub(super) fn put(&self, log: LogId, file: &Arc<dyn DriveFile>) {
        let _evicted = lock(&self.open).put(log, file, self.most);
    }

    /// Evicts a shard's file. Must be called when its log is removed.
    pub(super) fn forget(&self, key: ShardKey) {
        let _evicted = lock(&self.open).files.remove(&key);
    }
}

impl FileCache {
    /// Returns the evicted files. Closing them may block, so it must wait until the lock is free.
    fn put(&mut self, log: LogId, file: &Arc<dyn DriveFile>, most: usize) -> Vec<CachedFile> {
        self.uses += 1;
        let held = CachedFile {
            used: self.uses,
            incarnation: log.incarnation,
            file: Arc::clone(file),
        };
        let mut evicted = Vec::from_iter(self.files.insert(log.key, held));
        let most = descriptors::cache_limit(most);
        while self.files.len() > most {
            let oldest = self.files.iter().min_by_key(|(_, held)| held.used);
            if let Some(key) = oldest.map(|(key, _)| *key) {
                evicted.extend(self.files.remove(&key));
            }
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drive::memory::MemoryDrive;
    use crate::drive::{Drive, Open};
    use enfilade_placement::VolumeId;

    #[test]
    fn the_least_recently_used_file_is_closed() {
        let drive = MemoryDrive::default();
        let files = Files::new(2);
        let key = |volume| ShardKey {
            volume: VolumeId::new(volume),
            member: 0,
        };
        let open = |volume| {
            files
                .get(
                    key(volume).log(1),
                    || drive.open(&key(volume).file(), Open::New),
                    || true,
                )
                .map(|_| ())
        };
        assert_eq!(
            [open(1), open(2), open(1), open(3)],
            [Ok(()), Ok(()), Ok(()), Ok(())]
        );
        // 2 was closed: it is opened again, and cannot be created again.
        assert!(open(1).is_ok());
        assert!(open(2).is_err());
    }

    #[test]
    fn the_file_of_an_earlier_log_is_never_taken_for_that_of_a_later_one() {
        let drive = MemoryDrive::default();
        let files = Files::new(2);
        let key = ShardKey {
            volume: VolumeId::new(1),
            member: 0,
        };
        let open = |name| drive.open(name, Open::New);
        let old = files.get(key.log(1), || open("old"), || true).unwrap();
        let new = files.get(key.log(2), || open("new"), || true).unwrap();
        assert!(!Arc::ptr_eq(&old, &new));
        // A reader of the old log that comes late gets its file, which is not kept.
        files.get(key.log(1), || Ok(old), || false).unwrap();
        let kept = files.get(key.log(2), || open("new"), || true).unwrap();
        assert!(Arc::ptr_eq(&kept, &new));
    }
}
