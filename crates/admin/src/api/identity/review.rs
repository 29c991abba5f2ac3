//! Finds the stored policies that can never apply as they were written.

use enfilade_iam::policy::Place;
use enfilade_iam::{Policy, PolicyKind};
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::RootView;

use crate::api::routes::Admin;
use crate::api::table::ROUTES;
use crate::doctor::judge::Findings;
use crate::model::health::{Finding, Severity};
use crate::status::codes;

/// The names of the resources of the admin API.
pub(super) fn admin_resources() -> Vec<&'static str> {
    let names = ROUTES.iter().map(|route| route.resource());
    let mut names: Vec<_> = names.chain(["health", "metrics"]).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// The findings of `doctor`. It parses every policy, so it must not run on a runtime thread.
pub(crate) fn findings(admin: &Admin, view: &RootView, documents: &Documents) -> Vec<Finding> {
    let (directory, mut findings) = (admin.identities.directory(documents), Findings::default());
    let mut review = |subject: String, text: &str, kind, place| {
        let problem = Policy::parse(text, kind).map(|policy| {
            let idle = || {
                policy
                    .idle_denial()
                    .filter(|_| kind == PolicyKind::Identity)
            };
            policy.review(place, &directory).err().or_else(idle)
        });
        if let Ok(Some(problem)) | Err(problem) = problem {
            let advice = "store a corrected policy; until then, that part has no effect";
            let problem = problem.to_string();
            findings.add(
                (Severity::Warning, codes::POLICY_INEFFECTIVE),
                &subject,
                problem,
                advice,
            );
        }
    };
    let resources = admin_resources();
    for (name, policy) in directory.policies() {
        let (subject, place) = (format!("policy {name}"), Place::Identity(&resources));
        review(subject, &policy.text, PolicyKind::Identity, place);
    }
    for (name, role) in directory.roles() {
        let subject = format!("the trust policy of role {name}");
        review(subject, &role.trust_policy, PolicyKind::Trust, Place::Trust);
    }
    for (name, bucket) in &view.buckets {
        if let Some(document) = documents.get(&DocumentKey::bucket(bucket.id, "policy")) {
            let text = String::from_utf8_lossy(&document.body);
            let subject = format!("the policy of bucket {name}");
            review(subject, &text, PolicyKind::Bucket, Place::Bucket(name));
        }
    }
    findings.finish()
}
