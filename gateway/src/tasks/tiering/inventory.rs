//! Enumerates the copies on a tier, and relates them to this cluster's buckets and queues.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::record::{ObjectRecord, VersionId};
use enfilade_meta::api::residency::{CopyState, RemoteId};
use enfilade_meta::api::root::{Bucket, RootView};
use enfilade_meta::api::work::{Item, Queue};
use enfilade_placement::{BucketId, PartitionId, Stamp};
use enfilade_remote::{Listed, RemoteError, TierStore};
use futures::{StreamExt, TryStreamExt, stream};

use super::erase::table_of;
use super::manifest::{BUCKETS, BucketDescription, Manifest};
use super::members::Reading;
use crate::jobs::{JobError, TaskContext};
use crate::path::types::TierError;
use crate::store::Store;
use crate::store::tier::format::{self, Component, CopyName, OBJECTS, crc64};
use crate::store::tier::pack::{self, Part};
use crate::store::tier::{is_ours, name_of};

/// The most copies that a walk holds in memory, at about 500 bytes each. A larger folder is listed
/// once per page, which adds a listing request per copy only beyond two billion copies on a tier.
const PAGE: usize = 20_000;

/// Copies that are examined at the same time.
pub(super) const IN_FLIGHT: usize = 16;

/// Copies between two checkpoints.
pub(super) const CHECKPOINT_EVERY: usize = 256;

/// Reads of an object before it counts as damaged: bytes may be corrupted in transit.
const READS: u32 = 3;

/// The most queue entries that a job remembers, at 16 bytes each.
const RELEASES_MAX: usize = 500_000;

/// The listed objects of one copy, or a whole pack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ListedCopy {
    pub(super) name: String,
    pub(super) id: CopyName,
    pub(super) has_manifest: bool,
    /// Whether the manifest is an object of its own, and not only in the index of a pack.
    pub(super) has_own_manifest: bool,
    pub(super) has_tombstone: bool,
    /// The manifest of a member, if the one in its pack's index is intact and the latest.
    pub(super) indexed: Option<Box<Manifest>>,
    /// Whether it was found unreferenced, and afterwards not released.
    pub(super) is_unreleased: bool,
    /// The number of chunks found, and one of them.
    pub(super) chunks: u64,
    pub(super) chunk: Option<Listed>,
    pub(super) bytes: u64,
    /// The latest modification of any of its objects, by the tier's clock.
    pub(super) modified_ms: u64,
}

impl ListedCopy {
    fn new(name: &str, id: CopyName) -> Self {
        Self {
            name: name.to_owned(),
            id,
            has_manifest: false,
            has_own_manifest: false,
            has_tombstone: false,
            indexed: None,
            is_unreleased: false,
            chunks: 0,
            chunk: None,
            bytes: 0,
            modified_ms: 0,
        }
    }

    fn add(&mut self, component: Component, listed: Listed) {
        self.bytes += listed.len;
        self.modified_ms = self.modified_ms.max(listed.modified_ms);
        match component {
            Component::Manifest => (self.has_manifest, self.has_own_manifest) = (true, true),
            Component::Tombstone => self.has_tombstone = true,
            Component::Chunk(_) => (self.chunks, self.chunk) = (self.chunks + 1, Some(listed)),
        }
    }

    /// Whether the copy was finished and is not marked as deleted.
    pub(super) const fn is_complete(&self) -> bool {
        self.has_manifest && !self.has_tombstone
    }
}

/// Whether a version has a confirmed copy that is inherited.
pub(super) fn has_inherited_copy(store: &Store, record: &ObjectRecord) -> bool {
    let mut copies = record.residency().copies.iter();
    copies.any(|copy| copy.state.is_confirmed() && !is_ours(store, copy.remote, &copy.name))
}

/// Whether a copy is inherited from this cluster as it was before a metadata restore.
pub(super) fn predates_restore(store: &Store, tier: RemoteId, name: &str) -> bool {
    let root = store.view.root();
    let is_earlier = |id: CopyName| id.cluster == root.cluster && id.incarnation < root.incarnation;
    CopyName::parse(name).is_some_and(is_earlier)
        || (store.remotes.get(tier)).is_some_and(|tier| tier.predates_restore(&root))
}

/// The key's `null` version, unless it has this stamp.
pub(super) async fn rival(
    store: &Store,
    at: &ObjectKey,
    stamp: Stamp,
) -> Result<Option<ObjectRecord>, JobError> {
    let found = store.metadata.record(at, Some(VersionId::Null)).await?;
    Ok(found.filter(|it| it.stamp != stamp))
}

