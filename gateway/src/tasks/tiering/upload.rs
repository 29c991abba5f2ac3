//! Writes a copy of a version to a tier: intent, chunks, manifest, confirmation.

mod chunks;

use std::time::Duration;

use bytes::Bytes;
use enfilade_core::api::extension::Amendment;
use enfilade_core::api::query::FetchedObject;
use enfilade_core::api::record::ObjectRecord;
use enfilade_core::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_remote::{RemoteError, TierStore};
use futures::TryStreamExt;

use super::manifest::Manifest;
use super::place::Version;
use super::{contended, copy_in, describe_bucket};
use crate::jobs::{Backoff, JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::AMENDMENTS_MAX;
use crate::store::tier::format::{self, CopyName};
use crate::store::tier::name_of;
use crate::store::tier::read::read_stored;

/// Writes of one object before the tier is considered faulty.
const ATTEMPTS: u32 = 4;

/// How often a job looks at the upload of another job that it waits for.
const POLL: Duration = Duration::from_millis(250);

/// An upload is presumed dead after this time, plus the time of its bytes at the lowest rate.
const UPLOAD_TIME_MS: u64 = 60_000;

/// The lowest rate of one upload, about 16 kB/s. Dozens share a link, and a slower one would be
/// condemned and restarted for ever.
const BYTES_PER_MS_MIN: u64 = 16;

/// The time after which an upload of `len` bytes is presumed dead although its job still runs.
pub(super) const fn time_limit_ms(len: u64) -> u64 {
    UPLOAD_TIME_MS + len / BYTES_PER_MS_MIN
}

/// Writes an object and compares it with what the tier returns.
pub(super) async fn put_verified(
    tier_store: &TierStore,
    object: &str,
    bytes: Bytes,
) -> Result<(), TierError> {
    for _ in 0..ATTEMPTS {
        tier_store
            .put(object, vec![bytes.clone()])
            .await
            .map_err(unavailable)?;
        if reads_back(tier_store, object, &bytes)
            .await
            .map_err(unavailable)?
        {
            return Ok(());
        }
    }
    Err(TierError::Unavailable(format!(
        "{object} was written {ATTEMPTS} times and never read back intact; check the tier's storage"
    )))
}

/// A failed write says nothing about the copies that exist.
fn unavailable(error: RemoteError) -> TierError {
    TierError::Unavailable(error.to_string())
}

async fn reads_back(
    tier_store: &TierStore,
    object: &str,
    mut bytes: &[u8],
) -> Result<bool, RemoteError> {
    let mut response = match tier_store.get(object, None).await {
        Err(RemoteError::NotFound(_)) => return Ok(false),
        response => response?,
    };
    loop {
        match response.try_next().await {
            Ok(Some(piece)) if bytes.starts_with(&piece) => bytes = &bytes[piece.len()..],
            Ok(None) => return Ok(bytes.is_empty()),
            Ok(Some(_)) | Err(_) => return Ok(false),
        }
    }
}

/// Whether another job may still be writing a pending copy. A job writes one copy of a version at
/// a time, so a pending copy of its own is left from an interrupted run.
pub(crate) async fn is_uploading(
    task: &TaskContext,
    record: &ObjectRecord,
    copy: &RemoteCopy,
) -> bool {
    let job = CopyName::parse(&copy.name).map(|name| name.job);
    let Some(job) = job.filter(|job| *job != task.id()) else {
        return false;
    };
    if task.now_ms().saturating_sub(copy.since_ms) > time_limit_ms(record.len) {
        return false;
    }
    let work = task.store().metadata.work();
    match work.partition_status(task.partition()).await {
        Ok(status) => status.task(job).is_some_and(|it| it.is_leased(status.now)),
        Err(_) => true,
    }
}

/// Gives a version a verified copy on `tier`. Returns `false` if the version changed or another
/// job wrote the copy; the caller reads the record again in any case.
pub(super) async fn upload(
    version: &Version<'_>,
    found: FetchedObject,
    tier: RemoteId,
) -> Result<bool, JobError> {
    let (task, store) = (version.task, version.task.store());
    if wait_for_other_job(version, &found.record, tier).await? {
        return Ok(false);
    }
    let tier_store = store.remotes.owned_tier(tier).await?;
    let description = describe_bucket(store, (tier, &tier_store), version.bucket).await;
    let description = description.map_err(|error| write_failed(version, tier, &error))??;
    let (record, root) = (found.record.clone(), store.view.root());
    let len = record.stored_len();
    let source = read_stored(store, &version.at, found, 0..len).await;
    let source = source?;
    let (random, remote) = (store.env.random.next_u128(), store.remotes.get(tier));
    let name = CopyName {
        random: remote.map_or(random, |remote| remote.with_term(random)),
        cluster: root.cluster,
        incarnation: root.incarnation,
        job: task.id(),
        chunks: format::chunk_count(len),
    };
    let upload = Upload {
        version,
        tier,
        tier_store,
        name: name.to_string(),
        len,
    };
    let intent = Amendment::BeginCopy {
        remote: tier,
        name: upload.name.clone(),
    };
    if !version.amend(&record, intent).await? {
        return Ok(false);
    }
    let result = match upload.write_chunks(source).await {
        Ok(true) => upload.confirm(description).await,
        other => other,
    };
    match &result {
        Ok(true) | Err(JobError::Interrupted) => {}
        Ok(false) => upload.discard().await?,
        Err(_) => {
            if let Err(error) = upload.abandon().await {
                tracing::debug!(%error, "failed to clean up after a failed upload to a tier");
            }
        }
    }
    result
}

/// Waits while another job writes a copy to `tier`, because a new intent would condemn it. Returns
/// whether it waited.
async fn wait_for_other_job(
    version: &Version<'_>,
    record: &ObjectRecord,
    tier: RemoteId,
) -> Result<bool, JobError> {
    let Some(copy) = copy_in(record, tier, CopyState::Pending) else {
        return Ok(false);
    };
    let mut waited = false;
    while is_uploading(version.task, record, copy).await {
        waited = true;
        version.task.store().env.clock.sleep(POLL).await;
        if version.while_pending(tier, &copy.name).await?.is_none() {
            break;
        }
    }
    Ok(waited)
}

fn write_failed(version: &Version<'_>, tier: RemoteId, error: &TierError) -> JobError {
    let (store, cause) = (version.task.store(), error.to_string());
    store.remotes.report(tier, Err(&cause));
    let tier = name_of(store, tier);
    JobError::Retry(format!("failed to write to tier {tier}: {cause}"))
}

/// A copy whose intent is committed.
struct Upload<'a> {
    version: &'a Version<'a>,
    tier: RemoteId,
    tier_store: TierStore,
    name: String,
    /// The number of stored bytes.
    len: u64,
}

