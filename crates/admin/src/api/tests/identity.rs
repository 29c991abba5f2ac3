//! Signatures, permissions and concurrent edits, against an in-memory metadata service.

use std::sync::Arc;

use enfilade_crypto::DataKey;
use enfilade_host::credentials::RootCredentials;
use enfilade_meta::api::MetadataClient;
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::memory::MemoryMetadata;
use enfilade_meta::api::root::{BootstrapParams, RootCommand};
use enfilade_meta::env::Env;
use enfilade_placement::{ClusterId, EnclosureId, Profile, RequestId};
use futures::future::join_all;
use hyper::{HeaderMap, Method, Request, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{
    Admin, AdminAccess, MetricsAccess, Received, as_root, call, send, starting, starting_with,
    with_transport,
};
use crate::signature::{Message, Signer};

/// Two processes of one cluster.
pub(super) fn processes(access: AdminAccess) -> [Arc<Admin>; 2] {
    let params = BootstrapParams {
        cluster: ClusterId::new(1),
        profile: Profile::new(2, 2).unwrap(),
        volume_target: 1 << 30,
        open_volumes: 1,
        replicas: vec![EnclosureId::new(1)],
    };
    let metadata: Arc<dyn MetadataClient> = Arc::new(MemoryMetadata::born(params, Env::real()));
    [(); 2].map(|()| {
        let admin = starting_with(access);
        assert!(admin.metadata.set(Arc::clone(&metadata)).is_ok());
        admin
            .keyring
            .set_active(Some(admin.keyring.insert(DataKey::from_bytes([7; 32]))));
        admin
    })
}

pub(super) async fn post(admin: &Arc<Admin>, route: &str, body: Value) -> Received {
    as_root(admin, &format!("POST {route}"), &body.to_string()).await
}

pub(super) async fn add_user(
    admin: &Arc<Admin>,
    name: &str,
    policy: Option<&str>,
) -> RootCredentials {
    let key = post(admin, "users", json!({"name": name})).await.json();
    if let Some(policy) = policy {
        let route = format!("policies/{policy}/attach");
        let attached = post(admin, &route, json!({"user": name}));
        assert_eq!(attached.await.status, 200);
    }
    let field = |name| key[name].as_str().unwrap().to_owned();
    RootCredentials {
        user: field("access_key"),
        password: field("secret_key"),
    }
}

async fn with_headers(admin: &Arc<Admin>, headers: &HeaderMap, line: &str, body: &str) -> Received {
    let (method, target) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(target);
    request.headers_mut().unwrap().clone_from(headers);
    call(admin, request, body).await
}

/// The headers of a signed GET that has not been delivered.
async fn sign(admin: &Arc<Admin>, credentials: &RootCredentials, target: &str) -> HeaderMap {
    let sent = Mutex::new(Vec::new());
    let challenge = send(admin, None, "GET /admin/v1/", "").await.headers;
    let server = |headers| {
        sent.lock().push(headers);
        let mut response = Response::builder().status(401).body(()).unwrap();
        response.headers_mut().clone_from(&challenge);
        async { Ok(response) }
    };
    let signer = Signer::new(credentials);
    for _ in 0..2 {
        let message = Message {
            method: &Method::GET,
            target,
            body: b"",
        };
        signer.exchange(message, &server).await.unwrap();
    }
    sent.into_inner().pop().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_signature_works_once_for_one_request_on_one_process() {
    let (admin, target) = (starting(), "/admin/v1/token?a");
    let headers = sign(&admin, &admin.transport.root_credentials(), target).await;
    assert!(!format!("{headers:?}").contains(&admin.transport.root_credentials().password));
    for (line, body) in [
        ("POST /admin/v1/token?a", ""),
        ("GET /admin/v1/status?a", ""),
        ("GET /admin/v1/token?b", ""),
        ("GET /admin/v1/token?a", "{}"),
    ] {
        assert_eq!(
            with_headers(&admin, &headers, line, body).await.error(),
            401,
            "{line}"
        );
    }
    let line = format!("GET {target}");
    let restarted = with_transport(admin.transport.clone(), admin.access);
    assert_eq!(
        with_headers(&restarted, &headers, &line, "").await.error(),
        401
    );
    assert_eq!(with_headers(&admin, &headers, &line, "").await.status, 200);
    assert_eq!(with_headers(&admin, &headers, &line, "").await.error(), 401);
    let wrong = RootCredentials {
        password: "wrong".to_owned(),
        ..admin.transport.root_credentials()
    };
    let headers = sign(&admin, &wrong, target).await;
    assert_eq!(with_headers(&admin, &headers, &line, "").await.error(), 401);
}

#[tokio::test(start_paused = true)]
async fn each_setting_closes_only_its_own_door() {
    let open = AdminAccess::default();
    for (access, expected) in [
        (
            AdminAccess {
                basic_auth: false,
                ..open
            },
            [401, 200, 200],
        ),
        (
            AdminAccess {
                metrics: MetricsAccess::Nobody,
                ..open
            },
            [200, 401, 200],
        ),
        (
            AdminAccess {
                open_health: false,
                ..open
            },
            [200, 200, 401],
        ),
    ] {
        let admin = starting_with(access);
        let basic = as_root(&admin, "GET token", "").await.status;
        let metrics = send(&admin, None, "GET /metrics", "").await.status;
        let health = send(&admin, None, "GET /health/live", "").await.status;
        assert_eq!([basic, metrics, health], expected);
        for target in ["/admin/v1/token", "/metrics", "/health/live"] {
            let headers = sign(&admin, &admin.transport.root_credentials(), target).await;
            assert_eq!(
                with_headers(&admin, &headers, &format!("GET {target}"), "")
                    .await
                    .status,
                200
            );
        }
        let peer = admin.transport.credentials();
        assert_eq!(
            send(&admin, Some(&peer), "GET /admin/v1/backups", "")
                .await
                .status,
            200
        );
    }
}

#[tokio::test(start_paused = true)]
async fn policies_decide_what_a_user_may_administer() {
    let access = AdminAccess {
        metrics: MetricsAccess::Nobody,
        ..AdminAccess::default()
    };
    let [first, second] = processes(access);
    let reads = [
        "GET /admin/v1/users",
        "GET /admin/v1/settings",
        "GET /metrics",
    ];
    let writes = [
        "GET token",
        "POST export",
        "POST keyring/export",
        "POST keys",
        "POST settings",
    ];
    for (name, policy, may_read, may_write) in [
        ("new", None, false, false),
        ("writer", Some("readwrite"), false, false),
        ("watcher", Some("monitor"), true, false),
        ("operator", Some("admin"), true, true),
    ] {
        let user = add_user(&first, name, policy).await;
        for line in reads {
            let status = send(&second, Some(&user), line, "").await.status;
            assert_eq!(status, if may_read { 200 } else { 403 }, "{name}: {line}");
        }
        for line in writes.map(|line| line.replace(' ', " /admin/v1/")) {
            let response = send(&second, Some(&user), &line, "").await;
            let refused = String::from_utf8_lossy(&response.body).contains("needs admin:Write");
            assert_eq!(refused, !may_write, "{name}: {line}");
        }
        post(&first, &format!("users/{name}/disable"), json!({})).await;
        assert_eq!(send(&second, Some(&user), reads[0], "").await.error(), 401);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_edits_lose_nothing_and_keys_stay_unique() {
    let admins = processes(AdminAccess::default());
    add_user(&admins[0], "alice", None).await;
    let race = async |route: &'static str, body: fn(usize) -> Value| {
        let tasks = (0..24).map(|index| {
            let admin = Arc::clone(&admins[index % 2]);
            tokio::spawn(async move { post(&admin, route, body(index)).await.status })
        });
        join_all(tasks)
            .await
            .iter()
            .filter(|status| matches!(status, Ok(200)))
            .count()
    };
    assert_eq!(race("keys", |_| json!({"user": "alice"})).await, 24);
    assert_eq!(
        race(
            "users",
            |n| json!({"name": format!("u{n}"), "access_key": "one"})
        )
        .await,
        1
    );
    let keys = as_root(&admins[1], "GET keys", "").await.json();
    assert_eq!(keys.as_array().unwrap().len(), 26);
}

/// Requests that must fail, each with a part of its error.
fn refused_edits(root: &str, all: &str) -> Vec<(&'static str, Value, &'static str)> {
    let provider = |url, set: Value| json!({"name":"i","issuer":url,"audiences":["a"],"jwks":set});
    vec![
        ("users", json!({"name": "alice"}), "already exists"),
        ("users", json!({"name": "a/b"}), "invalid user name"),
        ("users", json!({"name": "root"}), "reserved"),
        (
            "users",
            json!({"name": "b", "owner": true}),
            "only the root user",
        ),
        (
            "users",
            json!({"name": "b", "account": "1"}),
            "account 1 does not exist",
        ),
        ("users", json!({"name": "b", "access_key": root}), "in use"),
        (
            "users",
            json!({"name": "b", "new_account": true, "secret_key": "x"}),
            "secret_key",
        ),
        (
            "policies",
            json!({"name": "admin", "document": all, "replace": true}),
            "built in",
        ),
        (
            "policies",
            json!({"name": "p", "document": all}),
            "--replace",
        ),
        (
            "policies",
            json!({"name": "p", "document": "{}", "replace": true}),
            "Statement",
        ),
        ("policies/p/remove", json!({}), "attached to user alice"),
        (
            "policies/q/attach",
            json!({"user": "alice"}),
            "policy q does not exist",
        ),
        (
            "policies/admin/detach",
            json!({"user": "alice"}),
            "not attached",
        ),
        (
            "roles",
            json!({"name": "r", "trust_policy": all}),
            "Statement[0].Principal",
        ),
        (
            "oidc-providers",
            provider("http://idp.example", Value::Null),
            "issuer must be",
        ),
        (
            "oidc-providers",
            provider("https://idp.example", json!("{}")),
            "jwks.keys",
        ),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_refused_edit_names_its_cause_and_changes_nothing() {
    let [admin, _] = processes(AdminAccess::default());
    add_user(&admin, "alice", None).await;
    let all = r#"{"Statement": {"Effect": "Allow", "Action": "*", "Resource": "*"}}"#;
    post(&admin, "policies", json!({"name": "p", "document": all})).await;
    post(&admin, "policies/p/attach", json!({"user": "alice"})).await;
    let revision = || async {
        admin
            .documents()
            .unwrap()
            .refresh()
            .await
            .unwrap()
            .revision()
    };
    let before = revision().await;
    for (route, body, cause) in refused_edits(&admin.transport.root_credentials().user, all) {
        let error = post(&admin, route, body).await.json()["error"].to_string();
        assert!(error.contains(cause), "{route}: {error}");
    }
    assert_eq!(revision().await, before);
}

#[tokio::test(start_paused = true)]
async fn a_providers_proxy_and_client_authentication_are_stored_and_replaced() {
    let trust = json!({"Statement": {
        "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "000000000000"},
    }});
    let role = json!({"name": "r", "trust_policy": trust.to_string()});
    let plain = json!({
        "name": "sso", "issuer": "https://idp.example", "audiences": ["a"],
        "console_roles": ["r"], "console_secret": "s", "replace": true,
    });
    let with = |field: &str, value: &str| {
        let mut body = plain.clone();
        body[field] = value.into();
        body
    };
    let [new, _] = processes(AdminAccess::default());
    assert_eq!(post(&new, "roles", role).await.status, 200);
    let add = async |admin: &Arc<Admin>, body: Value| post(admin, "oidc-providers", body).await;
    let listed = async || as_root(&new, "GET oidc-providers", "").await.json();
    for (field, value) in [("console_auth", "basic"), ("proxy", "http://proxy:3128/")] {
        assert_eq!(add(&new, with(field, value)).await.status, 200);
        assert_eq!(listed().await[0][field], value);
        assert_eq!(add(&new, plain.clone()).await.status, 200);
        assert!(listed().await[0][field].is_null());
    }
    let refused = add(&new, with("proxy", "http://a:hunter2@proxy:1")).await;
    let error = refused.json().to_string();
    assert!(
        error.contains("invalid proxy") && !error.contains("hunter2"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_reused_name_inherits_no_grant() {
    let [admin, _] = processes(AdminAccess::default());
    let grant = |name: &str, action: &str| {
        let arn = format!("arn:aws:iam::{}:{name}", enfilade_iam::ROOT_ACCOUNT);
        json!({"Effect": "Allow", "Principal": {"AWS": arn}, "Action": action})
    };
    add_user(&admin, "alice", None).await;
    let trust = json!({"Statement": [grant("user/alice", "sts:AssumeRole")]});
    let role = json!({"name": "deploy", "trust_policy": trust.to_string()});
    assert_eq!(post(&admin, "roles", role.clone()).await.status, 200);
    let mut statements = ["user/bob", "role/deploy"].map(|name| grant(name, "s3:*"));
    for statement in &mut statements {
        statement["Resource"] = json!("arn:aws:s3:::photos/*");
    }
    let policy = json!({"Statement": statements}).to_string();
    let command = RootCommand::CreateBucketWith {
        name: "photos".to_owned(),
        owner: format!("account:{}", enfilade_iam::ROOT_ACCOUNT),
        created_ms: 1,
        versioning: Versioning::Off,
        documents: vec![("policy".to_owned(), policy.into())],
    };
    let created = admin.metadata().unwrap().root(RequestId::new(1), command);
    created.await.unwrap().unwrap();
    for (route, body, status) in [
        ("users/alice/remove", json!({}), 200),
        ("users", json!({"name": "alice"}), 409),
        ("users", json!({"name": "bob"}), 409),
        ("roles/deploy/remove", json!({}), 200),
        ("users", json!({"name": "alice"}), 200),
        ("roles", role, 409),
    ] {
        assert_eq!(post(&admin, route, body).await.status, status, "{route}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_authentications_are_forgotten_with_time() {
    let (admin, (parts, ())) = (super::starting(), http::Request::new(()).into_parts());
    for is_right in [[false; 30], [true; 30]].concat() {
        let began = tokio::time::Instant::now();
        let judged = crate::api::auth::judge(&admin, &parts, Some("key"), is_right).await;
        assert_eq!(judged.is_ok(), is_right);
        assert!(began.elapsed().is_zero());
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}
