//! Repairs the ledger entries of this node's drives (PROTOCOLS 22): individual fragments, and
//! shards whose losses are unknown.
//!
//! A fragment of a committed extent is rebuilt in place, in any volume state. Its bytes, member and
//! identity do not change, so it cannot conflict with a move or a late append (PROTOCOLS 12 applies
//! to whole shards). An entry is closed only after the fragment has been read back and verified
//! (P10), or when its owner confirms that it is unreferenced (PROTOCOLS 20).

pub(super) mod census;
mod fragments;
mod incoming;
mod partial;
mod prove;
mod salvage;
mod unreferenced;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::damage;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{LedgerQuery, LedgerRange, LedgerRow, RootCommand};
use enfilade_net::Backoff;
use enfilade_placement::{BlobId, Volume, VolumeId, VolumeState};
use futures::FutureExt;
use futures::stream::{self, StreamExt};

pub(super) use self::partial::LocalInventory;
pub(super) use self::prove::LedgerCache;
use super::Context;
use crate::api::error::ShardError;
use crate::api::read::Completeness;
use crate::api::{Cause, Owner};
use crate::engine::{EngineError, ShardKey};
use crate::rebuild::{BLOBS_AT_ONCE, Rebuild, RebuildError, Sources, Target, window};

/// Ledger rows per page.
const PAGE: u32 = 2000;
/// Concurrent shard repairs. The repair budget bounds their memory.
const AT_ONCE: usize = 4;
/// Initial and maximum retry delay of a failed repair. The delay doubles with each failure.
const AGAIN: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(120);
/// Rows per `CloseFaults` command.
const CLOSED_AT_ONCE: usize = 500;

