//! Executes move intents: builds a shard on a local drive, then asks the root group to flip the
//! member to it (PROTOCOLS 21).
//!
//! A readable shard is copied from its current drive. Fragments missing there, and lost shards, are
//! rebuilt from the other members. Every fragment is synced and read back before the flip. A move
//! can be interrupted and restarted at any point; intact fragments are not written again.

mod check;
mod claims;
mod copy;
mod superseded;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use enfilade_meta::api::document::DocumentQuery;
use enfilade_meta::api::moves::{Flip, Intent, Reason, Stage, may_move};
use enfilade_meta::api::qos::BuiltIn;
use enfilade_meta::api::root::{LedgerRange, RootCommand, RootRefusal, RootReply};
use enfilade_meta::bugs::Bug;
use enfilade_net::Backoff;
use enfilade_placement::{DriveId, IntentId, Volume, VolumeState};
use tokio::task::{AbortHandle, JoinSet};

pub(super) use self::claims::{Claims, drop_left, drop_retired};
use super::Context;
use super::repair::{LedgerCache, RepairError, ShardRepair, catch_panic};
use crate::api::Cause;
use crate::engine::{Engine, ShardKey, TrafficClass};
use crate::rebuild::{Companion, Original, Rebuild, Sources, Target, sharing, window};
use crate::settings::Settings;

/// Initial and maximum retry delay of a failed intent. The delay doubles with each failure.
const AGAIN: Duration = Duration::from_secs(1);
const AGAIN_MAX: Duration = Duration::from_secs(60);

/// An intent is cancelled after this many failed attempts, to free its slot. The planner creates it
/// again.
const TRIES: u32 = 6;

/// While a node runs fewer moves than this, a drive may have more than one.
const FEW_MOVES: usize = 4;

/// The next retry time and the failure count of each deferred intent.
type RetrySchedule = BTreeMap<IntentId, (Duration, u32)>;

/// The task that executes an intent.
struct MoveTask {
    task: AbortHandle,
    reason: Reason,
    drive: DriveId,
    /// Whether the shard is still being built. After the flip, the task may wait ten minutes for
    /// reads of dead blobs to finish.
    makes: Arc<AtomicBool>,
}

/// Applies the QoS share of repair, unless it was `read` recently. A failure keeps the last share.
async fn follow_share(context: &Context, read: &mut Option<Duration>) {
    const INTERVAL: Duration = Duration::from_secs(5);
    const TIMEOUT: Duration = Duration::from_secs(1);
    let host = context.node.host();
    let now = host.env.clock.now();
    if read.is_some_and(|at| now < at + INTERVAL) {
        return;
    }
    *read = Some(now);
    let query = DocumentQuery::Get(BuiltIn::Repair.key());
    tokio::select! {
        Ok(page) = context.metadata.documents(query) => {
            let document = page.entries.first().and_then(|(_, document)| document.as_ref());
            host.share.set_share(BuiltIn::Repair.share(document));
        }
        () = host.env.clock.sleep(TIMEOUT) => {}
    }
}

