//! Detects silent corruption by decoding randomly sampled blobs (PROTOCOLS 18).
//!
//! Scrub verifies fragment checksums, so it misses data that was already wrong when written. Each
//! node therefore picks random blobs from its shards, reads all their fragments, and compares them
//! with each other and with the blob's record. It records corrupt fragments in the ledger; the
//! owning nodes verify and repair them (`repair/prove.rs`). Fragments in the ledger are never
//! repair sources, so those recorded together are not rebuilt from each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use enfilade_meta::api::record::{Blob, Extent, Place};
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_placement::{BlobId, VolumeId};

use super::{faults, history};
use crate::agent::Context;
use crate::agent::repair::RepairError;
use crate::api::{Cause, Owner};
use crate::engine::{Engine, ShardKey, Throttle};
use crate::rebuild::{CorruptFragment, Examination, Finding, Rebuild, RebuildError, Sources};

/// The most examinations of one blob. A repaired blob is examined again, because it may have been
/// rebuilt from fragments not yet known to be corrupt.
const LOOKS_MAX: u32 = 5;
/// How often to poll for the repair, and the repair intervals between polls: ten minutes in total
/// by default.
const WAITS_MAX: u32 = 60;
const WAIT: u32 = 5;
/// Rows per command.
const ROWS_MAX: usize = 500;

/// Samples blobs until the agent stops.
pub(crate) async fn sample(context: Arc<Context>) {
    let rebuild = Rebuild::new(context.node.host().clone());
    while context
        .pause(context.node.host().settings.sample_interval)
        .await
    {
        context
            .unless_stopped(async {
                sample_once(&context, &rebuild).await;
                history::look_up(&context).await;
            })
            .await;
    }
}

/// Samples one blob.
pub(crate) async fn sample_once(context: &Context, rebuild: &Rebuild) {
    let Some((engine, key)) = choose(context) else {
        return;
    };
    let work = async {
        let Some((id, owner)) = choose_blob(context, &engine, key).await else {
            return;
        };
        for _ in 0..LOOKS_MAX {
            match look(context, rebuild, &engine, (id, &owner)).await {
                Ok(Finding::Wrong(wrong)) if is_repaired(context, id, &wrong).await => {}
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(blob = %id, %error, "failed to decode sampled blob");
                    return;
                }
            }
        }
        tracing::error!(blob = %id, "silent corruption persists after repeated repairs");
    };
    context.while_served(&engine, work).await;
}

/// Waits until the ledger has no rows for a blob. Returns `false` on timeout.
async fn is_repaired(context: &Context, id: BlobId, wrong: &[CorruptFragment]) -> bool {
    let volumes = wrong.iter().map(|one| one.volume).collect();
    let of_blob = |row: &LedgerRow| match row.what {
        LedgerRange::Stripes { blob, .. } => blob == id,
        LedgerRange::Whole => false,
    };
    for _ in 0..WAITS_MAX {
        let pause = context.node.host().settings.repair_interval * WAIT;
        context.node.host().env.clock.sleep(pause).await;
        let rows = faults::rows_of(context, &volumes).await;
        if rows.is_ok_and(|rows| !rows.iter().any(of_blob)) {
            return true;
        }
    }
    false
}

/// Picks a random shard, weighted by live bytes.
fn choose(context: &Context) -> Option<(Arc<Engine>, ShardKey)> {
    let engines = context.engines();
    let shards = engines
        .values()
        .flat_map(|engine| engine.shards().into_iter().map(move |one| (engine, one)));
    let shards: Vec<_> = shards.filter(|(_, shard)| shard.live > 0).collect();
    let all: u64 = shards.iter().map(|(_, shard)| shard.live).sum();
    let mut place = context.node.host().env.random.next_u64().checked_rem(all)?;
    for (engine, shard) in shards {
        match place.checked_sub(shard.live) {
            Some(left) => place = left,
            None => return Some((Arc::clone(engine), shard.key)),
        }
    }
    None
}

/// Picks a random blob of a shard, with its owner.
async fn choose_blob(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
) -> Option<(BlobId, Owner)> {
    let after = BlobId::new(context.node.host().env.random.next_u128());
    for after in [Some(after), None] {
        let (blobs, _) = engine.inventory(key, after, 1).await.ok()?;
        if let Some(held) = blobs.into_iter().next() {
            return Some((held.blob, held.owner?));
        }
    }
    None
}

