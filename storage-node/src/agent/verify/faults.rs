//! Reports local corruption to the ledger, retrying until it is recorded (PROTOCOLS 22).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use enfilade_meta::api::damage;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_meta::bugs::Bug;
use enfilade_placement::{BlobId, DriveId, VolumeId};
use parking_lot::{Mutex, MutexGuard};

use crate::agent::Context;
use crate::api::Owner;
use crate::api::read::InventoryBlob;
use crate::engine::{Engine, EngineError, Fault, ShardKey};

/// A shard with more corrupt fragments than this is reported as a whole.
const FRAGMENTS_PER_SHARD: usize = 1000;
/// Rows per report.
const ROWS_PER_REPORT: usize = 500;
/// The most remembered owners: 10 MB with the longest keys.
const OWNERS_MAX: usize = 10_000;
/// How long to wait before rereading a blob whose corrupt fragments could not be identified.
const UNCLEAR: Duration = Duration::from_secs(3600);
/// How long a blob may keep a ledger entry open by being neither committed nor dropped. A commit
/// follows the last append within seconds.
const UNCOMMITTED: Duration = Duration::from_secs(60);

/// The agent's local state about the ledger.
#[derive(Default)]
pub(crate) struct LedgerNotes {
    /// Counts ledger removals, each of which may have covered a newly found fault.
    changes: AtomicU64,
    /// Unreferenced blobs with corrupt fragments. They are reported only if they are committed
    /// later.
    aside: Mutex<Quarantine>,
    /// When each blob failed its checksum without an identifiable corrupt fragment.
    unclear: Mutex<BTreeMap<BlobId, Duration>>,
    /// The owners of the blobs that this node has entered. The members may drop a blob before its
    /// entry is committed, and then nobody else can name its owner.
    owners: Mutex<BTreeMap<BlobId, Owner>>,
    /// When each uncommitted blob first could not be repaired.
    uncommitted: Mutex<BTreeMap<BlobId, Duration>>,
}

#[derive(Default)]
struct Quarantine {
    blobs: BTreeSet<(DriveId, ShardKey, BlobId)>,
    looked: Duration,
}

impl LedgerNotes {
    /// Signals that ledger rows were removed, so all known faults must be reported again.
    pub(crate) fn changed(&self) {
        self.changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Quarantines a blob: its corrupt fragments are not reported while it is unreferenced.
    pub(crate) fn set_aside(&self, drive: DriveId, key: ShardKey, blob: BlobId) {
        self.aside().blobs.insert((drive, key, blob));
    }

    /// Records that a blob's corrupt fragments could not be identified.
    pub(crate) fn set_unclear(&self, blob: BlobId, now: Duration) {
        let mut unclear = self.unclear.lock();
        unclear.retain(|_, at| now.saturating_sub(*at) < UNCLEAR);
        unclear.insert(blob, now);
    }

    /// Whether [`Self::set_unclear`] was called for the blob recently.
    pub(crate) fn is_unclear(&self, blob: BlobId, now: Duration) -> bool {
        let unclear = self.unclear.lock();
        let at = unclear.get(&blob);
        at.is_some_and(|at| now.saturating_sub(*at) < UNCLEAR)
    }

    /// Notes that an uncommitted blob cannot be repaired, and returns whether that has lasted too
    /// long.
    pub(crate) fn is_overdue(&self, blob: BlobId, now: Duration) -> bool {
        let mut uncommitted = self.uncommitted.lock();
        if uncommitted.len() >= OWNERS_MAX && !uncommitted.contains_key(&blob) {
            uncommitted.pop_first();
        }
        now.saturating_sub(*uncommitted.entry(blob).or_insert(now)) >= UNCOMMITTED
    }

    pub(crate) fn keep_owner(&self, blob: BlobId, owner: Owner) {
        let mut owners = self.owners.lock();
        if owners.len() >= OWNERS_MAX {
            owners.pop_first();
        }
        owners.insert(blob, owner);
    }

    pub(crate) fn owner(&self, blob: BlobId) -> Option<Owner> {
        self.owners.lock().get(&blob).cloned()
    }

    /// Whether the quarantine is empty.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.aside().blobs.is_empty()
    }

