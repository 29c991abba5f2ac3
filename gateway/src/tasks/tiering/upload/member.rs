//! Writes the copy of a small version as a member of a pack, which concurrent visits share.

use std::collections::BTreeMap;

use bytes::Bytes;
use enfilade_core::api::query::FetchedObject;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::chunks::Source;
use super::{Upload, Written, write_failed};
use crate::jobs::JobError;
use crate::store::tier::format::{self, crc64};
use crate::store::tier::pack::{self, Part};
use crate::store::tier::read::read_stored;
use crate::tasks::tiering::manifest;

impl Upload<'_> {
    /// Commits the intent, and returns when the pack is on the tier. `named` gives the name of a
    /// copy from its random part and its slot.
    pub(super) async fn write_member(
        &mut self,
        found: FetchedObject,
        named: &(dyn Fn(u128, Option<u8>) -> String + Sync),
    ) -> Written {
        let (task, at, record) = (self.version.task, &self.version.at, found.record.clone());
        let size = format::chunk_object_len(self.len, 0, &at.key);
        task.pace(size).await;
        // The member, and its copy in the pack.
        let _memory = task.reserve(self.tier, 2 * size).await;
        // Read before the seat is taken, so that a slow source delays no other member.
        let source = read_stored(task.store(), at, found, 0..self.len).await?;
        let bytes = source.map_ok(|piece| piece.to_vec()).try_concat().await?;
        let seat = task.seat(format!("{}/{}", self.tier, named(0, Some(0))), size);
        let name = named(seat.batch(), Some(seat.number));
        if !self.begin(&record, name).await? {
            return Ok(None);
        }
        let Some((record, current)) = self.pending().await? else {
            return Ok(None);
        };
        let pieces = Some(Bytes::from(bytes)).filter(|bytes| !bytes.is_empty());
        let mut source = Source::new(stream::iter(pieces.map(Ok)).boxed(), 1);
        let (chunk, manifest) = (
            self.encode(&mut source, 0).await?,
            self.manifest(&record, current),
        );
        drop(source);
        let item = vec![chunk, manifest::encode(&manifest)];
        let flush = |members| Box::pin(self.write_pack(members));
        seat.fill(&task.store().env, item, flush).await?;
        Ok(Some(Some(manifest)))
    }

    /// Writes the data and then the index, so that a member with a manifest is complete.
    async fn write_pack(&self, members: BTreeMap<u8, Vec<Bytes>>) -> Result<(), JobError> {
        let task = self.version.task;
        let (pack, _) = pack::member(&self.name).expect("the copy has a slot");
        let encode = |part: Part, index: usize| {
            let with_crc = |bytes: &Bytes| (bytes.clone(), crc64(&[bytes]));
            let members = members
                .iter()
                .map(|(slot, item)| (*slot, with_crc(&item[index])));
            part.encode(pack, task.now_ms(), &members.collect())
        };
        let failed = |error| write_failed(self.version, self.tier, &error);
        self.check_owner().await?;
        let (object, data) = (Part::Data.object(pack), encode(Part::Data, 0));
        let len = data.len() as u64;
        self.tier_store
            .write_data(&object, data)
            .await
            .map_err(failed)?;
        task.store().path.metrics().tier_written_bytes.inc_by(len);
        self.check_owner().await?;
        let (object, index) = (Part::Index.object(pack), encode(Part::Index, 1));
        self.tier_store.write(&object, index).await.map_err(failed)
    }
}
