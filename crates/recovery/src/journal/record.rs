//! Writes the journal of a holder: the queued moves as they come, and from time to time a snapshot
//! of all moved versions, which replaces the earlier segments.
//!
//! The journal thus has at most about three entries for each moved version that still exists, and
//! serves a backup of any age. A new holder starts with a snapshot, and needs no other's journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::document::{Document, DocumentKey};
use enfilade_meta::api::encoding::{decode, encode};
use enfilade_meta::api::journal::{JournalOp, LocalBlob, Location, copies_needed, holders};
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::PAGE_MAX;
use enfilade_meta::api::record::Place;
use enfilade_meta::api::work::{Item, Queue, ScannedVersion};
use enfilade_meta::backup::journal::{Frame, Journal, Segment};
use enfilade_net::Backoff;
use enfilade_placement::{BucketId, PartitionId, VolumeId, VolumeState};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use super::{DriveJournal, POLL, RETRY};
use crate::versions::VersionWalk;

/// Moves are not worth a new snapshot until they take this many bytes, and as many as the last one.
const MOVES_MIN: u64 = 256 << 10;

/// The longest time between two snapshots, which drop deleted versions and renew aged bytes.
const SNAPSHOT_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);

/// The delay after a failed snapshot doubles up to this.
const SNAPSHOT_RETRY_MAX: Duration = Duration::from_secs(600);

/// A snapshot does not fill a drive beyond this, and leaves the rest to deletes and compaction.
/// Queued moves are written at any fill, because space is freed only after that.
const SNAPSHOT_FILL_PERCENT: u64 = 97;

/// A frame ends at this size, like a page of a queue, so that one command can replay it.
const FRAME_BYTES: usize = 1 << 20;

/// The queues are read this often even if their hash is unchanged.
const UNHINTED_PERIOD: Duration = Duration::from_secs(30);

/// Pages of one queue in a round, so that a busy partition does not hold up the others.
const PAGES_PER_ROUND: usize = 16;

/// Volumes per frame, which one command adopts.
const VOLUMES_MAX: usize = 500;

/// Concurrent metadata requests.
const CONCURRENCY: usize = 16;

/// Frames on their way to one segment, or to a new one after a failure.
#[derive(Default)]
struct Output {
    segment: Option<Segment>,
    /// The documents that the segment has.
    documents: Vec<(DocumentKey, Document)>,
    /// The volumes that the segment has.
    volumes: BTreeSet<VolumeId>,
    /// The length of the segment.
    bytes: u64,
}

impl DriveJournal {
    /// Writes a snapshot, and records moves meanwhile and until the next snapshot is due.
    pub(super) async fn record(&self) -> Result<()> {
        let clock = &self.worker.env.clock;
        let earlier = self.blocking(|journal| Ok(journal.files()?)).await?;
        let (mut output, mut synced) = (Output::default(), BTreeMap::new());
        // First, so that every partition queues the moves that the snapshot misses.
        self.round(&mut output, &mut synced).await;
        let finished = OnceLock::new();
        let snapshot = async {
            let mut backoff = Backoff::new(RETRY, SNAPSHOT_RETRY_MAX);
            let bytes = loop {
                match self.snapshot().await {
                    Ok(bytes) => break bytes,
                    Err(error) => self.pause_after(&error, backoff.failed()).await,
                }
            };
            let removed = self.remove(earlier).await;
            finished.get_or_init(|| (bytes, clock.now()));
            removed
        };
        let moves = async {
            let mut seen: Option<(u64, Duration)> = None;
            while !finished
                .get()
                .is_some_and(|&(bytes, at): &(u64, Duration)| {
                    output.bytes > bytes.max(MOVES_MIN) || clock.now() > at + SNAPSHOT_PERIOD
                })
            {
                clock.sleep(POLL).await;
                let hash = self.worker.metadata.work().queues_hash().await;
                let (hash, now) = (hash.ok().flatten(), clock.now());
                if seen.is_some_and(|(old, at)| Some(old) == hash && now < at + UNHINTED_PERIOD) {
                    continue;
                }
                let is_idle = self.round(&mut output, &mut synced).await;
                seen = hash.filter(|_| is_idle).map(|hash| (hash, now));
                // A tier may get new credentials long after its last move.
                let has_entries = finished.get().is_some_and(|(bytes, _)| *bytes > 0);
                if (has_entries || output.bytes > 0)
                    && let Err(error) = self.write(&mut output, Vec::new(), true).await
                {
                    self.pause_after(&error, RETRY).await;
                }
            }
        };
        tokio::join!(snapshot, moves).0
    }

