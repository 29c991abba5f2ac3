//! Storage classes, and the storage settings of buckets.

use std::collections::BTreeSet;

use enfilade_meta::api::class::{BucketStorage, Class, Compression, Pool};
use enfilade_meta::api::document::DocumentEdit;
use enfilade_meta::api::record::{ObjectRecord, Place};
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::{PoolId, Profile, VolumeKind};

use super::cluster::Cluster;

impl Cluster {
    /// Edits documents, and refreshes the gateway.
    pub(crate) async fn edit(&self, edits: Vec<DocumentEdit>) {
        let expected = None;
        (self.apply(RootCommand::EditDocuments { edits, expected })).await;
    }

    /// Adds a class of at most six fragments that may use any drive, with an open volume.
    pub(crate) async fn add_class(
        &self,
        name: &str,
        profile: &str,
        compression: Compression,
    ) -> Class {
        let mut class = Class::new(name, profile.parse().unwrap(), PoolId::ANY);
        class.compression = compression;
        self.open_class(&class).await;
        class
    }

    /// Stores a class, and opens a volume for it on the first drives. If the class has a pool,
    /// these drives become its members.
    pub(crate) async fn open_class(&self, class: &Class) {
        let (pool, profile): (PoolId, Profile) = (class.pool, class.profile);
        let root = self.gateway.view().root();
        let drives = root.topology.drives.keys().copied().take(profile.width());
        let drives: BTreeSet<_> = drives.collect();
        let (members, violation) = (drives.iter().copied().map(Some).collect(), false);
        let mut edits = vec![class.put()];
        let open = if pool == PoolId::ANY {
            RootCommand::OpenVolume {
                profile,
                members,
                violation,
            }
        } else {
            let (id, label) = (pool, class.name.to_lowercase());
            edits.push(Pool { id, label, drives }.put());
            RootCommand::OpenPoolVolume {
                pool,
                profile,
                members,
                violation,
            }
        };
        self.edit(edits).await;
        self.apply(open).await;
    }

    /// Changes the storage settings of a bucket, and starts no conversion.
    pub(crate) async fn set_storage(&self, bucket: &str, change: impl FnOnce(&mut BucketStorage)) {
        let view = self.gateway.view();
        let bucket = view.root().buckets[bucket].id;
        let mut settings = BucketStorage::of(&view.documents(), bucket).unwrap();
        change(&mut settings);
        self.edit(vec![settings.put(bucket)]).await;
    }
}

/// The kinds of all volumes that store a version.
pub(crate) fn kinds_of(record: &ObjectRecord) -> BTreeSet<VolumeKind> {
    let mut kinds = BTreeSet::new();
    for blob in record.content.in_record().unwrap() {
        if let Place::Striped {
            profile, extents, ..
        } = &blob.place
        {
            kinds.extend(extents.iter().map(|extent| VolumeKind {
                profile: *profile,
                pool: extent.volume.pool(),
            }));
        }
    }
    kinds
}
