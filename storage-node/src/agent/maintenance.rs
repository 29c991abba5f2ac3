//! Background maintenance: compaction, on a limited number of drives at once, and scrub, on each
//! drive independently.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use enfilade_meta::api::heartbeat::ScrubSummary;
use enfilade_meta::bugs::Bug;

use super::Context;
use crate::engine::{CompactError, Engine, ShardKey, ShardStats, Throttle};
use crate::metrics::gauge;
use crate::settings::Settings;

/// How long to skip a shard after its compaction fails or frees nothing.
const LEAVE: Duration = Duration::from_secs(600);

/// A log is idle once this many looks have found it unchanged: a minute by default. A shorter pause
/// is common between bursts of writes or deletes, and must not cost a copy of the log each time.
const IDLE_LOOKS: u32 = 6;

/// How often a drive checks for shards that are due for scrub.
const SCRUB_PAUSE: Duration = Duration::from_secs(10);
/// A shard is due after half the scrub period. The rate is set to cover all shards in a quarter of
/// it.
const DUE: u32 = 2;
const WITHIN: u32 = 4;

/// A drive's logs at the last look, and the number of looks in a row that found each so.
#[derive(Default)]
struct Activity(BTreeMap<ShardKey, (ShardStats, u32)>);

impl Activity {
    fn looks(&self, shard: &ShardStats) -> u32 {
        let same = self.0.get(&shard.key).filter(|(then, _)| then == shard);
        same.map_or(0, |(_, looks)| *looks)
    }

    fn is_idle(&self, shard: &ShardStats) -> bool {
        self.looks(shard) >= IDLE_LOOKS
    }

    fn look(&mut self, shards: Vec<ShardStats>) {
        let seen = |shard: ShardStats| (shard.key, (shard, self.looks(&shard).saturating_add(1)));
        self.0 = shards.into_iter().map(seen).collect();
    }
}

/// Compacts a drive's logs where worthwhile, until it leaves service.
pub(super) async fn compact(context: Arc<Context>, engine: Weak<Engine>) {
    let mut leave: BTreeMap<ShardKey, Duration> = BTreeMap::new();
    let mut activity = Activity::default();
    let settings = Arc::clone(&context.node.host().settings);
    let throttle = Throttle {
        busy: Some(settings.compact_rate_busy.get()),
        idle: Some(settings.compact_rate.get()),
        gives_way: false,
    };
    while context.pause_pass(settings.compact_interval).await {
        // The backup that the cluster was restored from may still reference dead data.
        if context.is_recovering() {
            continue;
        }
        // Wait without holding the engine, so that a failed drive can be released.
        let _turn = tokio::select! {
            () = context.stop.cancelled() => return,
            turn = context.compactions.acquire() => turn,
        };
        let Some(engine) = engine.upgrade().filter(|e| e.failure().is_none()) else {
            return;
        };
        let work = async {
            // Reclaim the space of deletes that no later write has triggered reclamation for.
            if let Err(error) = engine.reclaim_all().await {
                tracing::debug!(drive = %engine.id(), %error, "failed to reclaim free space");
            }
            // Moves that find no target may be waiting for this space.
            let is_needed = context.view().moves.plan.unplaced > 0;
            let is_idle = |shard: &ShardStats| is_needed || activity.is_idle(shard);
            compact_what_pays(&context, &engine, &mut leave, is_idle, &throttle).await;
            activity.look(engine.shards());
        };
        context
            .unless_stopped(async {
                context.while_served(&engine, work).await;
            })
            .await;
    }
}

async fn compact_what_pays(
    context: &Context,
    engine: &Arc<Engine>,
    leave: &mut BTreeMap<ShardKey, Duration>,
    is_idle: impl Fn(&ShardStats) -> bool,
    throttle: &Throttle,
) {
    loop {
        let now = context.node.host().env.clock.now();
        leave.retain(|_, until| *until > now);
        let Ok(Some(key)) = engine
            .wasteful(|key| leave.contains_key(&key), &is_idle)
            .await
        else {
            return;
        };
        match engine.compact_at(key, throttle).await {
            Ok(done) => {
                tracing::debug!(drive = %engine.id(), ?key, ?done, "compacted shard log");
                // The estimate was wrong: records of corruption count as waste, but are copied.
                if done.after >= done.before {
                    leave.insert(key, now + LEAVE);
                }
            }
            Err(CompactError::Engine(error)) if engine.failure().is_some() => {
                tracing::warn!(drive = %engine.id(), %error, "drive failed during compaction");
                return;
            }
            Err(error) => {
                tracing::info!(drive = %engine.id(), ?key, %error, "failed to compact shard log");
                leave.insert(key, now + LEAVE);
            }
        }
    }
}

