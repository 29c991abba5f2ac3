//! Writes a copy of a version to a tier: intent, chunks, manifest, confirmation.

mod chunks;
mod member;

use std::time::Duration;

use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::query::FetchedObject;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_remote::{RemoteError, TierStore};

use super::erase::erase;
use super::manifest::Manifest;
use super::place::Version;
use super::{contended, copy_in, describe_bucket};
use crate::jobs::{self, JobError, TaskContext};
use crate::store::AMENDMENTS_MAX;
use crate::store::tier::format::{self, CopyName};
use crate::store::tier::read::read_patiently;
use crate::store::tier::{is_ours, is_packed, name_of, patience};

/// How often a job looks at the upload of another job that it waits for.
const POLL: Duration = Duration::from_millis(250);

/// The longest that a job waits for one with a higher id. After interrupted runs, two jobs may each
/// wait for a copy that the other has yet to return to, so one must give way.
const YIELD_AFTER: Duration = Duration::from_secs(10);

/// An upload is presumed dead after this time, plus the time of its bytes at the lowest rate.
const UPLOAD_TIME_MS: u64 = 60_000;

/// The lowest rate of one upload, about 16 kB/s. Dozens share a link, and a slower one would be
/// condemned and restarted for ever.
const BYTES_PER_MS_MIN: u64 = 16;

/// The time after which an upload of `len` bytes is presumed dead although its job still runs.
pub(super) const fn time_limit_ms(len: u64) -> u64 {
    UPLOAD_TIME_MS + len / BYTES_PER_MS_MIN
}

/// Whether another job may still be writing a pending copy. A job writes one copy of a version at
/// a time, so a pending copy of its own is left from an interrupted run.
async fn is_uploading(task: &TaskContext, record: &ObjectRecord, copy: &RemoteCopy) -> bool {
    let job = CopyName::parse(&copy.name).map(|name| name.job);
    let Some(job) = job.filter(|job| *job != task.id()) else {
        return false;
    };
    if task.now_ms().saturating_sub(copy.since_ms) > time_limit_ms(record.len) {
        return false;
    }
    let work = task.store().metadata.work();
    match work.partition_status(task.partition()).await {
        Ok(status) => {
            let mut tasks = status.tasks.iter();
            tasks.any(|it| jobs::job_of(it.job) == job && it.is_leased(status.now))
        }
        Err(_) => true,
    }
}

/// Whether no job will finish a pending copy.
pub(crate) async fn is_abandoned(
    task: &TaskContext,
    record: &ObjectRecord,
    copy: &RemoteCopy,
) -> bool {
    let age = Duration::from_millis(task.now_ms().saturating_sub(copy.since_ms));
    let documents = task.store().view.documents();
    // A standing job never ends, but may have lost its reason for the copy.
    let may_resume = |name: CopyName| match name.job.0 >> 56 {
        0 => jobs::unfinished(&documents)
            .iter()
            .any(|(id, _)| *id == name.job),
        _ => age < jobs::day(&documents),
    };
    !resumable(task, copy).is_some_and(may_resume) && !is_uploading(task, record, copy).await
}

/// The name of a pending copy whose chunks are worth keeping.
fn resumable(task: &TaskContext, copy: &RemoteCopy) -> Option<CopyName> {
    let name = CopyName::parse(&copy.name)?;
    (name.chunks > 1 && is_ours(task.store(), copy.remote, &copy.name)).then_some(name)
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
    super::rules::nas::enter(store, version.bucket, &version.at.key, tier).await?;
    let (record, root) = (found.record.clone(), store.view.root());
    let (len, remote) = (record.stored_len(), store.remotes.get(tier));
    let fields = CopyName {
        random: 0,
        cluster: root.cluster,
        incarnation: root.incarnation,
        job: task.id(),
        chunks: format::chunk_count(len),
        slot: None,
    };
    let named = |random, slot| {
        let random = remote.as_ref().map_or(random, |it| it.with_term(random));
        CopyName {
            random,
            slot,
            ..fields
        }
        .to_string()
    };
    let mut upload = Upload {
        version,
        tier,
        tier_store,
        name: String::new(),
        len,
        description,
    };
    let written = if remote
        .as_ref()
        .is_some_and(|it| is_packed(it, &version.at.key, &record))
    {
        upload.write_member(found, &named).await
    } else {
        let source =
            read_patiently(store, &version.at, found, 0..len, Some(patience::PATIENCE)).await?;
        let earlier = copy_in(&record, tier, CopyState::Pending).and_then(|it| resumable(task, it));
        let earlier = earlier.filter(|name| (name.job, name.chunks) == (task.id(), fields.chunks));
        let name = match earlier {
            Some(name) => name.to_string(),
            None => named(store.env.random.next_u128(), None),
        };
        if earlier.is_some() {
            upload.name = name;
        } else if !upload.begin(&record, name).await? {
            return Ok(false);
        }
        let written = upload.write_chunks(source, earlier.is_some()).await;
        written.map(|is_wanted| is_wanted.then_some(None))
    };
    upload.conclude(written).await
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
    let (task, mut waited) = (version.task, false);
    let yields = CopyName::parse(&copy.name).is_some_and(|name| name.job.0 > task.id().0);
    let clock = &task.store().env.clock;
    let end = clock.now() + YIELD_AFTER;
    while is_uploading(task, record, copy).await {
        if yields && clock.now() >= end {
            let text = "another job is still writing its copy; retrying";
            return Err(JobError::Retry(text.to_owned()));
        }
        waited = true;
        clock.sleep(POLL).await;
        if version.while_pending(tier, &copy.name).await?.is_none() {
            break;
        }
    }
    Ok(waited)
}

