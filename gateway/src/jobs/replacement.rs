//! Cancels jobs and submits others, in the command that changes the setting which they apply.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, Documents};
use enfilade_meta::api::work::{JobId, WorkStatus};
use enfilade_meta::env::Env;

use super::catalog::{Job, close, stored};
use super::spec::SUBMITTED_END;
use super::{JobError, JobSpec, JobState};

/// The jobs that a change ends and starts. Plan it within `DocumentCache::update`, and finish it
/// once that has returned.
#[derive(Debug, Default)]
pub struct Replacement {
    /// The new jobs, in the order of their specifications.
    pub started: Vec<JobId>,
    cancelled: Vec<JobId>,
    partitions: Vec<WorkStatus>,
}

impl Replacement {
    /// Adds to `edits` those that cancel the `earlier` jobs and submit `specs`.
    ///
    /// # Errors
    /// When the progress of the earlier jobs cannot be read.
    pub async fn plan(
        metadata: &dyn MetadataClient,
        env: &Env,
        documents: &Documents,
        earlier: Vec<JobId>,
        specs: Vec<JobSpec>,
        mut edits: Vec<DocumentEdit>,
    ) -> Result<(Vec<DocumentEdit>, Self), JobError> {
        let now_ms = env.clock.wall_ms();
        let partitions = match earlier.is_empty() {
            true => Vec::new(),
            false => metadata.work().status().await?,
        };
        let ended = stored(documents).filter(|job| earlier.contains(&job.id));
        edits.extend(ended.map(|job| job.end(JobState::Cancelled, None, &partitions, now_ms)));
        let mut started = Vec::new();
        for spec in specs {
            let id = JobId(env.random.next_u64() % SUBMITTED_END);
            edits.push(Job::new(id, spec, now_ms).put());
            started.push(id);
        }
        // The plan also depends on jobs that do not exist, so every other change must conflict.
        for edit in &mut edits {
            edit.expected = None;
        }
        let replacement = Self {
            started,
            cancelled: earlier,
            partitions,
        };
        Ok((edits, replacement))
    }

    /// Stops the tasks of the cancelled jobs sooner than their gateways would.
    pub async fn finish(&self, metadata: &dyn MetadataClient) {
        for job in &self.cancelled {
            if let Err(error) = close(metadata, *job, &self.partitions).await {
                tracing::debug!(%error, "failed to close the tasks of a superseded job");
            }
        }
    }
}
