//! Has the provider restore a version's archived copy, before a job reads it.
//!
//! The provider holds the state of a restore. A job only asks again until the copy is online, so a
//! restart loses nothing.

use enfilade_core::api::record::ObjectRecord;
use enfilade_core::api::residency::{CopyState, RemoteCopy};
use enfilade_remote::{Access, RemoteError};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use crate::jobs::JobError;
use crate::store::Store;
use crate::store::tier::format::{self, Component};
use crate::store::tier::transfers::STREAMS_MAX;
use crate::store::tier::{is_archive, name_of};

/// Whether a version can be read only from a tier with an offline class, for now.
pub(super) fn needs_restore(store: &Store, record: &ObjectRecord) -> bool {
    let copies = record.residency().copies.iter();
    let mut sound = copies.filter(|it| matches!(it.state, CopyState::Verified | CopyState::Source));
    let is_cold = |copy: &RemoteCopy| is_archive(store, copy.remote);
    !record.is_local()
        && sound.clone().any(is_cold)
        && sound.all(|copy| is_cold(copy) || store.remotes.is_failing(copy.remote))
}

/// Restores a copy if the version [needs it](needs_restore). All its chunks are then online, so no
/// download is paid for in vain.
///
/// # Errors
/// `Waiting` until the restore has finished.
pub(crate) async fn await_online(store: &Store, record: &ObjectRecord) -> Result<(), JobError> {
    if !needs_restore(store, record) {
        return Ok(());
    }
    let verified = record.residency().in_state(CopyState::Verified);
    let cold = verified.filter(|copy| is_archive(store, copy.remote));
    let copy = cold.min_by_key(|copy| store.remotes.is_failing(copy.remote));
    match copy {
        Some(copy) => restore(store, record, copy).await,
        None => Ok(()),
    }
}

/// Restores a copy that a read has found offline, such as one that the provider has archived.
///
/// # Errors
/// As for [`await_online`].
pub(super) async fn restore_any(store: &Store, record: &ObjectRecord) -> Result<(), JobError> {
    let copies = record.residency().copies.iter();
    let mut copies = Vec::from_iter(copies.filter(|copy| copy.state.is_confirmed()));
    copies.sort_by_key(|copy| (copy.state, store.remotes.is_failing(copy.remote)));
    for copy in copies {
        restore(store, record, copy).await?;
    }
    Ok(())
}

async fn restore(store: &Store, record: &ObjectRecord, copy: &RemoteCopy) -> Result<(), JobError> {
    let Some(last) = format::chunk_count(record.stored_len()).checked_sub(1) else {
        return Ok(());
    };
    let tier_store = &store.remotes.tier(copy.remote).await?;
    let object = |index| Component::Chunk(index).object(&copy.name);
    let restore =
        |index| async move { Ok(tier_store.restore(&object(index)).await? == Access::Online) };
    let is_online = async {
        // The last chunk is requested last, so one request shows that the rest can only wait.
        if last > 0 && tier_store.inspect(&object(last)).await?.access == Access::Restoring {
            return Ok(false);
        }
        let others = stream::iter(0..last)
            .map(restore)
            .buffer_unordered(STREAMS_MAX);
        let others = others.try_fold(true, |all, one| async move { Ok(all && one) });
        Ok(others.await? & restore(last).await?)
    };
    let tier = || name_of(store, copy.remote);
    match is_online.await {
        // The read reports what is missing.
        Ok(true) | Err(RemoteError::NotFound(_)) => Ok(()),
        Ok(false) => Err(JobError::Waiting(format!(
            "the provider of tier {} is restoring the copy",
            tier()
        ))),
        Err(error) => {
            store.remotes.report(copy.remote, Err(&error.to_string()));
            let text = format!("failed to restore from tier {}: {error}", tier());
            Err(JobError::Retry(text))
        }
    }
}