    /// Records the queued moves of all partitions. Returns whether there were none.
    async fn round(&self, output: &mut Output, synced: &mut BTreeMap<PartitionId, u64>) -> bool {
        let mut reads = Vec::new();
        for partition in self.worker.view().partitions.keys() {
            reads.push(self.worker.metadata.work().partition_status(*partition));
        }
        let (mut statuses, mut is_idle) = (stream::iter(reads).buffer_unordered(CONCURRENCY), true);
        while let Some(status) = statuses.next().await {
            let Ok(status) = status else {
                is_idle = false;
                continue;
            };
            let (partition, is_empty) = (status.partition, status.queue(Queue::Moves).is_none());
            let known = synced.get(&partition).copied();
            if is_empty && known.is_some() {
                continue;
            }
            is_idle &= is_empty;
            match self.drain(output, partition, known.unwrap_or(0)).await {
                Ok(through) => {
                    synced.insert(partition, through);
                }
                Err(error) => {
                    is_idle = false;
                    self.pause_after(&error, POLL).await;
                }
            }
        }
        is_idle
    }

    /// Writes and acknowledges the entries after `through`, and returns the last one's number.
    async fn drain(&self, output: &mut Output, id: PartitionId, mut through: u64) -> Result<u64> {
        let work = self.worker.metadata.work();
        for _ in 0..PAGES_PER_ROUND {
            let entries = work.outbox(id, Queue::Moves, through, PAGE_MAX).await?;
            let Some(last) = entries.last() else { break };
            through = last.sequence;
            let mut locations = Vec::new();
            for entry in entries {
                if let Item::Message { body, .. } = entry.item {
                    locations.push(decode(&body)?);
                }
            }
            self.write(output, locations, true).await?;
        }
        let view = self.worker.view();
        let mut holders = holders(&view);
        if holders.len() < copies_needed(&view) {
            holders.clear();
        }
        let op = JournalOp::Acknowledge {
            incarnation: view.incarnation,
            drive: self.engine.id(),
            through,
            holders,
        };
        work.journal(id, op).await??;
        Ok(through)
    }

    /// Appends locations after the documents and volumes that they name. `publish` syncs them.
    async fn write(&self, to: &mut Output, locations: Vec<Location>, publish: bool) -> Result<()> {
        let current = self.documents.refresh().await?;
        let documents: Vec<_> = (current.iter())
            .map(|(key, document)| (key.clone(), document.clone()))
            .collect();
        let mut frames = Vec::new();
        if to.segment.is_none() || documents != to.documents {
            frames.push(Frame::Documents(documents.clone()));
        }
        if to.segment.is_none() {
            to.volumes.clear();
        }
        let mut ids: Vec<VolumeId> = locations.iter().flat_map(Location::volumes).collect();
        ids.retain(|id| !to.volumes.contains(id));
        ids.sort_unstable();
        ids.dedup();
        for page in ids.chunks(VOLUMES_MAX) {
            let mut volumes = self.worker.metadata.volumes(page).await?;
            volumes.retain(|volume| volume.state != VolumeState::Retired);
            frames.push(Frame::Volumes(volumes));
        }
        frames.extend((!locations.is_empty()).then_some(Frame::Locations(locations)));
        if frames.is_empty() {
            return Ok(());
        }
        let (segment, incarnation) = (to.segment.take(), self.worker.view().incarnation);
        let random = self.worker.env.random.next_u64();
        let append = move |journal: &Journal| {
            let mut segment = segment.map_or_else(|| journal.create(incarnation, random), Ok)?;
            let mut bytes = 0;
            for frame in &frames {
                bytes = segment.append(frame)?;
            }
            if publish {
                segment.publish()?;
            }
            Ok((Some(segment), bytes))
        };
        (to.segment, to.bytes) = self.blocking(append).await?;
        to.documents = documents;
        to.volumes.extend(ids);
        Ok(())
    }