/// Fails a repair unless this cluster owns the tier.
pub(super) async fn require_owner(store: &Store, tier: RemoteId) -> Result<(), JobError> {
    match store.remotes.confirm_owner(tier).await? {
        true => Ok(()),
        false => Err(JobError::Failed(format!(
            "cannot repair tier {}: another cluster owns it; see `enfilade tier claim --help`",
            name_of(store, tier)
        ))),
    }
}

/// The result of a visit to one copy, for the job's counters.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The copy needs no action.
    Passed,
    /// The job acted on this many bytes, or would do so.
    Counted(u64),
    /// The job left the copy alone, for this reason.
    Skipped(&'static str),
}

/// Visits every copy on the tier from the task's checkpoint on. `Failed` is counted and passed.
/// `prepare` first gets all members of a pack together.
pub(super) async fn walk<P, F>(
    task: &TaskContext,
    tier_store: &TierStore,
    prepare: impl Fn(Vec<ListedCopy>) -> P + Send + Sync,
    visit: impl Fn(ListedCopy) -> F + Send + Sync,
) -> Result<(), JobError>
where
    P: Future<Output = Result<Vec<ListedCopy>, JobError>> + Send,
    F: Future<Output = Result<Verdict, JobError>> + Send,
{
    let mut last = String::from_utf8_lossy(&task.checkpoint()).into_owned();
    let mut folder = last
        .get(..2)
        .and_then(|hex| u16::from_str_radix(hex, 16).ok())
        .unwrap_or(0);
    let mut unsaved = 0;
    let visits = async {
        while folder < 256 {
            let page = list_page(tier_store, folder, &last, PAGE).await?;
            folder += u16::from(page.len() < PAGE);
            let (prepare, visit) = (&prepare, &visit);
            let start = |listed: ListedCopy| async move {
                let (name, mut results) = (listed.name.clone(), Vec::new());
                task.pace(0).await;
                match copies_of(tier_store, listed).await {
                    Ok(copies) => match prepare(copies).await {
                        Ok(copies) => {
                            let visits = stream::iter(copies).map(visit).buffered(IN_FLIGHT);
                            results = visits.boxed().collect().await;
                        }
                        Err(error) => results.push(Err(error)),
                    },
                    Err(TierError::Offline(_)) => results.push(Ok(Verdict::Skipped(ARCHIVED))),
                    Err(error) => results.push(Err(error.into())),
                }
                (name, results)
            };
            let mut results = stream::iter(page).map(start).buffered(IN_FLIGHT).boxed();
            while let Some((name, mut results)) = results.next().await {
                // A pack is counted once, when no member needs another attempt.
                results.sort_by_key(|it| matches!(it, Ok(_) | Err(JobError::Failed(_))));
                let copies = results.len();
                (results.into_iter()).try_for_each(|result| count(task, &name, result))?;
                (last, unsaved) = (name, unsaved + copies);
                // A renewal of the lease stores the counts, which a later attempt must not repeat.
                task.mark(last.as_bytes());
                if unsaved >= CHECKPOINT_EVERY {
                    task.save(Bytes::from(last.clone())).await?;
                    unsaved = 0;
                }
            }
        }
        Ok(())
    };
    let result = visits.await;
    if unsaved > 0 {
        task.save(last.into()).await?;
    }
    result
}

/// The reason for passing data whose owner only its bytes could tell.
pub(super) const ARCHIVED: &str = "archived, and without a manifest";

