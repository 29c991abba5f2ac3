//! Storage classes, pools of labelled drives, and the storage settings of buckets.
//!
//! All three are [documents](super::document). A [`ClassCatalog`] is the parsed form of the first
//! two. Edits that depend on several documents are conditional on [`Documents::revision`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use enfilade_placement::intent::ClassIntent;
use enfilade_placement::{BucketId, DriveId, PoolId, Profile, VolumeKind};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::document::{DocumentEdit, DocumentKey, Documents};
use super::encoding::encode;
use super::root::RootView;
use crate::api::document::TypedDocument;
use crate::api::document::Unreadable;
use crate::api::document::from_postcard;
use crate::typed_document;

/// The name of the built-in class, which has the cluster's profile and uses any drive.
pub const STANDARD: &str = "STANDARD";

/// The kind of a class's document. The document has the class's name.
pub const CLASS_KIND: &str = "class";

/// The kind of the cluster document that names the default class.
pub const DEFAULT_KIND: &str = "default-class";

/// The kind of a pool's document. The document's name is the label.
pub const POOL_KIND: &str = "pool";

/// The kind of a bucket's [`BucketStorage`] document.
pub const STORAGE_KIND: &str = "storage";

/// The compression of new data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    #[default]
    Off,
    Zstd,
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Zstd => "zstd",
        })
    }
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "zstd" => Ok(Self::Zstd),
            _ => Err(format!(
                "unknown compression {text:?}: expected zstd or off"
            )),
        }
    }
}

/// A storage class. Its profile and pool never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Class {
    /// The name, as in `x-amz-storage-class`.
    pub name: String,
    /// The erasure code of its volumes.
    pub profile: Profile,
    /// The pool of its volumes.
    pub pool: PoolId,
    /// The protection and overhead that it must keep. It may be empty.
    pub intent: ClassIntent,
    /// The compression of buckets that do not set their own.
    pub compression: Compression,
    /// Whether it was removed. It then takes no writes, but versions may still be stored in it.
    pub removed: bool,
}

typed_document!(Class, CLASS_KIND, from_postcard);

impl Class {
    /// A class without an intent or compression.
    pub fn new(name: &str, profile: Profile, pool: PoolId) -> Self {
        Self {
            name: name.to_owned(),
            profile,
            pool,
            intent: ClassIntent::default(),
            compression: Compression::Off,
            removed: false,
        }
    }

    /// The kind of its volumes.
    pub const fn kind(&self) -> VolumeKind {
        VolumeKind {
            profile: self.profile,
            pool: self.pool,
        }
    }

    /// The edit that makes it the [default class](ClassCatalog::default_class).
    pub fn make_default(&self) -> DocumentEdit {
        DocumentEdit::put(DocumentKey::cluster(DEFAULT_KIND, ""), encode(&self.name))
    }

    /// The edit that stores the class.
    pub fn put(&self) -> DocumentEdit {
        DocumentEdit::put(DocumentKey::cluster(CLASS_KIND, &self.name), encode(self))
    }
}

/// The drives that have one label. A drive is in at most one pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// The id, which is never [`PoolId::ANY`]. It is never reused for another label.
    pub id: PoolId,
    /// The label.
    pub label: String,
    /// The drives, which may include some that are not in the topology.
    pub drives: BTreeSet<DriveId>,
}

typed_document!(Pool, POOL_KIND, from_postcard);

impl Pool {
    /// The edit that stores the pool.
    pub fn put(&self) -> DocumentEdit {
        DocumentEdit::put(DocumentKey::cluster(POOL_KIND, &self.label), encode(self))
    }
}

/// The storage settings of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BucketStorage {
    /// The class of writes that name none. `None` is the default class.
    pub class: Option<String>,
    /// Overrides the compression of every class.
    pub compression: Option<Compression>,
    /// Whether encrypted objects are compressed too. Their stored size then depends on their
    /// content.
    pub compress_encrypted: bool,
}

typed_document!(BucketStorage, STORAGE_KIND, from_postcard);

impl BucketStorage {
    /// The settings of a bucket, or the defaults if it has none.
    pub fn of(documents: &Documents, bucket: BucketId) -> Result<Self, Unreadable> {
        Ok(documents.read_of(bucket)?.unwrap_or_default())
    }

    /// The edit that stores the settings. It deletes the document if they are the defaults.
    pub fn put(&self, bucket: BucketId) -> DocumentEdit {
        let key = DocumentKey::bucket(bucket, STORAGE_KIND);
        match *self == Self::default() {
            true => DocumentEdit::delete(key),
            false => DocumentEdit::put(key, encode(self)),
        }
    }

    /// The name that the bucket's versions record: [`STANDARD`] if it follows the default class.
    pub fn class_name(&self) -> &str {
        self.class.as_deref().unwrap_or(STANDARD)
    }