    fn aside(&self) -> MutexGuard<'_, Quarantine> {
        self.aside.lock()
    }
}

/// Removes all members' ledger rows for dead blobs. Rows do not name a blob's owner, so the node
/// that learns that the blob is dead must remove them (PROTOCOLS 20).
///
/// # Errors
/// If a root group request fails.
pub(crate) async fn forget(
    context: &Context,
    dead: &BTreeSet<(VolumeId, BlobId)>,
) -> Result<(), MetadataError> {
    if context.view().ledger_rows == 0 {
        return Ok(());
    }
    let names_dead = |row: &LedgerRow| match row.what {
        LedgerRange::Stripes { blob, .. } => dead.contains(&(row.volume, blob)),
        LedgerRange::Whole => false,
    };
    let ids: BTreeSet<VolumeId> = dead.iter().map(|(volume, _)| *volume).collect();
    let mut rows = rows_of(context, &ids).await?;
    rows.retain(names_dead);
    for rows in rows.chunks(ROWS_PER_REPORT) {
        let command = RootCommand::CloseFaults {
            rows: rows.to_vec(),
            drives: Vec::new(),
        };
        let told = context.metadata.root(context.request(), command).await;
        context.ledger.changed();
        told?.map_err(|refusal| MetadataError::Unavailable(refusal.to_string()))?;
    }
    Ok(())
}

/// The ledger rows of the given volumes, except those of vacant members.
///
/// # Errors
/// If a root group request fails.
pub(crate) async fn rows_of(
    context: &Context,
    ids: &BTreeSet<VolumeId>,
) -> Result<Vec<LedgerRow>, MetadataError> {
    let volumes: Vec<VolumeId> = ids.iter().copied().collect();
    let volumes = context.metadata.volumes(&volumes).await?;
    let volumes: Vec<_> = volumes.iter().collect();
    damage::rows_of(context.metadata.as_ref(), &volumes).await
}

/// Periodically checks whether quarantined blobs have been committed.
pub(crate) async fn look_again(context: &Context) {
    let now = context.node.host().env.clock.now();
    let blobs = {
        let mut aside = context.ledger.aside();
        let due = aside.looked + context.node.host().settings.orphan_interval <= now;
        if !due || aside.blobs.is_empty() {
            return;
        }
        aside.looked = now;
        aside.blobs.clone()
    };
    for (drive, key, blob) in blobs {
        let stays = match context.engine(drive) {
            Some(engine) => {
                let look = is_aside(context, &engine, key, blob);
                context.while_served(&engine, look).await
            }
            None => None,
        };
        if stays == Some(false) {
            context.ledger.aside().blobs.remove(&(drive, key, blob));
            context.ledger.changed();
        }
    }
}

/// Whether a blob stays quarantined: it has corrupt fragments here and is not known to be
/// referenced.
async fn is_aside(context: &Context, engine: &Arc<Engine>, key: ShardKey, blob: BlobId) -> bool {
    let held = match held(engine, key, blob).await {
        Ok(Some(held)) => held,
        found => return found.is_err(),
    };
    match held.owner.filter(|_| !held.bad.is_empty()) {
        Some(owner) => !matches!(context.metadata.blob(&owner.at, blob).await, Ok(Some(_))),
        None => false,
    }
}

/// The shards of a drive that hold a quarantined blob with a commit mark.
pub(crate) async fn shards_with_dead(
    context: &Context,
    engine: &Arc<Engine>,
) -> BTreeSet<ShardKey> {
    let blobs = context.ledger.aside().blobs.clone();
    let mut shards = BTreeSet::new();
    for (drive, key, blob) in blobs {
        if drive == engine.id()
            && !shards.contains(&key)
            && let Ok(Some(held)) = held(engine, key, blob).await
            && held.committed
        {
            shards.insert(key);
        }
    }
    shards
}

async fn held(
    engine: &Arc<Engine>,
    key: ShardKey,
    blob: BlobId,
) -> Result<Option<InventoryBlob>, EngineError> {
    let after = blob.get().checked_sub(1).map(BlobId::new);
    let (found, _) = engine.inventory(key, after, 1).await?;
    Ok(found.into_iter().find(|held| held.blob == blob))
}

