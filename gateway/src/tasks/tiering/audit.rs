//! Checks the copies on a tier against their records, and repairs them on request.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use enfilade_meta::api::command::Refusal;
use enfilade_meta::api::extension::Amendment;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteCopy, RemoteId};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::{Queue, ScannedVersion};
use enfilade_placement::Stamp;
use enfilade_remote::TierStore;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::check::{Check, ChunkState, PackData};
use super::inventory::{Descriptions, IN_FLIGHT, insist, require_owner};
use super::manifest::{BucketDescription, Manifest};
use super::members::{Reading, Vouchers};
use super::recover::Follower;
use super::sweep::Sweep;
use super::{Goal, Local, contended, place, reload, sync_manifest};
use crate::jobs::{DynHandler, Handler, JobError, JobSpec, TaskContext};
use crate::path::types::TierError;
use crate::store::tier::is_ours;
use crate::store::tier::pack::Slots;
use crate::store::tier::read::report;
use crate::store::{AMENDMENTS_MAX, Change};

/// The first word of the note about a repair.
pub(super) const REPAIRED: &str = "repaired";

/// The handler of an audit, a scrub or a sweep.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match *spec {
        JobSpec::Audit { tier, deep, repair } => {
            let depth = if deep { Depth::Deep } else { Depth::Quick };
            Some(Box::new(Audit {
                tier,
                depth,
                repair,
            }))
        }
        JobSpec::Sample { tier, repair } => {
            let depth = Depth::Sample;
            Some(Box::new(Audit {
                tier,
                depth,
                repair,
            }))
        }
        JobSpec::Scrub { tier } => Some(Box::new(Audit {
            tier,
            depth: Depth::Quick,
            repair: true,
        })),
        JobSpec::Sweep { tier, repair } => Some(Box::new(Sweep { tier, repair })),
        _ => None,
    }
}

/// The chunks that an audit downloads, besides those whose stored checksum is wrong.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Quick,
    /// The n-th chunk of a task with a probability of 1/n: about 20 of a hundred million.
    Sample,
    Deep,
}

struct Audit {
    tier: RemoteId,
    depth: Depth,
    repair: bool,
}

impl Handler for Audit {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        if self.repair {
            require_owner(task.store(), self.tier).await?;
        }
        let root = task.store().view.refresh().await?;
        let pass = Pass {
            job: self,
            task,
            tier_store: task.store().remotes.tier(self.tier).await?,
            described: Mutex::default(),
            chunks: AtomicU64::new(0),
            descriptions: OnceCell::new(),
            members: Vouchers::new(),
        };
        let buckets = root.buckets.values().map(|it| (it.clone(), String::new()));
        let select = |_: &Bucket, version: &ScannedVersion| {
            let copies = version.record.residency().copies.iter();
            let copies = copies.filter(|it| it.remote == self.tier && it.state.is_confirmed());
            Some(copies.cloned().collect::<Vec<_>>()).filter(|copies| !copies.is_empty())
        };
        let visit = |bucket, version, copies| pass.visit(bucket, version, copies);
        task.scan(buckets.collect(), select, visit).await
    }
}

/// One run of an audit's task.
struct Pass<'a> {
    job: &'a Audit,
    task: &'a TaskContext,
    tier_store: TierStore,
    /// The bucket descriptions that were found intact.
    described: Mutex<HashSet<String>>,
    /// The chunks that could have been downloaded so far.
    chunks: AtomicU64,
    /// Loaded for the first pack.
    descriptions: OnceCell<Descriptions>,
    /// The members of packs whose manifests match their records.
    members: Vouchers<ChunkState>,
}

/// A copy under audit.
struct Subject<'a> {
    bucket: &'a Bucket,
    at: ObjectKey,
    stamp: Stamp,
    name: &'a str,
}

