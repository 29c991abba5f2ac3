//! Logs that should be there and are not (PROTOCOLS 22).
//!
//! Logs that vanish under a drive are seen by a look at its folder. Once for each time that a drive
//! is opened, the root group's list of volumes is compared with its logs as well: the index may be
//! gone with them. A shard without a log is nothing strange: its volume may be empty, or hold only
//! small blobs that store nothing in it (PROTOCOLS 17). So the other members are asked for their
//! blobs; when one is committed that stores fragments in the shard, the log is entered as gone, and
//! repair finds out what else it should hold. Whoever cried at any blob would not only be wrong: a
//! log that is entered as gone does not vouch for others, and with too few that do, none of them
//! could be repaired.
//!
//! An append may make a new log before that is known. Therefore the shards without a log are noted
//! before a drive is served, and a log that is made of one of them says, durably, that it may have
//! taken another one's place. Others are asked about it like about a shard without a log.
//!
//! A blob that nothing references may keep the doubt up for a day or two, until it is condemned;
//! a process that is killed amid writes leaves just such blobs. Rebuilds do not wait for that: a
//! shard that lacks nothing else says so ([`crate::api::read::Knows::Referenced`]).

pub(crate) mod hear;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use enfilade_placement::{DriveId, Epoch, Volume, VolumeState};

use self::hear::{PeerComparison, ScanProgress, Verdict};
use crate::agent::Context;
use crate::engine::{Engine, Gone, Probe, ShardKey};

/// Volumes of one page.
const PAGE: usize = 1000;

/// A drive that was opened.
struct DriveCheck {
    engine: Weak<Engine>,
    /// Whether it was compared with the root group's list.
    compared: bool,
    /// How far others were asked about shards in doubt.
    asked: BTreeMap<ShardKey, ScanProgress>,
}

/// Looks for logs that are gone until the agent stops.
pub(crate) async fn look(context: Arc<Context>) {
    let mut drives = BTreeMap::new();
    while context
        .pause(context.node.host().settings.presence_interval)
        .await
    {
        context
            .unless_stopped(look_once(&context, &mut drives))
            .await;
    }
}

async fn look_once(context: &Context, drives: &mut BTreeMap<DriveId, DriveCheck>) {
    // Which drive is to have which shard is found out first.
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

/// Enters logs that are not in their folder any more, while the drive itself still is there.
async fn enter_vanished(context: &Context, engine: &Arc<Engine>) {
    let Ok(gone) = engine.gone().await else {
        return;
    };
    if gone.is_empty() {
        return;
    }
    let (probed, cluster) = (Arc::clone(engine), context.node.identity().cluster);
    let probe = move || probed.probe(cluster, false);
    let found = tokio::task::spawn_blocking(probe).await;
    if !matches!(found, Ok(Probe::There)) || engine.failure().is_some() {
        return;
    }
    for gone in gone {
        enter(engine, gone, Epoch::default()).await;
    }
}

async fn enter(engine: &Arc<Engine>, gone: Gone, epoch: Epoch) {
    if let Err(error) = engine.lose(gone, epoch).await {
        tracing::warn!(drive = %engine.id(), key = ?gone.key, %error, "failed to record lost log");
    }
}

/// Whether a shard has no log, or one that is empty.
fn holds_nothing(engine: &Engine, key: ShardKey) -> bool {
    let shard = engine.shard_stats(key);
    shard.is_none_or(|shard| shard.is_empty())
}

/// Finds the shards that hold nothing of drives that were opened, in the list of all volumes.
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
        let page = match context.metadata.all_volumes(after, PAGE).await {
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

/// The shards without a log of a drive, among those of some volumes. Noted before the drive is
/// served: an append that came first would make a new log in the place of one that is gone.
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

/// Asks the other members about shards without a log, and about those whose log was made before
/// that was known, until it is known of each whether an earlier one is gone.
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
        // Never trusted because it is not known: the root state may be behind (PROTOCOLS 9).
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
            // What comes here by a move is compared before it is a member.
            false => Verdict::Fine,
        };
        match verdict {
            Verdict::Lost => enter(engine, Gone::unknown(key), volume.epoch).await,
            Verdict::Fine => {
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
