//! Requests with a recognised mistake, against an in-memory metadata service.

use std::sync::Arc;
use std::time::Duration;

use enfilade_gateway::tiering::rules::{Policy, Rule};
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::RequestId;
use serde_json::{Value, json};

use super::identity::{post, processes};
use super::{Admin, AdminAccess, as_root};

/// A cluster whose bucket `media` has these documents.
async fn cluster(documents: &[(&str, &str)]) -> Arc<Admin> {
    let [admin, _] = processes(AdminAccess::default());
    let owned = |(kind, body): &(&str, &str)| ((*kind).to_owned(), (*body).to_owned().into());
    let bucket = RootCommand::CreateBucketWith {
        name: "media".to_owned(),
        owner: format!("account:{}", enfilade_iam::ROOT_ACCOUNT),
        created_ms: 1,
        versioning: Versioning::Enabled,
        documents: documents.iter().map(owned).collect(),
    };
    let created = admin.metadata().unwrap().root(RequestId::new(1), bucket);
    created.await.unwrap().unwrap();
    admin
}

async fn get(admin: &Arc<Admin>, route: &str) -> Value {
    as_root(admin, &format!("GET {route}"), "").await.json()
}

/// Asserts that a request is refused with some advice, and changes nothing.
async fn assert_refused(admin: &Arc<Admin>, route: &str, body: Value, advice: &str) {
    let state = async || {
        let mut state = Vec::new();
        for route in [
            "jobs",
            "tiering/rules",
            "replication",
            "remotes",
            "policies",
        ] {
            state.push(get(admin, route).await);
        }
        state
    };
    let before = state().await;
    let response = post(admin, route, body).await;
    let error = response.json()["error"].as_str().map(str::to_owned);
    let error = error.unwrap_or_default();
    assert!(error.contains(advice), "{route}: {error}");
    assert_eq!(response.status, 400, "{route}");
    assert_eq!(state().await, before, "{route}");
}

#[tokio::test(start_paused = true)]
async fn a_bare_star_is_refused_in_every_prefix_and_an_escaped_one_is_stored() {
    let admin = cluster(&[]).await;
    let scope = json!({"bucket": "media", "prefix": "raw/*"});
    let rule = json!({"bucket": "media", "prefix": "raw/*", "copies": ["local"]});
    let recall = json!({"bucket": "media", "prefix": "raw/*", "action": "recall"});
    let replicate = json!({"remotes": ["DR"], "prefix": "raw/*"});
    let roll_back = json!({"to": "2020-01-31", "prefix": "raw/*"});
    let endpoint = "http://127.0.0.1:1";
    let remote = json!({"name": "DR", "url": "s3://copy/raw/*", "endpoint": endpoint});
    for (route, body) in [
        ("tiering/rules", json!({"change": {"pin": scope}})),
        ("tiering/rules", json!({"change": {"set": rule}})),
        ("tier-moves", recall),
        ("buckets/media/replication", replicate),
        ("buckets/media/rollback", roll_back),
        ("search", scope.clone()),
        ("remotes", remote.clone()),
        ("tiers", remote),
    ] {
        assert_refused(&admin, route, body, "raw/' for all keys").await;
    }
    let escaped = json!({"bucket": "media", "prefix": r"raw/\*"});
    for named in [&escaped, &scope] {
        post(&admin, "tiering/rules", json!({"change": {"pin": escaped}})).await;
        assert_eq!(get(&admin, "tiering/rules").await["pins"], json!([scope]));
        post(&admin, "tiering/rules", json!({"change": {"unpin": named}})).await;
        assert_eq!(get(&admin, "tiering/rules").await["pins"], json!([]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_mistake_in_an_expression_starts_neither_a_search_nor_a_job() {
    let admin = cluster(&[]).await;
    // A process searches only once it is ready.
    admin.ready.set(()).unwrap();
    let recall = |expression| json!({"bucket": "media", "action": "recall", "where": expression});
    let glob = "key NOT LIKE '*.mov'";
    assert_refused(&admin, "tier-moves", recall(glob), "'%.mov'").await;
    let search = json!({"bucket": "media", "expression": glob});
    assert_refused(&admin, "search", search, "'%.mov'").await;
    let job = post(&admin, "tier-moves", recall(r"key LIKE '\*.mov'")).await;
    let job = job.json();
    let subject = job["subject"].as_str().unwrap();
    assert!(subject.contains("key LIKE '*.mov'"), "{job}");
    assert_eq!(job["warnings"], json!([]));
}

#[tokio::test(start_paused = true)]
async fn a_policy_whose_denial_cannot_apply_is_refused() {
    let admin = cluster(&[]).await;
    let policy = |resource: &str| {
        let deny = json!({"Effect": "Deny", "Action": "s3:DeleteObject", "Resource": resource});
        json!({"name": "keep", "document": json!({"Statement": [deny]}).to_string()})
    };
    let idle = policy("arn:aws:s3:::media");
    assert_refused(&admin, "policies", idle, "append /*").await;
    let stored = post(&admin, "policies", policy("arn:aws:s3:::media/*")).await;
    assert_eq!(stored.status, 200);
}

#[tokio::test(start_paused = true)]
async fn doctor_names_every_stored_rule_with_a_star() {
    let mut policy = Policy::default();
    let local = Rule {
        local: true,
        ..Rule::default()
    };
    policy.set_rule("tiering/*", local).unwrap();
    policy.pin("pin/*").unwrap();
    policy.pin("plain/").unwrap();
    let lifecycle = "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter>\
        <Prefix>lifecycle/*</Prefix></Filter><Expiration><Days>1</Days></Expiration></Rule>\
        <TransitionDefaultMinimumObjectSize>varies_by_storage_class\
        </TransitionDefaultMinimumObjectSize></LifecycleConfiguration>";
    let replication = "<ReplicationConfiguration><Role></Role><Rule><Status>Enabled</Status>\
        <Prefix>replication/*</Prefix><Destination><Bucket>arn:aws:s3:::DR</Bucket></Destination>\
        </Rule></ReplicationConfiguration>";
    let notification = "<NotificationConfiguration><QueueConfiguration>\
        <Queue>arn:enfilade:webhook:::HOOK</Queue><Event>s3:ObjectCreated:*</Event><Filter><S3Key>\
        <FilterRule><Name>suffix</Name><Value>*.event</Value></FilterRule></S3Key></Filter>\
        </QueueConfiguration></NotificationConfiguration>";
    let admin = cluster(&[
        (enfilade_gateway::tiering::rules::KIND, &policy.to_json()),
        ("lifecycle", lifecycle),
        ("replication", replication),
        ("notification", notification),
    ])
    .await;
    let metadata = admin.metadata().unwrap();
    let view = metadata.watch_shared(0, Duration::ZERO).await.unwrap();
    let documents = admin.documents().unwrap().refresh().await.unwrap();
    let findings = crate::doctor::rules::findings(&view, &documents);
    let mut named = Vec::from_iter(findings.into_iter().map(|it| it.subject));
    named.sort();
    let prefixes = [
        "*.event",
        "lifecycle/*",
        "pin/*",
        "replication/*",
        "tiering/*",
    ];
    assert_eq!(named, prefixes.map(|it| format!("{it:?} in bucket media")));
}