/// Verifies a blob against its record, and records corrupt fragments in the ledger.
async fn look(
    context: &Context,
    rebuild: &Rebuild,
    engine: &Arc<Engine>,
    (id, owner): (BlobId, &Owner),
) -> Result<Finding, RepairError> {
    // Unreferenced blobs need no verification.
    let Some(blob) = context.metadata.blob(&owner.at, id).await? else {
        return Ok(Finding::Right);
    };
    let rate = Some(context.node.host().settings.scrub_rate_min.get());
    let pace = Throttle {
        busy: rate,
        idle: rate,
        gives_way: true,
    };
    let examination = examination(context, rebuild, (engine, pace), &blob).await?;
    let mut finding = examination.examine().await?;
    if finding == Finding::Unclear && context.metadata.blob(&owner.at, id).await?.is_none() {
        // The blob was deleted during the examination.
        finding = Finding::Right;
    }
    let metrics = &context.node.host().metrics.upkeep;
    metrics.sampled.inc();
    match &finding {
        Finding::Right => context.sampled.count(engine.id(), id, 0),
        Finding::Wrong(wrong) => {
            let count = wrong.len() as u64;
            context.sampled.count(engine.id(), id, count);
            metrics.sampled_wrong.inc_by(count);
            tracing::error!(blob = %id, fragments = wrong.len(), first = ?wrong.first(),
                "silent corruption: fragments with valid checksums hold wrong data; rebuilding");
            enter(context, id, wrong).await?;
        }
        Finding::Unclear => {
            let (blob, now) = ((id, owner.clone()), context.now());
            context.sampled.count_unclear(engine.id(), blob, now);
            metrics.sampled_unclear.inc();
            tracing::error!(blob = %id, key = %owner.at,
                "ALARM: corrupt blob cannot be repaired; upload the object again");
        }
    }
    Ok(finding)
}

/// Prepares the examination of a blob.
///
/// # Errors
/// If the blob is inline, or its volumes cannot be fetched.
pub(crate) async fn examination<'a>(
    context: &Context,
    rebuild: &'a Rebuild,
    (engine, pace): (&'a Engine, Throttle),
    blob: &'a Blob,
) -> Result<Examination<'a>, RepairError> {
    let extents: &[Extent] = match &blob.place {
        Place::Striped { extents, .. } => extents,
        Place::Inline => return Err(RebuildError::NotStriped(blob.id).into()),
    };
    let ids: BTreeSet<VolumeId> = extents.iter().map(|extent| extent.volume).collect();
    let ids: Vec<VolumeId> = ids.into_iter().collect();
    let volumes = context.metadata.volumes(&ids).await?;
    let (view, nodes) = (context.view(), context.nodes.as_ref());
    let mut parts = Vec::with_capacity(extents.len());
    for extent in extents {
        let volume = volumes.iter().find(|volume| volume.id == extent.volume);
        let volume = volume.ok_or(RepairError::UnknownVolume(extent.volume))?;
        let sources = Sources::all(&view, nodes, volume, Cause::Scrub);
        parts.push((*extent, sources));
    }
    Ok(Examination {
        rebuild,
        blob,
        parts,
        engine,
        pace,
        about: None,
    })
}

/// Records corrupt fragments in the ledger. Those of one stripe go in one commit, so that none is
/// used to repair another.
///
/// # Errors
/// If the root group request fails or is rejected.
pub(crate) async fn enter(
    context: &Context,
    blob: BlobId,
    wrong: &[CorruptFragment],
) -> Result<(), RepairError> {
    let mut stripes: Vec<CorruptFragment> = wrong.to_vec();
    stripes.sort_unstable_by_key(|one| (one.stripe, one.member));
    let mut runs: BTreeMap<(VolumeId, u8), Vec<(u32, u32)>> = BTreeMap::new();
    for one in &stripes {
        let runs = runs.entry((one.volume, one.member)).or_default();
        match runs.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(one.stripe) => *last = one.stripe,
            _ => runs.push((one.stripe, one.stripe)),
        }
    }
    let rows = runs.into_iter().flat_map(|((volume, member), runs)| {
        let row = move |(first, last)| LedgerRow {
            volume,
            member,
            what: LedgerRange::stripes(blob, first..=last),
        };
        runs.into_iter().map(row)
    });
    let mut rows: Vec<((u32, u8), LedgerRow)> = rows.map(|row| (place(&row), row)).collect();
    rows.sort_unstable_by_key(|row| row.0);
    for rows in rows.chunks(ROWS_MAX) {
        let rows = rows.iter().map(|row| row.1.clone()).collect();
        let command = RootCommand::ReportFaults(rows);
        let told = context.metadata.root(context.request(), command).await?;
        told.map_err(RepairError::Refused)?;
    }
    Ok(())
}

/// The sort key of a row: its first stripe, then its member.
const fn place(row: &LedgerRow) -> (u32, u8) {
    match row.what {
        LedgerRange::Whole => (0, row.member),
        LedgerRange::Stripes { first, .. } => (first, row.member),
    }
}
