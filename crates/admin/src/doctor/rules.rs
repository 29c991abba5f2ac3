//! Finds the stored rules whose prefix has a star, which was probably meant as a wildcard.

use enfilade_gateway::{RuleKind, rule_prefixes};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::root::RootView;

use super::judge::Findings;
use crate::model::health::{Finding, Severity};
use crate::status::codes;

/// The name of a kind of rule, and the way to correct one.
const fn describe(kind: RuleKind) -> (&'static str, &'static str) {
    match kind {
        RuleKind::Lifecycle => ("lifecycle rule", "store the bucket's lifecycle rules again"),
        RuleKind::Notification => ("event filter", "store the bucket's notifications again"),
        RuleKind::Pin => ("pin", "run `enfilade tier unpin`, and pin it again"),
        RuleKind::Replication => ("replication rule", "set the rule again"),
        RuleKind::Tiering => (
            "tiering rule",
            "run `enfilade tier rule remove`, and set it again",
        ),
    }
}

/// The findings of `doctor`. It parses every rule, so it must not run on a runtime thread.
pub(crate) fn findings(view: &RootView, documents: &Documents) -> Vec<Finding> {
    let mut findings = Findings::default();
    for (name, bucket) in &view.buckets {
        let prefixes = rule_prefixes(documents, bucket.id).into_iter();
        for (kind, prefix) in prefixes.filter(|(_, prefix)| prefix.contains('*')) {
            let (rule, remedy) = describe(kind);
            let subject = format!("{prefix:?} in bucket {name}");
            let problem =
                format!("a {rule} covers only keys with a literal *, which is no wildcard");
            let advice = format!("unless that is intended, {remedy} without the star");
            findings.add(
                (Severity::Warning, codes::RULE_HAS_STAR),
                &subject,
                problem,
                advice,
            );
        }
    }
    findings.finish()
}
