//! The limits of access keys, and imports of identities.

use std::sync::Arc;

use enfilade_host::credentials::RootCredentials;
use enfilade_iam::{ROOT_ACCOUNT, Request};
use enfilade_meta::api::root::RootCommand;
use enfilade_placement::RequestId;
use serde_json::{Value, json};

use super::identity::{add_user, post, processes};
use super::{Admin, AdminAccess, as_root, send};

const LATER: &str = "2999-01-01T00:00:00Z";

fn cluster() -> Arc<Admin> {
    let [admin, _] = processes(AdminAccess::default());
    admin
}

fn policy(effect: &str, action: &str, resource: &str) -> String {
    json!({"Statement": {"Effect": effect, "Action": action, "Resource": resource}}).to_string()
}

async fn ok(admin: &Arc<Admin>, route: &str, body: Value) -> Value {
    let response = post(admin, route, body).await;
    assert_eq!(response.status, 200, "{route}: {:?}", response.body);
    response.json()
}

fn credentials(key: &Value) -> RootCredentials {
    let field = |name| key[name].as_str().unwrap().to_owned();
    RootCredentials {
        user: field("access_key"),
        password: field("secret_key"),
    }
}

async fn status(admin: &Arc<Admin>, key: &RootCredentials, line: &str) -> u16 {
    let line = line.replacen(' ', " /admin/v1/", 1);
    send(admin, Some(key), &line, "").await.status
}

async fn revision(admin: &Admin) -> u64 {
    admin
        .documents()
        .unwrap()
        .refresh()
        .await
        .unwrap()
        .revision()
}

/// Whether the key may read from the bucket at `now_s`.
async fn reads(admin: &Admin, key: &str, bucket: &str, now_s: i64) -> bool {
    let documents = admin.documents().unwrap().refresh().await.unwrap();
    let request = Request {
        action: "s3:GetObject",
        resource: &format!("arn:aws:s3:::{bucket}/k"),
        context: &(),
    };
    let found = admin.identities.resolve(&documents, key, None, now_s);
    found.is_ok_and(|found| found.caller.evaluate(&request).is_allowed())
}

#[tokio::test(start_paused = true)]
async fn a_limited_key_cannot_obtain_other_credentials() {
    let admin = cluster();
    add_user(&admin, "ann", Some("admin")).await;
    let all = policy("Allow", "admin:*", "*");
    for new in [
        json!({"user": "ann", "expires": LATER}),
        json!({"user": "ann", "policy": all}),
    ] {
        let key = credentials(&ok(&admin, "keys", new).await);
        assert_eq!(status(&admin, &key, "GET keys").await, 200);
        let routes = "keys keys/k/rotate users policies user-groups roles oidc-providers \
                      identity-imports keyring/export token/join export";
        for route in routes.split(' ') {
            assert_eq!(
                status(&admin, &key, &format!("POST {route}")).await,
                403,
                "{route}"
            );
        }
        assert_eq!(status(&admin, &key, "GET token").await, 403);
    }
}

#[tokio::test(start_paused = true)]
async fn limits_survive_a_rotation_but_not_a_removal() {
    let admin = cluster();
    add_user(&admin, "ann", Some("admin")).await;
    let one = policy("Allow", "s3:*", "arn:aws:s3:::one/*");
    let new = json!({"user": "ann", "access_key": "first", "expires": LATER, "policy": one});
    ok(&admin, "keys", new).await;
    let key = credentials(&ok(&admin, "keys/first/rotate", json!({})).await);
    let listed = &as_root(&admin, "GET keys", "").await.json()[2];
    assert_eq!([&listed["expires"], &listed["policy"]], [LATER, &one]);
    assert_eq!(status(&admin, &key, "GET keys").await, 403);
    let end = 32_472_144_000;
    assert!(reads(&admin, &key.user, "one", end - 1).await);
    assert!(!reads(&admin, &key.user, "one", end).await);
    assert!(!reads(&admin, &key.user, "two", 0).await);

    ok(&admin, "keys/first/remove", json!({})).await;
    ok(
        &admin,
        "keys",
        json!({"user": "ann", "access_key": "first"}),
    )
    .await;
    assert!(reads(&admin, "first", "two", end).await);
    for (field, value) in [
        ("expires", "2001-01-01"),
        ("expires", "soon"),
        ("policy", "{}"),
    ] {
        let refused = post(&admin, "keys", json!({"user": "ann", field: value})).await;
        assert_eq!(refused.error(), 400, "{value}");
    }
}

/// An import of the users `ann` and `bob`.
fn request() -> Value {
    let key = json!({"secret_key": "top-secret"});
    let limits = json!({"policy": policy("Allow", "s3:*", "arn:aws:s3:::one/*")});
    let narrow = json!({"secret_key": "top-secret", "limits": limits});
    json!({"source": "old", "buckets": ["one", "two"], "identities": {
        "policies": {"readonly": policy("Allow", "s3:GetObject", "*")},
        "groups": {"staff": ["readonly"]},
        "users": {
            "ann": {"policies": ["readonly"], "keys": {"ann": key, "app": narrow}},
            "bob": {"groups": ["staff"], "keys": {"bob": key}},
        },
    }})
}

