//! Moves versions between storage classes (PROTOCOLS 17).
//!
//! `version` moves one version. `job` converts a bucket, and the versions that are written in its
//! former class afterwards. `merge` empties sparse volumes. `redundancy` holds recalled data to the
//! standard of moved blobs.

mod job;
mod merge;
mod redundancy;
mod version;

use enfilade_meta::api::extension::StoredClass;
use enfilade_meta::api::record::{Blob, Layout, ObjectRecord, Place, VersionKind};
use enfilade_placement::{BlobId, Profile, VolumeKind};
use enfilade_storage_node::api::shape::Shape;

pub(crate) use self::job::handler;
pub(crate) use self::redundancy::{blobs_of, check_redundancy};
pub(crate) use self::version::{move_to_class, shrink};
use crate::path::settings::{FRAGMENT_OVERHEAD, PathSettings};
use crate::store::class::is_chosen;

/// Whether the conversion of its bucket applies to a version. A version whose class was chosen by a
/// request or a rule is converted only with `all`.
pub fn is_convertible(record: &ObjectRecord, all: bool) -> bool {
    record.kind == VersionKind::Object
        && record.is_local()
        && (all || !is_chosen(record.extensions()))
}

/// The kind of the volumes that store a blob; `None` if it is inline.
pub fn kind_of(blob: &Blob) -> Option<VolumeKind> {
    let Place::Striped {
        profile, extents, ..
    } = &blob.place
    else {
        return None;
    };
    Some(VolumeKind {
        profile: *profile,
        pool: extents.first()?.volume.pool(),
    })
}

/// Whether a blob must be rewritten to be in a class of this kind. Inline blobs stay inline.
pub fn needs_rewrite(blob: &Blob, kind: VolumeKind) -> bool {
    kind_of(blob).is_some_and(|stored| stored != kind)
}

/// A blob as a job would code it with a profile under the default settings, without extents.
pub fn recoded(blob: &Blob, profile: Profile) -> Blob {
    let place = Place::Striped {
        profile,
        layout: layout(blob.len, PathSettings::default().moved_limit_of(profile)),
        extents: Vec::new(),
    };
    Blob { place, ..*blob }
}

/// The space of a blob of `len` bytes in volumes, with the overhead of its fragments: as a client
/// writes it, and after a job has moved it.
pub fn space_of(len: u64, profile: Profile) -> [u64; 2] {
    let settings = PathSettings::default();
    let limits = [
        settings.small_limit_of(profile),
        settings.moved_limit_of(profile),
    ];
    limits.map(|limit| {
        let shape = Shape {
            blob: BlobId::new(0),
            profile,
            layout: layout(len, limit),
        };
        shape.raw_len(len) + shape.stored().count() as u64 * FRAGMENT_OVERHEAD
    })
}

/// Whether a blob has the shortened code, and would take less space with the full one.
pub(crate) fn would_shrink(blob: &Blob) -> bool {
    Shape::of(blob).is_some_and(|shape| {
        shape.layout == Layout::Shortened
            && shape.profile.k() > 1
            && blob.len > PathSettings::default().moved_limit_of(shape.profile)
    })
}

const fn layout(len: u64, small_limit: u64) -> Layout {
    match len <= small_limit {
        true => Layout::Shortened,
        false => Layout::Full,
    }
}

fn class_of(record: &ObjectRecord) -> StoredClass {
    let class = record.extensions().class().cloned();
    class.unwrap_or_else(StoredClass::standard)
}
