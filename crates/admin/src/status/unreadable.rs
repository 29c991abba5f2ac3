//! Names the objects that the ledger shows to be unreadable. Its rows name only blobs, so the
//! members of their volumes are asked for the owners.

use std::collections::BTreeSet;
use std::time::Duration;

use enfilade_meta::api::content::blobs_of;
use enfilade_meta::api::damage::unreadable_blobs;
use enfilade_meta::api::key::ObjectKey;
use enfilade_meta::api::query::VersionsQuery;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::CopyState;
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_placement::{BlobId, Volume};
use futures::future::join_all;
use tokio::time::timeout;

use super::{Facts, codes};
use crate::model::health::Finding;
use enfilade_recovery::inventory::Inventory;

/// The most blobs whose objects are named.
const NAMES_MAX: usize = 20;

/// The most versions of a key that are searched for a blob.
const VERSIONS_MAX: u32 = 100;

/// A member or a partition that hangs must not hold up the status.
const TIMEOUT: Duration = Duration::from_secs(2);

const ON_TIER: &str = "also on a tier";

/// The finding for the status, unless no member names such an object.
pub(crate) async fn finding(inventory: &Inventory, facts: &Facts) -> Option<Finding> {
    let blobs = facts.ledger_volumes.iter().flat_map(|volume| {
        let blobs = unreadable_blobs(&facts.view.topology, volume, &facts.ledger);
        blobs.into_iter().map(move |blob| (volume, blob))
    });
    let mut lookups = Vec::new();
    for (volume, blob) in blobs.take(NAMES_MAX) {
        lookups.push(describe(inventory, volume, blob));
    }
    let names = BTreeSet::from_iter(join_all(lookups).await.into_iter().flatten());
    let advice = match names.iter().any(|(_, is_on_tier)| *is_on_tier) {
        true => format!(
            "; one that is {ON_TIER} is read and repaired from there; see `enfilade job list`"
        ),
        false => String::new(),
    };
    let names = Vec::from_iter(names.into_iter().map(|(name, _)| name)).join(", ");
    let finding = codes::OBJECTS_UNREADABLE.found("objects are unreadable".to_owned());
    (!names.is_empty()).then(|| finding.with_detail(format!(", such as {names}{advice}")))
}

/// The key and the version that a blob belongs to, and whether a tier has a copy. The key alone
/// would lead an operator to delete its current version.
async fn describe(inventory: &Inventory, volume: &Volume, blob: BlobId) -> Option<(String, bool)> {
    let owner = timeout(TIMEOUT, inventory.owner_of(volume, blob));
    let at = owner.await.ok()??.at;
    let name = format!("{}/{}", inventory.bucket(at.bucket), at.key);
    let found = timeout(TIMEOUT, version_with(&*inventory.metadata, &at, blob)).await;
    let Ok(Ok(Some(record))) = found else {
        let text = format!("{name:?} (an upload, or a version that was not identified)");
        return Some((text, false));
    };
    let version = match record.null_version {
        true => "null".to_owned(),
        false => record.stamp.to_string(),
    };
    let copies = record.residency().in_state(CopyState::Verified).count();
    Some(match copies {
        0 => (format!("{name:?} (version {version})"), false),
        _ => (format!("{name:?} (version {version}, {ON_TIER})"), true),
    })
}

/// The version of a key that references a blob, if it is among the newest.
async fn version_with(
    metadata: &dyn MetadataClient,
    at: &ObjectKey,
    blob: BlobId,
) -> Result<Option<ObjectRecord>> {
    let query = VersionsQuery {
        prefix: at.key.clone(),
        limit: VERSIONS_MAX,
        ..VersionsQuery::default()
    };
    let listed = metadata.versions(at.bucket, query).await?.versions;
    for version in listed.into_iter().filter(|it| it.object.key == at.key) {
        let id = version.object.stamp.into();
        let Some(record) = metadata.record(at, Some(id)).await? else {
            continue;
        };
        let blobs = blobs_of(metadata, at.bucket, &at.key, &record).await?;
        if blobs.iter().any(|one| one.id == blob) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}
