//! The per-drive worker: attaches a drive, monitors it, and reattaches it with backoff after a
//! failure.

pub(super) mod attach;
mod contest;
pub(super) mod discovery;
pub(super) mod health;
pub(super) mod rejoin;

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use enfilade_meta::api::root::RootRefusal;
use enfilade_meta::env;
use enfilade_net::Backoff;
use enfilade_placement::{DriveId, DriveState, Generation};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::attach::{AttachError, attach};
use self::contest::Contest;
use self::health::{HangTimer, Health, Sample};
use super::{Condition, Context, DriveSpec, workers};
use crate::drive::reaper;
use crate::engine::{Engine, Probe};

/// Retry delay after a failed root group request.
const METADATA_PAUSE: Duration = Duration::from_millis(500);
/// Polling interval while waiting for the last reference to an engine.
const LET_GO_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for flushing the index of a lost drive.
const CLOSE_WAIT: Duration = Duration::from_secs(5);
/// A drive that takes longer to open or to close counts as failing until it has done so, and the
/// node starts without it.
const CALL_WAIT: Duration = Duration::from_secs(15);
/// A drive that hangs for this long has failed. It is twice the kernel's timeout for NVMe commands,
/// after which a reset may still bring the drive back.
const HANG_MAX: Duration = Duration::from_secs(60);
/// The largest backoff factor for a drive that keeps failing.
const BACKOFF_MAX: u32 = 64;
/// Every nth probe of an idle drive also writes: once a minute by default.
const WRITES_EVERY: u32 = 12;
/// The backoff resets once a drive has been in service for this multiple of its current delay.
const FORGIVEN_AFTER: u32 = 20;

/// Why a drive left service.
enum DetachReason {
    /// The agent is stopping.
    Stopped,
    /// The drive failed. Synced data stays readable until it is reopened.
    Failed,
    /// The drive disappeared or belongs to another node.
    Lost(DriveState, String),
}

/// The delay before a drive is reopened that has failed after it `served` (PROTOCOLS 23 and 25).
fn reopen_delay(backoff: &mut Backoff, served: Duration) -> Duration {
    if served >= backoff.upcoming() * FORGIVEN_AFTER {
        backoff.reset();
    }
    backoff.failed()
}

/// The state of a drive's worker that survives a restart of that worker.
pub(super) struct DriveWorker {
    spec: DriveSpec,
    /// Counts the drives that have been attached or found unusable.
    tried: watch::Sender<usize>,
    /// Whether this drive is included in `tried`.
    counted: AtomicBool,
    /// The latest attachment.
    attachment: Mutex<Option<(Weak<Engine>, Generation)>>,
    /// Set while the drive is here, but may be a copy of one in another enclosure.
    contest: Mutex<Option<Contest>>,
}

impl DriveWorker {
    pub(super) fn new(spec: DriveSpec, tried: watch::Sender<usize>) -> Self {
        Self {
            spec,
            tried,
            counted: AtomicBool::new(false),
            attachment: Mutex::default(),
            contest: Mutex::default(),
        }
    }

    /// Attaches the drive, or resumes the attachment that a panicked run left in service: its
    /// engine still locks the drive, so opening it again would fail.
    async fn attach(&self, context: &Context) -> Result<(Arc<Engine>, Generation), AttachError> {
        let previous = self.attachment.lock().clone();
        if let Some((known, generation)) = previous
            && let Some(engine) = context.node.engine_of(self.spec.id)
            && known.as_ptr() == Arc::as_ptr(&engine)
        {
            return Ok((engine, generation));
        }
        let (engine, generation) = attach(context, self).await?;
        *self.attachment.lock() = Some((Arc::downgrade(&engine), generation));
        Ok((engine, generation))
    }