/// A copy, or the members of a pack. Those that a repack has erased are left out.
async fn copies_of(
    tier_store: &TierStore,
    listed: ListedCopy,
) -> Result<Vec<ListedCopy>, TierError> {
    let (pack, id) = (listed.name.as_str(), listed.id);
    if id.slot.is_none() {
        return Ok(vec![listed]);
    }
    let Reading {
        folder,
        table,
        mut indexed,
    } = Reading::of(tier_store, pack).await?;
    let find = |part: Part| {
        let names = [part.object(pack), part.spare(pack)];
        names.iter().find_map(|name| folder.objects.get(name))
    };
    let (data, index) = (find(Part::Data), find(Part::Index));
    let mut members = BTreeMap::new();
    let new = |slot| {
        let id = CopyName {
            slot: Some(slot),
            ..id
        };
        ListedCopy::new(&pack::member_name(pack, slot), id)
    };
    if data.or(index).is_some() {
        let vanished = || TierError::Unavailable(format!("pack {pack} changed while it was read"));
        let table = match table {
            Some(table) => table,
            None => table_of(tier_store, pack).await?.ok_or_else(vanished)?,
        };
        for slot in table.slots.into_keys() {
            let member = members.entry(slot).or_insert_with(|| new(slot));
            member.has_manifest = index.is_some();
            if !folder.has_manifest(&member.name) {
                member.indexed = indexed.remove(&slot).map(Box::new);
            }
            (member.chunks, member.chunk) = (data.is_some().into(), data.cloned());
        }
    }
    let (is_whole, share) = (!members.is_empty(), members.len().max(1) as u64);
    for member in members.values_mut() {
        member.bytes = data.map_or(0, |data| data.len / share);
        member.modified_ms = data.or(index).map_or(0, |object| object.modified_ms);
    }
    for object in folder.objects.values() {
        let file = object.name.rsplit('/').next().unwrap_or_default();
        let describes = |slot: &u8| Component::Manifest.object(&new(*slot).name) == object.name;
        let described = file.get(..3).and_then(|slot| slot.parse().ok());
        let manifest = described
            .filter(describes)
            .map(|it| (it, Component::Manifest));
        let tombstones = pack::released_by(&object.name).iter();
        for (slot, component) in (tombstones.map(|it| (it, Component::Tombstone))).chain(manifest) {
            if !is_whole || members.contains_key(&slot) {
                let member = members.entry(slot).or_insert_with(|| new(slot));
                member.add(component, object.clone());
            }
        }
    }
    Ok(members.into_values().collect())
}

fn count(
    task: &TaskContext,
    name: &str,
    result: Result<Verdict, JobError>,
) -> Result<(), JobError> {
    match result {
        Ok(Verdict::Passed) => {}
        Ok(Verdict::Skipped(reason)) => task.skip(reason),
        Ok(Verdict::Counted(bytes)) => task.progress(|progress| {
            progress.objects += 1;
            progress.bytes += bytes;
        }),
        // The random part is enough to find the objects.
        Err(JobError::Failed(cause)) => {
            task.count_failure(&format!("copy {}", name.get(..32).unwrap_or(name)), &cause);
        }
        Err(error) => return Err(error),
    }
    task.progress(|progress| progress.scanned += 1);
    Ok(())
}

/// The first `limit` copies and packs of a folder whose names follow `after`. The listing may be
/// unordered.
pub(super) async fn list_page(
    tier_store: &TierStore,
    folder: u16,
    after: &str,
    limit: usize,
) -> Result<Vec<ListedCopy>, RemoteError> {
    let folder = format!("{OBJECTS}{folder:02x}");
    // The manifest sorts last among the objects of a copy.
    let start = Some(Component::Manifest.object(after));
    let start = start.filter(|start| !after.is_empty() && start.starts_with(&folder));
    let mut listing = tier_store.list(&folder, start.as_deref());
    let mut page = BTreeMap::<String, ListedCopy>::new();
    while let Some(listed) = listing.try_next().await? {
        let object = listed.name.clone();
        let in_pack = || Some((object.split('/').nth(2)?, None));
        let parsed = Component::parse(&object).map(|(name, component)| (name, Some(component)));
        let Some((name, component)) = parsed.or_else(in_pack).filter(|(name, _)| *name > after)
        else {
            continue;
        };
        let id = match component {
            Some(_) => CopyName::parse(name),
            None => pack::parse(name).filter(|_| object.starts_with(&(pack::folder(name) + "/"))),
        };
        let Some(id) = id else {
            continue;
        };
        let copy = (page.entry(name.to_owned())).or_insert_with(|| ListedCopy::new(name, id));
        if let Some(component) = component {
            copy.add(component, listed);
        }
        if page.len() > limit {
            page.pop_last();
        }
    }
    Ok(page.into_values().collect())
}

/// Repeats a read while it finds damage, so that only lasting damage is reported.
pub(super) async fn insist<T, F: Future<Output = Result<T, TierError>>>(
    read: impl Fn() -> F,
) -> Result<T, TierError> {
    for _ in 1..READS {
        match read().await {
            Err(TierError::Damaged(_)) => {}
            result => return result,
        }
    }
    read().await
}

/// Whether an object of a copy exists.
pub(super) async fn exists(
    tier_store: &TierStore,
    name: &str,
    component: Component,
) -> Result<bool, TierError> {
    match format::find(tier_store, name, component).await {
        Err(TierError::Damaged(_)) => Ok(false),
        result => result.map(|()| true),
    }
}

/// The state in which a version lists the copy; `None` if it does not.
pub(super) async fn reference(
    store: &Store,
    at: &ObjectKey,
    stamp: Stamp,
    name: &str,
) -> Result<Option<CopyState>, JobError> {
    let found = store.metadata.object(at, Some(stamp.into())).await?;
    Ok(found.and_then(|found| {
        let mut copies = found.record.residency().copies.iter();
        Some(copies.find(|copy| copy.name == name)?.state)
    }))
}