    /// Writes the location of every version that has moved, and returns the bytes that they take.
    async fn snapshot(&self) -> Result<u64> {
        let (metadata, engine) = (&*self.worker.metadata, std::sync::Arc::clone(&self.engine));
        let fill = self.blocking(move |_| Ok(engine.fill()?)).await?;
        let room = (fill.capacity / 100 * SNAPSHOT_FILL_PERCENT).saturating_sub(fill.used);
        let view = metadata.watch_shared(0, Duration::ZERO).await?;
        let buckets: Vec<BucketId> = view.buckets.values().map(|bucket| bucket.id).collect();
        drop(view);
        let (mut output, mut frame, mut bytes) = (Output::default(), Vec::new(), 0usize);
        for bucket in buckets {
            let mut walk = VersionWalk::new(bucket, "");
            while let Some(versions) = walk.next(metadata).await? {
                let mut reads = Vec::new();
                for version in versions {
                    if Location::has_moved(&version.record) {
                        reads.push(self.locate(bucket, version));
                    }
                }
                let mut locations = stream::iter(reads).buffered(CONCURRENCY);
                while let Some(location) = locations.try_next().await? {
                    bytes += location.as_ref().map_or(0, |one| encode(one).len());
                    frame.extend(location);
                    ensure!(
                        output.bytes + bytes as u64 <= room,
                        "the drive has no space for a snapshot; add drives or delete objects"
                    );
                    if bytes >= FRAME_BYTES {
                        bytes = 0;
                        let full = std::mem::take(&mut frame);
                        self.write(&mut output, full, false).await?;
                    }
                }
            }
        }
        if !frame.is_empty() {
            self.write(&mut output, frame, false).await?;
        }
        if let Some(mut segment) = output.segment {
            self.blocking(move |_| Ok(segment.publish()?)).await?;
        }
        Ok(output.bytes)
    }

    /// The location of a version. `None` if it was deleted or has moved again since the scan.
    async fn locate(&self, bucket: BucketId, version: ScannedVersion) -> Result<Option<Location>> {
        let ScannedVersion { key, record, .. } = version;
        let (metadata, mut blobs) = (&*self.worker.metadata, Vec::new());
        let stored = blobs_of(metadata, bucket, &key, &record)
            .await?
            .into_owned();
        let at = ObjectKey::new(bucket, key);
        if stored.len() != record.content.blob_count() {
            bail!("cannot read the blobs of {at}");
        }
        for blob in stored {
            let inline = match blob.place {
                Place::Inline => metadata.inline(&at, blob.id).await?,
                Place::Striped { .. } => Some(bytes::Bytes::new()),
            };
            let Some(inline) = inline else {
                return Ok(None);
            };
            blobs.push(LocalBlob { blob, inline });
        }
        let incarnation = self.worker.view().incarnation;
        Ok(Some(Location::new(at, incarnation, &record, blobs)))
    }

    /// Removes the files that a snapshot replaces. Segments from before a restore stay as long as
    /// it can be undone: another backup may have versions that this incarnation lacks.
    async fn remove(&self, mut files: Vec<std::path::PathBuf>) -> Result<()> {
        let view = self.worker.view();
        if view.keeps_unnamed() {
            tracing::trace!(target: "guard", "older move journals are kept after a restore");
            let own = view.incarnation;
            files.retain(|file| Journal::incarnation_of(file).is_none_or(|writer| writer == own));
        }
        drop(view);
        self.blocking(move |_| {
            for file in files.iter().filter(|file| file.exists()) {
                let removed = std::fs::remove_file(file);
                removed.with_context(|| format!("cannot remove {}", file.display()))?;
            }
            Ok(())
        })
        .await
    }
}
