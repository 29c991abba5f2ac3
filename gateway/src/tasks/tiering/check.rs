//! Checks the data of a copy on its tier, with as few downloads as the caller allows.

use enfilade_remote::{Access, Listed, RemoteError, Seal, Stored, TierStore};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::inventory::exists;
use crate::jobs::TaskContext;
use crate::path::types::TierError;
use crate::store::tier::format::{self, Component};
use crate::store::tier::pack::{self, Part};
use crate::store::tier::read::BlockReader;

/// The chunks of one copy that are checked at once. Each is streamed, and holds one block.
const IN_FLIGHT: usize = 8;

/// A copy to check.
pub(super) struct Check<'a> {
    pub(super) task: &'a TaskContext,
    pub(super) tier_store: &'a TierStore,
    pub(super) name: &'a str,
    pub(super) key: &'a str,
    /// The number of stored bytes.
    pub(super) len: u64,
    /// Whether to download a chunk that is online and has this seal. A broken one always is.
    pub(super) downloads: &'a (dyn Fn(Seal) -> bool + Sync),
}

impl Check<'_> {
    /// Checks that the copy has no tombstone, and each chunk its length and stored checksum.
    /// Returns whether all chunks are online.
    ///
    /// # Errors
    /// `Damaged` with the first fault.
    pub(super) async fn run(&self) -> Result<bool, TierError> {
        self.task.pace(0).await;
        // After a metadata restore, a record may name a copy that was released since.
        if exists(self.tier_store, self.name, Component::Tombstone).await? {
            return Err(TierError::Damaged("it is marked as deleted".to_owned()));
        }
        let chunks = stream::iter(0..format::chunk_count(self.len));
        let checks = chunks.map(|index| self.chunk(index)).buffered(IN_FLIGHT);
        let all = checks.try_fold(true, |all, one| async move { Ok(all && one) });
        all.await
    }

    async fn chunk(&self, index: u64) -> Result<bool, TierError> {
        let (tier_store, name) = (self.tier_store, self.name);
        let (object, is_member) = (
            Component::Chunk(index).object(name),
            pack::member(name).is_some(),
        );
        let len = format::chunk_object_len(self.len, index, self.key);
        let (access, seal) = match tier_store.inspect(&object).await {
            // The pack may be in its spare.
            Err(RemoteError::NotFound(_)) if is_member => (Access::Online, Seal::Broken),
            Ok(stored) if stored.len != len && !is_member => {
                let text = format!("{object} has {} bytes, not {len}", stored.len);
                return Err(TierError::Damaged(text));
            }
            Ok(stored) if is_member && stored.seal == Seal::Unknown => {
                (stored.access, self.unsealed_pack(&stored, len).await?)
            }
            stored => stored.map(|stored| (stored.access, stored.seal))?,
        };
        if access != Access::Online && seal == Seal::Broken {
            let text = format!("the length or the checksum of {object} is not that of its upload");
            return Err(TierError::Damaged(text));
        }
        if access == Access::Online && (seal == Seal::Broken || (self.downloads)(seal)) {
            self.task.pace(len).await;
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
            if !is_member {
                format::read_trailer(tier_store, name, &chunk).await?;
            }
        }
        Ok(access == Access::Online)
    }

    /// Judges a pack by its length, which must cover this member of `len` bytes. The member's place
    /// is known only while the pack is online.
    async fn unsealed_pack(&self, stored: &Stored, len: u64) -> Result<Seal, TierError> {
        let mut end = Some(pack::TABLE_LEN as u64 + len);
        if let Some((pack, slot)) = pack::member(self.name)
            && stored.access == Access::Online
        {
            let table = Part::Data.table(self.tier_store, pack).await?;
            end = table.and_then(|table| Some(table.slots.get(&slot)?.0.end));
        }
        Ok(match end.is_some_and(|end| end <= stored.len) {
            true => Seal::Unknown,
            false => Seal::Broken,
        })
    }
}
