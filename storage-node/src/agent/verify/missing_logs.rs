//! Detects lost shard logs (PROTOCOLS 22).
//!
//! Listing a drive's folder finds logs that vanish while it is attached. The index may have
//! vanished with them, so each time a drive is opened its logs are also compared with the root
//! group's volume list. A shard without a log can be normal: its volume may be empty, or hold only
//! small blobs with no fragment in this shard (PROTOCOLS 17). So the node queries the other
//! members' inventories. If a committed blob has fragments in the shard, the log is recorded as
//! lost and repair determines the rest. False alarms are harmful: a lost log cannot vouch for other
//! members, and with too few that can, none of them could be repaired.
//!
//! An append can create a new log before the loss is detected. Shards without a log are therefore
//! noted before the drive is served, and a log created for one of them is durably flagged as a
//! possible replacement. It is then checked like a shard without a log.
//!
//! An unreferenced blob, such as a killed writer leaves behind, can keep a shard in doubt for a day
//! or two until it is condemned. Rebuilds do not wait for that: a shard that is missing nothing
//! else reports [`crate::api::read::Completeness::Referenced`].

pub(crate) mod hear;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use enfilade_meta::env;
use enfilade_placement::{DriveId, Epoch, Volume, VolumeState};

use self::hear::{PeerComparison, ScanProgress, Verdict};
use crate::agent::Context;
use crate::engine::{Engine, MissingLog, Probe, ShardKey};

/// Volumes per page.
const PAGE: usize = 1000;

/// The progress of the check for one opened drive.
struct DriveCheck {
    engine: Weak<Engine>,
    /// Whether the drive has been compared with the root group's volume list.
    compared: bool,
    /// The scan progress of each shard in doubt.
    asked: BTreeMap<ShardKey, ScanProgress>,
}

/// Checks for lost logs until the agent stops.
pub(crate) async fn look(context: Arc<Context>) {
    let mut drives = BTreeMap::new();
    while context
        .pause_pass(context.node.host().settings.presence_interval)
        .await
    {
        context
            .unless_stopped(look_once(&context, &mut drives))
            .await;
    }
}

async fn look_once(context: &Context, drives: &mut BTreeMap<DriveId, DriveCheck>) {
    // Recovery must first establish which drive holds which shard.
    if context.is_recovering() {
        return;
    }
    let served = context.drives();
    drives.retain(|id, _| served.contains(id));
    for id in served {
        let Some(engine) = context.engine(id) else {
            continue;
        };
        let look = enter_vanished(context, &engine);
        context.while_served(&engine, look).await;
        let known = drives.get(&id).map(|opened| opened.engine.as_ptr());
        if known != Some(Arc::as_ptr(&engine)) {
            let opened = DriveCheck {
                engine: Arc::downgrade(&engine),
                compared: false,
                asked: BTreeMap::new(),
            };
            drives.insert(id, opened);
        }
    }
    compare(context, drives).await;
    for opened in drives.values_mut() {
        if let Some(engine) = opened.engine.upgrade() {
            let work = judge(context, &engine, &mut opened.asked);
            context.while_served(&engine, work).await;
            let narrowed = opened.asked.iter().filter(|(_, asked)| asked.is_narrowed());
            engine.set_narrowed(narrowed.map(|(key, _)| *key).collect());
        }
    }
}

/// Records logs that vanished from their folder while the drive itself is still present.
async fn enter_vanished(context: &Context, engine: &Arc<Engine>) {
    let Ok(gone) = engine.gone().await else {
        return;
    };
    if gone.is_empty() {
        return;
    }
    let (probed, cluster) = (Arc::clone(engine), context.node.identity().cluster);
    let probe = move || probed.probe(cluster, false);
    let found = env::spawn_blocking(probe).await;
    if !matches!(found, Ok(Probe::There)) || engine.failure().is_some() {
        return;
    }
    for gone in gone {
        enter(engine, gone, Epoch::default()).await;
    }
}

async fn enter(engine: &Arc<Engine>, gone: MissingLog, epoch: Epoch) {
    if let Err(error) = engine.lose(gone, epoch).await {
        tracing::warn!(drive = %engine.id(), key = ?gone.key, %error, "failed to record lost log");
    }
}

