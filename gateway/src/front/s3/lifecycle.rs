//! Lifecycle configurations: their S3 operations, and the job that executes them.

mod action;
mod job;
mod parse;
mod rule;
#[cfg(test)]
mod tests;
mod write;

use std::time::{Duration, UNIX_EPOCH};

use enfilade_core::api::class::STANDARD;
use enfilade_core::api::document::{Documents, Scope};
use enfilade_core::api::extension::StoredClass;
use enfilade_core::api::record::ObjectRecord;
use enfilade_core::api::residency::RemoteId;
use enfilade_core::api::root::Bucket;
use enfilade_placement::BucketId;
use http::{HeaderMap, StatusCode};
use s3s::dto::{
    DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput, GetBucketLifecycleConfigurationInput,
    GetBucketLifecycleConfigurationOutput, PutBucketLifecycleConfigurationInput,
    PutBucketLifecycleConfigurationOutput, TransitionDefaultMinimumObjectSize,
};
use s3s::{S3ErrorCode, S3Response, S3Result};

pub(crate) use self::job::handler;
use self::rule::{DAY_MS, Rule};
use crate::front::request::{RequestContext, uri};
use crate::front::s3::config::BucketConfig;
use crate::front::s3::document::{Element, iso8601};
use crate::front::s3::tagging::Tags;
use crate::front::s3::{Backend, Document, errors};
use crate::store::class;
use crate::store::remotes::RemoteKind;
use crate::tasks::tiering::rules;

/// The kind of the document that holds the lifecycle configuration of a bucket.
pub const KIND: &str = "lifecycle";

const ROOT: &str = "LifecycleConfiguration";

const MINIMUM_SIZE_HEADER: &str = "x-amz-transition-default-minimum-object-size";

/// The element that keeps the header's value in the stored document.
const MINIMUM_SIZE: &str = "TransitionDefaultMinimumObjectSize";

/// The values of the header; the first is the default.
const MINIMUM_SIZES: [&str; 2] = ["all_storage_classes_128K", "varies_by_storage_class"];

#[derive(Debug, PartialEq, Eq)]
struct Lifecycle {
    rules: Vec<Rule>,
    /// Which small objects are exempt from transitions: one of [`MINIMUM_SIZES`].
    minimum_size: &'static str,
}

impl BucketConfig for Lifecycle {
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
    fn of_request(xml: &[u8], headers: &HeaderMap) -> S3Result<Self> {
        let header = headers.get(MINIMUM_SIZE_HEADER);
        let mut sizes = MINIMUM_SIZES.into_iter();
        let Some(minimum_size) = sizes.find(|size| header.is_none_or(|value| value == size)) else {
            let text = format!(
                "{MINIMUM_SIZE_HEADER} must be {}",
                MINIMUM_SIZES.join(" or ")
            );
            return Err(errors::invalid_argument(text));
        };
        let rules = parse::rules(Element::parse(xml, ROOT)?.only(&["Rule"])?)?;
        Ok(Self {
            rules,
            minimum_size,
        })
    }

    fn stored(&self) -> S3Result<Document> {
        Document::new(ROOT, |xml| {
            xml.content(MINIMUM_SIZE, self.minimum_size)?;
            write::rules(xml, &self.rules)
        })
    }

    /// The targets of all transitions, with repetitions.
    fn storage_classes(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().flat_map(|rule| {
            let current = rule
                .transitions
                .iter()
                .map(|one| one.storage_class.as_str());
            current.chain(rule.noncurrent_transitions.iter().map(|one| one.1.as_str()))
        })
    }

    fn minimum_size_dto(&self) -> Option<TransitionDefaultMinimumObjectSize> {
        Some(TransitionDefaultMinimumObjectSize::from_static(
            self.minimum_size,
        ))
    }

    fn expiration(&self, key: &str, len: u64, modified_ms: u64, tags: &Tags) -> Option<String> {
        let (at_ms, id) = (self.rules.iter())
            .filter(|rule| rule.enabled && rule.filter.matches(key, len, tags))
            .filter_map(|rule| Some((rule.expiration.as_ref()?.due?, &rule.id)))
            .map(|(due, id)| (due.at_ms(modified_ms, DAY_MS), id))
            .min()
            .filter(|(at_ms, _)| *at_ms <= iso8601::MAX_MS)?;
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(at_ms));
        let id = uri::encode_path(id);
        Some(format!("expiry-date=\"{date}\", rule-id=\"{id}\""))
    }
}

