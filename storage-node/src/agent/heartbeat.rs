//! Heartbeats, which report liveness, drive states and the sizes of shards; and drive metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use enfilade_meta::api::heartbeat::{DriveHeartbeat, Heartbeat, ShardHeartbeat, TEXT_MAX};
use enfilade_placement::{DriveId, DriveState, Volume, VolumeState};

use super::Context;
use super::sizes::SizeReporter;
use crate::metrics::gauge;

/// How long a stopping node waits for its volumes to leave service. The root leader checks them
/// every second.
const LEAVE_MAX: Duration = Duration::from_secs(3);

/// Sends heartbeats until the agent stops. An isolated node sends one with the reason, then none
/// until it is reachable again.
pub(super) async fn beat(context: Arc<Context>) {
    let interval = context.node.host().settings.heartbeat;
    // A restart of this worker must not put an isolated node back in service.
    let mut was_isolated = context.isolation().is_some();
    let mut sizes = SizeReporter::default();
    for round in 0_u64.. {
        measure(&context);
        if round.is_multiple_of(context.stretch().into()) {
            measure_shards(&context);
        }
        let began = context.now();
        let isolated = context.isolation().is_some();
        if !(isolated && was_isolated) {
            let mut beat = compose(&context);
            beat.shards.extend(sizes.next(&context));
            let sent = send(&context, beat, interval * 3);
            context.unless_stopped(sent).await;
        }
        was_isolated = isolated;
        // A new root leader opens no volume before it has all heartbeats, so one that has timed out
        // during the election is followed by the next at once.
        let spent = context.now().saturating_sub(began);
        if !context.pause(interval.saturating_sub(spent)).await {
            // Remove the drive metrics: the process may outlive this node.
            context
                .conditions()
                .into_keys()
                .for_each(|drive| context.hide(drive));
            return;
        }
    }
}

async fn send(context: &Context, beat: Heartbeat, timeout: Duration) {
    let asked = context.now();
    match tokio::time::timeout(timeout, context.metadata.heartbeat(beat)).await {
        Ok(Ok(reply)) => context.set_spare(asked, reply.spare),
        Ok(Err(error)) => tracing::debug!(%error, "failed to send heartbeat"),
        Err(_) => tracing::debug!("heartbeat timed out"),
    }
}

/// Asks the root leader to take this node's volumes out of service, so that no write fails on it
/// (PROTOCOLS 14). Returns after a timeout even if that has not happened.
pub(super) async fn leave(context: &Context) {
    context.leaves.store(true, Relaxed);
    if context.isolation().is_some() {
        // A heartbeat would put it back in service.
        return;
    }
    let mut views = context.view.subscribe();
    let taken_out = async {
        if let Err(error) = context.metadata.heartbeat(compose(context)).await {
            tracing::debug!(%error, "failed to announce shutdown");
        }
        let mine = || {
            let open = |(_, volume, _): &(_, Volume, _)| volume.state == VolumeState::Open;
            context.shards_in_view().iter().any(open)
        };
        while mine() && views.changed().await.is_ok() {}
    };
    tokio::select! {
        () = taken_out => {}
        () = context.node.host().env.clock.sleep(LEAVE_MAX) => {
            tracing::info!("timed out waiting for this node's volumes to leave service");
        }
    }
}

fn compose(context: &Context) -> Heartbeat {
    let identity = context.node.identity();
    let (twins, scrubs) = (context.twins(), context.scrubs());
    let (engines, isolation) = (context.engines(), context.isolation());
    let logs = |drive: DriveId| {
        engines
            .get(&drive)
            .map_or(0, |engine| engine.known_fill().logs)
    };
    let drive = |(drive, condition): (DriveId, super::Condition)| DriveHeartbeat {
        drive,
        state: condition.state,
        capacity: condition.capacity,
        used: condition.used,
        logs: logs(drive),
        twin: match twins.get(&drive) {
            Some(twin) => short(twin),
            None if condition.twice => short(condition.reason.as_deref().unwrap_or_default()),
            None => String::new(),
        },
        reason: short(
            &condition
                .reason
                .or_else(|| isolation.clone())
                .unwrap_or_default(),
        ),
        scrub: scrubs.get(&drive).copied(),
    };
    let shards = context.shards_in_view();
    let shards = shards.iter().filter_map(|(key, _, drive)| {
        let stats = engines.get(drive)?.shard_stats(*key)?;
        Some(ShardHeartbeat {
            volume: key.volume,
            member: key.member,
            epoch: stats.epoch,
            bytes: stats.log_bytes,
        })
    });
    Heartbeat {
        cluster: identity.cluster,
        incarnation: identity.incarnation,
        enclosure: identity.enclosure,
        drives: context.conditions().into_iter().map(drive).collect(),
        shards: shards.collect(),
        leaves: context.leaves.load(Relaxed) || isolation.is_some(),
    }
}

