//! The in-flight appends of one body, and the extents of those that completed.
//!
//! Runs complete in order, and then release their memory without waiting for the body. When one
//! fails, it and all later runs move to another volume, so no stripe is acknowledged with fewer
//! fragments than its profile requires (promise P3). Every run carries the owner: a later run may
//! be the only one that reaches a member, and data without an owner can never be condemned
//! (PROTOCOLS 19).

use std::collections::VecDeque;
use std::sync::Arc;

use enfilade_meta::api::record::Extent;
use enfilade_meta::bugs::Bug;
use enfilade_placement::{Volume, VolumeKind};
use enfilade_storage_node::api::Owner;
use enfilade_storage_node::api::error::ShardError;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::append::{AppendFailure, append_run};
use super::run::Run;
use super::space;
use crate::path::Inner;
use crate::path::admission::{Turn, wait_in_turn};
use crate::path::types::WriteError;
use crate::path::volumes::Fault;

/// A run gets at least this many attempts. Each retry waits for a volume not known to be bad.
const ATTEMPTS_MIN: u32 = 8;

/// Appends the runs of one body with bounded concurrency.
pub(crate) struct Window {
    inner: Arc<Inner>,
    owner: Owner,
    kind: VolumeKind,
    /// The volume for the next run.
    target: Option<Arc<Volume>>,
    /// The appends whose results have not been examined, in the order of their runs.
    appends: VecDeque<PendingAppend>,
    progress: Arc<Mutex<Progress>>,
}

struct PendingAppend {
    volume: Arc<Volume>,
    append: AbortOnDropHandle<Result<(), AppendFailure>>,
}

/// The runs of a body, as the append tasks complete them.
#[derive(Default)]
struct Progress {
    /// The first run that is not acknowledged, and all runs after it.
    incomplete: VecDeque<Attempt>,
    /// The number of attempts so far.
    attempts: u64,
    /// The extents of the runs before `incomplete`.
    extents: Vec<Extent>,
}

/// One append of a run.
struct Attempt {
    number: u64,
    run: Arc<Run>,
    acked: bool,
}

impl Progress {
    /// Adds the next run, and returns the number of its attempt.
    fn begin(&mut self, run: Arc<Run>) -> u64 {
        self.attempts += 1;
        self.incomplete.push_back(Attempt {
            number: self.attempts,
            run,
            acked: false,
        });
        self.attempts
    }

    /// Records an acknowledgement, unless the attempt was abandoned, and drops the complete runs.
    fn acknowledge(&mut self, number: u64) {
        for attempt in &mut self.incomplete {
            attempt.acked |= attempt.number == number;
            attempt.acked |= attempt.number < number && Bug::SharedAcknowledgement.is_on();
        }
        while let Some(Attempt { run, .. }) = self.incomplete.pop_front_if(|first| first.acked) {
            match self.extents.last_mut() {
                Some(extent) if extent.volume == run.volume => extent.stripes += run.count(),
                _ => self.extents.push(Extent {
                    volume: run.volume,
                    first_stripe: run.first_stripe(),
                    stripes: run.count(),
                }),
            }
        }
    }
}

impl Window {
    pub(crate) fn new(
        inner: Arc<Inner>,
        owner: Owner,
        kind: VolumeKind,
        first: Option<Arc<Volume>>,
    ) -> Self {
        Self {
            inner,
            owner,
            kind,
            target: first,
            appends: VecDeque::new(),
            progress: Arc::default(),
        }
    }

    /// The volume to encode the next stripes for. Waits until one is available.
    ///
    /// # Errors
    /// When none becomes available in time.
    pub(super) async fn target(&mut self) -> Result<Arc<Volume>, WriteError> {
        if let Some(volume) = &self.target
            && self.inner.volumes.still_usable(volume)
        {
            return Ok(Arc::clone(volume));
        }
        let wait = self.inner.settings.volume_wait;
        let volume = self.inner.volumes.choose_of(self.kind, wait).await;
        let volume = volume.ok_or_else(|| space::no_volume(&self.inner, self.kind))?;
        self.target = Some(Arc::clone(&volume));
        Ok(volume)
    }

    /// Waits until fewer than `runs` runs are in flight, and moves those that have failed.
    ///
    /// # Errors
    /// When no volume accepts one of them.
    pub(super) async fn make_room(&mut self, runs: usize) -> Result<(), WriteError> {
        while let Some(first) = self.appends.front()
            && (self.appends.len() >= runs || first.append.is_finished())
        {
            self.settle_first().await?;
        }
        Ok(())
    }

