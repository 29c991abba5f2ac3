//! The prefixes by which the rules of a bucket select keys.

use enfilade_meta::api::document::Documents;
use enfilade_placement::BucketId;

use super::lifecycle::Lifecycle;
use super::notification::Subscriptions;
use super::replication::Rules;
use super::tiering::Policy;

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

/// The prefixes and suffixes of a bucket's rules. Unreadable documents are left out.
pub fn rule_prefixes(documents: &Documents, bucket: BucketId) -> Vec<(RuleKind, String)> {
    let mut all = Vec::new();
    let mut add = |kind, prefix: &str| all.push((kind, prefix.to_owned()));
    if let Ok(Some(lifecycle)) = documents.read_of::<Lifecycle>(bucket) {
        for rule in &lifecycle.rules {
            add(RuleKind::Lifecycle, rule.filter.prefix());
        }
    }
    if let Ok(Some(subscriptions)) = documents.read_of::<Subscriptions>(bucket) {
        for filter in subscriptions.filters() {
            add(RuleKind::Notification, filter);
        }
    }
    if let Ok(Some(rules)) = documents.read_of::<Rules>(bucket) {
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
