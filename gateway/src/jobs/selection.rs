//! The selection of a job's versions by a search expression.
//!
//! A job can change the fields that selected a version, such as its location, before it has
//! finished with it. The versions in progress are therefore kept in the task's checkpoint, and stay
//! selected when the task resumes. A split leaves the checkpoint with the parent, so a task also
//! reads those of the job's other tasks.

use std::collections::{BTreeSet, VecDeque};

use enfilade_meta::api::search::{Condition, Filter};
use enfilade_meta::api::work::ScannedVersion;
use enfilade_placement::Stamp;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::state::{CHECKPOINT_MAX, TaskState};
use super::{JobError, TaskContext};

/// The selection of one attempt of a task.
pub(crate) struct Selection {
    filter: Filter,
    /// The [`entry`] of each version in progress, oldest first.
    begun: Mutex<VecDeque<[u8; 8]>>,
    /// The entries of other tasks, whose partitions may have held this one's keys.
    inherited: BTreeSet<[u8; 8]>,
}

impl Selection {
    /// Compiles the condition, and reads the task's checkpoint.
    ///
    /// # Errors
    /// `Failed` when the expression is invalid; `Retry` when a partition does not respond.
    pub(crate) async fn resume(
        task: &TaskContext,
        condition: &Condition,
    ) -> Result<Self, JobError> {
        let filter = Filter::new(condition).map_err(|error| JobError::Failed(error.to_string()))?;
        let checkpoint = task.checkpoint();
        let begun = Mutex::new(checkpoint.as_chunks().0.iter().copied().collect());
        let mut inherited = BTreeSet::new();
        // A split raises the fence, so the first holder of a task inherits nothing.
        if task.fence > 1 {
            let partitions = task.store().metadata.work().status().await?;
            let others = partitions
                .iter()
                .filter(|it| it.partition != task.partition);
            for other in others.filter_map(|it| it.task(task.row)) {
                let checkpoint = hex::decode(TaskState::of(other).checkpoint).unwrap_or_default();
                inherited.extend(checkpoint.as_chunks().0);
            }
        }
        Ok(Self {
            filter,
            begun,
            inherited,
        })
    }

    /// Runs `visit` if a search would find the version, or if an earlier attempt began with it.
    ///
    /// # Errors
    /// Those of `visit` and of [`TaskContext::save`].
    pub(crate) async fn visit<F: Future<Output = Result<(), JobError>>>(
        &self,
        task: &TaskContext,
        version: ScannedVersion,
        visit: impl FnOnce(ScannedVersion) -> F,
    ) -> Result<(), JobError> {
        // An expression can be slow, and the lease is renewed on this thread.
        tokio::task::yield_now().await;
        let entry = entry(&version.key, version.record.stamp);
        if !self.inherited.contains(&entry) && !self.begun.lock().contains(&entry) {
            if !version.current || !self.filter.matches(&version.key, &version.record) {
                return Ok(());
            }
            if !task.job.record.spec.is_dry_run() {
                task.save(self.begin(entry).into()).await?;
            }
        }
        let result = visit(version).await;
        if matches!(result, Ok(()) | Err(JobError::Failed(_))) {
            self.begun.lock().retain(|other| *other != entry);
        }
        result
    }

    /// Adds a version, and returns the new checkpoint.
    fn begin(&self, entry: [u8; 8]) -> Vec<u8> {
        let mut begun = self.begun.lock();
        // Each attempt can leave a few entries of versions that are finished or deleted.
        if (begun.len() + 1) * entry.len() > CHECKPOINT_MAX {
            begun.pop_front();
        }
        begun.push_back(entry);
        begun.iter().flatten().copied().collect()
    }
}

/// Identifies a version in the checkpoint. The stamp alone would not: a recovery from a tier can
/// bring keys with equal stamps into one partition.
fn entry(key: &str, stamp: Stamp) -> [u8; 8] {
    let hash = Sha256::new().chain_update(stamp.get().to_be_bytes());
    let hash = hash.chain_update(key).finalize();
    std::array::from_fn(|index| hash[index])
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn versions_that_share_a_stamp_or_a_key_have_different_entries() {
        let of_key = |key: &'static str| (1..=100).map(move |stamp| entry(key, Stamp::new(stamp)));
        let entries: HashSet<_> = ["a", "b", "ab"].into_iter().flat_map(of_key).collect();
        assert_eq!(entries.len(), 300);
    }
}