    /// Starts appending a run. Its `turn` ends with the first attempt, or if it waits long for a
    /// volume: other classes need the turn meanwhile.
    ///
    /// # Errors
    /// When no volume becomes available in time.
    pub(crate) async fn push(
        &mut self,
        run: Run,
        mut turn: Option<Turn>,
    ) -> Result<(), WriteError> {
        let inner = Arc::clone(&self.inner);
        let volume = wait_in_turn(&*inner.env.clock, &mut turn, self.target()).await?;
        self.submit(Arc::new(run), volume, turn).await
    }

    /// Waits until all runs are acknowledged.
    ///
    /// # Errors
    /// When no volume accepts one of them.
    pub(super) async fn settle(&mut self) -> Result<(), WriteError> {
        self.make_room(1).await
    }

    /// The extents of a blob of `stripes` stripes, after [`Window::settle`].
    ///
    /// # Errors
    /// When the acknowledged runs do not cover the blob, which indicates a bug in this module.
    pub(super) fn into_extents(self, stripes: u32) -> Result<Vec<Extent>, WriteError> {
        let extents = std::mem::take(&mut self.progress.lock().extents);
        let end = extents.iter().try_fold(0, |next: u32, extent| {
            (extent.first_stripe == next).then_some(next + extent.stripes)
        });
        if end == Some(stripes) {
            return Ok(extents);
        }
        tracing::error!(?extents, stripes, "the extents do not cover the blob");
        let text = "failed to store the body: some stripes were not acknowledged; retry the upload";
        Err(WriteError::NoVolume(text.to_owned()))
    }

    async fn submit(
        &mut self,
        run: Arc<Run>,
        volume: Arc<Volume>,
        turn: Option<Turn>,
    ) -> Result<(), WriteError> {
        let run = if run.volume == volume.id {
            run
        } else {
            let (run, id) = (Arc::clone(&run), volume.id);
            let reseed = self.inner.coding.run(move || run.for_volume(id)).await;
            Arc::new(reseed.await.map_err(|_| ended_early())?)
        };
        let progress = Arc::clone(&self.progress);
        let attempt = progress.lock().begin(Arc::clone(&run));
        let (inner, owner) = (Arc::clone(&self.inner), self.owner.clone());
        let append = append_run(inner, run, Arc::clone(&volume), owner, turn);
        let append = AbortOnDropHandle::new(tokio::spawn(async move {
            append.await?;
            progress.lock().acknowledge(attempt);
            Ok(())
        }));
        self.appends.push_back(PendingAppend { volume, append });
        Ok(())
    }

    /// Waits until any volume acknowledges the first run. Retries last at least `volume_wait`:
    /// during an election nothing suspends the volumes of a dead node, and they fail at once.
    /// Overload is reported without that wait, so that clients back off.
    async fn settle_first(&mut self) -> Result<(), WriteError> {
        let deadline = self.inner.env.clock.now() + self.inner.settings.volume_wait;
        let (mut busy, mut attempts) = (false, 0);
        while attempts < ATTEMPTS_MIN || (!busy && self.inner.env.clock.now() < deadline) {
            attempts += 1;
            let Some(first) = self.appends.pop_front() else {
                return Ok(());
            };
            match first.append.await.map_err(|_| ended_early())? {
                Ok(()) => return Ok(()),
                Err(failure) => {
                    busy = failure.fault() == Fault::Overloaded;
                    let volume = first.volume.id;
                    tracing::debug!(%volume, %failure, "append failed; switching volumes");
                    self.inner.metrics.extents_ended.inc();
                    let volumes = &self.inner.volumes;
                    match (&failure.error, failure.drive) {
                        (ShardError::Full, Some(drive)) => volumes.lacks_room(&first.volume, drive),
                        (_, drive) => volumes.failed(&first.volume, drive, failure.fault()),
                    }
                    self.move_on().await?;
                }
            }
        }
        if busy {
            return Err(WriteError::Busy);
        }
        Err(WriteError::NoVolume(format!(
            "appends failed on {attempts} consecutive volumes"
        )))
    }

    /// Appends the run that failed, and all after it, to another volume.
    async fn move_on(&mut self) -> Result<(), WriteError> {
        self.appends.clear();
        let abandoned = std::mem::take(&mut self.progress.lock().incomplete);
        self.target = None;
        let volume = self.target().await?;
        for attempt in abandoned {
            self.submit(attempt.run, Arc::clone(&volume), None).await?;
        }
        Ok(())
    }
}

/// The error for a task that was cancelled because the process is shutting down.
pub(super) fn ended_early() -> WriteError {
    WriteError::NoVolume("the gateway is shutting down".to_owned())
}
