//! A change to the extraction setting of a bucket, and the jobs that it starts and ends.

use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, Documents};
use enfilade_meta::api::work::JobId;
use enfilade_meta::env::Env;
use enfilade_placement::BucketId;

use crate::jobs::{self, JobError, JobSpec, Replacement};
use crate::store::rules::extraction::{KIND, Setting};

/// An operator's change to a [`Setting`]. `None` keeps a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Change {
    /// The new [`Setting::enabled`]. `true` starts a backfill even if extraction was on.
    pub enabled: Option<bool>,
    /// The new [`Setting::encrypted`]. `false` starts a removal even if it was off.
    pub encrypted: Option<bool>,
    /// Whether the versions that have fields are extracted again.
    pub again: bool,
}

impl Change {
    /// The edits that store the setting and start and cancel its jobs, and the new jobs.
    ///
    /// # Errors
    /// `Failed` for [`Self::again`] while extraction is off; otherwise as [`Replacement::plan`].
    pub async fn plan(
        self,
        metadata: &dyn MetadataClient,
        env: &Env,
        documents: &Documents,
        bucket: BucketId,
    ) -> Result<(Vec<DocumentEdit>, (Jobs, Replacement)), JobError> {
        let old = Setting::of(documents, bucket)?;
        let new = Setting {
            enabled: self.enabled.unwrap_or(old.enabled),
            encrypted: self.encrypted.unwrap_or(old.encrypted),
            round: old.round.saturating_add(u32::from(self.again)),
        };
        if self.again && !new.enabled {
            let text = "cannot extract again: extraction is off for the bucket; add `--extract on`";
            return Err(JobError::Failed(text.to_owned()));
        }
        let has_more = self.again || (new.encrypted && !old.encrypted);
        let backfills = new.enabled && (self.enabled.is_some() || has_more);
        // An earlier removal may have been cancelled, so the request decides, not the old value.
        let was_set = documents.get(&DocumentKey::bucket(bucket, KIND)).is_some();
        let removes = was_set && self.encrypted == Some(false);
        if new == old && !backfills && !removes {
            return Ok(Default::default());
        }
        let (backfill, removal) = (
            JobSpec::Extract { bucket },
            JobSpec::RemoveFields { bucket },
        );
        let mut earlier = jobs::unfinished(documents);
        earlier.retain(|(_, spec)| {
            (*spec == backfill && (backfills || !new.enabled)) || (*spec == removal && removes)
        });
        let earlier: Vec<_> = earlier.into_iter().map(|(id, _)| id).collect();
        let specs = [backfills.then_some(backfill), removes.then_some(removal)];
        let (specs, edits) = (specs.into_iter().flatten().collect(), vec![new.put(bucket)]);
        let planned = Replacement::plan(metadata, env, documents, earlier, specs, edits);
        let (edits, replacement) = planned.await?;
        let jobs = Jobs {
            backfill: replacement.started.first().copied().filter(|_| backfills),
            removal: replacement.started.last().copied().filter(|_| removes),
        };
        Ok((edits, (jobs, replacement)))
    }
}

/// The jobs that apply a [`Setting`] to the existing versions of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Jobs {
    /// The job that extracts fields.
    pub backfill: Option<JobId>,
    /// The job that removes the fields of encrypted versions.
    pub removal: Option<JobId>,
}

impl Jobs {
    /// The jobs of a bucket that are running or paused.
    pub fn unfinished(documents: &Documents, bucket: BucketId) -> Self {
        let all = jobs::unfinished(documents);
        let find = |wanted: JobSpec| {
            all.iter()
                .find(|(_, spec)| *spec == wanted)
                .map(|(id, _)| *id)
        };
        Self {
            backfill: find(JobSpec::Extract { bucket }),
            removal: find(JobSpec::RemoveFields { bucket }),
        }
    }
}