/// Truncates a text to the heartbeat's length limit.
fn short(text: &str) -> String {
    let end = text.floor_char_boundary(TEXT_MAX);
    text[..end].to_owned()
}

/// The drive states that a node can detect itself.
const STATES: [DriveState; 6] = [
    DriveState::Healthy,
    DriveState::Slow,
    DriveState::Full,
    DriveState::Failing,
    DriveState::Gone,
    DriveState::Foreign,
];

/// The metric label of a state.
const fn word(state: DriveState) -> &'static str {
    match state {
        DriveState::Healthy => "healthy",
        DriveState::Slow => "slow",
        DriveState::Full => "full",
        DriveState::Failing => "failing",
        DriveState::Gone => "gone",
        DriveState::Returned => "returned",
        DriveState::Foreign => "foreign",
        DriveState::Replaced => "replaced",
    }
}

impl Context {
    /// Updates a drive's latency gauge.
    pub(super) fn show_latency(&self, drive: DriveId, latency: Option<Duration>) {
        if let Some(latency) = latency {
            let gauge = &self.node.host().metrics.latency;
            gauge
                .with_label_values(&[&drive.to_string()])
                .set(latency.as_secs_f64());
        }
    }

    /// Removes the metrics of a drive that this node no longer owns.
    pub(super) fn hide(&self, drive: DriveId) {
        let (metrics, drive) = (&self.node.host().metrics, drive.to_string());
        for state in STATES {
            let _ = metrics.state.remove_label_values(&[&drive, word(state)]);
        }
        let upkeep = &metrics.upkeep;
        let scrubs = [&upkeep.scrub_age, &upkeep.scrub_done];
        let counts = [
            &metrics.capacity,
            &metrics.used,
            &metrics.dead,
            &metrics.damaged,
        ];
        for gauge in counts.into_iter().chain(scrubs) {
            let _ = gauge.remove_label_values(&[&drive]);
        }
        for gauge in [&metrics.latency, &metrics.pace, &upkeep.scrub_progress] {
            let _ = gauge.remove_label_values(&[&drive]);
        }
    }
}

/// Updates the drive metrics.
fn measure(context: &Context) {
    let metrics = &context.node.host().metrics;
    let view = context.view();
    for (drive, condition) in context.conditions() {
        // A drive removed from the cluster is not missing, here or in the enclosure it moved to.
        if condition.state == DriveState::Gone && !view.topology.drives.contains_key(&drive) {
            context.hide(drive);
            continue;
        }
        let drive = drive.to_string();
        let label = &[drive.as_str()];
        for state in STATES {
            let labels = &[drive.as_str(), word(state)];
            let is = i64::from(state == condition.state);
            metrics.state.with_label_values(labels).set(is);
        }
        metrics
            .capacity
            .with_label_values(label)
            .set(gauge(condition.capacity));
        metrics
            .used
            .with_label_values(label)
            .set(gauge(condition.used));
    }
}

/// Updates the gauges of the engines, which takes a pass over all shards.
fn measure_shards(context: &Context) {
    let metrics = &context.node.host().metrics;
    for engine in context.node.engines() {
        let drive = engine.id().to_string();
        let label = &[drive.as_str()];
        let shards = engine.shards();
        let dead: u64 = shards.iter().map(|shard| shard.dead).sum();
        metrics
            .pace
            .with_label_values(label)
            .set(engine.pace() as f64);
        let damaged: u64 = shards.iter().map(|shard| u64::from(shard.damaged)).sum();
        metrics.dead.with_label_values(label).set(gauge(dead));
        metrics.damaged.with_label_values(label).set(gauge(damaged));
    }
}
