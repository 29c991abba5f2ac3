//! Moves versions between storage classes (PROTOCOLS 17).
//!
//! `version` moves one version. `job` converts a bucket, and the versions that are written in its
//! former class afterwards. `merge` empties sparse volumes. `redundancy` holds recalled data to the
//! standard of moved blobs.

mod job;
mod merge;
mod redundancy;
mod version;

use enfilade_core::api::extension::StoredClass;
use enfilade_core::api::record::{Blob, Layout, ObjectRecord, Place, VersionKind};
use enfilade_placement::{Profile, VolumeKind};

pub(crate) use self::job::handler;
pub(crate) use self::redundancy::check_redundancy;
pub(crate) use self::version::move_to_class;
use crate::path::settings::PathSettings;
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

/// A blob as it would be coded with another profile under the default settings, without extents.
pub fn recoded(blob: &Blob, profile: Profile) -> Blob {
    let layout = match blob.len <= PathSettings::default().small_limit_of(profile) {
        true => Layout::Shortened,
        false => Layout::Full,
    };
    let place = Place::Striped {
        profile,
        layout,
        extents: Vec::new(),
    };
    Blob { place, ..*blob }
}

fn class_of(record: &ObjectRecord) -> StoredClass {
    let class = record.extensions().class().cloned();
    class.unwrap_or_else(StoredClass::standard)
}