/// Reports faults until the agent stops.
pub(crate) async fn report(context: Arc<Context>) {
    // A restart reports these again, which is harmless.
    let mut known: BTreeSet<LedgerRow> = BTreeSet::new();
    let (mut reported, mut changes) = (Vec::new(), 0);
    while context.pause(context.node.host().settings.heartbeat).await {
        let counts: Vec<(DriveId, u64)> = context
            .engines()
            .values()
            .map(|e| (e.id(), e.faults_found()))
            .collect();
        let now = context.ledger.changes.load(Ordering::Acquire);
        if now != changes {
            (reported, changes) = (Vec::new(), now);
            known.clear();
        }
        if counts != reported {
            let mut done = false;
            let report = async { done = report_once(&context, &mut known).await };
            context.unless_stopped(report).await;
            done |= Bug::ForgottenReport.is_on();
            reported = if done { counts } else { Vec::new() };
        }
    }
}

/// Reports the faults that are not yet in the ledger. Returns whether all are now recorded.
async fn report_once(context: &Context, known: &mut BTreeSet<LedgerRow>) -> bool {
    let Some((rows, all)) = rows(context).await else {
        return false;
    };
    known.retain(|row| rows.contains(row));
    let new: Vec<LedgerRow> = rows.difference(known).cloned().collect();
    for rows in new.chunks(ROWS_PER_REPORT) {
        let command = RootCommand::ReportFaults(rows.to_vec());
        match context.metadata.root(context.request(), command).await {
            Ok(Ok(_)) => known.extend(rows.iter().cloned()),
            Ok(Err(refusal)) => {
                tracing::warn!(%refusal, "the root group rejected a fault report");
                return false;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to report faults; retrying");
                return false;
            }
        }
    }
    all
}

/// The rows to report, and whether they cover every known fault. Faults in a shard that is being
/// built are reported once it is a member. `None` if the root group does not respond.
async fn rows(context: &Context) -> Option<(BTreeSet<LedgerRow>, bool)> {
    let mut all = true;
    let mut found: BTreeMap<(DriveId, ShardKey), Vec<LedgerRange>> = BTreeMap::new();
    let aside = context.ledger.aside().blobs.clone();
    for engine in context.engines().into_values() {
        let faults = engine.blocking(|engine| engine.faults(FRAGMENTS_PER_SHARD + 1));
        let Ok(faults) = faults.await else {
            continue;
        };
        for Fault { key, fragment } in faults {
            // The member is on another drive, so its ledger rows do not describe this shard.
            if context.claims.is_others(engine.id(), key) {
                all = false;
                continue;
            }
            if fragment.is_some_and(|(blob, _)| aside.contains(&(engine.id(), key, blob))) {
                continue;
            }
            if let Some((blob, _)) = fragment.filter(|it| context.ledger.owner(it.0).is_none())
                && let Ok(Some(InventoryBlob {
                    owner: Some(owner), ..
                })) = held(&engine, key, blob).await
            {
                context.ledger.keep_owner(blob, owner);
            }
            found
                .entry((engine.id(), key))
                .or_default()
                .push(match fragment {
                    Some((blob, stripe)) => LedgerRange::stripes(blob, stripe..=stripe),
                    None => LedgerRange::Whole,
                });
        }
    }
    // A node that was away does not know yet which of its shards were rebuilt elsewhere.
    let volumes = context
        .volumes(&found.keys().map(|(_, key)| key.volume).collect())
        .await?;
    let mut faults: BTreeMap<ShardKey, Vec<LedgerRange>> = BTreeMap::new();
    for ((drive, key), ranges) in found {
        let volume = volumes.get(&key.volume);
        match volume.and_then(|volume| volume.members.get(usize::from(key.member))) {
            Some(Some(member)) if *member != drive => all = false,
            _ => faults.entry(key).or_default().extend(ranges),
        }
    }
    let mut rows = BTreeSet::new();
    for (key, mut ranges) in faults {
        if ranges.len() > FRAGMENTS_PER_SHARD || ranges.contains(&LedgerRange::Whole) {
            ranges = vec![LedgerRange::Whole];
        }
        let row = |what| LedgerRow {
            volume: key.volume,
            member: key.member,
            what,
        };
        rows.extend(ranges.into_iter().map(row));
    }
    Some((rows, all))
}