    /// The compression of an object that is written to `class` in this bucket.
    pub fn compression_in(&self, class: &Class, is_encrypted: bool) -> Compression {
        match is_encrypted && !self.compress_encrypted {
            true => Compression::Off,
            false => self.compression.unwrap_or(class.compression),
        }
    }
}

/// The name of the default class.
struct DefaultClass(String);

typed_document!(DefaultClass, DEFAULT_KIND, |body| from_postcard(body)
    .map(DefaultClass));

/// All classes and pools at one revision of the documents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassCatalog {
    standard: Class,
    /// All other classes by name, including removed ones.
    added: BTreeMap<String, Class>,
    pools: BTreeMap<PoolId, Pool>,
    /// The name of the default class, if one was set.
    default: Option<String>,
    /// The documents that do not parse.
    unreadable: Vec<Unreadable>,
}

/// The documents of a type that parse. The others are added to `errors`.
fn readable<T: TypedDocument>(documents: &Documents, errors: &mut Vec<Unreadable>) -> Vec<T> {
    let all = documents.list().map(|(_, read)| read);
    all.filter_map(|read| read.map_err(|error| errors.push(error)).ok())
        .collect()
}

impl ClassCatalog {
    /// Parses the documents. `profile` is the cluster's. The cost grows with the number of labelled
    /// drives, so request paths should cache the result.
    pub fn new(documents: &Documents, profile: Profile) -> Self {
        let mut unreadable = Vec::new();
        let classes = readable::<Class>(documents, &mut unreadable);
        let pools = readable::<Pool>(documents, &mut unreadable);
        let default = readable::<DefaultClass>(documents, &mut unreadable).pop();
        Self {
            default: default.map(|name| name.0),
            unreadable,
            ..Self::from_parts(profile, classes, pools)
        }
    }

    /// The documents of classes and pools that do not parse.
    pub fn unreadable(&self) -> &[Unreadable] {
        &self.unreadable
    }

    /// Checks that the class which stores the versions that record `name` is known. Otherwise
    /// [`Self::storing`] would name a class with other protection, or none.
    pub fn check(&self, name: &str) -> Result<(), Unreadable> {
        let follows_default = name == STANDARD;
        let name = (self.default.as_deref().filter(|_| follows_default)).unwrap_or(name);
        let is_needed = |it: &&Unreadable| match it.key.kind.as_str() {
            DEFAULT_KIND => follows_default,
            kind => kind == CLASS_KIND && it.key.name == name,
        };
        let found = self.unreadable.iter().find(is_needed);
        found.cloned().map_or(Ok(()), Err)
    }

    /// Builds a catalog from parsed documents.
    pub fn from_parts(
        profile: Profile,
        classes: impl IntoIterator<Item = Class>,
        pools: impl IntoIterator<Item = Pool>,
    ) -> Self {
        let named = classes.into_iter().map(|class| (class.name.clone(), class));
        let mut added: BTreeMap<_, _> = named.collect();
        let standard = added.remove(STANDARD);
        Self {
            standard: standard.unwrap_or_else(|| Class::new(STANDARD, profile, PoolId::ANY)),
            added,
            pools: pools.into_iter().map(|pool| (pool.id, pool)).collect(),
            default: None,
            unreadable: Vec::new(),
        }
    }

    /// The same classes with other pools.
    #[must_use]
    pub fn with_pools(&self, pools: BTreeMap<PoolId, Pool>) -> Self {
        Self {
            pools,
            ..self.clone()
        }
    }

    /// The class of the buckets that name none. Their versions record the name [`STANDARD`],
    /// whichever class that is, so that clients see no difference when it changes.
    pub fn default_class(&self) -> &Class {
        let named = self.default.as_deref().and_then(|name| self.get(name));
        named.unwrap_or(&self.standard)
    }

    /// The class, possibly removed, that stores the new bytes of versions that record `name`.
    pub fn storing(&self, name: &str) -> Option<&Class> {
        match name {
            STANDARD => Some(self.default_class()),
            _ => self.added.get(name),
        }
    }

    /// Whether a class takes no writes because another has replaced it as the default.
    pub fn is_superseded(&self, class: &Class) -> bool {
        class.name == STANDARD && self.default_class().name != STANDARD
    }

    /// The built-in class.
    pub const fn standard(&self) -> &Class {
        &self.standard
    }

    /// Looks up a class that takes writes, by its exact name.
    pub fn get(&self, name: &str) -> Option<&Class> {
        self.get_with_removed(name).filter(|class| !class.removed)
    }

    /// Looks up a class that may have been removed.
    pub fn get_with_removed(&self, name: &str) -> Option<&Class> {
        match name {
            STANDARD => Some(&self.standard),
            _ => self.added.get(name),
        }
    }

    /// The classes that take writes: [`STANDARD`], then the others by name.
    pub fn classes(&self) -> impl Iterator<Item = &Class> {
        self.classes_with_removed().filter(|class| !class.removed)
    }

    /// All classes that versions may be stored in.
    pub fn classes_with_removed(&self) -> impl Iterator<Item = &Class> {
        std::iter::once(&self.standard).chain(self.added.values())
    }

