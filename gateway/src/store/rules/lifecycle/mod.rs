//! The lifecycle configuration of a bucket.

pub(crate) mod action;
pub(crate) mod parse;
pub(crate) mod rule;

use enfilade_meta::api::class::STANDARD;
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::document::TypedDocument;
use enfilade_meta::api::extension::StoredClass;
use enfilade_meta::api::record::ObjectRecord;
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_placement::BucketId;

use self::rule::Rule;
use super::tiering::is_resident;
use crate::store::remotes::RemoteKind;
use crate::store::text::xml::Element;
use crate::store::{Store, class};

/// The kind of the document that holds the lifecycle configuration of a bucket.
pub const KIND: &str = "lifecycle";

pub(crate) const ROOT: &str = "LifecycleConfiguration";

/// The element that keeps the header's value in the stored document.
pub(crate) const MINIMUM_SIZE: &str = "TransitionDefaultMinimumObjectSize";

/// The values of the header; the first is the default.
pub(crate) const MINIMUM_SIZES: [&str; 2] = ["all_storage_classes_128K", "varies_by_storage_class"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Lifecycle {
    pub(crate) rules: Vec<Rule>,
    /// Which small objects are exempt from transitions: one of [`MINIMUM_SIZES`].
    pub(crate) minimum_size: &'static str,
}

impl TypedDocument for Lifecycle {
    const KIND: &'static str = KIND;

    fn parse(body: &[u8]) -> Result<Self, String> {
        let parsed = Element::parse(body, ROOT).and_then(|root| {
            Ok(Self {
                rules: parse::rules(root.only(&["Rule", MINIMUM_SIZE])?)?,
                minimum_size: root.required(MINIMUM_SIZE)?.one_of(&MINIMUM_SIZES)?,
            })
        });
        parsed.map_err(|error| error.to_string())
    }
}

impl Lifecycle {
    /// The targets of all transitions, with repetitions.
    pub(crate) fn storage_classes(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().flat_map(|rule| {
            let current = rule
                .transitions
                .iter()
                .map(|one| one.storage_class.as_str());
            current.chain(rule.noncurrent_transitions.iter().map(|one| one.1.as_str()))
        })
    }
}

/// The destination of a transition.
pub(crate) enum Destination {
    Tier(RemoteId),
    Class(StoredClass),
}

impl Destination {
    /// Looks up the tier or the class with this name. The error is the cause of a refusal.
    pub(crate) fn named(store: &Store, bucket: &Bucket, name: &str) -> Result<Self, String> {
        if name == STANDARD {
            return Err("STANDARD stands for the bucket's own class".to_owned());
        }
        let remote = store.remotes.named(name);
        match remote.filter(|remote| remote.kind == RemoteKind::Tier) {
            Some(tier) if tier.removing => Err(format!("the tier {name} is being removed")),
            Some(tier) => Ok(Self::Tier(tier.id)),
            None => class::resolve(store, bucket, Some(name))
                .map(|storage| Self::Class(storage.class))
                .map_err(|_| format!("there is no storage class or tier {name:?}")),
        }
    }

    /// Whether a version has yet to move here. A transition to a class recalls nothing.
    pub(crate) fn awaits(&self, record: &ObjectRecord) -> bool {
        match self {
            Self::Tier(tier) => record.residency().class != Some(*tier),
            Self::Class(class) => {
                is_resident(record) && record.extensions().class_name() != class.name
            }
        }
    }
}

/// Whether the lifecycle rules of a bucket transition objects to a tier or class that is `wanted`.
pub(crate) fn transitions(
    documents: &Documents,
    bucket: BucketId,
    wanted: impl Fn(&str) -> bool,
) -> bool {
    let lifecycle = documents.read_of::<Lifecycle>(bucket).ok().flatten();
    lifecycle.is_some_and(|it| it.storage_classes().any(wanted))
}

/// A bucket whose lifecycle rules transition objects to the tier or class with this name, or are
/// unreadable.
pub fn transitions_to(documents: &Documents, name: &str) -> Option<BucketId> {
    let names = |rules: Lifecycle| rules.storage_classes().any(|class| class == name);
    let mut all = documents.list_of_buckets();
    all.find_map(|(bucket, read)| read.map_or(true, names).then_some(bucket))
}