impl Upload<'_> {
    /// Writes the manifest, and confirms the copy for the very record that the manifest describes.
    /// `false` if the intent was condemned.
    async fn confirm(&self, description: String) -> Result<bool, JobError> {
        let (key, mut written) = (&self.version.at.key, None);
        for _ in 0..AMENDMENTS_MAX {
            let Some((record, current)) = self.pending().await? else {
                return Ok(false);
            };
            let manifest = Manifest::of(description.clone(), key, &record, current, &self.name);
            self.describe(Some(&manifest).filter(|new| written.as_ref() != Some(*new)))
                .await?;
            written = Some(manifest);
            let name = self.name.clone();
            let confirmation = Amendment::ConfirmCopy { name, current };
            if self.version.amend(&record, confirmation).await? {
                return Ok(true);
            }
        }
        Err(contended(key))
    }

    /// Checks that the cluster still owns the tier, and writes the manifest if there is a new one.
    async fn describe(&self, manifest: Option<&Manifest>) -> Result<(), JobError> {
        let (remotes, mut backoff) = (&self.version.task.store().remotes, Backoff::default());
        loop {
            let error = match (remotes.owned_tier(self.tier).await, manifest) {
                (Err(error @ RemoteError::Unavailable(_)), _) => error.into(),
                (Err(error), _) => return Err(error.into()),
                (Ok(_), None) => return Ok(()),
                (Ok(_), Some(manifest)) => match manifest.write(&self.tier_store).await {
                    Ok(()) => return Ok(()),
                    Err(error) => write_failed(self.version, self.tier, &error),
                },
            };
            self.wait_out(&mut backoff, error).await?;
        }
    }

    /// Pauses after a failure of the tier. A copy of one chunk has little to lose, so it fails.
    async fn wait_out(&self, backoff: &mut Backoff, error: JobError) -> Result<(), JobError> {
        match format::chunk_count(self.len) > 1 {
            true => backoff.wait(self.version.task, error).await,
            false => Err(error),
        }
    }

    /// Deletes the objects of a condemned intent, because garbage collection may have passed before
    /// the last one arrived.
    async fn discard(&self) -> Result<(), JobError> {
        let found = self.version.reload().await?;
        let copies = found
            .iter()
            .flat_map(|(record, _)| &record.residency().copies);
        if copies.into_iter().all(|copy| copy.name != self.name) {
            // A new owner may have recovered the copy.
            self.check_owner().await?;
            format::delete_copy(&self.tier_store, &self.name).await?;
        }
        Ok(())
    }

    /// Condemns the intent, unless a confirmation with an unknown outcome took effect.
    async fn abandon(&self) -> Result<(), JobError> {
        let descriptions = &self.version.task.store().transfers.descriptions;
        let bucket = self.version.at.bucket;
        descriptions.upload_failed(self.tier, bucket).await;
        let ours = |_: &ObjectRecord, copy: &RemoteCopy| {
            copy.name == self.name && copy.state == CopyState::Pending
        };
        match self.version.drop_copies(ours).await? {
            true => Ok(()),
            false => self.discard().await,
        }
    }

    /// The tier may have been removed before the intent was committed, or claimed since.
    async fn check_owner(&self) -> Result<(), JobError> {
        let remotes = &self.version.task.store().remotes;
        Ok(remotes.owned_tier(self.tier).await.map(drop)?)
    }

    async fn pending(&self) -> Result<Option<(ObjectRecord, bool)>, JobError> {
        self.version.while_pending(self.tier, &self.name).await
    }
}
