//! Measures the bytes that local drives hold for deleted objects and for shards that moved away.
//!
//! The garbage queue names blobs without their sizes, so only the drives can count the bytes. Each
//! report measures the volumes that were measured least recently, within a time budget, and uses
//! earlier results for the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use enfilade_core::api::MetadataClient;
use enfilade_core::api::reads::Retention;
use enfilade_core::api::root::RootView;
use enfilade_placement::{BlobId, DriveId, VolumeId};
use enfilade_storage_node::engine::{Engine, ShardKey, ShardStats};

/// The time that one report spends on measuring.
const BUDGET: Duration = Duration::from_millis(700);

/// Deleted blobs that are counted for each volume and partition.
const BLOBS_MAX: usize = 10_000;

/// Blobs that are read from the index of a drive at once.
const PAGE: usize = 256;

/// The results of earlier measurements.
#[derive(Default)]
pub(super) struct Reclaimable {
    /// The last measurement of each shard.
    shards: BTreeMap<(DriveId, ShardKey), Measurement>,
    /// The volume that was measured last.
    cursor: Option<VolumeId>,
}

#[derive(Clone, Copy)]
struct Measurement {
    /// Bytes of all fragments in the shard.
    held: u64,
    /// The part of them that was deleted or moved away.
    obsolete: u64,
    /// The part of those that running reads may need.
    retained: u64,
}

impl Measurement {
    /// The obsolete bytes that remain when the shard holds `held` bytes.
    fn remaining(self, held: u64) -> u64 {
        self.obsolete.saturating_sub(self.held.saturating_sub(held))
    }
}

type Shard<'a> = (&'a Arc<Engine>, ShardStats);

impl Reclaimable {
    /// Measures as many volumes as the budget allows.
    pub(super) async fn refresh<'a>(
        &mut self,
        metadata: &dyn MetadataClient,
        view: &RootView,
        engines: impl Iterator<Item = &'a Arc<Engine>>,
    ) {
        let mut volumes: BTreeMap<VolumeId, Vec<Shard<'a>>> = BTreeMap::new();
        for engine in engines {
            for shard in engine.shards().into_iter().filter(|one| one.live > 0) {
                let shards = volumes.entry(shard.key.volume).or_default();
                shards.push((engine, shard));
            }
        }
        self.shards
            .retain(|(_, key), _| volumes.contains_key(&key.volume));
        let mut turn: Vec<_> = volumes.into_iter().collect();
        let measured = turn.partition_point(|(id, _)| Some(*id) <= self.cursor);
        turn.rotate_left(measured);
        let measure = async {
            let retention = metadata
                .retention()
                .await
                .ok()
                .flatten()
                .unwrap_or_default();
            for (id, shards) in &turn {
                self.cursor = Some(*id);
                if let Err(error) = self
                    .measure(metadata, (view, &retention), *id, shards)
                    .await
                {
                    tracing::debug!(volume = %id, %error, "failed to measure reclaimable space");
                }
            }
        };
        // The next report continues after the cursor.
        let _ = tokio::time::timeout(BUDGET, measure).await;
    }

    async fn measure(
        &mut self,
        metadata: &dyn MetadataClient,
        (view, retention): (&RootView, &Retention),
        id: VolumeId,
        shards: &[Shard<'_>],
    ) -> Result<()> {
        let volume = metadata.volumes(&[id]).await?.pop();
        let mut deleted = BTreeSet::new();
        for partition in view.partitions.keys() {
            deleted.extend(metadata.dead(*partition, id, BLOBS_MAX).await?);
        }
        for (engine, shard) in shards {
            let (drive, member) = (engine.id(), shard.key.member);
            let moved = volume.as_ref().is_some_and(|volume| {
                let arrives = view.moves.intent(id, member).is_some_and(|m| m.to == drive);
                !arrives && volume.members.get(usize::from(member)) != Some(&Some(drive))
            });
            let (obsolete, retained) = match moved {
                true => (shard.live, 0),
                false => bytes_of(engine, shard.key, &deleted, retention).await?,
            };
            let measurement = Measurement {
                held: shard.live,
                obsolete,
                retained,
            };
            self.shards.insert((drive, shard.key), measurement);
        }
        Ok(())
    }

    /// The bytes that a drive will free: obsolete fragments, and dropped ones that take space.
    pub(super) fn on(&self, engine: &Engine) -> u64 {
        let of_shard = |shard: &ShardStats| {
            let measured = self.shards.get(&(engine.id(), shard.key));
            shard.dead + measured.map_or(0, |measured| measured.remaining(shard.live))
        };
        engine.shards().iter().map(of_shard).sum()
    }

    /// The part of [`Self::on`] that running reads may need.
    pub(super) fn retained_on(&self, engine: &Engine) -> u64 {
        let of_shard = |shard: &ShardStats| {
            let measured = self.shards.get(&(engine.id(), shard.key));
            measured.map_or(0, |one| one.retained.min(one.remaining(shard.live)))
        };
        engine.shards().iter().map(of_shard).sum()
    }
}

/// The bytes that a shard holds of `blobs`, and the part of them that reads may need.
async fn bytes_of(
    engine: &Arc<Engine>,
    key: ShardKey,
    blobs: &BTreeSet<BlobId>,
    retention: &Retention,
) -> Result<(u64, u64)> {
    let (mut bytes, mut retained, mut next) = (0, 0, blobs.first().copied());
    while let Some(first) = next {
        let after = first.get().checked_sub(1).map(BlobId::new);
        let (page, more) = engine.inventory(key, after, PAGE).await?;
        for blob in page.iter().filter(|one| blobs.contains(&one.blob)) {
            let runs = blob.lens.iter();
            let len: u64 = runs
                .map(|(count, len)| u64::from(*count) * u64::from(*len))
                .sum();
            bytes += len;
            let row = blob.owner.as_ref().map(|owner| owner.at.row_prefix());
            let is_needed = |row| retention.is_needed(blob.blob, &row, Duration::ZERO);
            if !retention.spare.is_zero() || row.is_some_and(is_needed) {
                retained += len;
            }
        }
        let last = page.last().filter(|_| more).map(|last| last.blob);
        next = last.and_then(|last| blobs.range(last..).copied().find(|blob| *blob > last));
    }
    Ok((bytes, retained))
}