    /// Runs a step of opening or closing the drive on a blocking thread, however long it takes.
    async fn call<T: Send + 'static>(
        &self,
        context: &Context,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AttachError> {
        let (id, host) = (self.spec.id, context.node.host());
        let (folder, device) = (
            context.place(id).or(self.spec.folder.clone()),
            Arc::new(OnceLock::new()),
        );
        let found = Arc::clone(&device);
        let call = env::spawn_blocking(move || {
            found.get_or_init(|| Some(folder?.metadata().ok()?.dev()));
            step()
        });
        let report = async {
            host.env.clock.sleep(host.settings.slow_latency).await;
            reaper::set_hung(id, device.get().copied().flatten());
            host.env
                .clock
                .sleep(CALL_WAIT.saturating_sub(host.settings.slow_latency))
                .await;
            let reason = "the drive hangs, or is still reading its logs".to_owned();
            tracing::error!(drive = %id, reason, "cannot serve a drive yet");
            context.set_lost(id, DriveState::Failing, reason, false);
            context.node.opening.lock().insert(id);
            self.mark_tried();
            std::future::pending().await
        };
        let done = tokio::select! {
            biased;
            done = call => done,
            never = report => never,
        };
        reaper::set_hung(id, None);
        done.map_err(|_| AttachError::Stopped)
    }

    fn mark_tried(&self) {
        if !self.counted.swap(true, Ordering::Relaxed) {
            self.tried.send_modify(|tried| *tried += 1);
        }
    }
}

/// Keeps one drive in service until the agent stops.
pub(super) async fn keep(context: Arc<Context>, worker: Arc<DriveWorker>) {
    let (spec, unit) = (&worker.spec, context.node.host().settings.reopen_interval);
    let mut backoff = Backoff::new(unit, unit * BACKOFF_MAX);
    let mut told = None;
    loop {
        let attached = tokio::select! {
            () = context.stop.cancelled() => return,
            attached = worker.attach(&context) => attached,
        };
        if !attached
            .as_ref()
            .is_err_and(|error| error.state().is_none())
        {
            context.node.opening.lock().remove(&spec.id);
        }
        let settings = &context.node.host().settings;
        let pause = match attached {
            Ok((engine, generation)) => {
                let began = context.now();
                told = None;
                context.set_condition(spec.id, condition(&engine));
                worker.mark_tried();
                let end = serve(&context, &engine, generation).await;
                let served = context.now().saturating_sub(began);
                let pause = match end {
                    DetachReason::Stopped => return,
                    DetachReason::Failed => {
                        let pause = reopen_delay(&mut backoff, served);
                        tokio::select! {
                            goes_on = context.pause(pause) => if !goes_on { return },
                            () = await_absence(&context, &engine) => {}
                        }
                        context.node.withdraw(spec.id);
                        Duration::ZERO
                    }
                    DetachReason::Lost(state, reason) => {
                        tracing::error!(drive = %spec.id, ?state, reason, "drive lost");
                        context.node.withdraw(spec.id);
                        context.set_lost(spec.id, state, reason, false);
                        close(&context, &engine).await;
                        settings.rescan_interval
                    }
                };
                if !let_go(&context, &worker, engine).await {
                    return;
                }
                pause
            }
            Err(error) => match error.state() {
                None => METADATA_PAUSE,
                Some(state) => {
                    refused(&context, spec, (state, &error), &mut told);
                    worker.mark_tried();
                    // A removal is permanent, and further attempts would keep the mount busy.
                    if matches!(error, AttachError::Refused(RootRefusal::Removed(_))) {
                        return context.stop.cancelled().await;
                    }
                    match state {
                        // Rescanning is cheap, and the drive may have been plugged in.
                        DriveState::Gone | DriveState::Foreign => settings.rescan_interval,
                        _ => settings.reopen_interval,
                    }
                }
            },
        };
        if !context.pause(pause).await {
            return;
        }
    }
}

/// Records why a drive could not be attached. Logs the reason if it differs from `told`, the last
/// one logged.
fn refused(
    context: &Context,
    spec: &DriveSpec,
    (state, error): (DriveState, &AttachError),
    told: &mut Option<String>,
) {
    let reason = error.to_string();
    if told.as_ref() != Some(&reason) {
        *told = Some(reason.clone());
        if error.is_alarming() {
            tracing::error!(drive = %spec.id, reason, "ALARM: a drive is attached twice");
        } else {
            tracing::warn!(drive = %spec.id, reason, ?state, "failed to attach drive; retrying");
        }
    }
    // The drive moved to another enclosure or was replaced, so this node does not miss it.
    if state == DriveState::Gone && context.is_elsewhere(spec.id)
        || state != DriveState::Failing && context.is_replaced(spec.id)
    {
        context.forget_condition(spec.id);
        return;
    }
    context.set_lost(spec.id, state, reason, error.is_alarming());
}