impl Pass<'_> {
    async fn visit(
        &self,
        bucket: Bucket,
        ScannedVersion { key, record, .. }: ScannedVersion,
        copies: Vec<RemoteCopy>,
    ) -> Result<(), JobError> {
        let mut finding = Ok(());
        for copy in &copies {
            let subject = Subject {
                bucket: &bucket,
                at: ObjectKey::new(bucket.id, key.as_str()),
                stamp: record.stamp,
                name: &copy.name,
            };
            // Boxed, because scans hold many of these futures.
            match Box::pin(self.audit(&subject, &record, copy)).await {
                Err(JobError::Failed(cause)) => {
                    self.raise_alert(&subject, &cause);
                    finding = Err(JobError::Failed(cause));
                }
                result => result?,
            }
        }
        self.task.progress(|progress| {
            progress.objects += 1;
            progress.bytes += record.len;
        });
        finding
    }

    /// # Errors
    /// `Failed` with a finding that was not repaired.
    async fn audit(
        &self,
        subject: &Subject<'_>,
        record: &ObjectRecord,
        copy: &RemoteCopy,
    ) -> Result<(), JobError> {
        let was_damaged = copy.state == CopyState::Damaged;
        let is_deep = self.job.depth == Depth::Deep;
        let examine = |pack| Box::pin(self.examine(pack));
        let shared = self.members.redeem(subject.name, examine).await?;
        let shared = shared.filter(|_| !was_damaged);
        let cause = match insist(|| self.check_data(subject, record, shared)).await {
            Ok(is_online) if was_damaged && !(is_deep && is_online) => {
                "an earlier check found it so".to_owned()
            }
            Ok(is_online) => {
                if is_deep && !is_online {
                    self.task
                        .skip("archived, so checked only by length and stored checksum");
                }
                if was_damaged {
                    self.mark(subject, false).await?;
                }
                return match shared {
                    Some(_) => Ok(()),
                    None => self.audit_manifest(subject).await,
                };
            }
            Err(TierError::Damaged(cause)) => cause,
            Err(error) => return Err(error.into()),
        };
        if !self.mark(subject, true).await? {
            return Ok(());
        }
        let finding = format!("the copy is damaged: {}", cause.replace(subject.name, "*"));
        if !self.job.repair {
            return Err(JobError::Failed(finding));
        }
        match self.replace(subject).await {
            Err(JobError::Failed(_)) => Err(JobError::Failed(format!(
                "no intact copy is left to repair it from; {finding}"
            ))),
            // The hourly pass of the tiering job finishes the repair.
            Err(JobError::Waiting(cause)) => Err(JobError::Failed(format!(
                "not repaired yet, because {cause}; {finding}"
            ))),
            result => result.map(|()| self.repaired(subject, &finding)),
        }
    }

    /// Finds the members of a pack that the scan will reach, and that need no request of their own
    /// but for a download.
    async fn examine(&self, pack: &str) -> Result<Option<(Slots, ChunkState)>, JobError> {
        let (store, tier_store) = (self.task.store(), &self.tier_store);
        let descriptions = self
            .descriptions
            .get_or_try_init(|| Descriptions::load(tier_store));
        let (descriptions, root) = (descriptions.await?, &store.view.root());
        self.task.pace(0).await;
        let reading = &Reading::of(tier_store, pack).await?;
        let Some(data) = &PackData::find(tier_store, pack).await? else {
            return Ok(None);
        };
        let candidate = |slot| {
            let found = reading
                .unchanged(slot)
                .filter(|it| descriptions.is_intact(&it.bucket))?;
            let at = ObjectKey::new(
                descriptions.bucket(root, &found.bucket)?.id,
                found.key.as_str(),
            );
            self.task.is_ahead(&at).then(|| (slot, at, found.clone()))
        };
        let compare = |(slot, at, found): (u8, ObjectKey, Manifest)| async move {
            let matches = |(record, current): &(ObjectRecord, bool)| {
                let wanted =
                    Manifest::of(found.bucket.clone(), &at.key, record, *current, &found.name);
                record
                    .residency()
                    .copies
                    .iter()
                    .any(|it| it.name == found.name)
                    && found == wanted
                    && data.covers(slot, &at.key, record.stored_len())
            };
            let latest = reload(store, &at, found.stamp).await?;
            Ok::<_, JobError>(latest.filter(matches).map(|_| slot))
        };
        let candidates = Vec::from_iter((0..=u8::MAX).filter_map(candidate));
        let compared = stream::iter(candidates)
            .map(compare)
            .buffer_unordered(IN_FLIGHT);
        let slots: Vec<_> = compared.boxed().try_collect().await?;
        Ok(Some((slots.into_iter().flatten().collect(), data.state())))
    }

    /// Returns whether all chunks are online.
    async fn check_data(
        &self,
        subject: &Subject<'_>,
        record: &ObjectRecord,
        shared: Option<ChunkState>,
    ) -> Result<bool, TierError> {
        let downloads = |_| match self.job.depth {
            Depth::Quick => false,
            Depth::Sample => {
                let count = self.chunks.fetch_add(1, Ordering::Relaxed) + 1;
                self.task
                    .store()
                    .env
                    .random
                    .next_u64()
                    .is_multiple_of(count)
            }
            Depth::Deep => true,
        };
        let check = Check {
            task: self.task,
            tier: self.job.tier,
            tier_store: &self.tier_store,
            name: subject.name,
            key: &subject.at.key,
            len: record.stored_len(),
            downloads: &downloads,
            shared,
        };
        check.run().await
    }

    async fn audit_manifest(&self, subject: &Subject<'_>) -> Result<(), JobError> {
        let (store, tier) = (self.task.store(), self.job.tier);
        if self.check_manifest(subject).await?.is_none() {
            return Ok(());
        }
        // A queued update may explain the difference, or may have just removed it.
        let queue = Queue::Manifests(tier);
        let partitions = store.metadata.work().status().await?;
        let queued = partitions
            .iter()
            .any(|status| status.queue(queue).is_some());
        let finding = match self.check_manifest(subject).await? {
            None => return Ok(()),
            Some(ManifestFault::Stale) if queued && !self.job.repair => None,
            Some(ManifestFault::Inherited) if queued => None,
            Some(ManifestFault::Inherited) => {
                let text = "the former owner's manifest differs from the record; run `enfilade \
                            tier recover`";
                return Err(JobError::Failed(text.to_owned()));
            }
            Some(ManifestFault::Stale) => Some("the manifest does not match the record".to_owned()),
            Some(ManifestFault::Unreadable(cause)) => Some(cause.replace(subject.name, "*")),
        };
        let Some(finding) = finding else {
            self.task
                .skip("the manifest differs while its update may be queued");
            return Ok(());
        };
        if !self.job.repair {
            return Err(JobError::Failed(finding));
        }
        store
            .transfers
            .descriptions
            .upload_failed(tier, subject.bucket.id)
            .await;
        sync_manifest(store, tier, &subject.at, subject.stamp).await?;
        self.repaired(subject, &finding);
        Ok(())
    }

    /// Compares the manifest with the latest record, and reads the description that it names.
    async fn check_manifest(
        &self,
        subject: &Subject<'_>,
    ) -> Result<Option<ManifestFault>, JobError> {
        let read = async {
            let manifest = insist(|| Manifest::read(&self.tier_store, subject.name)).await?;
            if !self.described.lock().contains(&manifest.bucket) {
                insist(|| BucketDescription::read(&self.tier_store, &manifest.bucket)).await?;
                self.described.lock().insert(manifest.bucket.clone());
            }
            Ok(manifest)
        };
        let found = read.await;
        let Some((record, current)) = self.reload(subject).await? else {
            return Ok(None);
        };
        match found {
            Ok(found) => {
                // A recovered version's manifest names the description of the former cluster.
                let (bucket, key) = (found.bucket.clone(), &subject.at.key);
                let wanted = Manifest::of(bucket, key, &record, current, subject.name);
                if found == wanted {
                    return Ok(None);
                }
                let follower = Follower {
                    task: self.task,
                    tier: self.job.tier,
                    tier_store: &self.tier_store,
                    dry_run: true,
                    agreed_ms: self.task.store().metadata.agreed_ms().await?,
                };
                let is_behind = follower.is_behind(subject.bucket, &record, current, &found);
                let is_inherited = !is_ours(self.task.store(), self.job.tier, subject.name);
                Ok(Some(match is_inherited && is_behind.await? {
                    true => ManifestFault::Inherited,
                    false => ManifestFault::Stale,
                }))
            }
            Err(TierError::Damaged(cause)) => Ok(Some(ManifestFault::Unreadable(cause))),
            Err(error) => Err(error.into()),
        }
    }

    /// The latest record and whether it is current; `None` once the copy was released.
    async fn reload(
        &self,
        subject: &Subject<'_>,
    ) -> Result<Option<(ObjectRecord, bool)>, JobError> {
        let found = reload(self.task.store(), &subject.at, subject.stamp).await?;
        Ok(found.filter(|(record, _)| {
            let mut copies = record.residency().copies.iter();
            copies.any(|copy| copy.name == subject.name)
        }))
    }

    async fn mark(&self, subject: &Subject<'_>, damaged: bool) -> Result<bool, JobError> {
        let name = subject.name.to_owned();
        self.amend(subject, Amendment::MarkCopy { name, damaged })
            .await
    }

    /// Amends the latest record. Returns `false` if the copy was released.
    async fn amend(&self, subject: &Subject<'_>, change: Amendment) -> Result<bool, JobError> {
        for _ in 0..AMENDMENTS_MAX {
            let Some((record, _)) = self.reload(subject).await? else {
                return Ok(false);
            };
            let (task, key) = (self.task, &subject.at.key);
            let op = task.store().amendment(&record, change.clone());
            let change = Change::Amended(&record, &change);
            match task.write(subject.bucket, key, None, op, change).await? {
                Ok(_) => return Ok(true),
                Err(Refusal::StaleVersion) => {}
                Err(refusal) => return Err(place::refused(refusal)),
            }
        }
        Err(contended(&subject.at.key))
    }

    /// Writes a new copy from any intact location, and releases the damaged one.
    async fn replace(&self, subject: &Subject<'_>) -> Result<(), JobError> {
        let Some((record, _)) = self.reload(subject).await? else {
            return Ok(());
        };
        let (remote, name) = (self.job.tier, subject.name.to_owned());
        let goal = Goal {
            copies: vec![remote],
            local: Local::Unchanged,
        };
        // A placement would pass over a tier that was claimed since the audit began.
        self.task.store().remotes.owned_tier(remote).await?;
        place(self.task, subject.bucket, &subject.at.key, record, &goal).await?;
        // The damaged copy remains if the tier already had a second, verified one.
        let keep = vec![remote];
        self.amend(subject, Amendment::DropCopy { remote, name, keep })
            .await
            .map(drop)
    }

    fn repaired(&self, subject: &Subject<'_>, finding: &str) {
        let (bucket, key) = (&subject.bucket.name, &subject.at.key);
        let note = format!("{REPAIRED} {bucket}/{key}: {finding}");
        self.task.progress(|progress| progress.note(note));
        self.raise_alert(subject, finding);
    }

    /// Nobody reads the output of a scrub, and a tier that loses copies needs attention even if all
    /// were repaired.
    fn raise_alert(&self, subject: &Subject<'_>, finding: &str) {
        if matches!(self.task.spec(), JobSpec::Scrub { .. }) {
            let damage = TierError::Damaged(finding.to_owned());
            report(self.task.store(), self.job.tier, &subject.at, damage);
        }
    }
}

enum ManifestFault {
    /// The manifest or the bucket's description is missing or corrupt.
    Unreadable(String),
    /// The manifest is intact, but describes an earlier state of the version.
    Stale,
    /// A former owner wrote the manifest, and a recovery would change the record to match it.
    Inherited,
}
