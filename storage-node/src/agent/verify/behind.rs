//! Detects shard logs that have gone back in time, as on a drive from a snapshot (PROTOCOLS 22).
//!
//! Such a log is consistent in itself, so only the other members of its volume can show what it
//! lacks. Comparing every shard at every start would be a full scan. But a log can only have missed
//! appends if its volume has been open since, and that leaves a trace: the volume is still not
//! sealed, or its epoch is above the log's fence. Those shards are compared when their drive is
//! attached, and every other one after its scrub.
//!
//! The next fence removes that trace, so the shards are noted on the drive before it is served.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::encoding;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::root::{LedgerRange, LedgerRow, RootCommand};
use enfilade_meta::bugs::Bug;
use enfilade_placement::{DriveId, Volume, VolumeId, VolumeState};
use parking_lot::Mutex;

use super::missing_logs::hear::{PeerComparison, ScanProgress, Verdict};
use crate::agent::Context;
use crate::engine::{Engine, ShardKey};
use crate::server::doubts::Doubt;

/// The file on a drive that lists the shards which were not compared since its attachment.
const FILE: &str = "uncompared";

/// The shards of each drive that await a comparison.
#[derive(Default)]
pub(in crate::agent) struct Uncompared(Mutex<BTreeMap<DriveId, BTreeSet<ShardKey>>>);

impl Uncompared {
    pub(in crate::agent) fn add(&self, drive: DriveId, shards: impl IntoIterator<Item = ShardKey>) {
        self.0.lock().entry(drive).or_default().extend(shards);
    }

    pub(in crate::agent) fn of(&self, drive: DriveId) -> Option<BTreeSet<ShardKey>> {
        let drives = self.0.lock();
        drives
            .get(&drive)
            .filter(|shards| !shards.is_empty())
            .cloned()
    }

    /// Returns whether the shard was the drive's last.
    fn remove(&self, drive: DriveId, key: ShardKey) -> bool {
        let mut drives = self.0.lock();
        let shards = drives.entry(drive).or_default();
        shards.remove(&key);
        shards.is_empty()
    }
}

/// A comparison that is under way.
#[derive(Default)]
struct Comparison {
    progress: ScanProgress,
    /// The time before which it does not continue.
    due: Duration,
    /// Whether a whole scan has just found no referenced fragment missing.
    has_passed: bool,
}

/// Notes the shards that may be behind. Must run before the drive is served.
///
/// # Errors
/// If the root group does not respond.
pub(in crate::agent) async fn note(
    context: &Context,
    engine: &Arc<Engine>,
) -> Result<(), MetadataError> {
    let shards = engine.shards();
    if shards.is_empty() || Bug::UnnoticedRollback.is_on() {
        return Ok(());
    }
    let ids = shards.iter().map(|shard| shard.key.volume).collect();
    let silent = || MetadataError::Unavailable("the drive's volumes cannot be read".to_owned());
    let volumes = context.volumes(&ids).await.ok_or_else(silent)?;
    let earlier = load(engine).await;
    let mut noted = BTreeSet::new();
    for shard in shards {
        let has_been_open = volumes.get(&shard.key.volume).is_some_and(|volume| {
            volume.state != VolumeState::Sealed || shard.fence < volume.epoch
        });
        if has_been_open
            || earlier
                .as_ref()
                .is_none_or(|keys| keys.contains(&shard.key))
        {
            noted.insert(shard.key);
        }
    }
    if earlier.as_ref() != Some(&noted) {
        store(engine, &noted).await;
    }
    for key in &noted {
        let node = &context.node;
        node.doubt(engine.id(), *key, Doubt::Uncompared, true);
    }
    context.uncompared.add(engine.id(), noted);
    Ok(())
}

/// The shards in the drive's file; `None` if it is unreadable.
async fn load(engine: &Arc<Engine>) -> Option<BTreeSet<ShardKey>> {
    let Some(bytes) = engine.read_note(FILE).await.ok()? else {
        return Some(BTreeSet::new());
    };
    let listed: Vec<(VolumeId, u8)> = encoding::decode(&bytes).ok()?;
    let key = |(volume, member)| ShardKey { volume, member };
    Some(listed.into_iter().map(key).collect())
}

