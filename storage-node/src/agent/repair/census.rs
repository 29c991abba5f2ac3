//! Learns from the records what a shard should hold, when its members cannot tell (PROTOCOLS 22).
//!
//! After more than m losses, a blob may have no fragment left, and then no inventory names it. Only
//! the records do, and they have no index by volume. A census therefore reads every record, which
//! takes hours with a billion of them. It has its own worker, serves all waiting shards at once,
//! and delays no rebuild: the shards only stay listed as a whole meanwhile. It also finds the owner
//! of a listed blob that no member holds, or shows that it has none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::{ListedVersion, PAGE_MAX, PartsQuery, UploadsQuery, VersionsQuery};
use enfilade_meta::api::record::{Blob, Place, VersionKind};
use enfilade_placement::{BlobId, BucketId, DriveId};
use futures::stream::{self, StreamExt as _};
use parking_lot::Mutex;

use super::RepairError;
use super::partial::{Runs, WAITING_MAX};
use crate::agent::Context;
use crate::api::Owner;
use crate::api::shape::Shape;
use crate::engine::{Damage, ShardKey};

/// Records that are read at once.
const AT_ONCE: usize = 16;

/// The least time between two censuses for the owners of blobs.
const SOUGHT_INTERVAL: Duration = Duration::from_secs(3600);

type Shard = (DriveId, ShardKey);

/// The shards that await a census, and the results of the others.
#[derive(Default)]
pub(in crate::agent) struct Census {
    shards: Mutex<BTreeMap<Shard, Option<Finding>>>,
    blobs: Mutex<SoughtBlobs>,
}

/// Listed blobs whose owner is unknown.
#[derive(Default)]
struct SoughtBlobs {
    waiting: BTreeSet<BlobId>,
    /// Those of the last census that no record names.
    unnamed: BTreeSet<BlobId>,
    /// The monotonic time before which they start no census.
    next: Duration,
}

/// The referenced stripes that a shard lacks, while its log has this damage.
struct Finding {
    damage: Damage,
    lacks: Runs,
}

impl Census {
    pub(super) fn request(&self, shard: Shard) {
        self.shards.lock().entry(shard).or_default();
    }

    /// The stripes that the shard lacks; `None` if no census was requested since its latest damage.
    ///
    /// # Errors
    /// While one is awaited.
    pub(super) fn result(&self, shard: Shard, damage: Damage) -> Result<Option<Runs>, RepairError> {
        let mut shards = self.shards.lock();
        match shards.get(&shard) {
            None => Ok(None),
            Some(None) => Err(RepairError::CensusRuns),
            Some(Some(found)) if found.damage == damage => Ok(Some(found.lacks.clone())),
            Some(Some(_)) => {
                shards.remove(&shard);
                Ok(None)
            }
        }
    }

    /// Whether a census has found no record of a blob. Otherwise the next one looks for it.
    pub(super) fn is_unnamed(&self, blob: BlobId) -> bool {
        let mut blobs = self.blobs.lock();
        let is_unnamed = blobs.unnamed.contains(&blob);
        if !is_unnamed && blobs.waiting.len() < WAITING_MAX {
            blobs.waiting.insert(blob);
        }
        is_unnamed
    }

    pub(super) fn forget(&self, shard: Shard) {
        self.shards.lock().remove(&shard);
    }
}

/// Takes the requested censuses until the agent stops.
pub(in crate::agent) async fn run(context: Arc<Context>) {
    let interval = context.node.host().settings.repair_interval;
    while context.pause(interval).await {
        let census = async {
            if let Err(error) = take(&context).await {
                tracing::warn!(%error, "failed to compare shards with the records; retrying");
            }
        };
        context.unless_stopped(census).await;
    }
}

async fn take(context: &Context) -> Result<(), RepairError> {
    let mut found = BTreeMap::new();
    context.census.shards.lock().retain(|shard, result| {
        let Some(engine) = context.engine(shard.0) else {
            return false;
        };
        if result.is_none() {
            let (damage, lacks) = (engine.damage(shard.1), Runs::new());
            found.insert(*shard, Finding { damage, lacks });
        }
        engine.shard_stats(shard.1).is_some()
    });
    let sought = match &*context.census.blobs.lock() {
        blobs if context.now() >= blobs.next => blobs.waiting.clone(),
        _ => BTreeSet::new(),
    };
    let seeks = !sought.is_empty();
    if found.is_empty() && !seeks {
        return Ok(());
    }
    let view = context.metadata.watch_shared(0, Duration::ZERO).await?;
    let mut pass = Pass {
        context,
        found,
        sought,
    };
    for bucket in view.buckets.values() {
        // In this order, because a completed upload becomes a version.
        pass.uploads(bucket.id).await?;
        pass.versions(bucket.id).await?;
    }
    if seeks {
        *context.census.blobs.lock() = SoughtBlobs {
            waiting: BTreeSet::new(),
            unnamed: pass.sought,
            next: context.now() + SOUGHT_INTERVAL,
        };
    }
    let results = pass
        .found
        .into_iter()
        .map(|(shard, one)| (shard, Some(one)));
    context.census.shards.lock().extend(results);
    Ok(())
}