    /// The profile with the most parity fragments, also of removed classes: their versions keep
    /// their protection.
    pub fn strongest_profile(&self) -> Profile {
        let profiles = self.classes_with_removed().map(|class| class.profile);
        profiles.fold(self.standard.profile, |best, profile| {
            std::cmp::max_by_key(profile, best, |profile| profile.m())
        })
    }

    /// All pools, by id.
    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.pools.values()
    }

    /// Looks up a pool. [`PoolId::ANY`] has no entry.
    pub fn pool(&self, id: PoolId) -> Option<&Pool> {
        self.pools.get(&id)
    }

    /// Looks up a pool by its label, ignoring case.
    pub fn pool_labelled(&self, label: &str) -> Option<&Pool> {
        self.pools()
            .find(|pool| pool.label.eq_ignore_ascii_case(label))
    }

    /// The pool of a drive, if it has a label.
    pub fn pool_of(&self, drive: DriveId) -> Option<&Pool> {
        self.pools().find(|pool| pool.drives.contains(&drive))
    }

    /// Whether a drive may hold the volumes of a pool.
    pub fn admits(&self, pool: PoolId, drive: DriveId) -> bool {
        pool == PoolId::ANY || (self.pool(pool)).is_some_and(|pool| pool.drives.contains(&drive))
    }
}

impl RootView {
    /// The largest `m` of the cluster's profile and of the unsealed volumes, which every class has
    /// while it takes writes. 0 until the cluster is bootstrapped.
    pub fn largest_parity(&self) -> usize {
        let profiles = self.volumes.values().map(|volume| volume.profile);
        profiles
            .chain(self.profile)
            .map(Profile::m)
            .max()
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::document::Document;

    fn documents(edits: impl IntoIterator<Item = DocumentEdit>) -> Documents {
        let stored = |edit: DocumentEdit| {
            let (revision, body) = (1, edit.body?);
            Some((edit.key, Document { revision, body }))
        };
        edits.into_iter().filter_map(stored).collect()
    }

    fn profile(text: &str) -> Profile {
        text.parse().unwrap()
    }

    fn pool() -> Pool {
        Pool {
            id: PoolId::new(1),
            label: "TLC".to_owned(),
            drives: [DriveId::new(7)].into(),
        }
    }

    #[test]
    fn a_removed_class_is_remembered_but_takes_no_writes() {
        let wide = Class::new("WIDE", profile("8+3"), PoolId::ANY);
        let old = Class {
            removed: true,
            ..Class::new("OLD", profile("8+4"), pool().id)
        };
        let stored = documents([wide.put(), old.put(), pool().put()]);
        let catalog = ClassCatalog::new(&stored, profile("4+2"));
        let names: Vec<_> = catalog.classes().map(|class| &class.name).collect();
        assert_eq!(names, [STANDARD, "WIDE"]);
        assert_eq!(catalog.get("OLD"), None);
        assert_eq!(catalog.get_with_removed("OLD"), Some(&old));
        assert_eq!(catalog.strongest_profile(), old.profile);
        let admits = |pool, drive| catalog.admits(PoolId::new(pool), DriveId::new(drive));
        assert!(admits(0, 7) && admits(0, 8) && admits(1, 7));
        assert!(!admits(1, 8) && !admits(2, 7));
    }

    #[test]
    fn a_bucket_overrides_its_class_and_must_opt_in_for_encrypted_objects() {
        let class = Class {
            compression: Compression::Zstd,
            ..Class::new("LOGS", profile("4+2"), PoolId::ANY)
        };
        let compresses = |compression, compress_encrypted| {
            let bucket = BucketId::new(1);
            let settings = BucketStorage {
                class: None,
                compression,
                compress_encrypted,
            };
            let read = BucketStorage::of(&documents([settings.put(bucket)]), bucket).unwrap();
            [false, true].map(|sealed| read.compression_in(&class, sealed) == Compression::Zstd)
        };
        assert_eq!(compresses(None, false), [true, false]);
        assert_eq!(compresses(None, true), [true, true]);
        assert_eq!(compresses(Some(Compression::Off), true), [false, false]);
    }

    #[test]
    fn the_stored_forms_are_pinned() {
        let class = Class {
            intent: ClassIntent {
                survive_enclosures: Some(2),
                nines: Some(11),
                max_overhead_permille: Some(1400),
            },
            compression: Compression::Zstd,
            ..Class::new("W", profile("8+3"), pool().id)
        };
        let settings = BucketStorage {
            class: Some("W".to_owned()),
            compression: Some(Compression::Off),
            compress_encrypted: true,
        };
        let edits = [class.put(), pool().put(), settings.put(BucketId::new(1))];
        assert_eq!(
            edits.map(|edit| hex::encode(edit.body.unwrap())),
            [
                "0101570803808004010102010b01f80a0100",
                "010103544c430100000000000000000000000000000007",
                "01010157010001",
            ]
        );
    }
}