/// Why a repair or move did not complete. Its ledger entry or intent remains.
#[derive(Debug, thiserror::Error)]
pub(super) enum RepairError {
    #[error(transparent)]
    Rebuild(#[from] RebuildError),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("metadata request failed: {0}")]
    Metadata(#[from] MetadataError),
    #[error("too few members responded to determine the owner of blob {0}")]
    OwnerUnknown(BlobId),
    #[error("blob {0} is neither committed nor deleted yet")]
    NotYetReferenced(BlobId, Box<Owner>),
    #[error("no member holds blob {0}, and it is not known to be deleted")]
    Nowhere(BlobId),
    #[error("too few complete inventories to determine what is missing: {0:?}")]
    TooFewAnswer(BTreeMap<usize, Completeness>),
    #[error("blob {0} cannot be decoded, so its shard stays on its drive")]
    Stranded(BlobId),
    #[error("the records are being searched for the blobs that no member knows")]
    CensusRuns,
    #[error("too many pending blobs to record individually in the ledger")]
    MuchWaits,
    #[error("the root group rejected the command: {0}")]
    Refused(enfilade_meta::api::root::RootRefusal),
    #[error("failed to read the source shard: {0}")]
    Original(#[from] ShardError),
    #[error("the shard lost more data during repair")]
    LostAgain,
    #[error("the shard is claimed by another task")]
    Claimed,
    #[error("more dead blobs remain than one pass can delete")]
    MoreDead,
    #[error("blob {0} fails its checksum, and the corrupt fragments cannot be identified")]
    Unclear(BlobId),
    #[error("volume {0} is unknown to the root group")]
    UnknownVolume(VolumeId),
    #[error("the attempt panicked; report this as a bug")]
    Panicked,
}

/// Turns a panic in one repair or move into a failed attempt, so that it is retried with backoff
/// and does not hold up other shards. Claims and memory leases are guards, which unwinding
/// releases; the panic hook logs the cause.
pub(super) fn catch_panic(
    attempt: impl Future<Output = Result<(), RepairError>>,
) -> impl Future<Output = Result<(), RepairError>> {
    let caught = AssertUnwindSafe(attempt).catch_unwind();
    caught.map(|outcome| outcome.unwrap_or(Err(RepairError::Panicked)))
}

/// The next retry time and the current backoff of each shard.
type RetrySchedule = BTreeMap<ShardKey, (Duration, u32)>;

/// A shard under repair.
pub(super) struct ShardRepair {
    pub(super) target: Target,
    pub(super) sources: Sources,
    pub(super) volume: Volume,
    pub(super) listed: LedgerCache,
}

/// Repairs shards until the agent stops.
pub(super) async fn repair(context: Arc<Context>) {
    let rebuild = Rebuild::new(context.node.host().clone());
    let mut later = RetrySchedule::new();
    while context
        .pause(context.node.host().settings.repair_interval)
        .await
    {
        context
            .unless_stopped(async {
                super::verify::faults::look_again(&context).await;
                repair_once(&context, &rebuild, &mut later).await;
            })
            .await;
    }
}

async fn repair_once(context: &Context, rebuild: &Rebuild, later: &mut RetrySchedule) {
    if context.view().ledger_rows == 0 || context.is_recovering() {
        later.clear();
        return;
    }
    let drives = context.drives();
    let mut after = None;
    loop {
        let query = LedgerQuery {
            drives: drives.clone(),
            after,
            limit: PAGE,
        };
        let rows = match context.metadata.ledger_of(query).await {
            Ok(rows) => rows,
            Err(error) => {
                tracing::debug!(%error, "failed to read the ledger");
                return;
            }
        };
        let Some(last) = rows.last() else { return };
        after = Some((last.volume, last.member));
        repair_rows(context, rebuild, later, rows).await;
    }
}

async fn repair_rows(
    context: &Context,
    rebuild: &Rebuild,
    later: &mut RetrySchedule,
    rows: Vec<LedgerRow>,
) {
    let now = context.node.host().env.clock.now();
    let mut shards: BTreeMap<ShardKey, Vec<LedgerRange>> = BTreeMap::new();
    for LedgerRow {
        volume,
        member,
        what,
    } in rows
    {
        let key = ShardKey { volume, member };
        if later.get(&key).is_none_or(|(when, _)| *when <= now) {
            shards.entry(key).or_default().push(what);
        }
    }
    if shards.is_empty() {
        return;
    }
    let ids = shards.keys().map(|key| key.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    // Repair the shards with the least remaining redundancy first. A failed ledger read affects
    // only the order.
    let all: Vec<_> = volumes.values().collect();
    let listed = damage::rows_of(context.metadata.as_ref(), &all).await;
    let (view, listed) = (context.view(), listed.unwrap_or_default());
    let mut patients: Vec<_> = shards.into_iter().collect();
    patients.sort_by_cached_key(|(key, _)| {
        damage::spare(&view.topology, volumes.get(&key.volume)?, &listed)
    });
    let volumes = &volumes;
    let repairs = patients.into_iter().map(|(key, ranges)| async move {
        // Get the engine only now: holding it while queued would keep a failed drive locked.
        let patient = patient(context, key, volumes)?;
        let work = catch_panic(patient.repair(context, rebuild, ranges));
        let outcome = context.while_served(&patient.target.engine, work).await?;
        Some((key, outcome))
    });
    let outcomes: Vec<_> = stream::iter(repairs)
        .buffer_unordered(AT_ONCE)
        .filter_map(std::future::ready)
        .collect()
        .await;
    for (key, outcome) in outcomes {
        match outcome {
            Ok(()) => {
                later.remove(&key);
            }
            Err(error) => {
                tracing::warn!(?key, %error, "shard repair incomplete; retrying");
                context.node.host().metrics.repair.put_off.inc();
                let tries = later.get(&key).map_or(0, |(_, tries)| *tries);
                let pause = Backoff::new(AGAIN, AGAIN_MAX).after(tries);
                later.insert(key, (now + pause, tries + 1));
            }
        }
    }
}

/// Prepares the repair of a shard, if it is still on a local drive.
fn patient(
    context: &Context,
    key: ShardKey,
    volumes: &BTreeMap<VolumeId, Volume>,
) -> Option<ShardRepair> {
    let volume = volumes
        .get(&key.volume)
        .filter(|volume| volume.state != VolumeState::Retired)?;
    let drive = volume.members.get(usize::from(key.member)).copied()??;
    let engine = context.engine(drive)?;
    let (view, nodes) = (context.view(), context.nodes.as_ref());
    Some(ShardRepair {
        target: Target {
            engine,
            key,
            epoch: volume.epoch,
            pace: None,
            cause: Cause::Repair,
            window: window(),
            companions: Arc::default(),
        },
        sources: Sources::of(&view, nodes, volume, key.member, Cause::Repair),
        volume: volume.clone(),
        listed: LedgerCache::default(),
    })
}

impl ShardRepair {
    /// Repairs the given ledger ranges of the shard. Repaired ranges are closed even if others
    /// fail.
    async fn repair(
        &self,
        context: &Context,
        rebuild: &Rebuild,
        ranges: Vec<LedgerRange>,
    ) -> Result<(), RepairError> {
        if self.volume.state == VolumeState::Sealed {
            // Fence the shard like the members that it is compared with (PROTOCOLS 12).
            let Target {
                engine, key, epoch, ..
            } = &self.target;
            engine.suspect_unseen(*key);
            engine.fence(*key, *epoch).await?;
        }
        if ranges.contains(&LedgerRange::Whole) {
            return self.repair_partial(context, rebuild).await;
        }
        let mut blobs: BTreeMap<BlobId, Vec<(u32, u32)>> = BTreeMap::new();
        for range in ranges {
            if let LedgerRange::Stripes { blob, first, last } = range {
                blobs.entry(blob).or_default().push((first, last));
            }
        }
        let repairs = blobs.into_iter().map(|(blob, runs)| async move {
            let outcome = self.repair_blob(context, rebuild, blob, &runs).await;
            (blob, runs, outcome)
        });
        let mut repairs = stream::iter(repairs).buffer_unordered(BLOBS_AT_ONCE);
        let (mut closed, mut left) = (Vec::new(), None);
        while let Some((blob, runs, outcome)) = repairs.next().await {
            match outcome {
                Ok(()) => closed.extend(runs.iter().map(|run| self.row(blob, *run))),
                Err(error) => left = Some(error),
            }
            if closed.len() >= CLOSED_AT_ONCE {
                close(context, std::mem::take(&mut closed)).await?;
            }
        }
        close(context, closed).await?;
        left.map_or(Ok(()), Err)
    }

    fn row(&self, blob: BlobId, (first, last): (u32, u32)) -> LedgerRow {
        LedgerRow {
            volume: self.volume.id,
            member: self.target.key.member,
            what: LedgerRange::stripes(blob, first..=last),
        }
    }
}

/// Removes rows from the ledger.
async fn close(context: &Context, rows: Vec<LedgerRow>) -> Result<(), RepairError> {
    if rows.is_empty() {
        return Ok(());
    }
    let count = rows.len();
    let drives = context.drives();
    tell(context, RootCommand::CloseFaults { rows, drives }).await?;
    tracing::info!(rows = count, "closed ledger entries");
    Ok(())
}

/// Commits a command that removes ledger rows. These may cover faults found in the meantime, so all
/// local faults are reported again.
pub(super) async fn tell(context: &Context, command: RootCommand) -> Result<(), RepairError> {
    let told = context.metadata.root(context.request(), command).await;
    context.ledger.changed();
    told?.map_err(RepairError::Refused)?;
    Ok(())
}
