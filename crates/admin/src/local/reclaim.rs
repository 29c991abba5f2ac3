//! Measures the bytes that local drives hold for deleted objects and for shards that moved away.
//!
//! The garbage queue names blobs without their sizes, so only the drives can count the bytes. Each
//! report measures the volumes with garbage or moves and a few others, in turn and within a time
//! budget, and uses earlier results for the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::pending::{DueGarbage, DueVolumes};
use enfilade_meta::api::reads::Retention;
use enfilade_meta::api::root::RootView;
use enfilade_placement::{BlobId, DriveId, PartitionId, VolumeId};
use enfilade_storage_node::engine::{Engine, ShardKey};
use futures::StreamExt as _;
use tokio::time::Instant;

/// The time that one report spends on measuring.
const BUDGET: Duration = Duration::from_millis(700);

/// A measurement asks every partition, so each further one adds to the pause before the next.
const PARTITION_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The volumes that one report measures without a reason, to find shards that have moved away.
const OTHERS_MAX: usize = 256;

/// Partitions that are asked at once.
const AT_ONCE: usize = 16;

/// Deleted blobs that are counted for each volume and partition.
const BLOBS_MAX: usize = 10_000;

/// Blobs that are read from the index of a drive at once.
const PAGE: usize = 256;

/// The results of earlier measurements.
#[derive(Default)]
pub(super) struct Reclaimable {
    /// The last measurement of each shard that has obsolete bytes.
    shards: BTreeMap<(DriveId, ShardKey), Measurement>,
    /// The volume that was measured last.
    cursor: Option<VolumeId>,
    /// The volume that was measured last without a reason.
    other: Option<VolumeId>,
    /// When the next measurement is due.
    due: Option<Instant>,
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

type Shard<'a> = (ShardKey, &'a Arc<Engine>);