/// Replaces the drive's file. Without it, a second restart leaves the shards to their scrub.
async fn store(engine: &Arc<Engine>, shards: &BTreeSet<ShardKey>) {
    let listed = Vec::from_iter(shards.iter().map(|key| (key.volume, key.member)));
    let bytes = (!listed.is_empty()).then(|| encoding::encode(&listed));
    if let Err(error) = engine.write_note(FILE, bytes).await {
        tracing::warn!(drive = %engine.id(), %error, "failed to note the shards to compare");
    }
}

/// Compares the noted shards with their volumes' other members until the agent stops.
pub(in crate::agent) async fn compare(context: Arc<Context>) {
    let mut running = BTreeMap::new();
    let interval = context.node.host().settings.repair_interval;
    while context.pause(interval).await {
        // Recovery must first establish which drive holds which shard.
        if context.is_recovering() {
            continue;
        }
        let drives = context.drives();
        running.retain(|drive, _| drives.contains(drive));
        for drive in drives {
            let (Some(engine), Some(shards)) =
                (context.engine(drive), context.uncompared.of(drive))
            else {
                continue;
            };
            let running = running.entry(drive).or_default();
            let round = compare_drive(&context, &engine, shards, running);
            let round = async {
                context.while_served(&engine, round).await;
            };
            context.unless_stopped(round).await;
        }
    }
}

async fn compare_drive(
    context: &Context,
    engine: &Arc<Engine>,
    mut shards: BTreeSet<ShardKey>,
    running: &mut BTreeMap<ShardKey, Comparison>,
) {
    let now = context.now();
    shards.retain(|key| running.get(key).is_none_or(|one| one.due <= now));
    let ids = shards.iter().map(|key| key.volume).collect();
    let Some(volumes) = context.volumes(&ids).await else {
        return;
    };
    for key in shards {
        let is_member = |volume: &&Volume| {
            let member = volume.members.get(usize::from(key.member));
            volume.state != VolumeState::Retired && member == Some(&Some(engine.id()))
        };
        let before = running.remove(&key).unwrap_or_default();
        let next = match volumes.get(&key.volume).filter(is_member) {
            Some(volume) => resume(context, engine, key, volume, before.progress).await,
            None => None,
        };
        if next.as_ref().is_none_or(|next| next.has_passed) {
            let node = &context.node;
            node.doubt(engine.id(), key, Doubt::Uncompared, false);
        }
        match next {
            Some(next) => _ = running.insert(key, next),
            None if context.uncompared.remove(engine.id(), key) => {
                store(engine, &BTreeSet::new()).await;
            }
            None => {}
        }
    }
}

/// Continues the comparison of a shard. Returns `None` once it has ended.
async fn resume(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
    volume: &Volume,
    before: ScanProgress,
) -> Option<Comparison> {
    let settings = &context.node.host().settings;
    let comparison = PeerComparison::new(context, engine, key, volume);
    let verdict = comparison.hear(before.clone()).await;
    let has_passed = match &verdict {
        Verdict::Fine(scan) | Verdict::Open(scan) => scan.is_narrowed(),
        Verdict::Lost => false,
    };
    let (progress, pause) = match verdict {
        // A silent member may be the only one that is not behind.
        Verdict::Fine(scan) if scan.was_partial() => {
            (ScanProgress::default(), settings.orphan_interval)
        }
        Verdict::Fine(_) => return None,
        Verdict::Lost if report(context, engine, key).await => return None,
        Verdict::Lost => (before, settings.presence_interval),
        Verdict::Open(progress) if progress.is_beyond(&before) => (progress, Duration::ZERO),
        Verdict::Open(progress) => (progress, settings.presence_interval),
    };
    Some(Comparison {
        progress,
        due: context.now() + pause,
        has_passed,
    })
}

/// Lists a shard as a whole, so that repair finds what it lacks. Returns whether root has agreed.
async fn report(context: &Context, engine: &Engine, key: ShardKey) -> bool {
    tracing::warn!(drive = %engine.id(), ?key, "shard lacks fragments that other members know");
    let row = LedgerRow {
        volume: key.volume,
        member: key.member,
        what: LedgerRange::Whole,
    };
    let command = RootCommand::ReportFaults(vec![row]);
    let outcome = context.metadata.root(context.request(), command).await;
    matches!(outcome, Ok(Ok(_)))
}