/// Executes the intents that target this node's drives until the agent stops.
pub(super) async fn carry_out(context: Arc<Context>) {
    let rebuild = Arc::new(Rebuild::new(context.node.host().clone()));
    let mut views = context.view.subscribe();
    let mut running: BTreeMap<IntentId, MoveTask> = BTreeMap::new();
    let mut work: JoinSet<(IntentId, Result<(), RepairError>)> = JoinSet::new();
    let (mut later, mut share_read) = (RetrySchedule::new(), None);
    loop {
        let settings = &context.node.host().settings;
        tokio::select! {
            () = context.stop.cancelled() => break,
            changed = views.changed() => if changed.is_err() { break },
            Some(done) = work.join_next(), if !work.is_empty() => {
                if let Ok((id, outcome)) = done {
                    note(&context, &mut later, id, outcome);
                }
            }
            () = context.node.host().env.clock.sleep(settings.repair_interval) => {}
        }
        context.node.host().pace.set(&context.view().tuning);
        let intents = ours(&context);
        if !intents.is_empty() {
            follow_share(&context, &mut share_read).await;
        }
        while let Some(done) = work.try_join_next() {
            if let Ok((id, outcome)) = done {
                note(&context, &mut later, id, outcome);
            }
        }
        let wanted = |id: &IntentId| intents.iter().any(|(intent, _)| intent.id == *id);
        later.retain(|id, _| wanted(id));
        running.retain(|id, one| {
            if !wanted(id) {
                one.task.abort();
            }
            wanted(id) && !one.task.is_finished()
        });
        let now = context.node.host().env.clock.now();
        for (intent, engine) in intents {
            let (id, tried) = (intent.id, later.get(&intent.id).copied());
            let waits = tried.is_some_and(|(until, _)| until > now);
            if waits || running.contains_key(&id) || !has_room(&running, &intent, settings) {
                continue;
            }
            let tries = tried.map_or(0, |(_, tries)| tries);
            let (reason, stage, drive) = (intent.reason, intent.stage, intent.to);
            let (context, rebuild) = (Arc::clone(&context), Arc::clone(&rebuild));
            let makes = Arc::new(AtomicBool::new(stage == Stage::Make));
            let flag = Arc::clone(&makes);
            let task = async move {
                let attempt = act(&context, &rebuild, &intent, engine, &flag);
                let outcome = catch_panic(attempt).await;
                if outcome.is_err() && tries + 1 >= TRIES && flag.load(Relaxed) {
                    let _ = tell(&context, RootCommand::CancelMoves(vec![id])).await;
                }
                (id, outcome)
            };
            let task = work.spawn(task);
            let one = MoveTask {
                task,
                reason,
                drive,
                makes,
            };
            running.insert(id, one);
        }
        share_drives(&context, &running);
    }
    work.shutdown().await;
}

/// Lets the moves other than repairs keep as much in flight as their drives can take.
fn share_drives(context: &Context, running: &BTreeMap<IntentId, MoveTask>) {
    let moves = running.values().filter(|one| one.reason != Reason::Repair);
    let drives: BTreeSet<DriveId> = moves.map(|one| one.drive).collect();
    if !drives.is_empty() {
        context.node.host().share.set_drives(drives.len());
    }
}

/// Whether another intent may start. Repairs and other moves have separate limits, and intents in
/// the check stage count against neither.
fn has_room(running: &BTreeMap<IntentId, MoveTask>, intent: &Intent, settings: &Settings) -> bool {
    let repairs = |reason: Reason| reason == Reason::Repair;
    let same =
        |one: &&MoveTask| one.makes.load(Relaxed) && repairs(one.reason) == repairs(intent.reason);
    let count = running.values().filter(same).count();
    let is_idle = running
        .values()
        .filter(same)
        .all(|one| one.drive != intent.to);
    intent.stage == Stage::Check
        || (count < settings.moves_at_once as usize && (is_idle || count < FEW_MOVES))
}

/// The intents that target local drives, most urgent first. A rebuild waits for an older one of
/// its volume, which delivers its fragments.
fn ours(context: &Context) -> Vec<(Intent, Arc<Engine>)> {
    let (view, engines) = (context.view(), context.engines());
    let goes_on = |intent: &&Intent| {
        !view.moves.paused || intent.reason == Reason::Repair || intent.stage == Stage::Check
    };
    let intents = view.moves.intents.iter().filter(goes_on);
    let mut ours: Vec<(Intent, Arc<Engine>)> = intents
        .filter_map(|intent| {
            let engine = engines.get(&intent.to)?;
            let waits = sharing(&view, intent).any(|other| other.id < intent.id);
            (!waits).then(|| (intent.clone(), Arc::clone(engine)))
        })
        .collect();
    ours.sort_by_key(|(intent, _)| (intent.reason, intent.id));
    ours
}

fn note(
    context: &Context,
    later: &mut RetrySchedule,
    id: IntentId,
    outcome: Result<(), RepairError>,
) {
    let now = context.node.host().env.clock.now();
    match outcome {
        // The view may list the intent for a while after it has ended.
        Ok(()) => {
            later.insert(id, (now + AGAIN, 0));
        }
        Err(error) => {
            tracing::warn!(intent = %id, %error, "shard move failed; retrying");
            context.node.host().metrics.repair.put_off.inc();
            let tries = later.get(&id).map_or(0, |(_, tries)| *tries);
            let pause = Backoff::new(AGAIN, AGAIN_MAX).after(tries);
            later.insert(id, (now + pause, tries + 1));
        }
    }
}