fn write_failed(version: &Version<'_>, tier: RemoteId, error: &impl ToString) -> JobError {
    let (store, cause) = (version.task.store(), error.to_string());
    store.remotes.report(tier, Err(&cause));
    let tier = name_of(store, tier);
    JobError::Retry(format!("failed to write to tier {tier}: {cause}"))
}

/// A copy that is being written.
struct Upload<'a> {
    version: &'a Version<'a>,
    tier: RemoteId,
    tier_store: TierStore,
    /// Empty until the intent is committed.
    name: String,
    /// The number of stored bytes.
    len: u64,
    /// The name of the bucket's description.
    description: String,
}

/// The result of writing the data: `None` if the copy is no longer wanted, and otherwise the
/// manifest that was written with it.
type Written = Result<Option<Option<Manifest>>, JobError>;

impl Upload<'_> {
    /// Commits the intent. `false` if the version has changed.
    async fn begin(&mut self, record: &ObjectRecord, name: String) -> Result<bool, JobError> {
        let intent = Amendment::BeginCopy {
            remote: self.tier,
            name: name.clone(),
        };
        let has_begun = self.version.amend(record, intent).await?;
        if has_begun {
            self.name = name;
        }
        Ok(has_begun)
    }

    /// Confirms the copy, keeps it for the next attempt, or cleans up.
    async fn conclude(&self, written: Written) -> Result<bool, JobError> {
        let result = match written {
            Ok(Some(manifest)) => self.confirm(manifest).await,
            other => other.map(|_| false),
        };
        match &result {
            _ if self.name.is_empty() => {}
            Ok(true) | Err(JobError::Interrupted) => {}
            Ok(false) => self.discard().await?,
            Err(error) => {
                let resumes =
                    format::chunk_count(self.len) > 1 && !matches!(error, JobError::Failed(_));
                if let Err(error) = self.abandon(resumes).await {
                    tracing::debug!(%error, "failed to clean up after a failed upload to a tier");
                }
            }
        }
        result
    }

    fn manifest(&self, record: &ObjectRecord, current: bool) -> Manifest {
        let (description, key) = (self.description.clone(), &self.version.at.key);
        Manifest::of(description, key, record, current, &self.name)
    }

    /// Writes the manifest, and confirms the copy for the very record that the manifest describes.
    /// `false` if the intent was condemned.
    async fn confirm(&self, mut written: Option<Manifest>) -> Result<bool, JobError> {
        for _ in 0..AMENDMENTS_MAX {
            let Some((record, current)) = self.pending().await? else {
                return Ok(false);
            };
            let manifest = self.manifest(&record, current);
            self.describe(Some(&manifest).filter(|new| written.as_ref() != Some(*new)))
                .await?;
            written = Some(manifest);
            let name = self.name.clone();
            let confirmation = Amendment::ConfirmCopy { name, current };
            if self.version.amend(&record, confirmation).await? {
                return Ok(true);
            }
        }
        Err(contended(&self.version.at.key))
    }

    /// Checks that the cluster still owns the tier, and writes the manifest if there is a new one.
    async fn describe(&self, manifest: Option<&Manifest>) -> Result<(), JobError> {
        let task = self.version.task;
        let (remotes, mut backoff) = (&task.store().remotes, task.backoff());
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
            // A copy of one chunk has little to lose.
            match format::chunk_count(self.len) > 1 {
                true => task.wait_out(&mut backoff, error).await?,
                false => return Err(error),
            }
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
            erase(self.version.task, self.tier, &self.name).await?;
        }
        Ok(())
    }

    /// Condemns the intent, unless the upload `resumes`, or a confirmation with an unknown outcome
    /// took effect.
    async fn abandon(&self, resumes: bool) -> Result<(), JobError> {
        let descriptions = &self.version.task.store().transfers.descriptions;
        let bucket = self.version.at.bucket;
        descriptions.upload_failed(self.tier, bucket).await;
        if resumes {
            return Ok(());
        }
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
