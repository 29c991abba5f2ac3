//! The engine's operations, except fragment reads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use enfilade_placement::{BlobId, Epoch};
use tokio::sync::oneshot;

use super::commit::{CommitAck, CommitRequest, ExclusiveTask, Work};
use super::rows::{BlobRow, LogId, ShardKey};
use super::unlogged::Change;
use super::{Damage, Engine, EngineError};
use crate::api::append::{AppendAck, FragmentHeader};
use crate::api::read::InventoryBlob;
use crate::api::{Cause, Owner};
use crate::erasure::checksum::{FragmentSeed, verify};
use crate::host::Lease;

/// Blobs examined per step of a shard scan.
const WALK_BLOBS: usize = 512;

/// The memory reservation of one append, held until it is durable.
#[derive(Debug)]
pub struct Admission {
    leases: Vec<Lease>,
}

/// Fragments to append to a shard.
#[derive(Debug, Clone)]
pub struct Append {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The blob.
    pub blob: BlobId,
    /// The first stripe.
    pub first_stripe: u32,
    /// Lengths and checksums.
    pub fragments: Vec<FragmentHeader>,
    /// The blob's owner.
    pub owner: Option<Owner>,
    /// Commit marks: blobs known to be committed.
    pub marks: Vec<BlobId>,
    /// The bytes of the fragments.
    pub payload: Vec<Bytes>,
}

/// A blob that may be an orphan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Orphan {
    /// The blob.
    pub blob: BlobId,
    /// The owner that it was written for.
    pub owner: Owner,
}

impl Engine {
    /// Admits an append by reserving memory for it, before its payload is received. May block.
    ///
    /// # Errors
    /// [`EngineError::Failed`], [`EngineError::Full`] (PROTOCOLS 15) or [`EngineError::Busy`]
    /// (PROTOCOLS 16). Nothing is reserved then.
    pub fn admit(&self, bytes: u64) -> Result<Admission, EngineError> {
        self.check_alive()?;
        self.fill()?;
        self.reserve(bytes, Cause::Put)
    }

    /// Like [`Engine::admit`], for async tasks. The memory that is `held` is given up for it.
    pub(crate) async fn await_admission(
        self: &Arc<Self>,
        bytes: u64,
        cause: Cause,
        held: Option<Admission>,
    ) -> Result<Admission, EngineError> {
        self.check_alive()?;
        self.current_fill().await?;
        drop(held);
        self.reserve(bytes, cause)
    }

    fn reserve(&self, bytes: u64, cause: Cause) -> Result<Admission, EngineError> {
        let fill = self.known_fill();
        let mut limit = self.host.settings.append_limit(fill.capacity);
        if cause == Cause::Repair {
            // Corruption must not accumulate on a drive that stays full (PROTOCOLS 15).
            limit += (fill.capacity - limit) / 4;
        }
        // Include admitted appends that may not have reached the drive yet.
        let taken = fill.used.saturating_add(self.appends.leased());
        if taken.saturating_add(bytes) > limit {
            return Err(EngineError::Full);
        }
        let admission = self.lease(bytes)?;
        // Charge the cached measurement, or a fast drive could fill its reserve before the next
        // one.
        if let Some((_, fill)) = &mut *super::lock(&self.space) {
            fill.used = fill.used.saturating_add(bytes);
        }
        Ok(admission)
    }

    /// Leases the memory of an append from the queues of the drive and of the node.
    pub(crate) fn lease(&self, bytes: u64) -> Result<Admission, EngineError> {
        let drive = self.appends.try_lease(bytes).ok_or(EngineError::Busy)?;
        let node = self.host.appends.try_lease(bytes);
        Ok(Admission {
            leases: vec![drive, node.ok_or(EngineError::Busy)?],
        })
    }

    /// Appends fragments, and returns `Ok` once they are synced.
    ///
    /// # Errors
    /// [`EngineError`]. Nothing is durable, except that after [`EngineError::Failed`] the fragments
    /// may be in the log unacknowledged.
    pub async fn append(
        self: &Arc<Self>,
        key: ShardKey,
        append: Append,
        admission: Admission,
    ) -> Result<AppendAck, EngineError> {
        check(key, &append)?;
        let fragments = append.fragments.len() as u64;
        let bytes: u64 = append.payload.iter().map(|bytes| bytes.len() as u64).sum();
        let Append {
            epoch,
            blob,
            first_stripe,
            fragments: headers,
            owner,
            marks,
            payload,
        } = append;
        let work = Work::Append {
            epoch,
            blob,
            first_stripe,
            fragments: headers,
            owner,
            marks,
            payload,
        };
        let (reply, answer) = oneshot::channel();
        let engine = Arc::clone(self);
        let order = CommitRequest {
            engine,
            shard: key,
            work,
            reply,
            _leases: admission.leases,
        };
        self.committer.offer(order)?;
        let answer = async { answer.await.map_err(|_| self.stopped())? };
        let done = self.unless_abandoned(answer).await?;
        self.host.metrics.appended.inc_by(fragments);
        self.host.metrics.appended_bytes.inc_by(bytes);
        Ok(AppendAck {
            epoch: done.epoch,
            shard_bytes: done.log_bytes,
        })
    }

