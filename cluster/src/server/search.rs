//! Serves searches within fixed shares of the process's threads and request slots.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::Result;
use enfilade_meta::api::error::MetadataError;
use enfilade_meta::api::search::{SearchPage, SearchQuery};
use enfilade_meta::env;
use enfilade_placement::PartitionId;
use tokio::sync::Semaphore;

use super::admission::AdmissionLimit;
use super::{MetadataService, read};

/// A page ends with the first row after this time.
const PAGE_TIME: Duration = Duration::from_millis(100);

/// The number of searches that run at once: one for four cores.
fn threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if env::is_simulated() {
        2
    } else {
        (cores / 4).clamp(2, 8)
    }
}

/// The most searches that run or wait. Their wait is shorter than a client's attempt.
const ADMITTED_MAX: usize = 32;

/// The searches in progress.
pub(super) struct Searches {
    admitted: AdmissionLimit,
    threads: Arc<Semaphore>,
}

impl Default for Searches {
    fn default() -> Self {
        Self {
            admitted: AdmissionLimit::new("searches", ADMITTED_MAX),
            threads: Arc::new(Semaphore::new(threads())),
        }
    }
}

impl MetadataService {
    /// Parses and evaluates the expression on a blocking thread. Apply does not wait for it,
    /// because it reads a snapshot.
    pub(super) async fn search(
        &self,
        partition: PartitionId,
        query: &SearchQuery,
    ) -> Result<SearchPage> {
        let Searches { admitted, threads } = &self.0.searches;
        let _admitted = admitted.take(partition, 1)?;
        let group = self.group(partition)?;
        if !group.is_current() {
            Box::pin(group.linearize()).await?;
        }
        let thread = Arc::clone(threads).acquire_owned().await;
        let (query, clock) = (query.clone(), Arc::clone(&self.0.env.clock));
        let searched = env::spawn_blocking(move || {
            // Held here, because the work continues when its caller gives up.
            let _thread = thread;
            let filter = read::compile(&query)?;
            let deadline = clock.now() + PAGE_TIME;
            let is_late = || clock.now() >= deadline;
            group.with_rows(|rows| read::search(rows, partition, &query, &filter, &is_late))
        });
        let searched = searched.await;
        searched.map_err(|error| MetadataError::Unavailable(error.to_string()))?
    }
}