/// One pass over all records.
struct Pass<'a> {
    context: &'a Context,
    found: BTreeMap<Shard, Finding>,
    /// The blobs whose owner has not been found yet.
    sought: BTreeSet<BlobId>,
}

impl Pass<'_> {
    async fn uploads(&mut self, bucket: BucketId) -> Result<(), RepairError> {
        let metadata = self.context.metadata.as_ref();
        let mut query = UploadsQuery {
            limit: PAGE_MAX,
            ..UploadsQuery::default()
        };
        loop {
            let page = metadata.uploads(bucket, query.clone()).await?;
            for listed in page.uploads {
                let at = ObjectKey::new(bucket, listed.key);
                let mut parts = PartsQuery {
                    upload: listed.upload,
                    after: 0,
                    limit: PAGE_MAX,
                };
                while let Some(page) = metadata.parts(&at, parts.clone()).await? {
                    for part in &page.parts {
                        let owner = Owner {
                            at: at.clone(),
                            upload: Some((listed.upload, part.number)),
                        };
                        self.count(&owner, &part.blob).await?;
                        parts.after = part.number;
                    }
                    if !page.more {
                        break;
                    }
                }
            }
            query.after = page.next;
            if query.after.is_none() {
                return Ok(());
            }
        }
    }

    async fn versions(&mut self, bucket: BucketId) -> Result<(), RepairError> {
        let metadata = self.context.metadata.as_ref();
        let mut query = VersionsQuery {
            limit: PAGE_MAX,
            ..VersionsQuery::default()
        };
        let read = |listed: ListedVersion| async move {
            let at = ObjectKey::new(bucket, listed.object.key);
            let record = metadata.record(&at, Some(listed.object.stamp.into()));
            let blobs = match record.await? {
                Some(record) => blobs_of(metadata, bucket, &at.key, &record).await?.to_vec(),
                None => Vec::new(),
            };
            Ok::<_, RepairError>((Owner { at, upload: None }, blobs))
        };
        loop {
            let mut page = metadata.versions(bucket, query.clone()).await?;
            page.versions.retain(|one| one.kind == VersionKind::Object);
            let mut versions = stream::iter(page.versions).map(read).buffered(AT_ONCE);
            while let Some(version) = versions.next().await {
                let (owner, blobs) = version?;
                for blob in &blobs {
                    self.count(&owner, blob).await?;
                }
            }
            query.after = page.next;
            if query.after.is_none() {
                return Ok(());
            }
        }
    }

    /// Notes the extents of a blob that one of the shards should hold, and does not hold in full.
    async fn count(&mut self, owner: &Owner, blob: &Blob) -> Result<(), RepairError> {
        if self.sought.remove(&blob.id) {
            self.context.ledger.keep_owner(blob.id, owner.clone());
        }
        let (Place::Striped { extents, .. }, Some(shape)) = (&blob.place, Shape::of(blob)) else {
            return Ok(());
        };
        for (&(drive, key), found) in &mut self.found {
            if !shape.stores(key.member.into()) || found.lacks.len() > WAITING_MAX {
                continue;
            }
            for extent in extents.iter().filter(|one| one.volume == key.volume) {
                let Some(more) = extent.stripes.checked_sub(1) else {
                    continue;
                };
                let run = (
                    extent.first_stripe,
                    extent.first_stripe.saturating_add(more),
                );
                let engine = self.context.engine(drive).ok_or(RepairError::LostAgain)?;
                let held = engine.stripes(key, blob.id).await?;
                if !held.iter().any(|held| held.0 <= run.0 && run.1 <= held.1) {
                    found.lacks.entry(blob.id).or_default().insert(run);
                    self.context.ledger.keep_owner(blob.id, owner.clone());
                }
            }
        }
        Ok(())
    }
}