/// Whether a release must leave the copy on the tier. An inherited copy that is pending in this
/// metadata may have been confirmed elsewhere, and then become the version's only data.
pub(super) fn outlives_release(store: &Store, tier: RemoteId, name: &str, confirmed: bool) -> bool {
    !confirmed && !is_ours(store, tier, name)
}

/// The bucket descriptions on a tier. A recovery changes a bucket's id, so a bucket is identified
/// by its name and creation time.
pub(super) struct Descriptions {
    /// The identity of the bucket that each readable description belongs to.
    identities: HashMap<String, (String, u64)>,
    /// For each bucket name, the latest description of the latest bucket, and when it was written.
    latest: HashMap<String, (BucketDescription, u64)>,
}

impl Descriptions {
    pub(super) async fn load(tier_store: &TierStore) -> Result<Self, JobError> {
        let (mut identities, mut latest) = (HashMap::new(), HashMap::new());
        let mut listing = tier_store.list(BUCKETS, None);
        while let Some(listed) = listing.try_next().await? {
            let name = listed.name.strip_prefix(BUCKETS);
            let Some(name) = name.and_then(|name| name.strip_suffix(".json")) else {
                continue;
            };
            let found = match insist(|| BucketDescription::read(tier_store, name)).await {
                Err(TierError::Damaged(_)) => continue,
                result => result?,
            };
            identities.insert(name.to_owned(), (found.name.clone(), found.created_ms));
            let is_newer = |(other, at): &(BucketDescription, u64)| {
                (found.created_ms, listed.modified_ms) > (other.created_ms, *at)
            };
            if latest.get(&found.name).is_none_or(is_newer) {
                latest.insert(found.name.clone(), (found, listed.modified_ms));
            }
        }
        Ok(Self { identities, latest })
    }

    /// The name and creation time of a description's bucket. If the description is lost, a
    /// substitute keeps its objects reachable.
    fn identity(&self, description: &str) -> (String, u64) {
        let known = self.identities.get(description).cloned();
        known.unwrap_or_else(|| (format!("recovered-{description}"), 0))
    }

    pub(super) fn is_intact(&self, description: &str) -> bool {
        self.identities.contains_key(description)
    }

    /// The bucket of this cluster that a description belongs to.
    pub(super) fn bucket<'r>(&self, root: &'r RootView, description: &str) -> Option<&'r Bucket> {
        let (name, created_ms) = self.identity(description);
        let named = root.buckets.get(&name);
        named.filter(|it| it.created_ms == created_ms).or_else(|| {
            let id = description.strip_prefix(&format!("{}-", root.cluster))?;
            // After a metadata restore, an id may have been given to another bucket.
            let lost = !self.identities.contains_key(description);
            root.buckets
                .values()
                .find(|it| lost && it.id.to_string() == id)
        })
    }

    /// The description of a recovered bucket, unless this cluster has since written its own.
    pub(super) fn inherited(&self, root: &RootView, bucket: &Bucket) -> Option<&BucketDescription> {
        let own = BucketDescription::name_of(root.cluster, bucket.id);
        let (latest, _) = self.latest.get(&bucket.name)?;
        let is_same = latest.created_ms == bucket.created_ms;
        (is_same && !self.identities.contains_key(&own)).then_some(latest)
    }

    /// The settings with which to create the bucket of a description.
    ///
    /// # Errors
    /// `Failed` if a later bucket on the tier has the same name.
    pub(super) fn settings(&self, description: &str) -> Result<BucketDescription, JobError> {
        let (name, created_ms) = self.identity(description);
        match self.latest.get(&name) {
            Some((latest, _)) if latest.created_ms == created_ms => Ok(latest.clone()),
            Some(_) => Err(JobError::Failed(format!(
                "it belongs to an earlier bucket named {name}, which was replaced"
            ))),
            None => Ok(BucketDescription::substitute(name)),
        }
    }
}

/// The releases and changes that this cluster has queued as the owner, which may not be on the
/// tier yet. The queue of any other cluster never reaches the tier, and is ignored.
pub(super) struct Releases {
    tier: RemoteId,
    state: tokio::sync::Mutex<(HashMap<PartitionId, u64>, HashSet<u128>)>,
}

impl Releases {
    pub(super) fn new(tier: RemoteId) -> Self {
        let state = tokio::sync::Mutex::default();
        Self { tier, state }
    }

