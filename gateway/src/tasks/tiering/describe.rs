//! Keeps the manifests and bucket descriptions on tiers in step with the metadata.

use std::collections::HashMap;
use std::time::Duration;

use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::Stamp;
use enfilade_remote::TierStore;
use futures::TryStreamExt;

use super::inventory::exists;
use super::locks::{beyond, stronger};
use super::manifest::{self, BUCKETS, BucketDescription, Manifest};
use super::{contended, find_bucket, reload};
use crate::jobs::JobError;
use crate::path::types::TierError;
use crate::store::remotes::RemoteKind;
use crate::store::tier::format::{Component, CopyName, crc64};
use crate::store::tier::transfers::Sighting;
use crate::store::tier::{is_ours, name_of};
use crate::store::{AMENDMENTS_MAX, Store};

/// How long a gateway trusts that a description is on the tier.
const TRUSTED: Duration = Duration::from_secs(60);

/// Ensures that the tier holds the current description of a bucket, and returns its name.
///
/// The inner error means that the name describes another bucket, to which a copy or an earlier
/// incarnation of this cluster gave the same id. Its manifests need that description, so it stays.
pub(crate) async fn describe_bucket(
    store: &Store,
    (tier, tier_store): (RemoteId, &TierStore),
    bucket: &Bucket,
) -> Result<Result<String, JobError>, TierError> {
    let slot = store.transfers.descriptions.slot(tier, bucket.id);
    let (arrived, mut sighting) = (store.env.clock.now(), slot.lock().await);
    // Those who have waited for an attempt share its failure.
    if let Sighting::Refused { error, at } = &*sighting
        && *at > arrived
    {
        return Err(error.clone());
    }
    let described = describe(store, (tier, tier_store), bucket, &mut sighting).await;
    if let Err(error) = &described {
        let (error, at) = (error.clone(), store.env.clock.now());
        *sighting = Sighting::Refused { error, at };
    }
    described
}

async fn describe(
    store: &Store,
    (tier, tier_store): (RemoteId, &TierStore),
    bucket: &Bucket,
    sighting: &mut Sighting,
) -> Result<Result<String, JobError>, TierError> {
    let root = store.view.root();
    let latest = root.buckets.get(&bucket.name);
    let bucket = latest.filter(|it| it.id == bucket.id).unwrap_or(bucket);
    let name = BucketDescription::name_of(root.cluster, bucket.id);
    let wanted = BucketDescription::of(bucket, &store.view.documents());
    let (crc, now) = (crc64(&[&manifest::encode(&wanted)]), store.env.clock.now());
    if matches!(*sighting, Sighting::Seen { crc: seen, at } if seen == crc && now < at + TRUSTED) {
        return Ok(Ok(name));
    }
    let found = BucketDescription::read(tier_store, &name).await;
    if let Ok(other) = &found
        && (&other.name, other.created_ms) != (&wanted.name, wanted.created_ms)
    {
        return Ok(Err(JobError::Failed(format!(
            "cannot describe bucket {} on tier {}: {} belongs to another bucket, named {}, of a \
             copied or restored cluster; use another tier, or copy the objects to a new bucket",
            wanted.name,
            name_of(store, tier),
            BucketDescription::object(&name),
            other.name
        ))));
    }
    let present = is_present(found, &wanted)?
        && !matches!(*sighting, Sighting::Failed | Sighting::Refused { .. });
    if !present {
        store.remotes.owned_tier(tier).await?;
        wanted.write(tier_store, &name).await?;
    }
    *sighting = Sighting::Seen { crc, at: now };
    Ok(Ok(name))
}

