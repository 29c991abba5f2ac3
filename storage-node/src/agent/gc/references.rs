//! Schedules the reference checks of a drive's shards (PROTOCOLS 20). They delete dead blobs whose
//! garbage entry was lost for any reason.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::agent::verify::faults;
use crate::agent::{Context, moves};
use crate::engine::{Engine, ShardKey};

/// Checks a drive's shards one at a time, spread evenly over the period. Starts at a random shard,
/// so that a node that restarts often still covers them all.
pub(crate) async fn check(context: Arc<Context>, engine: Weak<Engine>) {
    let env = &context.node.host().env;
    let period = context.node.host().settings.reference_period;
    let mut after: Option<ShardKey> = None;
    let mut due = context.now();
    loop {
        let Some(keys) = engine.upgrade().map(|engine| keys(&engine)) else {
            return;
        };
        let share = u32::try_from(keys.len()).unwrap_or(u32::MAX).max(1);
        due = next_due(due, context.now(), period, share);
        if !context.pause(due.saturating_sub(context.now())).await {
            return;
        }
        let Some(engine) = engine.upgrade().filter(|e| e.failure().is_none()) else {
            return;
        };
        let keys = self::keys(&engine);
        let Some(first) = keys.first().copied() else {
            continue;
        };
        let key = match after {
            Some(last) => keys
                .iter()
                .copied()
                .find(|key| *key > last)
                .unwrap_or(first),
            None => keys[usize::try_from(env.random.next_u64()).unwrap_or(0) % keys.len()],
        };
        after = Some(key);
        check_shard(&context, &engine, key).await;
    }
}

/// Checks a shard out of turn if it has a dead blob with corrupt fragments. A blob that reappears
/// after an index rebuild has holes, and would block the compaction of a full drive (PROTOCOLS 15).
pub(crate) async fn check_corrupt(context: Arc<Context>, engine: Weak<Engine>) {
    let interval = context.node.host().settings.orphan_interval;
    while context.pause(interval).await {
        let Some(engine) = engine.upgrade().filter(|e| e.failure().is_none()) else {
            return;
        };
        if context.keeps_unnamed() {
            continue;
        }
        for key in faults::shards_with_dead(&context, &engine).await {
            check_shard(&context, &engine, key).await;
        }
    }
}

async fn check_shard(context: &Context, engine: &Arc<Engine>, key: ShardKey) {
    let check = async {
        let work = moves::refer(context, engine, key);
        if let Some(Err(error)) = context.while_served(engine, work).await {
            tracing::debug!(drive = %engine.id(), ?key, %error, "reference check failed");
        }
    };
    context.unless_stopped(check).await;
}

/// When the next of `count` shards is due. Time lost to slow checks or to a suspended host is made
/// up, for at most one period.
fn next_due(last: Duration, now: Duration, period: Duration, count: u32) -> Duration {
    last.max(now.saturating_sub(period)) + period / count
}

/// The shards of a drive, sorted.
fn keys(engine: &Engine) -> Vec<ShardKey> {
    let mut keys: Vec<ShardKey> = engine.shards().iter().map(|shard| shard.key).collect();
    keys.sort_unstable();
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_made_up_but_no_shard_is_checked_twice_for_it() {
        let period = Duration::from_secs(100);
        for (late, checks) in [(5, 0), (35, 3), (100, 10), (5000, 10)] {
            let now = Duration::from_secs(late);
            let next = |last: &Duration| Some(next_due(*last, now, period, 10));
            let times = std::iter::successors(next(&Duration::ZERO), next);
            assert_eq!(times.take_while(|due| *due <= now).count(), checks);
        }
    }
}
