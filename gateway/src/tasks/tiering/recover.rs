//! Recreates buckets and records from the manifests on a tier. Only the tier's owner writes to it,
//! and only manifests.
//!
//! A walk of the tier imports copies and updates known versions (`follow`). A scan of the records
//! then removes the copies that were deleted (`prune`).

mod follow;
mod packs;
mod prune;

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use enfilade_meta::api::command::{ImportAs, KeyOp, Refusal, Versioning};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey, OBJECT_LOCK};
use enfilade_meta::api::extension::KeySource;
use enfilade_meta::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_meta::api::residency::{CopyState, RemoteId};
use enfilade_meta::api::root::{Bucket, RootCommand, RootRefusal};
use enfilade_meta::api::work::ScanCursor;
use enfilade_remote::TierStore;
use tokio::sync::Mutex;

pub(super) use self::follow::Follower;
use super::inventory::{self, Descriptions, ListedCopy, Releases, Verdict};
use super::manifest::{BucketDescription, Manifest};
use super::members::Vouchers;
use super::{reload, sync_manifest, undone};
use crate::jobs::{self, DynHandler, Handler, JobError, JobSpec, READ_ONLY, TaskContext};
use crate::store::tier::format::crc64;
use crate::store::tier::is_ours;
use crate::store::{Change, Store};

/// The locks that serialize the work on each key: four for every visit in flight.
const TURNS: usize = 4 * inventory::IN_FLIGHT;

const CONFLICT: &str =
    "it would replace a version that this cluster holds; delete that and recover again";

/// The handler of a recovery.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    match *spec {
        JobSpec::Recover { tier, dry_run } => Some(Box::new(Recover { tier, dry_run })),
        _ => None,
    }
}

struct Recover {
    tier: RemoteId,
    dry_run: bool,
}

impl Recover {
    /// The body of the [`READ_ONLY`] document of the buckets that a recovery of this tier creates.
    fn mark(&self) -> Bytes {
        format!("{{\"recover\":\"{}\"}}", self.tier).into()
    }
}

impl Handler for Recover {
    async fn run(&self, task: &TaskContext) -> Result<(), JobError> {
        let store = task.store();
        let owns = store.remotes.confirm_owner(self.tier).await?;
        let tier_store = store.remotes.tier(self.tier).await?;
        // An unmounted folder or an emptied bucket must not pass as a tier without copies.
        tier_store.expected_marker().await?;
        let releases = Releases::new(self.tier);
        releases.refresh(store).await?;
        let recovery = Recovery {
            job: self,
            task,
            descriptions: Descriptions::load(&tier_store).await?,
            tier_store: &tier_store,
            releases,
            agreed_ms: store.metadata.agreed_ms().await?,
            created: Mutex::default(),
            turns: std::array::from_fn(|_| Mutex::default()),
            removed: Default::default(),
            live: Vouchers::new(),
        };
        // The walk saves the name of a copy, and the scan its cursor.
        let cursor: Option<ScanCursor> = serde_json::from_slice(&task.checkpoint()).ok();
        if cursor.is_none() {
            if !owns && !self.dry_run {
                recovery.update_buckets().await?;
            }
            let prepare = |members| Box::pin(recovery.find_unreleased(members));
            inventory::walk(task, &tier_store, prepare, |copy| recovery.visit(copy)).await?;
        }
        let result = recovery.prune(cursor).await;
        recovery.note_removals();
        result
    }

    /// Makes the buckets writable, including those of an earlier run that was cancelled.
    async fn finish(&self, store: &Store) -> Result<(), JobError> {
        store.view.refresh().await?;
        let (documents, mark) = (store.view.documents(), self.mark());
        for (bucket, document) in documents.of_buckets(READ_ONLY) {
            if document.body == mark && !self.dry_run {
                let edits = vec![DocumentEdit::delete(DocumentKey::bucket(bucket, READ_ONLY))];
                let expected = None;
                propose(store, RootCommand::EditDocuments { edits, expected }).await?;
            }
        }
        Ok(())
    }
}

/// One run of a recovery's task.
struct Recovery<'a> {
    job: &'a Recover,
    task: &'a TaskContext,
    tier_store: &'a TierStore,
    descriptions: Descriptions,
    releases: Releases,
    /// The agreed time at the start. A retention that ends later counts as active.
    agreed_ms: u64,
    /// The buckets that this run has created. The lock serializes changes to buckets.
    created: Mutex<HashSet<String>>,
    turns: [Mutex<()>; TURNS],
    /// The deleted copies whose versions remain, and those that were the last of their version.
    removed: [AtomicU64; 2],
    /// The members of packs that were found not to be deleted.
    live: Vouchers<()>,
}

