//! Checks the data of a copy on its tier, with as few downloads as the caller allows.

use enfilade_meta::api::residency::RemoteId;
use enfilade_remote::{Access, Listed, RemoteError, Seal, Stored, TierStore};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::inventory::exists;
use super::members::{Payment, download_together};
use crate::jobs::TaskContext;
use crate::path::types::TierError;
use crate::store::tier::format::{self, Component};
use crate::store::tier::pack::{self, Part, Table};
use crate::store::tier::read::{BlockReader, open_member};

/// The chunks of one copy that are checked at once. Each is streamed, and holds one block.
const IN_FLIGHT: usize = 8;

/// A copy to check.
pub(super) struct Check<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) tier: RemoteId,
    pub(super) tier_store: &'a TierStore,
    pub(super) name: &'a str,
    pub(super) key: &'a str,
    /// The number of stored bytes.
    pub(super) len: u64,
    /// Whether to download a chunk that is online and has this seal. A broken one always is.
    pub(super) downloads: &'a (dyn Fn(Seal) -> bool + Sync),
    /// The state of a member in which a reading of its pack has found no fault and no tombstone.
    pub(super) shared: Option<ChunkState>,
}

/// The state of a chunk, from a HEAD request.
pub(super) type ChunkState = (Access, Seal);

/// The state of the data of a pack, without a download.
pub(super) struct PackData {
    stored: Stored,
    /// Read only if the data is online and has no checksum.
    table: Option<Table>,
}

impl PackData {
    /// `None` if the data is missing, or known to be damaged.
    pub(super) async fn find(
        tier_store: &TierStore,
        pack: &str,
    ) -> Result<Option<Self>, TierError> {
        match Self::read(tier_store, pack).await {
            Err(TierError::Damaged(_) | TierError::Offline(_)) => Ok(None),
            result => result,
        }
    }

    async fn read(tier_store: &TierStore, pack: &str) -> Result<Option<Self>, TierError> {
        let stored = match tier_store.inspect(&Part::Data.object(pack)).await {
            Err(RemoteError::NotFound(_)) => return Ok(None),
            stored => stored?,
        };
        let table = match (stored.access, stored.seal) {
            (Access::Online, Seal::Unknown) => Part::Data.table(tier_store, pack).await?,
            _ => None,
        };
        Ok(Some(Self { stored, table }))
    }

    pub(super) const fn state(&self) -> ChunkState {
        (self.stored.access, self.stored.seal)
    }

    /// Whether nothing speaks against the member of `len` stored bytes. A pack without a checksum
    /// is judged by its length, and the member's place is known only while it is online.
    pub(super) fn covers(&self, slot: u8, key: &str, len: u64) -> bool {
        let end = match self.state() {
            (_, Seal::Intact) => return true,
            (_, Seal::Broken) => return false,
            (Access::Online, _) => {
                (self.table.as_ref()).and_then(|it| Some(it.slots.get(&slot)?.0.end))
            }
            _ => Some(pack::TABLE_LEN as u64 + format::chunk_object_len(len, 0, key)),
        };
        end.is_some_and(|end| end <= self.stored.len)
    }
}

impl Check<'_> {
    /// Checks that the copy has no tombstone, and each chunk its length and stored checksum.
    /// Returns whether all chunks are online.
    ///
    /// # Errors
    /// `Damaged` with the first fault.
    pub(super) async fn run(&self) -> Result<bool, TierError> {
        self.task.pace(0).await;
        if self.shared.is_some()
            && let Ok(is_online) = self.chunks(self.shared).await
        {
            return Ok(is_online);
        }
        // After a metadata restore, a record may name a copy that was released since.
        if exists(self.tier_store, self.name, Component::Tombstone).await? {
            return Err(TierError::Damaged("it is marked as deleted".to_owned()));
        }
        self.chunks(None).await
    }

    async fn chunks(&self, known: Option<ChunkState>) -> Result<bool, TierError> {
        let chunks = stream::iter(0..format::chunk_count(self.len));
        let checks = chunks.map(|index| self.chunk(index, known));
        let all =
            (checks.buffered(IN_FLIGHT)).try_fold(true, |all, one| async move { Ok(all && one) });
        all.await
    }

    async fn inspect(&self, object: &str, len: u64) -> Result<ChunkState, TierError> {
        if let Some((pack, slot)) = pack::member(self.name) {
            return Ok(match PackData::read(self.tier_store, pack).await? {
                Some(data) if data.covers(slot, self.key, self.len) => data.state(),
                Some(data) => (data.stored.access, Seal::Broken),
                // The pack may be in its spare.
                None => (Access::Online, Seal::Broken),
            });
        }
        let stored = self.tier_store.inspect(object).await?;
        if stored.len != len {
            let text = format!("{object} has {} bytes, not {len}", stored.len);
            return Err(TierError::Damaged(text));
        }
        Ok((stored.access, stored.seal))
    }

    /// Whether a download that the members of a pack share shows this one to be intact.
    async fn is_intact_member(&self) -> bool {
        let Some((pack, slot)) = pack::member(self.name) else {
            return false;
        };
        let download = download_together(self.task, self.tier, (pack, slot), Payment::Held);
        let Ok(Ok(members)) = download.await else {
            return false;
        };
        let open = |chunk| open_member(self.task.store(), self.name, self.len, chunk);
        members.chunks.get(&slot).cloned().and_then(open).is_some()
    }

    async fn chunk(&self, index: u64, known: Option<ChunkState>) -> Result<bool, TierError> {
        let (tier_store, name) = (self.tier_store, self.name);
        let object = Component::Chunk(index).object(name);
        let len = format::chunk_object_len(self.len, index, self.key);
        let (access, seal) = match known {
            Some(state) => state,
            None => self.inspect(&object, len).await?,
        };
        if access != Access::Online && seal == Seal::Broken {
            let text = format!("the length or the checksum of {object} is not that of its upload");
            return Err(TierError::Damaged(text));
        }
        if access == Access::Online && (seal == Seal::Broken || (self.downloads)(seal)) {
            self.task.pace(len).await;
            if known.is_some() && self.is_intact_member().await {
                return Ok(true);
            }
            let range = format::chunk_range(self.len, index);
            let mut blocks =
                BlockReader::new(tier_store.clone(), name, self.len, range).into_stream();
            while blocks.try_next().await?.is_some() {}
            let chunk = Listed {
                name: object,
                len,
                modified_ms: 0,
            };
            // The CRC of a member covers its trailer.
            if pack::member(name).is_none() {
                format::read_trailer(tier_store, name, &chunk).await?;
            }
        }
        Ok(access == Access::Online)
    }
}
