//! Deletes and commit marks that take no space in a log (PROTOCOLS 15).
//!
//! A record takes a block of its log, and deleting a small fragment frees none. Records may
//! therefore use only half of the drive's reserve. Beyond that, the change is applied to the index
//! alone and flushed, and reaches the log when that is compacted. If the index is rebuilt earlier,
//! the blob reappears until the next reference check drops it (PROTOCOLS 20).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use enfilade_placement::BlobId;

use super::commit::{ExclusiveTask, Work};
use super::record::BLOCK;
use super::rows::{FreedRange, ShardKey};
use super::{Engine, EngineError, lock};

/// More than the records that a cached measurement can lack: 500,000 blocks a second.
const UNMEASURED_MAX: u64 = 1 << 30;

/// A change that only the index records.
#[derive(Debug, Clone)]
pub(super) enum Change {
    /// Deletes a whole blob.
    Delete(BlobId),
    /// Marks blobs as committed.
    Commit(Vec<BlobId>),
}

/// The state of a drive's unlogged changes.
#[derive(Default)]
pub(super) struct Unlogged {
    /// Cloned for each record in flight, which no measurement includes yet.
    records: Arc<()>,
    /// The number of changes applied, and of those that are durable.
    applied: AtomicU64,
    flushed: AtomicU64,
    /// Held during a flush, so that concurrent changes share the next one.
    flushing: tokio::sync::Mutex<()>,
}

impl Engine {
    /// Makes a change durable: by a record if there is room for one, and otherwise in the index.
    pub(super) async fn change(
        self: &Arc<Self>,
        key: ShardKey,
        change: Change,
    ) -> Result<(), EngineError> {
        let record = Arc::clone(&self.unlogged.records);
        if self
            .has_room_for(Arc::strong_count(&record) as u64 - 1)
            .await?
        {
            let work = match change {
                Change::Delete(blob) => Work::Delete {
                    blob,
                    runs: Vec::new(),
                },
                Change::Commit(marks) => Work::Commit { marks },
            };
            self.order(key, work).await?;
        } else {
            let outcome = Arc::new(Mutex::new(Ok(())));
            let (result, engine) = (Arc::clone(&outcome), Arc::clone(self));
            let apply = move || *lock(&result) = engine.apply_unlogged(key, change);
            self.order(key, Work::Alone(ExclusiveTask::new(apply)))
                .await?;
            lock(&outcome).clone()?;
        }
        drop(record);
        // A repeated delete writes no record, but the first one may not be durable yet.
        self.flush_unlogged().await
    }

    /// Whether this many records leave half of the reserve.
    async fn has_room_for(self: &Arc<Self>, records: u64) -> Result<bool, EngineError> {
        self.check_alive()?;
        let cached = self.current_fill().await?;
        let reserve = cached.capacity - self.host.settings.append_limit(cached.capacity);
        let free = |used: u64| cached.capacity.saturating_sub(used + records * BLOCK);
        Ok(free(cached.used) >= reserve / 2 + UNMEASURED_MAX
            || free(self.blocking(Self::fill_now).await?.used) >= reserve / 2)
    }

    /// Runs on the committer's thread, between groups.
    fn apply_unlogged(&self, key: ShardKey, change: Change) -> Result<(), EngineError> {
        self.check_alive()?;
        let (Some(shard), Some(id)) = (self.shard(key, false), self.log_id(key)) else {
            return Ok(());
        };
        let mut log = shard.log();
        let mut freed = self.told(self.rows().apply_unlogged(id, &mut log.row, &change))?;
        shard.publish(log);
        self.unlogged.applied.fetch_add(1, Ordering::AcqRel);
        // A compaction that starts after this point finds the change in the index.
        if let Some(missed) = lock(&self.compacting).get_mut(&key) {
            missed.push(change);
        }
        // A range may wait for a record that proves its sync, and must free at least as much.
        freed.retain(|FreedRange { offset, len }| {
            offset.next_multiple_of(BLOCK) + BLOCK <= offset + len
        });
        // Punch before the flush, which needs space itself. A crash in between leaves holes only
        // in a blob that is dead.
        if !freed.is_empty() {
            let file = self.log_file(id).map_err(|error| self.fail(&error))?;
            self.reclaim(&shard, file.as_ref(), freed);
        }
        Ok(())
    }

    async fn flush_unlogged(self: &Arc<Self>) -> Result<(), EngineError> {
        let state = &self.unlogged;
        let needed = state.applied.load(Ordering::Acquire);
        let is_durable = || state.flushed.load(Ordering::Acquire) >= needed;
        if is_durable() {
            return Ok(());
        }
        let _flushing = state.flushing.lock().await;
        if !is_durable() {
            let covered = state.applied.load(Ordering::Acquire);
            self.blocking(Self::checkpoint).await?;
            state.flushed.store(covered, Ordering::Release);
        }
        Ok(())
    }
}
