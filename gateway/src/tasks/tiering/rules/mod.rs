//! Tiering rules: which copies of a version must exist, and when it leaves its class or the drives.
//!
//! [`Policy`] holds a bucket's rules and pins, and [`Watermarks`] the cluster's fill limits. `goal`
//! decides from them where a version belongs, and the jobs in `enforce` move it there. Whatever
//! asks for a migration, the `safeguards` can refuse it.

mod access;
mod enforce;
mod goal;
pub(super) mod nas;
mod safeguards;
mod scrub;
mod spill;
mod staging;
mod survey;
mod watch;

use std::sync::Arc;

use enfilade_meta::api::document::{Documents, Scope};
use enfilade_meta::api::residency::RemoteId;
use enfilade_meta::api::root::Bucket;
use enfilade_meta::api::work::Queue;

pub(crate) use self::access::AccessRecorder;
pub(crate) use self::enforce::promote;
pub(crate) use self::goal::last_use_ms;
pub use self::safeguards::{Allowance, forget_tier, warnings};
pub(crate) use self::safeguards::{objection, read_only, record_expiry};
pub use self::scrub::scrub_warning;
use crate::jobs::{DynHandler, JobError, JobSpec};
pub use crate::path::watermarks::{Fill, Shortage, Watermarks};
use crate::store::Store;
pub use crate::store::rules::tiering::{KIND, Policy, Rule};

/// The copies of a key's versions that no job may drop.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Requirement {
    /// Whether the local data must stay.
    pub(crate) local: bool,
    /// The tiers that must hold a copy.
    pub(crate) copies: Vec<RemoteId>,
}

/// The copies that rules and pins require for a key.
///
/// # Errors
/// When the bucket's rules cannot be parsed. Ignoring them could drop a required copy.
pub(crate) fn requirement(
    store: &Store,
    bucket: &Bucket,
    key: &str,
) -> Result<Requirement, JobError> {
    let policy = policy_of(store, bucket)?;
    let copies = policy.rule_for(key).map(|rule| rule.copies.clone());
    Ok(Requirement {
        local: policy.keeps_local(key),
        copies: copies.unwrap_or_default(),
    })
}

/// Describes a rule or watermark that names a tier, and so prevents its removal.
pub fn refers_to(documents: &Documents, tier: RemoteId) -> Option<String> {
    let names = |marks: Watermarks| marks.tier == Some(tier);
    if Watermarks::load(documents).map_or(true, |marks| marks.is_some_and(names)) {
        return Some("the watermarks (see `enfilade tier watermarks`)".to_owned());
    }
    documents.iter().find_map(|(key, _)| {
        let Scope::Bucket(bucket) = key.scope else {
            return None;
        };
        let policy = (key.kind == KIND).then(|| Policy::load(documents, bucket))?;
        let names = |rule: &Rule| rule.tier == Some(tier) || rule.copies.contains(&tier);
        let refers = policy.map_or(true, |policy| policy.rules.values().any(names));
        refers.then(|| "a tiering rule (see `enfilade tier rule list`)".to_owned())
    })
}

/// Whether a pin or a rule decides the storage class of a key. Lifecycle transitions to a class
/// then leave the key alone, so that the two never undo each other's work.
///
/// # Errors
/// As [`requirement`].
pub(crate) fn decides_class(store: &Store, bucket: &Bucket, key: &str) -> Result<bool, JobError> {
    let policy = policy_of(store, bucket)?;
    let rule = policy.rule_for(key);
    Ok(policy.pin_for(key).is_some() || rule.is_some_and(|rule| rule.class.is_some()))
}

/// The handler of a job, if it is one of this module's.
pub(crate) fn handler(spec: &JobSpec) -> Option<Box<dyn DynHandler>> {
    Some(match spec.clone() {
        JobSpec::Tiering => Box::new(enforce::StandingPass),
        JobSpec::Spill => Box::new(enforce::SpillPass),
        JobSpec::Queue(Queue::Placement) => Box::new(enforce::Placement),
        JobSpec::Rules {
            bucket,
            prefix,
            rules,
            dry_run,
        } => Box::new(enforce::BucketPass {
            bucket,
            prefix,
            rules,
            dry_run,
        }),
        JobSpec::Safeguards => Box::new(watch::Watch),
        JobSpec::Watermarks => Box::new(spill::Controller),
        JobSpec::SpillPreview { high, low, tier } => {
            Box::new(spill::Preview(Watermarks { high, low, tier }))
        }
        _ => return None,
    })
}

/// A bucket's rules and pins, from the cached view; empty if it has none.
fn policy_of(store: &Store, bucket: &Bucket) -> Result<Arc<Policy>, JobError> {
    let policy = store.tiering_policy(bucket).map_err(|_| {
        JobError::Failed(format!(
            "failed to parse the tiering rules of bucket {}: see the gateway's log",
            bucket.name
        ))
    })?;
    Ok(policy.unwrap_or_default())
}

/// The buckets that are in service.
fn buckets(store: &Store) -> Vec<Bucket> {
    let root = store.view.root();
    let live = root.buckets.values().filter(|bucket| !bucket.deleting);
    live.cloned().collect()
}
