//! Applies the changes that have no log record.

use enfilade_meta::api::encoding;
use enfilade_placement::BlobId;

use super::edit::Edit;
use super::{FreedRange, LogId, Rows, ShardRow};
use crate::engine::index::IndexError;
use crate::engine::unlogged::Change;

impl Rows<'_> {
    /// Applies a change in one batch, and updates `shard`. Returns the log ranges that it frees.
    pub(in crate::engine) fn apply_unlogged(
        &self,
        log: LogId,
        shard: &mut ShardRow,
        change: &Change,
    ) -> Result<Vec<FreedRange>, IndexError> {
        let mut edit = Edit::new(self, log);
        match change {
            Change::Delete(blob) if self.blob(log, *blob)?.is_none() => return Ok(Vec::new()),
            Change::Delete(blob) => {
                edit.remove(*blob, &[(0, u32::MAX)])?;
                edit.batch.delete(log.blob_row(b'm', *blob));
                edit.batch.put(log.blob_row(b'd', *blob), Vec::new());
            }
            Change::Commit(marks) => edit.mark(marks.iter())?,
        }
        let dead: u64 = edit.freed.iter().map(|freed| freed.len).sum();
        shard.live = shard.live.saturating_sub(dead);
        shard.dead += dead;
        shard.waste += edit.waste;
        edit.batch.put(log.row(b's'), encoding::encode(&*shard));
        self.0.write(edit.batch)?;
        Ok(edit.freed)
    }

    /// Whether a blob was deleted from a log without a record.
    pub(crate) fn has_tombstone(&self, log: LogId, blob: BlobId) -> Result<bool, IndexError> {
        Ok(self.0.get(&log.blob_row(b'd', blob))?.is_some())
    }
}
