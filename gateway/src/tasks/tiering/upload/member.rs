//! Writes the copy of a small version as a member of a pack, which concurrent visits share.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use enfilade_meta::api::query::FetchedObject;
use enfilade_remote::RemoteError;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::chunks::Source;
use super::{Upload, Written, write_failed};
use crate::jobs::JobError;
use crate::store::tier::format::{self, crc64};
use crate::store::tier::pack::{self, Part};
use crate::store::tier::read::read_patiently;
use crate::tasks::tiering::manifest;

/// The time for which a pack is sent again. Its members hold their memory meanwhile, and after a
/// minute another job may condemn their intents.
const PATIENCE: Duration = Duration::from_secs(30);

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
        let source = read_patiently(task.store(), at, found, 0..self.len, Some(Duration::ZERO));
        let source = source.await?;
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
        for (index, part) in [Part::Data, Part::Index].into_iter().enumerate() {
            let (bytes, mut backoff) = (encode(part, index), task.backoff().at_most(PATIENCE));
            let (object, mut again) = (part.object(pack), false);
            // Giving up would cost each member a tombstone and a mark, on a tier that throttles.
            while let Err((cause, error)) = self.send(part, &object, bytes.clone(), again).await {
                match cause {
                    RemoteError::Unavailable(_) => task.wait_out(&mut backoff, error).await?,
                    _ => return Err(error),
                }
                again = true;
            }
        }
        Ok(())
    }

    /// Writes one object of the pack. `again` means that an earlier attempt may have stored it.
    async fn send(
        &self,
        part: Part,
        object: &str,
        bytes: Bytes,
        again: bool,
    ) -> Result<(), (RemoteError, JobError)> {
        let (store, len) = (self.version.task.store(), bytes.len() as u64);
        let owned = store.remotes.owned_tier(self.tier).await;
        owned.map_err(|error| (error.clone(), JobError::from(error)))?;
        let tier_store = &self.tier_store;
        let written = match part {
            Part::Data if again => tier_store.ensure_data(object, bytes).await.map(drop),
            Part::Data => tier_store.write_data(object, bytes).await,
            Part::Index => tier_store.write(object, bytes).await,
        };
        written.map_err(|error| (error.clone(), write_failed(self.version, self.tier, &error)))?;
        if part == Part::Data {
            store.path.metrics().tier_written_bytes.inc_by(len);
        }
        if again {
            store.remotes.report(self.tier, Ok(()));
        }
        Ok(())
    }
}