/// Scrubs a drive until it leaves service.
pub(super) async fn scrub(context: Arc<Context>, engine: Weak<Engine>) {
    let settings = Arc::clone(&context.node.host().settings);
    loop {
        {
            let Some(engine) = engine.upgrade().filter(|e| e.failure().is_none()) else {
                return;
            };
            let work = scrub_due(&context, &engine, &settings);
            context
                .unless_stopped(async {
                    context.while_served(&engine, work).await;
                })
                .await;
        }
        if !context.pause_pass(SCRUB_PAUSE).await {
            return;
        }
    }
}

/// Collects each drive's scrub progress for heartbeats and metrics.
pub(super) async fn watch_scrub(context: Arc<Context>) {
    let settings = Arc::clone(&context.node.host().settings);
    let (period, within) = (settings.scrub_period, settings.scrub_period / DUE);
    let metrics = &context.node.host().metrics.upkeep;
    metrics.scrub_period.set(gauge(period.as_secs()));
    while context.pause_pass(settings.probe_interval).await {
        let mut scrubs = BTreeMap::new();
        for id in context.drives() {
            let Some(engine) = context.engine(id) else {
                continue;
            };
            let look = engine.blocking(move |engine| engine.scrub_coverage(within));
            let Ok(state) = look.await else {
                continue;
            };
            let scrub = ScrubSummary {
                period_s: period.as_secs(),
                complete_s: state.complete.map(|age| age.as_secs()),
                oldest_s: state.oldest.as_secs(),
                percent: state.percent,
                samples: context.sampled.of(id),
            };
            let drive = id.to_string();
            let label = &[drive.as_str()];
            let oldest = metrics.scrub_age.with_label_values(label);
            oldest.set(gauge(scrub.oldest_s));
            let complete = metrics.scrub_done.with_label_values(label);
            complete.set(scrub.complete_s.map_or(-1, gauge));
            let progress = metrics.scrub_progress.with_label_values(label);
            progress.set(f64::from(scrub.percent) / 100.0);
            scrubs.insert(id, scrub);
        }
        context.set_scrubs(scrubs);
    }
}

/// Scrubs the shards that are due, one at a time, and has each compared with the other members.
async fn scrub_due(context: &Context, engine: &Arc<Engine>, settings: &Settings) {
    loop {
        let Ok(state) = engine.blocking(Engine::scrub_state).await else {
            return;
        };
        let drive = engine.id().to_string();
        let due = Duration::from_millis(state.oldest_ms) >= settings.scrub_period / DUE;
        let Some(key) = state.oldest.filter(|_| due) else {
            return;
        };
        let live: u64 = engine.shards().iter().map(|shard| shard.live).sum();
        let seconds = (settings.scrub_period / WITHIN).as_secs().max(1);
        let (least, most) = (settings.scrub_rate_min.get(), settings.scrub_rate_max.get());
        let throttle = Throttle {
            busy: Some(least),
            idle: Some((live / seconds).clamp(least, most)),
            gives_way: true,
        };
        match engine.scrub_at(key, &throttle).await {
            Ok(found) => {
                tracing::debug!(%drive, ?key, ?found, "scrubbed a shard");
                if !Bug::UnnoticedRollback.is_on() {
                    context.uncompared.add(engine.id(), [key]);
                }
            }
            Err(error) => {
                // An error is not corruption: retry later. A failing drive is handled as a whole.
                tracing::warn!(%drive, ?key, %error, "failed to scrub shard; retrying");
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use enfilade_placement::{Epoch, VolumeId};

    use super::*;

    #[test]
    fn a_pause_between_bursts_does_not_make_a_log_idle() {
        let mut shard = ShardStats {
            key: ShardKey {
                volume: VolumeId::new(1),
                member: 0,
            },
            epoch: Epoch::FIRST,
            fence: Epoch::FIRST,
            log_bytes: 1 << 30,
            live: 1 << 30,
            dead: 0,
            punched: 0,
            waste: 0,
            damaged: 0,
            doubtful: false,
        };
        let mut activity = Activity::default();
        for _burst in 0..3 {
            shard.waste += 1 << 20;
            for _ in 0..IDLE_LOOKS {
                assert!(!activity.is_idle(&shard));
                activity.look(vec![shard]);
            }
            assert!(activity.is_idle(&shard));
        }
    }
}
