//! Evaluates a hypothetical request against the stored policies.

use enfilade_iam::directory::USER;
use enfilade_iam::policy::{canonical_key, is_action};
use enfilade_iam::{Caller, Decision, Policy, PolicyKind, ROOT_ACCOUNT, Request, StatementRef};
use enfilade_meta::api::document::{DocumentKey, Documents};
use enfilade_meta::api::root::Bucket;
use enfilade_meta::env::Env;
use tokio::time::timeout;

use super::{check, find, time_context};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::table::Access::Read;
use crate::api::table::{Route, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::identity as model;

const S3_ARN: &str = "arn:aws:s3:::";

pub(super) fn routes() -> Vec<Route> {
    vec![
        post("/explain", Read, explain)
            .about("Evaluates a hypothetical request (`policy explain`)."),
    ]
}

async fn explain(cluster: Cluster, Json(query): Json<model::Explain>) -> Reply<model::Explanation> {
    let model::Explain {
        user,
        action,
        resource,
        context: given,
    } = query;
    check(is_action(&action), || {
        format!("unknown action {action:?}; try s3:GetObject")
    })?;
    let mut context = time_context(&Env::real());
    for (key, values) in given {
        let unknown = || AdminError::bad_request(format!("unknown condition key {key:?}"));
        context.insert(canonical_key(&key).ok_or_else(unknown)?, values);
    }
    let service = action
        .split(':')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let resource = to_arn(&service, resource);
    let view = timeout(FACTS_TIMEOUT, cluster.view()).await??;
    let documents = cluster.documents().await?;
    let directory = cluster.admin.identities.directory(&documents);
    let caller = match user.as_str() {
        "root" => Some(Caller::root()),
        "anonymous" => None,
        name if find(directory.users(), USER, name)?.disabled => {
            let reason = format!("user {name} is disabled");
            return Ok(Json(model::Explanation {
                reason,
                ..describe(&Decision::Default, resource)
            }));
        }
        name => directory.caller(name),
    };
    let caller = caller.as_ref();
    let request = Request {
        action: &action,
        resource: &resource,
        context: &context,
    };
    let name = resource
        .strip_prefix(S3_ARN)
        .and_then(|path| path.split('/').next());
    let bucket = name
        .filter(|_| service == "s3")
        .and_then(|name| view.buckets.get(name));
    let role = directory.role_by_arn(&resource);
    let decision = match (bucket, role, caller) {
        (Some(bucket), ..) => {
            let account = bucket
                .owner
                .strip_prefix("account:")
                .unwrap_or(ROOT_ACCOUNT);
            let policy = bucket_policy(&documents, bucket)?;
            enfilade_iam::decide(caller, &request, account, policy.as_ref(), false)
        }
        (_, Some(role), Some(caller)) if action.eq_ignore_ascii_case("sts:AssumeRole") => {
            directory.may_assume(role, caller, &context)
        }
        _ => caller.map_or(Decision::Default, |caller| caller.evaluate(&request)),
    };
    Ok(Json(describe(&decision, resource)))
}

/// Expands the short forms of a resource.
fn to_arn(service: &str, resource: String) -> String {
    match service {
        _ if resource.starts_with("arn:") => resource,
        "s3" => format!(
            "{S3_ARN}{}",
            resource.strip_prefix("s3://").unwrap_or(&resource)
        ),
        "admin" => format!("arn:enfilade:admin:::{resource}"),
        _ => resource,
    }
}

/// The policy of a bucket, if it has one.
pub(in crate::api) fn bucket_policy(
    documents: &Documents,
    bucket: &Bucket,
) -> Result<Option<Policy>, AdminError> {
    let Some(document) = documents.get(&DocumentKey::bucket(bucket.id, "policy")) else {
        return Ok(None);
    };
    let policy = Policy::parse(&String::from_utf8_lossy(&document.body), PolicyKind::Bucket);
    policy.map(Some).map_err(|error| {
        AdminError::internal(format!(
            "cannot read the policy of bucket {}: {error}",
            bucket.name
        ))
    })
}

fn describe(decision: &Decision, resource: String) -> model::Explanation {
    let (name, reason, by) = match decision {
        Decision::Allow(by) => ("allow", format!("allowed by {by}"), Some(by)),
        Decision::Deny(by) => ("explicit-deny", format!("denied by {by}"), Some(by)),
        Decision::Default => ("implicit-deny", "no statement allows it".to_owned(), None),
    };
    let statement = match by {
        Some(StatementRef::Statement { policy, index, sid }) => Some(model::Statement {
            policy: policy.strip_prefix("policy ").unwrap_or(policy).to_owned(),
            index: *index,
            sid: sid.as_deref().map(str::to_owned),
        }),
        _ => None,
    };
    let allowed = decision.is_allowed();
    model::Explanation {
        allowed,
        decision: name.to_owned(),
        resource,
        statement,
        reason,
    }
}