/// Executes one intent from its current stage. Clears `makes` once the shard is built.
async fn act(
    context: &Context,
    rebuild: &Rebuild,
    intent: &Intent,
    engine: Arc<Engine>,
    makes: &AtomicBool,
) -> Result<(), RepairError> {
    let key = ShardKey {
        volume: intent.volume,
        member: intent.member,
    };
    let Some(mut volume) = volume(context, key).await? else {
        return Ok(());
    };
    if intent.stage == Stage::Make {
        let claim = context.claims.claim(engine.id(), key, true);
        let _claim = claim.ok_or(RepairError::Claimed)?;
        if !may_move(&volume) || volume.members.get(usize::from(key.member)) != Some(&intent.from) {
            // The root group is ahead of the view that listed the intent.
            return Ok(());
        }
        match make(context, rebuild, intent, &engine, volume).await? {
            Some(flipped) => volume = flipped,
            None => return Ok(()),
        }
        makes.store(false, Relaxed);
    }
    check::look_through(context, &engine, key, &volume).await?;
    tell(context, RootCommand::EndMoves(vec![intent.id])).await?;
    Ok(())
}

/// Builds the shard and flips its member. Returns the updated volume, or `None` if the intent has
/// ended.
async fn make(
    context: &Context,
    rebuild: &Rebuild,
    intent: &Intent,
    engine: &Arc<Engine>,
    mut volume: Volume,
) -> Result<Option<Volume>, RepairError> {
    let member = intent.member;
    let key = ShardKey {
        volume: intent.volume,
        member,
    };
    // The fence permanently rejects late appends from older epochs (PROTOCOLS 12).
    engine.fence(key, volume.epoch).await?;
    let patient = |volume: &Volume| patient(context, intent, engine, volume);
    let (nodes, cause) = (context.nodes.as_ref(), cause(intent.reason));
    let original = Original::of(&context.view(), nodes, &volume, member, cause);
    if let Some(original) = &original {
        let patient = patient(&volume);
        patient.rebuild_listed(context, rebuild, original).await?;
        copy::copy(rebuild, &patient, original).await?;
    }
    let mut suspects = 0;
    loop {
        let named = suspects_of(context, intent);
        // Needed even if there is no source to copy from now: an earlier attempt may have copied.
        let new = named.get(suspects..).unwrap_or_default();
        patient(&volume).distrust(new).await?;
        suspects = named.len();
        let (patient, original) = (patient(&volume), original.as_ref());
        let lacks = match Bug::FlipBeforeVerification.is_on() {
            true => Vec::new(),
            false => patient.make_whole(context, rebuild, original).await?,
        };
        let bytes = engine.shard_stats(key).map_or(0, |shard| shard.live);
        let flip = Flip {
            intent: intent.id,
            volume: key.volume,
            epoch: volume.epoch,
            member,
            bytes,
            lacks,
            suspects: u32::try_from(suspects).unwrap_or(u32::MAX),
        };
        match context
            .metadata
            .root(context.request(), RootCommand::FlipMember(flip))
            .await?
        {
            Ok(RootReply::Volume(flipped)) => {
                let (drive, reason) = (engine.id(), intent.reason);
                tracing::info!(%drive, ?key, bytes, reason = reason.word(), "shard moved");
                let metrics = &context.node.host().metrics;
                metrics.repair.count_flip(reason, bytes);
                return Ok(Some(flipped));
            }
            Ok(other) => {
                tracing::error!(?other, "unexpected response to FlipMember");
                return Ok(None);
            }
            // Another member was flipped, and its old shard may have been dropped during the walk.
            // Query the current members again.
            Err(RootRefusal::StaleEpoch(now)) if now.epoch > volume.epoch => {
                engine.fence(key, now.epoch).await?;
                volume = now;
            }
            Err(RootRefusal::IntentEnded(_)) => return Ok(None),
            Err(refusal) => return Err(RepairError::Refused(refusal)),
        }
    }
}