    /// Reads the entries that were queued since the last call.
    pub(super) async fn refresh(&self, store: &Store) -> Result<(), JobError> {
        let (work, queue) = (store.metadata.work(), Queue::Manifests(self.tier));
        if !store.remotes.owns(self.tier) {
            *self.state.lock().await = Default::default();
            return Ok(());
        }
        let partitions = work.status().await?;
        let (cursors, ids) = &mut *self.state.lock().await;
        for status in partitions.iter().filter(|it| it.queue(queue).is_some()) {
            let after = cursors.entry(status.partition).or_default();
            loop {
                let entries = work.outbox(status.partition, queue, *after, 1_000).await?;
                let Some(last) = entries.last() else { break };
                *after = last.sequence;
                ids.extend(entries.iter().filter_map(|entry| match &entry.item {
                    Item::Released { name, confirmed }
                        if !outlives_release(store, self.tier, name, *confirmed) =>
                    {
                        Some(CopyName::parse(name)?.id())
                    }
                    Item::Changed { stamp } => Some(version_id(entry.bucket, &entry.key, *stamp)),
                    Item::Message { version, .. } => {
                        Some(version_id(entry.bucket, &entry.key, version.stamp))
                    }
                    Item::Released { .. } => None,
                }));
                if ids.len() > RELEASES_MAX {
                    let text =
                        "too many changes have yet to reach the tier; see `enfilade job list`";
                    return Err(JobError::Retry(text.to_owned()));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn contains(&self, copy: &ListedCopy) -> bool {
        self.state.lock().await.1.contains(&copy.id.id())
    }

    /// Whether the manifests of a version may lack a change to it.
    pub(super) async fn has_change(
        &self,
        store: &Store,
        at: &ObjectKey,
        stamp: Stamp,
    ) -> Result<bool, JobError> {
        self.refresh(store).await?;
        let id = version_id(at.bucket, &at.key, stamp);
        Ok(self.state.lock().await.1.contains(&id))
    }

    /// Whether a copy that was just found unreferenced has been released. A release is in the
    /// queue, then has a tombstone, and then has no manifest, so the checks follow that order.
    pub(super) async fn explain(
        &self,
        store: &Store,
        tier_store: &TierStore,
        copy: &ListedCopy,
    ) -> Result<bool, JobError> {
        self.refresh(store).await?;
        Ok(self.contains(copy).await
            || exists(tier_store, &copy.name, Component::Tombstone).await?
            || !has_lasting(tier_store, &copy.name, Component::Manifest).await?)
    }
}

/// A hash of a version's key, with its stamp.
fn version_id(bucket: BucketId, key: &str, stamp: Stamp) -> u128 {
    let hash = crc64(&[&bucket.get().to_be_bytes(), key.as_bytes()]);
    (u128::from(hash) << 64) | u128::from(stamp.get())
}

/// As [`exists`], but only a lasting absence counts.
pub(super) async fn has_lasting(
    tier_store: &TierStore,
    name: &str,
    component: Component,
) -> Result<bool, JobError> {
    match insist(|| format::find(tier_store, name, component)).await {
        Err(TierError::Damaged(_)) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::work::JobId;
    use enfilade_placement::{ClusterId, Incarnation};
    use enfilade_remote::{Credentials, Location};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pages_of_an_unordered_folder_hold_every_copy_once_and_whole() {
        let folder = tempfile::tempdir().unwrap();
        let location = Location::Folder(folder.path().to_owned());
        let tier_store = TierStore::open(&location.into(), &Credentials::None).unwrap();
        let name = |random| CopyName {
            random,
            cluster: ClusterId::new(1),
            incarnation: Incarnation::new(1),
            job: JobId(1),
            chunks: 2,
            slot: None,
        };
        let names: Vec<_> = (0..8).map(|random| name(random).to_string()).collect();
        for name in &names {
            for component in [
                Component::Chunk(0),
                Component::Chunk(1),
                Component::Manifest,
            ] {
                let body = vec![Bytes::from_static(b"x")];
                tier_store.put(&component.object(name), body).await.unwrap();
            }
        }
        let mut found: Vec<ListedCopy> = Vec::new();
        for expected in [3, 3, 2, 0] {
            let after = found.last().map_or("", |copy| &copy.name);
            let page = list_page(&tier_store, 0, after, 3).await.unwrap();
            assert_eq!(page.len(), expected);
            found.extend(page);
        }
        assert!(
            found
                .iter()
                .all(|copy| copy.is_complete() && copy.chunks == 2)
        );
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|copy| copy.name)),
            names
        );
    }
}