/// Flushes the index while the folder is still reachable, with a timeout in case the device is
/// gone.
async fn close(context: &Context, engine: &Arc<Engine>) {
    tokio::select! {
        closed = engine.close() => if let Err(error) = closed {
            tracing::info!(drive = %engine.id(), %error, "failed to close drive cleanly");
        },
        () = context.node.host().env.clock.sleep(CLOSE_WAIT) => {
            reaper::set_hung(engine.id(), engine.device());
            engine.abandon("the drive was lost, and does not respond".to_owned());
        }
    }
}

/// Waits until the last request releases the engine, which unlocks the drive. Returns `false` if
/// the agent is stopping.
async fn let_go(context: &Context, worker: &DriveWorker, engine: Arc<Engine>) -> bool {
    engine.leave();
    while Arc::strong_count(&engine) > 1 {
        if !context.pause(LET_GO_PAUSE).await {
            return false;
        }
    }
    // Closing the index waits for the drive.
    let closed = worker.call(context, move || drop(engine));
    context.unless_stopped(async { drop(closed.await) }).await;
    !context.stop.is_cancelled()
}

/// Returns when a failed drive has left its folder. Its device cannot be mounted again while this
/// process holds the dead file system.
async fn await_absence(context: &Context, engine: &Arc<Engine>) {
    let host = context.node.host();
    loop {
        host.env.clock.sleep(host.settings.rescan_interval).await;
        let engine = Arc::clone(engine);
        if let Ok(Some(_)) = env::spawn_blocking(move || engine.absence()).await {
            return;
        }
    }
}

/// Runs the per-drive workers and monitors the drive until it leaves service.
async fn serve(
    context: &Arc<Context>,
    engine: &Arc<Engine>,
    generation: Generation,
) -> DetachReason {
    let workers = workers::start_for_engine(context, engine);
    let end = follow(context, engine, generation).await;
    // In the other cases the agent keeps running, and dropping the group aborts the workers.
    if matches!(end, DetachReason::Stopped) {
        workers.shutdown().await;
    }
    end
}

/// The condition of a newly attached drive.
fn condition(engine: &Engine) -> Condition {
    let fill = engine.known_fill();
    Condition {
        state: DriveState::Healthy,
        reason: None,
        twice: false,
        capacity: fill.capacity,
        used: fill.used,
    }
}

struct PendingProbe {
    task: JoinHandle<Probe>,
    begun: Duration,
}

/// Why the drive is no longer this node's, if it was attached again or removed.
fn disowned(context: &Context, engine: &Engine, generation: Generation) -> Option<DetachReason> {
    if let Some(reason) = context.attached_since(engine.id(), generation) {
        return Some(DetachReason::Lost(DriveState::Foreign, reason));
    }
    // An attachment waits until the view lists the drive.
    let is_removed = !context.view().topology.drives.contains_key(&engine.id());
    let reason = "the drive was removed from the cluster";
    is_removed.then(|| DetachReason::Lost(DriveState::Gone, reason.to_owned()))
}

