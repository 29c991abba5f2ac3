//! Has the provider restore a version's archived copy, before a job reads it.
//!
//! The provider holds the state of a restore. A job only asks again until the copy is online, so a
//! restart loses nothing.

use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, Restore};
use enfilade_remote::{Access, RemoteError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::OnceCell;

use super::estimate;
use crate::jobs::{Charge, JobError, JobSpec, TaskContext};
use crate::store::rules::day;
use crate::store::tier::format::{self, Component};
use crate::store::tier::shared::State;
use crate::store::tier::transfers::STREAMS_MAX;
use crate::store::tier::{is_archive, name_of, pack};

/// Whether a version can be read only from a tier with an offline class. An online copy counts
/// until its tier has failed for a day, because a restore takes hours and is billed. It must only
/// be failing if a client has asked for a restore, or a recall names the archive.
pub(super) fn needs_restore(task: &TaskContext, record: &ObjectRecord) -> bool {
    let (store, residency) = (task.store(), record.residency());
    let is_requested = matches!(residency.restore, Some(Restore::Requested { .. }))
        || matches!(task.spec(), JobSpec::Move { tier: Some(tier), .. }
            if task.spec().recall().is_some() && is_archive(store, *tier));
    let patience = || match is_requested {
        true => Duration::ZERO,
        false => day(&store.view.documents()),
    };
    let is_gone = |copy: &RemoteCopy| {
        store
            .remotes
            .outage(copy.remote)
            .is_some_and(|it| it >= patience())
    };
    let copies = residency.copies.iter();
    let mut sound = copies.filter(|it| matches!(it.state, CopyState::Verified | CopyState::Source));
    let is_cold = |copy: &RemoteCopy| is_archive(store, copy.remote);
    !record.is_local()
        && sound.clone().any(is_cold)
        && sound.all(|copy| is_cold(copy) || is_gone(copy))
}

/// Restores a copy if the version [needs it](needs_restore). All its chunks are then online, so no
/// download is paid for in vain.
///
/// # Errors
/// `Waiting` until the restore has finished.
pub(crate) async fn await_online(
    task: &TaskContext,
    record: &ObjectRecord,
) -> Result<(), JobError> {
    if !needs_restore(task, record) {
        return Ok(());
    }
    let (store, verified) = (
        task.store(),
        record.residency().in_state(CopyState::Verified),
    );
    let cold = verified.filter(|copy| is_archive(store, copy.remote));
    let copy = cold.min_by_key(|copy| store.remotes.is_failing(copy.remote));
    match copy {
        Some(copy) => Box::pin(restore(task, record, copy)).await,
        None => Ok(()),
    }
}

/// Restores a copy that a read has found offline, such as one that the provider has archived.
///
/// # Errors
/// As for [`await_online`].
pub(super) async fn restore_any(task: &TaskContext, record: &ObjectRecord) -> Result<(), JobError> {
    let copies = record.residency().copies.iter();
    let mut copies = Vec::from_iter(copies.filter(|copy| copy.state.is_confirmed()));
    copies.sort_by_key(|copy| (copy.state, task.store().remotes.is_failing(copy.remote)));
    for copy in copies {
        restore(task, record, copy).await?;
    }
    Ok(())
}

/// The state of the last chunk of a copy. The members of a pack share it.
pub(super) async fn last_chunk(
    task: &TaskContext,
    copy: &RemoteCopy,
    len: u64,
) -> Result<Arc<State>, RemoteError> {
    let (store, last) = (task.store(), format::chunk_count(len).saturating_sub(1));
    let object = Component::Chunk(last).object(&copy.name);
    if let Some((pack, _)) = pack::member(&copy.name) {
        return task.reads.state(store, copy.remote, pack, &object).await;
    }
    let stored = store
        .remotes
        .tier(copy.remote)
        .await?
        .inspect(&object)
        .await?;
    let restore = OnceCell::new();
    Ok(Arc::new(State { stored, restore }))
}

/// Restores one copy, unless it is online.
///
/// # Errors
/// As for [`await_online`].
pub(super) async fn restore(
    task: &TaskContext,
    record: &ObjectRecord,
    copy: &RemoteCopy,
) -> Result<(), JobError> {
    let (store, len) = (task.store(), record.stored_len());
    let Some(last) = format::chunk_count(len).checked_sub(1) else {
        return Ok(());
    };
    let failed = |error: RemoteError| {
        store.remotes.report(copy.remote, Err(&error.to_string()));
        let tier = name_of(store, copy.remote);
        JobError::Retry(format!("failed to restore from tier {tier}: {error}"))
    };
    // Even a look costs money.
    drop(task.afford(copy.remote, |_| Charge::default()).await?);
    let state = match last_chunk(task, copy, len).await {
        // The read reports what is missing.
        Err(RemoteError::NotFound(_)) => return Ok(()),
        state => state.map_err(failed)?,
    };
    let tier_store = &store.remotes.tier(copy.remote).await?;
    let start = |index: u64| {
        let (object, last_len) = (Component::Chunk(index).object(&copy.name), state.stored.len);
        async move {
            let access = match tier_store.restore(&object).await {
                Err(RemoteError::NotFound(_)) => Access::Online,
                access => access.map_err(failed)?,
            };
            if access == Access::Offline {
                let restored = if index == last {
                    last_len
                } else {
                    format::encoded_len(format::CHUNK_LEN)
                };
                task.book(
                    copy.remote,
                    Charge {
                        restored,
                        ..Charge::default()
                    },
                );
            }
            Ok::<_, JobError>(access == Access::Online)
        }
    };
    let start_others = || {
        let others = stream::iter(0..last)
            .map(start)
            .buffer_unordered(STREAMS_MAX);
        others.try_fold(true, |all, one| async move { Ok(all && one) })
    };
    let start_all = || async {
        let charge = |tier: &_| estimate::restore(tier, len, state.stored.len);
        let hold = task.afford_restore(copy.remote, charge, estimate::transfer(len));
        let hold = hold.await?;
        // The last chunk is requested last, so one request shows that the rest can only wait.
        start_others().await?;
        start(last).await.map(|_| hold.finish())
    };
    match state.stored.access {
        Access::Online if start_others().await? => return Ok(()),
        Access::Offline => *state.restore.get_or_try_init(start_all).await?,
        Access::Online | Access::Restoring => {}
    }
    task.promise(copy.remote, |_| estimate::transfer(len));
    let tier = name_of(store, copy.remote);
    Err(JobError::Waiting(format!(
        "the provider of tier {tier} is restoring the copy"
    )))
}