    pub(super) async fn order(
        self: &Arc<Self>,
        key: ShardKey,
        work: Work,
    ) -> Result<CommitAck, EngineError> {
        let (reply, answer) = oneshot::channel();
        let engine = Arc::clone(self);
        let order = CommitRequest {
            engine,
            shard: key,
            work,
            reply,
            _leases: Vec::new(),
        };
        self.unless_abandoned(async {
            self.committer.send(order).await?;
            answer.await.map_err(|_| self.stopped())?
        })
        .await
    }

    /// Durably deletes a blob, or inclusive runs of its stripes. Idempotent.
    ///
    /// # Errors
    /// When the drive failed.
    pub async fn delete(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
        runs: Vec<(u32, u32)>,
    ) -> Result<(), EngineError> {
        if runs.is_empty() {
            return self.change(key, Change::Delete(blob)).await;
        }
        self.order(key, Work::Delete { blob, runs }).await?;
        Ok(())
    }

    /// Marks blobs as committed, durably.
    ///
    /// # Errors
    /// When the drive failed.
    pub async fn mark(
        self: &Arc<Self>,
        key: ShardKey,
        marks: Vec<BlobId>,
    ) -> Result<(), EngineError> {
        self.change(key, Change::Commit(marks)).await
    }

    /// Permanently rejects epochs below `epoch`, across restarts (PROTOCOLS 12). Creates the
    /// shard's log if necessary, and returns its length.
    ///
    /// # Errors
    /// If the drive has failed or is full.
    pub async fn fence(self: &Arc<Self>, key: ShardKey, epoch: Epoch) -> Result<u64, EngineError> {
        Ok(self.order(key, Work::Fence(epoch)).await?.log_bytes)
    }

    /// Removes a shard with its log and index rows.
    ///
    /// # Errors
    /// When the drive failed.
    pub async fn drop_shard(self: &Arc<Self>, key: ShardKey) -> Result<(), EngineError> {
        self.order(key, Work::Drop).await?;
        Ok(())
    }

    /// Clears `damage` once the lost data is repaired or identified fragment by fragment.
    /// Rebuilding the index counts it again. Returns `false` and changes nothing if further damage
    /// has appeared.
    ///
    /// # Errors
    /// When the index failed.
    pub async fn accounted(
        self: &Arc<Self>,
        key: ShardKey,
        damage: Damage,
    ) -> Result<bool, EngineError> {
        let outcome = Arc::new(Mutex::new(Ok(false)));
        let (told, engine) = (Arc::clone(&outcome), Arc::clone(self));
        let account = move || *super::lock(&told) = engine.account(key, damage);
        self.order(key, Work::Alone(ExclusiveTask::new(account)))
            .await?;
        super::lock(&outcome).clone()
    }

    /// Reclaims the space of recent deletes, by appending a record that proves the synced offset to
    /// each log that needs one.
    ///
    /// # Errors
    /// When the drive failed.
    pub async fn reclaim_all(self: &Arc<Self>) -> Result<(), EngineError> {
        for shard in self.shards() {
            let waits = |held: Arc<super::Shard>| !super::lock(&held.unpunched).is_empty();
            if self.shard(shard.key, false).is_some_and(waits) {
                self.order(shard.key, Work::Commit { marks: Vec::new() })
                    .await?;
            }
        }
        Ok(())
    }

    /// Waits for all queued requests and flushes the index.
    ///
    /// # Errors
    /// When the drive failed.
    pub async fn close(self: &Arc<Self>) -> Result<(), EngineError> {
        let nowhere = ShardKey {
            volume: enfilade_placement::VolumeId::new(0),
            member: 0,
        };
        self.order(nowhere, Work::Barrier).await?;
        self.blocking(|engine| engine.checkpoint()).await
    }

