//! The periodic reference check of every shard (PROTOCOLS 20). It deletes dead blobs whose garbage
//! entry was lost for any reason.

use std::sync::{Arc, Weak};

use crate::agent::{Context, moves};
use crate::engine::{Engine, ShardKey};

/// Checks a drive's shards one at a time, spread evenly over the period. Starts at a random shard,
/// so that a node that restarts often still covers them all.
pub(crate) async fn check(context: Arc<Context>, engine: Weak<Engine>) {
    let env = &context.node.host().env;
    let period = context.node.host().settings.reference_period;
    let mut after: Option<ShardKey> = None;
    loop {
        let Some(keys) = engine.upgrade().map(|engine| keys(&engine)) else {
            return;
        };
        let share = u32::try_from(keys.len()).unwrap_or(u32::MAX).max(1);
        if !context.pause(period / share).await {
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
        let check = async {
            let work = moves::refer(&context, &engine, key);
            if let Some(Err(error)) = context.while_served(&engine, work).await {
                tracing::debug!(drive = %engine.id(), ?key, %error, "reference check failed");
            }
        };
        context.unless_stopped(check).await;
    }
}

/// The shards of a drive, sorted.
fn keys(engine: &Engine) -> Vec<ShardKey> {
    let mut keys: Vec<ShardKey> = engine.shards().iter().map(|shard| shard.key).collect();
    keys.sort_unstable();
    keys
}
