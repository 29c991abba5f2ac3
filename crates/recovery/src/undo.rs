//! Keeps what a restore has undone from happening again (PROTOCOLS 9).

use anyhow::Result;
use enfilade_gateway::jobs::{self, Control, JobSpec};
use enfilade_gateway::{LIFECYCLE_KIND, tiering};
use enfilade_meta::api::loading::Loading;
use enfilade_meta::env::Env;

use crate::Services;

/// Prepares the end of a recovery. Unless the latest state was restored, it pauses the lifecycle
/// rules, which may be the cause of the restore, and records the time that `--until` has named.
///
/// # Errors
/// When the metadata service is unavailable. It can be repeated.
pub async fn keep_undone(services: &Services) -> Result<()> {
    let view = services.view().await?;
    let loading = services.metadata.loading().await?;
    let is_latest = |one: &Loading| one.folder.is_none() && one.until_ms == u64::MAX;
    if !view.is_recovering() || loading.as_ref().is_some_and(is_latest) {
        return Ok(());
    }
    if let Some(loading) = loading.filter(|one| one.until_ms < u64::MAX) {
        let edit = tiering::undone_after(view.incarnation, loading.until_ms);
        services.edit(edit).await?;
    }
    let documents = services.documents().await?;
    if documents.of_buckets(LIFECYCLE_KIND).next().is_some()
        && let Some(id) = JobSpec::Lifecycle.standing_id()
    {
        let metadata = &*services.metadata;
        jobs::control(metadata, &Env::real(), &documents, id, Control::Pause).await?;
    }
    Ok(())
}
