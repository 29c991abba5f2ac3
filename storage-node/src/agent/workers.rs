//! The background workers of a storage node. To add one, add a line to [`start`] or, if it runs
//! once per attached drive, to [`start_for_engine`].
//!
//! A worker returns once [`Context::stop`] is cancelled. If it panics, the supervisor calls it
//! again: its local state is lost, so anything it holds in the [`Context`] must be released by a
//! guard or picked up by the next run.

use std::sync::{Arc, Weak};

use enfilade_meta::workers::Supervisor;
use tokio::sync::watch;

use super::drives::discovery::Discovery;
use super::drives::{self, DriveWorker};
use super::{
    Context, DriveSpec, fence, gc, heartbeat, maintenance, moves, reach, recovery, repair, verify,
    watch_root,
};
use crate::client::remote::Transport;
use crate::engine::Engine;

/// Supervised workers that stop with the agent. Dropping the group aborts them.
pub(super) struct WorkerGroup {
    context: Arc<Context>,
    supervisor: Supervisor,
}

impl WorkerGroup {
    /// Creates an empty group.
    pub(super) fn new(context: &Arc<Context>) -> Self {
        let clock = Arc::clone(&context.node.host().env.clock);
        Self {
            context: Arc::clone(context),
            supervisor: Supervisor::new(clock, context.stop.clone()),
        }
    }

    fn spawn<F, W>(&self, name: &'static str, run: F)
    where
        F: Fn(Arc<Context>) -> W + Send + 'static,
        W: Future<Output = ()> + Send + 'static,
    {
        #[cfg(test)]
        let run = super::tests::rounds::named(name, run);
        let context = Arc::clone(&self.context);
        self.supervisor
            .spawn(name, move || run(Arc::clone(&context)));
    }

    /// Starts the worker that attaches and monitors one drive.
    pub(super) fn spawn_drive(&self, spec: DriveSpec, tried: watch::Sender<usize>) {
        let worker = Arc::new(DriveWorker::new(spec, tried));
        self.spawn("drive", move |context| {
            drives::keep(context, Arc::clone(&worker))
        });
    }

    /// Starts the workers that send and evaluate data port probes.
    pub(super) fn spawn_port_monitor(&self, transport: Transport) {
        self.spawn("port_probe", move |context| {
            reach::probe(context, transport.clone())
        });
        self.spawn("port_monitor", reach::listen);
    }

    /// Stops the whole agent and waits for the workers of this group to return.
    pub(super) async fn shutdown(&self) {
        self.supervisor.shutdown().await;
    }
}

/// Starts the per-node workers and one worker for each configured drive. `tried` counts the
/// configured drives that have been attached or found unusable.
pub(super) fn start(
    context: &Arc<Context>,
    specs: Vec<DriveSpec>,
    discovery: Arc<Discovery>,
    tried: &watch::Sender<usize>,
) -> WorkerGroup {
    let workers = WorkerGroup::new(context);
    workers.spawn("drive_discovery", move |context| {
        drives::discovery::scan(context, Arc::clone(&discovery))
    });
    for spec in specs {
        workers.spawn_drive(spec, tried.clone());
    }
    workers.spawn("root_watch", watch_root);
    workers.spawn("heartbeat", heartbeat::beat);
    workers.spawn("fence", fence::follow);
    workers.spawn("shard_reconcile", fence::reconcile);
    workers.spawn("empty_shards", gc::empty_shards::tell);
    workers.spawn("garbage", gc::garbage::collect);
    workers.spawn("orphans", gc::orphans::condemn);
    workers.spawn("orphans_when_full", gc::orphans::condemn_when_full);
    workers.spawn("fault_report", verify::faults::report);
    workers.spawn("repair", repair::repair);
    workers.spawn("census", repair::census::run);
    workers.spawn("moves", moves::carry_out);
    workers.spawn("drive_rejoin", drives::rejoin::reconcile);
    workers.spawn("checkpoint", drives::checkpoint);
    workers.spawn("sample", verify::sample::sample);
    workers.spawn("missing_logs", verify::missing_logs::look);
    workers.spawn("outdated_logs", verify::behind::compare);
    workers.spawn("scrub_progress", maintenance::watch_scrub);
    workers.spawn("recovery_report", recovery::tell);
    workers
}

/// Starts the workers that run while a drive is attached. They get a weak reference, because a
/// failed drive cannot be reopened until its engine is dropped.
pub(super) fn start_for_engine(context: &Arc<Context>, engine: &Arc<Engine>) -> WorkerGroup {
    fn on<W>(
        engine: &Arc<Engine>,
        run: fn(Arc<Context>, Weak<Engine>) -> W,
    ) -> impl Fn(Arc<Context>) -> W + use<W> {
        let engine = Arc::downgrade(engine);
        move |context| run(context, Weak::clone(&engine))
    }

    let workers = WorkerGroup::new(context);
    workers.spawn("compaction", on(engine, maintenance::compact));
    workers.spawn("scrub", on(engine, maintenance::scrub));
    workers.spawn("reference_check", on(engine, gc::references::check));
    workers.spawn("corrupt_garbage", on(engine, gc::references::check_corrupt));
    workers
}