    /// Returns a page of a shard's blobs, in order, and whether more follow.
    ///
    /// # Errors
    /// When the index failed.
    pub async fn inventory(
        self: &Arc<Self>,
        key: ShardKey,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<(Vec<InventoryBlob>, bool), EngineError> {
        self.blocking(move |engine| {
            engine
                .while_compacted(key, |log| engine.inventory_now(log, after, limit))
                .unwrap_or_else(|| Ok((Vec::new(), false)))
        })
        .await
    }

    fn inventory_now(
        &self,
        log: LogId,
        after: Option<BlobId>,
        limit: usize,
    ) -> Result<(Vec<InventoryBlob>, bool), EngineError> {
        let rows = self.rows();
        let mut found = self.told(rows.blobs(log, after, limit + 1))?;
        let more = found.len() > limit;
        found.truncate(limit);
        let mut blobs = Vec::with_capacity(found.len());
        for (blob, row) in found {
            let (stripes, lens) = self.runs_in(log, blob)?;
            let bad = self.told(rows.bad(log, blob, (0, u32::MAX)))?;
            blobs.push(InventoryBlob {
                blob,
                owner: row.owner,
                committed: row.committed,
                stripes,
                lens,
                bad,
            });
        }
        Ok((blobs, more))
    }

    /// Returns the stripes of a blob that a shard holds, as inclusive runs.
    ///
    /// # Errors
    /// When the index failed.
    pub async fn stripes(
        self: &Arc<Self>,
        key: ShardKey,
        blob: BlobId,
    ) -> Result<Vec<(u32, u32)>, EngineError> {
        self.blocking(move |engine| engine.stripes_now(key, blob))
            .await
    }

    fn stripes_now(&self, key: ShardKey, blob: BlobId) -> Result<Vec<(u32, u32)>, EngineError> {
        self.while_compacted(key, |log| self.stripes_in(log, blob))
            .unwrap_or_else(|| Ok(Vec::new()))
    }

    fn stripes_in(&self, log: LogId, blob: BlobId) -> Result<Vec<(u32, u32)>, EngineError> {
        Ok(self.runs_in(log, blob)?.0)
    }

    /// Returns a blob's stripes as (first, last) and its fragment lengths as (count, length).
    #[expect(clippy::type_complexity, reason = "two lists of pairs")]
    fn runs_in(
        &self,
        log: LogId,
        blob: BlobId,
    ) -> Result<(Vec<(u32, u32)>, Vec<(u32, u32)>), EngineError> {
        let (mut stripes, mut lens): (Vec<(u32, u32)>, Vec<(u32, u32)>) = Default::default();
        for (first, run) in self.told(self.rows().runs(log, blob, (0, u32::MAX)))? {
            let last = first + (run.count() - 1);
            match stripes.last_mut() {
                Some((_, end)) if end.checked_add(1) == Some(first) => *end = last,
                _ => stripes.push((first, last)),
            }
            for (count, len) in run.lens {
                match lens.last_mut() {
                    Some((sum, same)) if *same == len => *sum += count,
                    _ => lens.push((count, len)),
                }
            }
        }
        Ok((stripes, lens))
    }

    /// Scans a page of blobs for those without a commit mark that are at least `age` old in drive
    /// service time. Also returns the cursor for the next page.
    ///
    /// # Errors
    /// When the index failed.
    pub async fn orphans(
        self: &Arc<Self>,
        key: ShardKey,
        age: Duration,
        after: Option<BlobId>,
    ) -> Result<(Vec<Orphan>, Option<BlobId>), EngineError> {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        self.blocking(move |engine| {
            let now = engine.clock_ms();
            let walk = |log| engine.told(engine.rows().blobs(log, after, WALK_BLOBS));
            let blobs = engine.while_compacted(key, walk);
            let blobs = blobs.unwrap_or_else(|| Ok(Vec::new()))?;
            let next = blobs
                .last()
                .filter(|_| blobs.len() == WALK_BLOBS)
                .map(|(blob, _)| *blob);
            let old = |row: &BlobRow| !row.committed && now.saturating_sub(row.seen_ms) >= age;
            let orphan = |(blob, row): (BlobId, BlobRow)| match old(&row) {
                true => row.owner.map(|owner| Orphan { blob, owner }),
                false => None,
            };
            Ok((blobs.into_iter().filter_map(orphan).collect(), next))
        })
        .await
    }
}

/// Validates a payload against its declared lengths and checksums (PROTOCOLS 18).
fn check(key: ShardKey, append: &Append) -> Result<(), EngineError> {
    let Append {
        blob,
        first_stripe,
        fragments,
        payload,
        ..
    } = append;
    if fragments.len() != payload.len() {
        let (headers, payload) = (fragments.len(), payload.len());
        return Err(EngineError::Invalid(format!(
            "received {payload} fragments, but the header declares {headers}"
        )));
    }
    for ((fragment, bytes), stripe) in fragments.iter().zip(payload).zip(*first_stripe..) {
        let seed = FragmentSeed {
            volume: key.volume.get(),
            blob: blob.get(),
            stripe,
            index: key.member,
        };
        if fragment.len as usize != bytes.len() {
            return Err(EngineError::Invalid(format!(
                "stripe {stripe}: length mismatch"
            )));
        }
        verify(seed, bytes, &fragment.checksums)
            .inspect_err(|_| tracing::trace!(target: "guard", "an append fails its checksum"))
            .map_err(|error| EngineError::Invalid(format!("stripe {stripe}: {error}")))?;
    }
    Ok(())
}