/// Whether a shard's log is absent or empty.
fn holds_nothing(engine: &Engine, key: ShardKey) -> bool {
    let shard = engine.shard_stats(key);
    shard.is_none_or(|shard| shard.is_empty())
}

/// Scans the volume list for shards of newly opened drives that hold nothing, and marks them as
/// suspect.
async fn compare(context: &Context, drives: &mut BTreeMap<DriveId, DriveCheck>) {
    let new = |opened: &DriveCheck| !opened.compared;
    let new = drives.iter().filter(|(_, opened)| new(opened));
    let mut found: BTreeMap<DriveId, Vec<ShardKey>> =
        new.map(|(id, _)| (*id, Vec::new())).collect();
    if found.is_empty() {
        return;
    }
    let mut after = None;
    loop {
        let page = match context.metadata.all_volumes(after, env::page(PAGE)).await {
            Ok(page) => page,
            Err(error) => {
                tracing::debug!(%error, "failed to list volumes");
                return;
            }
        };
        let Some(last) = page.last().map(|volume| volume.id) else {
            break;
        };
        after = Some(last);
        for (drive, key) in page.iter().flat_map(shards) {
            if let (Some(suspects), Some(engine)) = (found.get_mut(&drive), context.engine(drive))
                && holds_nothing(&engine, key)
            {
                suspects.push(key);
            }
        }
    }
    for (id, suspects) in found {
        let Some(opened) = drives.get_mut(&id) else {
            continue;
        };
        if let Some(engine) = opened.engine.upgrade() {
            engine.suspect(suspects);
            engine.set_compared();
            opened.compared = true;
        }
    }
}

/// The shards of the given volumes that have no log on a drive. Call this before serving the drive:
/// an append would create a new log in place of a lost one.
pub(crate) fn without_log<'a>(
    engine: &'a Engine,
    volumes: impl Iterator<Item = &'a Volume>,
) -> Vec<ShardKey> {
    let ours = volumes.flat_map(shards);
    let ours =
        ours.filter(|(drive, key)| *drive == engine.id() && engine.shard_stats(*key).is_none());
    ours.map(|(_, key)| key).collect()
}

/// The shards of a volume, with their drives.
fn shards(volume: &Volume) -> impl Iterator<Item = (DriveId, ShardKey)> {
    let here = volume
        .present()
        .filter(|_| volume.state != VolumeState::Retired);
    here.filter_map(|(member, drive)| {
        let member = u8::try_from(member).ok()?;
        let volume = volume.id;
        Some((drive, ShardKey { volume, member }))
    })
}

/// Compares each shard in doubt with the other members, until it is known whether it lost a log. A
/// shard is in doubt if it has no log, or its log was created before this check.
async fn judge(
    context: &Context,
    engine: &Arc<Engine>,
    asked: &mut BTreeMap<ShardKey, ScanProgress>,
) {
    let doubtful = engine.in_doubt();
    asked.retain(|key, _| doubtful.contains(key));
    if doubtful.is_empty() {
        return;
    }
    let ids = doubtful.iter().map(|key| key.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    for key in doubtful {
        // Never trust a shard because its volume is unknown: the root state may be stale (PROTOCOLS
        // 9).
        let Some(volume) = volumes.get(&key.volume) else {
            continue;
        };
        let ours = shards(volume).any(|shard| shard == (engine.id(), key));
        let before = asked.remove(&key).unwrap_or_default();
        let verdict = match ours {
            true => {
                PeerComparison::new(context, engine, key, volume)
                    .hear(before)
                    .await
            }
            // A shard that arrives by a move is verified before it becomes a member.
            false => Verdict::Fine(before),
        };
        match verdict {
            Verdict::Lost => enter(engine, MissingLog::unknown(key), volume.epoch).await,
            Verdict::Fine(_) => {
                if let Err(error) = engine.trust(key).await {
                    let drive = engine.id();
                    tracing::debug!(%drive, ?key, %error, "failed to mark log as complete");
                }
            }
            Verdict::Open(so_far) => {
                asked.insert(key, so_far);
            }
        }
    }
}