impl Recovery<'_> {
    async fn visit(&self, copy: ListedCopy) -> Result<Verdict, JobError> {
        let store = self.task.store();
        if is_ours(store, self.job.tier, &copy.name) {
            return Ok(Verdict::Passed);
        }
        if copy.has_tombstone || self.releases.contains(&copy).await {
            return Ok(Verdict::Skipped("the copy was deleted"));
        }
        if !copy.has_manifest {
            self.note(format!("copy {} has no manifest", copy.name));
            let reason = "no manifest; the upload may not have finished";
            return Ok(Verdict::Skipped(reason));
        }
        let (name, is_listed) = (&copy.name, copy.has_own_manifest);
        let manifest = match copy.indexed.as_deref() {
            Some(indexed) => indexed.clone(),
            None => follow::read_manifest(self.tier_store, name, is_listed).await?,
        };
        if !(1..=KEY_LEN_MAX).contains(&manifest.key.len()) {
            return Err(JobError::Failed(
                "its manifest has an invalid key".to_owned(),
            ));
        }
        let _turn = self.turn(&manifest.key).lock().await;
        let root = store.view.root();
        let bucket = self.descriptions.bucket(&root, &manifest.bucket);
        if self.is_undone(bucket, &manifest).await? {
            return Ok(Verdict::Skipped(undone::UNDONE));
        }
        let Some(bucket) = bucket else {
            return self.add(&copy, &manifest).await;
        };
        if self.created.lock().await.contains(&bucket.name) {
            return self.add(&copy, &manifest).await;
        }
        // Boxed, because a walk holds many of these futures.
        Box::pin(self.revisit(bucket, &copy, &manifest)).await
    }

    /// Whether a restore has undone the write of a version. One that the cluster holds was only
    /// changed later, and may have a stronger lock.
    async fn is_undone(
        &self,
        bucket: Option<&Bucket>,
        manifest: &Manifest,
    ) -> Result<bool, JobError> {
        let store = self.task.store();
        let until_ms = undone::until_ms(store, &manifest.name)?;
        if until_ms.is_none_or(|until_ms| manifest.modified_ms <= until_ms) {
            return Ok(false);
        }
        let Some(bucket) = bucket else {
            return Ok(true);
        };
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        Ok(reload(store, &at, manifest.stamp).await?.is_none())
    }

    /// Visits a copy whose bucket existed before this run.
    async fn revisit(
        &self,
        bucket: &Bucket,
        copy: &ListedCopy,
        manifest: &Manifest,
    ) -> Result<Verdict, JobError> {
        let (store, stamp) = (self.task.store(), manifest.stamp);
        let at = ObjectKey::new(bucket.id, manifest.key.as_str());
        let state = inventory::reference(store, &at, stamp, &copy.name).await?;
        let (mut verdict, mut is_reconciled) = (Verdict::Passed, false);
        let follower = self.follower();
        if !state.is_some_and(CopyState::is_confirmed) {
            // Importing a released copy would bring back a version whose data is being collected.
            if !copy.is_unreleased && self.releases.explain(store, self.tier_store, copy).await? {
                return Ok(Verdict::Skipped("the copy was deleted"));
            }
            if manifest.null_version
                && let Some(rival) = inventory::rival(store, &at, stamp).await?
            {
                // The import releases the older of the two, which is right only if both come from
                // the tier, and takes effect only for the owner.
                let (tier, is_newer) = (self.job.tier, rival.stamp > stamp);
                let is_own = !inventory::has_inherited_copy(store, &rival);
                let stays = match is_own {
                    true => inventory::predates_restore(store, tier, &copy.name),
                    false => !store.remotes.owns(tier),
                };
                if is_newer && stays {
                    return Ok(Verdict::Skipped("a newer version has replaced it"));
                } else if is_own {
                    let text = format!("{}/{}: {CONFLICT}", bucket.name, at.key);
                    return Err(JobError::Failed(text));
                }
            }
            if store.remotes.owns(self.job.tier) && !self.job.dry_run {
                is_reconciled = follower.reconcile(bucket, manifest).await?;
            }
            verdict = self.add(copy, manifest).await?;
            if self.job.dry_run {
                return Ok(verdict);
            }
        } else if jobs::read_only::applies(&store.view.documents(), bucket) {
            // The run that imported it has not reported it.
            verdict = self.add(copy, manifest).await?;
        }
        let updated = match is_reconciled {
            // A client may have changed the version just before it got the copy.
            true => sync_manifest(store, self.job.tier, &at, stamp).await?,
            false => follower.update(bucket, manifest, &self.releases).await?,
        };
        if follower.is_overwritten(bucket, manifest).await? {
            let reason = "not made current, because this cluster has written a newer version";
            self.task.skip(reason);
        }
        Ok(match verdict {
            Verdict::Passed if updated => Verdict::Counted(0),
            verdict => verdict,
        })
    }

    /// Adds a copy to its version, which it creates if necessary.
    async fn add(&self, copy: &ListedCopy, manifest: &Manifest) -> Result<Verdict, JobError> {
        let complete = copy.chunks >= copy.id.chunks;
        let bucket = match self.job.dry_run {
            true => self.preview(manifest)?,
            false => self.import(manifest, complete).await?,
        };
        self.check_key(manifest).await;
        if !complete {
            return Err(JobError::Failed(format!(
                "{bucket}/{}: only {} of its {} chunks are on the tier",
                manifest.key, copy.chunks, copy.id.chunks
            )));
        }
        Ok(Verdict::Counted(manifest.len))
    }

    const fn follower(&self) -> Follower<'_> {
        Follower {
            task: self.task,
            tier: self.job.tier,
            tier_store: self.tier_store,
            dry_run: self.job.dry_run,
            agreed_ms: self.agreed_ms,
        }
    }

    fn turn(&self, key: &str) -> &Mutex<()> {
        &self.turns[(crc64(&[key.as_bytes()]) % TURNS as u64) as usize]
    }

    fn note(&self, text: String) {
        self.task.progress(|progress| progress.note(text));
    }

    fn note_removals(&self) {
        let kinds = [
            "copies were deleted on the tier; their versions keep their other data",
            "versions were deleted on the tier, and so in this cluster",
        ];
        for (count, kind) in self.removed.iter().zip(kinds) {
            if let count @ 1.. = count.load(Ordering::Relaxed) {
                self.note(format!("{count} {kind}"));
            }
        }
    }

    /// Gives the buckets of an earlier recovery their newer settings. A cluster that owns another
    /// tier may have changed them itself, and only gains object lock.
    async fn update_buckets(&self) -> Result<(), JobError> {
        let store = self.task.store();
        let (root, documents) = (store.view.root(), store.view.documents());
        let tiers = store.remotes.all();
        let follows = !tiers.iter().any(|tier| tier.is_owned(&root, &documents));
        for bucket in root.buckets.values() {
            let Some(settings) = self.descriptions.inherited(&root, bucket) else {
                continue;
            };
            let mut edits = Vec::new();
            for (kind, body) in settings.documents() {
                let key = DocumentKey::bucket(bucket.id, kind);
                let differs = match documents.get(&key) {
                    Some(own) => follows && own.body != body,
                    None => follows || kind == OBJECT_LOCK,
                };
                edits.extend(differs.then(|| DocumentEdit::put(key, body)));
            }
            let (own, wanted) = (bucket.versioning, settings.versioning);
            let is_stricter = own == Versioning::Off || wanted == Versioning::Enabled;
            if own != wanted && is_stricter {
                set_versioning(store, bucket, wanted).await?;
            }
            if !edits.is_empty() {
                let expected = None;
                propose(store, RootCommand::EditDocuments { edits, expected }).await?;
            }
        }
        Ok(())
    }

    /// Returns the name of the bucket that would receive the version.
    fn preview(&self, manifest: &Manifest) -> Result<String, JobError> {
        let root = self.task.store().view.root();
        if let Some(bucket) = self.descriptions.bucket(&root, &manifest.bucket) {
            return Ok(bucket.name.clone());
        }
        let name = self.descriptions.settings(&manifest.bucket)?.name;
        if root.buckets.contains_key(&name) {
            return Err(name_taken(&name));
        }
        Ok(name)
    }

    /// Returns the name of the bucket that received the version. An incomplete copy is imported as
    /// damaged, so that reads report the loss instead of a missing key.
    async fn import(&self, manifest: &Manifest, complete: bool) -> Result<String, JobError> {
        let bucket = self.bucket(manifest).await?;
        let mut record = manifest.to_record(self.job.tier);
        if !complete {
            let mut residency = record.residency().clone();
            for copy in &mut residency.copies {
                copy.state = CopyState::Damaged;
            }
            record = record.into_remote(manifest.extensions.clone(), residency);
        }
        let op = KeyOp::Import {
            record: Box::new(record),
            placement: ImportAs::Original {
                current: manifest.current,
            },
        };
        let change = Change::Adopted(&manifest.extensions);
        let outcome = self.task.write(&bucket, &manifest.key, None, op, change);
        let cause = match outcome.await? {
            Ok(_) => return Ok(bucket.name),
            Err(Refusal::PreconditionFailed) => CONFLICT.to_owned(),
            Err(Refusal::InvalidExtension) => "its manifest is inconsistent".to_owned(),
            Err(refusal) => refusal.to_string(),
        };
        Err(JobError::Failed(format!(
            "{}/{}: {cause}",
            bucket.name, manifest.key
        )))
    }

    /// Finds or creates the bucket of a version. Its description may predate its versioning.
    async fn bucket(&self, manifest: &Manifest) -> Result<Bucket, JobError> {
        let store = self.task.store();
        let find = || {
            self.descriptions
                .bucket(&store.view.root(), &manifest.bucket)
                .cloned()
        };
        let fits = |bucket: &Bucket| {
            let keeps = manifest.null_version || bucket.versioning != Versioning::Off;
            keeps && bucket.pending.is_none()
        };
        if let Some(bucket) = find().filter(fits) {
            return Ok(bucket);
        }
        let mut created = self.created.lock().await;
        if find().is_none() {
            let settings = self.descriptions.settings(&manifest.bucket)?;
            let name = settings.name.clone();
            self.create(settings).await?;
            created.insert(name);
        }
        if let Some(bucket) = find().filter(|bucket| !fits(bucket)) {
            let versioning = bucket.pending.unwrap_or(Versioning::Enabled);
            set_versioning(store, &bucket, versioning).await?;
        }
        let changing = || JobError::Retry("a recovered bucket is being changed".to_owned());
        find().filter(fits).ok_or_else(changing)
    }

    async fn create(&self, settings: BucketDescription) -> Result<(), JobError> {
        let (store, name) = (self.task.store(), &settings.name);
        if store.view.root().buckets.contains_key(name) {
            return Err(name_taken(name));
        }
        let documents = settings
            .documents()
            .into_iter()
            .chain([(READ_ONLY, self.job.mark())]);
        let create = RootCommand::CreateBucketWith {
            name: name.clone(),
            owner: settings.owner.clone(),
            created_ms: settings.created_ms,
            versioning: settings.versioning,
            documents: documents
                .map(|(kind, body)| (kind.to_owned(), body))
                .collect(),
        };
        propose(store, create).await?;
        if settings.created_ms == 0 {
            self.note(format!(
                "a bucket's description is lost; its objects are in {name}"
            ));
        }
        let (name, etag) = (name.clone(), settings.etag);
        propose(store, RootCommand::SetEtag { name, etag }).await
    }

    /// Notes a data key that cannot be unwrapped yet. The version is recovered regardless.
    async fn check_key(&self, manifest: &Manifest) {
        let encryption = manifest.extensions.encryption();
        if let Some(encryption) = encryption.filter(|it| it.source != KeySource::Customer)
            && let Err(error) = self.task.store().kms.unwrap_key(encryption).await
        {
            self.note(format!(
                "some encrypted objects cannot be read yet: {error}; add the old keys with \
                 `enfilade keyring import FILE --other-cluster`"
            ));
        }
    }
}

async fn set_versioning(
    store: &Store,
    bucket: &Bucket,
    versioning: Versioning,
) -> Result<(), JobError> {
    let (name, id) = (bucket.name.clone(), bucket.id);
    let command = Box::new(RootCommand::SetVersioning {
        name: name.clone(),
        versioning,
    });
    propose(store, RootCommand::IfBucket { name, id, command }).await
}

fn name_taken(name: &str) -> JobError {
    JobError::Failed(format!(
        "this cluster has another bucket named {name}; delete it and recover again"
    ))
}

/// Proposes a root command, and waits until this gateway's view shows its effect.
async fn propose(store: &Store, command: RootCommand) -> Result<(), JobError> {
    let outcome = store.metadata.root(store.request(), command).await?;
    store.view.refresh().await?;
    outcome.map(drop).map_err(|refusal| {
        let text = format!("failed to change a recovered bucket: {refusal}");
        match refusal {
            RootRefusal::DocumentLimit(_) => JobError::Failed(text),
            _ => JobError::Retry(text),
        }
    })
}
