//! Records the tiers that hold a NAS volume's data, so that its catalogs follow them there.
//!
//! A tier is entered before its first copy, or when a scan finds one. Only a recall that empties it
//! of the whole bucket takes it out again, because the catalogs' copies would keep it in use.

use std::collections::BTreeSet;

use enfilade_meta::api::document::TypedDocument as _;
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::{CopyState, RemoteId};
use enfilade_meta::api::root::{Bucket, RootCommand};

use crate::jobs::{self, JobError, JobSpec};
use crate::store::nas::{self, DataTiers};
use crate::store::{AMENDMENTS_MAX, Store};

/// Whether a copy of `key` on `tier` is news for the bucket's record.
fn is_unrecorded(store: &Store, bucket: &Bucket, key: &str, tier: RemoteId) -> bool {
    let documents = store.view.documents();
    let empties = |(_, spec): &(_, JobSpec)| {
        matches!(spec, JobSpec::Move { bucket: of, drop_remote: true, dry_run: false, .. }
            if *of == bucket.id)
    };
    let recorded = || store.config::<DataTiers>(bucket).ok().flatten();
    nas::is_attached(&documents, bucket.id)
        && !nas::is_namespace(key)
        && recorded().is_none_or(|tiers| !tiers.0.contains(&tier))
        && !jobs::unfinished(&documents).iter().any(empties)
}

/// The tiers of a version's copies that the bucket's record lacks.
pub(super) fn unrecorded(
    store: &Store,
    bucket: &Bucket,
    key: &str,
    record: &ObjectRecord,
) -> Vec<RemoteId> {
    let copies = record.residency().in_state(CopyState::Verified);
    let tiers = copies.map(|copy| copy.remote);
    tiers
        .filter(|tier| is_unrecorded(store, bucket, key, *tier))
        .collect()
}

/// Records that `tier` has a copy of `key`, if that is data of an attached volume.
pub(crate) async fn enter(
    store: &Store,
    bucket: &Bucket,
    key: &str,
    tier: RemoteId,
) -> Result<(), JobError> {
    if !is_unrecorded(store, bucket, key, tier) {
        return Ok(());
    }
    change(store, bucket, |tiers| tiers.extend([tier])).await
}

/// Takes a tier out of a bucket's record, or all of them.
pub(crate) async fn leave(
    store: &Store,
    bucket: &Bucket,
    tier: Option<RemoteId>,
) -> Result<(), JobError> {
    let stays = |other: &RemoteId| tier.is_some_and(|tier| tier != *other);
    change(store, bucket, |tiers| tiers.retain(stays)).await
}

async fn change(
    store: &Store,
    bucket: &Bucket,
    apply: impl Fn(&mut BTreeSet<RemoteId>) + Send,
) -> Result<(), JobError> {
    let key = DocumentKey::bucket(bucket.id, DataTiers::KIND);
    for _ in 0..AMENDMENTS_MAX {
        let documents = store.view.documents();
        let old: DataTiers = documents.read_of(bucket.id)?.unwrap_or_default();
        let mut new = old.clone();
        apply(&mut new.0);
        if new == old {
            return Ok(());
        }
        let body = serde_json::to_vec(&new).expect("tiers are numbers");
        let revision = documents.revision_of(&key);
        let command = RootCommand::EditDocuments {
            edits: vec![DocumentEdit::put(key.clone(), body).expecting(revision)],
            expected: None,
        };
        // The next round sees whether this edit, or an equal one of another task, took effect.
        let _ = store.metadata.root(store.request(), command).await?;
        store.view.refresh().await?;
    }
    Err(JobError::Retry(format!(
        "failed to record the tiers of the NAS volume in bucket {}",
        bucket.name
    )))
}
