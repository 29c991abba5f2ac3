//! The prefixes by which the rules of a bucket select keys.

use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_placement::BucketId;

use super::lifecycle::Lifecycle;
use super::notification::Subscriptions;
use super::replication::Rules;
use super::tiering::Policy;
use crate::store::config::BucketConfig;

/// A kind of rule that selects keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleKind {
    /// A lifecycle rule.
    Lifecycle,
    /// A subscription to events, which may also select by a suffix.
    Notification,
    /// A pin.
    Pin,
    /// A replication rule.
    Replication,
    /// A tiering rule.
    Tiering,
}

fn stored<T: BucketConfig>(documents: &Documents, bucket: BucketId) -> Option<T> {
    T::parse(&documents.get(&DocumentKey::bucket(bucket, T::KIND))?.body).ok()
}

/// The prefixes and suffixes of a bucket's rules. Unreadable documents are left out.
pub fn rule_prefixes(documents: &Documents, bucket: BucketId) -> Vec<(RuleKind, String)> {
    let mut all = Vec::new();
    let mut add = |kind, prefix: &str| all.push((kind, prefix.to_owned()));
    if let Some(lifecycle) = stored::<Lifecycle>(documents, bucket) {
        for rule in &lifecycle.rules {
            add(RuleKind::Lifecycle, rule.filter.prefix());
        }
    }
    if let Some(subscriptions) = stored::<Subscriptions>(documents, bucket) {
        for filter in subscriptions.filters() {
            add(RuleKind::Notification, filter);
        }
    }
    if let Ok(Some(rules)) = Rules::stored(documents, bucket) {
        for rule in &rules.0 {
            add(RuleKind::Replication, &rule.prefix);
        }
    }
    if let Ok(policy) = Policy::load(documents, bucket) {
        for prefix in policy.rules.keys() {
            add(RuleKind::Tiering, prefix);
        }
        for prefix in &policy.pins {
            add(RuleKind::Pin, prefix);
        }
    }
    all
}
