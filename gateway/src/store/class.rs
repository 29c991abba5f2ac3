//! Chooses the storage class of a write, and with it the volumes and the compression.

use enfilade_meta::api::class::{BucketStorage, Class, Compression, STANDARD};
use enfilade_meta::api::command::KeyOp;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::Unreadable;
use enfilade_meta::api::extension::{Extensions, StoredClass};
use enfilade_meta::api::record::Place;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::VolumeKind;

use crate::store::Store;
use crate::store::remotes::RemoteKind;
use crate::store::rules::{lifecycle, tiering};

/// The most characters of an unknown name that an error repeats.
const NAME_SHOWN_MAX: usize = 64;

/// The class of a write, and the settings that follow from it.
#[derive(Debug, Clone)]
pub(crate) struct Storage {
    /// The class, as the version or upload records it.
    pub(crate) class: StoredClass,
    /// The kind of the volumes; `None` for those of [`STANDARD`].
    pub(crate) kind: Option<VolumeKind>,
    compresses_plain: bool,
    compresses_encrypted: bool,
}

impl Storage {
    /// `class` stores the versions that record `name`.
    fn new(name: &str, class: &Class, chosen: bool, settings: &BucketStorage) -> Self {
        let compresses = |encrypted| settings.compression_in(class, encrypted) != Compression::Off;
        Self {
            class: StoredClass {
                name: name.to_owned(),
                chosen,
            },
            kind: (class.name != STANDARD).then(|| class.kind()),
            compresses_plain: compresses(false),
            compresses_encrypted: compresses(true),
        }
    }

    /// Whether a new object is compressed.
    pub(crate) const fn compresses(&self, is_encrypted: bool) -> bool {
        match is_encrypted {
            true => self.compresses_encrypted,
            false => self.compresses_plain,
        }
    }
}

/// The reason that a class takes no writes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClassError {
    #[error(
        "there is no storage class {0:?}; an administrator lists them with `enfilade class list`"
    )]
    Unknown(String),
    #[error("the storage class {0} was removed; choose another from `enfilade class list`")]
    Removed(String),
    #[error(
        "{0} is a tier, and new objects cannot be written to a tier; write the object without a \
         storage class, and let a lifecycle or tiering rule migrate it"
    )]
    Tier(String),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
}

/// Resolves the class that a request or a rule names. No name and [`STANDARD`] both mean the
/// bucket's class, because some clients always send [`STANDARD`].
pub(crate) fn resolve(
    store: &Store,
    bucket: &Bucket,
    requested: Option<&str>,
) -> Result<Storage, ClassError> {
    match requested {
        None | Some(STANDARD) => Ok(of_bucket(store, bucket)?),
        Some(name) => named(store, bucket, name, true),
    }
}

/// The bucket's class.
pub(crate) fn of_bucket(store: &Store, bucket: &Bucket) -> Result<Storage, Unreadable> {
    let settings = BucketStorage::of(&store.view.documents(), bucket.id)?;
    let Some(catalog) = store.view.catalog() else {
        return Ok(Storage {
            class: StoredClass::standard(),
            kind: None,
            compresses_plain: false,
            compresses_encrypted: false,
        });
    };
    let name = settings.class_name();
    catalog.check(name)?;
    Ok(match catalog.storing(name).filter(|class| !class.removed) {
        Some(class) => Storage::new(name, class, false, &settings),
        None => Storage::new(STANDARD, catalog.default_class(), false, &settings),
    })
}

/// The class that a version or an upload records, for further bytes that belong to it.
pub(crate) fn of_stored(
    store: &Store,
    bucket: &Bucket,
    extensions: &Extensions,
) -> Result<Storage, ClassError> {
    let chosen = is_chosen(extensions);
    named(store, bucket, extensions.class_name(), chosen)
}

/// Whether a request or a rule named the class of a version, which then ignores its bucket's class.
pub(crate) fn is_chosen(extensions: &Extensions) -> bool {
    extensions.class().is_some_and(|class| class.chosen)
}

/// The class in which all bytes of a version are written again: the one that was chosen for it, if
/// this cluster has it, or else the bucket's current class.
pub(crate) fn of_rewrite(
    store: &Store,
    bucket: &Bucket,
    extensions: &Extensions,
) -> Result<Storage, Unreadable> {
    let chosen = extensions.class().filter(|class| class.chosen);
    match chosen.map(|class| named(store, bucket, &class.name, true)) {
        Some(Ok(kept)) => Ok(kept),
        Some(Err(ClassError::Unreadable(error))) => Err(error),
        Some(Err(_)) | None => of_bucket(store, bucket),
    }
}

fn named(store: &Store, bucket: &Bucket, name: &str, chosen: bool) -> Result<Storage, ClassError> {
    let is_tier = || (store.remotes.named(name)).is_some_and(|it| it.kind == RemoteKind::Tier);
    let catalog = store.view.catalog();
    if let Some(catalog) = &catalog {
        catalog.check(name)?;
    }
    match catalog.as_ref().and_then(|all| all.storing(name)) {
        Some(class) if !class.removed => {
            let settings = BucketStorage::of(&store.view.documents(), bucket.id)?;
            Ok(Storage::new(name, class, chosen, &settings))
        }
        _ if is_tier() => Err(ClassError::Tier(name.to_owned())),
        Some(_) => Err(ClassError::Removed(name.to_owned())),
        None => {
            let shown = name.chars().take(NAME_SHOWN_MAX).collect();
            Err(ClassError::Unknown(shown))
        }
    }
}

/// Whether new content that records the default class may have been written before that class
/// changed. The parts of an upload are not known here.
pub(crate) fn may_predate_default(store: &Store, op: &KeyOp, extensions: &Extensions) -> bool {
    let Some(catalog) = store
        .view
        .catalog()
        .filter(|_| extensions.class().is_none())
    else {
        return false;
    };
    let default = catalog.default_class();
    match op.base() {
        KeyOp::Put { object, .. } => match &object.blob.place {
            Place::Striped { profile, .. } => *profile != default.profile,
            Place::Inline => false,
        },
        _ => default.name != STANDARD,
    }
}

/// Describes a rule that moves objects to a class, and so prevents its removal.
pub fn rule_naming(documents: &Documents, name: &str) -> Option<String> {
    if tiering::names_class(documents, name) {
        return Some("a tiering rule (see `enfilade tier rule list`)".to_owned());
    }
    let bucket = lifecycle::transitions_to(documents, name);
    bucket.map(|_| "the lifecycle configuration of a bucket".to_owned())
}