fn is_present<T: PartialEq>(found: Result<T, TierError>, wanted: &T) -> Result<bool, TierError> {
    match found {
        Ok(found) => Ok(found == *wanted),
        Err(TierError::Damaged(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Updates the descriptions of buckets whose settings have changed, on every tier that has them.
pub(crate) async fn refresh_descriptions(store: &Store) {
    let tiers = store.remotes.all();
    for tier in tiers.iter().filter(|tier| tier.kind == RemoteKind::Tier) {
        if let Err(error) = refresh_tier(store, tier.id).await {
            tracing::debug!(tier = tier.name, %error, "failed to refresh bucket descriptions");
        }
    }
}

async fn refresh_tier(store: &Store, tier: RemoteId) -> Result<(), TierError> {
    let tier_store = store.remotes.owned_tier(tier).await?;
    let root = store.view.root();
    let object = |id| BucketDescription::object(&BucketDescription::name_of(root.cluster, id));
    let buckets = root.buckets.values();
    let buckets: HashMap<_, _> = buckets.map(|bucket| (object(bucket.id), bucket)).collect();
    let mut listing = tier_store.list(BUCKETS, None);
    while let Some(listed) = listing.try_next().await? {
        if let Some(bucket) = buckets.get(&listed.name)
            && let Err(error) = describe_bucket(store, (tier, &tier_store), bucket).await?
        {
            // The jobs that need the description report this.
            tracing::debug!(%error, "skipped a bucket description");
        }
    }
    Ok(())
}

/// Makes the manifests of a version's copies on `tier` match its record. Returns whether one had to
/// be written. The record is read again after each write, because another writer may have overtaken
/// this one.
pub(crate) async fn sync_manifest(
    store: &Store,
    tier: RemoteId,
    at: &ObjectKey,
    stamp: Stamp,
) -> Result<bool, JobError> {
    let Some(bucket) = find_bucket(store, at.bucket).await? else {
        return Ok(false);
    };
    let tier_store = store.remotes.owned_tier(tier).await?;
    let description = BucketDescription::name_of(store.view.root().cluster, bucket.id);
    let (mut synced, mut changed) = (Vec::<Manifest>::new(), false);
    for _ in 0..AMENDMENTS_MAX {
        let mut wanted = Vec::new();
        if let Some((record, current)) = reload(store, at, stamp).await? {
            let copies = record.residency().copies.iter();
            for copy in copies.filter(|copy| copy.remote == tier && copy.state.is_confirmed()) {
                let bucket = description.clone();
                wanted.push(Manifest::of(bucket, &at.key, &record, current, &copy.name));
            }
        }
        for old in &synced {
            if wanted.iter().all(|manifest| manifest.name != old.name) {
                delete_if_collected(&tier_store, &old.name).await?;
            }
        }
        if wanted.is_empty() || wanted == synced {
            return Ok(changed);
        }
        describe_bucket(store, (tier, &tier_store), &bucket).await??;
        let mut written = false;
        for manifest in &wanted {
            let mut manifest = manifest.clone();
            let found = Manifest::read(&tier_store, &manifest.name).await;
            if let Ok(found) = &found
                && !is_ours(store, tier, &found.name)
            {
                // The rest of its lock stays until a recovery adopts it, or a lift removes it.
                let now_ms = store.metadata.agreed_ms().await?;
                let own = &manifest.attributes.lock;
                let unknown = beyond(&found.attributes.lock, own, now_ms);
                manifest.attributes.lock = stronger(own, &unknown, now_ms);
            }
            if !is_present(found, &manifest)? {
                // The reads above may have outlasted the ownership.
                let tier_store = store.remotes.owned_tier(tier).await?;
                manifest.write(&tier_store).await?;
                written = true;
            }
        }
        if !written {
            return Ok(changed);
        }
        (synced, changed) = (wanted, true);
    }
    Err(contended(&at.key))
}

/// Deletes a manifest that was written after garbage collection had removed its released copy.
async fn delete_if_collected(tier_store: &TierStore, name: &str) -> Result<(), TierError> {
    let has_chunks = CopyName::parse(name).is_some_and(|name| name.chunks > 0);
    let witness = match has_chunks {
        true => Component::Chunk(0),
        false => Component::Tombstone,
    };
    if !exists(tier_store, name, witness).await? {
        tier_store.delete(&Component::Manifest.object(name)).await?;
    }
    Ok(())
}