impl Reclaimable {
    /// Measures as many volumes as the budget allows.
    pub(super) async fn refresh<'a>(
        &mut self,
        metadata: &dyn MetadataClient,
        view: &RootView,
        engines: impl Iterator<Item = &'a Arc<Engine>>,
    ) {
        if self.due.is_some_and(|due| Instant::now() < due) {
            return;
        }
        let others = u32::try_from(view.partitions.len().saturating_sub(1)).unwrap_or(u32::MAX);
        self.due = Some(Instant::now() + PAUSE_MAX.min(PARTITION_PAUSE * others));
        let of_engine = |engine: &'a Arc<Engine>| {
            let shards = engine.shards().into_iter().filter(|one| one.live > 0);
            shards.map(move |shard| (shard.key, engine))
        };
        let mut shards: Vec<Shard<'a>> = engines.flat_map(of_engine).collect();
        shards.sort_by_key(|(key, _)| key.volume);
        let of_volume = |id: VolumeId| {
            let rest = &shards[shards.partition_point(|(key, _)| key.volume < id)..];
            &rest[..rest.partition_point(|(key, _)| key.volume == id)]
        };
        self.shards
            .retain(|(_, key), _| !of_volume(key.volume).is_empty());
        let mut volumes = Vec::from_iter(shards.iter().map(|(key, _)| key.volume));
        volumes.dedup();
        let measure = async {
            let ask = |id: PartitionId| async move {
                (
                    id,
                    metadata.dead_volumes(id).await.unwrap_or(DueVolumes::Any),
                )
            };
            let asked = futures::stream::iter(Vec::from_iter(view.partitions.keys().copied()));
            let mut garbage: DueGarbage = asked.map(ask).buffered(AT_ONCE).collect().await;
            garbage.retain(|(_, volumes)| !volumes.is_empty());
            let turn = self.turn(view, &garbage, volumes);
            let retention = metadata.retention().await.unwrap_or_default();
            for id in turn {
                self.cursor = Some(id);
                if let Err(error) = self
                    .measure(metadata, (view, &retention, &garbage), id, of_volume(id))
                    .await
                {
                    tracing::debug!(volume = %id, %error, "failed to measure reclaimable space");
                }
            }
        };
        // The next report continues after the cursor.
        let _ = tokio::time::timeout(BUDGET, measure).await;
    }

    /// Those of the sorted `volumes` that are to be measured, starting after the cursor.
    fn turn(
        &mut self,
        view: &RootView,
        garbage: &DueGarbage,
        mut volumes: Vec<VolumeId>,
    ) -> Vec<VolumeId> {
        let first = volumes.partition_point(|id| Some(*id) <= self.other);
        let others = volumes[first..].iter().take(OTHERS_MAX);
        let mut chosen = BTreeSet::from_iter(others.copied());
        self.other = chosen
            .last()
            .copied()
            .filter(|id| Some(id) != volumes.last());
        chosen.extend(self.shards.keys().map(|(_, key)| key.volume));
        chosen.extend(view.moves.intents.iter().map(|intent| intent.volume));
        for (_, due) in garbage {
            match due {
                DueVolumes::Only(some) => chosen.extend(some),
                DueVolumes::Any => {
                    chosen.extend(&volumes);
                    break;
                }
            }
        }
        volumes.retain(|id| chosen.contains(id));
        let measured = volumes.partition_point(|id| Some(*id) <= self.cursor);
        volumes.rotate_left(measured);
        volumes
    }

    async fn measure(
        &mut self,
        metadata: &dyn MetadataClient,
        (view, retention, garbage): (&RootView, &Retention, &DueGarbage),
        id: VolumeId,
        shards: &[Shard<'_>],
    ) -> Result<()> {
        let volume = metadata.volumes(&[id]).await?.pop();
        let mut deleted = BTreeSet::new();
        for (partition, _) in garbage.iter().filter(|(_, due)| due.contains(id)) {
            deleted.extend(metadata.dead(*partition, id, BLOBS_MAX).await?);
        }
        for (key, engine) in shards {
            let Some(shard) = engine.shard_stats(*key) else {
                continue;
            };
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
            match obsolete {
                0 => self.shards.remove(&(drive, shard.key)),
                _ => self.shards.insert((drive, shard.key), measurement),
            };
        }
        Ok(())
    }

    /// The bytes that a drive will free: obsolete fragments, and dropped ones that take space.
    pub(super) fn on(&self, engine: &Engine) -> u64 {
        let dead: u64 = engine.shards().iter().map(|shard| shard.dead).sum();
        dead + self.remaining(engine).map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The part of [`Self::on`] that running reads may need.
    pub(super) fn retained_on(&self, engine: &Engine) -> u64 {
        let retained = |(one, bytes): (Measurement, u64)| one.retained.min(bytes);
        self.remaining(engine).map(retained).sum()
    }

    /// The measurements of a drive, each with the obsolete bytes that remain.
    fn remaining(&self, engine: &Engine) -> impl Iterator<Item = (Measurement, u64)> {
        let own = (self.shards.iter()).filter(|((drive, _), _)| *drive == engine.id());
        own.filter_map(|((_, key), one)| {
            Some((*one, one.remaining(engine.shard_stats(*key)?.live)))
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_measures_the_volumes_with_garbage_and_a_bounded_turn_of_the_others() {
        let (mut reclaimable, view) = (Reclaimable::default(), RootView::default());
        let all = Vec::from_iter((0..10_000).map(VolumeId::new));
        let garbage = |volumes| vec![(PartitionId::new(1), volumes)];
        for _round in 0..2 {
            let mut seen = BTreeSet::new();
            for _ in 0..all.len().div_ceil(OTHERS_MAX) {
                let some = garbage(DueVolumes::Only(vec![all[7777]]));
                let turn = reclaimable.turn(&view, &some, all.clone());
                assert!(turn.contains(&all[7777]) && turn.len() <= OTHERS_MAX + 1);
                seen.extend(turn);
            }
            assert_eq!(seen.len(), all.len());
        }
        let turn = reclaimable.turn(&view, &garbage(DueVolumes::Any), all.clone());
        assert_eq!(turn, all);
    }
}
