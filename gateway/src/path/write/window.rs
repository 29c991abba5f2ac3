//! The in-flight appends of one body, and the extents of those that completed.
//!
//! Runs complete in order. When one fails, it and all later runs move to another volume, so no
//! stripe is acknowledged with fewer fragments than its profile requires (promise P3). Every run
//! carries the owner: a later run may be the only one that reaches a member, and data without an
//! owner can never be condemned (PROTOCOLS 19).

use std::collections::VecDeque;
use std::sync::Arc;

use enfilade_cluster::api::record::Extent;
use enfilade_placement::{Profile, Volume};
use enfilade_storage_node::api::Owner;
use tokio_util::task::AbortOnDropHandle;

use super::append::{AppendFailure, append_run};
use super::run::Run;
use crate::path::Inner;
use crate::path::types::WriteError;
use crate::volumes::Fault;

/// A run gets at least this many attempts. Each retry waits for a volume not known to be bad.
const ATTEMPTS_MIN: u32 = 8;

/// Appends the runs of one body with bounded concurrency.
pub(crate) struct Window {
    inner: Arc<Inner>,
    owner: Owner,
    profile: Profile,
    /// The volume for the next run.
    target: Option<Arc<Volume>>,
    runs: VecDeque<PendingAppend>,
    extents: Vec<Extent>,
}

struct PendingAppend {
    run: Arc<Run>,
    volume: Arc<Volume>,
    append: AbortOnDropHandle<Result<(), AppendFailure>>,
}

impl Window {
    pub(crate) fn new(inner: Arc<Inner>, owner: Owner, profile: Profile) -> Self {
        Self {
            inner,
            owner,
            profile,
            target: None,
            runs: VecDeque::new(),
            extents: Vec::new(),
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
        let volume = self
            .inner
            .volumes
            .choose(self.profile, wait)
            .await
            .ok_or_else(|| {
                WriteError::NoVolume(format!(
                    "no healthy open volume of profile {}",
                    self.profile
                ))
            })?;
        self.target = Some(Arc::clone(&volume));
        Ok(volume)
    }

    /// Starts appending a run, after waiting for a free slot in the window.
    ///
    /// # Errors
    /// When no volume accepts an earlier run.
    pub(crate) async fn push(&mut self, run: Run) -> Result<(), WriteError> {
        while self.runs.len() >= self.inner.settings.runs_in_flight.max(1) {
            self.settle_first().await?;
        }
        let volume = self.target().await?;
        self.submit(Arc::new(run), volume).await
    }

    /// Waits until all runs are acknowledged.
    ///
    /// # Errors
    /// When no volume accepts one of them.
    pub(super) async fn settle(&mut self) -> Result<(), WriteError> {
        while !self.runs.is_empty() {
            self.settle_first().await?;
        }
        Ok(())
    }

    /// The extents of all acknowledged runs.
    pub(super) fn into_extents(self) -> Vec<Extent> {
        self.extents
    }

    async fn submit(&mut self, run: Arc<Run>, volume: Arc<Volume>) -> Result<(), WriteError> {
        let run = if run.volume == volume.id {
            run
        } else {
            let (run, id) = (Arc::clone(&run), volume.id);
            let reseed = self.inner.coding.run(move || run.for_volume(id)).await;
            Arc::new(reseed.await.map_err(|_| ended_early())?)
        };
        let owner = self.owner.clone();
        let (inner, task_run, task_volume) = (&self.inner, Arc::clone(&run), Arc::clone(&volume));
        let append = append_run(Arc::clone(inner), task_run, task_volume, owner);
        let append = AbortOnDropHandle::new(tokio::spawn(append));
        self.runs.push_back(PendingAppend {
            run,
            volume,
            append,
        });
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
            let Some(first) = self.runs.pop_front() else {
                return Ok(());
            };
            match first.append.await.map_err(|_| ended_early())? {
                Ok(()) => {
                    self.acked(&first.run, &first.volume);
                    return Ok(());
                }
                Err(failure) => {
                    busy = failure.fault() == Fault::Overloaded;
                    let volume = first.volume.id;
                    tracing::debug!(%volume, %failure, "append failed; switching volumes");
                    self.inner.metrics.extents_ended.inc();
                    self.inner
                        .volumes
                        .failed(&first.volume, failure.drive, failure.fault());
                    self.move_on(first.run).await?;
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

    /// Appends a run that failed, and all after it, to another volume.
    async fn move_on(&mut self, failed: Arc<Run>) -> Result<(), WriteError> {
        let later = std::mem::take(&mut self.runs)
            .into_iter()
            .map(|in_flight| in_flight.run);
        let runs: Vec<Arc<Run>> = std::iter::once(failed).chain(later).collect();
        self.target = None;
        let volume = self.target().await?;
        for run in runs {
            self.submit(run, Arc::clone(&volume)).await?;
        }
        Ok(())
    }

    fn acked(&mut self, run: &Run, volume: &Volume) {
        match self.extents.last_mut() {
            Some(extent) if extent.volume == volume.id => extent.stripes += run.count(),
            _ => self.extents.push(Extent {
                volume: volume.id,
                first_stripe: run.first_stripe(),
                stripes: run.count(),
            }),
        }
    }
}

/// The error for a task that was cancelled because the process is shutting down.
pub(super) fn ended_early() -> WriteError {
    WriteError::NoVolume("the gateway is shutting down".to_owned())
}