/// The destination of a transition.
enum Destination {
    Tier(RemoteId),
    Class(StoredClass),
}

impl Destination {
    /// Looks up the tier or the class with this name. The error is the cause of a refusal.
    fn named(backend: &Backend, bucket: &Bucket, name: &str) -> Result<Self, String> {
        if name == STANDARD {
            return Err("STANDARD stands for the bucket's own class".to_owned());
        }
        let remote = backend.remotes.named(name);
        match remote.filter(|remote| remote.kind == RemoteKind::Tier) {
            Some(tier) if tier.removing => Err(format!("the tier {name} is being removed")),
            Some(tier) => Ok(Self::Tier(tier.id)),
            None => class::resolve(backend, bucket, Some(name))
                .map(|storage| Self::Class(storage.class))
                .map_err(|_| format!("there is no storage class or tier {name:?}")),
        }
    }

    /// Whether a version has yet to move here. A transition to a class recalls nothing.
    fn awaits(&self, record: &ObjectRecord) -> bool {
        match self {
            Self::Tier(tier) => record.residency().class != Some(*tier),
            Self::Class(class) => {
                rules::is_resident(record) && record.extensions().class_name() != class.name
            }
        }
    }
}

/// A bucket whose lifecycle rules transition objects to the tier or class with this name.
pub fn transitions_to(documents: &Documents, name: &str) -> Option<BucketId> {
    documents
        .iter()
        .find_map(|(key, document)| match key.scope {
            Scope::Bucket(bucket) if key.kind == KIND => {
                let lifecycle = Lifecycle::parse(&document.body).ok()?;
                let found = lifecycle.storage_classes().any(|class| class == name);
                found.then_some(bucket)
            }
            _ => None,
        })
}

/// The `x-amz-expiration` header of a current version: the earliest date that a rule sets for it.
pub(crate) fn expiration(
    backend: &Backend,
    bucket: &Bucket,
    key: &str,
    len: u64,
    modified_ms: u64,
    tags: &Tags,
) -> Option<String> {
    let lifecycle = backend.config::<Lifecycle>(bucket).ok()??;
    lifecycle.expiration(key, len, modified_ms, tags)
}

pub(crate) async fn get(
    backend: &Backend,
    context: &RequestContext,
    _input: GetBucketLifecycleConfigurationInput,
) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
    let Some(lifecycle) = backend
        .latest_config::<Lifecycle>(context.bucket()?)
        .await?
    else {
        let text = "The bucket has no lifecycle configuration";
        return Err(errors::custom(
            "NoSuchLifecycleConfiguration",
            StatusCode::NOT_FOUND,
            text,
        ));
    };
    let document = Document::new(ROOT, |xml| write::rules(xml, &lifecycle.rules))?;
    Ok(document.replacing(GetBucketLifecycleConfigurationOutput {
        rules: None,
        transition_default_minimum_object_size: lifecycle.minimum_size_dto(),
    }))
}

pub(crate) async fn put(
    backend: &Backend,
    context: &RequestContext,
    _input: PutBucketLifecycleConfigurationInput,
) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
    let mut lifecycle = Lifecycle::of_request(&context.extras.body, &context.extras.headers)?;
    for rule in lifecycle.rules.iter_mut().filter(|rule| rule.id.is_empty()) {
        rule.id = format!("{:032x}", backend.env.random.next_u128());
    }
    let (bucket, document) = (context.bucket()?, lifecycle.stored()?);
    if lifecycle.storage_classes().next().is_some() {
        backend.root().await?;
    }
    for name in lifecycle.storage_classes() {
        Destination::named(backend, bucket, name).map_err(|cause| {
            let text = format!(
                "The StorageClass of a transition is not valid: {cause}. An administrator adds \
                 classes with `enfilade class add`, and tiers with `enfilade tier add`"
            );
            errors::error(S3ErrorCode::InvalidStorageClass, text)
        })?;
    }
    backend
        .put_config(bucket, Lifecycle::KIND, document.0)
        .await?;
    Ok(S3Response::new(PutBucketLifecycleConfigurationOutput {
        transition_default_minimum_object_size: lifecycle.minimum_size_dto(),
    }))
}

pub(crate) async fn delete(
    backend: &Backend,
    context: &RequestContext,
    _input: DeleteBucketLifecycleInput,
) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
    backend
        .delete_config(context.bucket()?, Lifecycle::KIND)
        .await?;
    Ok(S3Response::new(DeleteBucketLifecycleOutput {}))
}