/// Prepares the repair of an intent's shard on its target drive.
fn patient(
    context: &Context,
    intent: &Intent,
    engine: &Arc<Engine>,
    volume: &Volume,
) -> ShardRepair {
    let (volume, member) = (volume.clone(), intent.member);
    let cause = cause(intent.reason);
    let key = ShardKey {
        volume: volume.id,
        member,
    };
    ShardRepair {
        target: Target {
            engine: Arc::clone(engine),
            key,
            epoch: volume.epoch,
            pace: Some(pace(intent.reason, &context.node.host().settings)),
            cause,
            window: window(),
            companions: Companion::all(&context.view(), context.nodes.as_ref(), &volume, intent),
        },
        sources: Sources::of(
            &context.view(),
            context.nodes.as_ref(),
            &volume,
            member,
            cause,
        ),
        volume,
        listed: LedgerCache::default(),
    }
}

/// The ranges of the shard recorded in the ledger during the move, according to the local view.
fn suspects_of(context: &Context, intent: &Intent) -> Vec<LedgerRange> {
    let view = context.view();
    let now = view.moves.intents.iter().find(|one| one.id == intent.id);
    now.map_or_else(Vec::new, |now| now.suspects.clone())
}

/// Runs the reference check of a shard that is not being moved (PROTOCOLS 20).
pub(super) async fn refer(
    context: &Context,
    engine: &Arc<Engine>,
    key: ShardKey,
) -> Result<(), RepairError> {
    match volume(context, key).await? {
        Some(volume) => check::look_through(context, engine, key, &volume).await,
        None => Ok(()),
    }
}

/// Fetches a volume from the root group; `None` if it is unknown or retired.
async fn volume(context: &Context, key: ShardKey) -> Result<Option<Volume>, RepairError> {
    let volumes = context.metadata.volumes(&[key.volume]).await?;
    let volume = volumes.into_iter().find(|volume| volume.id == key.volume);
    Ok(volume.filter(|volume| volume.state != VolumeState::Retired))
}

async fn tell(context: &Context, command: RootCommand) -> Result<(), RepairError> {
    let told = context.metadata.root(context.request(), command).await?;
    told.map(|_| ()).map_err(RepairError::Refused)
}

const fn cause(reason: Reason) -> Cause {
    match reason {
        Reason::Repair => Cause::Repair,
        Reason::Drain | Reason::Spread | Reason::Rebalance => Cause::Rebalance,
    }
}

fn pace(reason: Reason, settings: &Settings) -> TrafficClass {
    match reason {
        Reason::Repair => TrafficClass::Repair(settings.rebuild_rate.get()),
        Reason::Drain | Reason::Spread | Reason::Rebalance => TrafficClass::Moves,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use enfilade_placement::VolumeId;

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_is_made_and_waits_for_reads_to_end_takes_no_place() {
        let settings = Settings {
            moves_at_once: 1,
            ..Settings::default()
        };
        let intent = Intent {
            id: IntentId::new(2),
            volume: VolumeId::new(1),
            member: 0,
            from: None,
            to: DriveId::new(1),
            reason: Reason::Repair,
            stage: Stage::Make,
            suspects: Vec::new(),
        };
        let makes = Arc::new(AtomicBool::new(true));
        let one = MoveTask {
            task: tokio::spawn(async {}).abort_handle(),
            reason: Reason::Repair,
            drive: intent.to,
            makes: Arc::clone(&makes),
        };
        let running = BTreeMap::from([(IntentId::new(1), one)]);
        assert!(!has_room(&running, &intent, &settings));
        makes.store(false, Relaxed);
        assert!(has_room(&running, &intent, &settings));
    }

    #[tokio::test(start_paused = true)]
    async fn every_drive_of_a_full_node_receives_at_once() {
        let mut running = BTreeMap::new();
        for number in 0..48 {
            let intent = Intent {
                id: IntentId::new(number),
                volume: VolumeId::new(number),
                member: 0,
                from: None,
                to: DriveId::new(u128::from(number % 24)),
                reason: Reason::Repair,
                stage: Stage::Make,
                suspects: Vec::new(),
            };
            if has_room(&running, &intent, &Settings::default()) {
                let one = MoveTask {
                    task: tokio::spawn(async {}).abort_handle(),
                    reason: intent.reason,
                    drive: intent.to,
                    makes: Arc::new(AtomicBool::new(true)),
                };
                running.insert(intent.id, one);
            }
        }
        let drives: BTreeSet<DriveId> = running.values().map(|one| one.drive).collect();
        assert_eq!((running.len(), drives.len()), (24, 24));
    }
}