#[tokio::test(start_paused = true)]
async fn a_repeated_import_takes_over_changes_and_revocations() {
    let (admin, mut request) = (cluster(), request());
    request["dry_run"] = json!(true);
    let before = revision(&admin).await;
    let plan = ok(&admin, "identity-imports", request.clone()).await;
    assert_eq!(revision(&admin).await, before);
    request["dry_run"] = json!(false);
    assert_eq!(ok(&admin, "identity-imports", request.clone()).await, plan);
    assert_eq!(
        plan["not_kept"],
        json!(["policy readonly: its name here is minio-readonly"])
    );
    assert!(reads(&admin, "bob", "two", 0).await && !reads(&admin, "app", "two", 0).await);

    let before = revision(&admin).await;
    let again = ok(&admin, "identity-imports", request.clone()).await;
    assert_eq!(
        (&again["changes"], revision(&admin).await),
        (&json!([]), before)
    );

    // Ann goes, and her key moves to Bob with its limits.
    ok(&admin, "policies/monitor/attach", json!({"user": "bob"})).await;
    let users = request["identities"]["users"].as_object_mut().unwrap();
    let ann = users.remove("ann").unwrap();
    users["bob"]["keys"] = json!({"app": ann["keys"]["app"]});
    let done = ok(&admin, "identity-imports", request.clone()).await;
    assert_eq!(done["removals"], 3, "{done}");
    assert!(reads(&admin, "app", "one", 0).await);
    for key in ["ann", "app", "bob"] {
        assert!(!reads(&admin, key, "two", 0).await, "{key}");
    }

    request["identities"]["policies"] = json!({});
    request["identities"]["groups"] = json!({});
    request["identities"]["users"]["bob"]["groups"] = json!([]);
    ok(&admin, "identity-imports", request).await;
    assert!(!reads(&admin, "app", "one", 0).await);
    let bob = as_root(&admin, "GET users/bob", "").await.json();
    assert_eq!(bob["policies"], json!(["monitor"]));
    assert_eq!(
        as_root(&admin, "GET policies/minio-readonly", "")
            .await
            .error(),
        404
    );
}

#[tokio::test(start_paused = true)]
async fn an_import_opens_nothing_that_the_cluster_already_has() {
    let admin = cluster();
    let bucket = RootCommand::CreateBucket {
        name: "payroll".to_owned(),
        owner: format!("account:{ROOT_ACCOUNT}"),
        created_ms: 1,
    };
    let created = admin.metadata().unwrap().root(RequestId::new(1), bucket);
    created.await.unwrap().unwrap();
    ok(&admin, "users", json!({"name": "ann", "access_key": "own"})).await;
    ok(&admin, "user-groups", json!({"name": "staff"})).await;
    ok(&admin, "policies/admin/attach", json!({"group": "staff"})).await;
    let mut request = request();
    request["identities"]["users"]["bob"]["keys"]["own"] = json!({"secret_key": "top-secret"});
    let done = ok(&admin, "identity-imports", request.clone()).await;
    for subject in [
        "user ann:",
        "key own:",
        "group staff:",
        "policy other-buckets-1:",
    ] {
        assert!(done["not_kept"].to_string().contains(subject), "{done}");
    }
    assert!(reads(&admin, "bob", "one", 0).await && !reads(&admin, "bob", "payroll", 0).await);
    assert!(!reads(&admin, "ann", "one", 0).await && !reads(&admin, "own", "one", 0).await);
    let bob = credentials(&json!({"access_key": "bob", "secret_key": "top-secret"}));
    assert_eq!(status(&admin, &bob, "GET users").await, 403);

    // A later user of the same name is not the imported one.
    ok(&admin, "users/bob/remove", json!({})).await;
    add_user(&admin, "bob", Some("admin")).await;
    ok(&admin, "identity-imports", request).await;
    assert_eq!(status(&admin, &bob, "GET users").await, 401);
}

#[tokio::test(start_paused = true)]
async fn a_second_source_is_closed_to_the_users_of_the_first() {
    let admin = cluster();
    ok(&admin, "identity-imports", request()).await;
    assert!(reads(&admin, "bob", "second", 0).await);
    let second = json!({"source": "other", "buckets": ["second"], "identities": {}});
    for request in [second.clone(), request(), second] {
        ok(&admin, "identity-imports", request).await;
        assert!(reads(&admin, "bob", "one", 0).await && !reads(&admin, "bob", "second", 0).await);
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_is_atomic_and_needs_the_permissions_of_its_parts() {
    let (admin, mut request) = (cluster(), request());
    let key = add_user(&admin, "cy", Some("admin")).await;
    let document = policy("Deny", "admin:Write", "arn:enfilade:admin:::keys");
    ok(
        &admin,
        "policies",
        json!({"name": "no-keys", "document": document}),
    )
    .await;
    ok(&admin, "policies/no-keys/attach", json!({"user": "cy"})).await;
    assert_eq!(status(&admin, &key, "POST identity-imports").await, 403);

    let users = &mut request["identities"]["users"];
    for number in 0..2000 {
        let name = format!("user-{number}");
        users[&name] = json!({"keys": {&name: {"secret_key": "top-secret"}}});
    }
    let (mut broken, before) = (request.clone(), revision(&admin).await);
    broken["identities"]["users"]["zoe"] = json!({"policies": ["missing"]});
    assert_eq!(post(&admin, "identity-imports", broken).await.error(), 400);
    assert_eq!(revision(&admin).await, before);
    let done = ok(&admin, "identity-imports", request).await;
    assert_eq!(done["changes"].as_array().unwrap().len(), 4007);
}