/// Monitors an attached drive until it fails, is lost, or the agent stops.
async fn follow(context: &Context, engine: &Arc<Engine>, generation: Generation) -> DetachReason {
    let settings = &context.node.host().settings;
    let mut health = Health::default();
    let (mut probing, mut probed) = (None::<PendingProbe>, context.now());
    let (mut probes, mut errors) = (0u32, 0);
    let (mut timer, mut measuring) = (HangTimer::default(), None::<JoinHandle<_>>);
    loop {
        if let Some(reason) = engine.failure() {
            let reason = reason.to_owned();
            context.set_lost(engine.id(), DriveState::Failing, reason, false);
            return DetachReason::Failed;
        }
        if let Some(reason) = disowned(context, engine, generation) {
            return reason;
        }
        let now = context.now();
        if let Some(done) = probing.take_if(|probing| probing.task.is_finished()) {
            match done.task.await {
                Ok(Probe::There) | Err(_) => {}
                Ok(Probe::Gone(reason)) => return DetachReason::Lost(DriveState::Gone, reason),
                Ok(Probe::Foreign(reason)) => {
                    return DetachReason::Lost(DriveState::Foreign, reason);
                }
            }
            probed = now;
            continue;
        }
        if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
            let engine = Arc::clone(engine);
            measuring = Some(env::spawn_blocking(move || engine.fill()));
        }
        let (fill, latency) = (engine.known_fill(), engine.latency());
        let probe = probing
            .as_ref()
            .map_or(Duration::ZERO, |probing| now - probing.begun);
        let stuck = watch_hang(engine, &mut timer, engine.stuck_for().max(probe));
        let sample = Sample {
            now,
            latency,
            stuck,
            capacity: fill.capacity,
            used: fill.used,
        };
        let (state, reason) = health.judge(&sample, settings);
        let condition = Condition {
            state,
            reason,
            twice: false,
            capacity: fill.capacity,
            used: fill.used,
        };
        context.set_condition(engine.id(), condition);
        context.show_latency(engine.id(), latency);
        let failed_reads = engine.read_errors();
        let due = now.saturating_sub(probed) >= settings.probe_interval || failed_reads > errors;
        if due && probing.is_none() {
            errors = failed_reads;
            // Write to an idle drive to detect failures early, and to a slow drive so that it can
            // show that it has recovered.
            let idle = latency.is_none() && probes.is_multiple_of(WRITES_EVERY);
            let writes = idle || state == DriveState::Slow;
            probes = probes.wrapping_add(1);
            let (probed, cluster) = (Arc::clone(engine), context.node.identity().cluster);
            let task = env::spawn_blocking(move || probed.probe(cluster, writes));
            probing = Some(PendingProbe { task, begun: now });
        }
        if !context.pause(settings.heartbeat).await {
            return DetachReason::Stopped;
        }
    }
}

/// Acts on a drive that does not respond, and returns for how long it has not. `busy` is the age of
/// its oldest write or probe.
fn watch_hang(engine: &Engine, timer: &mut HangTimer, busy: Duration) -> Duration {
    let settings = &engine.host().settings;
    let hang = timer.tick(settings.heartbeat, busy, engine.read_progress());
    let stuck = busy.max(hang.reads);
    let device = engine.device().filter(|_| stuck >= settings.slow_latency);
    reaper::set_hung(engine.id(), device);
    engine.set_reads_hang(hang.reads >= settings.read_deadline);
    if hang.reads.max(hang.others) >= HANG_MAX {
        let seconds = HANG_MAX.as_secs();
        engine.abandon(format!("the drive has not responded for {seconds} s"));
    }
    stuck
}

/// Checkpoints the indexes periodically, to bound the log scan after a crash.
pub(super) async fn checkpoint(context: Arc<Context>) {
    while context
        .pause(context.node.host().settings.checkpoint_interval)
        .await
    {
        let flush = |(drive, engine): (DriveId, Arc<Engine>)| async move {
            if let Err(error) = engine.blocking(Engine::checkpoint).await {
                tracing::warn!(%drive, %error, "failed to checkpoint the drive index");
            }
        };
        let flushed = join_all(context.engines().into_iter().map(flush));
        context.unless_stopped(async { drop(flushed.await) }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// PROTOCOLS 23.
    #[test]
    fn a_drive_that_flaps_is_tried_less_and_less_often_until_it_was_well_for_long() {
        let unit = Duration::from_secs(30);
        let mut backoff = Backoff::new(unit, unit * BACKOFF_MAX);
        let mut pauses =
            |served: u64| reopen_delay(&mut backoff, Duration::from_secs(served)).as_secs();
        let flapping: Vec<u64> = (0..8).map(|_| pauses(1)).collect();
        assert_eq!(flapping, [30, 60, 120, 240, 480, 960, 1920, 1920]);
        assert_eq!(pauses(24 * 3600), 30);
        assert_eq!(pauses(1), 60);
    }
}
